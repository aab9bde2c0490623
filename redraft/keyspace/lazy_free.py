"""Large things that nothing refers to any more, freed a slice a tick.

Theory: Python frees an object with all that it holds when the last reference goes. For a collection of a million
members that takes 50 to 300 ms, in which no client would be served. So whatever lets go of something large puts it
here, and `bury` takes it apart: dicts and sets by their elements, collections and orders by their `release`.

Invariant: nobody else reads or changes what is here.
"""

from __future__ import annotations

from typing import Any

from sortedcontainers import SortedList

from redraft.values.list import List
from redraft.values.stream import Stream
from redraft.values.value import AnyValue

LARGE_MEMBERS = 10_000
"""A collection with more members than this is freed in slices."""
MANY_PIECES = 64
"""Redis frees a value in the background if it has more pieces (lazyfree.c)."""
LIST_NODE_BYTES = 8192


class Graveyard:
    """What is to be freed; the last to come goes first."""

    __slots__ = ("_dead", "freed_objects", "pending_objects")

    def __init__(self) -> None:
        self._dead: list[tuple[Any, int]] = []
        """What is to be freed, and as how many objects it, or each of its elements, counts."""
        self.pending_objects = 0
        """Values, and keys of emptied databases, that are still to be freed."""
        self.freed_objects = 0
        """How many were freed since the last CONFIG RESETSTAT."""

    def __len__(self) -> int:
        return len(self._dead)

    def retire(self, value: Any, *, objects: int = 1) -> None:
        """Let go of a key's value; a small one is freed with the caller's reference."""
        if hasattr(value, "release") and len(value) > LARGE_MEMBERS:
            self._dead.append((value, objects))
            self.pending_objects += objects

    def on_unlinked(self, value: AnyValue) -> None:
        """UNLINK lets go of a value: it counts as Redis counts it, also where it is too small to be freed in slices."""
        self.freed_objects += _pieces(value) > MANY_PIECES and len(value) <= LARGE_MEMBERS

    def take_in(self, segments: list[dict[bytes, Any]], *parts: Any) -> None:
        """Let go of a database's keys with their values, and of the dicts, sets and whatever has a `release` beside
        them, of any size."""
        self._dead += [(segment, 1) for segment in segments]
        self._dead += [(part, 0) for part in parts]
        self.pending_objects += sum(map(len, segments))

    def inherit(self, other: Graveyard) -> None:
        """Take over everything that another graveyard has still to free."""
        self._dead += other._dead
        self.pending_objects += other.pending_objects
        self.freed_objects += other.freed_objects

    def bury(self, members: int) -> None:
        """Free about `members` members."""
        dead = self._dead
        while dead and members > 0:
            last, objects = dead[-1]
            taken = min(members, len(last))
            if not taken:
                dead.pop()
                if not isinstance(last, dict):
                    self._count(objects)
            elif isinstance(last, dict):
                for _ in range(taken):
                    self.retire(last.popitem()[1], objects=0)
                self._count(objects * taken)
                members -= taken
            elif isinstance(last, (set, SortedList)):
                for _ in range(taken):
                    last.pop()
                members -= taken
            else:
                members -= last.release(taken)

    def _count(self, objects: int) -> None:
        self.pending_objects -= objects
        self.freed_objects += objects


def _pieces(value: AnyValue) -> int:
    """How many pieces of memory Redis has a value in."""
    if isinstance(value, (bytes, bytearray)):
        return 1
    if isinstance(value, Stream):
        pending = [len(group.pending) for group in value.groups.values()]
        return len(value.nodes) + (len(pending) * (1 + pending[0]) if pending else 0)
    if isinstance(value, List):
        return value.memory_bytes() // LIST_NODE_BYTES
    return len(value) if value.encoding() in (b"hashtable", b"skiplist") else 1
