"""Decides from measured latency whether cold values are read on the event loop or in a thread."""

from __future__ import annotations

from collections.abc import Callable

CALL_NS, RECORD_NS, BYTE_NS = 40_000, 25_000, 2
"""A read is fast within these costs: a few times those of the page cache, and less than those of a disk."""
MAX_DELAY_NS = 5_000_000
"""Inline reads end when they have exceeded their allowance by this much. Fast reads reduce the excess."""
FAST_READS = 32
"""Inline reads begin when fast reads outnumber slow ones by this many."""
BACKOFF_FACTOR, MAX_BACKOFF_NS = 20, 60_000_000_000
"""After a stall, reads stay off the event loop for a multiple of its duration."""


Mark = tuple[int, int, int]
"""The time, and the calling thread's counts of disk blocks read and of sleeps."""


class ReadLatency:
    """The observed speed of a node's cold reads. The disk is presumed slow at first."""

    def __init__(self, monotonic_ns: Callable[[], int] = lambda: 0) -> None:
        self.monotonic_ns = monotonic_ns
        self.thread_counters: Callable[[], tuple[int, int]] | None = None
        """Returns the counts of a `Mark`. Without it, all elapsed time is attributed to the disk."""
        self.forced: bool | None = None
        """Overrides `is_slow`, for use with a virtual clock."""
        self._fast_reads = self._delay_ns = self._slow_until_ns = 0

    @property
    def is_slow(self) -> bool:
        """Whether reads belong in a thread."""
        return self._fast_reads < FAST_READS if self.forced is None else self.forced

    def mark(self) -> Mark:
        """Begin to time a read, in any thread."""
        blocks, sleeps = (0, 0) if self.thread_counters is None else self.thread_counters()
        return self.monotonic_ns(), blocks, sleeps

    def disk_ns(self, began: Mark, *, may_await_gil: bool = False) -> int:
        """The duration of a read, or 0 if it waited only for a CPU. With `may_await_gil`, as in a job, only
        the block count can tell. A file system that counts no blocks is still found slow by inline reads of records."""
        took_ns = self.monotonic_ns() - began[0]
        if took_ns <= CALL_NS or self.thread_counters is None:
            return took_ns
        blocks, sleeps = self.thread_counters()
        return took_ns if blocks > began[1] or (sleeps > began[2] and not may_await_gil) else 0

    def record(self, took_ns: int, records: int, size_bytes: int) -> None:
        """Account for one call that read `records` records."""
        excess_ns = took_ns - CALL_NS - records * RECORD_NS - size_bytes * BYTE_NS
        if self._fast_reads >= FAST_READS:
            self._delay_ns = max(0, self._delay_ns + excess_ns)
            if self._delay_ns > MAX_DELAY_NS:
                self._slow_until_ns = self.monotonic_ns() + min(MAX_BACKOFF_NS, BACKOFF_FACTOR * self._delay_ns)
                self._fast_reads = self._delay_ns = 0
        elif excess_ns > 0:
            self._fast_reads = max(0, self._fast_reads - 1)
        elif self.monotonic_ns() >= self._slow_until_ns:
            self._fast_reads += 1
