"""Pausing the pipeline of a client that reads its replies more slowly than the node produces them.

Otherwise the replies pile up until the client is disconnected. The pause lasts only while the client reads: many
libraries send a whole pipeline before they read anything, and waiting for them would deadlock.
"""

from __future__ import annotations

from collections.abc import Callable

from redraft.common.clock import Clock
from redraft.node.sessions.session import Session
from redraft.node.sessions.time_slices import TimeSlices
from redraft.resp.budget import ReplyBudget

STALL_NS = 1_000_000_000
"""A pipeline resumes if its client has read nothing for this long."""


class Backpressure:
    """Pauses clients whose unsent replies exceed half the reply limit. `wake` schedules a tick."""

    def __init__(self, turns: TimeSlices, budget: ReplyBudget, clock: Clock, wake: Callable[[], None]) -> None:
        self._turns = turns
        self._budget = budget
        self._clock = clock
        self._wake = wake
        self._deadlines_ns: dict[Session, int] = {}
        """When each pause ends. An expired deadline stays, so a stalled client is not paused again until it reads."""

    def on_queued(self, session: Session, unsent_bytes: int) -> None:
        """More replies wait for a client's socket."""
        if session not in self._deadlines_ns and self._budget.exceeds_limit(2 * unsent_bytes):
            self._deadlines_ns[session] = self._clock.monotonic_ns() + STALL_NS
            self._turns.pause(session)

    def on_sent(self, session: Session, unsent_bytes: int) -> None:
        """A client has read some replies: extend or end its pause."""
        if self._deadlines_ns.pop(session, None) is not None:
            self.on_queued(session, unsent_bytes)
            if session not in self._deadlines_ns:
                self._unpause(session)

    def release_stalled(self) -> None:
        """Resume the clients that do not read, and forget closed ones. Call this periodically."""
        for session, deadline_ns in list(self._deadlines_ns.items()):
            if session.closed:
                del self._deadlines_ns[session]
            if session.closed or self._clock.monotonic_ns() >= deadline_ns:
                self._unpause(session)

    def _unpause(self, session: Session) -> None:
        if self._turns.unpause(session):
            self._wake()
