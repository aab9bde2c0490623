"""Measures how fast this process's disk and CPU are, whatever else it is doing (`node.peers.slow_nodes`).

The probes run in a worker thread, which must wait for the GIL during a long command. That wait says nothing about the
machine, so it does not add to `Delay.least_ms`.
"""

from __future__ import annotations

import hashlib
import os
import tempfile
import threading
import time
from contextlib import suppress
from pathlib import Path

from redraft.node.base.process_info import PROBED_CPU_MS, Delay

STEP_MS, MAX_STEPS = 10, 300
"""An fsync is timed in steps of this length, and is left behind after this many."""
GIL_STEPS = 2
"""The steps that may end while the thread that writes and fsyncs waits for the GIL."""
SPIN_SECONDS = 0.3
"""Several periods of a cgroup's CPU quota."""
SPIN_ITERATIONS = 20_000
"""Some milliseconds of work without the GIL."""
REST_SECONDS, NAP_SECONDS = 1.0, 0.1


def probe_disk(directory: Path) -> Delay:
    """Time a small fsync. The lower bound counts the short waits that end before it does, however late they end."""
    try:
        file = tempfile.TemporaryFile(buffering=0, dir=directory)  # noqa: SIM115 - the thread closes it
    except OSError:  # such as a full disk, which is neither slow nor fast
        return Delay(0, MAX_STEPS * STEP_MS)
    synced = threading.Event()

    def sync() -> None:
        with suppress(OSError), file:
            try:
                file.write(b"\0")
                os.fdatasync(file.fileno())
            finally:
                synced.set()

    began, steps = time.monotonic(), 0
    threading.Thread(target=sync, name="disk probe", daemon=True).start()
    while steps < MAX_STEPS and not synced.wait(STEP_MS / 1000):
        steps += 1
    return Delay(max(0, steps - GIL_STEPS) * STEP_MS, round((time.monotonic() - began) * 1000))


def probe_cpu() -> Delay:
    """Measure how long the process needs to get `PROBED_CPU_MS` of CPU time. The time of all its threads counts."""
    delay_ms = round(PROBED_CPU_MS * max(1, _slowdown_at_work(), _slowdown_at_rest()))
    return Delay(delay_ms, delay_ms)


def _slowdown_at_work() -> float:
    """A quota or a competing process shows only in a process that wants the CPU."""
    began, began_cpu = time.monotonic(), time.process_time()
    while True:
        hashlib.pbkdf2_hmac("sha256", b"", b"probe", SPIN_ITERATIONS)
        if (elapsed := time.monotonic() - began) >= SPIN_SECONDS:
            return elapsed / max(time.process_time() - began_cpu, 0.001)


def _slowdown_at_rest() -> float:
    """Long suspensions, as of a virtual machine, may miss the short period of work. They also prolong a sleep."""
    began, began_cpu, naps = time.monotonic(), time.process_time(), 0
    while (elapsed := time.monotonic() - began) < REST_SECONDS:
        time.sleep(NAP_SECONDS)
        naps += 1
    return elapsed / (naps * NAP_SECONDS + time.process_time() - began_cpu)
