"""The output of a client whose replies wait for invalidations (`reply_barrier`)."""

from __future__ import annotations

from collections import deque
from dataclasses import dataclass, field
from itertools import chain

from redraft.node.clients.session import Session
from redraft.node.tracking.messages import Invalidation
from redraft.node.tracking.write_waits import WriteWait


@dataclass(slots=True)
class HeldOutput:
    """Finds the part of `Session.out` that may be sent. Without that, a client that keeps writing would get nothing.

    Positions count the parts of `Session.out` since the hold began.
    """

    session: Session
    waits: deque[tuple[WriteWait, int]] = field(default_factory=deque)
    """Each wait, with the first position at which the replies to its writes may be."""
    _sent: int = 0
    _covered: int = 0

    def add(self, wait: WriteWait) -> None:
        """Hold the output that is not covered yet, and all that follows it, until a wait ends."""
        self.waits.append((wait, self._covered))

    def mark_covered(self) -> None:
        """Record that the present output depends on no later wait."""
        self._covered = self._sent + len(self.session.out)

    def is_over(self) -> bool:
        """Drop the leading waits that have ended, and return whether none is left."""
        while self.waits and self.waits[0][0].is_done:
            self.waits.popleft()
        return not self.waits

    def take_released(self) -> list[bytes]:
        """Remove and return the output that precedes the first wait."""
        released = self.session.out[: max(0, self.waits[0][1] - self._sent)]
        del self.session.out[: len(released)]
        self._sent += len(released)
        return released


def uncopied_invalidations(session: Session) -> list[Invalidation]:
    """A session's invalidations that were neither sent nor copied."""
    if session.protocol == 2 and session.subscriptions is None:
        return []
    parts = chain(session.out, *[segment.parts for segment in session.segments])
    return [part for part in parts if type(part) is Invalidation and not part.was_copied]


def copy_invalidations(session: Session) -> list[Invalidation]:
    """Return each unsent invalidation once. It also stays in place, since it may concern the replies before it."""
    copies = uncopied_invalidations(session)
    for each in copies:
        each.was_copied = True
    return copies
