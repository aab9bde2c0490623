"""Python's garbage collector, worked by hand: data holds no cycles, so only what is young is looked at, and once.

To look at a list or a dict is to touch all that stands in it, and no thread runs meanwhile: a third of a second for a
million keys. So nothing is collected while a thread reads an image, and what it has read is hidden from the collector,
with what little garbage there is just then.
"""

from __future__ import annotations

import gc
from collections.abc import Iterator
from contextlib import contextmanager

_reading: list[None] = []
"""One for each image that is being read. (Threads may append and pop at any time.)"""


def take_over() -> None:
    """The node has loaded its data: hide them, and collect by `collect_young` only."""
    gc.collect()
    gc.freeze()
    gc.disable()


@contextmanager
def none_collected() -> Iterator[None]:
    """Nothing is collected while data are read, by any thread; then they are hidden."""
    _reading.append(None)
    try:
        yield
    finally:
        _reading.pop()
        gc.freeze()


def collect_young() -> None:
    """Collect the garbage that has come since the last time."""
    if not _reading:
        gc.collect(1)
