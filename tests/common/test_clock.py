"""The system clocks that a node uses."""

from __future__ import annotations

import sys
import time

import pytest

from redraft.common.clock import SystemClock


@pytest.mark.skipif(sys.platform != "linux", reason="CLOCK_BOOTTIME is Linux's")
def test_the_monotonic_clock_includes_suspended_time() -> None:
    """Both clocks agree on a machine that was never suspended, so this checks which one is read."""
    read = SystemClock.monotonic_ns
    assert (read.func, read.args) == (time.clock_gettime_ns, (time.CLOCK_BOOTTIME,))
    assert abs(SystemClock().monotonic_ns() - time.clock_gettime_ns(time.CLOCK_BOOTTIME)) < 10**10


def test_wall_time_is_since_the_epoch() -> None:
    clock = SystemClock()
    before = time.time()
    assert before - 0.01 <= clock.now_ms() / 1e3 <= time.time()
    assert before - 0.01 <= clock.now_us() / 1e6 <= time.time()
