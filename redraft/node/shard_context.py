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
from redraft.node.admission.session_commands import CallContext
from redraft.node.dispatch.local_dispatch import LocalDispatch
from redraft.node.forwarding.follower_dispatch import FollowerDispatch
from redraft.node.forwarding.forwarder import Forwarder
from redraft.node.forwarding.read_index import ReadIndexReads
from redraft.node.forwarding.request_batcher import RequestBatcher
from redraft.node.forwarding.request_handler import RequestHandler
from redraft.node.peers.clock_offsets import ClockOffsets
from redraft.node.ready.delivery import ReplyDelivery
from redraft.node.ready.ready_loop import ReadyLoop
from redraft.node.ready.replica_lifecycle import ReplicaLifecycle
from redraft.node.ready.timeouts import BatchTimeouts
from redraft.node.replica.flush.idle_flush import IdleFlush
from redraft.node.replica.flush.replica_repair import ReplicaRepair
from redraft.node.replica.flush.storage import ShardStorage
from redraft.node.replica.shard_clock import ShardClock
from redraft.node.resources import NodeResources
from redraft.node.scripts.busy_script import BusyScript
from redraft.node.transport.outbox import Outbox
from redraft.raft.messages import SnapshotMeta
from redraft.shard.batch import Batch
from redraft.shard.shard import AppliedPoint, Shard
from redraft.values.thresholds import Thresholds


class Factories(NamedTuple):
    """Constructors of the components that the simulator replaces with instrumented subclasses."""

    peers: Callable[..., Outbox] = Outbox
    busy: Callable[..., BusyScript] = BusyScript
    clock_offsets: Callable[..., ClockOffsets] = ClockOffsets
    shard: Callable[..., Shard] = Shard
    clocks: Callable[..., ShardClock] = ShardClock
    reads: Callable[..., ReadIndexReads] = ReadIndexReads
    forwarder: Callable[..., Forwarder] = Forwarder


class Stored(NamedTuple):
    """A shard's data on this node's disk."""

    loaded: tuple[Keyspace, AppliedPoint]
    """The keyspace in the image, and the log position that it reflects."""
    storage: ShardStorage


class ShardContext(LocalDispatch):
    """The components of one shard on one node. `ShardBuilder` creates it."""

    def __init__(
        self,
        node: NodeResources[ShardContext],
        shard: Shard,
        storage: ShardStorage,
        new_context: Callable[[ShardContext], CallContext],
        factories: Factories,
    ) -> None:
        super().__init__(node, shard, storage, new_context(self), factories.clocks)
        self._build_dispatch(node)
        self.reads = factories.reads(node, self)
        self.request_batcher = RequestBatcher(node, self)
        self.forwarder = factories.forwarder(node, self, self.request_batcher, self.reads)
        self.follower_dispatch = FollowerDispatch(node, self, self.request_batcher, self.forwarder, self.reads)
        self.request_handler = RequestHandler(node, self, self.forwarder)

        self.repair = ReplicaRepair(node, self, self.flusher, self.leadership, storage, node.storage.integrity)
        self.delivery = ReplyDelivery(node, self)
        self._timeouts = BatchTimeouts(
            node, self, self.delivery, lambda proxy, text: node.shards[proxy.shard_index].proxies.fail(proxy, text)
        )
        self.lifecycle = ReplicaLifecycle(node, self, self.delivery, self.repair, storage)
        self.ready_loop = ReadyLoop(node, self, self.delivery, self.lifecycle, self.repair, self.reads, self.forwarder)
        self.storage = storage
        self.on_indexed_data_changed: Callable[[], None] = lambda: None
        """Called after entries are applied, while the shard has index definitions or `watches_all_data` is set."""
        self.watches_all_data = False
        self._key_sorter = node.storage.key_sorter
        self._schedule_tick = node.scheduler.raft_tick.task(self._tick)
        self._idle_flush = IdleFlush(node, shard, self.flusher)
        self._subscribe()
        self._register(node)
        shard.admit_entry = node.disk.admit_proposal
        node.storage.flush_pacer.add(shard, self.flusher)

    def _subscribe(self) -> None:
        """Connect the events of this shard's components."""
        self.data_changed.subscribe(self._on_data_changed)
        self.flushed.subscribe(partial(self._key_sorter.add, self.shard, self.flusher))
        self.woken.subscribe(lambda _: self.active_expiry.watch())
        self.request_batcher.send_now = self.forwarder.send_now
        self.access.gate.awaiting_permit = self.forwarder.held
        self.forward = self.forwarder.forward
        self.exec.forward = self.forwarder.forward
        self.dispatcher.route_as_follower = self.follower_dispatch.route
        self.read_batcher.execute_individually = self.reads.execute_individually
        self.repair.started.subscribe(self.activate, self.request_drive, self.lifecycle.watch)
        self.repair.halted.subscribe(self.reads.reroute, self.blocking.retry_reads, self._node.slots_changed.call_all)
        self.locks.logged.subscribe(self._on_logged)
        leadership = self.leadership
        for part in (
            self.delivery, self.blocking, self.forwarder, self.watches, self.reads, self.durability_waits,
            self.request_handler, self.evictor, self.locks,
        ):  # fmt: skip
            leadership.lost.subscribe(part.on_leadership_lost)
        leadership.peer_deposed.subscribe(self.forwarder.on_leader_lost, self.reads.on_lost)
        leadership.won.subscribe(self.clocks.lead, self.blocking.clear)
        leadership.became_ready.subscribe(self.memory_quota.refresh, self.active_expiry.watch)
        leadership.transferring.subscribe(partial(self.ready_loop.propose, everything=True))
        self.shard.raft.on_wake_needed = self.activate
        self.shard.speculator.quota = self.quota
        self.scripts.follow(self.shard)

    def _on_logged(self, batch: Batch, argv: list[bytes], database: int) -> None:
        if self.watches.watchers:
            self.watches.on_batched(self._node.table.lookup_logged(argv), argv, database, batch)
        self.activate()

    def _register(self, node: NodeResources[ShardContext]) -> None:
        """Connect this shard to the node's shared components and settings."""
        node.inquiries.responders[self.shard.group] = self.request_handler.on_inquiry
        node.memory.quotas.append(self.memory_quota)
        node.storage.image_repairs.append(self.flusher.repair)
        node.storage.flushers.append(self.flusher)
        node.clients.limits.add_shard(self.shard)
        node.stats.recorder.configure_shard(self)
        node.memory.evictors.append(self.evictor)
        self.leadership.won.subscribe(node.policy.min_replicas.refresh)
        self.leadership.changed.subscribe(partial(node.network.liveness.on_leader_changed, self.shard.group))
        node.settings.on_change("active-expire", self.active_expiry.watch)
        node.clients.unpaused.subscribe(self.active_expiry.step)  # before a resumed client can count overdue keys
        self.shard.executor.on_slow = node.stats.recorder.on_slow
        node.settings.on_change("databases", self.leadership.replicate_databases)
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
        if self.shard.keyspace.library.indexes or self.watches_all_data:
            self.on_indexed_data_changed()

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
            self.shard, self.watches, self.blocking, self.request_batcher, self.read_batcher, self.forwarder,
            self.proxies, self.reads, self.durability_waits, self.evictor, self.key_accesses,
        ):  # fmt: skip
            part.check()

    def lose_link(self, peer: NodeId, *, is_inbound: bool) -> None:
        """Handle the loss of a peer link and of this shard's messages in flight on it."""
        if is_inbound:
            self.request_handler.on_link_lost(peer)
        else:
            self.shard.raft.on_lost(peer)
        self.forwarder.on_lost(peer)
        self.reads.on_lost(peer)

    def on_snapshot_delivered(self, peer: NodeId, meta: SnapshotMeta) -> None:
        """Tell a peer to install a snapshot that it has fully received and persisted."""
        self.shard.raft.send_snapshot(peer, meta)

    def on_snapshot_failed(self, peer: NodeId) -> None:
        """Restart replication to a peer after a failed snapshot transfer."""
        self.shard.raft.on_lost(peer)
