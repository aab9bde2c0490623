"""The plain state of a node and of each of its shards, which components of every layer read.

`Node` and `ShardContext` add the components. A component gets this state and its own collaborators, nothing more.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import partial
from itertools import takewhile
from random import Random
from typing import Generic, NamedTuple, TypeVar

from redraft.cluster.metadata_group import MetadataGroup
from redraft.commands.access_recorder import TouchExemptions
from redraft.commands.table import CommandTable
from redraft.common.certificate_dates import Validity
from redraft.common.clock import Clock
from redraft.common.log_throttle import LogThrottle
from redraft.config.settings import Settings
from redraft.ids import FIRST_SHARD_GROUP, GroupId, Index, NodeId, is_gateway
from redraft.keyspace.idle_budget import IdleBudget
from redraft.node.base.credentials import Cluster
from redraft.node.base.disk_state import DiskState
from redraft.node.base.events import Event
from redraft.node.base.features import Features
from redraft.node.base.process_info import NoProcess, ProcessInfo
from redraft.node.base.running_clock import RunningClock
from redraft.node.base.scheduler import Scheduler
from redraft.node.base.user_directory import UserDirectory
from redraft.redis_version import AUTO, RedisVersion, reported_version
from redraft.shard.shard import NO_WRITES, Shard

S_co = TypeVar("S_co", bound="ShardState", covariant=True)


class ShutdownRequest(NamedTuple):
    """A pending SHUTDOWN request."""

    flush: bool


class NodeState(Generic[S_co]):  # noqa: UP046 - a type parameter cannot be declared covariant
    """A node's identity, environment, mode and shards. Layers below `node.shard_context` see each shard as a
    `ShardState`."""

    first_shard: S_co
    """The context of shard 1, which every node has from its start, with or without a replica, and even if the shard is
    retired. Every frame carries its clock. While it is the only shard, clients' commands go straight to it. Work that
    belongs to no shard but needs a shard's components, such as answering PING, uses those of this one."""

    def __init__(
        self, settings: Settings, clock: Clock, random: Random, table: CommandTable, config: MetadataGroup, run_id: str
    ) -> None:
        self.settings = settings
        self.clock = clock
        self.running = RunningClock(clock)
        self.scheduler = Scheduler()
        self.rafts = {config.group: config.raft}
        """The local member of each group."""
        config.raft.on_input = partial(self.scheduler.groups.__setitem__, config.group, None)
        config.raft.on_input()
        self.random = random
        table.has_redis_8_formats = self.has_redis_8_formats
        self.table = table
        self.config = config
        """This node's replica of the cluster metadata."""
        self.id: NodeId = config.raft.id
        self.is_gateway = is_gateway(self.id)
        """Whether this node is no member, and only serves clients (`features.gateway`)."""
        self.run_id = run_id
        """Random identifier of this process, shown by INFO."""
        self.features = Features()
        self.cluster = Cluster("", b"")
        self.users = UserDirectory(settings)
        self.log_throttle = LogThrottle(clock.monotonic_ns)
        self.certificates: Callable[[], dict[str, list[Validity]]] = dict
        """Returns the certificates in use, by the option that names them."""
        self.process: ProcessInfo = NoProcess()
        """Information about the process; set by the server."""
        self.started_ns = clock.monotonic_ns()
        self.started_us = clock.now_us()
        """Wall-clock start time. Uptime uses the monotonic clock."""
        self.steady_ms: int = clock.monotonic_ns() // 1_000_000
        """Monotonic time of this tick."""
        self.cache_epoch = 0
        """Raised to invalidate what shards have cached (`ShardState.refresh`), at least when `steady_ms` changes."""
        self.has_input = False
        """Whether this tick had input."""
        self.last_input_ms = self.steady_ms
        self.undispatched_writes = NO_WRITES
        """The demand of the writes that have yet to reach a shard's batch."""

        self.idle_budget = IdleBudget()
        self.touch_exemptions = TouchExemptions()
        self.loading = True
        """Whether the node is still replaying its logs."""
        self.fast_path = False
        """Whether commands may take the fast path: the node is not loading, paused, stalled or monitored."""
        self.disk = DiskState()
        self.is_memory_full = False
        self.is_write_stalled = False
        """Whether writes wait for a flush on this node or a peer (`node.loop.write_stall`)."""
        self.reports_flush_lag = False
        """Whether this node asks its peers to stall writes."""
        self.is_apply_behind = False
        """Whether a local replica lags: it had to wait for a flush or for disk space, or this node is slow."""
        self.is_repairing_log = False
        """Whether the log store is being rebuilt. Nothing becomes durable meanwhile."""
        self.shutdown_requested: ShutdownRequest | None = None

        self.shards: list[S_co] = []
        """All shards of the cluster in group order, including those without a replica on this node."""
        self.retired: frozenset[int] = frozenset()
        """The indexes of the retired shards (`sharding.migration.retirement`). Set by the slot map."""
        self.default_index = 0
        """The index of the shard that executes commands without keys: the first with slots. Set by the slot map."""
        self.congested_groups: set[GroupId] = set()
        """The shards that were left congested, and may still be."""
        self.awake: list[S_co] = []
        """The shards that are not quiesced, after the first, whose clock every frame carries."""
        self.ticking: dict[S_co, None] = {}
        """The awake shards that have periodic work: all but the parked ones (`node.loop.coalesced_heartbeats`)."""
        self._stopped_at: dict[S_co, int] = {}
        """The Raft tick in which each shard last left `ticking`, in that order."""
        self.ticked: Sequence[S_co] = ()
        """The shards whose periodic work ran in the last Raft tick."""
        self.raft_ticks = 0
        """The number of Raft ticks, including those that the node has slept through."""
        self.coalesced_heard_ns: dict[NodeId, int] = {}
        """When each peer last sent a heartbeat for parked groups."""
        self.client_idle_ticks = 0
        """Raft ticks since the last input from a client."""

        self.metadata_adopted: Event[[]] = Event()
        """The users, settings and holds now follow a change of the metadata, so waiting requests may be rerouted."""
        self.slots_changed: Event[[]] = Event()
        """The cluster metadata or a local shard's slot ownership changed."""
        self.routes_outdated: Event[[]] = Event()
        """Emitted after `slots_changed`, and when the node has created a shard."""
        self.routing_needed: Event[[]] = Event()
        """Commands may need the coordinator, although there may be only one shard."""
        self.snapshot_needed: Event[[int]] = Event()
        """The shard with this index has `snapshot_requests`."""
        self.limits_changed: Event[[]] = Event()
        """This node or a peer has begun or ceased to lack disk space or memory, or to lag in flushing."""
        self.group_waking: Event[[]] = Event()
        """A quiesced Raft group is about to wake."""
        self.link_opened: Event[[NodeId]] = Event()
        """The outbound link to a peer opened."""
        self.link_lost: Event[[NodeId]] = Event()
        """The link to or from a peer closed, so messages may have been lost."""
        self.gateway_left: Event[[NodeId]] = Event()
        """A gateway's link closed, after `link_lost`. It may never return, so all state under its id must go."""

    @property
    def default_shard(self) -> S_co:
        """The shard that executes commands without keys."""
        return self.shards[self.default_index]

    @property
    def now_ms(self) -> int:
        """The wall-clock time. For display only: no deadline depends on it."""
        return self.clock.now_ms()

    def listed_shards(self) -> list[S_co]:
        """Return the shards that clients and operators see, which are those not retired. Never empty."""
        return (
            [shard_ctx for shard_ctx in self.shards if shard_ctx.shard_index not in self.retired]
            if self.retired
            else self.shards
        )

    def stop_ticking(self, index: int) -> None:
        """Remove a parked or quiesced shard from `ticking`."""
        state = self.shards[index]
        del self.ticking[state]
        self._stopped_at.pop(state, None)
        self._stopped_at[state] = self.raft_ticks

    def ticking_since(self, raft_tick: int) -> list[S_co]:
        """Return the shards whose Raft state may have changed since a Raft tick."""
        stopped = takewhile(lambda item: item[1] >= raft_tick, reversed(self._stopped_at.items()))
        return [*(self.ticking | dict(stopped))]

    def redis_version(self) -> RedisVersion:
        """Return the Redis version to report."""
        supported = self.config.supported_level  # newer commands wait for a level that is still unknown
        level = supported if self.config.metadata.may_have_level(supported) else self.table.level
        return reported_version(self.settings.redis_version, level)

    def extends_replies(self) -> bool:
        """Whether replies follow Redis 7.2 and later: appended fields, and blocking pops in scripts."""
        settings = self.settings
        is_kept = self.config.metadata.predates_redis_8 and settings.keep_reply_formats
        return not (is_kept and settings.redis_version == AUTO) and self.redis_version() >= (7, 2)

    def has_redis_8_formats(self) -> bool:
        """Whether replies also have the doubles, fields and errors of Redis 8.6. Earlier releases accepted that
        `redis-version` without these formats, so it does not enable them in an upgraded cluster."""
        is_kept = self.config.metadata.predates_redis_8_formats and self.settings.keep_reply_formats
        return not is_kept and self.redis_version() >= (8, 6)

    def refresh_entry_level(self) -> None:
        """Make new log entries follow `has_redis_8_formats`."""
        self.table.choose_behavior(follows_redis_8=self.has_redis_8_formats())

    def is_sharded(self) -> bool:
        """Whether more than one shard is listed."""
        return len(self.shards) - len(self.retired) > 1

    def monotonic_ms(self) -> int:
        """Return the current time of the clock that leases use."""
        return self.clock.monotonic_ns() // 1_000_000


class ShardState:
    """A node's role in one shard, and the shard's scheduling state."""

    def __init__(self, node: NodeState[ShardState], shard: Shard) -> None:
        self._node = node
        self.shard = shard
        self.shard_index = shard.group - FIRST_SHARD_GROUP
        """The shard's index in `NodeState.shards`."""
        self._state_ms = node.now_ms
        self.cache_epoch = -1
        self.is_ready_leader = False
        """Whether this node is the leader, has applied all earlier terms and is not transferring leadership."""
        self.holds_lease = False
        """Whether this node is the ready leader and holds a lease, so that it may read and write locally."""
        self.is_leaderless = False
        """Whether a request timed out waiting for a leader and none has appeared since. Later ones fail at once."""
        self.leader_heard_ns = 0
        """When the leader was last heard from; 0 if never."""

        self.request_drive = partial(node.scheduler.groups.__setitem__, shard.group, None)
        """Schedules the shard's Ready loop. Input to Raft and new commands in a batch do so by themselves."""
        shard.on_work = shard.raft.on_input = self.request_drive
        self.is_quiesced = False
        """Whether the group is quiesced: it has no heartbeats and no elections."""
        self.active_at = node.raft_ticks
        """The Raft tick in which the shard last had work."""

        self.prepared_snapshot: Index | None = None
        """Index of a received snapshot that is ready to install."""
        self.reads_snapshot = False
        """Whether a thread is working on an incoming snapshot."""
        self.snapshot_requests: list[NodeId] = []
        """Peers to which the server should send a snapshot."""
        self.sending_snapshots: dict[NodeId, tuple[int, int]] = {}
        """Bytes sent and total bytes of each outgoing snapshot."""

        self.data_changed: Event[[]] = Event()
        """The replica has executed batches, or its data was replaced."""
        self.woken: Event[[int]] = Event()
        """The shard left quiescence. The argument is the number of ticks for which its leader has been silent."""
        self.flushed: Event[[]] = Event()
        """A flush completed."""

    def refresh(self) -> None:
        """Update the cached time and quota. Must precede the use of a shard whose `cache_epoch` is not the node's."""
        raise NotImplementedError

    @property
    def state_ms(self) -> int:
        """This node's estimate of the shard's replicated clock in this tick."""
        if self.cache_epoch != self._node.cache_epoch:
            self.refresh()
        return self._state_ms

    def activate(self, *, reads_time: bool = True) -> None:
        """Prepare the shard for use: wake it if quiesced, restart its idle time and, if it `reads_time`, refresh."""
        self.active_at = self._node.raft_ticks
        if self.is_quiesced:
            self.unquiesce()
        if reads_time and self.cache_epoch != self._node.cache_epoch:
            self.refresh()

    def unquiesce(self, silent_ticks: int = 0) -> None:
        """Leave quiescence. The leader's node has been silent for `silent_ticks`."""
        self._node.group_waking.emit()
        if self.shard_index:
            self._node.awake.append(self)
        self.woken.emit(silent_ticks)
        self.resume_ticking()

    @property
    def idle_ticks(self) -> int:
        """Raft ticks since the shard last had work."""
        return self._node.raft_ticks - self.active_at

    def resume_ticking(self) -> None:
        """Have the periodic work of a parked shard run again."""
        if not self.is_quiesced:
            self._node.ticking[self] = None

    def on_unparking(self) -> None:
        """Return to the group's own heartbeats."""
        self.leader_heard_ns = self._last_heard_ns()
        self.resume_ticking()

    def _last_heard_ns(self) -> int:
        raft = self.shard.raft
        is_coalesced = raft.is_parked and raft.leader is None and not raft.conf.is_unknown
        return self._node.coalesced_heard_ns[raft.leader_id] if is_coalesced else self.leader_heard_ns

    def leader_silent_ms(self) -> int:
        """Return the time since the leader was last heard from, or -1 if it never was."""
        if not self.leader_heard_ns:
            return -1
        return (self._node.clock.monotonic_ns() - self._last_heard_ns()) // 1_000_000

    def is_effective_leader(self) -> bool:
        """Whether this node is the shard's effective leader: it holds the lease, lacks it only because of quiescence,
        or is a ready leader with recent quorum contact. Not sufficient for serving reads."""
        leader = self.shard.raft.leader
        if self.holds_lease or leader is None:
            return self.holds_lease
        return (
            self.is_quiesced
            or leader.is_waking()
            or (self.is_ready_leader and leader.has_recent_quorum(self._node.monotonic_ms()))
        )

    def databases(self) -> int:
        """Return the number of selectable databases. The leader, which is about to log its setting, and nodes without
        a replica use the local setting. A follower uses the larger of that and the replicated value, which may be
        outdated: after a refused SELECT, redis-cli and redis-benchmark go on in database 0."""
        if self._node.loading or self.shard.raft.leader is not None or not self.shard.has_data:
            return self._node.settings.databases
        return max(self.shard.keyspace.limit, self._node.settings.databases)
