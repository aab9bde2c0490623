"""What a node is made of, and the little that its parts share.

Each part declares what it needs of the others (`Host`), and a node has all of them under these names. `composition`
makes them.
"""

from __future__ import annotations

from collections.abc import Callable
from random import Random

from redraft.clock import Clock
from redraft.cluster.config_group import ConfigGroup
from redraft.commands.table import CommandTable
from redraft.ids import Index, NodeId
from redraft.node.abridging import Abridging
from redraft.node.admission import Admission
from redraft.node.away import Away
from redraft.node.balance import Balance
from redraft.node.blocking import Blocking
from redraft.node.bundles import Bundles
from redraft.node.busy import Busy
from redraft.node.channels import Channels
from redraft.node.clocks import Clocks
from redraft.node.config_changes import ConfigChanges
from redraft.node.copying import Copier, NoCopier
from redraft.node.crowd import Crowd
from redraft.node.desk import Desk
from redraft.node.disk_watch import DiskWatch
from redraft.node.door import Door
from redraft.node.duplicate_keys import DuplicateKeys
from redraft.node.durability_waits import DurabilityWaits
from redraft.node.eviction_hold import EvictionHold
from redraft.node.evictor import Evictor
from redraft.node.exec import Exec
from redraft.node.flusher import Flusher, FlushQueue
from redraft.node.forwarding import Forwarding
from redraft.node.founding import Founding
from redraft.node.greeted import Link
from redraft.node.guests import Guests
from redraft.node.incoming import Incoming
from redraft.node.input import Input
from redraft.node.integrity import Integrity
from redraft.node.jobs import Jobs
from redraft.node.leadership import Leadership
from redraft.node.liveness import Liveness
from redraft.node.log_damage import LogRepair
from redraft.node.log_retention import LogRetention
from redraft.node.members import Members
from redraft.node.membership import Membership
from redraft.node.memory import Memory
from redraft.node.memory_limits import MemoryLimits
from redraft.node.migrating import Carrier, NoCarrier
from redraft.node.moving import Moving
from redraft.node.notifications import Notifications
from redraft.node.observer import Observer
from redraft.node.pace import Pace
from redraft.node.pause import Pause
from redraft.node.peer_greeting import Cluster
from redraft.node.peers import Peers
from redraft.node.placing import Placing
from redraft.node.pools import Pools
from redraft.node.process_facts import NoProcess, ProcessFacts
from redraft.node.raft_clock import RaftClock
from redraft.node.reads import Reads
from redraft.node.reaper import Reaper
from redraft.node.redirect import Redirect
from redraft.node.replica import Replica
from redraft.node.resolver import Resolver
from redraft.node.resting import Resting
from redraft.node.room import Room
from redraft.node.router import Front, Router
from redraft.node.scripts import Scripts
from redraft.node.seen_scripts import SeenScripts
from redraft.node.session import Session
from redraft.node.settling import Settling
from redraft.node.shared_config import SharedConfig
from redraft.node.sieve import Sieve
from redraft.node.slices import Slices
from redraft.node.slot_map import SlotMap
from redraft.node.splitting import Splitting
from redraft.node.spread import Spreads
from redraft.node.statistics import NodeStatistics
from redraft.node.stopping import ShutdownRequest, Stopping
from redraft.node.turns import Turns
from redraft.node.wall_clocks import WallClocks
from redraft.node.watches import Watches
from redraft.node.write_quota import WriteQuota
from redraft.often import Often
from redraft.settings import Settings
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
