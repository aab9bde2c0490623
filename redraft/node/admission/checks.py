"""What may run now: the refusals that come before a command is looked at any further (server.c, processCommand).

They are the same for a command that is executed here, passed on or queued: every route checks them first.
"""

from __future__ import annotations

from collections.abc import Sequence

from redraft.commands import errors
from redraft.commands.command import Command, Kind
from redraft.commands.traits import EXECUTES_QUEUE, FROM_NODES, NOT_QUEUED, WHILE_SUBSCRIBED
from redraft.errors import CommandError
from redraft.node.base.state import NodeState, ShardState
from redraft.node.clients.session import Session
from redraft.node.replica.memory_quota import Room


class Admission:
    """Decides which commands a node refuses."""

    def __init__(self, node: NodeState[ShardState], room: Room) -> None:
        self._node = node
        self._room = room

    def admit(self, session: Session, command: Command, argv: list[bytes]) -> None:
        """Refuse what may not run now. Raises CommandError, in the order of Redis's processCommand."""
        flags = command.flags
        if session.is_surplus and FROM_NODES not in command.traits:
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
        if session.multi is not None and NOT_QUEUED not in command.traits and self._room.is_memory_full():
            raise CommandError(errors.OUT_OF_MEMORY)  # the queue takes memory, whatever is in it
        if command.denies_oom or queued:
            self.admit_queue([command, *queued])
        if session.only_listens and WHILE_SUBSCRIBED not in command.traits:
            raise CommandError(errors.ONLY_LISTENS.format(name=command.name))
        if self._node.loading and "loading" not in flags:
            raise CommandError(errors.LOADING)
        if session.monitor and command.kind is not Kind.SESSION:
            raise CommandError(errors.MONITORS)

    def admit_queue(self, commands: Sequence[Command]) -> None:
        """Refuse commands that are executed together if one needs room, and there is none. Raises CommandError."""
        if any(each.denies_oom for each in commands) and self._room.is_full():
            raise CommandError(self._room.refusal)

    def _is_enabled(self, session: Session, option: str) -> bool:
        """Whether a session may call the commands that an option restricts."""
        allowed = getattr(self._node.settings, option.replace("-", "_"))
        return allowed in ("yes", "") or (allowed == "local" and session.is_local())  # empty: the option is unset
