"""Admission checks that precede all other processing of a command (server.c, processCommand).

The same checks apply whether the command is executed locally, forwarded or queued.
"""

from __future__ import annotations

from collections.abc import Sequence

from redraft.commands import errors
from redraft.commands.command import Command, Kind
from redraft.commands.traits import EXECUTES_QUEUE, FROM_NODES, NOT_QUEUED, WHILE_SUBSCRIBED
from redraft.errors import CommandError
from redraft.node.base.state import NodeState, ShardState
from redraft.node.clients.session import Session
from redraft.node.replica.memory_quota import MemoryQuota


class Admission:
    """Decides which commands a node rejects."""

    def __init__(self, node: NodeState[ShardState], memory_quota: MemoryQuota) -> None:
        self._node = node
        self._memory_quota = memory_quota

    def admit(self, session: Session, command: Command, argv: list[bytes]) -> None:
        """Raise CommandError if a command may not run now, checking in the order of Redis's processCommand."""
        flags = command.flags
        if session.is_over_limit and FROM_NODES not in command.traits:
            session.close_when_answered()
            raise CommandError(errors.TOO_MANY_CLIENTS)
        if not session.authenticated and "no_auth" not in flags:
            raise CommandError(errors.NO_AUTH)
        if command.enabled_by and not self._is_enabled(session, command.enabled_by):
            name, _, _ = command.name.partition("|")
            raise CommandError(errors.NOT_ENABLED.format(name=name.upper(), option=command.enabled_by))
        if session.multi is not None and "no_multi" in flags:
            raise CommandError(errors.NOT_IN_MULTI)
        queued = [each for each, _ in session.multi or ()] if EXECUTES_QUEUE in command.traits else []
        if session.multi is not None and NOT_QUEUED not in command.traits and self._memory_quota.is_memory_full():
            raise CommandError(errors.OUT_OF_MEMORY)  # queuing any command takes memory
        if command.denies_oom or queued:
            self.admit_queue([command, *queued])
        if session.is_resp2_subscriber and WHILE_SUBSCRIBED not in command.traits:
            raise CommandError(errors.SUBSCRIBER_MODE.format(name=command.name))
        if self._node.loading and "loading" not in flags:
            raise CommandError(errors.LOADING)
        if session.monitor and command.kind is not Kind.SESSION:
            raise CommandError(errors.MONITORS)

    def admit_queue(self, commands: Sequence[Command]) -> None:
        """Raise CommandError if any of these commands needs space and the quota is exhausted."""
        if any(each.denies_oom for each in commands) and self._memory_quota.is_full():
            raise CommandError(self._memory_quota.refusal)

    def _is_enabled(self, session: Session, option: str) -> bool:
        """Whether a session may call the commands that an option restricts."""
        allowed = getattr(self._node.settings, option.replace("-", "_"))
        return allowed in ("yes", "") or (allowed == "local" and session.is_local())  # empty: the option is unset
