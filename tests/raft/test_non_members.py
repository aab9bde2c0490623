"""Non-members: nodes with no log or configuration, because they never joined or have dropped their replica."""

from __future__ import annotations

import pytest
from raft.cluster import Cluster

from redraft.ids import NO_NODE, Index, NodeId, Term
from redraft.raft.errors import NotCaughtUpError
from redraft.raft.membership import ChangeKind, ConfChange, MemberChange
from redraft.raft.messages import NON_MEMBER, AnyMessage, Append, AppendReply, HeartbeatReply
from redraft.raft.progress import ProgressState

ELECTION = 60


def change(cluster: Cluster, kind: ChangeKind, *nodes: int) -> None:
    """Change member roles through the leader."""
    leader = cluster.leader()
    assert leader is not None
    leader.raft.change_members(ConfChange(tuple(MemberChange(kind, NodeId(node)) for node in nodes)))
    cluster.settle()
    cluster.tick(3)


def grown(size: int) -> Cluster:
    """Return three voters led by member 1, plus some non-members."""
    cluster = Cluster(size, voters=3)
    for node in range(4, size + 1):
        cluster.members[NodeId(node)].let_go()
    cluster.members[NodeId(1)].raft.campaign()
    cluster.settle()
    for number in range(5):
        cluster.members[NodeId(1)].raft.propose(b"%d" % number)
    cluster.settle()
    cluster.members[NodeId(1)].flush()
    return cluster


def test_a_non_member_needs_a_snapshot_even_if_the_log_is_complete() -> None:
    cluster = grown(4)
    fourth = cluster.members[NodeId(4)]
    change(cluster, ChangeKind.ADD_LEARNER, 4)
    assert cluster.snapshots.keys() == {(4, 6)}
    assert fourth.applied == cluster.committed
    change(cluster, ChangeKind.ADD_VOTER, 4)
    assert fourth.raft.conf.voters == (1, 2, 3, 4)


def test_an_empty_learner_is_not_promoted() -> None:
    """An empty learner cannot vote, so a restart of the only other voter would leave the group leaderless."""
    cluster = Cluster(2, voters=1)
    cluster.members[NodeId(2)].let_go()
    cluster.members[NodeId(1)].raft.campaign()
    cluster.settle()
    cluster.cut = lambda message: True
    change(cluster, ChangeKind.ADD_LEARNER, 2)
    with pytest.raises(NotCaughtUpError):
        change(cluster, ChangeKind.ADD_VOTER, 2)


def test_a_non_member_neither_campaigns_nor_votes() -> None:
    cluster = grown(4)
    fourth = cluster.members[NodeId(4)]
    cluster.tick(ELECTION, of=(4,))
    assert (fourth.raft.term, fourth.raft.leader_id) == (0, NO_NODE)
    fourth.start()
    assert fourth.raft.conf == NON_MEMBER


def test_a_dropped_replica_does_not_help_elect_a_stale_candidate() -> None:
    """Member 3 missed the removal of member 2 and believes that the two form a majority."""
    cluster = grown(4)
    second, third = cluster.members[NodeId(2)], cluster.members[NodeId(3)]
    cluster.cut = lambda message: 3 in (message.sender, message.to)
    change(cluster, ChangeKind.ADD_LEARNER, 4)
    change(cluster, ChangeKind.ADD_VOTER, 4)
    change(cluster, ChangeKind.REMOVE, 2)
    second.let_go()
    assert third.raft.conf.voters == (1, 2, 3)
    cluster.cut = lambda message: {message.sender, message.to} != {2, 3}
    cluster.tick(2 * ELECTION)
    assert third.raft.leader is None


def test_a_member_readded_by_an_old_snapshot_does_not_help_elect_a_stale_candidate() -> None:
    """That snapshot still lists it as a voter."""
    cluster = grown(4)
    first, second, third = (cluster.members[NodeId(node)] for node in (1, 2, 3))
    cluster.cut = lambda message: 3 in (message.sender, message.to)
    change(cluster, ChangeKind.ADD_LEARNER, 4)
    change(cluster, ChangeKind.ADD_VOTER, 4)
    change(cluster, ChangeKind.REMOVE, 2)
    second.let_go()

    def cut(message: AnyMessage) -> bool:
        """Deliver the snapshot to member 2, but no later entries."""
        is_behind = message.to == 2 and isinstance(message, Append) and not second.raft.conf.is_unknown
        return is_behind or 3 in (message.sender, message.to)

    cluster.cut = cut
    change(cluster, ChangeKind.ADD_LEARNER, 2)
    assert (second.raft.conf.voters, second.raft.commit_index) == ((1, 2, 3), len(first.image[0]))
    cluster.cut = lambda message: {message.sender, message.to} != {2, 3}
    cluster.tick(4 * ELECTION)
    assert third.raft.leader is second.raft.leader is None


def test_a_removed_amnesiac_member_is_still_amnesiac_when_readded() -> None:
    cluster = grown(3)
    third = cluster.members[NodeId(3)]
    third.raft.mark_amnesiac()
    for member in (1, 2):
        cluster.members[NodeId(member)].raft.mark_peer_amnesiac(NodeId(3), is_aware=True)
    change(cluster, ChangeKind.REMOVE, 3)
    third.let_go()
    leader = cluster.members[NodeId(1)].raft
    leader.drop_peer_watermark(NodeId(3))
    assert not leader.has_amnesiac_peer()
    change(cluster, ChangeKind.ADD_LEARNER, 3)
    change(cluster, ChangeKind.ADD_VOTER, 3)
    assert third.raft.conf.voters == (1, 2, 3)
    assert third.raft.amnesiac
    assert leader.has_amnesiac_peer()


def test_a_non_member_learns_the_leader() -> None:
    cluster = grown(4)
    fourth, term = cluster.members[NodeId(4)].raft, cluster.members[NodeId(1)].raft.term
    fourth.on_leader_hint(NodeId(1), term)
    assert (fourth.leader_id, fourth.term) == (1, term)
    fourth.on_leader_hint(NodeId(2), Term(term - 1))
    assert fourth.leader_id == 1
    cluster.tick(ELECTION, of=(4,))
    assert (fourth.leader_id, fourth.term) == (1, term)


def test_a_late_rejection_from_an_earlier_term_triggers_no_snapshot() -> None:
    """A stale-term rejection may arrive after its receiver has become leader of the newer term."""
    cluster = grown(3)
    leader = cluster.members[NodeId(1)].raft
    late = AppendReply(NodeId(2), NodeId(1), leader.term, Index(0), 0, rejected=True)
    leader.on_lost(NodeId(2))
    leader.step(late)
    cluster.settle()
    assert cluster.snapshots == {}
    assert leader.leader is not None
    assert leader.leader.followers[NodeId(2)].state is ProgressState.REPLICATE


def test_replication_from_the_leader_overrides_an_earlier_removal_notice() -> None:
    """A node drops a replica only while both its metadata and the leader say that it is removed."""
    cluster = grown(3)
    third, leader = cluster.members[NodeId(3)].raft, cluster.members[NodeId(1)].raft
    third.on_leader_hint(NodeId(1), leader.term)
    assert third.is_reported_non_member
    leader.propose(b"more")
    cluster.settle()
    assert not third.is_reported_non_member


def test_a_member_that_campaigned_unaware_of_its_removal_learns_the_leader() -> None:
    """Its ignored campaigns raised its term above the group's, and terms never decrease (seed 456082)."""
    cluster = grown(3)
    third, first = cluster.members[NodeId(3)].raft, cluster.members[NodeId(1)].raft
    change(cluster, ChangeKind.REMOVE, 3)
    third.step(HeartbeatReply(NodeId(2), NodeId(3), Term(first.term + 2), 0))
    cluster.settle()
    cluster.members[NodeId(3)].let_go()
    third.on_leader_hint(NodeId(1), first.term)
    cluster.settle()
    cluster.tick(4 * ELECTION)
    (leader,) = [each.raft for each in cluster.members.values() if each.raft.leader is not None]
    third.on_leader_hint(leader.id, leader.term)
    assert third.leader_id == leader.id


def test_without_pre_vote_an_unrecognized_candidate_still_learns_the_term() -> None:
    """Member 3 missed that member 4 replaced member 2, and its term is far ahead."""
    cluster = Cluster(4, voters=3, pre_vote=False)
    first, third, fourth = (cluster.members[NodeId(node)] for node in (1, 3, 4))
    first.raft.campaign()
    cluster.settle()
    cluster.cut = lambda message: 3 in (message.sender, message.to)
    change(cluster, ChangeKind.ADD_LEARNER, 4)
    change(cluster, ChangeKind.ADD_VOTER, 4)
    change(cluster, ChangeKind.REMOVE, 2)
    cluster.tick(20 * ELECTION, of=(3,))
    cluster.cut = lambda message: {message.sender, message.to} != {3, 4}
    assert third.raft.conf.voters == (1, 2, 3)
    cluster.tick(2 * ELECTION, of=(4,))
    assert fourth.raft.leader is not None


def test_a_member_keeps_its_apply_gate_when_it_drops_its_log() -> None:
    raft = grown(4).members[NodeId(4)].raft
    raft.apply_gate = len
    raft.reset()
    assert raft.apply_gate is len
