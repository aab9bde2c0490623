"""A node's connections: its clients, its peers, and the statistics of their requests.

The components are built in groups. Each group is given only those built before it.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from random import Random

from redraft.cluster.metadata_group import MetadataGroup
from redraft.commands.command import Command
from redraft.commands.table import CommandTable
from redraft.common.clock import Clock
from redraft.config.settings import Settings
from redraft.ids import NodeId
from redraft.node.base.events import Event
from redraft.node.base.jobs import Jobs
from redraft.node.base.slot_map import SlotMap
from redraft.node.base.state import NodeState, S_co, ShardState
from redraft.node.base.wait_limit import leader_wait_ms
from redraft.node.peers.amnesia import StateLossDetector
from redraft.node.peers.bootstrap import Bootstrap
from redraft.node.peers.clock_offsets import ClockOffsets
from redraft.node.peers.dialer import NodeDialer
from redraft.node.peers.fencing import Fencing
from redraft.node.peers.fsync_modes import FsyncModes
from redraft.node.peers.inbound import InboundLinks
from redraft.node.peers.index_builds import IndexBuilds
from redraft.node.peers.members import Members
from redraft.node.peers.metadata_proposals import MetadataProposals
from redraft.node.peers.outcome_inquiries import OutcomeInquiries
from redraft.node.peers.routes import Routes
from redraft.node.peers.slow_nodes import SlowNodes
from redraft.node.peers.unresponsive import UnresponsivePeers
from redraft.node.sessions.change_waits import ChangeWaits
from redraft.node.sessions.cluster_clients import ClusterClients
from redraft.node.sessions.gather import Gatherer
from redraft.node.sessions.incremental import IncrementalRunner
from redraft.node.sessions.memory_limits import MemoryLimits
from redraft.node.sessions.pause import Pause
from redraft.node.sessions.peer_barrier import PeerBarrier
from redraft.node.sessions.registry import SessionRegistry
from redraft.node.sessions.report_barrier import ReportBarrier
from redraft.node.sessions.retry_limit import RetryLimit
from redraft.node.sessions.session import Session
from redraft.node.sessions.siblings import Siblings
from redraft.node.sessions.time_slices import TimeSlices
from redraft.node.stats.counters import NodeStatistics
from redraft.node.stats.recorder import StatsRecorder
from redraft.node.stats.request_tracer import RequestTracer
from redraft.node.stats.shard_load import ShardLoad
from redraft.node.stats.sibling_monitors import SiblingMonitors
from redraft.node.transport.liveness import Liveness
from redraft.node.transport.outbox import Outbox
from redraft.node.transport.peer_sync import PeerSync
from redraft.node.transport.queries import PeerQueries


class NetworkComponents:
    """What a node knows about its peers, and its exchanges with them that belong to no shard."""

    def __init__(
        self,
        node: NodeState[ShardState],
        registry: SessionRegistry,
        peers: Outbox,
        jobs: Jobs,
        new_clock_offsets: Callable[..., ClockOffsets],
    ) -> None:
        self.liveness = Liveness(node.settings, node.clock, peers, node.rafts)
        self.queries = PeerQueries(node, peers, registry.timers)
        self.peer_sync = PeerSync(peers, self.queries)
        self.bootstrap = Bootstrap()
        self.admitting_peer: Event[[str]] = Event()
        """A peer is in its handshake. A subscriber refuses it by raising a `CommandError` with the given prefix."""
        self.peer_rejected: Event[[Session, NodeId]] = Event()
        """A peer has failed to prove that it knows the cluster secret."""
        self.inbound = InboundLinks(node, registry)
        self.members = Members(node, self.inbound, self.liveness, peers)
        self.fencing = Fencing(node, registry, self.bootstrap, self.inbound, self.liveness, self.members, peers)
        self.dialer = NodeDialer(node, self.fencing, self.bootstrap, self.members)
        self.routes = Routes(node, self.fencing, self.inbound, self.liveness, self.members)
        self.unresponsive = UnresponsivePeers(node, self.fencing, self.inbound, self.liveness)
        self.state_loss = StateLossDetector(node, self.members, peers, self.fencing)
        self.clock_offsets = new_clock_offsets(node, self.members)
        self.slow_nodes = SlowNodes(node, jobs, self.queries, self.peer_sync)
        self.index_builds = IndexBuilds(self.queries, self.peer_sync)
        self.fsync_modes = FsyncModes(node.id, node.settings, self.queries, self.peer_sync)
        self.proposals = MetadataProposals(
            node.config, peers, node.running, node.random, node.scheduler, lambda: leader_wait_ms(node.settings)
        )


class ClientComponents:
    """What all sessions share: time slices, buffer limits, pauses, and commands that involve other nodes."""

    def __init__(
        self,
        node: NodeState[ShardState],
        registry: SessionRegistry,
        peers: Outbox,
        queries: PeerQueries,
        peer_sync: PeerSync,
        on_pause_changed: Callable[[], None],
    ) -> None:
        settings = node.settings
        clock = node.clock
        self._on_pause_changed = on_pause_changed
        self.slices = TimeSlices(settings, clock, registry, node.log_throttle)
        self.incremental = IncrementalRunner(clock, registry)
        self.change_waits = ChangeWaits(registry, clock)
        self.limits = MemoryLimits(settings, registry)
        self.pause = Pause(registry, clock, self._report_pause)
        self.unpaused: Event[[]] = Event()
        """CLIENT PAUSE ended."""
        self.siblings = Siblings(node)
        self.gatherer = Gatherer(node, registry, queries)
        self.peer_barrier = PeerBarrier(registry, peers, queries, clock)
        self.cluster_clients = ClusterClients(clock, registry, queries, peer_sync)
        self.count_receivers: Callable[[Command, bytes, Session | None], int] = lambda command, channel, session: 0
        """The reply to a PUBLISH whose message is sent later or by another node. Pub/Sub sets it."""
        self.was_reset: Event[[Session]] = Event()
        """A client has sent RESET, so its session must lose all state."""

    def _report_pause(self) -> None:
        self._on_pause_changed()
        if not self.pause.is_active:
            self.unpaused.emit()


class StatsComponents:
    """A node's counters, MONITOR, SLOWLOG and LATENCY, request latency, and the load of its shards."""

    def __init__(
        self,
        node: NodeState[ShardState],
        registry: SessionRegistry,
        peers: Outbox,
        queries: PeerQueries,
        siblings: Siblings,
        on_monitors_changed: Callable[[], None],
    ) -> None:
        self.counters = NodeStatistics()
        self.recorder = StatsRecorder(node, registry, peers, self.counters, siblings, on_monitors_changed)
        self.sibling_monitors = SiblingMonitors(node, registry, self.recorder, siblings, queries)
        self.requests = RequestTracer(node, registry)
        self.recorder.was_reset.subscribe(self.requests.reset)
        self.shard_load = ShardLoad(node)


class NodeConnections(NodeState[S_co]):
    """A node's sessions, peers and statistics. `NodeResources` adds the groups that its replicas share."""

    def __init__(
        self,
        settings: Settings,
        clock: Clock,
        random: Random,
        table: CommandTable,
        config: MetadataGroup,
        run_id: str,
        first_shards: int,
        new_outbox: Callable[..., Outbox],
        new_clock_offsets: Callable[..., ClockOffsets],
    ) -> None:
        super().__init__(settings, clock, random, table, config, run_id)
        self.jobs = Jobs()
        self.persisting: Sequence[object] = []
        """The Readies that are being made durable."""
        self.slot_map = SlotMap(self, first_shards)
        self.peers = new_outbox()
        self.registry = SessionRegistry(settings, clock, self.id, self.scheduler)

        registry = self.registry
        peers = self.peers
        on_mode_changed = self.on_mode_changed
        self.network = NetworkComponents(self, registry, peers, self.jobs, new_clock_offsets)
        queries = self.network.queries
        peer_sync = self.network.peer_sync
        self.clients = ClientComponents(self, registry, peers, queries, peer_sync, on_mode_changed)
        self.stats = StatsComponents(self, registry, peers, queries, self.clients.siblings, on_mode_changed)
        self.inquiries = OutcomeInquiries(self, self.network.queries, self.network.liveness, self.registry.timers)
        self.retries = RetryLimit(self, registry.timers)
        self.report_barrier = ReportBarrier(self, registry)

    def is_unfit_to_lead(self, peer: NodeId) -> bool:
        """Whether a peer is slow, or lacks disk space."""
        return peer in self.disk.full_nodes or peer in self.network.slow_nodes.causes

    def successors_with_correct_clocks(self) -> set[NodeId]:
        """The peers to which this node transfers its shards while its own wall clock is skewed."""
        reachable = filter(self.network.members.is_reachable, self.peers.linked_to())
        synchronized = filter(self.network.clock_offsets.is_peer_synchronized, reachable)
        return {peer for peer in synchronized if not self.is_unfit_to_lead(peer)}

    def on_mode_changed(self) -> None:
        """Update `fast_path` after loading has ended, or a pause or a monitor has started or ended."""
        raise NotImplementedError
