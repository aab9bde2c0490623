"""Defers newer commands while a node does not know the cluster's feature level yet.

A node accepts clients before it has applied the metadata that sets the level: during bootstrap, and after a join or
restart. A command above the local level waits for that metadata, as other commands wait for a leader. It is rejected
without waiting once a member is known not to support it.
"""

from __future__ import annotations

from functools import partial

from redraft.cluster.metadata_group import MetadataGroup
from redraft.commands import errors
from redraft.commands.command import Command
from redraft.common.clock import Clock
from redraft.error_codes import NO_LEADER
from redraft.errors import CommandError
from redraft.levels import REPLICAS
from redraft.node.clients.registry import SessionRegistry
from redraft.node.clients.session import NO_REPLY, Blocked, Session

TIMEOUT_MS = 5000
"""How long commands wait without a metadata change."""


class LevelWait:
    """The sessions whose next command waits for the cluster's feature level."""

    def __init__(self, config: MetadataGroup, registry: SessionRegistry, clock: Clock) -> None:
        self._config = config
        self._registry = registry
        self._clock = clock
        self._sessions: dict[Session, None] = {}
        self._timed_out_at: tuple[int, int] | None = None
        """The `_progress` at the last timeout. Commands fail immediately until it changes."""

    def expects(self, level: int) -> bool:
        """Whether the cluster has reached a feature level, or may turn out to have."""
        return self._config.table.level >= level or self.may_have(level)

    def may_have(self, level: int) -> bool:
        """Whether the cluster's feature level is still unknown, and may turn out to be `level`."""
        table = self._config.table
        # `BootstrapCluster` sets at most `REPLICAS`; any higher level was agreed on by the members.
        return table.level <= REPLICAS and table.can_raise_level_to(level)

    def check_may_wait(self, command: Command, level: int) -> None:
        """Raise CommandError unless a command above the local feature `level` should wait."""
        table = self._config.table
        if not self.may_have(command.level) or self._timed_out_at == self._progress():
            raise errors.newer_command(command.name, command.level, level) if table.version else CommandError(NO_LEADER)

    def defer(self, session: Session) -> None:
        """Block a session until the metadata changes or the wait times out; its command stays in its backlog."""
        if not self._sessions:
            deadline_ns = self._clock.monotonic_ns() + TIMEOUT_MS * 1_000_000
            self._sessions = {}
            self._registry.timers.at(deadline_ns, partial(self._time_out, self._sessions))
        self._sessions[session] = None
        self._registry.block(session, Blocked("leader", on_cancel=lambda: self._sessions.pop(session, None)))

    def resume(self) -> None:
        """Retry the waiting commands."""
        sessions, self._sessions = self._sessions, {}
        for session in sessions:
            self._registry.unblock(session, NO_REPLY)

    def _time_out(self, sessions: dict[Session, None]) -> None:
        if sessions is self._sessions:  # otherwise the timer belongs to an earlier wait
            self._timed_out_at = self._progress()
            self.resume()

    def _progress(self) -> tuple[int, int]:
        return self._config.table.version, self._config.raft.leader_id
