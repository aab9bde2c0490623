"""Bounds the CPU time that a node spends on idle times (`keyspace.idle_times`), over all its replicas."""

from __future__ import annotations

WINDOW_MS = 1000
ACCESSES_PER_WINDOW = 50_000
"""Recording this many takes about 1.5% of a core."""
REPORTS_PER_WINDOW = 10_000
"""Roughly how many reads are reported to other replicas. Further ones are dropped."""


class IdleBudget:
    """A node's access rate and its remaining read reports."""

    __slots__ = ("_start_ms", "access_limit", "accesses", "is_required", "reports_left")

    def __init__(self) -> None:
        self._start_ms = 0
        self.accesses = 0
        """The keys accessed in this window, recorded or not."""
        self.access_limit = ACCESSES_PER_WINDOW
        """How many of them are recorded: none if the previous window had too many."""
        self.is_required = False
        """Lifts the limit: `track-idle-time` is `yes`, or a client has used an idle time."""
        self.reports_left = REPORTS_PER_WINDOW

    def advance(self, now_ms: int) -> None:
        """Start a new window if it is due."""
        if (elapsed_ms := now_ms - self._start_ms) >= WINDOW_MS:
            was_exceeded = self.accesses * WINDOW_MS > ACCESSES_PER_WINDOW * elapsed_ms and elapsed_ms < 2 * WINDOW_MS
            self.access_limit = 0 if was_exceeded else ACCESSES_PER_WINDOW
            self._start_ms, self.accesses, self.reports_left = now_ms, 0, REPORTS_PER_WINDOW
