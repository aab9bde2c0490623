"""Undo tracking for large collections.

Speculative execution (`keyspace.undo_log`) modifies collections in place and must restore them. Copying a million
members takes tens of milliseconds, while recording one change takes a microsecond. A large collection is therefore
temporarily switched to a subclass that records an undo action for each change, at no cost to normal execution. Undoing
in reverse order also restores the member order, on which SPOP depends.

A tracked list keeps its original blocks and copies them on write. A type with `tracks_itself` keeps its class: a
stream, for example, works on forks of its containers. A composite value keeps its class too, and its
sequences are tracked. The writer of a string calls `before_overwrite`.

Invariant: an object is tracked exactly while `_UNDO_LOGS` has an entry for it. Its copies, and values created during
speculation, have no entry.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from functools import partial
from typing import Any, cast

from redraft.values.composite import Composite, ItemList
from redraft.values.expiring_hash import ExpiringHash
from redraft.values.field_times import Moves
from redraft.values.hash import Hash
from redraft.values.list import List
from redraft.values.members import Members
from redraft.values.paged.hash import PagedHash
from redraft.values.set import Set
from redraft.values.sorted_set import SortedSet, sort_key_of
from redraft.values.thresholds import Thresholds
from redraft.values.value import AnyValue, Trackable, Undo

LARGE = 256
"""Smaller collections are copied: that takes a few microseconds."""

_WHOLE = slice(None)
_UNDO_LOGS: dict[int, list[Undo]] = {}
"""The undo actions of each tracked object, by object id."""


class TrackedSet(Set):
    """A set whose changes can be undone."""

    __slots__ = ()

    def append(self, member: bytes) -> None:
        """Append a member and record the undo action."""
        _record(self, partial(Members.discard, self, member))
        super().append(member)

    def discard(self, member: bytes) -> int:
        """Discard a member and record the undo action."""
        position = super().discard(member)
        if position >= 0:
            _record(self, partial(Members.undo_discard, self, member, position))
        return position


class TrackedHash(Hash):
    """A hash whose changes can be undone."""

    __slots__ = ()

    def set(self, field: bytes, value: bytes, limits: Thresholds) -> bool:
        """Set a field and record the undo action."""
        position = self.position(field)
        if position < 0:
            _record(self, partial(Hash.remove, self, field))
        else:
            _record(self, partial(Hash.set, self, field, self.values[position], limits))
        return super().set(field, value, limits)

    update = set

    def move(self, moves: Moves) -> None:
        """Move fields and record the undo action."""
        _record(self, partial(Hash.move, self, _inverse(moves)))
        super().move(moves)

    def remove(self, field: bytes) -> bool:
        """Remove a field and record the undo action."""
        position = self.position(field)
        if position >= 0:
            _record(self, partial(_restore_field, self, field, position, self.values[position]))
        return super().remove(field)


def _inverse(moves: Moves) -> Moves:
    return [(target, source) for source, target in reversed(moves)]


def _restore_field(value: Hash, field: bytes, position: int, content: bytes) -> None:
    value.undo_discard(field, position)
    _insert(value.values, position, content)
    value.count_strings(added=[content])


class TrackedExpiringHash(ExpiringHash):
    """A hash with field TTLs whose changes can be undone."""

    __slots__ = ()

    def update(self, field: bytes, value: bytes, limits: Thresholds) -> bool:
        """Set a field and record the undo action."""
        if (old := self.get(field)) is None:
            _record(self, partial(ExpiringHash.remove, self, field))
        else:
            _record(self, partial(ExpiringHash.update, self, field, old, limits))
        return super().update(field, value, limits)

    def set_deadline(self, field: bytes, deadline_ms: int | None) -> None:
        """Set or clear a deadline and record the undo action."""
        _record(self, partial(ExpiringHash.set_deadline, self, field, self.deadline(field)))
        super().set_deadline(field, deadline_ms)

    def move(self, moves: Moves) -> None:
        """Move fields and record the undo action."""
        _record(self, partial(ExpiringHash.move, self, _inverse(moves)))
        super().move(moves)

    def remove(self, field: bytes) -> bool:
        """Remove a field and record the undo actions."""
        if (position := self.position(field)) >= 0:
            self.set_deadline(field, None)
            _record(self, partial(self.ttls.insert, position))
            _record(self, partial(_restore_field, self, field, position, self.values[position]))
        return super().remove(field)


def enable_ttls(value: Hash) -> ExpiringHash:
    """Convert a plain hash in place. If it is tracked, it stays so, and `undo` converts it back."""
    if isinstance(value, PagedHash):
        return value.enable_ttls()
    if id(value) not in _UNDO_LOGS:
        return ExpiringHash.of(value)
    _record(value, partial(_disable_ttls, value))
    return TrackedExpiringHash.of(value)


def _disable_ttls(value: Hash) -> None:
    value.__class__ = Hash
    del value.ttls


class TrackedSortedSet(SortedSet):
    """A sorted set whose changes can be undone."""

    __slots__ = ()

    def put(self, member: bytes, score: float, limits: Thresholds) -> bool:
        """Set a member's score and record the undo action."""
        old = self.maybe_score(member)
        if old is None:
            _record(self, partial(SortedSet.remove, self, member))
        elif old != score:
            _record(self, partial(SortedSet.put, self, member, old, limits))
        return super().put(member, score, limits)

    def _forget(self, member: bytes) -> float:
        position = self.position(member)
        score = super()._forget(member)
        _record(self, partial(_restore_score, self, member, position, score))
        return score


def _restore_score(value: SortedSet, member: bytes, position: int, score: float) -> None:
    value.undo_discard(member, position)
    _insert(value.scores, position, score)
    value._order.add(sort_key_of(score, member))


def _insert(row: list[Any], position: int, item: Any) -> None:
    """Undo the swap-and-pop of `Members.discard` in a parallel list."""
    if position == len(row):
        row.append(item)
    else:
        row.append(row[position])
        row[position] = item


class _CopiedBlock(list[bytes]):
    """A block that a `TrackedList` may change in place, because `undo` discards it."""

    __slots__ = ()


class TrackedList(List):
    """A list whose changes can be undone. It uses a copy of the block list, and copies a block at its first change."""

    __slots__ = ()

    def _own(self, number: int) -> None:
        if type(self.blocks[number]) is not _CopiedBlock:
            self.blocks[number] = _CopiedBlock(self.blocks[number])

    def push(self, elements: list[bytes], *, left: bool) -> None:
        """Push elements, leaving the original blocks unchanged."""
        if self.blocks:
            self._own(0 if left else -1)
        super().push(elements, left=left)

    def pop(self, count: int, *, left: bool) -> list[bytes]:
        """Pop elements, leaving the original blocks unchanged."""
        popped: list[bytes] = []
        while self.blocks and len(popped) < count:
            block = self.blocks[0 if left else -1]
            wanted = min(count - len(popped), len(block))
            if wanted < len(block):
                self._own(0 if left else -1)
            popped += super().pop(wanted, left=left)
        return popped

    def set(self, position: int, element: bytes) -> None:
        """Replace an element, leaving the original blocks unchanged."""
        self._own(self._find(position)[0])
        super().set(position, element)

    def insert(self, position: int, element: bytes) -> None:
        """Insert an element, leaving the original blocks unchanged."""
        if position < self.size:
            self._own(self._find(position)[0])
        super().insert(position, element)


class TrackedItems(ItemList):
    """A sequence of a plain composite value whose changes can be undone."""

    __slots__ = ()

    def __setitem__(self, position: Any, item: Any) -> None:
        _record(self, partial(ItemList.__setitem__, self, position, self[position]))
        super().__setitem__(position, item)

    def modify(self, position: int, change: Callable[..., bytes], *arguments: Any) -> None:
        """Replace an item and record the undo action."""
        self[position] = change(self[position], *arguments)

    def insert_all(self, position: int, items: Sequence[bytes]) -> None:
        """Insert items and record the undo action."""
        _record(self, partial(ItemList.delete, self, position, position + len(items)))
        super().insert_all(position, items)

    def delete(self, start: int, stop: int) -> None:
        """Delete items and record the undo action."""
        _record(self, partial(ItemList.insert_all, self, start, self[start:stop]))
        super().delete(start, stop)


_CLASSES: dict[type, type] = {
    Set: TrackedSet,
    Hash: TrackedHash,
    ExpiringHash: TrackedExpiringHash,
    SortedSet: TrackedSortedSet,
    List: TrackedList,
    ItemList: TrackedItems,
}


def maybe_track(value: AnyValue) -> bool:
    """Start tracking a value's changes if it is large and its type supports it. Returns whether it is tracked."""
    if getattr(value, "tracks_itself", False):
        _UNDO_LOGS[id(value)] = [cast(Trackable, value).begin_tracking()]
    elif len(value) < LARGE:
        return False
    elif type(value) is bytearray:
        _UNDO_LOGS[id(value)] = [partial(value.__delitem__, slice(len(value), None))]
    elif (tracked_class := _CLASSES.get(type(value))) is not None:
        _UNDO_LOGS[id(value)] = [cast(Trackable, value).begin_tracking()]
        value.__class__ = tracked_class
    elif isinstance(value, Composite) and type(value) is value.plain_class:
        undo_log = _UNDO_LOGS[id(value)] = [value.begin_tracking()]
        for items in cast(tuple[ItemList, ...], value.sequences):
            _UNDO_LOGS[id(items)] = []
            items.__class__ = TrackedItems
            undo_log.append(partial(undo, items))
    return id(value) in _UNDO_LOGS


def before_overwrite(buffer: bytearray, spans: Iterable[slice] | None) -> None:
    """Call this before existing bytes of a key's string change in place. None stands for any change."""
    undo_log = _UNDO_LOGS.get(id(buffer))
    if undo_log is None or cast("partial[None]", undo_log[-1]).args[0] == _WHOLE:
        return
    if spans is None:
        undo_log.append(partial(buffer.__setitem__, _WHOLE, bytes(buffer)))
    for span in spans or ():
        old = buffer[span]
        undo_log.append(partial(buffer.__setitem__, slice(span.start, span.start + len(old)), old))


def undo(value: AnyValue | ItemList) -> None:
    """Roll back a tracked value and stop tracking it."""
    if type(value) in _CLASSES.values():
        value.__class__ = type(value).__base__  # type: ignore[assignment]
    for each in reversed(_UNDO_LOGS.pop(id(value))):
        each()


def _record(value: object, undo: Undo) -> None:
    undo_log = _UNDO_LOGS.get(id(value))
    if undo_log is not None:
        undo_log.append(undo)
