"""What a node is made of, and the little that its parts share.

Each part declares what it needs of the others (`Host`), and a node has all of them under these names. `composition`
makes them.
"""

from __future__ import annotations

from collections.abc import Callable
from random import Random

from redraft.cluster.metadata_group import ConfigGroup
from redraft.commands.table import CommandTable
from redraft.common.clock import Clock
from redraft.common.log_throttle import Often
from redraft.config.settings import Settings
from redraft.ids import Index, NodeId
from redraft.node.admission.checks import Admission
from redraft.node.admission.redirect import Redirect
from redraft.node.base.integrity import Integrity
from redraft.node.base.jobs import Jobs
from redraft.node.base.process_info import NoProcess, ProcessFacts
from redraft.node.base.shared_config import SharedConfig
from redraft.node.base.slot_map import SlotMap
from redraft.node.clients.incremental import Slices
from redraft.node.clients.memory_limits import MemoryLimits
from redraft.node.clients.migrate_request import Carrier, NoCarrier
from redraft.node.clients.pause import Pause
from redraft.node.clients.pubsub import Channels
from redraft.node.clients.registry import Desk
from redraft.node.clients.scheduler import Turns
from redraft.node.clients.session import Session
from redraft.node.clients.sync_request import Copier, NoCopier
from redraft.node.dispatch.dispatcher import Front, Router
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
from redraft.node.loop.raft_timing import Pace
from redraft.node.loop.shutdown import ShutdownRequest, Stopping
from redraft.node.loop.ticker import RaftClock
from redraft.node.migration.manager import Moving
from redraft.node.migration.payload_elision import Abridging
from redraft.node.migration.slot_recovery import Settling
from redraft.node.peers.amnesia import Memory
from redraft.node.peers.bootstrap import Founding
from redraft.node.peers.clock_offsets import WallClocks
from redraft.node.peers.fencing import Door
from redraft.node.peers.members import Members
from redraft.node.peers.metadata_proposals import ConfigChanges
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
from redraft.node.replica.flusher import Flusher, FlushQueue
from redraft.node.replica.leadership import Leadership
from redraft.node.replica.log_retention import LogRetention
from redraft.node.replica.memory_quota import Room
from redraft.node.replica.notifications import Notifications
from redraft.node.replica.shard_clock import Clocks
from redraft.node.replica.watches import Watches
from redraft.node.replica.write_quota import WriteQuota
from redraft.node.routing.pipeline_batcher import Pools
from redraft.node.routing.scatter_gather import Spreads
from redraft.node.scripts.busy_script import Busy
from redraft.node.scripts.runner import Scripts
from redraft.node.scripts.script_cache import SeenScripts
from redraft.node.shards.ready_loop import Replica
from redraft.node.stats.counters import NodeStatistics
from redraft.node.stats.recorder import Observer
from redraft.node.transport.handshake import Cluster
from redraft.node.transport.link_state import Link
from redraft.node.transport.liveness import Liveness
from redraft.node.transport.outbox import Peers
from redraft.shard.shard import Shard


class Parts:
    """The parts of one node, and the state that they share."""

    # Clients.
    admission: Admission
    busy: Busy
    channels: Channels
    desk: Desk
    exec: Exec
    input: Input
    receive: Callable[[Session, bytes], None]
    """Takes bytes that have come from a client (`Input.receive`)."""
    observer: Observer
    pause: Pause
    resolver: Resolver
    router: Router
    scripts: Scripts
    seen_scripts: SeenScripts
    sieve: Sieve
    slices: Slices
    spreads: Spreads
    pools: Pools
    turns: Turns
    limits: MemoryLimits
    wall_clocks: WallClocks

    # Data that are replicated; made when the groups are (`composition.add_groups`): `shard`, `replica`, `blocking`,
    # `flusher`, `durability_waits` and `watches`.
    blocking: Blocking
    clocks: Clocks
    eviction_hold: EvictionHold
    evictor: Evictor
    flusher: Flusher
    leadership: Leadership
    notifications: Notifications
    reaper: Reaper
    replica: Replica
    quota: WriteQuota
    room: Room
    shard: Shard
    stopping: Stopping
    durability_waits: DurabilityWaits
    watches: Watches

    slot_map: SlotMap
    splitting: Splitting
    front: Front
    """Takes clients' commands to the side of their shard: the switch or, with only one shard, the router."""

    # Other nodes.
    abridging: Abridging
    away: Away
    balance: Balance
    bundles: Bundles
    changes: ConfigChanges
    config: ConfigGroup
    crowd: Crowd
    disk_watch: DiskWatch
    door: Door
    duplicates: DuplicateKeys
    forwarding: Forwarding
    guests: Guests
    incoming: Incoming
    liveness: Liveness
    members: Members
    membership: Membership
    memory: Memory
    log_repair: LogRepair
    moving: Moving
    settling: Settling
    pace: Pace
    placing: Placing
    raft_clock: RaftClock
    reads: Reads
    redirect: Redirect
    resting: Resting

    grow: Callable[[], None]
    """Makes the next side, if the config table has a shard without one (`composition`)."""
    divide: Callable[[], None]
    """Makes the switch. The sides of the shards come later, one by one; what is for them waits until then."""

    def __init__(self, settings: Settings, clock: Clock, random: Random, table: CommandTable) -> None:
        self.settings = settings
        self.clock = clock
        self.random = random
        self.table = CommandTable(table)
        self.table.rename(settings.rename_command)
        self.often = Often(clock.monotonic_ns)
        self.jobs = Jobs()
        self.flush_queue = FlushQueue()
        self.log_retention = LogRetention(settings)
        self.integrity = Integrity()
        self.statistics = NodeStatistics()
        self.peers = Peers()
        self.founding = Founding()
        self.cluster = Cluster("", b"")
        self.run_id: str = f"{random.getrandbits(160):040x}"
        """A random name of this process; INFO shows it as Redis does."""
        self.started_ns = clock.monotonic_ns()
        self.started_us = clock.now_us()
        """The wall clock at the start. Uptime is measured by the monotonic clock."""

        self.now_ms: int = clock.now_ms()
        """The wall clock of this tick. It is only shown to people: no deadline goes by it."""
        self.steady_ms: int = clock.monotonic_ns() // 1_000_000
        """The monotonic clock of this tick."""
        self.state_ms = self.now_ms
        """The state's time in this tick, as far as this node knows it."""
        self.place = 0
        """The position of this side among the node's sides (`side`)."""
        self.loading = True
        self.governs = False
        """Whether this node may propose entries of its own accord; that needs no lease (`leadership`)."""
        self.serves = False
        """Whether data may be read and written here: this node leads, and is sure of it."""
        self.plain = False
        """Whether commands of plain sessions may skip the resolver (see `router`)."""
        self.shutdown_requested: ShutdownRequest | None = None

        # Set by the server.
        self.process: ProcessFacts = NoProcess()
        """What the server knows about the process."""
        self.carrier: Carrier = NoCarrier()
        self.shared_config: SharedConfig | None = None
        """Takes keys to other servers (MIGRATE)."""
        self.copier: Copier = NoCopier()
        """Sends copies in Redis's form (SYNC)."""
        self.receive_snapshot: Callable[[Session, NodeId], Link] | None = None
        """Takes what another node sends as a snapshot."""
        self.on_flushed: Callable[[], None] = lambda: None
        """Called after each flush."""
        self.prepared_snapshot: Index | None = None
        """The index of the snapshot that was received, and can be installed."""
        self.reads_snapshot = False
        """Whether a thread works on a snapshot that is being received."""
        self.wanting_snapshot: list[NodeId] = []
        """Nodes that the server shall send a snapshot to."""
        self.sending_snapshots: dict[NodeId, tuple[int, int]] = {}
        """For each snapshot that is being sent: how many of its bytes have left, and how many it has."""
