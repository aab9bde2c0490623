"""Changes to a large collection that can be taken back.

Theory. A trial (`keyspace.undo_log`) changes collections in place and must leave them as they were. To copy one of a
million members takes tens of milliseconds; to note what each change has done takes a microsecond. So a large collection
becomes a *noted* one for as long as a trial lasts: an object of a class that adds notes to what changes it, and nothing
else. Outside of a trial nobody pays for that. What is noted is undone from the last change to the first, so that also
the order of members, on which SPOP's draws depend, is restored.

A noted list keeps its original blocks, and copies a block before it changes it.

Invariant: an object is of a class of this module exactly while `_NOTES` has its notes; copies of it, and what a trial
makes, have none.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Any

from redraft.values.hash import Hash
from redraft.values.list import List
from redraft.values.members import Members
from redraft.values.set import Set
from redraft.values.sorted_set import SortedSet, place_of
from redraft.values.thresholds import Thresholds
from redraft.values.value import AnyValue

LARGE = 256
"""Smaller collections are copied: that takes a few microseconds."""

Undo = Callable[[], Any]
_NOTES: dict[int, list[Undo]] = {}
"""How the changes of each noted object are undone, by its identity."""


class NotedSet(Set):
    """A set whose changes can be undone."""

    __slots__ = ()

    def append(self, member: bytes) -> None:
        """Append a member, and note how to undo that."""
        _note(self, partial(Members.discard, self, member))
        super().append(member)

    def discard(self, member: bytes) -> int:
        """Discard a member, and note how to undo that."""
        position = super().discard(member)
        if position >= 0:
            _note(self, partial(Members.put_back, self, member, position))
        return position


class NotedHash(Hash):
    """A hash whose changes can be undone."""

    __slots__ = ()

    def set(self, field: bytes, value: bytes, limits: Thresholds) -> bool:
        """Set a field, and note how to undo that."""
        position = self.position(field)
        if position < 0:
            _note(self, partial(Hash.remove, self, field))
        else:
            _note(self, partial(self.values.__setitem__, position, self.values[position]))
        return super().set(field, value, limits)

    def remove(self, field: bytes) -> bool:
        """Remove a field, and note how to undo that."""
        position = self.position(field)
        if position >= 0:
            _note(self, partial(_restore_field, self, field, position, self.values[position]))
        return super().remove(field)


def _restore_field(value: Hash, field: bytes, position: int, content: bytes) -> None:
    value.put_back(field, position)
    _insert(value.values, position, content)


class NotedSortedSet(SortedSet):
    """A sorted set whose changes can be undone."""

    __slots__ = ()

    def put(self, member: bytes, score: float, limits: Thresholds) -> bool:
        """Set a member's score, and note how to undo that."""
        old = self.maybe_score(member)
        if old is None:
            _note(self, partial(SortedSet.remove, self, member))
        elif old != score:
            _note(self, partial(SortedSet.put, self, member, old, limits))
        return super().put(member, score, limits)

    def _forget(self, member: bytes) -> float:
        position = self.position(member)
        score = super()._forget(member)
        _note(self, partial(_restore_score, self, member, position, score))
        return score


def _restore_score(value: SortedSet, member: bytes, position: int, score: float) -> None:
    value.put_back(member, position)
    _insert(value.scores, position, score)
    value._order.add(place_of(score, member))


def _insert(row: list[Any], position: int, item: Any) -> None:
    """Undo what `Members.discard` does to a row beside the members."""
    if position == len(row):
        row.append(item)
    else:
        row.append(row[position])
        row[position] = item


class NotedList(List):
    """A list whose changes can be undone. It works on a copy of the row of blocks; `_own` copies a block."""

    __slots__ = ()

    def _own(self, number: int) -> None:
        self.blocks[number] = self.blocks[number].copy()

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


_CLASSES: dict[type, type] = {Set: NotedSet, Hash: NotedHash, SortedSet: NotedSortedSet, List: NotedList}


def maybe_note(value: AnyValue) -> bool:
    """Start noting a value's changes if it is large and its type supports that; return whether they are noted."""
    noted = _CLASSES.get(type(value))
    if noted is None or len(value) < LARGE:
        return False
    if isinstance(value, List):
        _NOTES[id(value)] = [partial(_restore_list, value, value.blocks, value.size, value._starts)]
        value.blocks = value.blocks.copy()
    elif isinstance(value, Members):
        _NOTES[id(value)] = [partial(setattr, value, "compact", value.compact)]
    value.__class__ = noted
    return True


def _restore_list(value: List, blocks: list[list[bytes]], size: int, starts: list[int] | None) -> None:
    value.blocks, value.size, value._starts = blocks, size, starts


def undo(value: AnyValue) -> None:
    """Make a noted value what it was, and note no more."""
    value.__class__ = type(value).__base__  # type: ignore[assignment]
    for each in reversed(_NOTES.pop(id(value))):
        each()


def _note(value: object, undo: Undo) -> None:
    notes = _NOTES.get(id(value))
    if notes is not None:
        notes.append(undo)
