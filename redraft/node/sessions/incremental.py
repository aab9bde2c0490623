"""Incremental execution of expensive commands over several ticks, so that they do not stall other clients.

CLIENT LIST scans all clients and CLUSTER SLOT-STATS all keys, but neither needs a point-in-time view. Each is written
as a generator that yields often and returns the reply (`Steps`), and runs as a `PacedTask`. Most calls finish in their
first time slice and are answered immediately. Otherwise the session blocks, and each tick runs one slice. Listing 9,000
clients takes the caller 200 ms, but delays other clients by only 2 ms at a time.

Data commands and transactions are atomic. Only a read that has taken a snapshot continues here
(`commands.unfinished`).

Invariant (`check`): a session with an unfinished command is blocked.
"""

from __future__ import annotations

import logging
from collections import deque
from collections.abc import Callable
from functools import partial
from typing import Any

from redraft.common.clock import Clock
from redraft.node.base.coroutines import PacedTask, Steps, error_reply
from redraft.node.sessions.blocked import Blocked, WaitKind
from redraft.node.sessions.registry import SessionRegistry
from redraft.node.sessions.session import NO_REPLY, Session

log = logging.getLogger("redraft.node")

SLICE_NS = 2_000_000
"""The time budget per tick for all incremental commands."""


class _Unfinished:
    """An incremental command that needs further time slices."""

    __slots__ = ("on_end", "respond", "session", "task", "took_ns")

    def __init__(self, session: Session | None, task: PacedTask[Any], respond: Callable[[Any], None]) -> None:
        self.respond = respond
        self.session = session
        self.task = task
        self.took_ns = 0
        self.on_end: Callable[[int], None] | None = None
        """Called on completion with the total execution time in nanoseconds."""


class IncrementalRunner:
    """Runs a node's incremental commands."""

    def __init__(self, clock: Clock, registry: SessionRegistry) -> None:
        self._clock = clock
        self._registry = registry
        self.unfinished: deque[_Unfinished] = deque()
        """The commands waiting for their next time slice, in order."""
        self._schedule = registry.scheduler.background.task(self.step, lambda: self.unfinished)

    def answer(self, session: Session, steps: Steps[Any], *, whole: bool) -> Any:
        """Run a command for one time slice, or to completion if `whole` is set. Returns the reply, or blocks the
        session and returns NO_REPLY. Raises CommandError."""
        task = PacedTask(steps)
        self._run_slice(task, whole=whole)
        if task.is_done:
            return task.result
        command = _Unfinished(session, task, partial(self._registry.unblock, session))
        self.unfinished.append(command)
        self._schedule()
        self._registry.block(session, Blocked(WaitKind.WORK, on_cancel=lambda: self.unfinished.remove(command)))
        return NO_REPLY

    def start(self, steps: Steps[Any], respond: Callable[[Any], None]) -> None:
        """Like `answer`, without a session: `respond` gets the reply, now or in a later tick."""
        task = PacedTask(steps)
        self._run_slice(task)
        if task.is_done:
            respond(task.result)
        else:
            self.unfinished.append(_Unfinished(None, task, respond))
            self._schedule()

    def measure(self, session: Session, took_ns: int, on_end: Callable[[int], None]) -> None:
        """If the session has just started an incremental command, call `on_end` with its total duration when it
        completes. `took_ns` is the time used so far."""
        if self.unfinished and self.unfinished[-1].session is session:
            command = self.unfinished[-1]
            command.took_ns = took_ns
            command.on_end = on_end

    def step(self) -> None:
        """Run one time slice of the next unfinished command, round robin."""
        if not self.unfinished:
            return
        command = self.unfinished[0]
        began_ns = self._clock.monotonic_ns()
        try:
            self._run_slice(command.task)
        except Exception as error:  # noqa: BLE001 - `error_reply` logs or raises it
            command.task.set(error_reply(error, log, "an incrementally executed command"))
        command.took_ns += self._clock.monotonic_ns() - began_ns
        self.unfinished.popleft()
        if not command.task.is_done:
            self.unfinished.append(command)
            return
        if command.on_end is not None:
            command.on_end(command.took_ns)
        command.respond(command.task.result)

    def _run_slice(self, task: PacedTask[Any], *, whole: bool = False) -> None:
        """Step a task at least once, and then until it is done or, unless `whole` is set, its time is up."""
        ends_ns = self._clock.monotonic_ns() + SLICE_NS
        task.step()
        while not task.is_done and (whole or self._clock.monotonic_ns() < ends_ns):
            task.step()

    def check(self) -> None:
        """Assert the invariant."""
        assert all(command.session is None or command.session.blocked is not None for command in self.unfinished)
