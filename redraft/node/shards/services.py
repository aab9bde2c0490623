"""The groups of components that all shards of a node share. Each group is given only those built before it."""

from __future__ import annotations

from collections.abc import Callable
from random import Random
from typing import TYPE_CHECKING, NamedTuple

from redraft.cluster.metadata_group import MetadataGroup
from redraft.commands.table import CommandTable
from redraft.common.clock import Clock
from redraft.config.settings import Settings
from redraft.node.admission.components import PolicyComponents
from redraft.node.base.jobs import Jobs
from redraft.node.base.slot_map import SlotMap
from redraft.node.base.state import NodeState, S_co
from redraft.node.clients.components import ClientComponents
from redraft.node.clients.cursors import Cursors
from redraft.node.clients.registry import SessionRegistry
from redraft.node.clients.report_barrier import ReportBarrier
from redraft.node.feed.components import FeedComponents
from redraft.node.forwarding.forwarder import Forwarder
from redraft.node.forwarding.outcome_inquiries import OutcomeInquiries
from redraft.node.forwarding.read_index import ReadIndexReads
from redraft.node.forwarding.retry_limit import RetryLimit
from redraft.node.peers.clock_offsets import ClockOffsets
from redraft.node.peers.components import NetworkComponents
from redraft.node.replica.shard_clock import ShardClock
from redraft.node.scripts.busy_script import BusyScript
from redraft.node.scripts.components import ScriptingComponents
from redraft.node.shards.memory import MemoryComponents
from redraft.node.shards.storage import StorageComponents
from redraft.node.stats.components import StatsComponents
from redraft.node.transport.outbox import Outbox
from redraft.shard.shard import Shard

if TYPE_CHECKING:
    from redraft.node.shards.ready_loop import Persist


class Factories(NamedTuple):
    """Constructors of the components that the simulator replaces with instrumented subclasses."""

    peers: Callable[..., Outbox] = Outbox
    busy: Callable[..., BusyScript] = BusyScript
    clock_offsets: Callable[..., ClockOffsets] = ClockOffsets
    shard: Callable[..., Shard] = Shard
    clocks: Callable[..., ShardClock] = ShardClock
    reads: Callable[..., ReadIndexReads] = ReadIndexReads
    forwarder: Callable[..., Forwarder] = Forwarder


class NodeServices(NodeState[S_co]):
    """The part of a node that a shard is built from. `Node` adds the components that work across shards."""

    def __init__(
        self,
        settings: Settings,
        clock: Clock,
        random: Random,
        table: CommandTable,
        config: MetadataGroup,
        run_id: str,
        first_shards: int,
        factories: Factories,
    ) -> None:
        super().__init__(settings, clock, random, table, config, run_id)
        self.jobs = Jobs()
        self.persisting: list[Persist] = []
        """The Readies that are being made durable."""
        self.slot_map = SlotMap(self, first_shards)
        self.peers = factories.peers()
        self.registry = SessionRegistry(settings, clock, self.id, self.scheduler)

        registry, peers, on_mode_changed = self.registry, self.peers, self.on_mode_changed
        self.network = NetworkComponents(self, registry, peers, factories.clock_offsets)
        queries, peer_sync = self.network.queries, self.network.peer_sync
        self.clients = ClientComponents(self, registry, peers, queries, peer_sync, on_mode_changed)
        self.feeds = FeedComponents(self, queries, peer_sync, self.clients.channels)
        self.stats = StatsComponents(self, registry, peers, queries, self.clients.siblings, on_mode_changed)
        self.inquiries = OutcomeInquiries(self, self.network.queries, self.network.liveness, self.registry.timers)
        self.retries = RetryLimit(self, registry.timers)
        self.cursors = Cursors(self.id, clock, registry.timers)
        self.report_barrier = ReportBarrier(self, registry)
        self.scripting = ScriptingComponents(self, self.registry, self.network, factories.busy)
        self.policy = PolicyComponents(self, registry, peers, self.network, self.stats.recorder, on_mode_changed)
        self.memory = MemoryComponents(self, self.jobs, peers, self.network.proposals, self.clients)
        self.storage = StorageComponents(self, self.memory.value_cache, self.clients.limits)

    def allows_fast_path(self) -> bool:
        """Return whether the node's mode allows the fast path. The field `fast_path` caches the result."""
        restricts_writes = self.clients.pause.defers_writes or self.policy.min_replicas.refusing
        return not (self.loading or self.stats.recorder.monitors or restricts_writes or self.is_apply_behind)

    def on_mode_changed(self) -> None:
        """Update `fast_path` after loading has ended, or a pause or a monitor has started or ended."""
        self.fast_path = self.allows_fast_path()
