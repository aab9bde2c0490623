"""Leaving a joint configuration."""

from __future__ import annotations

from raft.cluster import Cluster

from redraft.ids import NodeId
from redraft.raft.membership import ChangeKind, ConfChange, MemberChange
from redraft.raft.messages import ConfState


def test_a_leader_with_too_much_uncommitted_data_leaves_the_joint_configuration_later() -> None:
    cluster = Cluster(3, max_uncommitted_bytes=100)
    raft = cluster.members[NodeId(1)].raft
    raft.campaign()
    cluster.settle()
    raft.change_members(ConfChange((MemberChange(ChangeKind.REMOVE, NodeId(3)),), is_joint=True))
    cluster.settle()
    raft.propose(bytes(100))
    cluster.tick()
    assert raft.conf.outgoing == (1, 2, 3)
    cluster.tick()
    assert raft.conf == ConfState(voters=(NodeId(1), NodeId(2)))
