"""Executes session commands: those that concern the connection or the node and are not logged."""

from __future__ import annotations

import logging
from collections.abc import Callable
from functools import partial
from typing import Any

from redraft.commands.command import Command
from redraft.errors import CommandError
from redraft.node.admission.standalone import check_advertised
from redraft.node.admission.unconfirmed import check_confirmed
from redraft.node.base.read_permit import ReadPermit
from redraft.node.base.state import ShardState
from redraft.node.connections import NodeConnections
from redraft.node.sessions.session import NO_REPLY, Session
from redraft.shard.invocation import INTERNAL_ERROR, depends_on_machine

log = logging.getLogger("redraft.node")


class CallContext:
    """The caller of the current session command. `SessionContext` adds the node and the shard for handlers."""

    def __init__(self) -> None:
        self.session: Session = None  # type: ignore[assignment]
        self.permit: ReadPermit | None = None
        """The permit to read and write locally; None without one, and inside a transaction or script."""
        self.in_transaction = False
        """Whether the command is part of an EXEC, and so must reply immediately."""


class SessionCommands:
    """Calls the handlers of session commands and records their statistics."""

    def __init__(self, node: NodeConnections[ShardState], context: CallContext) -> None:
        self._node = node
        self._recorder = node.stats.recorder
        self._incremental = node.clients.incremental
        self._statistics = node.stats.counters
        self._context = context

    def execute(
        self,
        session: Session,
        command: Command,
        argv: list[bytes],
        permit: ReadPermit | None,
        *,
        in_transaction: bool = False,
        is_counted: bool = True,
        handler: Callable[[Any, list[bytes]], Any] | None = None,
    ) -> Any:
        """Run a session command and return its reply or error. `in_transaction` is set during EXEC; `handler` overrides
        the command's handler. A script counts its calls itself."""
        node = self._node
        context = self._context
        context.session = session
        context.permit = permit
        context.in_transaction = in_transaction
        started = node.clock.monotonic_ns()
        try:
            if "admin" in command.flags and not session.is_internal:
                check_confirmed(node, session.user, command)
            if in_transaction:  # as in Redis, the call was queued and fails alone
                check_advertised(node.settings, session, command)
            reply = (handler or command.handler)(context, argv)  # type: ignore[misc]
        except CommandError as error:
            reply = error.as_reply()
        except Exception as error:
            if depends_on_machine(error):
                raise
            log.exception("internal error in command %s (%d arguments)", command.name, len(argv) - 1)
            reply = CommandError(INTERNAL_ERROR)
        if session.link is not None:
            node.registry.census.note(session)
        if not is_counted:
            return reply
        if isinstance(reply, CommandError):
            command.statistics.failed_calls += 1
            self._statistics.errors.count(reply.text)
        took = node.clock.monotonic_ns() - started
        if session.origin is not None:
            self._recorder.record_proxied(session.origin, command, in_transaction=in_transaction)
        command.statistics.calls += 1
        command.statistics.nanoseconds += took
        command.statistics.latency_buckets[took.bit_length()] += 1
        if reply is NO_REPLY and session.blocked is not None:
            self._incremental.measure(session, took, partial(self._recorder.on_slow, session, command, argv))
        elif took >= self._recorder.slow_ns:
            self._recorder.on_slow(session, command, argv, took)
        return reply
