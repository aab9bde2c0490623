"""Time, handed in: what lies below the server never reads a clock of its own.

A `Clock` gives wall time, which is shown to people, and is this node's vote on the time of the replicated state
(`node.replica.shard_clock`); and monotonic time, which measures all durations. The simulator hands in a virtual clock; `server.app`
hands in `SystemClock`.
"""

from __future__ import annotations

import time
from functools import partial
from typing import Protocol

_STEADY = getattr(time, "CLOCK_BOOTTIME", time.CLOCK_MONOTONIC)
"""Linux's CLOCK_BOOTTIME goes on while the machine sleeps, and CLOCK_MONOTONIC does not: a lease is over when a laptop
wakes up."""


class Clock(Protocol):
    """Wall and monotonic time."""

    def now_ms(self) -> int:
        """Milliseconds since the Unix epoch. It may jump: nothing that must be ordered relies on it."""

    def now_us(self) -> int:
        """Microseconds since the Unix epoch (TIME)."""

    def monotonic_ns(self) -> int:
        """Nanoseconds since some fixed instant; it never goes back."""


class SystemClock:
    """The machine's clocks."""

    def now_ms(self) -> int:
        return time.time_ns() // 1_000_000

    def now_us(self) -> int:
        return time.time_ns() // 1000

    monotonic_ns = staticmethod(partial(time.clock_gettime_ns, _STEADY))
    """A partial of a C function costs no Python call, which matters: each command and each step of a tick is timed."""
