"""Assembles `Node.memory`."""

from __future__ import annotations

from redraft.ids import GroupId
from redraft.keyspace.cache.value_cache import ValueCache
from redraft.node.base.events import Event
from redraft.node.base.jobs import Jobs
from redraft.node.base.slot_map import shard_index_of
from redraft.node.base.state import NodeState, ShardState
from redraft.node.clients.components import ClientComponents
from redraft.node.peers.metadata_proposals import MetadataProposals
from redraft.node.replica.access.prefetcher import Prefetcher
from redraft.node.replica.memory.duplicate_keys import DuplicateKeys
from redraft.node.replica.memory.eviction import Evictor
from redraft.node.replica.memory.eviction_hold import EvictionHold, PolicyHold
from redraft.node.replica.memory.eviction_peers import EvictionPeers
from redraft.node.replica.memory.memory_guard import MemoryGuard
from redraft.node.replica.memory.memory_quota import MemoryQuota
from redraft.node.replica.memory.node_eviction import NodeEviction
from redraft.node.replica.memory.recount_hold import RecountHold
from redraft.node.transport.outbox import Outbox
from redraft.shard.shard import Shard


class MemoryComponents:
    """The memory that all shards share: the value cache, `maxmemory` and eviction. Lists are in shard order."""

    def __init__(
        self,
        node: NodeState[ShardState],
        jobs: Jobs,
        peers: Outbox,
        proposals: MetadataProposals,
        clients: ClientComponents,
    ) -> None:
        self._shards = node.shards
        self.value_cache = ValueCache()
        self._scheduler = scheduler = node.scheduler
        cache = self.value_cache
        cache.request_trim = cache.pages.on_grown = scheduler.background.task(self._trim, cache.needs_trim)
        self._schedule_packing = cache.request_tick = scheduler.deferrable_tick.task(self._pack)
        self.filling: Event[[]] = Event()
        """The cache was trimmed while at least half of its budget is in use."""
        self.value_cache.latency.monotonic_ns = node.clock.monotonic_ns
        self.guard = MemoryGuard(
            node.settings, clients.limits, self.value_cache, node.table, lambda: node.config.metadata.level
        )
        self.prefetcher = Prefetcher(self.value_cache, jobs, scheduler)
        self.guard.reset()
        self.quotas: list[MemoryQuota] = []
        self.duplicates = DuplicateKeys(node.config.versions, self._find_shard)
        self.eviction_hold = EvictionHold(
            PolicyHold(node.settings, node.config, proposals, self._refresh_quotas),
            RecountHold(node, proposals, self._counted_bytes, self._refresh_quotas),
        )
        self.evictors: list[Evictor] = []
        self.eviction_peers = EvictionPeers(node, peers)
        self.eviction = NodeEviction(
            node, self.evictors, self.quotas, self.eviction_peers, self.eviction_hold, clients.pause
        )
        clients.unpaused.subscribe(self.eviction.schedule)

    def _trim(self) -> None:
        self.value_cache.trim()
        self._schedule_packing()
        if self.value_cache.recency is not None:
            self.filling.emit()

    def _pack(self) -> None:
        if self.value_cache.tick():
            self._schedule_packing()
        if self.value_cache.needs_ticks():
            self._scheduler.request_raft_tick()

    def _find_shard(self, group: GroupId) -> Shard | None:
        return self._shards[shard_index_of(group)].shard if shard_index_of(group) < len(self._shards) else None

    def _counted_bytes(self) -> int:
        self.quotas[0].refresh_duplicates()
        return sum([quota.usage().held_bytes for quota in self.quotas])

    def _refresh_quotas(self) -> None:
        for quota in self.quotas:
            quota.refresh()
        if self.quotas:
            self.eviction.schedule()
