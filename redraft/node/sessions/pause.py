"""CLIENT PAUSE: temporarily defers all client commands, or only writes.

A paused session is blocked with its command in the backlog, and resumes when the pause ends. Active expiry is suspended
meanwhile (`expiry`), but expired keys remain invisible to readers.

Proxy sessions are paused too, so a pause on the leader also defers forwarded commands and transactions. If the node
loses leadership, it rejects the requests that it has not started, and they are retried on the next leader.

A write stall (`node.loop.write_stall`) defers sessions in the same way, but only for commands that change keys.
"""

from __future__ import annotations

from collections.abc import Callable

from redraft.commands.command import Command, Kind
from redraft.commands.traits import DURING_PAUSE, EXECUTES_QUEUE, PAUSES_WITH_WRITES
from redraft.common.clock import Clock
from redraft.node.base.shared_config import PauseChange
from redraft.node.base.timers import Timer
from redraft.node.sessions.blocked import WaitKind
from redraft.node.sessions.registry import SessionRegistry, WaitQueue
from redraft.node.sessions.session import Session


def changes_data(command: Command) -> bool:
    """Whether a command may change keys or functions. Changes to the script cache are logged, but never paused."""
    return command.kind is Kind.DATA_WRITE and ("write" in command.flags or command.has_keys)


class Pause:
    """A node's CLIENT PAUSE state."""

    def __init__(self, registry: SessionRegistry, clock: Clock, on_change: Callable[[], None]) -> None:
        """`on_change` is called when a pause begins or ends, before any session resumes."""
        self._registry = registry
        self._clock = clock
        self._on_change = on_change
        self._until_ns = 0
        self._writes_only = True
        self._commanded_ns = 0
        """When the last PAUSE or UNPAUSE was issued."""
        self._is_stalled = False
        self._is_overdue = False
        self._sessions = WaitQueue[None](registry, WaitKind.PAUSE)
        self._timer = Timer(None)

    @property
    def is_active(self) -> bool:
        """Whether a pause is active."""
        return bool(self._until_ns)

    @property
    def defers_writes(self) -> bool:
        """Whether a pause or a write stall is active."""
        return self._is_stalled or bool(self._until_ns)

    @property
    def refuses_writes(self) -> bool:
        """Whether the calls that it `defers` fail instead, because they would wait only for an overdue stall."""
        return self._is_overdue and not self._until_ns

    def set_stalled(self, is_stalled: bool, *, is_overdue: bool = False) -> None:
        """Begin or end a write stall, or declare it not worth waiting for."""
        self._is_stalled, self._is_overdue = is_stalled, is_overdue
        self._on_change()
        if not self.defers_writes or self.refuses_writes:
            self._sessions.wake_all()

    def begin(self, milliseconds: int, *, writes_only: bool) -> None:
        """Pause all commands, or only writes. An active pause is never shortened."""
        self._commanded_ns = self._clock.monotonic_ns()
        self._extend(self._commanded_ns + milliseconds * 1_000_000, writes_only)

    def catch_up(self, change: PauseChange) -> None:
        """Apply a sibling process's command, unless this process has executed it or a later one."""
        if change.issued_ns > self._commanded_ns:
            self._commanded_ns = change.issued_ns
            if not change.until_ns:
                self._end()
            elif change.until_ns > self._clock.monotonic_ns():
                self._extend(change.until_ns, change.writes_only)

    def _extend(self, until: int, writes_only: bool) -> None:
        if self._until_ns and not self._writes_only:
            writes_only = False
        self._writes_only = writes_only
        self._until_ns = max(until, self._until_ns)
        self._on_change()
        self._timer.cancel()
        self._timer = self._registry.timers.at(self._until_ns, self._end)

    def end(self) -> None:
        """End the pause and resume the paused sessions."""
        self._commanded_ns = self._clock.monotonic_ns()
        self._end()

    def _end(self) -> None:
        self._timer.cancel()
        self._until_ns = 0
        self._on_change()
        self._sessions.wake_all()

    def defers(
        self,
        session: Session,
        command: Command,
        argv: list[bytes],
        declares_no_writes: Callable[[Command, list[bytes]], bool],
    ) -> bool:
        """Whether an active pause or write stall defers a call. `declares_no_writes` recognizes read-only scripts."""
        if not (self._until_ns or self._is_stalled) or DURING_PAUSE in command.traits:
            return False
        if self._until_ns and not self._writes_only:
            return True
        calls = (session.multi or []) if EXECUTES_QUEUE in command.traits else [(command, argv)]
        return any(self._is_write(each) and not declares_no_writes(each, words) for each, words in calls)

    def defer(self, session: Session) -> None:
        """Block a session until the pause ends; its command stays in its backlog."""
        self._sessions.add(session, None)

    def _is_write(self, command: Command) -> bool:
        return changes_data(command) or (self.is_active and PAUSES_WITH_WRITES in command.traits)
