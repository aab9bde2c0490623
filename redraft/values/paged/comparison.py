"""Compares two snapshots of a paged value, in time proportional to the pages that they do not share."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from itertools import chain, zip_longest
from typing import Any

from redraft.values.field_times import NO_DEADLINE
from redraft.values.paged import edits
from redraft.values.paged.edits import Edit
from redraft.values.paged.hash import PagedExpiringHash, PagedHash
from redraft.values.paged.list import PagedList
from redraft.values.paged.members import PagedMembers, tree_of
from redraft.values.paged.pending import PagedGroup, record_of
from redraft.values.paged.sorted_set import PagedSortedSet
from redraft.values.paged.stream import PagedStream
from redraft.values.paged.stream_nodes import encode_node
from redraft.values.paged.string import PagedString
from redraft.values.pages.differences import differences
from redraft.values.pages.paged import Paged
from redraft.values.pages.sorted_tree import SortedTree
from redraft.values.pages.tree import Tree
from redraft.values.stream_groups import Group
from redraft.values.stream_node import ID_BYTES


def are_comparable(old: Paged, new: Paged) -> bool:
    """Whether `edits_between` takes these values."""
    if type(old) is not type(new):
        return False
    if isinstance(old, PagedString) and isinstance(new, PagedString):
        return len(old) <= len(new) and old.chunk_bytes == new.chunk_bytes
    return not any(isinstance(each, PagedMembers) and each.compact for each in (old, new))  # their order matters


def edits_between(old: Any, new: Any, now_ms: int, past_ms: int) -> Iterator[Edit]:
    """The edits that give a copy of `old` the contents of `new`. Fields that have expired by `now_ms` get the deadline
    `past_ms`."""
    if isinstance(new, PagedString):
        return _of_string(old, new)
    if isinstance(new, PagedList):
        return _of_list(old, new)
    if isinstance(new, PagedStream):
        return _of_stream(old, new)
    return _of_members(old, new, now_ms, past_ms)


def _items(tree: Tree[Any], positions: range) -> Iterator[Any]:
    return chain.from_iterable(tree.runs(positions.start, min(positions.stop, len(tree))))


def _changed(old: Tree[Any], new: Tree[Any]) -> Iterator[tuple[int, Any]]:
    """For trees whose items never shift: the positions and items of `new` that `old` does not have there."""
    for _, positions in differences(old, new):
        for position, before, after in zip_longest(positions, _items(old, positions), _items(new, positions)):
            if before != after:
                yield position, after


def _lacking(other: SortedTree[bytes], tree: SortedTree[bytes]) -> Iterator[bytes]:
    """The items of a sorted tree that the other does not have."""
    for others, positions in differences(other, tree):
        candidates = _items(other, others)
        found = next(candidates, None)
        for item in _items(tree, positions):
            while found is not None and found < item:
                found = next(candidates, None)
            if found != item:
                yield item


def _of_string(old: PagedString, new: PagedString) -> Iterator[Edit]:
    for position, chunk in _changed(*old.trees(), *new.trees()):
        yield edits.Write(position * new.chunk_bytes, chunk)


def _of_list(old: PagedList, new: PagedList) -> Iterator[Edit]:
    (elements,) = new.trees()
    for removed, added in differences(old.trees()[0], elements):
        position = added.start
        for run in elements.runs(added.start, added.stop):  # first, so that the list is never empty
            yield edits.Insert(position, list(run))
            position += len(run)
        if removed:
            yield edits.Delete(position, position + len(removed))


def _of_members(old: Any, new: Any, now_ms: int, past_ms: int) -> Iterator[Edit]:
    old_members, members = tree_of(old.members), tree_of(new.members)
    for position, _ in _changed(old_members, members):
        yield _row(new, position, now_ms, past_ms)
    for position in _changed_data(old, new, now_ms):
        if position < len(old_members) and old_members[position] == members[position]:
            yield _row(new, position, now_ms, past_ms)
    for _, member in _changed(members, old_members):  # last, so that the value is never empty
        if member not in new:
            yield edits.RemoveMember(member)


def _changed_data(old: Any, new: Any, now_ms: int) -> Iterator[int]:
    """The positions of `new` with another score, value or deadline, or with a deadline that has passed."""
    if isinstance(new, PagedSortedSet):
        yield from (position for position, _ in _changed(old.scores, tree_of(new.scores)))
    if isinstance(new, PagedHash):
        yield from (position for position, _ in _changed(old.values, tree_of(new.values)))
    if isinstance(new, PagedExpiringHash):
        before, after = old.paged_ttls.times, new.paged_ttls.times
        entries = chain(_lacking(before.entries, after.entries), _lacking(after.entries, before.entries))
        yield from filter(len(new).__gt__, map(after.position_of, entries))
        for rank in range(new.ttls.count_due(now_ms)):
            yield new.position(*new.ttls.fields_between(rank, rank + 1))


def _row(value: Any, position: int, now_ms: int, past_ms: int) -> Edit:
    member = value.members[position]
    if not isinstance(value, PagedHash):
        return edits.AddMember(member, value.scores[position] if isinstance(value, PagedSortedSet) else None)
    time_ms = value.times[position] if isinstance(value, PagedExpiringHash) else NO_DEADLINE
    return edits.SetField(member, value.values[position], past_ms if NO_DEADLINE < time_ms <= now_ms else time_ms)


def _of_stream(old: PagedStream, new: PagedStream) -> Iterator[Edit]:
    """Removals come before the new header and additions after it, since the rest is valid with either header."""
    nodes = new.trees()[0]
    changes = differences(old.trees()[0], nodes)
    for removed, _ in reversed(changes):
        if removed:
            yield edits.Delete(removed.start, removed.stop)
    for name in sorted(old.groups.keys() & new.groups.keys()):
        for record in _pending_beyond(new.groups[name], old.groups[name]):
            yield edits.RemovePending(name, record[:ID_BYTES])
    yield edits.SetHeader(new.bare_payload(), new.has_overlap)
    for _, added in changes:
        yield from (edits.AddNode(encode_node(node)) for node in _items(nodes, added))
    for name, group in sorted(new.groups.items()):
        for record in _pending_beyond(old.groups.get(name, Group(0)), group):
            yield edits.AddPending(name, record)


def _pending_beyond(other: Group, group: Group) -> Iterable[bytes]:
    """The records of a group's pending entries that the other does not have in that state."""
    if isinstance(other, PagedGroup) and isinstance(group, PagedGroup):
        return _lacking(other.by_id, group.by_id)
    return (record_of(number, state) for number, state in group.pending.items() if other.pending.get(number) != state)
