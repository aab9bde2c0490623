"""The components that all shards of a node share: clients, peers, statistics and limits."""

from __future__ import annotations

from collections.abc import Callable
from random import Random
from typing import NamedTuple

from redraft.cluster.metadata_group import ConfigGroup
from redraft.commands.table import CommandTable
from redraft.common.clock import Clock
from redraft.config.settings import Settings
from redraft.ids import GroupId
from redraft.node.base.events import Event
from redraft.node.base.integrity import Integrity
from redraft.node.base.jobs import Jobs
from redraft.node.base.slot_map import SlotMap, place_of
from redraft.node.base.state import NodeState, S_co
from redraft.node.clients.incremental import Slices
from redraft.node.clients.memory_limits import MemoryLimits
from redraft.node.clients.pause import Pause
from redraft.node.clients.pubsub import Channels
from redraft.node.clients.registry import Desk
from redraft.node.clients.scheduler import Turns
from redraft.node.forwarding.forwarder import Forwarding
from redraft.node.forwarding.read_index import Reads
from redraft.node.peers.amnesia import Memory
from redraft.node.peers.bootstrap import Founding
from redraft.node.peers.clock_offsets import WallClocks
from redraft.node.peers.dialer import NodeCaller
from redraft.node.peers.fencing import Door
from redraft.node.peers.inbound import InboundLinks
from redraft.node.peers.members import Members
from redraft.node.peers.metadata_proposals import ConfigChanges
from redraft.node.replica.duplicate_keys import DuplicateKeys
from redraft.node.replica.eviction_hold import EvictionHold
from redraft.node.replica.flusher import Flusher, FlushQueue
from redraft.node.replica.log_retention import LogRetention
from redraft.node.replica.memory_quota import Room
from redraft.node.replica.shard_clock import Clocks
from redraft.node.scripts.busy_script import Busy
from redraft.node.scripts.script_cache import SeenScripts
from redraft.node.stats.counters import NodeStatistics
from redraft.node.stats.recorder import Observer
from redraft.node.transport.liveness import Liveness
from redraft.node.transport.outbox import Peers
from redraft.shard.shard import Shard


class Factories(NamedTuple):
    """Constructors of the components that the simulator replaces with instrumented subclasses."""

    peers: Callable[..., Peers] = Peers
    busy: Callable[..., Busy] = Busy
    wall_clocks: Callable[..., WallClocks] = WallClocks
    shard: Callable[..., Shard] = Shard
    clocks: Callable[..., Clocks] = Clocks
    reads: Callable[..., Reads] = Reads
    forwarding: Callable[..., Forwarding] = Forwarding


class NodeServices(NodeState[S_co]):
    """The part of a node that a shard is built from. `Node` adds the components that work across shards."""

    def __init__(
        self,
        settings: Settings,
        clock: Clock,
        random: Random,
        table: CommandTable,
        config: ConfigGroup,
        run_id: str,
        first_shards: int,
        factories: Factories,
    ) -> None:
        super().__init__(settings, clock, random, table, config, run_id)
        self.jobs = Jobs()
        self.slot_map = SlotMap(self, first_shards)
        self.peers = factories.peers()
        self.liveness = Liveness(settings, clock, self.peers, {config.group: config.raft})

        # Clients.
        self.desk = Desk(settings, clock)
        self.turns = Turns(settings, clock, self.desk, self.often)
        self.slices = Slices(clock, self.desk)
        self.pause = Pause(self.desk, clock, self._on_pause_changed)
        self.limits = MemoryLimits(settings, self.desk)
        self.channels = Channels(self, self.desk, self.peers, self.limits.replies)
        self.statistics = NodeStatistics()
        self.observer = Observer(self, self.desk, self.peers, self.statistics, self.on_mode_changed)
        self.busy = factories.busy(self, self.liveness)
        self.seen_scripts = SeenScripts(self)
        self.unpaused: Event[[]] = Event()
        """CLIENT PAUSE ended."""

        # Peers.
        self.founding = Founding()
        self.inbound = InboundLinks(self, self.desk)
        self.members = Members(self, self.inbound, self.peers)
        self.door = Door(self, self.desk, self.founding, self.inbound, self.liveness, self.members, self.peers)
        self.caller = NodeCaller(self, self.door, self.founding, self.members)
        self.memory = Memory(self, self.members, self.peers)
        self.wall_clocks = factories.wall_clocks(self, self.members)
        self.changes = ConfigChanges(config, self.peers, clock, random)

        # Memory and disk, which the shards share.
        self.rooms: list[Room] = []
        self.flushers: list[Flusher] = []
        self.flush_queue = FlushQueue()
        self.log_retention = LogRetention(settings)
        self.integrity = Integrity()
        self.duplicates = DuplicateKeys(config.tables, self._find_shard)
        self.eviction_hold = EvictionHold(settings, config, self.changes, self._recheck_memory)

    def is_plain(self) -> bool:
        """Return whether the node's mode allows the fast path. The field `plain` caches the result."""
        return not (self.loading or self.observer.monitors or self.pause.in_force)

    def on_mode_changed(self) -> None:
        """Update `plain` after loading has ended, or a pause or a monitor has started or ended."""
        self.plain = self.is_plain()

    def _on_pause_changed(self) -> None:
        self.on_mode_changed()
        if not self.pause.in_force:
            self.unpaused.emit()

    def _find_shard(self, group: GroupId) -> Shard | None:
        return self.sides[place_of(group)].shard if place_of(group) < len(self.sides) else None

    def _recheck_memory(self) -> None:
        for side, room in zip(self.sides, self.rooms, strict=True):
            room.look()
            side.visit()
