"""Compares two snapshots of a paged value, in time proportional to the pages that they do not share.

The generators yield None after a few items that needed no edit, so that their consumer can pause.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from heapq import merge
from itertools import chain, count, groupby, repeat, zip_longest
from operator import itemgetter
from typing import Any

from redraft.values.btree.differences import differences
from redraft.values.btree.paged import Paged
from redraft.values.btree.sorted_tree import SortedTree
from redraft.values.btree.tree import Tree
from redraft.values.field_times import NO_DEADLINE
from redraft.values.paged import edits
from redraft.values.paged.composite import PagedComposite
from redraft.values.paged.edits import Edit
from redraft.values.paged.groups import GROUP_POSITIONS, PagedGroupTable, group_of
from redraft.values.paged.hash import PagedExpiringHash, PagedHash
from redraft.values.paged.list import PagedList
from redraft.values.paged.members import PagedMembers, tree_of
from redraft.values.paged.pending import PagedGroup, record_of
from redraft.values.paged.producers import PagedProducers, maybe_producer
from redraft.values.paged.sorted_set import PagedSortedSet
from redraft.values.paged.stream import PagedStream
from redraft.values.paged.stream_nodes import encode_node
from redraft.values.paged.string import PagedString
from redraft.values.paged.tables import Table
from redraft.values.stream_groups import Group
from redraft.values.stream_node import ID_BYTES
from redraft.values.stream_producers import Producers, Records

ITEMS_PER_PAUSE, LOOKUPS_PER_PAUSE = 64, 8
BLOCK_BYTES = 256
"""The unit in which strings are compared."""

_Row = tuple[bytes, Any, bool]
"""A key and its value, and whether it moves to the end of its table."""


def are_comparable(old: Paged, new: Paged) -> bool:
    """Whether `edits_between` takes these values."""
    if type(old) is not type(new):
        return False
    if isinstance(old, PagedString) and isinstance(new, PagedString):
        return len(old) <= len(new) and old.chunk_bytes == new.chunk_bytes
    return not any(isinstance(each, PagedMembers) and each.compact for each in (old, new))  # their order matters


def edits_between(old: Any, new: Any, now_ms: int, past_ms: int) -> Iterator[Edit | None]:
    """The edits that give a copy of `old` the contents of `new`. Fields that have expired by `now_ms` get the deadline
    `past_ms`."""
    if isinstance(new, PagedString):
        return _of_string(old, new)
    if isinstance(new, PagedList):
        return _of_list(old, new)
    if isinstance(new, PagedStream):
        return _of_stream(old, new)
    if isinstance(new, PagedComposite):
        return _of_composite(old, new)
    return _of_members(old, new, now_ms, past_ms)


def _items(tree: Tree[Any], positions: range) -> Iterator[Any]:
    return chain.from_iterable(tree.runs(positions.start, min(positions.stop, len(tree))))


def _changed(old: Tree[Any], new: Tree[Any]) -> Iterator[int | None]:
    """For trees whose items never shift: the positions at which `new` has an item that `old` does not have there."""
    for _, positions in differences(old, new):
        for position, before, after in zip_longest(positions, _items(old, positions), _items(new, positions)):
            if before != after:
                yield position
            elif not position % ITEMS_PER_PAUSE:
                yield None


def _lacking(other: SortedTree[bytes], tree: SortedTree[bytes]) -> Iterator[bytes | None]:
    """The items of a sorted tree that the other does not have."""
    steps = count()
    for others, positions in differences(other, tree):
        candidates = _items(other, others)
        found = next(candidates, None)
        for item in _items(tree, positions):
            while found is not None and found < item:
                found = next(candidates, None)
                if not next(steps) % ITEMS_PER_PAUSE:
                    yield None
            if found != item:
                yield item


def _of_string(old: PagedString, new: PagedString) -> Iterator[Edit | None]:
    (old_chunks,), (chunks,) = old.trees(), new.trees()
    for _, positions in differences(old_chunks, chunks):
        pairs = zip_longest(_items(old_chunks, positions), _items(chunks, positions), fillvalue=b"")
        for position, (before, after) in enumerate(pairs, positions.start):
            for start, block in _changed_blocks(before, after):
                yield edits.Write(position * new.chunk_bytes + start, block)
            yield None


def _changed_blocks(before: bytes, after: bytes) -> Iterator[tuple[int, bytes]]:
    """The offset and contents of each block of a string that differs from its earlier state."""
    for start in range(0, len(after), BLOCK_BYTES):
        if (block := after[start : start + BLOCK_BYTES]) != before[start : start + BLOCK_BYTES]:
            yield start, block


def _of_composite(old: PagedComposite, new: PagedComposite) -> Iterator[Edit | None]:
    yield edits.SetState(new.state())
    for sequence, (old_items, items) in enumerate(zip(old.trees(), new.trees(), strict=True)):
        for removed, added in differences(old_items, items):
            paired = 0 if new.is_sorted[sequence] else min(len(removed), len(added))
            pairs = zip(_items(old_items, removed[:paired]), _items(items, added[:paired]), strict=True)
            for position, (before, after) in enumerate(pairs, added.start):
                if before != after:
                    yield from _of_item(sequence, position, before, after)
                elif not position % ITEMS_PER_PAUSE:
                    yield None
            position = added.start + paired
            if len(removed) > paired:
                yield edits.DeleteItems(sequence, position, added.start + len(removed))
            for run in items.runs(position, added.stop):
                yield edits.InsertItems(sequence, position, list(run))
                position += len(run)


def _of_item(sequence: int, position: int, before: bytes, after: bytes) -> Iterator[Edit]:
    if len(before) <= len(after):
        yield edits.WriteItem(sequence, position, list(_changed_blocks(before, after)))
    else:
        yield edits.DeleteItems(sequence, position, position + 1)
        yield edits.InsertItems(sequence, position, [after])


def _of_list(old: PagedList, new: PagedList) -> Iterator[Edit]:
    (elements,) = new.trees()
    for removed, added in differences(old.trees()[0], elements):
        position = added.start
        for run in elements.runs(added.start, added.stop):  # first, so that the list is never empty
            yield edits.Insert(position, list(run))
            position += len(run)
        if removed:
            yield edits.Delete(position, position + len(removed))


def _of_members(old: Any, new: Any, now_ms: int, past_ms: int) -> Iterator[Edit | None]:
    old_members, members = tree_of(old.members), tree_of(new.members)
    for position in _changed(old_members, members):
        yield None if position is None else _row(new, position, now_ms, past_ms)
    for position in _changed_data(old, new, now_ms):
        if position is not None and position < len(old_members) and old_members[position] == members[position]:
            yield _row(new, position, now_ms, past_ms)
        else:
            yield None
    for position in _changed(members, old_members):  # last, so that the value is never empty
        yield None if position is None or old_members[position] in new else edits.RemoveMember(old_members[position])


def _changed_data(old: Any, new: Any, now_ms: int) -> Iterator[int | None]:
    """The positions of `new` with another score, value or deadline, or with a deadline that has passed."""
    if isinstance(new, PagedSortedSet):
        yield from _changed(old.scores, tree_of(new.scores))
    if isinstance(new, PagedHash):
        yield from _changed(old.values, tree_of(new.values))
    if isinstance(new, PagedExpiringHash):
        before, after = old.paged_ttls.times, new.paged_ttls.times
        for entry in chain(_lacking(before.entries, after.entries), _lacking(after.entries, before.entries)):
            yield position if entry is not None and (position := after.position_of(entry)) < len(new) else None
        for rank in range(new.ttls.count_due(now_ms)):
            yield new.position(*new.ttls.fields_between(rank, rank + 1))


def _row(value: Any, position: int, now_ms: int, past_ms: int) -> Edit:
    member = value.members[position]
    if not isinstance(value, PagedHash):
        return edits.AddMember(member, value.scores[position] if isinstance(value, PagedSortedSet) else None)
    time_ms = value.times[position] if isinstance(value, PagedExpiringHash) else NO_DEADLINE
    return edits.SetField(member, value.values[position], past_ms if NO_DEADLINE < time_ms <= now_ms else time_ms)


def _of_stream(old: PagedStream, new: PagedStream) -> Iterator[Edit | None]:
    """Removals come before the new header and additions after it, since the rest is valid with either header."""
    nodes = new.trees()[0]
    changes = differences(old.trees()[0], nodes)
    for removed, _ in reversed(changes):
        if removed:
            yield edits.Delete(removed.start, removed.stop)
    added_nodes = (edits.AddNode(encode_node(node)) for _, added in changes for node in _items(nodes, added))
    if PagedGroupTable in (type(old.groups), type(new.groups)):  # which implies the feature level of these edits
        yield edits.SetCounters(new.bare_payload(has_groups=False))
        yield from added_nodes
        for changed in _changed_groups(old, new):
            yield from [None] if changed is None else _of_group(*changed)
    else:
        for name in sorted(old.groups.keys() & new.groups.keys()):
            yield from _before_counters(name, old.groups[name], new.groups[name])
        yield edits.SetHeader(new.bare_payload(has_groups=True))
        yield from added_nodes
        for name, group in sorted(new.groups.items()):
            yield from _after_counters(name, old.groups.get(name, Group(0)), group)
    if new.producers is not None:
        kept = old.producers if old.producers and old.producers.max_size == new.producers.max_size else Producers()
        yield from _of_producers(kept, new.producers)


def _changed_groups(old: PagedStream, new: PagedStream) -> Iterator[tuple[bytes, Group | None, Group | None] | None]:
    """The name and both states of each group that may differ. A removed group has neither."""
    old_rows, rows = old.maybe_group_rows(), new.maybe_group_rows()
    if old_rows is None or rows is None:
        yield from (None if name in new.groups else (name, None, None) for name in old.groups)
        yield from ((name, old.groups.get(name), group) for name, group in new.groups.items())
        return
    store = rows.store
    for removed, added in differences(old_rows, rows):
        both = merge(
            ((row.name, "old", row) for row in _items(old_rows, removed)),
            ((row.name, "new", row) for row in _items(rows, added)),
        )
        for steps, (name, found) in enumerate(groupby(both, itemgetter(0)), 1):
            before, after = map({side: row for _, side, row in found}.get, ("old", "new"))
            if after is None:
                yield name, None, None
            elif before is None or before.version(store) != after.version(store):
                yield name, None if before is None else group_of(before, store), group_of(after, store)
            elif not steps % LOOKUPS_PER_PAUSE:
                yield None


def _of_group(name: bytes, old: Group | None, new: Group | None) -> Iterator[Edit | None]:
    if new is None:
        yield edits.RemoveGroup(name)
    else:
        old = Group(0) if old is None else old
        yield from _before_counters(name, old, new)
        yield edits.SetGroup(name, new.last_id.to_bytes(ID_BYTES), new.entries_read, new.last_order)
        yield from _after_counters(name, old, new)
    yield from repeat(None, GROUP_POSITIONS)


def _before_counters(name: bytes, old: Group, new: Group) -> Iterator[Edit | None]:
    for record in _pending_beyond(new, old):
        yield None if record is None else edits.RemovePending(name, record[:ID_BYTES])


def _after_counters(name: bytes, old: Group, new: Group) -> Iterator[Edit | None]:
    yield from _of_consumers(name, old, new)
    for record in _pending_beyond(old, new):
        yield None if record is None else edits.AddPending(name, record)


def _pending_beyond(other: Group, group: Group) -> Iterable[bytes | None]:
    """The records of a group's pending entries that the other does not have in that state."""
    if isinstance(other, PagedGroup) and isinstance(group, PagedGroup):
        return _lacking(other.by_id, group.by_id)
    return (record_of(number, state) for number, state in group.pending.items() if other.pending.get(number) != state)


def _of_consumers(name: bytes, old: Group, new: Group) -> Iterator[Edit | None]:
    for table, (before, after) in enumerate(zip(old.times(), new.times(), strict=True)):
        for consumer in _removed_keys(before, after):
            yield None if consumer is None else edits.RemoveTime(name, table, consumer)
        for row in _written_rows(before, after):
            yield None if row is None else edits.SetTime(name, table, *row)


def _of_producers(old: Producers, new: Producers) -> Iterator[Edit | None]:
    before, after = _by_producer(old), _by_producer(new)
    for producer in _removed_keys(before, after):
        yield None if producer is None else edits.RemoveProducer(producer)
    for row in chain(_written_rows(before, after), _with_other_records(before, after)):
        if row is None:
            yield None
            continue
        producer, pairs, is_last = row
        records: Records = new.records_of(producer) if isinstance(new, PagedProducers) else dict(pairs)
        yield edits.SetProducer(producer, [(name, each.to_bytes(ID_BYTES)) for name, each in records.items()], is_last)
        yield from repeat(None, min(len(records) - 1, ITEMS_PER_PAUSE))


def _by_producer(producers: Producers) -> Mapping[bytes, Any]:
    """Each producer's records, or only their number if they are in pages."""
    if isinstance(producers, PagedProducers):
        return producers.lengths
    return {producer: [*records.items()] for producer, records in producers}


def _with_other_records(old: Mapping[bytes, Any], new: Mapping[bytes, Any]) -> Iterator[_Row | None]:
    """The paged producers that differ only in their records, as after a RENAME of a similar stream."""
    if isinstance(old, Table) and isinstance(new, Table):
        last = None
        for steps, row in enumerate(_lacking(old.rows, new.rows), 1):
            if row is not None and (producer := maybe_producer(row)) is not None and producer != last:
                last = producer
                if old.maybe_serial(producer) == new.maybe_serial(producer) and old[producer] == new[producer]:
                    yield producer, new[producer], False
            if row is None or not steps % LOOKUPS_PER_PAUSE:
                yield None


# Tables that keep their order of insertion. Each is a `Table`, or a small dict.


def _pairs_beyond(other: Table, table: Table) -> Iterator[tuple[bytes, int] | None]:
    for steps, row in enumerate(_lacking(other.rows, table.rows), 1):
        pair = None if row is None else table.maybe_pair(row)
        if pair or row is None or not steps % ITEMS_PER_PAUSE:
            yield pair


def _removed_keys(old: Mapping[bytes, Any], new: Mapping[bytes, Any]) -> Iterator[bytes | None]:
    keys: Iterable[bytes | None] = old
    if isinstance(old, Table) and isinstance(new, Table):
        keys = (None if pair is None else pair[0] for pair in _pairs_beyond(new, old))
    for steps, key in enumerate(keys, 1):
        if key is None or key not in new:
            yield key
        elif not steps % LOOKUPS_PER_PAUSE:
            yield None


def _written_rows(old: Mapping[bytes, Any], new: Mapping[bytes, Any]) -> Iterator[_Row | None]:
    """The rows that change in place, and then all from the first one that does not follow the order of `old`."""
    rest: Iterable[tuple[bytes, Any]] = ()
    if isinstance(old, Table) and isinstance(new, Table):
        for pair in _pairs_beyond(old, new):
            if pair is not None and old.maybe_serial(pair[0]) != new.maybe_serial(pair[0]):
                rest = new.between(new.position(pair[0]), len(new))
                break
            yield None if pair is None else (*pair, False)
    elif isinstance(new, Table):
        rest = new.items()
    else:
        later_keys, pairs = iter(() if isinstance(old, Table) else old), iter(new.items())
        for key, value in pairs:
            if key not in later_keys:  # this consumes them up to the key
                rest = chain([(key, value)], pairs)
                break
            if old[key] != value:
                yield key, value, False
    yield from ((key, value, True) for key, value in rest)
