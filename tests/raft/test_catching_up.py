"""Entries that the leader must read from disk are sent to a lagging follower one message at a time."""

from __future__ import annotations

import pytest
from raft.cluster import Cluster, Member

from redraft.ids import Index, NodeId, Term
from redraft.raft.messages import AnyMessage, Append, AppendReply, Entry, Heartbeat, SnapshotMeta
from support.memory_log import MemoryStorage


class OnDisk(MemoryStorage):
    """A log that caches only unsynced entries."""

    def first_cached_index(self) -> Index:
        return Index(self.last_index() + 1)


class Counted(OnDisk):
    """A log that counts entry reads. Term lookups need no read."""

    read_bytes = 0

    def term(self, index: Index) -> Term:
        return self.start.term if index == self.start.index else super().entries(index, Index(index + 1), 0)[0].term

    def entries(self, low: Index, high: Index, max_bytes: int) -> list[Entry]:
        found = super().entries(low, high, max_bytes)
        self.read_bytes += sum(len(entry.data) for entry in found)
        return found


def behind(*, on_disk: bool) -> Cluster:
    """Return three members, of which the third has just reconnected and lacks twenty entries."""
    cluster = Cluster(3, max_append_bytes=1)
    for member in cluster.members.values():
        if on_disk:
            member.disk.__class__ = OnDisk
    cluster.members[NodeId(1)].raft.campaign()
    cluster.settle()
    cluster.cut = lambda message: NodeId(3) in (message.sender, message.to)
    for number in range(20):
        cluster.members[NodeId(1)].raft.propose(b"%d" % number)
        cluster.settle()
    cluster.cut = lambda message: False
    cluster.members[NodeId(1)].raft.on_lost(NodeId(3))
    return cluster


def max_at_once(cluster: Cluster, lost: int = 0) -> int:
    """Run until idle and return the peak number of appends in flight to member 3. Append number `lost` (from 1) is
    dropped."""
    most = number = 0
    sent: list[AnyMessage] = []

    def cut(message: AnyMessage) -> bool:
        nonlocal most, number
        if isinstance(message, Append) and message.to == NodeId(3) and message.entries:
            most = max(most, 1 + sum(isinstance(each, Append) and bool(each.entries) for each in sent))
            sent.append(message)
            number += 1
            return number == lost
        if message.sender == NodeId(3):
            sent.clear()
        return False

    cluster.cut = cut
    cluster.settle()
    return most


@pytest.mark.parametrize(("on_disk", "expected"), [(False, 19), (True, 1)])
def test_entries_read_from_disk_are_sent_one_message_at_a_time(on_disk: bool, expected: int) -> None:
    cluster = behind(on_disk=on_disk)
    assert max_at_once(cluster) == expected
    assert cluster.members[NodeId(3)].raft.last_index == 21


def test_a_large_entry_is_read_once_despite_a_slow_follower_fsync() -> None:
    cluster = Cluster(3)
    cluster.members[NodeId(1)].raft.campaign()
    cluster.settle()
    cluster.cut = lambda message: NodeId(3) in (message.sender, message.to)
    leader = cluster.members[NodeId(1)]
    leader.raft.propose(b"x" * 1000)
    cluster.settle()
    leader.disk.__class__ = Counted
    for _ in range(5):  # the link breaks repeatedly
        leader.raft.on_lost(NodeId(3))
        cluster.settle()
    cluster.cut = lambda message: message.sender == NodeId(3) and isinstance(message, AppendReply)
    cluster.tick(20)
    cluster.cut = lambda message: False
    cluster.tick(2)
    assert cluster.members[NodeId(3)].raft.commit_index == leader.raft.last_index == 2
    assert isinstance(leader.disk, Counted)
    assert leader.disk.read_bytes == 1000


def test_a_lost_message_is_resent_after_the_next_heartbeat() -> None:
    cluster = behind(on_disk=True)
    max_at_once(cluster, lost=5)
    assert cluster.members[NodeId(3)].raft.last_index < 21
    for _ in range(5):
        cluster.tick()
    assert cluster.members[NodeId(3)].raft.last_index == 21


def test_an_unfulfilled_snapshot_request_is_repeated(monkeypatch: pytest.MonkeyPatch) -> None:
    """The driver may still have been finishing a snapshot requested in an earlier term."""
    cluster = behind(on_disk=False)
    leader = cluster.members[NodeId(1)]
    leader.flush()
    leader.compact()
    send, ignored = cluster._send_snapshot, []
    monkeypatch.setattr(cluster, "_send_snapshot", lambda member, follower: ignored.append(follower))
    cluster.settle()
    assert ignored == [NodeId(3)]
    monkeypatch.setattr(cluster, "_send_snapshot", send)
    cluster.tick(leader.config.heartbeat_ticks)
    assert cluster.members[NodeId(3)].raft.last_index == leader.raft.last_index


def test_a_follower_ahead_of_the_snapshot_in_transit_gets_a_newer_one(monkeypatch: pytest.MonkeyPatch) -> None:
    """During the transfer the follower received entries whose acknowledgements were lost, and the leader compacted
    them."""
    cluster = Cluster(3)
    leader = cluster.members[NodeId(1)]
    leader.raft.campaign()
    cluster.settle()
    leader.flush()
    cluster.cut = lambda message: message.sender == NodeId(3) and isinstance(message, AppendReply)
    for data in (b"arrives", b"tells that the first is committed"):
        leader.raft.propose(data)
        cluster.settle()
    assert cluster.members[NodeId(3)].raft.commit_index == 2
    cluster.cut = lambda message: NodeId(3) in (message.sender, message.to)
    leader.raft.propose(b"does not")
    cluster.settle()
    older = SnapshotMeta(Index(1), leader.raft.term, leader.conf)
    leader.flush()
    leader.compact()
    send = cluster._send_snapshot

    def send_older(member: Member, follower: NodeId) -> None:
        monkeypatch.setattr(cluster, "_send_snapshot", send)
        member.raft.send_snapshot(follower, older)

    monkeypatch.setattr(cluster, "_send_snapshot", send_older)
    cluster.cut = lambda message: False
    leader.raft.on_lost(NodeId(3))
    cluster.settle()
    assert cluster.members[NodeId(3)].raft.commit_index == leader.raft.last_index


def test_a_heartbeat_carries_the_commit_index_to_a_lagging_follower() -> None:
    cluster = behind(on_disk=False)
    reported: list[Heartbeat] = []

    def cut(message: AnyMessage) -> bool:
        if isinstance(message, Heartbeat) and message.to == NodeId(3):
            reported.append(message)
        return isinstance(message, Append)

    cluster.cut = cut
    cluster.tick()
    assert [(beat.commit, beat.leader_commit) for beat in reported] == [(1, 21)]
    assert cluster.members[NodeId(3)].raft.commit_index == 1
