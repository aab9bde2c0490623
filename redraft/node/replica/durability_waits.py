"""WAIT and WAITAOF: how many nodes have a client's last write on disk.

An acknowledged write is already on a majority of disks; these commands can wait for more. Followers acknowledge entries
after their fsync, so the leader compares their match indexes with the index of the client's last write. That may have
gone to another shard, so a node must also have the shard's last migration.

Without `appendfsync always`, a node's acknowledgement does not imply an fsync. If there is such a node, WAITAOF waits
for a *barrier*: a later no-op entry, which every replica fsyncs together with the log before it.

Invariant: a session has at most one wait, and is blocked while it lasts.
"""

from __future__ import annotations

from bisect import bisect_left, insort
from collections.abc import Callable
from typing import NamedTuple

from redraft.commands import errors
from redraft.commands.blocking_pops import with_remaining_timeout
from redraft.commands.command import Reply
from redraft.common.clock import Clock
from redraft.common.integers import INT64_MAX
from redraft.errors import CommandError
from redraft.node.sessions.blocked import Blocked, WaitKind
from redraft.node.sessions.origin import SessionKind
from redraft.node.sessions.registry import SessionRegistry
from redraft.node.sessions.session import NO_REPLY, Session
from redraft.raft.member import RaftNode
from redraft.raft.messages import BARRIER, EntryKind

_NO_BARRIER_YET = INT64_MAX
"""Stands for the index of a barrier that Raft does not accept now. No node has it."""


class Durable(NamedTuple):
    """How many nodes have an entry on disk."""

    here: int
    """1 if this node has it, else 0."""
    others: int


class DurabilityTarget(NamedTuple):
    """The durability that a session is waiting for."""

    write_index: int
    here: int
    others: int
    reply: Callable[[Durable], Reply]
    argv: list[bytes]
    since_ns: int = 0


class DurabilityWaits:
    """The sessions that wait at this leader until other nodes have their writes on disk."""

    def __init__(self, registry: SessionRegistry, clock: Clock, raft: RaftNode) -> None:
        self._registry = registry
        self._clock = clock
        self._raft = raft
        self.wanted: dict[Session, DurabilityTarget] = {}
        """The durability target of each waiting session."""
        self._queues: dict[tuple[int, int], list[tuple[int, int, Session]]] = {}
        """By the numbers of nodes that they want, the sessions in the order of their write indexes and ids."""
        self._barrier = (0, 0)
        """The term and index of the last barrier."""

    def barrier_after(self, index: int) -> int:
        """Return the index of a barrier that follows an entry, proposing one if needed."""
        raft = self._raft
        if self._barrier < (raft.term, index):
            if not raft.accepts_proposal(len(BARRIER)):
                return _NO_BARRIER_YET
            self._barrier = raft.term, raft.propose(BARRIER, EntryKind.NOOP)
        return self._barrier[1]

    def wait(self, session: Session, wanted: DurabilityTarget, timeout_ms: int) -> Reply:
        """Reply once the durability target is met or the timeout expires (0: no timeout)."""
        durable = self.durable(wanted.write_index)
        if _is_enough(durable, wanted):
            return wanted.reply(durable)
        self.wanted[session] = wanted._replace(since_ns=self._clock.monotonic_ns())
        insort(self._queues.setdefault((wanted.here, wanted.others), []), (wanted.write_index, session.id, session))
        deadline_ns = self._clock.monotonic_ns() + timeout_ms * 1_000_000 if timeout_ms else None
        blocked = Blocked(WaitKind.LOG, deadline_ns, lambda: self._answer(session), lambda: self._end(session))
        blocked.on_error = lambda: self._refuse(session, errors.UNBLOCKED)
        self._registry.block(session, blocked)
        return NO_REPLY

    def durable(self, index: int) -> Durable:
        """How many nodes have an entry on disk. Raises CommandError if this node does not lead."""
        raft = self._raft
        if raft.leader is None:
            raise CommandError("CLUSTERDOWN this node is not the leader")
        others = sum(progress.match >= index for progress in raft.leader.followers.values())
        return Durable(int(raft.status().stable_index >= index), others)

    def _answer(self, session: Session) -> None:
        if self._raft.leader is None:  # leadership was lost, but the callbacks have not run yet
            wanted = self.wanted[session]
            self.wanted[session] = wanted._replace(argv=[*wanted.argv[:-1], b"1"])  # they retry it
            return
        wanted = self._end(session)
        self._registry.unblock(session, wanted.reply(self.durable(wanted.write_index)))

    def _refuse(self, session: Session, text: str) -> None:
        self._end(session)
        self._registry.unblock(session, CommandError(text))

    def _end(self, session: Session) -> DurabilityTarget:
        wanted = self.wanted.pop(session)
        queue = self._queues[wanted.here, wanted.others]
        del queue[bisect_left(queue, (wanted.write_index, session.id))]
        if not queue:
            del self._queues[wanted.here, wanted.others]
        return wanted

    def step(self) -> None:
        """Reply to the sessions whose durability target is now met."""
        if self._raft.leader is None:
            return
        for queue in [*self._queues.values()]:
            while queue and queue[-1][0] == _NO_BARRIER_YET and self._raft.accepts_proposal(len(BARRIER)):
                session = queue.pop()[2]
                index = self.barrier_after(self._raft.last_index)
                self.wanted[session] = self.wanted[session]._replace(write_index=index)
                insort(queue, (index, session.id, session))
            while queue and _is_enough(self.durable(queue[0][0]), self.wanted[queue[0][2]]):
                self._answer(queue[0][2])

    def on_leadership_lost(self) -> None:
        """Leave all waits to the next leader, because only it knows the followers' progress."""
        self.retry_all()

    def retry_all(self) -> None:
        """Execute the waiting commands again, with what is left of their timeouts."""
        for session in list(self.wanted):
            self._retry(session)

    def _retry(self, session: Session) -> None:
        if session.kind is SessionKind.PROXY:  # its sender retries
            self._refuse(session, errors.UNBLOCKED_BY_CHANGE)
            return
        wanted = self._end(session)
        passed_ms = (self._clock.monotonic_ns() - wanted.since_ns) // 1_000_000
        self._registry.return_calls(session, [with_remaining_timeout(wanted.argv, passed_ms)])

    def check(self) -> None:
        """Assert the invariants."""
        assert all(session.blocked is not None for session in self.wanted)
        assert {wait[2] for queue in self._queues.values() for wait in queue} == self.wanted.keys()


def _is_enough(durable: Durable, wanted: DurabilityTarget) -> bool:
    return durable.here >= wanted.here and durable.others >= wanted.others
