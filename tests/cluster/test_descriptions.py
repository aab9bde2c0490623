"""Cluster changes are logged as readable text, without class names."""

from __future__ import annotations

import pytest

from redraft.cluster.changes import (
    Admit,
    Announce,
    BootstrapCluster,
    Change,
    Drop,
    ForceNewCluster,
    Left,
    RaiseLevel,
    Retire,
)
from redraft.cluster.descriptions import describe_change, describe_conf_change
from redraft.cluster.records import NodeRecord
from redraft.ids import GroupId, NodeId
from redraft.raft.membership import ChangeKind, ConfChange, MemberChange


@pytest.mark.parametrize(
    ("change", "words"),
    [
        (
            BootstrapCluster({NodeId(1): NodeRecord("a:1"), NodeId(2): NodeRecord("b:1")}),
            "cluster bootstrapped with node 1 at a:1, node 2 at b:1",
        ),
        (Announce(NodeId(3), "a:2", "abc", 2), "node 3 is at a:2 and supports feature level 2"),
        (Left(GroupId(1), NodeId(3)), "node 3 has left shard 1"),
        (Drop(NodeId(3)), "node 3 is no longer a cluster member"),
        (ForceNewCluster(NodeId(3)), "node 3 continues as a single-node cluster"),
        (RaiseLevel(2), "feature level 2 is in use"),
        (Admit("10.0.0.4:6379", "abc"), "the node at 10.0.0.4:6379 is admitted to the cluster"),
        (Retire(NodeId(3)), "node 3 will leave the cluster"),
        (Retire(NodeId(3), NodeId(4)), "node 4 will replace node 3"),
    ],
    ids=lambda value: "" if isinstance(value, str) else type(value).__name__,
)
def test_every_metadata_change_has_a_description(change: Change, words: str) -> None:
    assert describe_change(change) == words


def test_every_membership_change_has_a_description() -> None:
    change = ConfChange(tuple(MemberChange(kind, NodeId(node)) for node, kind in enumerate(ChangeKind, 1)))
    assert describe_conf_change(change) == "node 1 becomes a voter, node 2 becomes a learner, node 3 is removed"
