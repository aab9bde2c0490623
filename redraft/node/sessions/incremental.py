"""Incremental execution of expensive commands over several ticks, so that they do not stall other clients.

CLIENT LIST scans all clients and CLUSTER SLOT-STATS all keys, but neither needs a point-in-time view. Each is written
as a generator that yields often and returns the reply. Most calls finish in their first time slice and are answered
immediately. Otherwise the session blocks, and each tick runs one slice. Listing 9,000 clients takes the caller 200 ms,
but delays other clients by only 2 ms at a time.

Data commands and transactions are atomic, and never run incrementally.

Invariant (`check`): a session with an unfinished command is blocked.
"""

from __future__ import annotations

import logging
from collections import deque
from collections.abc import Callable, Generator
from functools import partial
from typing import Any

from redraft.common.clock import Clock
from redraft.errors import CommandError
from redraft.node.sessions.blocked import Blocked, WaitKind
from redraft.node.sessions.registry import SessionRegistry
from redraft.node.sessions.session import NO_REPLY, Session
from redraft.shard.invocation import INTERNAL_ERROR, depends_on_machine

log = logging.getLogger("redraft.node")

SLICE_NS = 2_000_000
"""The time budget per tick for all incremental commands."""

Steps = Generator[None, None, Any]
"""A generator that executes a command and returns its reply. It may raise CommandError."""


class _Work:
    """An unfinished incremental command."""

    __slots__ = ("on_end", "respond", "session", "steps", "took_ns")

    def __init__(self, session: Session | None, steps: Steps, respond: Callable[[Any], None]) -> None:
        self.respond = respond
        self.session = session
        self.steps = steps
        self.took_ns = 0
        self.on_end: Callable[[int], None] | None = None
        """Called on completion with the total execution time in nanoseconds."""


class IncrementalRunner:
    """Runs a node's incremental commands."""

    def __init__(self, clock: Clock, registry: SessionRegistry) -> None:
        self._clock = clock
        self._registry = registry
        self.unfinished: deque[_Work] = deque()
        """The commands waiting for their next time slice, in order."""
        self._schedule = registry.scheduler.background.task(self.step, lambda: self.unfinished)

    def answer(self, session: Session, steps: Steps, *, whole: bool) -> Any:
        """Run a command for one time slice, or to completion if `whole` is set. Returns the reply, or blocks the
        session and returns NO_REPLY. Raises CommandError."""
        reply = self._run_slice(steps, whole=whole)
        if reply is NO_REPLY:
            work = _Work(session, steps, partial(self._registry.unblock, session))
            self.unfinished.append(work)
            self._schedule()
            self._registry.block(session, Blocked(WaitKind.WORK, on_cancel=lambda: self.unfinished.remove(work)))
        return reply

    def start(self, steps: Steps, respond: Callable[[Any], None]) -> None:
        """Like `answer`, without a session: `respond` gets the reply, now or in a later tick."""
        if (reply := self._run_slice(steps)) is NO_REPLY:
            self.unfinished.append(_Work(None, steps, respond))
            self._schedule()
        else:
            respond(reply)

    def measure(self, session: Session, took_ns: int, on_end: Callable[[int], None]) -> None:
        """If the session has just started an incremental command, call `on_end` with its total duration when it
        completes. `took_ns` is the time used so far."""
        if self.unfinished and self.unfinished[-1].session is session:
            self.unfinished[-1].took_ns, self.unfinished[-1].on_end = took_ns, on_end

    def step(self) -> None:
        """Run one time slice of the next unfinished command, round robin."""
        if not self.unfinished:
            return
        work, began_ns = self.unfinished[0], self._clock.monotonic_ns()
        try:
            reply = self._run_slice(work.steps)
        except CommandError as error:
            reply = error
        except Exception as error:
            if depends_on_machine(error):
                raise
            log.exception("internal error in an incrementally executed command")
            reply = CommandError(INTERNAL_ERROR)
        work.took_ns += self._clock.monotonic_ns() - began_ns
        self.unfinished.popleft()
        if reply is NO_REPLY:
            self.unfinished.append(work)
            return
        if work.on_end is not None:
            work.on_end(work.took_ns)
        work.respond(reply)

    def _run_slice(self, steps: Steps, *, whole: bool = False) -> Any:
        """Run one time slice. Returns the reply, or NO_REPLY if the command is unfinished."""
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
        assert all(work.session is None or work.session.blocked is not None for work in self.unfinished)
