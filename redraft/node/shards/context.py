"""One shard of a node: its state, its components, and the events that connect them.

A node has a context for every shard of the cluster. Where it holds no replica, the context only tracks the leader and
forwards commands. Components are built bottom-up, and each calls only those built before it.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import NamedTuple

from redraft.ids import NodeId
from redraft.keyspace.keyspace import Keyspace
from redraft.node.admission.checks import Admission
from redraft.node.admission.redirect import Redirect
from redraft.node.admission.session_commands import CallContext, SessionCommands
from redraft.node.base.events import Event
from redraft.node.base.state import ShardState
from redraft.node.dispatch.dispatcher import Router
from redraft.node.dispatch.forward_request import ForwardedRequest
from redraft.node.dispatch.read_batcher import Crowd
from redraft.node.dispatch.resolver import Resolver
from redraft.node.dispatch.transaction import Exec
from redraft.node.forwarding.follower_dispatch import Away
from redraft.node.forwarding.request_handler import Guests
from redraft.node.forwarding.write_batcher import Bundles
from redraft.node.replica.blocking import Blocking
from redraft.node.replica.durability_waits import DurabilityWaits
from redraft.node.replica.eviction import Evictor
from redraft.node.replica.expiry import Reaper
from redraft.node.replica.flusher import Flusher, ShardStorage
from redraft.node.replica.leadership import Leadership
from redraft.node.replica.memory_quota import Room
from redraft.node.replica.notifications import Notifications
from redraft.node.replica.proxy_sessions import ProxySessions
from redraft.node.replica.watches import Watches
from redraft.node.replica.write_quota import WriteQuota
from redraft.node.scripts.runner import Scripts
from redraft.node.shards.ready_loop import Replica
from redraft.node.shards.services import Factories, NodeServices
from redraft.raft.messages import SnapshotMeta
from redraft.shard.shard import AppliedPoint, Shard
from redraft.values.thresholds import Thresholds


class Stored(NamedTuple):
    """A shard's data on this node's disk."""

    loaded: tuple[Keyspace, AppliedPoint]
    """The keyspace in the image, and the log position that it reflects."""
    storage: ShardStorage


class Side(ShardState):
    """The components of one shard on one node. `Node.add_shard` creates it."""

    def __init__(
        self,
        node: NodeServices[Side],
        shard: Shard,
        storage: ShardStorage,
        new_context: Callable[[Side], CallContext],
        factories: Factories,
    ) -> None:
        super().__init__(node, shard)
        self.needs_leader: Event[[ForwardedRequest]] = Event()
        """A request cannot be executed locally and must be forwarded to the leader."""

        # The replica.
        self.clocks = factories.clocks(node, self, node.peers, node.wall_clocks)
        self.leadership = Leadership(node, self, self.clocks, node.desk, node.peers, node.wall_clocks)
        self.watches = Watches(shard.keyspace, node.table)
        self.proxies = ProxySessions(node, self, node.desk, node.peers)
        self.blocking = Blocking(node, self, node.desk, node.observer, self.proxies, self.watches)
        self.durability_waits = DurabilityWaits(node.desk, node.clock, shard.raft)
        self.flusher = Flusher(
            node,
            self,
            node.flush_queue,
            node.flushers,
            node.jobs,
            self.leadership,
            storage,
            node.log_retention,
            node.integrity,
        )
        self.reaper = Reaper(node, self, node.pause)
        self.room = Room(node, self, node.duplicates, node.eviction_hold, node.rooms)
        self.quota = WriteQuota(node.settings, node.limits, self.room, shard)
        self.evictor = Evictor(node, self, node.duplicates, node.pause, node.peers, self.room, self.watches)
        self.notifications = Notifications(node, self, node.channels)

        # Local execution.
        self.admission = Admission(node, self.room)
        self.redirect = Redirect(node, self, node.members, node.peers)
        self.session_commands = SessionCommands(node, node.observer, node.slices, node.statistics, new_context(self))
        self.scripts = Scripts(
            node,
            self,
            node.channels,
            self.clocks,
            node.observer,
            self.redirect,
            self.room,
            node.seen_scripts,
            self.session_commands,
            node.turns,
            self.watches,
            node.busy,
        )
        self.resolver = Resolver(
            node,
            self,
            self.admission,
            node.founding,
            node.pause,
            node.peers,
            self.redirect,
            self.room,
            self.scripts,
            node.slot_map,
        )
        self.crowd = Crowd(node, self, node.desk, self.leadership, node.turns)
        self.router = Router(
            node,
            self,
            self.blocking,
            node.busy,
            self.crowd,
            node.desk,
            node.observer,
            node.pause,
            self.quota,
            self.reaper,
            self.resolver,
            self.room,
            self.scripts,
            self.session_commands,
            node.statistics,
            node.turns,
            self.watches,
        )
        self.exec = Exec(
            node,
            self,
            node.channels,
            node.desk,
            self.needs_leader,
            node.observer,
            self.quota,
            self.resolver,
            self.router,
            self.session_commands,
            self.watches,
        )

        # Execution at another node, or for another node.
        self.reads = factories.reads(
            node,
            self,
            self.clocks,
            self.crowd,
            node.desk,
            self.leadership,
            self.needs_leader,
            node.peers,
            self.router,
            node.slot_map,
            node.turns,
        )
        self.bundles = Bundles(node, self, node.desk, self.needs_leader)
        self.forwarding = factories.forwarding(
            node,
            self,
            self.blocking,
            self.bundles,
            node.desk,
            self.exec,
            self.leadership,
            node.liveness,
            node.observer,
            node.pause,
            node.peers,
            self.reads,
            self.redirect,
            self.resolver,
            self.room,
            self.router,
            node.slot_map,
            node.turns,
            self.watches,
        )
        self.away = Away(
            node,
            self,
            self.bundles,
            self.forwarding,
            node.peers,
            self.reads,
            self.redirect,
            self.resolver,
            self.router,
            node.seen_scripts,
            node.turns,
            self.watches,
        )
        self.guests = Guests(
            node,
            self,
            self.admission,
            self.blocking,
            node.desk,
            self.exec,
            self.forwarding,
            self.leadership,
            node.pause,
            node.peers,
            self.proxies,
            self.router,
            node.slot_map,
            node.turns,
            self.watches,
        )

        self.replica = Replica(
            node,
            self,
            self.blocking,
            self.clocks,
            node.desk,
            self.durability_waits,
            self.evictor,
            self.flusher,
            node.flushers,
            self.forwarding,
            self.leadership,
            node.memory,
            node.peers,
            self.proxies,
            self.reads,
            self.reaper,
            self.room,
            node.turns,
            self.watches,
            storage,
        )
        self._subscribe()
        self._register(node)

    def _subscribe(self) -> None:
        """Connect the events of this shard's components."""
        self.scheduled.subscribe(self.look_at_clock)
        self.needs_leader.subscribe(self.forwarding.forward)
        self.router.permit_missing.subscribe(self.away.route)
        self.crowd.unbatched.subscribe(self.reads.execute_alone)
        leadership = self.leadership
        for part in (
            self.replica, self.blocking, self.forwarding, self.watches, self.reads, self.durability_waits, self.guests,
            self.evictor,
        ):  # fmt: skip
            leadership.lost.subscribe(part.on_leadership_lost)
        leadership.peer_deposed.subscribe(self.forwarding.on_leader_lost, self.reads.on_lost)
        leadership.won.subscribe(self.clocks.lead, self.blocking.clear)
        leadership.became_ready.subscribe(self.room.look)
        leadership.refreshed.subscribe(self.forwarding.step)
        leadership.transferring.subscribe(partial(self.replica.propose, everything=True))
        self.shard.raft.on_asked = self.stir
        self.shard.trial.quota = self.quota
        self.scripts.follow(self.shard)

    def _register(self, node: NodeServices[Side]) -> None:
        """Connect this shard to the node's shared components and settings."""
        node.rooms.append(self.room)
        node.flushers.append(self.flusher)
        node.limits.add_shard(self.shard)
        node.liveness.add(self.shard.group, self.shard.raft)
        node.observer.adopt(self)
        node.observer.was_reset.subscribe(self.evictor.reset_statistics)
        node.unpaused.subscribe(self._expire_overdue_keys)
        self.shard.executor.on_slow = node.observer.on_slow
        for name in Thresholds.__struct_fields__:
            node.settings.on_change(name.replace("_", "-"), self.leadership.follow_thresholds)
        for name in ("maxmemory", "maxmemory-policy"):
            node.settings.on_change(name, self.room.look)
        for name in ("maxmemory-policy", "lfu-log-factor", "lfu-decay-time"):
            node.settings.on_change(name, self.evictor.follow_policy)
        self.evictor.follow_policy()

    def _expire_overdue_keys(self) -> None:
        """Delete the keys that expired during a pause before a resumed client can count them."""
        if not self.rests:
            self.visit()
            self.reaper.step()

    def update_time(self, now_ns: int) -> None:
        """Refresh `state_ms` for the monotonic time `now_ns`."""
        self.state_ms = self.clocks.now_ns(now_ns) // 1_000_000

    def look_at_clock(self) -> None:
        """Refresh the time of a shard that this tick has not visited, so that reads hide expired keys."""
        self.update_time(self._node.clock.monotonic_ns())
        if self.shard.raft.leader is not None:
            self.shard.present.set_clock(self.state_ms)

    def tick_group(self, now_ms: int) -> None:
        """Advance the shard's Raft clock by one tick."""
        raft = self.shard.raft
        raft.tick(now_ms)
        if not self.is_stirred and raft.has_ready():
            self.visit()

    def on_raft_tick(self) -> None:
        """Run the shard's periodic work after a Raft tick."""
        self.leadership.tick()
        self.leadership.follow()
        self.reads.tick()
        self.forwarding.tick()
        self.evictor.tell()

    def check_parts(self) -> None:
        """Assert the invariants of this shard's components."""
        for part in (
            self.shard, self.watches, self.blocking, self.bundles, self.crowd, self.forwarding, self.proxies, self.reads,
            self.durability_waits, self.evictor,
        ):  # fmt: skip
            part.check()

    def lose_link(self, peer: NodeId) -> None:
        """Handle the loss of a peer link and of this shard's messages in flight on it."""
        self.shard.raft.on_lost(peer)
        self.forwarding.on_lost(peer)
        self.reads.on_lost(peer)

    def on_snapshot_brought(self, peer: NodeId, meta: SnapshotMeta) -> None:
        """Tell a peer to install a snapshot that it has fully received and persisted."""
        self.shard.raft.send_snapshot(peer, meta)

    def on_snapshot_failed(self, peer: NodeId) -> None:
        """Restart replication to a peer after a failed snapshot transfer."""
        self.shard.raft.on_lost(peer)
