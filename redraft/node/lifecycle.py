"""One way to put a node together: for the server, the simulator and the tests.

Theory. A machine hands in all that differs: settings, a clock, a source of chance (`new_node`), the logs of its groups
and the images of its shards (`add_groups`), and a way to make things durable (`begin_to_serve`). Between the first two
calls it sets what the node must know before it has data: where the other nodes are, and what it remembers of them.

The file is long because it names every part of a node, in the order in which they need each other.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Mapping
from functools import partial
from random import Random
from typing import NamedTuple, Protocol

from redraft.cluster.metadata_group import ConfigGroup
from redraft.commands.table import CommandTable
from redraft.common.clock import Clock
from redraft.config.settings import Settings
from redraft.ids import CONFIG_GROUP, FIRST_SHARD_GROUP, GroupId, Index, NodeId
from redraft.keyspace.key_cursors import KeyCursors
from redraft.keyspace.keyspace import Keyspace
from redraft.keyspace.ownership import Ownership
from redraft.levels import NEWEST
from redraft.node.admission.checks import Admission
from redraft.node.admission.redirect import Redirect
from redraft.node.base.slot_map import SlotMap, place_of
from redraft.node.clients.incremental import Slices
from redraft.node.clients.memory_limits import MemoryLimits
from redraft.node.clients.pause import Pause
from redraft.node.clients.pubsub import Channels
from redraft.node.clients.registry import Desk
from redraft.node.clients.scheduler import Turns
from redraft.node.clients.session import Session
from redraft.node.dispatch.dispatcher import Router
from redraft.node.dispatch.read_batcher import Crowd
from redraft.node.dispatch.resolver import Resolver
from redraft.node.dispatch.transaction import Exec
from redraft.node.forwarding.error_filter import Sieve
from redraft.node.forwarding.follower_dispatch import Away
from redraft.node.forwarding.forwarder import Forwarding
from redraft.node.forwarding.read_index import Reads
from redraft.node.forwarding.request_handler import Guests
from redraft.node.forwarding.write_batcher import Bundles
from redraft.node.loop.client_input import Input
from redraft.node.loop.disk_quota import DiskWatch
from redraft.node.loop.log_repair import LogRepair
from redraft.node.loop.peer_input import Incoming
from redraft.node.loop.quiescence import Resting
from redraft.node.loop.raft_timing import Pace, raft_config
from redraft.node.loop.shutdown import Stopping
from redraft.node.loop.ticker import RaftClock
from redraft.node.migration.manager import Moving
from redraft.node.migration.payload_elision import Abridging
from redraft.node.migration.slot_recovery import Settling
from redraft.node.node import Node
from redraft.node.peers.amnesia import Memory
from redraft.node.peers.clock_offsets import WallClocks
from redraft.node.peers.fencing import Door
from redraft.node.peers.members import Members
from redraft.node.peers.metadata_proposals import ConfigChanges
from redraft.node.peers.peer_watermarks import all_groups
from redraft.node.placement.auto_split import Splitting
from redraft.node.placement.leader_balancer import Balance
from redraft.node.placement.membership import Membership
from redraft.node.placement.reconciler import Placing
from redraft.node.replica.blocking import Blocking
from redraft.node.replica.duplicate_keys import DuplicateKeys
from redraft.node.replica.durability_waits import DurabilityWaits
from redraft.node.replica.eviction import Evictor
from redraft.node.replica.eviction_hold import EvictionHold
from redraft.node.replica.expiry import Reaper
from redraft.node.replica.flusher import Flusher, ShardStorage
from redraft.node.replica.leadership import Leadership
from redraft.node.replica.memory_quota import Room
from redraft.node.replica.notifications import Notifications
from redraft.node.replica.shard_clock import Clocks
from redraft.node.replica.watches import Watches
from redraft.node.replica.write_quota import WriteQuota
from redraft.node.routing.pipeline_batcher import Pools
from redraft.node.routing.scatter_gather import Spreads
from redraft.node.routing.shard_router import Switch
from redraft.node.scripts.busy_script import Busy
from redraft.node.scripts.runner import Scripts
from redraft.node.scripts.script_cache import SeenScripts
from redraft.node.session_context import SessionContext
from redraft.node.shards.context import FurtherSide, Side, share_config
from redraft.node.shards.ready_loop import Persist, Replica
from redraft.node.stats.recorder import Observer
from redraft.node.transport.liveness import Liveness
from redraft.raft.config import RaftConfig
from redraft.raft.log import LogStorage
from redraft.raft.member import RaftNode
from redraft.raft.messages import OUTSIDE, ConfState
from redraft.shard.shard import AppliedPoint, Shard
from redraft.values.thresholds import Thresholds

log = logging.getLogger("redraft.node")

NOTHING = Ownership(())
"""The slots that a newly added shard owns."""
TABLE_STEPS = 3
"""The changes of the config table that a lone node makes before it serves: it founds the table, announces its feature
level, and raises the table to it. Otherwise its first clients would be refused newer commands."""


class Stored(NamedTuple):
    """What a machine has of a shard."""

    loaded: tuple[Keyspace, AppliedPoint]
    """The keyspace in the image, and the point in the log that it reflects."""
    storage: ShardStorage


class MakeShard(Protocol):
    """Makes the replica of a shard: `Shard`, or what a simulator watches."""

    def __call__(
        self, group: GroupId, raft: RaftNode, keyspace: Keyspace, applied: AppliedPoint, table: CommandTable
    ) -> Shard: ...


def new_node(settings: Settings, clock: Clock, random: Random, table: CommandTable) -> Node:
    """A node without data, which it gets by `add_groups`. It gets its own copy of `table`."""
    node = Node(settings, clock, random, table)
    node.members = Members(node)
    node.resting = Resting(node)
    node.raft_clock = RaftClock(node)
    node.wall_clocks = WallClocks(node)
    node.observer = Observer(node, node.on_mode_changed)
    make_side(node)
    node.front = node.router
    node.desk = Desk(settings, clock, node.router.resume)
    node.input = Input(node)
    node.receive = node.input.receive
    node.turns = Turns(settings, clock, node.desk, node.often, node.input.parse)
    node.spreads = Spreads(node)
    node.pools = Pools(node)
    node.slices = Slices(clock, node.desk)
    node.limits = MemoryLimits(settings, node.desk)
    node.channels = Channels(node, node.limits.replies)
    node.busy = Busy(node)
    node.seen_scripts = SeenScripts(node)
    node.incoming = Incoming(node)
    node.abridging = Abridging(node)
    node.door = Door(node)
    node.memory = Memory(node)
    node.log_repair = LogRepair(node, node.integrity)
    node.membership = Membership(node)
    node.placing = Placing(node)
    node.balance = Balance(node)
    node.disk_watch = DiskWatch(node)

    def follow_pause() -> None:
        node.on_mode_changed()
        if not node.pause.in_force:
            node.reaper.step()  # what was due meanwhile is removed before anybody counts

    node.pause = Pause(node.desk, clock, follow_pause)
    node.desk.on_close = [node.observer.remove_monitor, node.turns.forget, node.channels.forget, node.pools.forget]
    return node


def make_side(node: Side) -> None:
    """Make the parts of a node that concern one shard, as far as they can be without its data."""
    node.clocks = Clocks(node)
    node.router = Router(node, SessionContext(node))
    node.resolver = Resolver(node)
    node.admission = Admission(node)
    node.exec = Exec(node, node.router)
    node.leadership = Leadership(node)
    node.reaper = Reaper(node)
    node.room = Room(node)
    node.evictor = Evictor(node)
    node.away = Away(node)
    node.sieve = Sieve(node)
    node.redirect = Redirect(node)
    node.crowd = Crowd(node)
    node.reads = Reads(node)
    node.bundles = Bundles(node)
    node.forwarding = Forwarding(node)
    node.guests = Guests(node)


class OpenShard(Protocol):
    """Creates the log and the image of a new shard, whose first members are `conf`."""

    def __call__(self, group: GroupId, conf: ConfState) -> tuple[LogStorage, Stored]: ...


def add_groups(
    node: Node,
    id: NodeId,
    logs: Mapping[GroupId, LogStorage],
    shards: Mapping[GroupId, Stored],
    *,
    config: RaftConfig | None = None,
    level: int = NEWEST,
    adapt: Callable[[Side], None] = lambda side: None,
    make_shard: MakeShard | None = None,
    open_shard: OpenShard | None = None,
    first_shards: int = 0,
) -> None:
    """Give a node its groups, on the logs and with the shards that the machine has, which are all of the cluster's.
    `config` is Raft's, if it is not what the settings say; `level` the newest feature level that the node knows.
    `adapt` may put parts of its own into each side before it has its shard. `open_shard` is asked when there are more
    shards; the cluster was founded with `first_shards`, if these are not all."""

    def new_shard(
        group: GroupId, raft: RaftNode, keyspace: Keyspace, applied: AppliedPoint, table: CommandTable
    ) -> Shard:
        return Shard(group, raft, keyspace, applied, table, node.clock.monotonic_ns, node.random)

    def add_side(group: GroupId, log_of_group: LogStorage, stored: Stored) -> Side:
        side: Side = node
        if group != FIRST_SHARD_GROUP:
            side = FurtherSide(node)
            node.sides.append(side)
            node.awake.append(side)
            make_side(side)
        adapt(side)
        keyspace, applied = stored.loaded
        is_late = group >= FIRST_SHARD_GROUP + first_shards
        if is_late and keyspace.ownership is None:
            keyspace.ownership = NOTHING
        raft = RaftNode(raft_config_now(), log_of_group, applied.index, applied.conf, node.random)
        shard = (make_shard or new_shard)(group, raft, keyspace, applied, node.table)
        shard.first_ownership = NOTHING if is_late else None
        _add_shard(side, shard, stored.storage)
        raft.on_asked = side.stir
        side.stir()
        return side

    def raft_config_now() -> RaftConfig:
        return config or raft_config(node.settings, id, max(len(shards), len(node.sides)))

    def grow() -> None:
        table = node.config.table
        group = GroupId(FIRST_SHARD_GROUP + len(node.sides))
        if open_shard is not None and group in table.shards:
            side = add_side(group, *open_shard(group, _first_conf(node.config, group)))
            log.info("shard %d is new", group)
            _join_in(node, side)

    first_shards = first_shards or len(shards)
    raft_of_config = RaftNode(raft_config_now(), logs[CONFIG_GROUP], Index(0), random=node.random)
    node.slot_map = SlotMap(node, first_shards)
    node.moving, node.settling, node.splitting = Moving(node), Settling(node), Splitting(node)
    for group, stored in sorted(shards.items()):
        add_side(group, logs[group], stored)
    if len(node.sides) > 1:
        _add_switch(node)
    node.shard.executor.read_context.key_cursors = KeyCursors(
        node.random, lambda: node.settings.scan_order == "key" and node.switch is None
    )
    node.grow = grow
    node.divide = partial(_add_switch, node)
    node.desk.on_close.insert(0, partial(_leave_sides, node))
    _add_config(node, ConfigGroup(raft_of_config, level))
    _follow_settings(node)
    for side in node.sides:
        _follow_settings_of_side(side)
        side.notifications = Notifications(side)
    node.memory.begin()


def _leave_sides(node: Node, session: Session) -> None:
    """A session has ended: tell the sides at which it may have something, and no others."""
    node.sides[session.side].watches.unwatch(session)
    for place in session.guest_places:
        node.sides[place].forwarding.forget_guest(session)


def _first_conf(config: ConfigGroup, group: GroupId) -> ConfState:
    """The first members of a shard that was added to the cluster: those that the table named when it was added, whoever
    has joined or left since. A node that is all that is left of its cluster begins it alone."""
    if [*config.table.nodes] == [config.raft.id]:
        return ConfState(voters=(config.raft.id,))
    first = next(table for table in config.tables if group in table.shards)
    voters = first.shards[group].replicas
    return ConfState(voters=voters) if config.raft.id in voters or not first.copies else OUTSIDE


def _add_switch(node: Node) -> None:
    """The cluster has several shards: from now on each command goes to the shard of its keys."""
    switch = Switch(node)
    node.switch = switch
    for side in node.sides:
        side.front = switch
        side.scripts.check_keys = partial(switch.check_keys, side.place)


def _join_in(node: Node, side: Side) -> None:
    """Connect a side that was made while the node serves to the node's other parts."""
    assert node.switch is not None
    side.front = node.switch
    side.scripts.check_keys = partial(node.switch.check_keys, side.place)
    side.scripts.calls_admin = node.scripts.calls_admin
    node.observer.adopt(side)
    share_config(side)
    raft = side.shard.raft
    node.pace.add(raft)
    node.liveness.add(side.shard.group, raft)
    _follow_settings_of_side(side)
    side.notifications = Notifications(side)
    side.notifications.follow()
    node.memory.begin_group(side.shard.group, raft)
    node.incoming.tell_leader(side)
    if raft.is_alone:
        raft.campaign()
    node.follow_slots()


def _add_shard(node: Side, shard: Shard, storage: ShardStorage) -> None:
    """Give a side its shard, and make the parts that need the shard."""
    node.shard = shard
    node.limits.add_shard(shard)
    shard.trial.quota = node.quota = WriteQuota(node.settings, node.limits, node.room, shard)
    node.replica = Replica(node, shard, storage)
    node.watches = Watches(shard.keyspace, node.table)
    node.blocking = Blocking(node)
    node.flusher = Flusher(node, shard, storage, node.log_retention, node.integrity)
    node.durability_waits = DurabilityWaits(node.desk, node.clock, shard.raft)
    shard.executor.on_slow = node.observer.on_slow
    node.scripts = Scripts(node, node.busy)
    node.scripts.follow(shard)
    leadership = node.leadership
    owing = node.replica, node.blocking, node.forwarding, node.watches, node.reads, node.durability_waits, node.guests
    leadership.on_lost = [part.on_leadership_lost for part in (*owing, node.evictor)]
    leadership.on_lost_by = [node.forwarding.on_leader_lost, node.reads.on_lost]
    leadership.on_won = [node.clocks.lead, node.blocking.clear]
    leadership.on_taking_charge = node.room.look
    leadership.on_looked = node.forwarding.step


def _add_config(node: Node, config: ConfigGroup) -> None:
    def find_shard(group: GroupId) -> Shard | None:
        return node.sides[place_of(group)].shard if place_of(group) < len(node.sides) else None

    node.config = config
    node.duplicates = DuplicateKeys(config.tables, find_shard)
    node.table.allow(config.table.level)
    rafts = {side.shard.group: side.shard.raft for side in node.sides}
    config.raft.on_asked = node.resting.config.stir
    node.pace = Pace(node.settings, config.raft, list(rafts.values()))
    node.liveness = Liveness(node.settings, node.clock, node.peers, {config.group: config.raft, **rafts})
    node.stopping = Stopping(node.desk, node.clock, config.raft, node.sides)

    def on_table_changed() -> None:
        node.eviction_hold.refresh()
        node.membership.on_table_changed()

    def recheck_memory() -> None:
        for side in node.sides:
            side.room.look()
            side.visit()

    node.changes = ConfigChanges(config, node.peers, node.clock, node.random, on_table_changed)
    node.eviction_hold = EvictionHold(node.settings, config, node.changes, recheck_memory)
    for side in node.sides[1:]:
        share_config(side)


def _follow_settings(node: Node) -> None:
    """Subscribe the node's parts to changes of the settings that concern them."""
    settings = node.settings
    followers: dict[Callable[[], None], tuple[str, ...]] = {
        node.observer.refresh_slow: ("slowlog-log-slower-than", "latency-monitor-threshold"),
        lambda: node.observer.elsewhere.tell(node.peers.linked_to()): ("slowlog-log-slower-than",),
        lambda: node.observer.slowlog.trim(settings.slowlog_max_len): ("slowlog-max-len",),
        node.observer.follow_slots: ("cluster-slot-stats-enabled",),
        node.desk.follow_query_buffer_limit: ("client-query-buffer-limit",),
        node.resting.follow_active_expire: ("active-expire",),
        lambda: _follow_password(node): ("requirepass",),
        lambda: _follow_secret(node): ("cluster-secret",),
    }
    _follow_changes(settings, followers)
    node.observer.refresh_slow()
    node.observer.follow_slots()


def _follow_settings_of_side(side: Side) -> None:
    """Subscribe the parts of one side to changes of the settings that concern them."""
    followers: dict[Callable[[], None], tuple[str, ...]] = {
        side.leadership.follow_thresholds: tuple(name.replace("_", "-") for name in Thresholds.__struct_fields__),
        side.room.look: ("maxmemory", "maxmemory-policy"),
        side.evictor.follow_policy: ("maxmemory-policy", "lfu-log-factor", "lfu-decay-time"),
    }
    _follow_changes(side.settings, followers)
    side.evictor.follow_policy()


def _follow_changes(settings: Settings, followers: dict[Callable[[], None], tuple[str, ...]]) -> None:
    for follow, options in followers.items():
        for option in options:
            settings.on_change(option, follow)


def _follow_password(node: Node) -> None:
    """`requirepass` has changed. It applies to new connections; authenticated ones stay, as in Redis. Where the
    password is the links' secret too, open links stay, and one that breaks is made again once both nodes have the same
    password."""
    node.cluster = node.cluster._replace(password=node.settings.requirepass)
    if not node.cluster.secret and not node.shard.raft.is_alone:
        log.warning("without cluster-secret the password is the secret of the links: set it on all nodes now")
    if not node.settings.requirepass:
        node.desk.let_all_in()


def _follow_secret(node: Node) -> None:
    """Links are made by the new secret from now on, and those that are there stay."""
    node.cluster = node.cluster._replace(secret=node.settings.cluster_secret)
    if not node.shard.raft.is_alone:
        log.warning("the secret of the links is another one: set it on all nodes now")


def begin_to_serve(node: Node, persist: Callable[[list[Persist]], None]) -> None:
    """Replay what the logs hold, and take commands. `persist` makes durable what it is given."""

    def settle() -> None:
        while persists := node.drive_raft():
            persist(persists)
            node.on_persisted(persists)

    rafts = dict(all_groups(node))
    for group, raft in rafts.items():
        # Others may know better than to let a founder in, or that a shard has gone elsewhere.
        if raft.is_alone and not node.founding.under_way and group not in node.memory.held_back:
            raft.campaign()
    settle()
    node.end_loading()
    node.follow_slots()
    for side in node.sides:
        side.end_loading()
        side.notifications.follow()
        side.leadership.follow()
    settle()
    if all(raft.is_alone for raft in rafts.values()):
        for _ in range(TABLE_STEPS):
            node.membership.tick()
            settle()


def flush_at_stop(node: Node) -> None:
    """Flush the shards of a node that has stopped serving. After SHUTDOWN NOSAVE only those are flushed whose log has a
    gap: until it is closed, the next start would find the damaged log. Raises StorageError."""
    request = node.shutdown_requested
    for side in node.sides if request is None or request.flush else []:
        side.flusher.run_to_end()
    # The end of one shard's flush may find the damage of another's log.
    while node.log_repair.has_gaps():
        node.log_repair.close_gaps()
        for side in node.sides:
            if side.flusher.gap_end:
                side.flusher.run_to_end()
