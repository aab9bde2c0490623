"""Per-slot key counts of a database.

Every DBSIZE during a slot migration needs these counts, and computing them takes 250 ms per million keys. Most
databases never need them, so they are built on first use, one segment at a time (`keyspace.database`), and then updated
on every insert and delete. An image with a key index stores them, and they include the spilled keys (`keyspace.spill`).

Invariant (`Database.check`): the counts match the keys in the counted segments, and none is 0.
"""

from __future__ import annotations

import sys
from collections import Counter
from collections.abc import Callable, Collection, Sequence

from redraft.keyspace.segments import SEGMENTS
from redraft.slots import key_slot, slots_of
from redraft.values.sizes import NUMBER_BYTES

COUNTED_KEYS = 2048
"""The number of keys that can be counted in about 1 ms."""


class SlotCounts:
    """The per-slot key counts of one database."""

    __slots__ = ("_segment_of", "_segments", "by_slot", "counted_segments")

    def __init__(self, segments: Sequence[Collection[bytes]], segment_of: Callable[[bytes], int]) -> None:
        self._segments, self._segment_of = segments, segment_of
        self.counted_segments = 0
        self.by_slot: Counter[int] = Counter()

    def count(self, keys: int) -> bool:
        """Count about `keys` more keys. Returns whether work remains."""
        while keys > 0 and self.counted_segments < len(self._segments):
            segment = self._segments[self.counted_segments]
            self.by_slot.update(slots_of(segment))
            self.counted_segments += 1
            keys -= len(segment)
        return self.counted_segments < len(self._segments)

    def adopt(self, by_slot: Counter[int]) -> None:
        """Take the counts of all keys."""
        self.by_slot, self.counted_segments = by_slot, len(self._segments)

    def add(self, key: bytes, change: int) -> None:
        """Record that a key was added (1) or deleted (-1)."""
        if self.counted_segments == SEGMENTS or self._segment_of(key) < self.counted_segments:
            self._change(key_slot(key), change)

    def add_all(self, keys: list[bytes], change: int) -> None:
        """Batch version of `add`."""
        if self.counted_segments < len(self._segments):
            keys = [key for key in keys if self._segment_of(key) < self.counted_segments]
        if change > 0:
            self.by_slot.update(slots_of(keys))
            return
        for slot, count in Counter(slots_of(keys)).items():
            self._change(slot, -count)

    def add_counted(self, keys: list[bytes], counts: Counter[int]) -> None:
        """Record added keys whose per-slot `counts` are already known."""
        if self.counted_segments < len(self._segments):
            self.add_all(keys, 1)
        else:
            self.by_slot.update(counts)

    def memory_bytes(self) -> int:
        """Memory used by the dict and its slot numbers. Most counts are small integers, which Python shares."""
        return sys.getsizeof(self.by_slot) + NUMBER_BYTES * len(self.by_slot)

    def _change(self, slot: int, change: int) -> None:
        self.by_slot[slot] += change
        if not self.by_slot[slot]:
            del self.by_slot[slot]
