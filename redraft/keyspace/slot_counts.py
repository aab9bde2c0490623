"""How many keys each slot of a database has.

Theory. To count a million keys by slot takes a quarter of a second, and while slots move DBSIZE needs that count each
time. Most databases never do. So a database is counted when somebody first needs it, a segment at a time
(`keyspace.database`), and from then on each key that comes or goes is counted.

Invariant (`Database.check`): the counts are those of the keys in the segments that were counted, and none is 0.
"""

from __future__ import annotations

import sys
from collections import Counter
from collections.abc import Callable, Collection, Sequence

from redraft.slots import key_slot, slots_of
from redraft.values.sizes import NUMBER_BYTES

COUNTED_KEYS = 2048
"""Keys that are counted in about a millisecond."""


class SlotCounts:
    """The counts of one database."""

    __slots__ = ("_segment_of", "_segments", "by_slot", "counted_segments")

    def __init__(self, segments: Sequence[Collection[bytes]], segment_of: Callable[[bytes], int]) -> None:
        self._segments, self._segment_of = segments, segment_of
        self.counted_segments = 0
        self.by_slot: Counter[int] = Counter()

    def count(self, keys: int) -> bool:
        """Count about so many more keys; return whether others are left."""
        while keys > 0 and self.counted_segments < len(self._segments):
            segment = self._segments[self.counted_segments]
            self.by_slot.update(slots_of(segment))
            self.counted_segments += 1
            keys -= len(segment)
        return self.counted_segments < len(self._segments)

    def add(self, key: bytes, change: int) -> None:
        """A key has come (1) or gone (-1)."""
        if self._segment_of(key) < self.counted_segments:
            self._change(key_slot(key), change)

    def add_all(self, keys: list[bytes], change: int) -> None:
        """As `add` for each of several keys."""
        if self.counted_segments < len(self._segments):
            keys = [key for key in keys if self._segment_of(key) < self.counted_segments]
        if change > 0:
            self.by_slot.update(slots_of(keys))
            return
        for slot, count in Counter(slots_of(keys)).items():
            self._change(slot, -count)

    def add_counted(self, keys: list[bytes], counts: Counter[int]) -> None:
        """Keys have come, of which each slot has so many."""
        if self.counted_segments < len(self._segments):
            self.add_all(keys, 1)
        else:
            self.by_slot.update(counts)

    def memory_bytes(self) -> int:
        """What the counts take: the dict, and a number for each slot. Most counts are small, and take nothing."""
        return sys.getsizeof(self.by_slot) + NUMBER_BYTES * len(self.by_slot)

    def _change(self, slot: int, change: int) -> None:
        self.by_slot[slot] += change
        if not self.by_slot[slot]:
            del self.by_slot[slot]
