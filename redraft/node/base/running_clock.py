"""The clock for timeouts on other nodes: monotonic time, less the time for which this node was paused or stalled.

A node that resumes has yet to read what its peers sent, so it must not give up on them. Leases, key expiry and the
timeouts that clients specify must not use this clock.
"""

from __future__ import annotations

from redraft.common.clock import Clock


class RunningClock:
    """Stops at a limit, which `RaftTicker` keeps ahead of it while the node runs. It never goes back."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._limit_ns = 1 << 63
        self._paused_ns = 0

    def now_ns(self) -> int:
        """Read the clock."""
        return min(self._clock.monotonic_ns(), self._limit_ns) - self._paused_ns

    def now_ms(self) -> int:
        """Read the clock in milliseconds."""
        return self.now_ns() // 1_000_000

    def run_until(self, limit_ns: int) -> None:
        """Continue from the current reading, and stop at the monotonic time `limit_ns`."""
        now_ns = self._clock.monotonic_ns()
        self._paused_ns += max(0, now_ns - self._limit_ns)
        self._limit_ns = max(now_ns, limit_ns)

    def earliest_monotonic_ns(self, reading_ns: int) -> int:
        """The monotonic time at which the clock reaches a reading, if it runs from now on."""
        return reading_ns + self._paused_ns + max(0, self._clock.monotonic_ns() - self._limit_ns)
