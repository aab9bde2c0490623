"""Keyspace notifications: events of keys are published to the clients of this node (Redis: notify.c).

Each replica makes them when it executes what is committed, and tells its own clients only: a client that listens at any
node hears of every event once. Like all messages they are kept for nobody; what a node executes while it starts, or
gets as a snapshot, is told to nobody.
"""

from __future__ import annotations

from redraft.commands.events import Event
from redraft.node.base.state import NodeState, ShardState
from redraft.node.clients.pubsub import Channels
from redraft.node.clients.subscriptions import NAMED


class Notifications:
    """The notifications that one node makes for one shard."""

    def __init__(self, node: NodeState[ShardState], state: ShardState, channels: Channels) -> None:
        self._node = node
        self._shard = state.shard
        self._channels = channels
        self._classes = ""
        node.settings.on_change("notify-keyspace-events", self.follow)

    def follow(self) -> None:
        """Turn notifications on or off, as the setting says."""
        chosen = self._node.settings.notify_keyspace_events
        self._classes = chosen.replace("A", "g$lshztxed") if "K" in chosen or "E" in chosen else ""
        executor = self._shard.executor
        executor.tell_events(self._on_events if self._classes else None, misses="m" in self._classes)

    def _on_events(self, events: list[Event]) -> None:
        channels, classes = self._channels, self._classes
        for kind, name, database, key in events:
            if kind not in classes:
                continue
            if "K" in classes:
                channels.publish_here(NAMED, b"__keyspace@%d__:%b" % (database, key), name)
            if "E" in classes:
                channels.publish_here(NAMED, b"__keyevent@%d__:%b" % (database, name), key)
