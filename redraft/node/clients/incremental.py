"""Commands that look at much: they are answered over several ticks, so that no other client waits for all of it.

Theory. CLIENT LIST looks at all clients, and CLUSTER SLOT-STATS at all keys. What they tell need not be of one moment.
So each is written as *steps*: a generator that yields often, and returns the reply. Most are done with their first
slice, and answered at once. Else the session is blocked until its reply is there, and each tick does a slice.

Example. 9,000 clients are listed in 200 ms. The caller waits for that, and everybody else for 2 ms at a time.

What this leaves out: commands on data, whose reply is of one moment; and transactions, whose steps are not divided.

Invariant (`check`): a session that waits here is blocked.
"""

from __future__ import annotations

import logging
from collections import deque
from collections.abc import Callable, Generator
from typing import Any

from redraft.common.clock import Clock
from redraft.errors import CommandError
from redraft.node.clients.registry import Desk
from redraft.node.clients.session import NO_REPLY, Blocked, Session
from redraft.shard.executor import INTERNAL_ERROR, depends_on_machine

log = logging.getLogger("redraft.node")

SLICE_NS = 2_000_000
"""How long a tick works on all such commands together."""

Steps = Generator[None, None, Any]
"""The work of a command; it returns the reply, and may raise CommandError."""


class _Work:
    """A command that is not answered yet."""

    __slots__ = ("on_end", "session", "steps", "took_ns")

    def __init__(self, session: Session, steps: Steps) -> None:
        self.session = session
        self.steps = steps
        self.took_ns = 0
        self.on_end: Callable[[int], None] | None = None
        """Is told how long all slices took."""


class Slices:
    """The commands of one node that are answered over several ticks."""

    def __init__(self, clock: Clock, desk: Desk) -> None:
        self._clock = clock
        self._desk = desk
        self.unfinished: deque[_Work] = deque()
        """The commands that go on in the next tick, in order."""

    def answer(self, session: Session, steps: Steps, *, whole: bool) -> Any:
        """The reply to a session's command, or NO_REPLY if it takes longer than a slice and is not to be done as a
        `whole`. Raises CommandError."""
        reply = self._go_on(steps, whole=whole)
        if reply is NO_REPLY:
            work = _Work(session, steps)
            self.unfinished.append(work)
            self._desk.block(session, Blocked("work", on_cancel=lambda: self.unfinished.remove(work)))
        return reply

    def measure(self, session: Session, took_ns: int, on_end: Callable[[int], None]) -> None:
        """If a session's command is being worked on here, have `on_end` called with its total duration when it ends. It
        has taken `took_ns` so far."""
        if self.unfinished and self.unfinished[-1].session is session:
            self.unfinished[-1].took_ns, self.unfinished[-1].on_end = took_ns, on_end

    def step(self) -> None:
        """Do one slice of the next unfinished command; the commands take turns."""
        if not self.unfinished:
            return
        work, began_ns = self.unfinished[0], self._clock.monotonic_ns()
        try:
            reply = self._go_on(work.steps)
        except CommandError as error:
            reply = error
        except Exception as error:
            if depends_on_machine(error):
                raise
            log.exception("a command that is answered over several ticks failed")
            reply = CommandError(INTERNAL_ERROR)
        work.took_ns += self._clock.monotonic_ns() - began_ns
        self.unfinished.popleft()
        if reply is NO_REPLY:
            self.unfinished.append(work)
            return
        if work.on_end is not None:
            work.on_end(work.took_ns)
        self._desk.unblock(work.session, reply)

    def _go_on(self, steps: Steps, *, whole: bool = False) -> Any:
        """The reply, or NO_REPLY if there is more to do."""
        ends_ns = self._clock.monotonic_ns() + SLICE_NS
        try:
            next(steps)
            while whole or self._clock.monotonic_ns() < ends_ns:
                next(steps)
        except StopIteration as end:
            return end.value
        return NO_REPLY

    def check(self) -> None:
        """Assert the invariant."""
        assert all(work.session.blocked is not None for work in self.unfinished)
