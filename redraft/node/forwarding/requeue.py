"""Commands that a leader has taken, and that stand in no log when it no longer leads: its successor gets them.

They were gathered and not proposed yet, or another leader's entry has taken the place of theirs. Nobody has seen
anything of them. So they are looked at once more, as if their client had sent them just now; and a node that has
passed some on is told to do so again. That is done for a client of whom nothing else is under way: as long as it is
not known what becomes of an earlier command, those behind it are refused (`shard.NOT_PROPOSED`).

What this leaves out: commands that may wait (`blocking`).
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import NamedTuple

from redraft.commands.command import Command
from redraft.node.clients.registry import Desk
from redraft.node.clients.session import Segment, Session
from redraft.node.dispatch.transaction_plan import AGAIN
from redraft.node.replica.proxy_sessions import ProxySessions
from redraft.shard.batch import Batch, Repetition, Transaction


class _Piece(NamedTuple):
    """What a session has in one run of a batch."""

    command: Command | Transaction | Repetition
    argvs: list[list[bytes]]
    is_answered: bool
    """Whether the client wants the replies."""


def begin_again(desk: Desk, proxies: ProxySessions, batches: Sequence[Batch]) -> None:
    """Take out of some batches the commands that can be routed again, and have them routed. The caller refuses the
    rest."""
    segments = {segment for batch in batches for segment in batch.owners}
    pieces: dict[Session, list[_Piece]] = {
        segment.session: []
        for batch in batches
        for segment in batch.owners
        if _waits_only_for(segments, segment.session)
    }
    for batch in batches:
        for command, argvs, _, takers in batch.items:
            position = 0
            for taker, count in takers:
                if type(taker) is Segment and taker.session in pieces:
                    piece = _Piece(command, argvs[position : position + count], taker in segments)
                    pieces[taker.session].append(piece)
                position += count
    begun = {session for session, own in pieces.items() if proxies.refuse(session) or _look_again(desk, session, own)}
    for batch in batches:
        batch.owners = [segment for segment in batch.owners if segment.session not in begun]


def _waits_only_for(segments: set[Segment], session: Session) -> bool:
    """Whether a session waits for nothing else than some segments. Of a session that has no client of its own, nothing
    may have been answered either: all of its answers are of one leader."""
    if session.blocked is not None or not session.segments or (session.is_guest and session.out):
        return False
    return segments.issuperset(session.segments)


def _look_again(desk: Desk, session: Session, pieces: list[_Piece]) -> bool:
    """Route a session's commands again, if that is possible. Returns whether it was."""
    for command, _, is_answered in pieces:
        if not is_answered or (isinstance(command, Command) and command.internal):
            return False
    argvs = [argv for piece in pieces for argv in piece.argvs]
    if AGAIN in argvs:
        transaction = pieces[0].command
        if len(argvs) > 1 or not isinstance(transaction, Transaction):
            return False
        queued = [(step.command, step.argv) for step in transaction.steps if step.command is not None]
        if len(queued) < len(transaction.steps):
            return False  # some of it is done already
        session.begin_multi(queued)
        argvs = [AGAIN]
        session.watch_dirty = bool(transaction.watched)  # nobody has watched these keys since
    session.segments.clear()
    session.backlog.extendleft(reversed(argvs))
    desk.woken[session] = None
    return True
