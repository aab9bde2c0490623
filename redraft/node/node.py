"""The I/O-free core of a node: the phases of a tick.

On each wake-up the server calls `begin_tick`, then `ClientInput.receive` for all input. While `drive_raft` returns
something to persist, it persists that and calls `on_persisted`. Finally it calls `end_tick` and sends the pending
replies. The simulator does the same with virtual time and disks. While a persist runs in another thread the server
skips `drive_raft`, so writes accumulate into the next entry; this is how group commit works.

The node never blocks, accesses files, or reads a clock other than the injected one. Disk work is submitted as a job,
which the server runs in a thread and completes on the node's thread.

A tick visits only the shards activated by a command, a peer message or a timer, for as long as they have work. A read
that is answered immediately does not activate its shard. Other events that do not, such as a disconnect, are handled at
the latest in the shard's periodic work on a Raft tick.

Invariants (`check`): every session with ready replies is in `SessionRegistry.outgoing`; the fast path is enabled
exactly when `allows_fast_path` holds.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Mapping
from functools import partial
from random import Random
from typing import Any

from redraft.cluster.metadata_group import MetadataGroup
from redraft.commands.table import CommandTable
from redraft.common.clock import Clock
from redraft.config.settings import Settings
from redraft.ids import FIRST_SHARD_GROUP, METADATA_GROUP, SLOT_COUNT, GroupId, Index, NodeId
from redraft.keyspace.key_cursors import KeyCursors
from redraft.keyspace.ownership import Ownership
from redraft.levels import NEWEST
from redraft.node.admission.session_commands import CallContext
from redraft.node.base.events import Event
from redraft.node.base.shared_config import SharedConfig
from redraft.node.base.slot_map import shard_index_of
from redraft.node.clients.gather import Gatherer, NodeOperation, P, R
from redraft.node.clients.incremental import Steps
from redraft.node.clients.migrate_request import KeyMigrator, NoKeyMigrator
from redraft.node.clients.session import Session
from redraft.node.clients.sync_request import NoRdbExporter, RdbExporter
from redraft.node.loop.busy_input import BusyInput
from redraft.node.loop.client_input import ClientInput
from redraft.node.loop.disk_quota import DiskQuota
from redraft.node.loop.live_settings import follow_settings
from redraft.node.loop.log_repair import LogRepair
from redraft.node.loop.out_of_memory import OutOfMemory
from redraft.node.loop.peer_input import PeerInput
from redraft.node.loop.quiescence import Quiescence
from redraft.node.loop.raft_timing import RaftTiming, raft_config
from redraft.node.loop.shutdown import GracefulShutdown
from redraft.node.loop.ticker import RaftTicker
from redraft.node.loop.write_stall import WriteStall
from redraft.node.migration.manager import MigrationManager
from redraft.node.migration.payload_elision import PayloadElision
from redraft.node.migration.slot_recovery import SlotRecovery
from redraft.node.placement.auto_split import AutoSplit
from redraft.node.placement.failover import Failover
from redraft.node.placement.leader_balancer import LeaderBalancer
from redraft.node.placement.leader_transfer import LeaderTransfers
from redraft.node.placement.membership import Membership
from redraft.node.placement.reconciler import Reconciler
from redraft.node.routing.cross_shard import CrossShardRequests
from redraft.node.routing.handed_over import submit_handed_over
from redraft.node.routing.pipeline_batcher import PipelineBatcher
from redraft.node.routing.scatter_gather import ScatterGather
from redraft.node.routing.shard_router import ShardRouter
from redraft.node.routing.spanning_watches import close_sub_watchers
from redraft.node.sentinel.discovery import SentinelDiscovery
from redraft.node.shards.context import ShardContext, Stored
from redraft.node.shards.ready_loop import MultiNodePersist, Persist
from redraft.node.shards.services import Factories, NodeServices
from redraft.node.stats.shard_load import ShardLoad
from redraft.node.tracking.service import TrackingService
from redraft.node.transactions.service import TransactionService
from redraft.node.transport.clock_messages import ClockReport
from redraft.node.users.service import UserService
from redraft.node.users.startup_gate import StartupGate
from redraft.raft.config import RaftConfig
from redraft.raft.log import LogStorage
from redraft.raft.member import RaftNode
from redraft.raft.messages import NON_MEMBER, ConfState

NO_SLOTS = Ownership(())
DEFAULT_FACTORIES = Factories()
OpenShard = Callable[[GroupId, ConfState], tuple[LogStorage, Stored]]
"""Creates the log and the image of a new shard with the given initial members."""

log = logging.getLogger("redraft.node")


class Node(NodeServices[ShardContext]):
    """A node with its shards. All methods are called from one thread; `lifecycle` starts and stops it."""

    def __init__(
        self,
        settings: Settings,
        clock: Clock,
        random: Random,
        table: CommandTable,
        node_id: NodeId,
        logs: Mapping[GroupId, LogStorage],
        stored: Mapping[GroupId, Stored],
        *,
        open_shard: OpenShard,
        first_shards: int = 0,
        level: int = NEWEST,
        fixed_raft_config: RaftConfig | None = None,
        factories: Factories = DEFAULT_FACTORIES,
    ) -> None:
        """Build a node on the logs and images of its groups.

        `first_shards` is the number of shards at bootstrap, if fewer than now. `level` is the newest feature level that
        the node supports. `fixed_raft_config` overrides the Raft configuration derived from the settings.
        """
        self._open_shard = open_shard
        self._factories = factories
        self._fixed_raft_config = fixed_raft_config
        self._first_shards = first_shards or len(stored)
        self._persists_since_ns = 0
        run_id = f"{random.getrandbits(160):040x}"
        timing = fixed_raft_config or raft_config(settings, node_id, len(stored))
        config = MetadataGroup(RaftNode(timing, logs[METADATA_GROUP], Index(0), random=random), level)
        table = CommandTable(table)
        table.rename(settings.rename_command)
        super().__init__(settings, clock, random, table, config, run_id, self._first_shards, factories)

        # Routing between shards.
        self.transactions = TransactionService(self)
        self.scatter_gather = ScatterGather(self, self.registry, self.limits, self.slot_map)
        self.pipeline_batcher = PipelineBatcher(
            self, self.registry, self.limits, self.recorder, self.slot_map, self.scheduler
        )
        self.shard_router: ShardRouter | None = None
        """Routes commands by key; None while one shard owns all slots."""

        # Migration and placement.
        self.payload_elision = PayloadElision(self)
        self.migrations = MigrationManager(
            self, self.payload_elision, self.proposals, self.registry, self.peers, self.slot_map
        )
        self.slot_recovery = SlotRecovery(self, self.proposals, self.registry)
        self.auto_split = AutoSplit(self, self.proposals)
        self.reconciler = Reconciler(self, self.proposals, self.fencing, self.inbound, self.members, self.peers)
        self.membership = Membership(self, self.proposals, self.registry, self.members, self.reconciler)
        self.leader_balancer = LeaderBalancer(self, self.clock_offsets)
        self.leader_transfers = LeaderTransfers(self, self.queries, self.registry.timers, self.clock_offsets)
        self.failover = Failover(self.leader_transfers, self.registry.timers)
        self.shard_load = ShardLoad(self)

        self.sentinel = SentinelDiscovery(self, self.registry, self.channels, self.members, self.queries)

        # The event loop.
        self.raft_timing = RaftTiming(settings, config.raft)
        self.quiescence = Quiescence(
            self, self.proposals, self.registry, self.fencing, self.bootstrap, self.liveness, self.clock_offsets
        )
        self.raft_clock = RaftTicker(self, self.liveness, self.raft_tick, self.quiescence, self.skip_raft_ticks)
        self.peer_input = PeerInput(
            self,
            self.payload_elision,
            self.proposals,
            self.channels,
            self.fencing,
            self.bootstrap,
            self.inbound,
            self.liveness,
            self.state_loss,
            self.recorder,
            self.peers,
            self.quiescence,
            self.clock_offsets,
            self.transactions,
            self.eviction,
            self.queries,
        )
        self.log_repair = LogRepair(self, self.registry, self.state_loss, self.integrity)
        self.disk_quota = DiskQuota(self, self.members, self.state_loss)
        self.out_of_memory = OutOfMemory(self)
        self.write_stall = WriteStall(self)
        self.shutdown = GracefulShutdown(self, self.registry, self.transactions)

        # Set by the server.
        self.migrate_sender: KeyMigrator = NoKeyMigrator()
        """Sends keys to other servers (MIGRATE)."""
        self.rdb_sender: RdbExporter = NoRdbExporter()
        """Sends RDB files (SYNC)."""
        self.shared_config: SharedConfig | None = None
        """Applies CONFIG SET to the sibling processes of `--processes`."""

        self.shard_added: Event[[ShardContext]] = Event()
        for group in sorted(stored):
            self.add_shard(group, logs[group], stored[group], timing)
        table.allow(config.table.level)
        self.gatherer = Gatherer(self, self.registry, self.queries)
        self.tracking = TrackingService(self)
        self.input = ClientInput(
            self,
            self.registry,
            self.inbound,
            self.limits,
            self.scheduler,
            self.statistics,
            self.shards[0],
            self.tracking.gate,
        )
        self.busy_input = BusyInput(self, self.busy, self.registry, self.shards[0])
        self.receive = self.input.receive
        self.user_service = UserService(self)
        self.startup_gate = StartupGate(self, self.registry, self.access, self.members, self.receive)
        if len(self.shards) > 1:
            self._enable_routing()
        self._subscribe()
        follow_settings(self, self.quiescence)

    def _subscribe(self) -> None:
        """Connect the events of the node's components."""
        self.slots_changed.subscribe(self.refresh_routing)
        self.entries_applied.subscribe(self.membership.step, self.out_of_memory.on_entries_applied, self.eviction.step)
        self.recorder.was_reset.subscribe(self.eviction.reset_statistics)
        self.group_waking.subscribe(self.raft_clock.wake)
        self.link_lost.subscribe(self.queries.on_link_lost)
        self.proposals.applied.subscribe(
            self.eviction_hold.refresh, self.membership.on_metadata_changed, self.level_wait.resume
        )
        self.inbound.opened.subscribe(self.clock_offsets.forget, self.quiescence.on_link_opened)
        self.inbound.lost.subscribe(self.peer_input.on_peer_lost, self.fencing.on_lost, self.eviction_peers.forget)
        self.link_opened.subscribe(self.peer_sync.on_link_opened)
        self.link_lost.subscribe(self.peer_sync.on_link_lost)
        self.inbound.opened.subscribe(self.peer_sync.on_inbound_opened)
        self.proposals.applied.subscribe(self.peer_sync.on_metadata_changed, self.min_replicas.hold.refresh)
        self.inbound.frame_received.subscribe(self.peer_input.receive_frame)
        self.inbound.bytes_received.subscribe(self.quiescence.on_bytes)
        self.inbound.accepted.subscribe(self.statistics.record_peer_connection)
        self.link_lost.subscribe(self.sibling_monitors.drop_subscriber)
        self.scheduler.chunk_ready.subscribe(self.input.parse)
        self.link_opened.subscribe(self.sentinel.on_link_opened)
        self.registry.resumed.subscribe(self.input.resume)
        self.registry.unwatching.subscribe(self.unwatch)
        self.registry.session_closed.subscribe(
            self._forget_session,
            self.recorder.remove_monitor,
            self.scheduler.forget,
            self.channels.forget,
            self.pipeline_batcher.forget,
        )
        self.config.raft.on_wake_needed = self.quiescence.config.activate

    # Shards.

    def add_shard(self, group: GroupId, group_log: LogStorage, stored: Stored, timing: RaftConfig) -> ShardContext:
        """Add the next shard, at startup or at run time."""
        keyspace, applied = stored.loaded
        first_ownership = NO_SLOTS if shard_index_of(group) >= self._first_shards else None
        if keyspace.ownership is None:
            keyspace.ownership = first_ownership
        raft = RaftNode(timing, group_log, applied.index, applied.conf, self.random)
        shard = self._factories.shard(group, raft, keyspace, applied, self.table, self.clock.monotonic_ns, self.random)
        shard.first_ownership = first_ownership
        shard.executor.read_context.redis_version = self.redis_version
        shard.executor.read_context.extends_replies = self.extends_replies
        shard.executor.read_context.has_redis_8_formats = self.has_redis_8_formats
        shard.executor.read_context.key_cursors = KeyCursors(self.random, self._scans_in_key_order)
        shard_ctx = ShardContext(self, shard, stored.storage, partial(SessionContext, self), self._factories)
        self.shards.append(shard_ctx)
        self.awake.append(shard_ctx)
        self.raft_timing.add(raft)
        self.leader_transfers.add_shard(shard_ctx)
        self.transactions.add_shard(shard_ctx)
        shard_ctx.watches.sub_watches_ended.subscribe(partial(close_sub_watchers, self.registry))
        shard_ctx.woken.subscribe(partial(self.quiescence.wake, shard_ctx))
        shard_ctx.scripts.policy.allows_admin = self.shards[0].scripts.policy.allows_admin
        self._confine_scripts(shard_ctx)
        shard_ctx.activate()
        self.shard_added.emit(shard_ctx)
        return shard_ctx

    def grow(self) -> None:
        """Create and start the next shard, if the cluster metadata lists one that this node lacks."""
        group = GroupId(FIRST_SHARD_GROUP + len(self.shards))
        if group not in self.config.table.shards:
            return
        timing = self._fixed_raft_config or raft_config(self.settings, self.id, len(self.shards) + 1)
        shard_ctx = self.add_shard(group, *self._open_shard(group, _first_conf(self.config, group)), timing)
        log.info("shard %d created", group)
        self.raft_timing.refresh()
        self.state_loss.begin_group(group, shard_ctx.shard.raft)
        self.peer_input.apply_leader_hint(shard_ctx)
        if shard_ctx.shard.raft.is_alone:
            shard_ctx.shard.raft.campaign()
        self.refresh_routing()

    def refresh_routing(self) -> None:
        """Update the routing after the cluster metadata or a local shard's slots have changed."""
        ownership = self.shards[0].shard.keyspace.ownership
        has_lost_slots = ownership is not None and ownership.slots != ((0, SLOT_COUNT - 1),)
        if self.shard_router is None and (
            len(self.config.table.shards) > 1 or has_lost_slots
        ):  # the metadata may be stale
            self._enable_routing()
        self.event_feed.refresh()
        self.key_feed.refresh()
        if self.slot_map.refresh() and self.shard_router is not None:
            self.shard_router.reroute_waiting()

    def _enable_routing(self) -> None:
        """Route commands by key from now on. Commands for a shard that is not created yet wait for it."""
        self.shard_router = ShardRouter(
            self,
            self.shards[0].admission,
            self.registry,
            self.pipeline_batcher,
            self.script_cache,
            self.slot_map,
            self.scatter_gather,
            self.scheduler,
            CrossShardRequests(self, self.transactions),
        )
        self.input.route = self.shard_router.route
        for shard_ctx in self.shards:
            self._confine_scripts(shard_ctx)

    def _confine_scripts(self, shard_ctx: ShardContext) -> None:
        if self.shard_router is not None:
            shard_ctx.scripts.policy.check_keys = partial(self.shard_router.check_keys, shard_ctx.shard_index)
            shard_ctx.handover.submit = partial(submit_handed_over, self, self.transactions)

    def _scans_in_key_order(self) -> bool:
        return self.settings.scan_order == "key" and not self.is_sharded()

    def drop_idle_shards(self) -> None:
        """Remove idle shards from `visited`."""
        visited = self.visited
        self.visited = []
        for shard_ctx in visited:
            shard_ctx.is_visited = shard_ctx.is_activated or shard_ctx.ready_loop.is_busy()
            shard_ctx.is_activated = False
            if shard_ctx.is_visited:
                self.visited.append(shard_ctx)

    def congested(self) -> bool:
        """Whether to stop reading from clients because too many proposals are uncommitted."""
        for shard_ctx in self.visited:
            if shard_ctx.shard.congested:
                return not self.loading
        return False

    def flush(self, on_done: Callable[[str | None], None] | None = None) -> None:
        """Write all shards' memtables into their images, then call `on_done` with None or the first failure."""
        failures: list[str | None] = []
        shards = len(self.shards)

        def on_shard_done(failure: str | None = None) -> None:
            failures.append(failure)
            if len(failures) == shards and on_done is not None:
                on_done(next(filter(None, failures), None))

        for shard_ctx in self.shards:
            shard_ctx.activate()
            shard_ctx.flusher.request(on_shard_done, on_shard_done)

    def clock_word(self) -> ClockReport:
        """Return this node's clock readings for a frame, with the replicated time of each awake shard."""
        now_ns = self.clock.monotonic_ns()
        return self.shards[0].clocks.report([shard_ctx.clocks.shard_report(now_ns) for shard_ctx in self.awake[1:]])

    # Sessions.

    def unwatch(self, session: Session) -> None:
        """End a session's watches, here and at the leader."""
        shard_ctx = self.shards[session.shard_index]
        if session.watches_remotely:
            shard_ctx.forwarder.close_proxy(session)
        shard_ctx.watches.unwatch(session)

    def _forget_session(self, session: Session) -> None:
        """Release a closed session's state, visiting only the shards that can have any."""
        self.shards[session.shard_index].watches.unwatch(session)
        for shard_index in session.forwarded_shards:
            self.shards[shard_index].forwarder.close_proxy(session)

    def open_session(self, address: str, local_address: str, *, unix: bool = False) -> Session:
        """Create the session for a new client connection."""
        self.statistics.connections_received += 1
        session = self.registry.open(address, local_address, unix=unix)
        self.access.log_out(session)
        return session

    # Ticks.

    def begin_tick(self) -> None:
        """Refresh the cached times, fire timers and resume deferred work."""
        self.limits.replies.reset()
        self.raft_clock.wake()
        self.now_ms = self.clock.now_ms()
        now_ns = self.clock.monotonic_ns()
        first = self.shards[0]
        steady_ms, state_ms = self.steady_ms, first.state_ms
        self.steady_ms = now_ns // 1_000_000
        if not self.loading:
            first.update_time(now_ns)
            has_time_passed = steady_ms != self.steady_ms or state_ms != first.state_ms
            if not first.is_activated and (has_time_passed or first.shard.raft.has_ready()):
                first.visit()
            if self.visited:
                self.drop_idle_shards()
                for shard_ctx in self.visited:
                    if shard_ctx is not first:
                        shard_ctx.update_time(now_ns)
        if (due_ns := self.registry.timers.next_ns()) is not None and due_ns <= now_ns:
            for shard_ctx in self.awake:
                shard_ctx.visit()
            self.registry.timers.fire(now_ns)
        if not self.loading:
            for shard_ctx in self.visited:
                shard_ctx.ready_loop.begin_tick()
            self.eviction.step(begins_tick=True)
        if self.prefetcher.ready:
            self.prefetcher.notify()
        if self.scheduler.preempted:
            self.scheduler.run_preempted()

    def drive_raft(self, *, entries_first: bool = False) -> list[Persist]:
        """Propose batched writes and apply committed entries. Returns the Readies to persist next.

        Call again after `on_persisted` until the result is empty. With `entries_first`, followers persist new entries
        before applying committed ones.
        """
        if self.registry.woken:
            self.registry.wake()
        self._dispatch_queued()
        if self.is_repairing_log:
            if not self.log_repair.may_end():
                self.send_urgent()
                return []
            self.on_persisted(self.log_repair.end())
        persists = self._drive_groups(entries_first=entries_first)
        if not persists and self.transactions.is_active:  # act on the entries just applied within the same tick
            self.transactions.step()
            persists = self._drive_groups(entries_first=entries_first)
        return persists

    def _drive_groups(self, *, entries_first: bool) -> list[Persist]:
        persists = []
        if self.config.raft.has_ready() and (ready := self.proposals.drive_raft()) is not None:
            persists.append(Persist(self.config.group, self.config.raft, ready))
        for shard_ctx in self.visited:
            if (ready := shard_ctx.ready_loop.drive_raft(entries_first=entries_first)) is not None:
                kind = MultiNodePersist if len(self.config.table.nodes) > 1 else Persist
                persists.append(kind(shard_ctx.shard.group, shard_ctx.shard.raft, ready))
        if persists:
            self._persists_since_ns = self.clock.monotonic_ns()
        return persists

    def _dispatch_queued(self) -> None:
        """Dispatch pipeline batches, execute batched reads, and forward batched writes and held requests."""
        if self.transactions.is_active and not self.loading:
            self.transactions.step()
        if self.pipeline_batcher.queued:
            self.pipeline_batcher.begin()
        for shard_ctx in self.visited:
            if shard_ctx.read_batcher.queued:
                shard_ctx.read_batcher.execute()
            if shard_ctx.write_batcher.queued:
                shard_ctx.write_batcher.send(shard_ctx.forwarder.send_now)
            if shard_ctx.forwarder.held:
                shard_ctx.forwarder.step()

    def on_persisted(self, persists: list[Persist]) -> None:
        """Report the Readies from `drive_raft` as durable. During a log repair they are held until it ends."""
        if self.is_repairing_log:
            self.log_repair.hold(persists)
            return
        for group, raft, ready in persists:
            if ready.messages:
                self.peers.send_raft(group, ready.messages)
            raft.advance(ready)
            if group != self.config.group:
                shard_ctx = self.shards[group - FIRST_SHARD_GROUP]
                shard_ctx.visit()
                shard_ctx.ready_loop.has_advanced = True

    def send_urgent(self) -> None:
        """Send the Raft messages that need not wait for the current persist. If the disk hangs, sending stops, so that
        peers treat the node as failed."""
        since_ns = max(self._persists_since_ns, self.log_repair.began_ns)
        if self.clock.monotonic_ns() - since_ns >= self.settings.node_stall_timeout * 1_000_000:
            return
        self.peers.send_raft(self.config.group, self.config.raft.take_urgent())
        for shard_ctx in self.awake:
            self.peers.send_raft(shard_ctx.shard.group, shard_ctx.shard.raft.take_urgent())

    def end_tick(self, *, idle: bool = False) -> None:
        """Run this tick's background work. `idle` means that there was no input."""
        self._advance_internal_sessions()
        if self.registry.fanout:
            self.registry.advance_fanout()
        if self.incremental.unfinished:
            self.incremental.step()
        if self.loading:
            return
        if self.value_cache.changed or self.value_cache.has_work():
            self.value_cache.trim()
        if not self.disk.is_ample:
            self.disk_quota.step()
        self.write_stall.step()
        for shard_ctx in self.visited:
            shard_ctx.ready_loop.end_tick(idle=idle)
        if self.prefetcher.queued:
            self.prefetcher.start()

    def _advance_internal_sessions(self) -> None:
        """Advance the work that waits on internal sessions: multi-shard commands and migrations."""
        if self.scatter_gather.in_flight:
            self.scatter_gather.answer_finished()
        if self.shard_router is not None:
            if self.pipeline_batcher.in_flight:
                self.pipeline_batcher.answer_finished()
            self.migrations.step()

    def has_deferred_work(self) -> bool:
        """Whether work is left for the next tick: unfinished commands, published messages, or keys to move."""
        left = (
            self.registry.woken
            or self.registry.fanout
            or self.eviction.is_behind
            or self.scheduler.preempted
            or self.user_service.requests.collecting
            or self.incremental.unfinished
            or self.pipeline_batcher.queued
            or self.prefetcher.has_work()
            or (self.transactions.is_active and self.transactions.has_work())
        )
        return bool(left) or self.migrations.has_deferred_work or self.value_cache.has_work()

    def has_writes(self) -> bool:
        """Whether any writes are ready to be proposed."""
        if self.loading or self.is_repairing_log:
            return False
        if self.transactions.is_active and self.transactions.coordinator.can_start():
            return True
        for shard_ctx in self.visited:
            if shard_ctx.shard.may_propose():
                return True
        return self.pipeline_batcher.has_writes

    def wants_tick(self) -> bool:
        """Whether another tick should follow at once."""
        if self.is_repairing_log and not self.log_repair.may_end():
            return self.has_deferred_work() or True in [shard_ctx.flusher.active() for shard_ctx in self.visited]
        if not self.loading:
            for shard_ctx in self.visited:
                if shard_ctx.ready_loop.wants_tick():
                    return True
            if self.proposals.pending() and self.config.raft.has_ready():
                return True  # a session that resumed late in the tick has proposed a metadata change
        return self.has_deferred_work()

    def raft_tick(self) -> None:
        """Advance the Raft clocks and run periodic work."""
        if not self.loading:
            now_ms = self.monotonic_ms()
            if self.quiescence.tick():
                self.awake = [
                    shard_ctx for shard_ctx in self.awake if not (shard_ctx.shard_index and shard_ctx.is_quiesced)
                ]
            self.quiescence.wake_needed()
            self.clock_offsets.tick()
            self.ticked = self.quiescence.select_for_maintenance(self.awake)
            for shard_ctx in self.ticked:
                shard_ctx.visit()
                shard_ctx.clocks.tick()
                shard_ctx.leadership.check_wall_clock()
            if not self.bootstrap.in_progress:
                self.config.raft.tick(now_ms)
                for shard_ctx in self.awake:
                    shard_ctx.tick_group(now_ms)
            self.grow()
            for part in (self.proposals, self.membership, self.leader_balancer, self.slot_recovery, self.auto_split):
                part.tick()
            if self.shard_router is not None:
                self.shard_router.held.tick()
                self.migrations.tick()
            self.out_of_memory.tick()
            self.write_stall.tick()
            self.min_replicas.refresh()
            for follower in (self.fencing, self.state_loss, self.disk_quota, self.liveness):
                follower.tick()
            self.sentinel.tick()
            self.raft_timing.tick(self.awake)
            self.value_cache.tick()
            self.prefetcher.tick()
            self.shard_load.tick()
            self.event_feed.tick()
            self.key_feed.tick()
            for shard_ctx in self.ticked:
                shard_ctx.on_raft_tick()
            self.eviction.tick()

    def skip_raft_ticks(self, ticks: int) -> None:
        """Count Raft ticks that were skipped while idle (`ticker`)."""
        self.quiescence.skip_ticks(ticks)
        self.fencing.skip_ticks(ticks)
        for raft in (self.config.raft, *(shard_ctx.shard.raft for shard_ctx in self.awake)):
            raft.skip_ticks(ticks)

    def take_frames(self) -> list[tuple[NodeId, bytes]]:
        """Return this tick's outgoing frames, one per peer."""
        if not self.loading:
            if self.registry.woken:
                self.registry.wake()
            self._dispatch_queued()
            for shard_ctx in self.visited:
                if shard_ctx.reads.queued:
                    shard_ctx.reads.request_index()
            self._advance_internal_sessions()
            if self.registry.proxies:  # even without links: only client sessions may remain in the outgoing set
                self.registry.answer_proxies()
            if self.tracking.clients:
                self.tracking.end_tick()
        return self.peers.take_frames(self.clock_word) if self.peers.has_links() else []

    def on_link_opened(self, peer: NodeId) -> None:
        """Handle a new outbound link to a peer."""
        self.peers.open(peer, self.clock.now_ms())
        self.quiescence.on_link_opened(peer)
        self.reconciler.on_link_opened(peer)
        self.eviction_peers.on_link_opened(peer)
        self.state_loss.on_link_opened(peer)
        self.recorder.remote_slowlog.send_threshold([peer])
        if not self.loading:
            for shard_ctx in self.shards:
                shard_ctx.request_handler.on_link_opened(peer)
                shard_ctx.forwarder.step()
        self.link_opened.emit(peer)

    def on_link_lost(self, peer: NodeId) -> None:
        """Handle the loss of an outbound link and of the messages in flight on it."""
        self.peers.close(peer)
        self.quiescence.on_link_lost(peer)
        if not self.loading:
            self.config.raft.on_lost(peer)
            self.transactions.on_link_lost(peer)
            for shard_ctx in self.shards:
                shard_ctx.lose_link(peer)
        self.link_lost.emit(peer)

    def check(self) -> None:
        """Assert the invariants."""
        self.registry.check()
        self.channels.check()
        self.tracking.check()
        self.incremental.check()
        assert self.fast_path == self.allows_fast_path()
        if not self.loading:
            for part in (
                self.config,
                self.scheduler,
                self.state_loss,
                self.slot_map,
                self.scatter_gather,
                self.pipeline_batcher,
                self.transactions,
                self.quiescence,
            ):
                part.check()
            for shard_ctx in self.shards:
                shard_ctx.check_components()


class SessionContext(CallContext):
    """The first argument of a session command's handler: the caller, the node, and the shard that runs the command."""

    def __init__(self, node: Node, shard_ctx: ShardContext) -> None:
        super().__init__()
        self.node = node
        self.shard_ctx = shard_ctx

    def answer(self, steps: Steps) -> Any:
        """Run `steps` and return the reply, or NO_REPLY if they continue in later ticks."""
        return self.node.incremental.answer(self.session, steps, whole=self.in_transaction)

    def gather(
        self,
        operation: NodeOperation[R, P],
        request: R,
        merge: Callable[[list[P]], Any],
        nodes: list[NodeId] | None = None,
    ) -> Any:
        """Run an operation here and on `nodes`, by default the other processes of the caller's server, and return the
        merged reply or a placeholder for it (`clients.gather`). An internal session gets only this node's part."""
        node, session = self.node, self.session
        others = [] if session.is_internal else node.siblings.of(session) if nodes is None else nodes
        return node.gatherer.gather(session, operation, request, merge, others, may_block=not self.in_transaction)


def _first_conf(config: MetadataGroup, group: GroupId) -> ConfState:
    """Return the initial members of a shard added after bootstrap: those that the metadata named at that time, whoever
    has joined or left since. The only remaining node of a cluster starts the shard alone."""
    if [*config.table.nodes] == [config.raft.id]:
        return ConfState(voters=(config.raft.id,))
    first = next(table for table in config.tables if group in table.shards)
    voters = first.shards[group].replicas
    return ConfState(voters=voters) if config.raft.id in voters or not first.copies else NON_MEMBER
