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
from redraft.ids import FIRST_SHARD_GROUP, METADATA_GROUP, GroupId, Index, NodeId
from redraft.levels import NEWEST
from redraft.node.admission.session_commands import CallContext
from redraft.node.base.events import Event
from redraft.node.clients.gather import NodeOperation, P, R
from redraft.node.clients.incremental import Steps
from redraft.node.clients.session import Session
from redraft.node.gateway.components import GatewayComponents
from redraft.node.latency.observer import StageObserver
from redraft.node.loop.busy_input import BusyInput
from redraft.node.loop.client_input import ClientInput
from redraft.node.loop.guards import GuardComponents
from redraft.node.loop.live_settings import follow_settings
from redraft.node.loop.peer_input import PeerInput
from redraft.node.loop.raft_timing import raft_config
from redraft.node.loop.server_hooks import ServerHooks
from redraft.node.loop.shutdown import GracefulShutdown
from redraft.node.loop.timing import TimingComponents
from redraft.node.migration.components import MigrationComponents
from redraft.node.placement.components import PlacementComponents
from redraft.node.routing.components import RoutingComponents
from redraft.node.routing.spanning_watches import close_sub_watchers
from redraft.node.sentinel.discovery import SentinelDiscovery
from redraft.node.shards.builder import OpenShard, ShardBuilder
from redraft.node.shards.context import ShardContext, Stored
from redraft.node.shards.ready_loop import Persist
from redraft.node.shards.services import Factories, NodeServices
from redraft.node.tracking.service import TrackingService
from redraft.node.transactions.service import TransactionService
from redraft.node.transport.clock_messages import ClockReport
from redraft.node.users.service import UserService
from redraft.node.users.startup_gate import StartupGate
from redraft.raft.config import RaftConfig
from redraft.raft.log import LogStorage
from redraft.raft.member import RaftNode

DEFAULT_FACTORIES = Factories()

log = logging.getLogger("redraft.node")


class Node(NodeServices[ShardContext]):
    """A node's shards and groups of components, and the order in which a tick drives them.

    All methods are called from one thread; `lifecycle` starts and stops the node.
    """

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
        self._fixed_raft_config = fixed_raft_config
        first_shards = first_shards or len(stored)
        self._is_persisting = False
        run_id = f"{random.getrandbits(160):040x}"
        timing = fixed_raft_config or raft_config(settings, node_id, len(stored))
        config = MetadataGroup(RaftNode(timing, logs[METADATA_GROUP], Index(0), random=random), level)
        table = CommandTable(table)
        table.rename(settings.rename_command)
        super().__init__(settings, clock, random, table, config, run_id, first_shards, factories)

        self.transactions = TransactionService(self)
        self.routing = RoutingComponents(self, self.transactions)
        self.migration = MigrationComponents(self)
        self.placement = PlacementComponents(self, self.registry, self.peers, self.network)
        self.sentinel = SentinelDiscovery(
            self, self.registry, self.clients.channels, self.network.members, self.network.queries
        )
        self.timing = TimingComponents(self, self.registry, self.network, self.raft_tick)
        self.gateways = GatewayComponents(self)
        self.peer_input = PeerInput(
            self, self.migration.payload_elision, self.timing.quiescence, self.transactions, self.gateways.messages
        )
        self.guards = GuardComponents(self)
        self.shutdown = GracefulShutdown(self, self.registry, self.transactions)
        self.server = ServerHooks()
        self._tracer = self.stats.requests
        self._stages = StageObserver(self, self.transactions.coordinator)

        self._builder = ShardBuilder(self, open_shard, first_shards, partial(SessionContext, self), factories)
        self.shard_added: Event[[ShardContext]] = Event()
        for group in sorted(stored):
            self._add_shard(self._builder.build(group, logs[group], stored[group], timing))
        table.allow(config.metadata.level)
        self.refresh_entry_level()
        self.settings.on_change("redis-version", self.refresh_entry_level)

        self.tracking = TrackingService(self)
        self.input = ClientInput(self, self.tracking.gate)
        self.busy_input = BusyInput(self)
        self.receive = self.input.receive
        self.user_service = UserService(self)
        self.startup_gate = StartupGate(self, self.registry, self.policy.access, self.network.members, self.receive)
        self.routing.enabled.subscribe(self.input.route_through)
        if len(self.shards) > 1:
            self.routing.enable()
        self._subscribe()
        follow_settings(self, self.timing.quiescence)

    def _subscribe(self) -> None:
        """Connect the groups' events. Subscribers are called in this order."""
        inbound, proposals, peer_sync = self.network.inbound, self.network.proposals, self.network.peer_sync
        self.gateways.links.opened.subscribe(self.on_link_opened)
        self.gateways.links.lost.subscribe(self.on_link_lost)
        self.slots_changed.subscribe(self.routing.refresh)
        self.entries_applied.subscribe(
            self.placement.membership.step, self.guards.out_of_memory.on_entries_applied, self.memory.eviction.step
        )
        self.stats.recorder.was_reset.subscribe(self.memory.eviction.reset_statistics)
        self.link_lost.subscribe(self.network.queries.on_link_lost)
        proposals.applied.subscribe(
            self.memory.eviction_hold.refresh,
            self.placement.membership.on_metadata_changed,
            self.policy.level_wait.resume,
        )
        inbound.opened.subscribe(self.network.clock_offsets.forget, self.timing.quiescence.on_link_opened)
        inbound.lost.subscribe(
            self.peer_input.on_peer_lost, self.network.fencing.on_lost, self.memory.eviction_peers.forget
        )
        self.link_opened.subscribe(peer_sync.on_link_opened)
        self.link_lost.subscribe(peer_sync.on_link_lost)
        inbound.opened.subscribe(peer_sync.on_inbound_opened)
        proposals.applied.subscribe(peer_sync.on_metadata_changed, self.policy.min_replicas.hold.refresh)
        inbound.frame_received.subscribe(self.peer_input.receive_frame)
        inbound.bytes_received.subscribe(self.timing.quiescence.on_bytes)
        inbound.accepted.subscribe(self.stats.counters.record_peer_connection)
        self.link_lost.subscribe(self.stats.sibling_monitors.drop_subscriber)
        self.clients.slices.chunk_ready.subscribe(self.input.parse)
        self.link_opened.subscribe(self.sentinel.on_link_opened)
        self.shutdown.finished.subscribe(self.tracking.barrier.stop)
        self.shard_added.subscribe(self.tracking.add_shard)
        self.registry.resumed.subscribe(self.input.resume)
        self.registry.unwatching.subscribe(self.unwatch)
        self.registry.session_closed.subscribe(
            self._forget_session,
            self.stats.recorder.remove_monitor,
            self.clients.slices.forget,
            self.clients.channels.forget,
            self.routing.pipeline_batcher.forget,
        )

    # Shards.

    def _add_shard(self, shard_ctx: ShardContext) -> None:
        """Add the next shard, at startup or at run time."""
        self.shards.append(shard_ctx)
        self.awake.append(shard_ctx)
        self.timing.timeouts.add(shard_ctx.shard.raft)
        self.placement.leader_transfers.add_shard(shard_ctx)
        self.transactions.add_shard(shard_ctx)
        shard_ctx.watches.sub_watches_ended.subscribe(partial(close_sub_watchers, self.registry))
        shard_ctx.woken.subscribe(partial(self.timing.quiescence.wake, shard_ctx))
        shard_ctx.scripts.policy.allows_admin = self.shards[0].scripts.policy.allows_admin
        self.routing.confine_scripts(shard_ctx)
        shard_ctx.dispatcher.misrouted.subscribe(partial(self.routing.reroute, shard_ctx))
        shard_ctx.activate()
        self.shard_added.emit(shard_ctx)

    def _grow(self) -> None:
        """Create and start the next shard, if the cluster metadata lists one that this node lacks."""
        group = GroupId(FIRST_SHARD_GROUP + len(self.shards))
        if group not in self.config.metadata.shards:
            return
        timing = self._fixed_raft_config or raft_config(self.settings, self.id, len(self.shards) + 1)
        shard_ctx = self._builder.create(group, timing)
        self._add_shard(shard_ctx)
        log.info("shard %d created", group)
        self.timing.timeouts.refresh()
        self.network.state_loss.begin_group(group, shard_ctx.shard.raft)
        self.peer_input.apply_leader_hint(shard_ctx)
        if shard_ctx.shard.raft.is_alone:
            shard_ctx.shard.raft.campaign()
        self.routing.refresh()

    def drop_idle_shards(self) -> None:
        """Remove idle shards from `visited`."""
        visited = self.visited
        self.visited = []
        for shard_ctx in visited:
            shard_ctx.is_visited = shard_ctx.is_activated or shard_ctx.upkeep.is_busy()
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

    def clock_report(self) -> ClockReport:
        """Return this node's clock readings for a frame, with the replicated time of each awake shard."""
        now_ns = self.clock.monotonic_ns()
        return self.shards[0].clocks.report([shard_ctx.clocks.shard_report(now_ns) for shard_ctx in self.awake[1:]])

    # Sessions.

    def unwatch(self, session: Session) -> None:
        """End a session's watches, here and at the leader."""
        shard_ctx = self.shards[session.shard_index]
        if session.watch.is_remote:
            shard_ctx.forwarder.close_proxy(session)
        shard_ctx.watches.unwatch(session)

    def _forget_session(self, session: Session) -> None:
        """Release a closed session's state, visiting only the shards that can have any."""
        self.shards[session.shard_index].watches.unwatch(session)
        for shard_index in session.forwarding.shards:
            self.shards[shard_index].forwarder.close_proxy(session)

    def open_session(self, address: str, local_address: str, *, unix: bool = False) -> Session:
        """Create the session for a new client connection."""
        self.stats.counters.connections_received += 1
        session = self.registry.open(address, local_address, unix=unix)
        self.policy.access.log_out(session)
        return session

    # Ticks.

    def begin_tick(self) -> None:
        """Refresh the cached times, fire timers and resume deferred work."""
        self.clients.limits.replies.reset()
        if self.timing.ticker.is_asleep:
            self.timing.ticker.wake()
        self.now_ms = self.clock.now_ms()
        now_ns = self.clock.monotonic_ns()
        first = self.shards[0]
        steady_ms, state_ms = self.steady_ms, first.state_ms
        self.steady_ms = now_ns // 1_000_000
        if not self.loading:
            first.update_time(now_ns)
            if not first.is_activated and (
                steady_ms != self.steady_ms or state_ms != first.state_ms or first.shard.raft.has_ready()
            ):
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
                shard_ctx.upkeep.begin_tick()
            self.memory.eviction.step(begins_tick=True)
        if self.memory.prefetcher.ready:
            self.memory.prefetcher.notify()
        if self.clients.slices.preempted:
            self.clients.slices.run_preempted()

    def drive_raft(self, *, entries_first: bool = False) -> list[Persist]:
        """Propose batched writes and apply committed entries. Returns the Readies to persist next.

        Call again after `on_persisted` until the result is empty. With `entries_first`, followers persist new entries
        before applying committed ones.
        """
        if self.registry.woken:
            self.registry.wake()
        self._dispatch_queued()
        if self.is_repairing_log:
            if not self.guards.log_repair.may_end():
                self.send_urgent()
                return []
            self.on_persisted(self.guards.log_repair.end())
        persists = self._drive_groups(entries_first=entries_first)
        if not persists and self.transactions.is_active:  # act on the entries just applied within the same tick
            self.transactions.step()
            persists = self._drive_groups(entries_first=entries_first)
        return persists

    def _drive_groups(self, *, entries_first: bool) -> list[Persist]:
        persists = []
        if self.config.raft.has_ready() and (ready := self.network.proposals.drive_raft()) is not None:
            persists.append(Persist(self.config.group, self.config.raft, ready))
        for shard_ctx in self.visited:
            if (persist := shard_ctx.ready_loop.drive_raft(entries_first=entries_first)) is not None:
                persists.append(persist)
        if persists:
            self._is_persisting = True
        return persists

    def _dispatch_queued(self) -> None:
        """Dispatch pipeline batches, execute batched reads, and forward batched writes and held requests."""
        if self.transactions.is_active and not self.loading:
            self.transactions.step()
        if self.routing.pipeline_batcher.queued:
            self.routing.pipeline_batcher.begin()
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
            self.guards.log_repair.hold(persists)
            return
        self._is_persisting = False
        if self._tracer.is_active:
            self._stages.on_persisted()
        for group, raft, ready in persists:
            if ready.messages:
                self.peers.send_raft(group, ready.messages)
            raft.advance(ready)
            if group != self.config.group:
                shard_ctx = self.shards[group - FIRST_SHARD_GROUP]
                shard_ctx.visit()
                shard_ctx.ready_loop.has_advanced = True

    def send_urgent(self) -> None:
        """Send the Raft messages that need not wait for the current persist."""
        self.peers.send_raft(self.config.group, self.config.raft.take_urgent())
        for shard_ctx in self.awake:
            self.peers.send_raft(shard_ctx.shard.group, shard_ctx.shard.raft.take_urgent())

    def end_tick(self, *, idle: bool = False) -> None:
        """Run this tick's background work. `idle` means that there was no input."""
        self._advance_internal_sessions()
        if self.registry.fanout:
            self.registry.advance_fanout()
        if self.clients.incremental.unfinished:
            self.clients.incremental.step()
        if self.loading:
            return
        if self.memory.value_cache.needs_trim():
            self.memory.value_cache.trim()
        if not self.disk.is_ample:
            self.guards.disk_quota.step()
        self.guards.write_stall.step()
        for shard_ctx in self.visited:
            shard_ctx.upkeep.end_tick(idle=idle)
        if self.memory.prefetcher.queued:
            self.memory.prefetcher.start()

    def _advance_internal_sessions(self) -> None:
        """Advance the work that waits on internal sessions: multi-shard commands and migrations."""
        routing = self.routing
        if routing.scatter_gather.in_flight:  # `bulk_writer` uses it even with one shard
            routing.scatter_gather.answer_finished()
        if routing.router is not None:
            if routing.pipeline_batcher.in_flight:
                routing.pipeline_batcher.answer_finished()
            self.migration.manager.step()
            self.transactions.end_tick()

    def has_deferred_work(self) -> bool:
        """Whether work is left for the next tick: unfinished commands, published messages, or keys to move."""
        return bool(
            self.registry.woken
            or self.registry.fanout
            or self.tracking.barrier.has_work
            or self.memory.eviction.is_behind
            or self.clients.slices.preempted
            or self.user_service.requests.collecting
            or self.clients.incremental.unfinished
            or self.routing.pipeline_batcher.queued
            or self.memory.prefetcher.has_work()
            or (self.transactions.is_active and self.transactions.has_work())
            or self.migration.manager.has_deferred_work
            or self.memory.value_cache.has_work()
        )

    def has_writes(self) -> bool:
        """Whether any writes are ready to be proposed."""
        if self.loading or self.is_repairing_log:
            return False
        if self.transactions.is_active and self.transactions.coordinator.can_start():
            return True
        for shard_ctx in self.visited:
            if shard_ctx.shard.may_propose():
                return True
        return self.routing.pipeline_batcher.has_writes

    def wants_tick(self) -> bool:
        """Whether another tick should follow at once."""
        if self.is_repairing_log and not self.guards.log_repair.may_end():
            return self.has_deferred_work() or True in [shard_ctx.flusher.active() for shard_ctx in self.visited]
        if not self.loading:
            for shard_ctx in self.visited:
                if shard_ctx.upkeep.wants_tick():
                    return True
            if self.network.proposals.pending() and self.config.raft.has_ready():
                return True  # a session that resumed late in the tick has proposed a metadata change
        return self.has_deferred_work()

    def raft_tick(self) -> None:
        """Advance the Raft clocks and run periodic work."""
        if not self.loading:
            self.guards.disk_stall.tick()
            self.timing.tick_groups()
            self._grow()
            for part in (self.network.proposals, self.placement, self.migration.slot_recovery):
                part.tick()
            if self.routing.router is not None:
                self.routing.router.held.tick()
                self.migration.manager.tick()
            self.guards.out_of_memory.tick()
            self.guards.write_stall.tick()
            self.policy.min_replicas.refresh()
            self.network.fencing.tick()
            self.network.state_loss.tick()
            self.guards.disk_quota.tick(is_minor=self.timing.ticker.is_minor)
            self.network.liveness.tick()
            self.sentinel.tick()
            self.gateways.tick()
            if not self.timing.ticker.is_minor:
                self.timing.timeouts.tick(self.awake)
            self.memory.value_cache.tick()
            self.memory.prefetcher.tick()
            self.stats.shard_load.tick()
            self._stages.tick(is_persisting=self._is_persisting)
            self.feeds.events.tick()
            self.feeds.keys.tick()
            for shard_ctx in self.ticked:
                shard_ctx.on_raft_tick()
            self.memory.eviction.tick()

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
            if self.tracking.barrier.is_active:
                self.tracking.end_tick()
            if self._tracer.is_active:
                self._stages.before_sending(is_persisting=self._is_persisting)
        return self.peers.take_frames(self.clock_report) if self.peers.has_links() else []

    def on_link_opened(self, peer: NodeId) -> None:
        """Handle a new outbound link to a peer."""
        self.peers.open(peer, self.clock.now_ms())
        self.timing.quiescence.on_link_opened(peer)
        self.placement.reconciler.on_link_opened(peer)
        self.memory.eviction_peers.on_link_opened(peer)
        self.network.state_loss.on_link_opened(peer)
        self.stats.recorder.remote_slowlog.send_threshold([peer])
        if not self.loading:
            for shard_ctx in self.shards:
                shard_ctx.request_handler.on_link_opened(peer)
                shard_ctx.forwarder.step()
        self.link_opened.emit(peer)

    def on_link_lost(self, peer: NodeId) -> None:
        """Handle the loss of an outbound link and of the messages in flight on it."""
        self.peers.close(peer)
        self.timing.quiescence.on_link_lost(peer)
        if not self.loading:
            self.config.raft.on_lost(peer)
            self.transactions.on_link_lost(peer)
            for shard_ctx in self.shards:
                shard_ctx.lose_link(peer)
        self.link_lost.emit(peer)

    def check(self) -> None:
        """Assert the invariants."""
        self.registry.check()
        self.clients.channels.check()
        self.tracking.check()
        self.clients.incremental.check()
        assert self.fast_path == self.allows_fast_path()
        if not self.loading:
            for part in (
                self.config,
                self.clients.slices,
                self.network.state_loss,
                self.slot_map,
                self.routing.scatter_gather,
                self.routing.pipeline_batcher,
                self.transactions,
                self.timing.quiescence,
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
        self.table = node.table
        """The commands that the caller's port offers."""

    def answer(self, steps: Steps) -> Any:
        """Run `steps` and return the reply, or NO_REPLY if they continue in later ticks."""
        return self.node.clients.incremental.answer(self.session, steps, whole=self.in_transaction)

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
        others = [] if session.is_internal else node.clients.siblings.of(session) if nodes is None else nodes
        return node.clients.gatherer.gather(
            session, operation, request, merge, others, may_block=not self.in_transaction
        )
