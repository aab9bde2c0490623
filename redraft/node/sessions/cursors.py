"""The unread rows of aggregations with a cursor. They stay at the node that coordinated the aggregation."""

from __future__ import annotations

from dataclasses import dataclass
from functools import partial
from typing import Any
from weakref import WeakKeyDictionary

from redraft.common.clock import Clock
from redraft.errors import CommandError
from redraft.ids import NodeId
from redraft.node.base.timers import Timers

MAX_CURSORS, MAX_BYTES = 128, 64 << 20
MAX_IDLE_MS = 300_000
OWNERS, RANDOM_BITS = 1 << 16, 36
"""An id is its node's id modulo `OWNERS`, and then random bits. It is below 2⁵³, for clients in JavaScript."""
TOO_MANY = f"ERR a node holds at most {MAX_CURSORS} cursors with {MAX_BYTES >> 20} MiB: read or delete some first"


@dataclass(slots=True)
class Cursor:
    """The rest of one result."""

    index: bytes
    user: bytes
    rows: list[Any]
    """In reverse order."""
    size_bytes: int
    total: int
    count: int
    idle_ms: int
    used_ns: int = 0


def is_owner(node: NodeId, number: int) -> bool:
    """Whether a node may have a cursor."""
    return number >> RANDOM_BITS == node % OWNERS


class Cursors:
    """One node's cursors, by id."""

    def __init__(self, node_id: NodeId, clock: Clock, timers: Timers) -> None:
        self._node_id, self._clock, self._timers = node_id, clock, timers
        self.open: dict[int, Cursor] = {}
        self._has_timer = False
        self._pending: WeakKeyDictionary[object, list[int]] = WeakKeyDictionary()

    def new_id(self, run: object, seed: int, size_bytes: int) -> int:
        """An id for a cursor of this size, which is added only if the speculative `run` commits. Raises CommandError if
        there is no room for it."""
        (pending := self._pending.setdefault(run, [])).append(size_bytes)
        if len(self.open) + len(pending) > MAX_CURSORS or sum(pending) + self.memory_bytes() > MAX_BYTES:
            pending.pop()
            raise CommandError(TOO_MANY)
        return self._node_id % OWNERS << RANDOM_BITS | hash((seed,)) % (1 << RANDOM_BITS) | 1

    def memory_bytes(self) -> int:
        """Estimated memory usage."""
        return sum([each.size_bytes for each in self.open.values()])

    def add(self, number: int, cursor: Cursor) -> None:
        """Keep a cursor until it is read to its end, deleted, or idle for too long."""
        self.open[number], cursor.used_ns = cursor, self._clock.monotonic_ns()
        self._expire(is_due=False)

    def maybe_get(self, number: int, index: bytes, user: bytes) -> Cursor | None:
        """A cursor that this user has opened on this index. It counts as used."""
        self._expire(is_due=False)
        if (cursor := self.open.get(number)) is None or (cursor.index, cursor.user) != (index, user):
            return None
        cursor.used_ns = self._clock.monotonic_ns()
        return cursor

    def close_all(self, index: bytes) -> None:
        """Discard the cursors of a dropped index."""
        self.open = {number: each for number, each in self.open.items() if each.index != index}

    def _expire(self, *, is_due: bool) -> None:
        now_ns = self._clock.monotonic_ns()
        self.open = {number: each for number, each in self.open.items() if now_ns - each.used_ns <= each.idle_ms * 1e6}
        self._has_timer &= not is_due
        if self.open and not self._has_timer:
            self._has_timer = True
            self._timers.at(now_ns + 10_000_000_000, partial(self._expire, is_due=True))
