"""The components of a shard below its dispatcher. Each calls only those built before it."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial

from redraft.node.admission.redirect import Redirect
from redraft.node.admission.session_commands import CallContext, SessionCommands
from redraft.node.base.state import ShardState
from redraft.node.replica.access.apply_prefetch import ApplyPrefetch
from redraft.node.replica.access.blocking import Blocking
from redraft.node.replica.access.claim_timers import ClaimTimers
from redraft.node.replica.access.execution_check import ExecutionCheck
from redraft.node.replica.access.expiry import ActiveExpiry
from redraft.node.replica.access.lock_gate import LockGate
from redraft.node.replica.access.prepared_keys import PreparedKeys
from redraft.node.replica.access.proxy_sessions import ProxySessions
from redraft.node.replica.access.session_prefetch import SessionPrefetch
from redraft.node.replica.access.shard_access import ShardAccess
from redraft.node.replica.access.watches import Watches
from redraft.node.replica.durability_waits import DurabilityWaits
from redraft.node.replica.flush.flusher import Flusher
from redraft.node.replica.flush.image_digests import ImageDigests
from redraft.node.replica.flush.image_repair import ImageRepair
from redraft.node.replica.flush.storage import ShardStorage
from redraft.node.replica.leadership import Leadership
from redraft.node.replica.locks.table import LockTable
from redraft.node.replica.memory.eviction import Evictor
from redraft.node.replica.memory.eviction_candidates import EvictionCandidates
from redraft.node.replica.memory.key_accesses import KeyAccesses
from redraft.node.replica.memory.memory_quota import MemoryQuota
from redraft.node.replica.memory.write_quota import WriteQuota
from redraft.node.replica.shard_clock import ShardClock
from redraft.node.resources import NodeResources
from redraft.node.scripts.handover import Handover
from redraft.node.scripts.policy import CallPolicy
from redraft.node.scripts.runner import Scripts
from redraft.node.scripts.site import ScriptSite, ShardSite
from redraft.node.scripts.sources import ScriptSources
from redraft.shard.shard import Shard


class LocalReplica(ShardState):
    """A shard's replica and script runner. `LocalDispatch` and `ShardContext` add the rest."""

    def __init__(
        self,
        node: NodeResources[ShardState],
        shard: Shard,
        storage: ShardStorage,
        context: CallContext,
        new_clock: Callable[..., ShardClock],
    ) -> None:
        super().__init__(node, shard)
        self.clocks = new_clock(node, self)
        self.locks = LockTable(shard, node.table)
        self.leadership = Leadership(node, self, self.locks, self.clocks)
        self.watches = Watches(node, shard, self.locks.waiter_keys)
        self.proxies = ProxySessions(node, self)
        self.active_expiry = ActiveExpiry(node, self, self.locks, node.memory.prefetcher)
        self.prepared_keys = PreparedKeys(shard, self.watches, self.locks)
        shard.raft.apply_gate = ApplyPrefetch(node, self, node.memory.prefetcher).admit
        prefetch = SessionPrefetch(shard, node.table, node.registry, node.memory.prefetcher)
        gate = LockGate(shard, node.table, self.locks, node.registry, self.proxies, node.clock)
        self.check = ExecutionCheck(self, node.table, node.slot_map)
        self.access = ShardAccess(
            shard, self.check, self.active_expiry, self.watches, self.prepared_keys, prefetch, self.locks, gate
        )
        claim_timers = ClaimTimers(node, self, self.locks, self.clocks.now_ms)
        self.blocking = Blocking(node, self, self.access, self.proxies, claim_timers)
        self.durability_waits = DurabilityWaits(node.registry, node.clock, shard.raft)
        node.network.fsync_modes.began_deferring.subscribe(self.durability_waits.retry_all)  # WAITAOF needs a barrier
        image_repair = ImageRepair(self, node.storage.image_repairs, self.leadership, storage, node.storage.integrity)
        self.flusher = Flusher(
            node,
            self,
            node.storage.flush_queue,
            node.memory.prefetcher,
            storage,
            node.storage.log_retention,
            image_repair,
        )
        self.digests = ImageDigests(self.flusher, storage, node.jobs)
        self.memory_quota = MemoryQuota(
            node,
            self,
            node.memory.duplicates,
            node.memory.eviction_hold,
            node.memory.eviction_peers,
            node.memory.quotas,
        )
        self.quota = WriteQuota(node.settings, node.clients.limits, self.memory_quota, shard)
        self.key_accesses = KeyAccesses(node, shard)
        candidates = EvictionCandidates(
            node, shard, self.locks, self.key_accesses, node.memory.duplicates, node.memory.prefetcher
        )
        self.evictor = Evictor(node, self, candidates, self.watches)

        request_flush = partial(node.storage.flush_pacer.request, shard)
        node.memory.value_cache.add(shard.keyspace, storage, request_flush)

        self.redirect = Redirect(node, self)
        self.session_commands = SessionCommands(node, context)
        self.handover = Handover(self.shard, node.policy.level_wait, node.registry, node.settings, self.access)
        site = ShardSite(
            shard,
            self.clocks,
            self.memory_quota,
            node.policy.min_replicas,
            node.scripting.cache,
            node.scripting.busy,
            self.handover,
        )
        self.scripts = self.new_scripts(node, site)

    def new_scripts(self, node: NodeResources[ShardState], site: ScriptSite) -> Scripts:
        """Assemble a script runner with a Lua state of its own."""
        policy = CallPolicy(
            site,
            node.scripting.busy,
            self.handover,
            node,
            node.policy.access,
            node.policy.min_replicas,
            node.registry,
            self.session_commands,
            node.clients,
            node.stats.recorder,
        )
        return Scripts(
            ScriptSources(node, self.shard, node.scripting.cache, policy), policy, node, self.shard, node.policy.access,
            node.stats.recorder, node.scripting.reads, node.clients.slices, self.watches,
        )  # fmt: skip
