"""Assembles `Node.stats`."""

from __future__ import annotations

from collections.abc import Callable

from redraft.node.base.state import NodeState, ShardState
from redraft.node.clients.registry import SessionRegistry
from redraft.node.clients.siblings import Siblings
from redraft.node.stats.counters import NodeStatistics
from redraft.node.stats.recorder import StatsRecorder
from redraft.node.stats.request_tracer import RequestTracer
from redraft.node.stats.shard_load import ShardLoad
from redraft.node.stats.sibling_monitors import SiblingMonitors
from redraft.node.transport.outbox import Outbox
from redraft.node.transport.queries import PeerQueries


class StatsComponents:
    """A node's counters, MONITOR, SLOWLOG and LATENCY, request latency, and the load of its shards."""

    def __init__(
        self,
        node: NodeState[ShardState],
        registry: SessionRegistry,
        peers: Outbox,
        queries: PeerQueries,
        siblings: Siblings,
        on_monitors_changed: Callable[[], None],
    ) -> None:
        self.counters = NodeStatistics()
        self.recorder = StatsRecorder(node, registry, peers, self.counters, siblings, on_monitors_changed)
        self.sibling_monitors = SiblingMonitors(node, registry, self.recorder, siblings, queries)
        self.requests = RequestTracer(node, registry)
        self.recorder.was_reset.subscribe(self.requests.reset)
        self.shard_load = ShardLoad(node)
