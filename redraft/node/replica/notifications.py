"""Keyspace notifications (Redis: notify.c).

Each replica generates events as it applies committed entries, and publishes them only to its own clients, so a
subscriber on any node receives each event once. Events are not stored. Log replay at startup and snapshot installs
produce none.
"""

from __future__ import annotations

from redraft.commands.events import Event
from redraft.node.base.state import NodeState, ShardState
from redraft.node.clients.pubsub import Channels
from redraft.node.clients.subscriptions import NAMED


class Notifications:
    """Publishes one shard's keyspace events to local subscribers."""

    def __init__(self, node: NodeState[ShardState], state: ShardState, channels: Channels) -> None:
        self._node = node
        self._shard = state.shard
        self._channels = channels
        self._classes = ""
        node.settings.on_change("notify-keyspace-events", self.apply_settings)

    def apply_settings(self) -> None:
        """Apply the `notify-keyspace-events` setting."""
        chosen = self._node.settings.notify_keyspace_events
        self._classes = chosen.replace("A", "g$lshztxed") if "K" in chosen or "E" in chosen else ""
        executor = self._shard.executor
        executor.set_event_listener(self._on_events if self._classes else None, misses="m" in self._classes)

    def _on_events(self, events: list[Event]) -> None:
        channels, classes = self._channels, self._classes
        for kind, name, database, key in events:
            if kind not in classes:
                continue
            if "K" in classes:
                channels.publish_locally(NAMED, b"__keyspace@%d__:%b" % (database, key), name)
            if "E" in classes:
                channels.publish_locally(NAMED, b"__keyevent@%d__:%b" % (database, name), key)
