"""Limits the share of time in which the archiver's cuts delay writes, which matters with slow links or busy nodes."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import contextmanager

MAX_SHARE = 0.05
QUICK_SECONDS = 0.05
"""Shorter cuts stay within the share at one round per second."""
MAX_PAUSE_SECONDS = 10.0
"""The restorable time does not advance during a pause."""


class CutPacer:
    """Pauses after two slow cuts in a row, since a single one is usually due to a failover."""

    def __init__(self, clock: Callable[[], float]) -> None:
        self._clock = clock
        self._last_seconds = self._due = 0.0

    @contextmanager
    def attempt(self) -> Iterator[bool]:
        """Yield whether a cut is due, and if so time it."""
        may_cut = (began := self._clock()) >= self._due
        yield may_cut
        if may_cut:
            earlier, self._last_seconds = self._last_seconds, self._clock() - began
            if (seconds := min(earlier, self._last_seconds)) > QUICK_SECONDS:
                self._due = self._clock() + min(seconds / MAX_SHARE - seconds, MAX_PAUSE_SECONDS)
