"""The deadlines of one hash's fields, by position and in order of expiry.

Invariants (`check`): `persistent` marks exactly the positions without a deadline; the order has exactly the others.
"""

from __future__ import annotations

import sys
from array import array
from bisect import bisect_right
from collections.abc import Iterable, MutableSequence, Sequence
from itertools import accumulate, compress
from operator import not_
from typing import Any, NamedTuple
from weakref import ref

from redraft.values.hash_snapshot import HashSnapshot
from redraft.values.large_order import LargeOrder
from redraft.values.sizes import SLOT_BYTES, bytes_for_length, list_bytes, object_bytes, strings_bytes
from redraft.values.small_order import MAX_KEYS, SmallOrder

NO_DEADLINE = 0
MAX_DEADLINE_MS = (1 << 63) - 1
TIME_BYTES = 8
BLOCK_FIELDS = 1024
"""Searches for persistent fields skip this many positions at a time."""


Moves = list[tuple[int, int]]
"""Source and target positions, to be applied in order."""


def move_items(column: MutableSequence[Any], moves: Moves) -> None:
    """Rearrange one of a hash's parallel columns."""
    for source, target in moves:
        column.insert(target, column.pop(source))


class TtlSummary(NamedTuple):
    """What the keyspace must know about a hash's field deadlines (Unix ms) while the hash is packed or cold."""

    first_ms: int
    last_ms: int
    fields: int
    """The number of fields with a deadline."""
    covers_all: bool
    """Whether every field has one, so that the hash ceases to exist at `last_ms`."""


def summarize(times: Sequence[int]) -> TtlSummary | None:
    """The summary of a hash's deadlines, or None if no field has one."""
    timed = sorted(filter(None, times))
    return TtlSummary(timed[0], timed[-1], len(timed), len(timed) == len(times)) if timed else None


def little_endian(times: array[int]) -> array[int]:
    """Convert an array between the machine's byte order and that of records."""
    if sys.byteorder == "big":
        times = times[:]
        times.byteswap()
    return times


def sort_key(deadline_ms: int, field: bytes) -> bytes:
    """A field's key in the order of expiry."""
    return deadline_ms.to_bytes(TIME_BYTES) + field


def _sort_keys(fields: list[bytes], times: Iterable[int]) -> list[bytes]:
    return sorted([sort_key(time_ms, field) for field, time_ms in zip(fields, times, strict=True) if time_ms])


class FieldOrder:
    """The fields that have a deadline, by (deadline, field)."""

    __slots__ = ("_order",)

    _order: Any

    def __len__(self) -> int:
        """The number of deadlines."""
        return len(self._order)

    def count_due(self, now_ms: int) -> int:
        """The number of deadlines at or before `now_ms`."""
        return int(self._order.rank(sort_key(now_ms + 1, b"")))

    def fields_between(self, start: int, stop: int) -> list[bytes]:
        """The fields with the ranks [`start`, `stop`) in order of expiry."""
        return [key[TIME_BYTES:] for key in self._order.between(start, stop)]


class FieldTimes(FieldOrder):
    """A column of deadlines that is parallel to a hash's fields, with an index by (deadline, field)."""

    __slots__ = ("_keys_bytes", "persistent", "snapshots", "times")

    _order: SmallOrder | LargeOrder

    def __init__(self, fields: list[bytes], times: array[int] | None = None) -> None:
        """Takes ownership of `times`. Without them, no field has a deadline."""
        self.times = array("q", bytes(TIME_BYTES * len(fields))) if times is None else times
        self.persistent = bytearray(b"\1" * len(fields) if times is None else map(not_, times))
        """1 for each field without a deadline. It finds a few of them among a million in under a millisecond."""
        self.snapshots: list[ref[HashSnapshot]] = []
        """The hash's snapshots that are in use. They are kept here so that plain hashes need no further slot."""
        keys = [] if times is None else _sort_keys(fields, times)
        self._order = SmallOrder(keys) if len(keys) <= MAX_KEYS else LargeOrder(keys)
        self._keys_bytes = strings_bytes(keys)

    # Updates.

    def set(self, position: int, field: bytes, deadline_ms: int) -> None:
        """Set a field's deadline, or clear it with `NO_DEADLINE`."""
        order = self._order
        if old_ms := self.times[position]:
            order.remove(sort_key(old_ms, field))
            self._keys_bytes -= bytes_for_length(TIME_BYTES + len(field))
        self.times[position], self.persistent[position] = deadline_ms, not deadline_ms
        if deadline_ms:
            order.add(sort_key(deadline_ms, field))
            self._keys_bytes += bytes_for_length(TIME_BYTES + len(field))
            if type(order) is SmallOrder and len(order) > MAX_KEYS:
                self._order = LargeOrder(order)

    def insert(self, position: int) -> None:
        """Add a position without a deadline. Its previous occupant, if any, moves to the end."""
        for column, initial in ((self.times, NO_DEADLINE), (self.persistent, 1)):
            column.append(initial)
            column[-1], column[position] = column[position], initial

    def remove(self, position: int, field: bytes) -> None:
        """Remove a field by moving the last one into its position, as `Members.discard` does."""
        times, persistent = self.times, self.persistent
        if old_ms := times[position]:
            self._order.remove(sort_key(old_ms, field))
            self._keys_bytes -= bytes_for_length(TIME_BYTES + len(field))
        times[position], persistent[position] = times[-1], persistent[-1]
        del times[-1], persistent[-1]

    def move(self, moves: Moves) -> None:
        """Follow `Hash.move`."""
        for column in self.times, self.persistent:
            move_items(column, moves)

    def release(self, count: int) -> None:
        """Free up to `count` index entries of a discarded hash."""
        self._order.take(max(0, len(self) - count), len(self))

    # Queries.

    def times_at(self, positions: list[int]) -> list[int]:
        """The deadlines at some positions."""
        return list(map(self.times.__getitem__, positions))

    def summary(self) -> TtlSummary | None:
        """Like `summarize`, in constant time."""
        order = self._order
        if not (count := len(order)):
            return None
        first_ms, last_ms = int.from_bytes(order[0][:TIME_BYTES]), int.from_bytes(order[count - 1][:TIME_BYTES])
        return TtlSummary(first_ms, last_ms, count, count == len(self.times))

    def persistent_positions(self) -> list[int]:
        """The positions of the fields without a deadline."""
        found, position = [], -1
        while (position := self.persistent.find(1, position + 1)) >= 0:
            found.append(position)
        return found

    def persistent_at(self, ranks: list[int]) -> list[int]:
        """Some items of `persistent_positions`, without listing all."""
        flags = self.persistent
        counts = [flags.count(1, start, start + BLOCK_FIELDS) for start in range(0, len(flags), BLOCK_FIELDS)]
        first_ranks = list(accumulate(counts, initial=0))
        blocks: dict[int, list[int]] = {}
        found = []
        for rank in ranks:
            number = bisect_right(first_ranks, rank) - 1
            if number not in blocks:
                start, end = number * BLOCK_FIELDS, (number + 1) * BLOCK_FIELDS
                blocks[number] = list(compress(range(start, end), flags[start:end]))
            found.append(blocks[number][rank - first_ranks[number]])
        return found

    def copy(self) -> FieldTimes:
        """Return an independent copy."""
        clone = FieldTimes.__new__(FieldTimes)
        clone.times, clone.persistent, clone._order = self.times[:], self.persistent.copy(), self._order.copy()
        clone.snapshots, clone._keys_bytes = [], self._keys_bytes
        return clone

    def memory_bytes(self) -> int:
        """Memory usage."""
        index_bytes = self._keys_bytes + int(SLOT_BYTES * len(self))
        return object_bytes(self) + object_bytes(self.times) + list_bytes(self.persistent) + index_bytes

    def check(self, fields: list[bytes]) -> None:
        """Assert the invariants."""
        assert self.persistent == bytes(map(not_, self.times))
        assert list(self._order) == _sort_keys(fields, self.times)
        assert self._keys_bytes == strings_bytes(self._order)
        if isinstance(self._order, LargeOrder):
            self._order.check()
