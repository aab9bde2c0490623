"""Remembers which rows of the key index were read ahead, so that listing them does not wait for the disk.

Unlike records, rows are not staged: they are only brought into the page cache (`storage.read_ahead`). So a flush
outdates nothing here, and a wrong belief costs only time.
"""

from __future__ import annotations

from collections import deque
from typing import NamedTuple

MAX_RANGES = 64
CACHED_NS = 10_000_000_000
"""How long the page cache is assumed to keep the rows."""


class _Range(NamedTuple):
    start: bytes
    reached: bytes
    end: bytes
    until_ns: int


class RowsReadAhead:
    """The recent read-aheads of one image."""

    def __init__(self) -> None:
        self._ranges: deque[_Range] = deque(maxlen=MAX_RANGES)

    def add(self, start: bytes, reached: bytes, end: bytes, now_ns: int) -> None:
        """Record a read-ahead of [`start`, `end`), which serves the listings that start below `reached`."""
        self._ranges.appendleft(_Range(start, reached, end, now_ns + CACHED_NS))

    def covers(self, start: bytes, end: bytes, now_ns: int) -> bool:
        """Whether the beginning of [`start`, `end`) was read ahead."""
        return start >= end or any(
            each.start <= start < each.reached and end <= each.end and now_ns < each.until_ns for each in self._ranges
        )
