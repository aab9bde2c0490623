"""EXEC: executes the commands queued by MULTI, locally or on the leader.

Data commands execute atomically, in one log entry if any of them writes. Session and node commands always execute on
the client's node (`transaction_plan`).
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import partial
from typing import Any

from redraft.commands import errors
from redraft.commands.command import Command, Kind
from redraft.commands.traits import IN_PLACE, SELECTS, STATELESS
from redraft.errors import CommandError
from redraft.keyspace.waiters import DbKey
from redraft.node.base.read_permit import ReadPermit
from redraft.node.base.state import ShardState
from redraft.node.dispatch.dispatcher import Dispatcher
from redraft.node.dispatch.forward_request import ORDINARY, PINNED_EXEC, ForwardedRequest
from redraft.node.dispatch.resolver import Destination, Resolver
from redraft.node.dispatch.transaction_plan import Queued, TransactionPlan, database_after
from redraft.node.local_replica import LocalReplica
from redraft.node.replica.memory.write_quota import Verdict
from redraft.node.resources import NodeResources
from redraft.node.scripts.linked_calls import speculative_form
from redraft.node.sessions.exec_undo import ConnectionState
from redraft.node.sessions.session import NO_REPLY, Session
from redraft.resp.reply import NIL_ARRAY
from redraft.shard.batch import NEVER_MS, KnownAnswer, Transaction, TransactionStep
from redraft.shard.watch_record import WatchRecord
from redraft.slots import key_slot


class Transactions:
    """Executes transactions for one shard."""

    forward: Callable[[ForwardedRequest], None]
    """Sends the leader a request that cannot be executed here: `Forwarder.forward`."""

    def __init__(
        self,
        node: NodeResources[ShardState],
        state: LocalReplica,
        resolver: Resolver,
        dispatcher: Dispatcher,
    ) -> None:
        self._node = node
        self._state = state
        self._resolver = resolver
        self._dispatcher = dispatcher

    def execute(self, session: Session, permit: ReadPermit | None) -> Any:
        """Execute EXEC. Returns the reply, or NO_REPLY if it is delivered later. Only the dispatcher may call it."""
        queued = session.multi
        if queued is None:
            return CommandError(errors.EXEC_WITHOUT_MULTI)
        failed = session.multi_failed
        spoiled = self._state.watches.must_abort(session, self._state.state_ms)
        if permit is not None and len(session.watch.records) > len(session.watch.keys) and not (failed or spoiled):
            unobserved = [record for key, record in session.watch.records.items() if key not in session.watch.keys]
            spoiled = self._state.watches.may_have_changed(unobserved, self._state.state_ms)
        watched = sorted(session.watch.keys if permit is None else session.watch.records)
        if watched and self._state.shard.scripts_wait_ahead():
            spoiled = True  # the keys that pending scripts will change are unknown
        if watched and not self._state.shard.accepts_slots({key_slot(key) for _, key in watched}):
            spoiled = True  # the keys may change on another shard
        session.end_multi()
        if failed or spoiled:
            self._node.registry.unwatching.emit(session)
            return CommandError(errors.EXEC_ABORT) if failed else NIL_ARRAY
        where, _, error = self._resolver.resolve_queue(session, queued, may_serve=permit is not None)
        if where is Destination.LEADER:
            self._forward(session, queued)
            return NO_REPLY
        records = session.watch.portable_records()
        until_ms = self._state.watches.until_ms(watched, self._state.state_ms)
        self._state.watches.unwatch(session)
        if error is not None:
            return error
        if where is Destination.STALE_READ:
            with self._state.shard.read_clock.as_of(self._state.state_ms):
                return self._execute_locally(session, queued)
        if watched and self._state.shard.batch.speculative and any(_runs_before_data(command) for command, _ in queued):
            return NIL_ARRAY  # session commands would run even if the transaction later aborts
        return self._execute_locally(session, queued, watched, until_ms, records)

    def _forward(self, session: Session, queued: Queued) -> None:
        """Forward a transaction's data commands to the leader."""
        self._dispatcher.feed_forwarded(session, queued)
        split = TransactionPlan(queued, session.database, self._state.databases(), session.protocol, self._node.users)
        if any(command.is_scripting for command, _ in queued):
            split.commands = [*map(self._state.scripts.sources.for_forwarding, split.commands)]
        is_pinned = session.watch.is_remote and not session.watch.portable_records()
        request = ForwardedRequest(session, split.commands, PINNED_EXEC if is_pinned else ORDINARY, split=split)
        request.writes = any(command.kind is Kind.DATA_WRITE for command, _ in queued)
        if is_pinned:
            self._state.watches.unwatch(session)
        # Other watches stay with the session, for whichever node ends up executing the request.
        self.forward(request)

    def coordinate(self, session: Session, queued: Queued) -> None:
        """Pass a transaction that its leader has returned to this node's coordinator."""
        database = session.database
        steps = []
        for command, argv in queued:
            if SELECTS in command.traits:
                database = database_after(argv, self._state.databases(), database)
            answer = partial(self.step_reply, session, command, argv)
            steps.append(TransactionStep(None if command.kind is Kind.SESSION else command, argv, database, answer))
        transaction = Transaction(steps, sorted(session.watch.records), watch_records=session.watch.portable_records())
        self._node.registry.unwatching.emit(session)
        self._state.scripts.handover.coordinate(session, [(transaction, [b"EXEC"])])

    def run_local_commands(self, session: Session, split: TransactionPlan) -> list[Any]:
        """Execute a transaction's session and node commands after the leader has run the rest. Returns their
        replies."""
        replies: list[Any] = []
        for position, (command, argv) in enumerate(split.queued):
            if command.needs_leader:
                self._node.stats.recorder.remote_slowlog.on_transaction_step(session, command, argv)
            elif position in split.forwarded_publishes:
                replies.append(self._node.clients.count_receivers(command, argv[1], session))
            else:
                replies.append(self.step_reply(session, command, argv))
        return replies

    def step_reply(self, session: Session, command: Command, argv: list[bytes]) -> Any:
        """Run a session command that is a step of a transaction. Returns its reply."""
        reply = self._state.session_commands.execute(session, command, argv, None, in_transaction=True)
        if session.closed:  # the step still had to run: others may see its effect, as with PUBLISH
            self._node.registry.clean_up(session)
        return None if reply is NO_REPLY else self._state.shard.executor.limited(command, session, reply)

    def _execute_locally(
        self,
        session: Session,
        queued: Queued,
        watched: Sequence[DbKey] = (),
        until_ms: int = NEVER_MS,
        records: Sequence[WatchRecord] = (),
    ) -> Any:
        steps: list[TransactionStep] = []
        may_leave_shard = False
        writes = False
        grows = False
        before: ConnectionState | None = None
        for command, argv in queued:
            if command.kind is not Kind.SESSION:
                writes = writes or command.kind is Kind.DATA_WRITE
                grows = grows or command.growth is not None
                steps.append(TransactionStep(command, argv, session.database))
                if command.is_scripting and not command.is_speculative:
                    # A recorded reply must be known before the entry is logged.
                    may_leave_shard = (
                        self._state.scripts.handover.is_enabled or session.forwarding.recording is not None
                    )
            else:
                answer: Callable[[], Any] = partial(self.step_reply, session, command, argv)
                if IN_PLACE not in command.traits:
                    if STATELESS not in command.traits and before is None and not session.is_internal:
                        before = ConnectionState.of(session)
                    answer = KnownAnswer(answer())
                steps.append(TransactionStep(None, argv, session.database, answer))
            self._node.stats.recorder.feed_monitors(session, command, argv)
        is_metered = False
        if grows:
            calls = [(step.command, step.argv, step.database) for step in steps if step.command is not None]
            verdict = self._state.quota.admit(calls, may_wait=False)
            is_metered = verdict is not Verdict.LOG
            if verdict is Verdict.FOLLOW:
                steps = [*map(_following_links, steps)]
        transaction = Transaction(steps, watched, until_ms, is_metered, may_leave_shard, watch_records=records)
        call = [b"EXEC"]
        if before is not None:
            self._node.registry.exec_undo.begin(session, call, before)
        if writes or (watched and self._state.shard.batch.speculative):
            self._state.access.write(session, transaction, [call])
            return NO_REPLY
        if may_leave_shard:
            reply = self._state.scripts.handover.read(session, transaction, call)
        else:
            replies = self._state.access.read([(session, 1)], transaction, [call], session.database, session)
            reply = NO_REPLY if replies is None else replies[0]
        if before is not None and reply is not NO_REPLY:
            self._node.registry.exec_undo.end(session)
        return reply


def _following_links(step: TransactionStep) -> TransactionStep:
    """A step in the form in which it can follow links, if it is a write that may have to."""
    command = step.command
    if command is None or command.kind is not Kind.DATA_WRITE or command.links is None or command.links.follow is None:
        return step
    return step._replace(command=speculative_form(command))


def _runs_before_data(command: Command) -> bool:
    """Whether a queued command is executed when EXEC arrives, before the transaction's data commands."""
    return command.kind is Kind.SESSION and IN_PLACE not in command.traits
