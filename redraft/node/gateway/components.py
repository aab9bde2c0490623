"""Assembles `Node.gateways`."""

from __future__ import annotations

from redraft.node.gateway.links import GatewayLinks
from redraft.node.gateway.message_relay import MessageRelay
from redraft.node.gateway.metadata_feed import MetadataFeed
from redraft.node.shards.context import ShardContext
from redraft.node.shards.services import NodeServices


class GatewayComponents:
    """The exchanges between gateways and members. Both kinds of node have them."""

    def __init__(self, node: NodeServices[ShardContext]) -> None:
        network = node.network
        self.links = GatewayLinks(node)
        self.metadata = MetadataFeed(node, network.queries)
        self.messages = MessageRelay(node)
        network.proposals.applied.subscribe(self.metadata.send)
        node.gateway_left.subscribe(
            node.peers.forget, network.liveness.forget, network.clock_offsets.forget, node.clients.channels.order.forget
        )
