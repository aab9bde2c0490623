"""Rate limiting for log lines that clients or peers can trigger repeatedly.

Each line is logged at most once a minute, with a count of suppressed repeats. Lines are keyed by format string and
subject (such as a node ID). Only the last `MAX_TRACKED` keys are tracked, to bound memory.
"""

from __future__ import annotations

import logging
from collections.abc import Callable

INTERVAL_NS = 60_000_000_000
MAX_TRACKED = 1000


class LogThrottle:
    """Rate-limits the repeated log lines of one process."""

    def __init__(self, now_ns: Callable[[], int]) -> None:
        self._now_ns = now_ns
        self._written: dict[tuple[str, str], tuple[int, int]] = {}
        """(format, subject) -> (time last logged, repeats suppressed since), least recently logged first."""

    def warning(self, log: logging.Logger, subject: object, text: str, *arguments: object) -> None:
        """Log a warning unless one with the same text and subject was logged in the last minute."""
        key = text, str(subject)
        now_ns = self._now_ns()
        last_ns, suppressed = self._written.get(key, (now_ns - INTERVAL_NS, 0))
        if now_ns - last_ns < INTERVAL_NS:
            self._written[key] = last_ns, suppressed + 1
            return
        self._written.pop(key, None)
        self._written[key] = now_ns, 0
        if len(self._written) > MAX_TRACKED:
            del self._written[next(iter(self._written))]
        if suppressed:
            text, arguments = text + " (%d similar messages suppressed)", (*arguments, suppressed)
        log.warning(text, *arguments)
