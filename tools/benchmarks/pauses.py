"""Detects pauses of the whole machine, as by a hypervisor, which would otherwise look like a server's stalls."""

from __future__ import annotations

import multiprocessing
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from multiprocessing.connection import Connection

MIN_PAUSE_MS = 20
"""Longer than a busy scheduler delays a process that mostly sleeps."""
POLL_SECONDS = 0.005


def _watch(parent: Connection, other_end: Connection) -> None:
    """Sleep in short steps until told to stop, and then send the delays of the long ones."""
    other_end.close()  # so that the parent's exit ends this process
    pauses, last, is_stopped = [], time.monotonic(), False
    parent.send("ready")
    while not is_stopped:
        is_stopped = parent.poll(POLL_SECONDS)
        before, last = last, time.monotonic()
        if (last - before) * 1000 >= MIN_PAUSE_MS:
            pauses.append((last - before - POLL_SECONDS) * 1000)
    with suppress(BrokenPipeError):
        parent.send(pauses)


@contextmanager
def machine_pauses() -> Iterator[list[float]]:
    """Yield a list that, on exit, has the milliseconds of each pause of an otherwise idle process."""
    pauses: list[float] = []
    context = multiprocessing.get_context("fork")
    watcher, parent = context.Pipe()
    process = context.Process(target=_watch, args=(parent, watcher))
    process.start()
    parent.close()
    try:
        watcher.recv()
        yield pauses
        watcher.send("stop")
        pauses += watcher.recv()
    finally:
        process.kill()
        process.join()
        watcher.close()


def describe_pauses(pauses_ms: list[float]) -> str:
    if not pauses_ms:
        return f"The machine did not pause for {MIN_PAUSE_MS} ms or more."
    return (
        f"These latencies include pauses of the machine itself: {sum(pauses_ms):,.0f} ms in total, "
        f"and {max(pauses_ms):,.0f} ms at the longest."
    )
