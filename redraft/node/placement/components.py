"""Assembles `Node.placement`."""

from __future__ import annotations

from redraft.node.base.state import NodeState
from redraft.node.clients.registry import SessionRegistry
from redraft.node.peers.components import NetworkComponents
from redraft.node.placement.auto_split import AutoSplit
from redraft.node.placement.failover import Failover
from redraft.node.placement.leader_balancer import LeaderBalancer
from redraft.node.placement.leader_transfer import LeaderTransfers
from redraft.node.placement.membership import Membership
from redraft.node.placement.reconciler import Reconciler
from redraft.node.shards.context import ShardContext
from redraft.node.transport.outbox import Outbox


class PlacementComponents:
    """Reconciles members, replicas, leaders and the shard count with the cluster metadata."""

    def __init__(
        self, node: NodeState[ShardContext], registry: SessionRegistry, peers: Outbox, network: NetworkComponents
    ) -> None:
        self.auto_split = AutoSplit(node, network.proposals)
        self.reconciler = Reconciler(node, network.proposals, network.fencing, network.inbound, network.members, peers)
        self.membership = Membership(node, network.proposals, registry, network.members, self.reconciler)
        self.leader_balancer = LeaderBalancer(node, network.clock_offsets)
        self.leader_transfers = LeaderTransfers(node, peers, network.queries, registry.timers, network.clock_offsets)
        self.failover = Failover(self.leader_transfers, registry.timers)
