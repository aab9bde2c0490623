"""A node's view of the cluster's members."""

from __future__ import annotations

from unittest import mock

from redraft.cluster.records import NodeRecord
from redraft.cluster.table import ClusterMetadata
from redraft.ids import NodeId
from support.world import World


def test_listing_the_last_removed_nodes_does_not_visit_every_lower_id() -> None:
    node = World().node
    nodes = {NodeId(each): NodeRecord("") for each in (1, 9998, 10_000)}
    node.config.add_version(ClusterMetadata(len(node.config.versions), nodes, last_node=NodeId(10_000)))
    members = node.network.members
    with mock.patch.object(members, "is_removed", wraps=members.is_removed) as is_removed:
        assert members.removed(3) == (9996, 9997, 9999)
    assert is_removed.call_count == 5
