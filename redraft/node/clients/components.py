"""Assembles `Node.clients`."""

from __future__ import annotations

from collections.abc import Callable

from redraft.node.base.events import Event
from redraft.node.base.state import NodeState, ShardState
from redraft.node.clients.cluster_clients import ClusterClients
from redraft.node.clients.gather import Gatherer
from redraft.node.clients.incremental import IncrementalRunner
from redraft.node.clients.memory_limits import MemoryLimits
from redraft.node.clients.pause import Pause
from redraft.node.clients.peer_barrier import PeerBarrier
from redraft.node.clients.pubsub import Channels
from redraft.node.clients.pubsub_scope import PubSubScope
from redraft.node.clients.registry import SessionRegistry
from redraft.node.clients.siblings import Siblings
from redraft.node.clients.time_slices import TimeSlices
from redraft.node.transport.outbox import Outbox
from redraft.node.transport.peer_sync import PeerSync
from redraft.node.transport.queries import PeerQueries


class ClientComponents:
    """What all sessions share: time slices, buffer limits, pauses, Pub/Sub, and commands that involve other nodes."""

    def __init__(
        self,
        node: NodeState[ShardState],
        registry: SessionRegistry,
        peers: Outbox,
        queries: PeerQueries,
        peer_sync: PeerSync,
        on_pause_changed: Callable[[], None],
    ) -> None:
        settings, clock = node.settings, node.clock
        self._on_pause_changed = on_pause_changed
        self.slices = TimeSlices(settings, clock, registry, node.log_throttle)
        self.incremental = IncrementalRunner(clock, registry)
        self.limits = MemoryLimits(settings, registry)
        self.pause = Pause(registry, clock, self._report_pause)
        self.unpaused: Event[[]] = Event()
        """CLIENT PAUSE ended."""
        self.siblings = Siblings(node)
        self.gatherer = Gatherer(node, registry, queries)
        self.peer_barrier = PeerBarrier(registry, peers, queries, clock)
        self.cluster_clients = ClusterClients(clock, registry, queries, peer_sync)
        scope = PubSubScope(settings, self.siblings, self.cluster_clients)
        self.channels = Channels(node, registry, peers, self.limits.replies, queries, peer_sync, scope)

    def _report_pause(self) -> None:
        self._on_pause_changed()
        if not self.pause.is_active:
            self.unpaused.emit()
