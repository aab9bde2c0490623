"""A sparse index of entry sizes, so that retention can measure a range of a log without reading it."""

from __future__ import annotations

from array import array
from bisect import bisect_left, bisect_right

RESOLUTION_BYTES = 4096
"""The minimum distance between two samples, and so the precision of a measurement."""


class LogSizes:
    """Samples of the cumulative payload size of one group's log."""

    def __init__(self) -> None:
        self._indexes = array("Q", [0])
        self._totals = array("Q", [0])
        self._unsampled_bytes = 0

    def append(self, index: int, size_bytes: int) -> None:
        """Count the next entry."""
        self._unsampled_bytes += size_bytes
        if self._unsampled_bytes >= RESOLUTION_BYTES:
            self._indexes.append(index)
            self._totals.append(self._totals[-1] + self._unsampled_bytes)
            self._unsampled_bytes = 0

    def truncate(self, first: int) -> None:
        """Forget the entries from `first` on."""
        kept = max(1, bisect_left(self._indexes, first))
        del self._indexes[kept:], self._totals[kept:]
        self._unsampled_bytes = 0

    def compact(self, last: int) -> None:
        """Forget the entries up to and including `last`."""
        sample = self._sample_at(last)
        del self._indexes[:sample], self._totals[:sample]

    def between(self, after: int, last: int) -> int:
        """The payload bytes of the entries in (`after`, `last`]. O(log n)."""
        return max(0, self._totals[self._sample_at(last)] - self._totals[self._sample_at(after)])

    def _sample_at(self, index: int) -> int:
        return max(0, bisect_right(self._indexes, index) - 1)
