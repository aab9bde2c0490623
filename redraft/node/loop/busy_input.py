"""Answers clients while a script blocks the event loop: BUSY, except for commands such as SCRIPT KILL."""

from __future__ import annotations

from redraft.commands.command import Command
from redraft.commands.traits import EXECUTES_QUEUE, NOT_QUEUED, SAVES_FIRST, UNWATCHES, WATCHES
from redraft.errors import CommandError
from redraft.node.resources import NodeResources
from redraft.node.sessions.session import Session
from redraft.node.shard_context import ShardContext


class BusyInput:
    """Replaces `ClientInput` while a script is running."""

    def __init__(self, node: NodeResources[ShardContext]) -> None:
        self._node = node
        self._busy = node.scripting.busy
        self._registry = node.registry
        self._first = node.first_shard

    def receive(self, session: Session, data: bytes) -> None:
        """Answer a client's commands while the script runs. Requires `may_read`."""
        parser = session.parser
        commands = parser.feed(data)
        while True:
            for argv in commands:
                self._answer(session, argv)
            if not parser.waiting:
                break
            commands = parser.feed(b"")
        parser.packed = None
        if parser.error is not None:
            session.fail_protocol()
        self._registry.outgoing[session] = None

    @staticmethod
    def _is_allowed(session: Session, command: Command, argv: list[bytes]) -> bool:
        if "allow_busy" not in command.flags or {WATCHES, EXECUTES_QUEUE} & command.traits:
            return False
        if session.multi is not None and NOT_QUEUED not in command.traits:
            return False
        return SAVES_FIRST not in command.traits or b"nosave" in [word.lower() for word in argv]

    def _answer(self, session: Session, argv: list[bytes]) -> None:
        if session.close_after_reply or session.blocked is not None:  # after QUIT or SHUTDOWN
            return
        node = self._node
        try:
            command = node.table.lookup(argv)
            node.policy.admission.admit(session, command, argv, self._first.memory_quota)
            if not self._is_allowed(session, command, argv):
                raise CommandError(self._busy.refusal())
        except CommandError as error:
            session.reply(self._first.dispatcher.refuse(session, argv, error.as_reply()))
            return
        if UNWATCHES in command.traits:  # the call was not routed to the shard or the leader that has the watches
            self._registry.unwatching.emit(session)
        session.reply(self._first.session_commands.execute(session, command, argv, None))
        if node.shutdown_requested is not None:
            self._busy.is_aborting = True
