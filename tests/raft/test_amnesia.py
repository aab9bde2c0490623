"""How an amnesiac member counts toward quorums, and when it has recovered."""

from __future__ import annotations

import pytest
from raft.cluster import Cluster

from redraft.ids import Index, NodeId, Term
from redraft.raft.config import RaftConfig
from redraft.raft.errors import DivergedError
from redraft.raft.member import RaftNode
from redraft.raft.messages import (
    Append,
    AppendReply,
    ConfState,
    Entry,
    EntryKind,
    HardState,
    HeartbeatReply,
    InstallSnapshot,
    Position,
    SnapshotMeta,
    Vote,
    VoteReply,
)
from support.memory_log import MemoryStorage

LEADER, FORGETFUL, OTHER = NodeId(1), NodeId(2), NodeId(3)
TERM = Term(5)
FLOOR = Position(TERM, 2)


def recollecting() -> tuple[RaftNode, MemoryStorage]:
    """Return an amnesiac member with an empty log and a recovery target of two entries."""
    storage = MemoryStorage()
    storage.start = SnapshotMeta(conf=ConfState(voters=(LEADER, FORGETFUL, OTHER)))
    storage.write(HardState(TERM), [])
    raft = RaftNode(RaftConfig(FORGETFUL), storage, Index(0))
    raft.mark_amnesiac()
    raft.on_recovery_quorum(FLOOR, TERM, can_campaign=False)
    raft.advance(raft.ready())
    return raft, storage


def test_a_member_recovers_once_its_lost_entries_are_durable() -> None:
    """If it recovered earlier, a power failure could lose the entries again undetected."""
    raft, storage = recollecting()
    entries = [Entry(Index(index), TERM, EntryKind.NORMAL, b"") for index in (1, 2)]
    raft.step(Append(LEADER, FORGETFUL, TERM, Index(0), Term(0), entries, Index(0), 0))
    ready = raft.ready()
    assert raft.amnesiac
    storage.write(ready.hard_state, ready.entries)
    raft.advance(ready)
    assert not raft.amnesiac


def test_a_member_recovers_once_a_snapshot_covers_its_lost_entries() -> None:
    raft, storage = recollecting()
    meta = SnapshotMeta(Index(2), TERM, ConfState(voters=(LEADER, FORGETFUL, OTHER)))
    raft.step(InstallSnapshot(LEADER, FORGETFUL, TERM, meta, 0))
    ready = raft.ready()
    assert raft.amnesiac
    storage.restore(meta)
    raft.advance(ready)
    assert not raft.amnesiac


def test_the_recovery_target_does_not_rise_during_catch_up() -> None:
    """The leader's log keeps growing, but each earlier target is sufficient on its own."""
    raft, storage = recollecting()
    raft.on_recovery_quorum(Position(TERM, 100), TERM, can_campaign=False)
    entries = [Entry(Index(index), TERM, EntryKind.NORMAL, b"") for index in (1, 2)]
    raft.step(Append(LEADER, FORGETFUL, TERM, Index(0), Term(0), entries, Index(0), 0))
    ready = raft.ready()
    storage.write(ready.hard_state, ready.entries)
    raft.advance(ready)
    assert not raft.amnesiac


def test_a_leader_stops_on_seeing_another_leader_in_its_term() -> None:
    """This can follow a rollback to a single-node disk. As for any fatal error, the reason is reported."""
    storage = MemoryStorage()
    storage.start = SnapshotMeta(conf=ConfState(voters=(LEADER,)))
    raft = RaftNode(RaftConfig(LEADER), storage, Index(0))
    raft.campaign()
    while raft.has_ready():
        ready = raft.ready()
        storage.write(ready.hard_state, ready.entries)
        raft.advance(ready)
    with pytest.raises(DivergedError, match="node 3 leads term 1, and so does this node, 1; "):
        raft.step(Append(OTHER, LEADER, raft.term, Index(0), Term(0), [], Index(0), 0))


@pytest.mark.parametrize("forgets", [False, True])
def test_an_amnesiac_member_grants_no_lease(*, forgets: bool) -> None:
    """It may have lost a vote for another leader, so its response does not rule one out."""
    cluster = Cluster(3, tick_ms=100)
    leader = cluster.members[LEADER].raft
    leader.campaign()
    cluster.settle()
    cluster.cut = lambda message: True
    if forgets:
        leader.mark_peer_amnesiac(FORGETFUL, is_aware=True)
    leader.tick(10_000)
    assert leader.leader is not None
    leader.step(HeartbeatReply(FORGETFUL, LEADER, leader.term, leader.leader._rounds.newest))
    assert leader.has_lease(10_001) != forgets


@pytest.mark.parametrize("has_all", [False, True])
def test_a_leader_stays_while_a_required_amnesiac_member_catches_up(*, has_all: bool) -> None:
    """An amnesiac member that has caught up is waiting for another peer and no longer sustains the leader."""
    cluster = Cluster(2, tick_ms=100)
    raft = cluster.members[LEADER].raft
    raft.campaign()
    cluster.settle()
    cluster.cut = lambda message: True
    raft.mark_peer_amnesiac(FORGETFUL, is_aware=True)
    if has_all:
        raft.step(AppendReply(FORGETFUL, LEADER, raft.term, raft.last_index, 0, index_term=raft.term))
    for tick in range(3 * raft.election_ticks):
        raft.tick(100 * tick)
        raft.step(HeartbeatReply(FORGETFUL, LEADER, raft.term, 0))
    assert (raft.leader is None) == has_all


def test_granting_a_pre_vote_adopts_the_term_of_the_candidate() -> None:
    """An amnesiac member that learns this term can then bound the election's term by the next one."""
    storage = MemoryStorage()
    storage.start = SnapshotMeta(conf=ConfState(voters=(LEADER, FORGETFUL, OTHER)))
    raft = RaftNode(RaftConfig(OTHER), storage, Index(0))
    raft.step(Vote(NodeId(4), OTHER, Term(TERM + 1), Index(1), Term(1), pre=True))
    ready = raft.ready()
    assert ready.must_sync
    assert ready.hard_state == HardState(TERM)
    assert [each.granted for each in ready.messages if isinstance(each, VoteReply)] == [True]
