"""The searches of a client's operation, whose replies are completed after its commit."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import NamedTuple

from redraft.commands.command import Command, Reply
from redraft.commands.errors import SNAPSHOT_LOST
from redraft.commands.snapshots import RELOADED
from redraft.errors import CommandError
from redraft.node.sessions.session import Session
from redraft.sharding.transactions.execution import Execution
from redraft.sharding.transactions.prediction.calls import Continuation, Continuing

MAX_REPEATS = 4
_LOST = SNAPSHOT_LOST, RELOADED


class _Call(NamedTuple):
    continuation: Continuation
    command: Command
    argv: list[bytes]
    took_ns: int


class Continuations:
    """The unfinished searches of one run. The operation is repeated if one loses a snapshot, unless it has other
    effects."""

    def __init__(self, execution: Execution, session: Session, continuing: Continuing) -> None:
        self._node = execution.node
        self._reply_limit = execution.reply_limit
        self._session = session
        self._continuing = continuing
        self._dialect = execution.dialect
        self.calls: list[_Call] = []
        self._replies: dict[Continuation, Reply] = {}

    def run_step(self, execution: Execution, command: Command, argv: list[bytes], database: int) -> Reply:
        """Execute a coordinated command. Returns its reply or a `Continuation`."""
        execution.continuing = self._continuing
        try:
            words = self._dialect.call(self._session, command, argv)
            reply, took_ns = execution.run_step(self._session, command, words, database)
        finally:
            execution.continuing = Continuing.NEVER
        if isinstance(reply, Continuation):
            self.calls.append(_Call(reply, command, argv, took_ns))
        else:
            execution.defer(partial(self._node.stats.recorder.record_speculated, self._session, command, argv, took_ns))
            reply = self._dialect.reply(self._session, command, reply)
        return reply

    def start(self, repeats: int, on_done: Callable[[], None], repeat: Callable[[], None]) -> None:
        """Finish all the searches, and then call `on_done` or `repeat`."""
        session = self._session
        clock = self._node.clock
        durations_ns = {}
        started_ns = clock.monotonic_ns()

        def on_reply(call: _Call, reply: Reply) -> None:
            reply = self._dialect.reply(session, call.command, reply)
            self._replies[call.continuation] = self._reply_limit.fit(session.id, call.command, reply)
            durations_ns[call.continuation] = call.took_ns + clock.monotonic_ns() - started_ns
            if len(self._replies) < len(self.calls):
                return
            if repeats < MAX_REPEATS and self._should_repeat():
                for finished in self.calls:
                    finished.continuation.discard()
                repeat()
                return
            for finished in self.calls:
                self._node.stats.recorder.record_speculated(
                    session, finished.command, finished.argv, durations_ns[finished.continuation]
                )
            on_done()

        for call in self.calls:
            call.continuation.start(partial(on_reply, call))

    def _should_repeat(self) -> bool:
        if self._continuing is Continuing.ONCE or self._session.closed or self._session.details.has_input_ended:
            return False
        return any(isinstance(reply, CommandError) and reply.text in _LOST for reply in self._replies.values())

    def resolved(self, reply: Reply) -> Reply:
        """The final form of a result of `run_step`, or of any other reply."""
        return self._replies[reply] if isinstance(reply, Continuation) else reply
