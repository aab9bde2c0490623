"""The components that all shards of a node share: clients, peers, statistics and limits."""

from __future__ import annotations

from collections.abc import Callable
from random import Random
from typing import NamedTuple

from redraft.cluster.metadata_group import MetadataGroup
from redraft.commands.table import CommandTable
from redraft.common.clock import Clock
from redraft.config.settings import Settings
from redraft.ids import GroupId
from redraft.keyspace.cache.value_cache import ValueCache
from redraft.node.admission.access_control import AccessControl
from redraft.node.admission.checks import RequestCheck
from redraft.node.admission.denials import Denials
from redraft.node.base.events import Event
from redraft.node.base.integrity import Integrity
from redraft.node.base.jobs import Jobs
from redraft.node.base.slot_map import SlotMap, shard_index_of
from redraft.node.base.state import NodeState, S_co
from redraft.node.clients.cluster_clients import ClusterClients
from redraft.node.clients.incremental import IncrementalRunner
from redraft.node.clients.level_wait import LevelWait
from redraft.node.clients.memory_limits import MemoryLimits
from redraft.node.clients.pause import Pause
from redraft.node.clients.peer_barrier import PeerBarrier
from redraft.node.clients.pubsub import Channels
from redraft.node.clients.pubsub_scope import PubSubScope
from redraft.node.clients.registry import SessionRegistry
from redraft.node.clients.scheduler import Scheduler
from redraft.node.clients.script_reads import ScriptReads
from redraft.node.clients.siblings import Siblings
from redraft.node.feed.capture import EventCapture, KeyCapture
from redraft.node.feed.notifications import Notifications
from redraft.node.feed.shard_feed import ShardFeed
from redraft.node.forwarding.forwarder import Forwarder
from redraft.node.forwarding.read_index import ReadIndexReads
from redraft.node.peers.amnesia import StateLossDetector
from redraft.node.peers.bootstrap import Bootstrap
from redraft.node.peers.clock_offsets import ClockOffsets
from redraft.node.peers.dialer import NodeDialer
from redraft.node.peers.fencing import Fencing
from redraft.node.peers.inbound import InboundLinks
from redraft.node.peers.members import Members
from redraft.node.peers.metadata_proposals import MetadataProposals
from redraft.node.replica.duplicate_keys import DuplicateKeys
from redraft.node.replica.eviction import Evictor
from redraft.node.replica.eviction_hold import EvictionHold, PolicyHold
from redraft.node.replica.eviction_peers import EvictionPeers
from redraft.node.replica.flush_pacer import FlushPacer
from redraft.node.replica.flush_queue import FlushQueue
from redraft.node.replica.flusher import Flusher
from redraft.node.replica.image_repair import ImageRepair
from redraft.node.replica.log_retention import LogRetention
from redraft.node.replica.memory_guard import MemoryGuard
from redraft.node.replica.memory_quota import MemoryQuota
from redraft.node.replica.min_replicas import MinReplicas
from redraft.node.replica.node_eviction import NodeEviction
from redraft.node.replica.prefetcher import Prefetcher
from redraft.node.replica.recount_hold import RecountHold
from redraft.node.replica.shard_clock import ShardClock
from redraft.node.scripts.busy_script import BusyScript
from redraft.node.scripts.script_cache import ReceivedScripts
from redraft.node.scripts.spanning import SpanningScripts
from redraft.node.stats.counters import NodeStatistics
from redraft.node.stats.recorder import StatsRecorder
from redraft.node.stats.sibling_monitors import SiblingMonitors
from redraft.node.transport.liveness import Liveness
from redraft.node.transport.outbox import Outbox
from redraft.node.transport.peer_sync import PeerSync
from redraft.node.transport.queries import PeerQueries
from redraft.shard.shard import Shard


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
        self.slot_map = SlotMap(self, first_shards)
        self.peers = factories.peers()
        self.liveness = Liveness(settings, clock, self.peers, {config.group: config.raft})

        # Clients.
        self.registry = SessionRegistry(settings, clock, self.id)
        self.siblings = Siblings(self)
        self.queries = PeerQueries(self, self.peers, self.registry.timers)
        self.request_checks: list[RequestCheck] = []
        """Checks that every client command must pass, on any shard and path (`admission.checks`)."""
        self.scheduler = Scheduler(settings, clock, self.registry, self.log_throttle)
        self.incremental = IncrementalRunner(clock, self.registry)
        self.pause = Pause(self.registry, clock, self._on_pause_changed)
        self.limits = MemoryLimits(settings, self.registry)
        self.peer_sync = PeerSync(self.peers, self.queries)
        self.peer_barrier = PeerBarrier(self.registry, self.peers, self.queries, clock)
        self.cluster_clients = ClusterClients(clock, self.registry, self.queries, self.peer_sync)
        scope = PubSubScope(settings, self.siblings, self.cluster_clients)
        self.channels = Channels(
            self, self.registry, self.peers, self.limits.replies, self.queries, self.peer_sync, scope
        )
        self.event_feed = ShardFeed(self, self.queries, self.peer_sync, EventCapture())
        self.key_feed = ShardFeed(self, self.queries, self.peer_sync, KeyCapture())
        self.notifications = Notifications(self, self.channels, self.event_feed)
        self.statistics = NodeStatistics()
        self.recorder = StatsRecorder(
            self, self.registry, self.peers, self.statistics, self.siblings, self.on_mode_changed
        )
        self.sibling_monitors = SiblingMonitors(self, self.registry, self.recorder, self.siblings, self.queries)
        self.busy = factories.busy(self, self.liveness)
        self.script_cache = ReceivedScripts(self)
        self.script_reads = ScriptReads(self.id, self.queries)
        self.spanning_scripts = SpanningScripts()
        denials = Denials(self, self.registry, self.queries, self.recorder.acl_log)
        self.access = AccessControl(self, self.registry, denials)
        self.unpaused: Event[[]] = Event()
        """CLIENT PAUSE ended."""

        # Peers.
        self.bootstrap = Bootstrap()
        self.inbound = InboundLinks(self, self.registry)
        self.members = Members(self, self.inbound, self.peers)
        self.level_wait = LevelWait(self, self.registry, self.members.supported_levels, self.request_checks)
        self.fencing = Fencing(
            self, self.registry, self.bootstrap, self.inbound, self.liveness, self.members, self.peers
        )
        self.caller = NodeDialer(self, self.fencing, self.bootstrap, self.members)
        self.state_loss = StateLossDetector(self, self.members, self.peers)
        self.clock_offsets = factories.clock_offsets(self, self.members)
        self.proposals = MetadataProposals(config, self.peers, clock, random)
        self.min_replicas = MinReplicas(self, self.peers, self.liveness, self.proposals, self.on_mode_changed)

        # Memory and disk, which the shards share.
        self.value_cache = ValueCache()
        self.memory_guard = MemoryGuard(settings, self.limits, self.value_cache)
        self.value_cache.latency.monotonic_ns = clock.monotonic_ns
        self.prefetcher = Prefetcher(self.value_cache, self.jobs)
        self.resize_value_cache()
        self.flush_pacer = FlushPacer(settings, clock, self.value_cache, self.limits)
        self.memory_quotas: list[MemoryQuota] = []
        self.image_repairs: list[ImageRepair] = []
        self.flushers: list[Flusher] = []
        self.flush_queue = FlushQueue()
        self.log_retention = LogRetention(settings, self.disk)
        self.integrity = Integrity()
        self.duplicates = DuplicateKeys(config.tables, self._find_shard)
        self.eviction_hold = EvictionHold(
            PolicyHold(settings, config, self.proposals, self._recheck_memory),
            RecountHold(self, self.proposals, self._counted_bytes, self._recheck_memory),
        )
        self.evictors: list[Evictor] = []
        self.eviction_peers = EvictionPeers(self, self.peers)
        self.eviction = NodeEviction(
            self, self.evictors, self.memory_quotas, self.eviction_peers, self.eviction_hold, self.pause
        )

    def resize_value_cache(self) -> None:
        """Apply `value-cache-size`, after it or the node's memory capacity has changed."""
        self.memory_guard.reset()

    def allows_fast_path(self) -> bool:
        """Return whether the node's mode allows the fast path. The field `fast_path` caches the result."""
        restricts_writes = self.pause.defers_writes or self.min_replicas.refusing
        return not (self.loading or self.recorder.monitors or restricts_writes or self.is_apply_behind)

    def on_mode_changed(self) -> None:
        """Update `fast_path` after loading has ended, or a pause or a monitor has started or ended."""
        self.fast_path = self.allows_fast_path()

    def _on_pause_changed(self) -> None:
        self.on_mode_changed()
        if not self.pause.is_active:
            self.unpaused.emit()

    def _find_shard(self, group: GroupId) -> Shard | None:
        return self.shards[shard_index_of(group)].shard if shard_index_of(group) < len(self.shards) else None

    def _counted_bytes(self) -> int:
        self.memory_quotas[0].refresh_duplicates()
        return sum([quota.usage().held_bytes for quota in self.memory_quotas])

    def _recheck_memory(self) -> None:
        for shard_ctx, memory_quota in zip(self.shards, self.memory_quotas, strict=True):
            memory_quota.refresh()
            shard_ctx.visit()
