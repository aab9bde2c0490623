"""Has the coordinator execute those calls of a deposed leader's own clients that `requeue` cannot route again.

Their sessions have gone on: later commands have been answered, or have changed the database or the reply mode. So each
call keeps the position of its reply. They start once the log has decided the session's earlier writes.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from redraft.commands.command import Command
from redraft.commands.table import CommandTable
from redraft.levels import EXACTLY_ONCE
from redraft.node.clients.origin import SessionKind
from redraft.node.clients.registry import SessionRegistry
from redraft.node.clients.session import Segment, Session
from redraft.node.scripts.handover import Handover
from redraft.resp.encoder import encode_all
from redraft.resp.reply import OK, QUEUED
from redraft.shard.batch import (
    ABORTED,
    Batch,
    EffectReplay,
    Run,
    Transaction,
    TransactionStep,
    WithdrawnCall,
)
from redraft.shard.mixed import BEGIN, END, Mixed


class Resubmission:
    """Resubmits the calls of one shard."""

    def __init__(self, table: CommandTable, registry: SessionRegistry, handover: Handover) -> None:
        self._table = table
        self._registry = registry
        self._handover = handover
        self.is_stopped = False
        """Whether the node is shutting down."""

    def take(self, batches: Sequence[Batch], excluded: set[Session]) -> None:
        """Take over the calls of batches that will never execute. They precede any that were taken before."""
        if self.is_stopped or self._table.level < EXACTLY_ONCE:
            return
        found: dict[Session, list[tuple[Segment, WithdrawnCall]]] = {
            each.session: []
            for batch in batches
            for each in batch.owners
            if each.session not in excluded and self._can_wait(each.session)
        }
        for run in [run for batch in batches for run in batch.items]:
            start = 0
            for owner, count in run.recipients:
                if type(owner) is Segment and owner.session in found:
                    found[owner.session] += [(owner, call) for call in self._calls(owner.session, run, start, count)]
                start += count
        taken = {session: calls for session, calls in found.items() if all(_can_run(c) for _, c in calls)}
        for session, calls in taken.items():
            self._postpone(session, calls, batches)
        for batch in batches:
            batch.owners = [segment for segment in batch.owners if segment.session not in taken]

    def _can_wait(self, session: Session) -> bool:
        """Only the router holds back the later commands of a session that something else unblocks."""
        return (
            session.kind in (SessionKind.CLIENT, SessionKind.SUB_REQUEST)
            and not (session.closed or session.killed)
            and (session.blocked is None or session in self._handover.postponed or self._handover.has_router)
        )

    def _calls(self, session: Session, run: Run, start: int, count: int) -> Iterator[WithdrawnCall]:
        """The calls as they were before speculation. Each has a new segment with the replies that precede its own."""
        steps: list[TransactionStep] | None = None
        for position, argv in enumerate(run.argvs[start : start + count], start):
            owner = Segment(session, None)
            command = run.command.commands[position] if isinstance(run.command, Mixed) else run.command
            if isinstance(command, Transaction):
                command = command.before_speculation()
            elif isinstance(command, EffectReplay):
                command = command if command is ABORTED else self._table.lookup_forwarded(argv)
            elif command.role is BEGIN:
                steps = []
            elif steps is not None and command.role is END:
                owner.parts.append(encode_all([OK, *[QUEUED] * len(steps)], session.protocol))
                command, steps = Transaction(steps), None
            elif steps is not None:
                steps.append(TransactionStep(command, argv, run.database))
            if steps is None:
                yield WithdrawnCall(owner, command, argv, run.database)

    def _postpone(self, session: Session, calls: list[tuple[Segment, WithdrawnCall]], batches: Sequence[Batch]) -> None:
        replacements = {each: [] if each.batch in batches else [each] for each in session.segments}
        for owner, call in calls:
            if owner in replacements:  # otherwise replies are off
                replacements[owner].append(call.owner)
        session.segments.clear()
        for segments in replacements.values():
            session.segments += segments
        if is_held := bool(calls) and session.blocked is None:
            self._registry.hold(session)
        if calls:
            self._handover.start(session, [call for _, call in calls], is_held=is_held, follows_writes=True)
        else:  # they were all handed over, or it only waited for an entry
            session.drain()
            self._registry.resume_later(session)


def _can_run(call: WithdrawnCall) -> bool:
    """Whether a call means the same to the coordinator. A sub-session's keyless command is for one shard only."""
    if not isinstance(command := call.command, Command):
        return True
    return not command.internal and command.role is not END and (command.has_keys or not call.owner.session.is_internal)
