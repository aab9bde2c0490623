"""One shard of a node: its state, its components, and the events that connect them.

A node has a context for every shard of the cluster. Where it holds no replica, the context only tracks the leader and
forwards commands. Components are built bottom-up, and each calls only those built before it.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import NamedTuple

from redraft.ids import NodeId
from redraft.keyspace.keyspace import Keyspace
from redraft.node.admission.redirect import Redirect
from redraft.node.admission.session_commands import CallContext, SessionCommands
from redraft.node.base.events import Event
from redraft.node.base.state import ShardState
from redraft.node.dispatch.dispatcher import Dispatcher
from redraft.node.dispatch.forward_request import ForwardedRequest
from redraft.node.dispatch.mixed_dispatch import MixedDispatch
from redraft.node.dispatch.read_batcher import ReadBatcher
from redraft.node.dispatch.resolver import Resolver
from redraft.node.dispatch.transaction import Transactions
from redraft.node.forwarding.answer_handler import AnswerHandler
from redraft.node.forwarding.follower_dispatch import FollowerDispatch
from redraft.node.forwarding.request_handler import RequestHandler
from redraft.node.forwarding.write_batcher import WriteBatcher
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
from redraft.node.replica.flush.idle_flush import IdleFlush
from redraft.node.replica.flush.image_digests import ImageDigests
from redraft.node.replica.flush.image_repair import ImageRepair
from redraft.node.replica.flush.replica_repair import ReplicaRepair
from redraft.node.replica.flush.storage import ShardStorage
from redraft.node.replica.indexer import Indexer
from redraft.node.replica.leadership import Leadership
from redraft.node.replica.locks.table import LockTable
from redraft.node.replica.memory.eviction import Evictor
from redraft.node.replica.memory.eviction_candidates import EvictionCandidates
from redraft.node.replica.memory.key_accesses import KeyAccesses
from redraft.node.replica.memory.memory_quota import MemoryQuota
from redraft.node.replica.memory.write_quota import WriteQuota
from redraft.node.scripts.handover import Handover
from redraft.node.scripts.policy import CallPolicy
from redraft.node.scripts.runner import Scripts
from redraft.node.scripts.site import ScriptSite, ShardSite
from redraft.node.scripts.sources import ScriptSources
from redraft.node.shards.delivery import ReplyDelivery
from redraft.node.shards.ready_loop import ReadyLoop
from redraft.node.shards.replica_lifecycle import ReplicaLifecycle
from redraft.node.shards.services import Factories, NodeServices
from redraft.node.shards.timeouts import BatchTimeouts
from redraft.raft.messages import SnapshotMeta
from redraft.shard.batch import Batch
from redraft.shard.shard import AppliedPoint, Shard
from redraft.values.thresholds import Thresholds


class Stored(NamedTuple):
    """A shard's data on this node's disk."""

    loaded: tuple[Keyspace, AppliedPoint]
    """The keyspace in the image, and the log position that it reflects."""
    storage: ShardStorage


class ShardContext(ShardState):
    """The components of one shard on one node. `ShardBuilder` creates it."""

    def __init__(
        self,
        node: NodeServices[ShardContext],
        shard: Shard,
        storage: ShardStorage,
        new_context: Callable[[ShardContext], CallContext],
        factories: Factories,
    ) -> None:
        super().__init__(node, shard)
        self.needs_leader: Event[[ForwardedRequest]] = Event()
        """A request cannot be executed locally and must be forwarded to the leader."""

        # The replica.
        self.clocks = factories.clocks(node, self, node.peers, node.network.clock_offsets)
        self.locks = LockTable(shard, node.table)
        self.leadership = Leadership(
            node, self, self.locks, self.clocks, node.registry, node.peers, node.network.clock_offsets
        )
        self.watches = Watches(node, shard)
        self.proxies = ProxySessions(node, self, node.registry, node.peers)
        self.active_expiry = ActiveExpiry(node, self, self.locks, node.clients.pause, node.memory.prefetcher)
        self.prepared_keys = PreparedKeys(shard, self.watches, self.locks)
        shard.raft.apply_gate = ApplyPrefetch(node, self, node.memory.prefetcher).admit
        prefetch = SessionPrefetch(shard, node.table, node.registry, node.memory.prefetcher)
        gate = LockGate(shard, node.table, self.locks, node.registry, self.proxies)
        self.check = ExecutionCheck(self, node.table, node.slot_map)
        self.access = ShardAccess(
            shard, self.check, self.active_expiry, self.watches, self.prepared_keys, prefetch, self.locks, gate
        )
        claim_timers = ClaimTimers(node, self, self.locks, node.registry.timers, node.clients.pause, self.clocks.now_ms)
        self.blocking = Blocking(
            node, self, self.access, node.registry, node.stats.recorder, self.proxies, claim_timers
        )
        self.durability_waits = DurabilityWaits(node.registry, node.clock, shard.raft)
        image_repair = ImageRepair(self, node.storage.image_repairs, self.leadership, storage, node.storage.integrity)
        self.flusher = Flusher(
            node,
            self,
            node.storage.flush_queue,
            node.jobs,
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
        self.key_accesses = KeyAccesses(node, shard, node.peers)
        candidates = EvictionCandidates(node, shard, self.locks, self.key_accesses, node.memory.duplicates)
        self.evictor = Evictor(node, self, candidates, node.peers, self.watches)

        node.memory.value_cache.add(
            shard.keyspace, storage.read, partial(node.storage.flush_pacer.request, shard), storage.read_all
        )

        # Local execution.
        self.redirect = Redirect(node, self, node.network.members, node.peers)
        self.session_commands = SessionCommands(
            node, node.stats.recorder, node.clients.incremental, node.stats.counters, new_context(self)
        )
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
        self.resolver = Resolver(
            node,
            self,
            node.policy.admission,
            node.network.bootstrap,
            node.policy.level_wait,
            node.clients.pause,
            node.peers,
            self.redirect,
            self.memory_quota,
            self.scripts,
            node.slot_map,
            node.policy.min_replicas,
            node.report_barrier,
            node.registry.exec_undo,
        )
        self.read_batcher = ReadBatcher(node, self, self.access, node.registry, self.leadership, node.clients.slices)
        self.mixed = MixedDispatch(
            self.shard,
            node.table,
            self.access,
            node.policy.admission,
            self.memory_quota,
            self.quota,
            node.clients.slices,
        )
        self.dispatcher = Dispatcher(
            node,
            self,
            self.access,
            node.policy.admission,
            self.blocking,
            node.scripting.busy,
            self.read_batcher,
            node.registry,
            node.stats.recorder,
            node.policy.level_wait,
            self.mixed,
            node.clients.pause,
            self.quota,
            self.resolver,
            self.memory_quota,
            self.scripts,
            self.session_commands,
            node.stats.counters,
            node.clients.slices,
            self.watches,
        )
        self.exec = Transactions(
            node,
            self,
            self.access,
            node.clients.channels,
            node.registry,
            self.needs_leader,
            node.stats.recorder,
            self.quota,
            self.resolver,
            self.dispatcher,
            self.session_commands,
            self.watches,
            self.scripts,
        )

        # Execution at another node, or for another node.
        self.reads = factories.reads(
            node,
            self,
            self.clocks,
            self.read_batcher,
            node.registry,
            self.leadership,
            self.needs_leader,
            node.peers,
            self.dispatcher,
            node.slot_map,
            node.clients.slices,
            self.prepared_keys,
        )
        self.write_batcher = WriteBatcher(node, self, node.registry, self.needs_leader)
        self.forwarder = factories.forwarder(
            node,
            self,
            self.blocking,
            self.write_batcher,
            node.registry,
            self.leadership,
            node.network.liveness,
            node.peers,
            self.reads,
            self.resolver,
            self.memory_quota,
            self.dispatcher,
            node.slot_map,
            node.clients.slices,
            self.watches,
            node.inquiries,
        )
        self.answer_handler = AnswerHandler(
            node, self, self.forwarder, self.blocking, node.registry, self.exec,
            node.stats.recorder, node.peers, self.handover, node.inquiries, node.retries,
        )  # fmt: skip
        self.answer_handler.script_spans.subscribe(node.scripting.spanning.record_by_name)
        self.follower_dispatch = FollowerDispatch(
            node,
            self,
            node.policy.admission,
            self.write_batcher,
            self.forwarder,
            node.peers,
            self.reads,
            self.resolver,
            self.dispatcher,
            node.scripting.cache,
            node.clients.slices,
            self.watches,
        )
        self.request_handler = RequestHandler(
            node,
            self,
            node.policy.admission,
            self.memory_quota,
            self.blocking,
            node.registry,
            self.check,
            self.forwarder,
            self.leadership,
            node.peers,
            self.proxies,
            self.dispatcher,
            self.mixed,
            node.slot_map,
            node.clients.slices,
            self.watches,
            node.scripting.reads,
        )

        self.repair = ReplicaRepair(node, self, self.flusher, self.leadership, storage, node.storage.integrity)
        self.delivery = ReplyDelivery(node, self, self.blocking, self.proxies, self.memory_quota, self.handover)
        self._timeouts = BatchTimeouts(
            node, self, self.delivery, lambda proxy, text: node.shards[proxy.shard_index].proxies.fail(proxy, text)
        )
        self.lifecycle = ReplicaLifecycle(
            node, self, self.delivery, self.flusher, self.repair, storage, self.blocking, self.watches
        )
        self.ready_loop = ReadyLoop(
            node,
            self,
            self.clocks,
            self.leadership,
            self.delivery,
            self.lifecycle,
            self.repair,
            self.blocking,
            self.reads,
            self.forwarder,
            self.durability_waits,
            self.locks,
        )
        self.indexer = Indexer(node, shard, lambda: node.memory.guard.is_full)
        self._key_sorter = node.storage.key_sorter
        self._schedule_tick = node.scheduler.raft_tick.task(self._tick)
        self._idle_flush = IdleFlush(shard, self.flusher, node.settings, node.clock, node.registry.timers)
        self._subscribe()
        self._register(node)
        shard.admit_entry = node.disk.admit_proposal
        node.storage.flush_pacer.add(shard, self.flusher)

    def _subscribe(self) -> None:
        """Connect the events of this shard's components."""
        self.data_changed.subscribe(self._on_data_changed)
        self.flushed.subscribe(partial(self._key_sorter.add, self.shard, self.flusher))
        self.woken.subscribe(lambda _: self.active_expiry.watch())
        self.write_batcher.send_now = self.forwarder.send_now
        self.needs_leader.subscribe(self.forwarder.forward)
        self.dispatcher.permit_missing.subscribe(self.follower_dispatch.route)
        self.read_batcher.unbatched.subscribe(self.reads.execute_individually)
        self.repair.started.subscribe(self.activate, self.request_drive, self.lifecycle.watch)
        self.repair.halted.subscribe(self.reads.reroute, self.blocking.retry_reads, self._node.slots_changed.emit)
        self.locks.logged.subscribe(self._on_logged)
        leadership = self.leadership
        for part in (
            self.delivery, self.blocking, self.forwarder, self.watches, self.reads, self.durability_waits,
            self.request_handler, self.evictor, self.locks,
        ):  # fmt: skip
            leadership.lost.subscribe(part.on_leadership_lost)
        leadership.peer_deposed.subscribe(self.answer_handler.on_leader_lost, self.reads.on_lost)
        leadership.won.subscribe(self.clocks.lead, self.blocking.clear)
        leadership.became_ready.subscribe(self.memory_quota.refresh, self.active_expiry.watch)
        leadership.transferring.subscribe(partial(self.ready_loop.propose, everything=True))
        self.shard.raft.on_wake_needed = self.activate
        self.shard.speculator.quota = self.quota
        self.shard.speculator.on_indexes_changed = self.indexer.schedule
        self.scripts.follow(self.shard)

    def _on_logged(self, batch: Batch, argv: list[bytes], database: int) -> None:
        if self.watches.watchers:
            self.watches.on_batched(self._node.table.lookup_logged(argv), argv, database, batch)
        self.activate()

    def new_scripts(self, node: NodeServices[ShardContext], site: ScriptSite) -> Scripts:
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
            node.clients.channels,
            node.stats.recorder,
        )
        return Scripts(
            ScriptSources(node, self.shard, node.scripting.cache, policy), policy, node, self.shard, node.policy.access,
            node.stats.recorder, node.scripting.reads, node.clients.slices, self.watches,
        )  # fmt: skip

    def _register(self, node: NodeServices[ShardContext]) -> None:
        """Connect this shard to the node's shared components and settings."""
        node.inquiries.responders[self.shard.group] = self.request_handler.on_inquiry
        node.memory.quotas.append(self.memory_quota)
        node.storage.image_repairs.append(self.flusher.repair)
        node.storage.flushers.append(self.flusher)
        node.clients.limits.add_shard(self.shard)
        node.network.liveness.add(self.shard.group, self.shard.raft)
        node.stats.recorder.configure_shard(self)
        node.memory.evictors.append(self.evictor)
        node.feeds.events.source.attach(self)
        node.feeds.keys.source.attach(self)
        self.leadership.won.subscribe(partial(node.feeds.notifications.on_elected, self))
        self.leadership.won.subscribe(node.policy.min_replicas.refresh)
        self.leadership.changed.subscribe(partial(node.network.liveness.on_leader_changed, self.shard.group))
        node.settings.on_change("active-expire", self.active_expiry.watch)
        node.clients.unpaused.subscribe(self.active_expiry.step)  # before a resumed client can count overdue keys
        self.shard.executor.on_slow = node.stats.recorder.on_slow
        for name in Thresholds.__struct_fields__:
            node.settings.on_change(name.replace("_", "-"), self.leadership.replicate_thresholds)
        for name in ("maxmemory", "maxmemory-policy"):
            node.settings.on_change(name, self.memory_quota.refresh)
        for name in ("maxmemory-policy", "lfu-log-factor", "lfu-decay-time", "track-idle-time"):
            node.settings.on_change(name, self.evictor.candidates.apply_policy)
        self.evictor.candidates.apply_policy()

    def _on_data_changed(self) -> None:
        if self.shard.logged_bytes_since_flush >= self.flusher.recount_at_bytes:
            self.flusher.on_logged()
        self._schedule_tick()
        if self.is_ready_leader:
            self.active_expiry.watch()
        if self.shard not in self._key_sorter.changed:
            self._key_sorter.add(self.shard, self.flusher)
        if self.shard.keyspace.library.indexes:
            self.indexer.schedule()

    def refresh(self) -> None:
        """Update the cached time and quota."""
        node = self._node
        self.cache_epoch = node.cache_epoch
        if node.loading:
            return
        self._state_ms = self.clocks.now_ns(node.clock.monotonic_ns()) // 1_000_000
        if self.shard.raft.leader is not None:
            self.shard.read_clock.set_clock(self._state_ms)
        if node.settings.maxmemory:
            self.memory_quota.refresh()
        self.key_accesses.refresh()
        self._schedule_tick()

    def _tick(self) -> None:
        """Runs in the Raft tick after each use, and for as long as batches are pending."""
        self.key_accesses.report()
        self._idle_flush.on_logged()
        if self._timeouts.tick():
            self._schedule_tick()
        if self.shard.queued:  # Raft may accept them again
            self.request_drive()

    def check_components(self) -> None:
        """Assert the invariants of this shard's components."""
        for part in (
            self.shard, self.watches, self.blocking, self.write_batcher, self.read_batcher, self.forwarder,
            self.proxies, self.reads, self.durability_waits, self.evictor, self.key_accesses,
        ):  # fmt: skip
            part.check()

    def lose_link(self, peer: NodeId) -> None:
        """Handle the loss of a peer link and of this shard's messages in flight on it."""
        self.shard.raft.on_lost(peer)
        self.answer_handler.on_lost(peer)
        self.reads.on_lost(peer)

    def on_snapshot_delivered(self, peer: NodeId, meta: SnapshotMeta) -> None:
        """Tell a peer to install a snapshot that it has fully received and persisted."""
        self.shard.raft.send_snapshot(peer, meta)

    def on_snapshot_failed(self, peer: NodeId) -> None:
        """Restart replication to a peer after a failed snapshot transfer."""
        self.shard.raft.on_lost(peer)
