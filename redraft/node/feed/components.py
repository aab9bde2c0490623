"""Assembles `Node.feeds`."""

from __future__ import annotations

from redraft.node.base.state import NodeState, ShardState
from redraft.node.clients.pubsub import Channels
from redraft.node.feed.capture import EventCapture, KeyCapture
from redraft.node.feed.notifications import Notifications
from redraft.node.feed.shard_feed import ShardFeed
from redraft.node.transport.peer_sync import PeerSync
from redraft.node.transport.queries import PeerQueries


class FeedComponents:
    """The feed of keyspace events, which become notifications, and the feed of changed keys, which tracking uses."""

    def __init__(
        self, node: NodeState[ShardState], queries: PeerQueries, peer_sync: PeerSync, channels: Channels
    ) -> None:
        self.events = ShardFeed(node, queries, peer_sync, EventCapture())
        self.keys = ShardFeed(node, queries, peer_sync, KeyCapture())
        self.notifications = Notifications(node, channels, self.events)
