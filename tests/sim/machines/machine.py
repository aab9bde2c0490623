"""A simulated machine that drives a real node: ticks, fsyncs, jobs, the Raft clock and links.

It drives the server's tick (`node.loop.tick`), and mirrors `server.app` and the log writer. Wake-ups, fsync completions
and job completions are events. An fsync either blocks the tick (`syncs_inline`), as on a fast disk, or overlaps later
ticks. Input for a paused process waits in its sockets.

Time passes within a tick. Its steps (read, apply, write, finish) become separate events if work takes time or the
process is suspended between them. Other machines run meanwhile, so a lease can expire mid-tick and the same tick may
read newly arrived input.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterator
from functools import partial
from random import Random
from typing import TYPE_CHECKING, Any, NamedTuple

from msgspec import structs

from redraft.assembly.node import FullNode
from redraft.cluster.reports import DISK
from redraft.config.settings import Settings
from redraft.errors import CorruptDataError, DiskFullError, OldCopyError, RedraftError, StorageError
from redraft.features.search.runtime.saved_indexes import restore_indexes
from redraft.ids import FIRST_SHARD_GROUP, METADATA_GROUP, GroupId, NodeId
from redraft.keyspace.cache.value_cache import NO_LIMIT
from redraft.levels import NEWEST
from redraft.node.base.credentials import Cluster as ClusterName
from redraft.node.base.disk_state import BACKGROUND_SYNC, INLINE_WRITE, PROBE, SLOW_SYNC_NS
from redraft.node.base.jobs import Job
from redraft.node.base.process_info import PROBED_CPU_MS, Delay
from redraft.node.base.state import ShutdownRequest
from redraft.node.lifecycle import begin_to_serve, flush_at_stop
from redraft.node.loop.raft_timing import raft_config
from redraft.node.peers.inbound import IncomingLink
from redraft.node.ready.ready_loop import Persist
from redraft.node.sessions.session import Session
from redraft.node.shard_context import Factories, ShardContext, Stored
from redraft.node.transport.handshake import Introduction
from redraft.raft.config import RaftConfig
from redraft.raft.errors import DivergedError
from redraft.raft.member import RaftNode
from redraft.raft.messages import ConfState
from redraft.server.loop.disk_watchdog import PROBES_PER_TIMEOUT
from redraft.shard.shard import Shard
from sim.checkers.internal_errors import check_replies
from sim.checkers.saved_indexes import check_saved_indexes
from sim.faults.full_disks import FLOOR_BYTES, DiskSpace
from sim.machines.busy_peers import SelectiveResponder
from sim.machines.clocks import SimClock
from sim.machines.dials import SECRET
from sim.machines.disk import Disk, SimShardStorage, copy_of
from sim.machines.events import MS, Events
from sim.machines.keepalive import KeepaliveSupervisor
from sim.machines.links import LinkKeeper
from sim.machines.log_store import SimGroupLog, SimLogStore
from sim.machines.snapshots import SnapshotReceiver
from sim.machines.watched import (
    LegacyClockOffsets,
    LegacyShardClock,
    SlowBusy,
    WatchedClocks,
    WatchedForwarding,
    WatchedInbox,
    WatchedPeers,
    WatchedReads,
    WatchedShard,
    slow_down_migrations,
)
from sim.machines.wires import Connection, Network
from support.footprint_check import checked_table
from support.memory_log import MemoryStorage
from support.newer import commands_of

if TYPE_CHECKING:
    from sim.runs.cluster import Cluster

MIGRATION_PAUSE_MS = 200
"""Makes a migration of a few dozen keys span many ticks."""
WAKE_NS = 30_000
"""Delay between a wake-up and its tick."""
KEEP_PART = 0.05
"""Probability per Raft tick that peer watermarks are saved."""
MAX_SLICE_PAUSE_NS = 15 * MS
QUIESCE_TICKS = (1, 8, 40)
"""Idle Raft ticks before a shard quiesces, by machine. Most are small so that it happens often."""
FIRST_QUIESCE_TICKS = (5, 40, 10, 200)
"""Idle Raft ticks before the first shard quiesces, by machine."""
MANY_AWAKE = (64, 1, 64, 64, 2)
"""Threshold for many active shards, by seed and machine. Low values exercise the large-cluster behavior."""


class Speeds(NamedTuple):
    """Minimum and maximum durations of a machine's disk operations and jobs, in nanoseconds."""

    fsync_ns: tuple[int, int] = (100_000, 2 * MS)
    job_ns: tuple[int, int] = (MS, 20 * MS)
    start_ns: tuple[int, int] = (20 * MS, 400 * MS)
    byte_ns: int = 0
    """Additional time per entry byte, on top of the fsync."""


class MachineProcess(DiskSpace):
    """What a machine's processes can measure of it."""

    def __init__(self, machine: Machine) -> None:
        super().__init__()
        self._machine = machine

    def probe(self, cause: str) -> Delay:
        """Draw the duration of an fsync, or add the wait for the CPU to the probe's work."""
        machine = self._machine
        if cause == DISK:
            delay_ms = machine.random.randint(*machine.speeds.fsync_ns) // MS
        else:
            delay_ms = PROBED_CPU_MS + machine.wake_ns // MS
        return Delay(delay_ms, delay_ms)


class ServerEnd:
    """The server side of an inbound connection."""

    def __init__(self, machine: Machine, session: Session) -> None:
        self.machine = machine
        self.session = session
        self.connection: Connection
        self.closed = False

    def arrived(self, data: bytes) -> None:
        """Handle received bytes."""
        self.machine.inbox.append((self, data))
        self.machine.wake()

    def ended(self) -> None:
        """Handle the loss of the connection."""
        self.machine.inbox.append((self, None))
        self.machine.wake()

    def take(self, data: bytes | None) -> None:
        """Process input read by the reactor; None means end of stream."""
        if self.closed:
            return
        if data is None:
            self.machine.close(self, by_peer=True)
        else:
            self.machine.node.receive(self.session, data)


class Machine:
    """A simulated machine with its disk and at most one process."""

    is_public = True
    """Whether any workload may connect to it."""

    def __init__(self, cluster: Cluster, number: int, address: str, random: Random) -> None:
        self.footprint_violations: list[str] = []
        self.cluster = cluster
        self.number = number
        self.address = address
        self.events: Events = cluster.events
        self.network: Network = cluster.network
        self.random = random
        self.disk = Disk(Random(random.getrandbits(64)), cluster.first_groups)
        self.lost: Disk | None = None
        """The disk from before the wipe, which holds the acknowledged state."""
        self.clock = SimClock(self.events, 0, 0)
        self.speeds = Speeds()
        self.hung_operations: list[Callable[[], None]] | None = None
        """While the disk hangs, the completions that wait for it."""
        self.is_sick = False
        """Whether it has a lasting fault of `sim.faults.sick_nodes`."""
        self.space = MachineProcess(self)
        self.settings: dict[str, Any] = {}
        """This machine's overrides of the cluster settings."""
        self.allows_stale_reads = False
        """Whether it was ever configured to allow stale reads."""
        self.relaxes_guarantees = False
        """Whether it was ever configured for stale reads, redirects or unordered pipelines."""
        self.level = NEWEST
        """The newest feature level that its version knows."""
        self.stamps_wall_time = False
        """Whether it runs an old version whose leaders stamp entries with wall time."""
        self.wake_ns = WAKE_NS
        self.node: FullNode
        self.up = False
        self.starting = False
        self.paused = False
        self.stalled = False
        """Whether the main thread is stalled while keepalives continue."""
        self.boot = 0
        """Counts process starts and exits, so that events of an earlier process are ignored."""
        self.inbox: deque[tuple[Any, bytes | None]] = deque()
        self.why_down = ""
        self.forgotten: dict[GroupId, MemoryStorage] = {}
        """Each group's log from before a disk rollback, kept until the node has recovered."""
        self.is_rejected = False
        """Whether it was removed from the cluster and is never restarted."""
        self.stands_by = False
        """Whether it is suspended while its clone runs. Only the clone fault resumes it."""
        self.destroyed_logs: dict[GroupId, MemoryStorage] = {}
        """Its logs at the time of permanent corruption. Leaders may still count its acknowledgements."""
        self.syncs_inline = False
        self.keeper: LinkKeeper
        self.keepalive: KeepaliveSupervisor
        self.log_store: SimLogStore
        self.storages: dict[GroupId, SimShardStorage] = {}
        self.ends: dict[Session, ServerEnd] = {}
        self._tick_waits = False
        self._raft_ticks = False
        self.is_stepwise = True
        self._steps: Iterator[None] = iter(())
        """The rest of the current tick."""
        self._synced = False
        self._in_tick = False
        self._awaits_fsync = False
        self._sync_waits = False
        """Whether an `everysec` fsync is scheduled."""
        self._next: Callable[[], None] | None = None
        """The tick's next step, pending while the process is busy or suspended."""
        self._is_due = False
        """Whether the next step became due during a pause."""
        self._reading = 0
        """Input chunks left to read in this tick."""
        self.stall_part = 0.0
        """Probability that a tick step stalls."""
        self.stall_ns = 0
        """Maximum duration of a slow step."""
        self.next_stall_ns = 0
        """Extra duration of an upcoming tick step."""
        self.slow_ns = 0
        """Duration of the next command."""
        self._step_ends_ns = 0
        """End time of the last slow step."""
        self.command_ns = 0
        """Maximum execution time of a chunk of commands."""
        self.with_long_scripts: list[Shard] = []
        """The shards with a pending long script for which the machine has not stalled yet."""
        self._had_input = False
        self._has_raft_ticked = False
        self._next_raft_ns = 0
        """Local time of the next Raft tick."""
        self._background_waits = False
        self._timer_ns = 0
        self._sending: set[tuple[GroupId, NodeId]] = set()
        self._rafts: tuple[tuple[GroupId, RaftNode], ...] = ()
        self._deferred: list[tuple[int, Callable[[], None]]] = []
        """Callbacks deferred during a tick or pause."""
        self._jobs: dict[int, tuple[Job, bool]] = {}
        self.receivers: dict[GroupId, SnapshotReceiver] = {}
        """The latest snapshot receiver of each shard."""

    @property
    def id(self) -> NodeId:
        """The node id stored in the data directory."""
        assert self.disk.identity is not None
        return self.disk.identity.node

    @property
    def running(self) -> bool:
        """Whether the process is up and not paused."""
        return self.up and not self.paused

    def stalled_ns(self) -> int:
        """Return the remaining stall time of the current step and of scheduled slow steps."""
        return max(0, self._step_ends_ns - self.events.now_ns) + self.slow_ns + self.next_stall_ns

    def works(self) -> None:
        """Charge the clock for executing commands."""
        if self.slow_ns:
            self.clock.spend(self.slow_ns)
            self.slow_ns = 0
        elif self.command_ns:
            self.clock.spend(self.random.randint(0, self.command_ns))

    # Process lifecycle.

    def start(self, *, at_once: bool = False) -> None:
        """Start a process after a simulated loading time."""
        if self.up or self.starting:
            return
        self.starting = True
        self.boot += 1
        delay_ns = 0 if at_once else self.random.randint(*self.speeds.start_ns)
        self.events.after(delay_ns, self._open, self.boot)

    def _open(self, boot: int) -> None:
        """Build the node as `server.app` does."""
        if boot != self.boot or self._hangs(self._open, boot):
            return
        self.starting = False
        self.clock.stand(still=False)
        self.clock = SimClock(self.events, self.clock.rate_ppm, self.clock.wall_offset_ms)
        defaults = {
            "move_rest": MIGRATION_PAUSE_MS,
            "move_adaptive": "no",
            "peer_relay": "no",
            "value_cache_size": self.cluster.draw_budget() or "auto",
            **self.cluster.draw_page_sizes(),
        }
        settings = Settings(**{**defaults, **self.cluster.settings, **self.settings})
        identity = self.disk.identity
        assert identity is not None
        disk = self.disk
        disk.is_lazy = settings.appendfsync != "always"
        store = self.log_store = SimLogStore(disk, lambda: self.node.log_repair)
        disk.before_write, disk.before_drop = store.before_write, self._before_drop
        logs = {group: store.open(group, kept) for group, kept in disk.logs.items()}
        self.storages = {group: SimShardStorage(disk, group, logs[group], self.space) for group in disk.images}
        try:
            for group in disk.groups:
                disk.begin_group(group)
            shards = self._load_shards(settings.value_cache_size or NO_LIMIT)
            random = Random(self.random.getrandbits(64))
            node = self.node = FullNode(
                settings,
                self.clock,
                random,
                checked_table(commands_of(self.level), self.footprint_violations),
                self.id,
                logs,
                shards,
                open_shard=self._open_shard,
                first_shards=len(self.cluster.first_groups) - 1,
                level=self.level,
                fixed_raft_config=self._raft_config(settings),
                factories=self._factories(),
            )
            node.process = self.space
            self._provide_dial()
            node.transactions._messenger.inbox = WatchedInbox(self)
            node.scripting.busy.poll_sockets = self._serve_while_busy
            self.with_long_scripts = []
            node.cluster = ClusterName(identity.cluster_id, SECRET)
            node.network.fencing.introduction = Introduction(f"{self.number}/{self.boot}", self.level)
            members = node.network.members
            members.initial_addresses = dict(identity.addresses)
            members.own_address = self.address
            members.incarnation = identity.incarnation
            members.initial_replicas = identity.copies
            members.incarnations = dict(disk.met)
            members.save_incarnation = disk.met.__setitem__
            node.network.state_loss.born_ns = disk.born_ns
            node.network.state_loss.read(disk.boot_history, disk.watermarks)
            node.network.state_loss.save_boot_history = disk.save_boot_history
            if identity.founding:
                node.network.bootstrap.begin(
                    (each for each in identity.first_voters if each != identity.node), disk.bootstrapped
                )
            node.network.state_loss.peer_watermarks.save = disk.save_watermarks
            node.user_service.store.open(disk.access_state, disk.save_access_state)
            node.network.state_loss.begin()
            slow_down_migrations(self, node.migration.manager)
            node.timing.quiescence.idle_threshold_ticks = QUIESCE_TICKS[self.number % len(QUIESCE_TICKS)]
            node.timing.quiescence.first_idle_threshold_ticks = FIRST_QUIESCE_TICKS[
                self.number % len(FIRST_QUIESCE_TICKS)
            ]
            node.timing.quiescence.many_awake = MANY_AWAKE[(self.cluster.seed + self.number) % len(MANY_AWAKE)]
            for shard_ctx in node.shards:
                shard_ctx.shard.speculator.verifies_replies = True
            shards_rafts = [(shard_ctx.shard.group, shard_ctx.shard.raft) for shard_ctx in node.shards]
            self._rafts = ((METADATA_GROUP, node.config.raft), *shards_rafts)
            node.network.fencing.receive_snapshot = lambda session, peer: SnapshotReceiver(self, session, peer)
            self.up = True
            self.inbox = deque()
            self.ends = {}
            self._tick_waits = self._raft_ticks = self._in_tick = self._synced = False
            self._awaits_fsync = self._sync_waits = self._is_due = False
            self._next = None
            self._sending = set()
            self._jobs = {}
            self.receivers = {}
            self._timer_ns = 0
            self._background_waits = False
            self.syncs_inline = self.random.random() < 0.5
            self.keeper = LinkKeeper(self)
            self.keepalive = KeepaliveSupervisor(self)
            self.cluster.opened(self)
            begin_to_serve(node, self._persist_now)
        except StorageError as error:
            self.fail(error)
            return
        self._catch_up()  # startup may have replayed slow commands
        self._next_raft_ns = 0
        node.timing.ticker.start()
        self._ask_raft_tick()
        self.keeper.poll()
        self.wake()
        self.cluster.changed(self)

    def _provide_dial(self) -> None:
        if self.cluster.dial is not None:
            self.node.standby.driver.dial = partial(self.cluster.dial, self)

    def _load_shards(self, cache_bytes: int) -> dict[GroupId, Stored]:
        """Load the images, which share the budget."""
        shards = {}
        for group, storage in self.storages.items():
            loaded = storage.load(cache_bytes=cache_bytes)
            check_saved_indexes(self.disk.images[group], storage)
            restore_indexes(group, loaded[0], storage)
            shards[group] = Stored(loaded, storage)
            cache_bytes -= loaded[0].resident_bytes()
        return shards

    def _before_drop(self, group: GroupId) -> None:
        """Called before the node drops entries that it may have acknowledged."""
        self.forgotten = {group: copy_of(self.disk.logs[group]), **self.forgotten}
        self.cluster.note_event(self, f"drops entries of shard {group}")
        self.cluster.invariants.dropped(self, group)

    def _open_shard(self, group: GroupId, conf: ConfState) -> tuple[SimGroupLog, Stored]:
        """Create the storage for a new shard."""
        disk = self.disk
        disk.add_group(group, conf)
        self.cluster.add_group(group)
        self.cluster.invariants.opened_group(self, group)
        log = self.log_store.open(group, disk.logs[group])
        storage = self.storages[group] = SimShardStorage(disk, group, log, self.space)
        return log, Stored(storage.load(), storage)

    def _factories(self) -> Factories:
        """Return the constructors of the instrumented components."""
        watched = Factories(
            peers=partial(WatchedPeers, self),
            busy=partial(SlowBusy, self),
            shard=partial(WatchedShard, self),
            clocks=partial(WatchedClocks, self),
            reads=WatchedReads,
            forwarder=partial(WatchedForwarding, self),
        )
        return (
            watched._replace(clocks=LegacyShardClock, clock_offsets=LegacyClockOffsets)
            if self.stamps_wall_time
            else watched
        )

    def shard_ctx(self, group: GroupId) -> ShardContext:
        """The node's context for a shard."""
        return self.node.shards[group - FIRST_SHARD_GROUP]

    def wipe(self) -> None:
        """Erase the disk. An initial member will try to bootstrap again on restart."""
        identity = self.disk.identity
        assert identity is not None
        assert not self.up
        assert not self.starting
        self.lost = self.lost or self.disk
        self.disk = Disk(Random(self.random.getrandbits(64)), self.cluster.first_groups)
        self.disk.identity = identity._replace(
            incarnation=identity.incarnation + "-again", founding=self.number in identity.first_voters
        )

    def unwipe(self) -> None:
        """Restore the wiped disk and restart from it."""
        if self.lost is not None:
            self.kill()
            self.disk, self.lost, self.is_rejected = self.lost, None, False
            self.start()

    def _raft_config(self, settings: Settings) -> RaftConfig:
        shards = len(self.cluster.groups) - 1
        return structs.replace(raft_config(settings, self.id, shards), **self.cluster.raft_options)

    def _persist_now(self, persists: list[Persist]) -> None:
        self.cluster.invariants.persisting_at_start(self, persists)
        self.disk.write([(group, ready.hard_state, ready.entries) for group, _, ready in persists])
        self.disk.sync()

    def kill(self, *, power: bool = False) -> None:
        """Kill the process, or with `power` simulate power loss."""
        if not self.up and not self.starting:
            return
        self._down("power lost" if power else "killed", power=power)
        if power:
            is_amnesiac = self.disk.is_lazy and self.disk.mark() > 0 and self.cluster.invariants.acknowledged_is_durable
            if is_amnesiac:
                self.forgotten = dict(self.disk.logs)
            self.disk.power_lost(all_is_lost=is_amnesiac)
        else:
            self.disk.killed()

    def _down(self, why: str, *, power: bool = False) -> None:
        self.boot += 1
        was_up, self.up, self.starting, self.paused, self.stalled = self.up, False, False, False, False
        self.why_down = why
        self.inbox.clear()
        if was_up:
            for connection in list(self.network.connections):
                for near, wire in ((True, connection.wires[0]), (False, connection.wires[1])):
                    if wire.sender == self.number and connection.wires[1 if near else 0].end is not None:
                        connection.crashed(near=near, power=power)
            self.cluster.closed(self)

    def fail(self, error: RedraftError, *, is_expected: bool = False) -> None:
        """Stop the process after a disk failure or fencing. Any other cause, such as client input, is a violation."""
        if isinstance(error, DivergedError) and self.cluster.invariants.acknowledged_is_durable:
            raise AssertionError(f"node {self.id} has diverged: {error}") from error
        if isinstance(error, OldCopyError) and self.forgotten:
            is_expected = self.is_rejected = True
        known = [each for each in self.cluster.machines.values() if each.disk.identity is not None]
        for copy in known if self in known else ():
            if copy.id == self.id and copy.level > self.level and f"is at feature level {copy.level}" in str(error):
                is_expected, self.level = True, copy.level  # its clone was upgraded, so upgrade it too
        if isinstance(error, CorruptDataError) and self.up:
            # Independent faults corrupted the image and the log of one replica.
            is_expected = is_expected or any(
                each.shard.raft.is_halted and each.flusher.gap_end for each in self.node.shards
            )
            # The other voters left after the log was corrupted, possibly through one of the dropped entries.
            is_expected = is_expected or any(
                self.shard_ctx(group).shard.raft.is_alone
                or self.cluster.invariants.groups[group].conf_of_commit.voters == (self.id,)
                or self.node.config.metadata.shards[group].replicas == (self.id,)
                for group in self._about_to_drop()
            )
        if not self.disk.fails and not is_expected and not isinstance(error, DivergedError):
            raise AssertionError(f"node {self.id} stopped without an injected fault: {error}") from error
        self.cluster.note_event(self, f"stops: {error}")
        failed = self.disk.fails
        self._down(f"stopped: {error}")
        if failed:
            self.disk.power_lost()
        else:
            self.disk.killed()

    def stop(self) -> None:
        """Request a graceful shutdown (SIGTERM)."""
        if self.up:
            self.node.shutdown_requested = ShutdownRequest(flush=self.random.random() < 0.5)
            self.wake()

    def _stop_now(self) -> None:
        """Shut down gracefully, after pending requests are durable and answered."""
        node = self.node
        # Check now: shutdown may compact the newly committed entries.
        self.cluster.changed(self)
        try:
            for job, has_run in self._jobs.values():
                if not has_run:
                    job.run()
                job.done()
            flush_at_stop(node)
            assert not self.log_store.has_gap(), f"node {self.id} shut down cleanly but left a gap in its log"
            self.disk.sync()
        except StorageError as error:
            # The last flush may not fit, whether the node was shut down or removed.
            self.fail(error, is_expected=isinstance(error, DiskFullError) and self.space.free_bytes < FLOOR_BYTES)
            return
        self._down("stopped")
        self.disk.killed()

    def pause(self) -> None:
        """Suspend the whole machine, including keepalives."""
        self.paused = True

    def stall(self) -> None:
        """Stall the main thread. Keepalives continue."""
        self.paused = self.stalled = True

    def resume(self) -> None:
        """Resume. Buffered input is read before the next Raft tick."""
        if not self.paused or self.stands_by:
            return
        self.paused = self.stalled = False
        if not self.up:
            return
        self._take_up()
        if self._in_tick:
            if self._awaits_fsync and self._synced:
                self.events.after(WAKE_NS, self._continue_tick, self.boot)
            elif self._is_due:
                self.events.after(WAKE_NS, self._proceed, self.boot)
            return
        self.events.after(WAKE_NS, self._tick, self.boot)
        self._tick_waits = True

    # A hung disk.

    def hang_disk(self) -> None:
        """Complete no fsync, job or startup until `release_disk`."""
        self.hung_operations = []
        self.schedule_disk_probe()

    def schedule_disk_probe(self) -> None:
        """Run the watchdog's next probe. The earlier ones are omitted, since they find nothing."""
        timeout_ns = self.node.settings.node_stall_timeout * MS
        self.events.after(self.random.randint(0, timeout_ns // PROBES_PER_TIMEOUT), self._probe_disk, self.boot)

    def _probe_disk(self, boot: int) -> None:
        if boot == self.boot and self.hung_operations is not None:
            began_ns = self.node.disk.began_ns
            began_ns[PROBE] = self.clock.outside_ns()
            self.hung_operations.append(partial(began_ns.__setitem__, PROBE, 0))
        elif boot == self.boot and self.up and self.speeds.fsync_ns[0] > SLOW_SYNC_NS:
            self.node.disk.has_synced_slowly = True

    def release_disk(self) -> None:
        """Complete the operations that have hung."""
        hung, self.hung_operations = self.hung_operations, None
        for complete in hung or ():
            complete()

    def _hangs(self, complete: Callable[[Any], None], argument: Any) -> bool:
        """If the disk hangs, postpone the completion of an operation and return True."""
        if self.hung_operations is not None:
            self.hung_operations.append(partial(self.events.after, 0, complete, argument))
        return self.hung_operations is not None

    # Connections.

    def accept(self, sender: int, near: Any) -> Connection:
        """Accept a connection and open its session."""
        session = self.node.open_session(f"10.0.0.{sender}:{40_000 + len(self.ends)}", self.address)
        end = ServerEnd(self, session)
        end.connection = self.network.connect(sender, self.number, near, end)
        self.ends[session] = end
        return end.connection

    def close(self, end: ServerEnd, *, by_peer: bool = False) -> None:
        """Close a connection and its session. `by_peer` means that the other side closed first."""
        if end.closed:
            return
        end.closed = True
        del self.ends[end.session]
        if by_peer:
            end.connection.wires[0].end = None
        end.connection.close(near=False)
        self.node.registry.close(end.session)

    # Ticks.

    def wake(self) -> None:
        """Schedule a tick."""
        if not self._tick_waits and self.up and not self.paused:
            self._tick_waits = True
            self.events.after(self.wake_ns, self._tick, self.boot)

    def _tick(self, boot: int) -> None:
        """Run one reactor iteration."""
        if boot != self.boot:
            return
        self._tick_waits = False
        if self.paused or self._in_tick:
            return
        self._in_tick = True
        self._had_input = bool(self.inbox)
        self._reading = len(self.inbox)
        self._do(self._begin)

    def _do(self, step: Callable[[], None]) -> None:
        """Run one or more tick steps."""
        self.cluster.before(self)
        try:
            step()
        except (StorageError, DivergedError) as error:
            self.fail(error)
        self.cluster.changed(self)
        if (
            self.up
            and not self._in_tick
            and (self.inbox or self._raft_ticks or (self.node.persisting and self._synced))
        ):
            self.wake()

    def _takes_time(self, step: Callable[[], None]) -> bool:
        """Defer `step` if the previous step took time or the process stalls. Returns whether it was deferred."""
        spent_ns = self.clock.take_spent()
        if self.stall_part and self.random.random() < self.stall_part:
            spent_ns += int(self.random.random() ** 2 * self.stall_ns)
        if self.next_stall_ns and self.random.random() < 0.3:
            spent_ns += self.next_stall_ns
            self.next_stall_ns = 0
        if not spent_ns:
            return False
        self._next, self._step_ends_ns = step, self.events.now_ns + spent_ns
        self.events.after(spent_ns, self._proceed, self.boot)
        return True

    def _catch_up(self) -> None:
        """Block the process until the time charged between ticks has passed."""
        spent_ns = self.clock.take_spent()
        if spent_ns and self.up and not self._in_tick:
            self._in_tick = True
            self._next, self._step_ends_ns = self._idle, self.events.now_ns + spent_ns
            self.events.after(spent_ns, self._proceed, self.boot)

    def _idle(self) -> None:
        self._in_tick = False
        self._take_up()

    def _take_up(self) -> None:
        """Run the deferred work."""
        deferred, self._deferred = self._deferred, []
        for what in deferred:
            self.events.after(WAKE_NS, self._do_later, what)

    def _proceed(self, boot: int) -> None:
        """Resume the tick with its next step."""
        if boot != self.boot or self._next is None:
            return
        self._is_due = self.paused
        if not self.paused:
            step, self._next = self._next, None
            self._do(step)

    def _begin(self) -> None:
        self.node.begin_tick()
        self._raft_ticks = self._raft_ticks or self.clock.monotonic_ns() >= self.node.timing.ticker.next_ns
        if not self._takes_time(self._read):
            self._read()

    def _read(self) -> None:
        """Read the pending input and some that arrives meanwhile. A real read also returns later bytes, and a tick with
        writes to persist polls again."""
        self.node.input.expect(self._reading)
        while self.inbox:
            if not self._reading:
                # Read all peer input before a Raft tick.
                if not self._raft_ticks and not self.node.pending_writes() and self.random.random() < 0.5:
                    break
                self._reading = len(self.inbox)
                self.node.input.expect(self._reading)
            self._reading -= 1
            end, data = self.inbox.popleft()
            end.take(data)
            if not self.up:
                return
            if self._takes_time(self._read):
                return
        self._steps, self._has_raft_ticked = self.node.finish_tick(self, has_input=self._had_input), False
        self._step()

    def _step(self) -> None:
        """Continue the tick until a step takes time."""
        while not (self.with_long_scripts and not self.node.persisting and self._is_stalled_by_script()):
            if next(self._steps, True):
                self._end_tick()
                return
            if self._has_raft_ticked:
                self._after_raft_tick()
            if not self.up or self._awaits_fsync or self._takes_time(self._step):
                return

    def prepare_raft_tick(self) -> bool:
        """Allow a Raft tick if all input was read after it became due."""
        self._has_raft_ticked = self._raft_ticks and not self.inbox
        return self._has_raft_ticked

    def is_durable(self) -> bool:
        """Whether the pending fsync has completed."""
        return self._synced

    def _is_stalled_by_script(self) -> bool:
        """Stall if a long script runs next (`sim.workloads.long_scripts`). Returns whether the tick was deferred."""
        long_scripts, waiting = self.cluster.long_scripts, self.with_long_scripts
        self.with_long_scripts = [shard for shard in waiting if shard.has_in_flight()]
        if long_scripts is None or len(waiting) == len(self.with_long_scripts):
            return False
        self.clock.spend(long_scripts.announce(self))
        return self._takes_time(self._step)

    def _serve_while_busy(self) -> None:
        """Answer local and forwarded requests during a long script, as the reactor does."""
        busy, registry, long_scripts = self.node.scripting.busy, self.node.registry, self.cluster.long_scripts
        responder = SelectiveResponder(self)
        for end in [each for each in self.ends.values() if any(each is other for other, _ in self.inbox)]:
            chunks, link = [data for other, data in self.inbox if other is end], end.session.link
            if isinstance(link, IncomingLink):
                responder.receive(link, b"".join([data for data in chunks if data is not None]))
                # An empty read takes the place of each chunk, so that the deferred frames are processed.
                self.inbox = deque((other, b"" if other is end and data else data) for other, data in self.inbox)
            elif long_scripts and long_scripts.expects_busy(end.connection.wires[1].end) and busy.may_read(end.session):
                self.inbox.remove((end, chunks[0]))
                if chunks[0] is None:
                    self.close(end, by_peer=True)
                else:
                    self.node.busy_input.receive(end.session, chunks[0])
        self.send_frames(responder.take_frames())
        registry.send_within_tick(self.send_replies)

    def write(self, persists: list[Persist]) -> bool:
        """Write to the log, and start an fsync if one is needed."""
        self.disk.write([(group, ready.hard_state, ready.entries) for group, _, ready in persists])
        appendfsync = str(self.node.settings.appendfsync)
        if not any(persist.needs_fsync(appendfsync) for persist in persists):
            if appendfsync == "everysec" and not self._sync_waits:
                self._sync_waits = True
                self.events.after(self.random.randint(MS, 1000 * MS), self._sync_each_second, self.boot)
            return True
        self._synced = False
        self.node.disk.began_ns[INLINE_WRITE if self.syncs_inline else BACKGROUND_SYNC] = self.clock.shown_ns()
        takes_ns = self.random.randint(*self.speeds.fsync_ns)
        takes_ns += self.speeds.byte_ns * sum(len(each.data) for _, _, ready in persists for each in ready.entries)
        if self.events.now_ns < self.network.huge_until_ns:
            written = b"".join(each.data for _, _, ready in persists for each in ready.entries)
            takes_ns += self.network.huge_ns(written, self.events.now_ns)
        self.events.after(takes_ns, self._fsynced, (self.boot, self.disk.mark()))
        self._awaits_fsync = self.syncs_inline
        return False

    def _sync_each_second(self, boot: int) -> None:
        """Run the deferred fsync of `everysec`."""
        if boot != self.boot or self._hangs(self._sync_each_second, boot):
            return
        self._sync_waits = False
        try:
            self.disk.sync()
        except StorageError as error:
            self.fail(error)

    def _fsynced(self, what: tuple[int, int]) -> None:
        """Complete the pending fsync."""
        boot, mark = what
        if boot != self.boot or self._hangs(self._fsynced, what):
            return
        began_ns = self.node.disk.began_ns
        if self.clock.outside_ns() - max(began_ns[INLINE_WRITE], began_ns[BACKGROUND_SYNC]) > SLOW_SYNC_NS:
            self.node.disk.has_synced_slowly = True
        began_ns[INLINE_WRITE] = began_ns[BACKGROUND_SYNC] = 0
        try:
            self.disk.sync(min(mark, self.disk.mark()))
            self._synced = True
        except StorageError as error:
            self.fail(error)
            return
        if not self.paused:
            self._continue_tick(boot)

    def _continue_tick(self, boot: int) -> None:
        """Resume after an fsync, unless the process is paused."""
        if boot != self.boot or self.paused:
            return
        if self._awaits_fsync:
            self._awaits_fsync = False
            self._do(self._step)
        elif not self._in_tick:
            self.wake()

    def _end_tick(self) -> None:
        self._in_tick = False
        self._take_up()
        node = self.node
        if self.clock.spent_ns:  # keepalives must not report future progress
            self.events.after(self.clock.spent_ns, self._report_progress, self.boot)
        else:
            node.network.liveness.on_progress()
        for shard_ctx in node.shards:
            while shard_ctx.snapshot_requests:
                sent = (shard_ctx.shard.group, shard_ctx.snapshot_requests.pop())
                if sent not in self._sending:
                    self._sending.add(sent)
                    self.keeper.send_snapshot(*sent, partial(self._sending.discard, sent))
        if node.shutdown_requested is not None and node.shutdown.may_stop() and not self.node.persisting:
            self._stop_now()
            return
        node.timing.ticker.sleep()
        self._ask_raft_tick()
        if (node.scheduler.groups or node.scheduler.dispatch) and not (node.persisting or node.is_repairing_log):
            self.wake()
        elif node.wants_tick() and not self._background_waits:
            # What is left is a flush: slices of it are far apart, as on a large keyspace, and other ticks come between.
            self._background_waits = True
            self.events.after(self.random.randint(MS, MAX_SLICE_PAUSE_NS), self._background, self.boot)
        deadline_ns = node.registry.timers.next_ns()
        if deadline_ns is not None and deadline_ns != self._timer_ns:
            self._timer_ns = deadline_ns
            self.events.at(self.clock.true_ns(deadline_ns), self._timer, self.boot)

    def _report_progress(self, boot: int) -> None:
        """Report progress once the tick has ended in true time, preserving a sleeping node's expected wake-up."""
        if boot == self.boot and not self.paused:
            liveness, now_ns = self.node.network.liveness, self.clock.outside_ns()
            expected_ns = liveness.shared_status.keepalive_for(self.id, now_ns).progress
            liveness.on_progress()
            if expected_ns > self.clock.shown_ns():
                liveness.expect_progress(expected_ns)

    def _background(self, boot: int) -> None:
        if boot == self.boot:
            self._background_waits = False
            self.wake()

    def _timer(self, boot: int) -> None:
        if boot == self.boot:
            self._timer_ns = 0
            self.wake()

    def send_frames(self, frames: list[tuple[NodeId, bytes]]) -> None:
        for peer, frame in frames:
            self.events.note(frame)
            self.keeper.send(peer, frame)
            if self.cluster.on_frame is not None:
                self.cluster.on_frame(self.id, peer, frame)

    def send_replies(self) -> None:
        node = self.node
        while node.registry.outgoing:
            sessions = node.registry.take_outgoing()
            for session in sessions:
                end = self.ends.get(session)
                if end is None:
                    continue
                if session.out:
                    data = b"".join(session.out)
                    session.out.clear()
                    check_replies(self.id, data)
                    self.events.note(data)
                    end.connection.send(near=False, data=data)
                done = session.close_after_reply and session.blocked is None and not session.segments
                if session.killed or done:
                    self.close(end)

    # Jobs.

    def start_job(self, job: Job) -> None:
        """Run a job after a random delay."""
        self._jobs[id(job)] = (job, False)
        self.events.after(self.random.randint(*self.speeds.job_ns), self._run_job, (self.boot, job))

    def _run_job(self, what: tuple[int, Job]) -> None:
        boot, job = what
        if boot != self.boot or self._hangs(self._run_job, what):
            return
        try:
            job.run()
        except StorageError as error:
            self.fail(error)
            return
        self._jobs[id(job)] = (job, True)
        self.events.after(self.random.randint(10_000, MS), self._job_done, what)

    def _job_done(self, what: tuple[int, Job]) -> None:
        boot, job = what
        if boot != self.boot:
            return
        if self.paused or self._in_tick:
            self._deferred.append((boot, partial(self._job_done, what)))
            return
        self.cluster.before(self)
        del self._jobs[id(job)]
        try:
            job.done()
        except StorageError as error:
            self.fail(error)
            return
        self.cluster.changed(self)
        self._catch_up()
        self.wake()

    def later(self, delay_ns: int, do: Callable[[], None]) -> None:
        """Schedule a callback by the local clock. A pause defers it, and a process exit cancels it."""
        at_ns = self.clock.true_ns(self.clock.monotonic_ns() + delay_ns)
        self.events.at(at_ns, self._do_later, (self.boot, do))

    def _do_later(self, what: tuple[int, Callable[[], None]]) -> None:
        boot, do = what
        if boot != self.boot:
            return
        if self.paused or self._in_tick:
            self._deferred.append(what)
            return
        do()
        self._catch_up()
        self.wake()

    # Raft ticks.

    def next_heartbeat_ns(self) -> int:
        """Return the true time of the next Raft tick."""
        return self.clock.true_ns(self._next_raft_ns)

    def _ask_raft_tick(self) -> None:
        """Reschedule the next Raft tick."""
        next_ns = self.node.timing.ticker.next_ns
        if next_ns != self._next_raft_ns:
            self._next_raft_ns = next_ns
            self._raft_ticks = False
            self.events.at(self.clock.true_ns(next_ns), self._raft_tick_is_due, (self.boot, next_ns))

    def _raft_tick_is_due(self, asked: tuple[int, int]) -> None:
        """Mark a Raft tick as due. It runs after pending peer input is read."""
        if asked == (self.boot, self._next_raft_ns):
            self._raft_ticks = True
            self.wake()

    def _after_raft_tick(self) -> None:
        """Do what the server's tasks do after a Raft tick."""
        self._raft_ticks = self._has_raft_ticked = False
        node = self.node
        self.keeper.poll()
        if (
            self.random.random() < KEEP_PART
            and (watermarks := node.network.state_loss.peer_watermarks.take_unsaved()) is not None
        ):
            self.disk.watermarks = watermarks
        if node.network.members.was_removed():
            self.is_rejected = True
            self.cluster.note_event(self, "was removed from the cluster: it stops")
            self._stop_now()

    def roll_back(self, copy: Callable[[Disk], None]) -> None:
        """Cut the power and roll the disk back to an older copy."""
        forgotten = dict(self.disk.kept)
        self.kill(power=True)
        self.forgotten = forgotten
        copy(self.disk)
        self.cluster.invariants.roll_back(self)

    def is_amnesiac(self) -> bool:
        """Whether it lost entries to a rollback or corruption and has not caught up yet."""
        if self.up and self._about_to_drop():
            return True
        if self.forgotten and self.up:
            whole = {group: not raft.amnesiac and self._has_caught_up(group) for group, raft in self.rafts()}
            # The rolled-back disk may predate a shard, which the node rediscovers through the metadata group.
            if all(whole.values()) and whole.keys() >= self.forgotten.keys():
                self.forgotten = {}
        return bool(self.forgotten)

    def _about_to_drop(self) -> list[GroupId]:
        """Return the groups with a corrupt unapplied entry."""
        logs, shards = (
            self.log_store.logs,
            [shard_ctx.shard for shard_ctx in self.node.shards if hasattr(shard_ctx, "shard")],
        )
        return [shard.group for shard in shards if logs[shard.group].is_damaged_behind(shard.applied.index)]

    def catches_up(self) -> bool:
        """Whether it is recovering lost state in a group that it still belongs to."""
        held = [(group, raft) for group, raft in self.rafts() if not raft.conf.is_unknown]
        return self.is_amnesiac() and any(raft.amnesiac or not self._has_caught_up(group) for group, raft in held)

    def _has_caught_up(self, group: GroupId) -> bool:
        if group not in self.forgotten or group not in self.disk.kept:
            return group not in self.forgotten
        had, has = self.forgotten[group], self.disk.kept[group]
        ends = [(log.term(log.last_index()), log.last_index()) for log in (has, had)]
        # Peers may never reach a term in which this node only campaigned.
        term = min(had.hard_state.term, max(self.cluster.invariants.groups[group].leaders, default=0))
        return has.hard_state.term >= term and ends[0] >= ends[1]

    def rafts(self) -> tuple[tuple[GroupId, RaftNode], ...]:
        """Return the node's Raft instances with their group IDs."""
        if len(self._rafts) <= len(self.node.shards):
            there = [
                shard_ctx for shard_ctx in self.node.shards if hasattr(shard_ctx, "shard")
            ]  # a shard may be under construction
            self._rafts = (self._rafts[0], *((shard_ctx.shard.group, shard_ctx.shard.raft) for shard_ctx in there))
        return self._rafts
