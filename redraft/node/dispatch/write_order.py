"""Identifies the failures that start a write refusal (`node.sessions.write_refusal`), and the calls that it rejects."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from itertools import compress

from redraft.commands.command import Command
from redraft.commands.table import CommandTable
from redraft.commands.traits import EXECUTES_QUEUE, WATCHES
from redraft.error_codes import EARLIER_WRITE_FAILED, NO_LEADER
from redraft.errors import CommandError
from redraft.levels import KEY_LOCKS
from redraft.node.dispatch.forward_request import INTERNAL, WITH_MULTI, ForwardedRequest
from redraft.node.sessions.pause import changes_data
from redraft.node.sessions.session import Session
from redraft.node.sessions.write_refusal import CLUSTER_DOWN, is_cluster_down
from redraft.resp.elements import split_replies

_ENCODED = b"-" + CLUSTER_DOWN.encode()


class WriteOrder:
    """Classifies calls and their errors. It changes no state."""

    def __init__(self, table: CommandTable, declares_no_writes: Callable[[Command, list[bytes]], bool]) -> None:
        self._table = table
        self._declares_no_writes = declares_no_writes

    def refuses(self, session: Session, argv: list[bytes]) -> bool:
        """Whether a session's next call must fail because an earlier write did. A transaction fails at its EXEC."""
        if session.write_refusal is None or (command := self._maybe_command(session, argv)) is None:
            return False
        if session.multi is None:
            return self._writes([(command, argv)])
        return EXECUTES_QUEUE in command.traits and not session.multi_failed and self._writes(session.multi)

    def error(self, session: Session) -> CommandError:
        """The reply to a refused call. Nodes of earlier releases get a text that they know (`unknown_outcome`)."""
        is_known = not session.is_internal or self._table.level >= KEY_LOCKS
        return CommandError(EARLIER_WRITE_FAILED if is_known else NO_LEADER)

    def starts_refusal(self, session: Session, argv: list[bytes], error: CommandError) -> bool:
        """Whether rejecting a call fails a write, or a transaction that may write, with CLUSTERDOWN."""
        if not is_cluster_down(error) or error.text == EARLIER_WRITE_FAILED:
            return False
        if (command := self._maybe_command(session, argv)) is None:
            return False
        if session.multi is None:
            return self._guards_writes(command, argv)
        return EXECUTES_QUEUE not in command.traits or self._writes(session.multi)

    def failed_writers(self, request: ForwardedRequest, data: bytes) -> Iterable[Session]:
        """The sessions with a write that failed with CLUSTERDOWN, given a request's replies. Raises ValueError."""
        if not (request.writes or request.begins_watch) or _ENCODED not in data or request.kind is INTERNAL:
            return ()
        if request.split is not None:
            return [request.session] if data.startswith(_ENCODED) and self._writes(request.split.queued) else ()
        calls = request.batch.calls() if request.batch else [(request.session, argv) for argv in request.commands]
        failed = compress(calls, [reply.startswith(_ENCODED) for reply in split_replies(data, len(calls))])
        return {
            session: None
            for session, argv in failed
            if request.kind is WITH_MULTI  # its calls fail together, and each client has a write among them
            or self._guards_writes(self._table.lookup_forwarded(argv), argv)
        }

    def _guards_writes(self, command: Command, argv: list[bytes]) -> bool:
        """Whether later writes rely on a call. An EXEC behind a failed WATCH would run unchecked."""
        return WATCHES in command.traits or self._writes([(command, argv)])

    def _writes(self, calls: Iterable[tuple[Command, list[bytes]]]) -> bool:
        return any(
            "write" in command.flags or (changes_data(command) and not self._declares_no_writes(command, argv))
            for command, argv in calls
        )

    def _maybe_command(self, session: Session, argv: list[bytes]) -> Command | None:
        try:
            return self._table.lookup_forwarded(argv) if session.is_internal else self._table.lookup_any_level(argv)
        except CommandError:
            return None
