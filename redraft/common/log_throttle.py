"""A rate limit for log lines that clients or other nodes can cause a thousand times a second: each is written at most
once a minute, and says how often it was left out since.

What a line is about (a node, a kind of client) distinguishes it from others of the same text. Only the last `MOST_KEPT`
lines are remembered, so that memory is bounded, too.
"""

from __future__ import annotations

import logging
from collections.abc import Callable

AGAIN_NS = 60_000_000_000
MOST_KEPT = 1000


class Often:
    """The rate-limited log lines of one process."""

    def __init__(self, now_ns: Callable[[], int]) -> None:
        self._now_ns = now_ns
        self._written: dict[tuple[str, str], tuple[int, int]] = {}
        """By text and what it is about: when the line was written last, and how often it was not since; the line that
        was written longest ago comes first."""

    def warning(self, log: logging.Logger, about: object, text: str, *arguments: object) -> None:
        """Write a line, unless there was one like it within the last minute."""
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
            text, arguments = text + " (and %d times more since this was said last)", (*arguments, left_out)
        log.warning(text, *arguments)
