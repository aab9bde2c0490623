"""WAIT and WAITAOF: how many nodes have a client's last write on disk.

Theory. What a client was answered is on a majority's disks already; these commands tell of more than that. The leader
knows what each other node has durable, since followers acknowledge entries after their fsync, and it knows where the
client's last write stands in the log. For a client that has written nothing, all nodes count.

Invariant: a session waits here at most once, and is blocked meanwhile.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import NamedTuple

from redraft.commands import errors
from redraft.commands.command import Reply
from redraft.common.clock import Clock
from redraft.errors import CommandError
from redraft.node.clients.registry import Desk
from redraft.node.clients.session import NO_REPLY, Blocked, Session
from redraft.raft.member import RaftNode


class Durable(NamedTuple):
    """How many nodes have an entry on disk."""

    here: int
    """1 if this node has it, else 0."""
    others: int


class Wanted(NamedTuple):
    """What a session waits for."""

    write_index: int
    here: int
    others: int
    reply: Callable[[Durable], Reply]


class DurabilityWaits:
    """The sessions that wait at this leader until other nodes have their writes on disk."""

    def __init__(self, desk: Desk, clock: Clock, raft: RaftNode) -> None:
        self._desk = desk
        self._clock = clock
        self._raft = raft
        self.wanted: dict[Session, Wanted] = {}
        """What each waiting session waits for."""

    def wait(self, session: Session, wanted: Wanted, timeout_ms: int) -> Reply:
        """Answer a session once so many nodes have what it wants, or the time is over (0: never)."""
        durable = self.durable(wanted.write_index)
        if _is_enough(durable, wanted):
            return wanted.reply(durable)
        self.wanted[session] = wanted
        deadline_ns = self._clock.monotonic_ns() + timeout_ms * 1_000_000 if timeout_ms else None
        blocked = Blocked("wait", deadline_ns, lambda: self._answer(session), lambda: self._forget(session))
        blocked.on_error = lambda: self._refuse(session, errors.UNBLOCKED)
        self._desk.block(session, blocked)
        return NO_REPLY

    def durable(self, index: int) -> Durable:
        """How many nodes have an entry on disk. Raises CommandError if this node does not lead."""
        raft = self._raft
        if raft.leader is None:
            raise CommandError("CLUSTERDOWN this node does not lead")
        others = sum(progress.match >= index for progress in raft.leader.followers.values())
        return Durable(int(raft.status().stable_index >= index), others)

    def _answer(self, session: Session) -> None:
        if self._raft.leader is None:  # the node is about to notice that
            self._refuse(session, errors.UNBLOCKED_BY_CHANGE)
            return
        wanted = self.wanted.pop(session)
        self._desk.unblock(session, wanted.reply(self.durable(wanted.write_index)))

    def _refuse(self, session: Session, text: str) -> None:
        del self.wanted[session]
        self._desk.unblock(session, CommandError(text))

    def _forget(self, session: Session) -> None:
        self.wanted.pop(session, None)

    def step(self) -> None:
        """Nodes may have written more: answer those that have waited for it."""
        for session, wanted in list(self.wanted.items()):
            if _is_enough(self.durable(wanted.write_index), wanted):
                self._answer(session)

    def on_leadership_lost(self) -> None:
        """This node no longer leads, and does not know any more which nodes have what."""
        for session in list(self.wanted):
            self._refuse(session, errors.UNBLOCKED_BY_CHANGE)

    def check(self) -> None:
        """Assert the invariants."""
        assert all(session.blocked is not None for session in self.wanted)


def _is_enough(durable: Durable, wanted: Wanted) -> bool:
    return durable.here >= wanted.here and durable.others >= wanted.others
