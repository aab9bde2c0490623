"""The injected clock. Code below the server layer never reads the system clock directly.

Wall time is used for display and as this node's input to the replicated clock (`node.replica.shard_clock`).
Monotonic time measures all durations. The simulator injects a virtual clock; `server.app` injects `SystemClock`.
"""

from __future__ import annotations

import time
from functools import partial
from typing import Protocol

_STEADY = getattr(time, "CLOCK_BOOTTIME", time.CLOCK_MONOTONIC)
"""Unlike CLOCK_MONOTONIC, CLOCK_BOOTTIME advances during suspend, so leases expire while the machine sleeps."""


class Clock(Protocol):
    """Wall and monotonic time."""

    def now_ms(self) -> int:
        """Milliseconds since the Unix epoch. May jump, so never use it for ordering."""

    def now_us(self) -> int:
        """Microseconds since the Unix epoch (TIME)."""

    def monotonic_ns(self) -> int:
        """Nanoseconds since an arbitrary fixed point. Never decreases."""


class SystemClock:
    """The operating system's clocks."""

    def now_ms(self) -> int:
        return time.time_ns() // 1_000_000

    def now_us(self) -> int:
        return time.time_ns() // 1000

    monotonic_ns = staticmethod(partial(time.clock_gettime_ns, _STEADY))
    """A partial of a C function avoids a Python call, which matters because every command and tick phase is timed."""
