"""Builds the core of a node from its components, and connects their events. `loop.tick` drives it.

The core replicates and serves one shard by itself. `assembly.node` adds the cross-shard code and the features.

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
from redraft.node.base.coroutines import Steps
from redraft.node.base.events import Event
from redraft.node.base.shared_config import SharedConfig
from redraft.node.loop.busy_input import BusyInput
from redraft.node.loop.client_input import ClientInput
from redraft.node.loop.disk_quota import DiskQuota
from redraft.node.loop.disk_stall import DiskStall
from redraft.node.loop.key_spill import KeySpill
from redraft.node.loop.live_settings import follow_settings
from redraft.node.loop.log_repair import LogRepair
from redraft.node.loop.out_of_memory import OutOfMemory
from redraft.node.loop.peer_input import PeerInput
from redraft.node.loop.raft_timing import raft_config
from redraft.node.loop.shutdown import GracefulShutdown
from redraft.node.loop.tick import TickLoop
from redraft.node.loop.timing import TimingComponents
from redraft.node.loop.write_stall import WriteStall
from redraft.node.sessions.gather import NodeOperation
from redraft.node.sessions.migrate_request import KeyMigrator, NoKeyMigrator
from redraft.node.sessions.session import Session
from redraft.node.sessions.sync_request import NoRdbExporter, RdbExporter
from redraft.node.shard_builder import OpenShard, ShardBuilder
from redraft.node.shard_context import Factories, ShardContext, Stored
from redraft.raft.config import RaftConfig
from redraft.raft.log import LogStorage
from redraft.raft.member import RaftNode

DEFAULT_FACTORIES = Factories()

log = logging.getLogger("redraft.node")


class ServerHooks:
    """The server replaces these defaults at startup."""

    def __init__(self) -> None:
        self.migrate_sender: KeyMigrator = NoKeyMigrator()
        """Sends keys to other servers (MIGRATE)."""
        self.rdb_sender: RdbExporter = NoRdbExporter()
        """Sends RDB files (SYNC)."""
        self.shared_config: SharedConfig | None = None
        """Applies CONFIG SET to the sibling processes of `--processes`."""
        self.was_ready = False
        """Whether an earlier run was ready with the same revision of the deployment, so this start is no update."""
        self.record_ready: Callable[[], None] = lambda: None
        """Makes `was_ready` true for later runs."""


class LifecycleEvents:
    """The steps of `lifecycle` in which features take part, in their order."""

    def __init__(self) -> None:
        self.replayed: Event[[]] = Event()
        """The logs are replayed, and no client has been served."""
        self.started: Event[[]] = Event()
        """The node is no longer `loading`."""
        self.bootstrapping: Event[[]] = Event()
        """A node without peers is ready for its next change of the metadata, and will apply it before it serves."""
        self.stopping: Event[[]] = Event()
        """The last flush of all shards is about to begin."""
        self.flushed_at_stop: Event[[]] = Event()
        """The last flush of all shards has ended."""


class Node(TickLoop):
    """A node's shards and groups of components. `lifecycle` starts and stops it."""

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
        run_id = f"{random.getrandbits(160):040x}"
        timing = fixed_raft_config or raft_config(settings, node_id, len(stored))
        config = MetadataGroup(RaftNode(timing, logs[METADATA_GROUP], Index(0), random=random), level)
        table = CommandTable(table)
        table.rename(settings.rename_command)
        super().__init__(
            settings, clock, random, table, config, run_id, first_shards, factories.peers, factories.clock_offsets
        )
        self._build_resources(factories.busy)

        self.timing = TimingComponents(self, self.raft_tick)
        self.peer_input = PeerInput(self, self.timing)
        self.log_repair = LogRepair(self)
        DiskStall(self, self.log_repair)
        OutOfMemory(self)
        KeySpill(self)
        self.write_stall = WriteStall(self)
        DiskQuota(self, self.write_stall.schedule)
        self.shutdown = GracefulShutdown(self)
        self.server = ServerHooks()
        self.lifecycle = LifecycleEvents()
        self.requests_lost: Event[[NodeId]] = Event()
        """A link has closed. This precedes `link_lost` and the shards' retries."""
        self.is_popping_across_shards: Callable[[Session], bool] = lambda session: False
        """Whether a blocked client may be about to get an element from a cross-shard commit."""
        self.announced_master: Callable[[Session], tuple[str, int, bool] | None] = lambda session: None
        """The host, port and health of the master, for a client that must see this node as a replica."""

        self._builder = ShardBuilder(self, open_shard, first_shards, partial(SessionContext, self), factories)
        self._shard_added: Event[[ShardContext]] = Event()
        for group in sorted(stored):
            self._add_shard(self._builder.build(group, logs[group], stored[group], timing))
        table.allow(config.metadata.level)
        self.refresh_entry_level()
        self.settings.on_change("redis-version", self.refresh_entry_level)

        self.input = ClientInput(self)
        self.busy_input = BusyInput(self)
        self.receive = self.input.receive
        self.attach_features()
        self._subscribe()
        follow_settings(self, self.timing.quiescence)

    def attach_features(self) -> None:
        """Add what the core lacks; see `assembly.node`. The core's own subscribers of an event run after these."""

    def _subscribe(self) -> None:
        """Connect the groups' events. Subscribers are called in this order."""
        inbound = self.network.inbound
        proposals = self.network.proposals
        peer_sync = self.network.peer_sync
        self.slots_changed.subscribe(self.routes_outdated.call_all)
        self.slots_changed.subscribe(self.scheduler.raft_tick.task(self._grow, self._lacks_shard))
        self.stats.recorder.was_reset.subscribe(self.memory.eviction.reset_statistics)
        proposals.applied.subscribe(
            self.memory.eviction_hold.refresh,
            self.metadata_adopted.call_all,
            self.policy.level_wait.resume,
        )
        inbound.opened.subscribe(self.network.clock_offsets.forget, self.timing.quiescence.on_link_opened)
        inbound.lost.subscribe(partial(self.on_link_lost, is_inbound=True))
        self.network.unresponsive.found.subscribe(self._return_requests)
        self.link_opened.subscribe(peer_sync.on_link_opened)
        inbound.opened.subscribe(peer_sync.on_inbound_opened)
        proposals.applied.subscribe(peer_sync.on_metadata_changed, self.policy.min_replicas.hold.refresh)
        inbound.frame_received.subscribe(self.peer_input.receive_frame)
        inbound.bytes_received.subscribe(self.timing.quiescence.on_bytes)
        inbound.accepted.subscribe(self.stats.counters.record_peer_connection)
        self.registry.census.peer_links = inbound.linked_sessions
        self.clients.slices.chunk_ready.subscribe(self.input.parse)
        self.registry.resumed.subscribe(self.input.resume)
        self.registry.unwatching.subscribe(self.unwatch)
        self.registry.session_closed.subscribe(
            self._forget_session,
            self.stats.recorder.remove_monitor,
            self.clients.slices.forget,
        )

    # Shards.

    def for_each_shard(self, attach: Callable[[ShardContext], object]) -> None:
        """Call a function for every shard: now for the existing ones, and later for each new one."""
        for shard_ctx in self.shards:
            attach(shard_ctx)
        self._shard_added.subscribe(attach)

    def _add_shard(self, shard_ctx: ShardContext) -> None:
        """Add the next shard, at startup or at run time."""
        self.shards.append(shard_ctx)
        self.first_shard = self.shards[0]
        self.awake.append(shard_ctx)
        self.ticking[shard_ctx] = None
        self.rafts[shard_ctx.shard.group] = shard_ctx.shard.raft
        self.network.liveness.on_leader_changed(shard_ctx.shard.group)
        shard_ctx.woken.subscribe(partial(self.timing.quiescence.wake, shard_ctx))
        shard_ctx.scripts.policy.allows_admin = self.first_shard.scripts.policy.allows_admin
        self._shard_added.emit(shard_ctx)
        shard_ctx.activate()
        shard_ctx.request_drive()

    def _lacks_shard(self) -> bool:
        return FIRST_SHARD_GROUP + len(self.shards) in self.config.metadata.shards

    def _grow(self) -> None:
        """Create and start the next shard, if the cluster metadata lists one that this node lacks."""
        group = GroupId(FIRST_SHARD_GROUP + len(self.shards))
        if not self._lacks_shard():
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
        self.routes_outdated.emit()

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

    # Links.

    def on_link_opened(self, peer: NodeId) -> None:
        """Handle a new outbound link to a peer."""
        self.peers.open(peer, self.clock.now_ms())
        self.timing.quiescence.on_link_opened(peer)
        self.memory.eviction_peers.on_link_opened(peer)
        self.network.state_loss.on_link_opened(peer)
        self.stats.recorder.remote_slowlog.send_threshold([peer])
        if not self.loading:
            for shard_ctx in self.shards:
                shard_ctx.request_handler.on_link_opened(peer)
                shard_ctx.forwarder.step()
        self.link_opened.emit(peer)

    def on_link_lost(self, peer: NodeId, *, is_inbound: bool = False) -> None:
        """Handle the loss of a link and of the messages in flight on it."""
        if is_inbound:
            self.peers.inbound_lost.add(peer)
            self.network.liveness.on_drained(peer)
        else:
            self.peers.close(peer)
        self.timing.quiescence.on_link_lost(peer)
        if is_inbound or not self.loading:
            if not is_inbound:
                self.config.raft.on_lost(peer)
            self.requests_lost.emit(peer)
            for shard_ctx in self.shards:
                shard_ctx.lose_link(peer, is_inbound=is_inbound)
        self.link_lost.emit(peer)
        self.network.queries.on_link_lost(peer)
        self.network.peer_sync.on_link_lost(peer)
        self.stats.sibling_monitors.drop_subscriber(peer)
        if is_inbound:
            self.stats.recorder.remote_slowlog.on_lost(peer)
            self.network.fencing.on_lost(peer)
            self.memory.eviction_peers.forget(peer)

    def _return_requests(self, peer: NodeId) -> None:
        for shard_ctx in self.shards:
            shard_ctx.request_handler.on_unresponsive(peer)

    def check(self) -> None:
        """Assert the invariants."""
        self.registry.check()
        self.clients.incremental.check()
        assert self.fast_path == self.allows_fast_path()
        if not self.loading:
            self.check_wake_ups()
            for part in (
                self.config,
                self.clients.slices,
                self.network.state_loss,
                self.slot_map,
                self.timing.quiescence,
            ):
                part.check()
            for shard_ctx in self.shards:
                shard_ctx.check_components()

    def check_wake_ups(self) -> None:
        """Assert that all pending work is scheduled."""
        self.scheduler.check()
        self.timing.heartbeats.check()
        assert METADATA_GROUP in self.scheduler.groups or not self.config.raft.has_ready(), "lost wake-up of metadata"
        for shard_ctx in self.shards:
            shard_ctx.ready_loop.check()
            shard_ctx.active_expiry.check()


class SessionContext(CallContext):
    """The first argument of a session command's handler: the caller, the node, and the shard that runs the command."""

    def __init__(self, node: Node, shard_ctx: ShardContext) -> None:
        super().__init__()
        self.node = node
        self.shard_ctx = shard_ctx
        self.table = node.table
        """The commands that the caller's port offers."""

    def answer(self, steps: Steps[Any]) -> Any:
        """Run `steps` and return the reply, or NO_REPLY if they continue in later ticks."""
        return self.node.clients.incremental.answer(self.session, steps, whole=self.in_transaction)

    def gather[R, P](
        self,
        operation: NodeOperation[R, P],
        request: R,
        merge: Callable[[list[P]], Any],
        nodes: list[NodeId] | None = None,
    ) -> Any:
        """Run an operation here and on `nodes`, by default the other processes of the caller's server, and return the
        merged reply or a placeholder for it (`sessions.gather`). An internal session gets only this node's part."""
        node = self.node
        session = self.session
        others = [] if session.is_internal else node.clients.siblings.of(session) if nodes is None else nodes
        return node.clients.gatherer.gather(
            session, operation, request, merge, others, may_block=not self.in_transaction
        )

    def gather_from_data[R, P](
        self, operation: NodeOperation[R, P], request: R, merge: Callable[[list[P]], Any]
    ) -> Any:
        """Like `gather`, for an operation on stored data. A gateway has none, and runs it on the members instead."""
        node = self.node
        if not node.is_gateway or self.session.is_internal:  # a script cannot wait for the members
            return self.gather(operation, request, merge)
        members = node.network.members.reachable()
        return node.clients.gatherer.gather(
            self.session, operation, request, merge, members, may_block=not self.in_transaction, runs_here=False
        )

    def reply_after(self, start: Callable[[Callable[[], None]], None], reply: Callable[[], Any]) -> Any:
        """Return `reply()`, or a placeholder for it, once `start` has called the function that it gets. An internal
        session cannot wait, and gets the reply at once."""
        if self.session.is_internal:
            return reply()
        return self.node.clients.gatherer.reply_after(self.session, start, reply, may_block=not self.in_transaction)
