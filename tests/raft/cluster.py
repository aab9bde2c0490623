"""An in-process Raft group with fake disks, a scripted network and invariant checks.

The driver does only what the Ready contract requires: `urgent` messages are sent at once, others after earlier writes
are synced, and a crash loses unsynced writes. A member's state machine is its list of applied entries. After every step
`check` asserts election safety, log matching, durability of committed entries, state machine safety (paper, figure 3)
and that leases do not overlap.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterable
from random import Random

from msgspec import structs

from redraft.ids import Index, NodeId, Term
from redraft.raft.config import RaftConfig
from redraft.raft.member import RaftNode
from redraft.raft.messages import (
    NON_MEMBER,
    AnyMessage,
    ConfState,
    Entry,
    EntryKind,
    InstallSnapshot,
    Position,
    SnapshotMeta,
)
from redraft.raft.ready import ReadState, Ready
from redraft.raft.status import Role
from support.memory_log import MemoryStorage

TICK_MS = 100


class Member:
    """A member with its disk and its state machine, a list of applied entries."""

    def __init__(self, config: RaftConfig, conf: ConfState, seed: int) -> None:
        self.config = config
        self.seed = seed
        self.disk = MemoryStorage()
        self.disk.start = SnapshotMeta(conf=conf)
        self.image: tuple[list[Entry], ConfState] = ([], conf)
        self.unsynced: deque[Ready] = deque()
        self.had = Position()
        """The member's last log position when it was removed, as kept by `node.peers.amnesia`."""
        self.up = True
        self.start()

    def start(self) -> None:
        """Start from the disk and the image."""
        self.unsynced.clear()
        entries, conf = self.image
        self.applied = list(entries)
        self.conf = conf
        """The configuration at the applied index."""
        self.seed += 1000
        self.raft = RaftNode(self.config, self.disk, Index(len(entries)), conf, Random(self.seed))
        self.raft.position_at_removal = self.had
        self.reads: list[ReadState] = []
        self.up = True

    def configure(self, **options: int) -> None:
        """Change the member's settings, whether or not it is running."""
        self.config = structs.replace(self.config, **options)
        if self.up:
            self.raft.reconfigure(self.config)

    def flush(self) -> None:
        """Flush the state machine to disk."""
        self.image = (list(self.applied), self.conf)

    def compact(self) -> None:
        """Compact the entries that are both applied and covered by the image."""
        entries, conf = self.image
        if len(entries) > self.disk.start.index:
            index = Index(len(entries))
            start = SnapshotMeta(index, self.disk.term(index), conf)
            self.disk.compact(index)
            self.disk.start = start

    def let_go(self) -> None:
        """Drop a removed member's state, except its term, vote and last log position."""
        self.raft.position_at_removal = self.had = max(self.had, self.raft.log_end())
        self.disk.restore(SnapshotMeta(conf=NON_MEMBER))
        self.applied, self.conf, self.image = [], NON_MEMBER, ([], NON_MEMBER)
        self.raft.reset()


class Cluster:
    """Members 1 to `size`, of which the first `voters` form the group."""

    def __init__(self, size: int, voters: int | None = None, seed: int = 0, **options: int | bool) -> None:
        conf = ConfState(voters=tuple(NodeId(n) for n in range(1, (voters or size) + 1)))
        self.members = {
            NodeId(n): Member(RaftConfig(NodeId(n), **options), conf, seed + n)  # type: ignore[arg-type]
            for n in range(1, size + 1)
        }
        self.now_ms = 0
        self.network: list[AnyMessage] = []
        self.cut: Callable[[AnyMessage], bool] = lambda message: False
        """Decides whether to drop a message."""
        self.committed: list[Entry] = []
        self.leaders: dict[Term, NodeId] = {}
        self.snapshots: dict[tuple[NodeId, Index], tuple[list[Entry], ConfState]] = {}

    def running(self) -> list[Member]:
        """Return the running members."""
        return [member for member in self.members.values() if member.up]

    # One step of one member.

    def take(self, member: Member, *, entries_first: bool = False) -> None:
        """Take a Ready, send its urgent messages and apply its committed entries."""
        ready = member.raft.ready(entries_first=entries_first)
        self.network += ready.urgent
        for entry in ready.committed:
            self._apply(member, entry)
        if ready.committed:
            member.raft.applied_to(ready.committed[-1].index)
        member.reads += ready.reads
        member.unsynced.append(ready)
        for follower in ready.snapshot_requests:
            self._send_snapshot(member, follower)

    def sync(self, member: Member) -> None:
        """Persist the oldest Ready and send the messages that depend on it."""
        ready = member.unsynced.popleft()
        if ready.snapshot is not None:
            entries, conf = self.snapshots[member.config.id, ready.snapshot.index]
            member.image = (list(entries), conf)
            member.applied = list(entries)
            member.conf = conf
            member.disk.restore(ready.snapshot)
        if ready.must_sync:
            member.disk.write(ready.hard_state, ready.entries)
        self.network += ready.messages
        member.raft.advance(ready)

    def _apply(self, member: Member, entry: Entry) -> None:
        assert entry.index == len(member.applied) + 1
        member.applied.append(entry)
        if entry.index <= len(self.committed):
            assert self.committed[entry.index - 1] == entry, "what was committed is another entry now"
        else:
            self.committed.append(entry)
        if entry.kind is EntryKind.CHANGE:
            member.conf = member.raft.apply_change(entry)

    def _send_snapshot(self, member: Member, follower: NodeId) -> None:
        if not member.image[0]:
            member.flush()
        entries, conf = member.image
        if not entries:
            member.raft.on_lost(follower)
            return
        index = Index(len(entries))
        self.snapshots[follower, index] = (list(entries), conf)
        member.raft.send_snapshot(follower, SnapshotMeta(index, entries[-1].term, conf))

    def deliver(self, message: AnyMessage) -> None:
        """Deliver a message if its receiver is reachable."""
        receiver = self.members[message.to]
        if receiver.up and not self.cut(message):
            receiver.raft.step(message)
        else:
            self.lose(message)

    def lose(self, message: AnyMessage) -> None:
        """Drop a message. A lost snapshot is reported to its sender, as a real driver would."""
        if isinstance(message, InstallSnapshot):
            self.members[message.sender].raft.on_lost(message.to)

    def crash(self, member: Member) -> None:
        """Crash a member, losing unsynced writes and breaking its connections."""
        member.up = False
        for other in self.running():
            other.raft.on_lost(member.config.id)

    # Many steps.

    def settle(self) -> None:
        """Run until all members are idle."""
        for _ in range(10_000):
            busy = False
            for member in self.running():
                while member.raft.has_ready() or member.unsynced:
                    busy = True
                    if member.unsynced:
                        self.sync(member)
                    else:
                        self.take(member)
            messages, self.network = self.network, []
            for message in messages:
                busy = True
                self.deliver(message)
            self.check()
            if not busy:
                return
        raise AssertionError("the members never come to rest")

    def tick(self, count: int = 1, of: Iterable[int] | None = None) -> None:
        """Advance time on all or selected members."""
        for _ in range(count):
            self.now_ms += TICK_MS
            for member in self.running():
                if of is None or member.config.id in of:
                    member.raft.tick(self.now_ms)
            self.settle()

    def leader(self) -> Member | None:
        """The leader of the highest term."""
        leaders = [member for member in self.running() if member.raft.role is Role.LEADER]
        return max(leaders, key=lambda member: member.raft.term, default=None)

    # Invariants.

    def check(self) -> None:
        """Assert the invariants."""
        holders = []
        for member in self.running():
            raft = member.raft
            raft.check()
            if raft.role is Role.LEADER:
                assert self.leaders.setdefault(raft.term, member.config.id) == member.config.id, "two leaders in a term"
                if raft.has_lease(self.now_ms):
                    holders.append(member)
            assert member.applied == self.committed[: len(member.applied)]
        assert len(holders) <= 1, "two leases"
        if holders:
            assert holders[0].raft.commit_index >= len(self.committed), "a lease, and newer commits elsewhere"
