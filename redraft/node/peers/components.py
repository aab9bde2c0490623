"""Assembles `Node.network`."""

from __future__ import annotations

from collections.abc import Callable

from redraft.node.base.state import NodeState, ShardState
from redraft.node.clients.registry import SessionRegistry
from redraft.node.peers.amnesia import StateLossDetector
from redraft.node.peers.bootstrap import Bootstrap
from redraft.node.peers.clock_offsets import ClockOffsets
from redraft.node.peers.dialer import NodeDialer
from redraft.node.peers.fencing import Fencing
from redraft.node.peers.inbound import InboundLinks
from redraft.node.peers.members import Members
from redraft.node.peers.metadata_proposals import MetadataProposals
from redraft.node.peers.routes import Routes
from redraft.node.transport.liveness import Liveness
from redraft.node.transport.outbox import Outbox
from redraft.node.transport.peer_sync import PeerSync
from redraft.node.transport.queries import PeerQueries


class NetworkComponents:
    """What a node knows about its peers, and its exchanges with them that belong to no shard."""

    def __init__(
        self,
        node: NodeState[ShardState],
        registry: SessionRegistry,
        peers: Outbox,
        new_clock_offsets: Callable[..., ClockOffsets],
    ) -> None:
        self.liveness = Liveness(node.settings, node.clock, peers, {node.config.group: node.config.raft})
        self.queries = PeerQueries(node, peers, registry.timers)
        self.peer_sync = PeerSync(peers, self.queries)
        self.bootstrap = Bootstrap()
        self.inbound = InboundLinks(node, registry)
        self.members = Members(node, self.inbound, self.liveness, peers)
        self.fencing = Fencing(node, registry, self.bootstrap, self.inbound, self.liveness, self.members, peers)
        self.dialer = NodeDialer(node, self.fencing, self.bootstrap, self.members)
        self.routes = Routes(node, self.fencing, self.inbound, self.liveness, self.members)
        self.state_loss = StateLossDetector(node, self.members, peers)
        self.clock_offsets = new_clock_offsets(node, self.members)
        self.proposals = MetadataProposals(node.config, peers, node.running, node.random, node.scheduler)
