"""Requeues commands that a leader accepted but that are in no log when it loses leadership.

They were never proposed, or another leader overwrote their entry, so they had no visible effect. Local commands are
routed again as if newly received; forwarded ones are refused so that the sender retries. This requires that the client
has nothing else in flight: see `resubmission` for the other cases.

Blocking commands are handled by `blocking` instead.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import NamedTuple

from redraft.commands.command import Command
from redraft.node.clients.registry import SessionRegistry
from redraft.node.clients.session import Segment, Session
from redraft.node.dispatch.transaction_plan import REQUEUED_EXEC
from redraft.node.forwarding.retry_limit import RetryLimit
from redraft.node.replica.access.proxy_sessions import ProxySessions
from redraft.shard.batch import Batch, EffectReplay, Transaction
from redraft.shard.mixed import Mixed


class _Piece(NamedTuple):
    """One session's commands within a run of a batch."""

    command: Command | Mixed | Transaction | EffectReplay
    argvs: list[list[bytes]]
    is_answered: bool
    """Whether the client wants the replies."""


def reroute(
    registry: SessionRegistry, proxies: ProxySessions, retries: RetryLimit, batches: Sequence[Batch]
) -> set[Session]:
    """Remove the retryable commands from `batches` and requeue them. The caller handles the rest. Returns the sessions
    whose commands have reached the retry limit."""
    segments = {segment for batch in batches for segment in batch.owners}
    pieces: dict[Session, list[_Piece]] = {
        segment.session: []
        for batch in batches
        for segment in batch.owners
        if _waits_only_for(segments, segment.session)
    }
    for batch in batches:
        for command, argvs, _, recipients in batch.items:
            position = 0
            for taker, count in recipients:
                if type(taker) is Segment and taker.session in pieces:
                    piece = _Piece(command, argvs[position : position + count], taker in segments)
                    pieces[taker.session].append(piece)
                position += count
    begun, overdue = set[Session](), set[Session]()
    for session, own in pieces.items():
        if proxies.refuse(session):
            begun.add(session)
        elif own and not retries.allows(session, _first_call(own[0])):
            overdue.add(session)
        elif _requeue_session(registry, session, own):
            begun.add(session)
    for batch in batches:
        batch.owners = [segment for segment in batch.owners if segment.session not in begun]
    return overdue


def _first_call(piece: _Piece) -> list[bytes]:
    if isinstance(piece.command, Transaction) and (steps := piece.command.before_speculation().steps):
        return steps[0].argv
    return piece.argvs[0]


def _waits_only_for(segments: set[Segment], session: Session) -> bool:
    """Whether a session waits only for `segments`. An internal session must also have no replies yet, because all its
    replies must come from one leader."""
    if session.blocked is not None or not session.segments or (session.is_internal and session.out):
        return False
    return segments.issuperset(session.segments)


def _requeue_session(registry: SessionRegistry, session: Session, pieces: list[_Piece]) -> bool:
    """Requeue a session's commands if possible. Returns whether it did."""
    for command, _, is_answered in pieces:
        if not is_answered or (isinstance(command, Command) and command.internal):
            return False
    argvs = [argv for piece in pieces for argv in piece.argvs]
    if any(REQUEUED_EXEC in piece.argvs for piece in pieces if not isinstance(piece.command, Mixed)):
        transaction = pieces[0].command
        if len(argvs) > 1 or not isinstance(transaction, Transaction):
            return False
        transaction = transaction.before_speculation()
        queued = [(step.command, step.argv) for step in transaction.steps if step.command is not None]
        if len(queued) < len(transaction.steps):
            return False  # its session commands have already run
        session.begin_multi(queued)
        argvs = [REQUEUED_EXEC]
        session.watch.add_records(transaction.watch_records)
        session.watch.is_dirty = bool(transaction.watched) and not transaction.watch_records
    session.segments.clear()
    session.backlog.extendleft(reversed(argvs))
    registry.resume_later(session)
    return True
