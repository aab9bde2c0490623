"""Manual control of the garbage collector. Data has no cycles, so only young objects are scanned, and only once.

Scanning a container touches every element and blocks all threads: a third of a second per million keys. Collection is
therefore suspended while an image loads. The loaded objects are then frozen, along with the little garbage that exists
at that time.
"""

from __future__ import annotations

import gc
from collections.abc import Iterator
from contextlib import contextmanager

_YOUNG_GENERATION = 1 if gc.get_threshold()[2] else 0
"""The argument of `gc.collect` that scans only young objects and promotes the survivors to the old generation.

The incremental collector of early Python 3.14 releases has no third threshold, and scans old objects when given 1.
"""
BURST_OBJECTS = 2000
"""The number of new containers after which `collect_burst` collects."""
LITTLE_GARBAGE = 100
_last_garbage = [0]
"""The number of unreachable objects that the last collection found."""
_loading: list[None] = []
"""One element per image being loaded; a list serves as a thread-safe counter."""


def enable_manual_gc() -> None:
    """Freeze the loaded data and disable automatic collection in favour of `collect_young`."""
    gc.collect()
    gc.freeze()
    gc.disable()


@contextmanager
def gc_suspended() -> Iterator[None]:
    """Suspend collection while data is loaded, then freeze it. May be used from any thread."""
    _loading.append(None)
    was_automatic = gc.isenabled()  # only at startup
    gc.disable()
    try:
        yield
    finally:
        _loading.pop()
        gc.freeze()
        if was_automatic:
            gc.enable()


def collect_young() -> None:
    """Collect the young generations, unless an image is being loaded."""
    if not _loading:
        _last_garbage[0] = gc.collect(_YOUNG_GENERATION)


def collect_burst() -> None:
    """Collect ahead of schedule if there are many new containers, so that they are scanned while few and small.

    Does nothing while the workload creates cycles, because each collection retains those that are still in use.
    """
    if gc.get_count()[0] > BURST_OBJECTS and _last_garbage[0] <= LITTLE_GARBAGE:
        collect_young()
