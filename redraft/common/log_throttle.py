"""Rate limiting for log lines that clients or peers can trigger repeatedly.

Each line is logged at most once a minute, with a count of suppressed repeats. Lines are keyed by format string and
subject (such as a node ID). Only the last `MOST_KEPT` keys are tracked, to bound memory.
"""

from __future__ import annotations

import logging
from collections.abc import Callable

AGAIN_NS = 60_000_000_000
MOST_KEPT = 1000


class Often:
    """Rate-limits the repeated log lines of one process."""

    def __init__(self, now_ns: Callable[[], int]) -> None:
        self._now_ns = now_ns
        self._written: dict[tuple[str, str], tuple[int, int]] = {}
        """(format, subject) -> (time last logged, repeats suppressed since), least recently logged first."""

    def warning(self, log: logging.Logger, about: object, text: str, *arguments: object) -> None:
        """Log a warning unless one with the same text and subject was logged in the last minute."""
        key = text, str(about)
        now_ns = self._now_ns()
        last_ns, left_out = self._written.get(key, (now_ns - AGAIN_NS, 0))
        if now_ns - last_ns < AGAIN_NS:
            self._written[key] = last_ns, left_out + 1
            return
        self._written.pop(key, None)
        self._written[key] = now_ns, 0
        if len(self._written) > MOST_KEPT:
            del self._written[next(iter(self._written))]
        if left_out:
            text, arguments = text + " (%d similar messages suppressed)", (*arguments, left_out)
        log.warning(text, *arguments)
