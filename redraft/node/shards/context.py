"""A node's side of a shard: the node as the parts of one shard see it.

Theory. A part that works for one shard needs the other parts of that shard (who leads it, what waits for it, its
flushes) and those that all shards share (clients, other nodes, settings). Together they are the shard's *side* of the
node. For the first shard that is the node itself, so a node with one shard has nothing else. For each further shard it
is a `FurtherSide`, with parts of its own for the shard, and the whole node's for the rest. What a tick does is the
node's alone (`node`).

Example. `SET k v` of a client goes to the side of k's shard (`switch`): its `router` puts the write into that shard's
batch, and the client's reply into the desk that all sides share.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING

from redraft.ids import SLOT_COUNT, NodeId
from redraft.node.parts import Parts
from redraft.node.transport.clock_messages import ClockWord
from redraft.raft.messages import SnapshotMeta

if TYPE_CHECKING:
    from redraft.node.clients.session import Session
    from redraft.node.routing.shard_router import Switch

SHARED = (
    "busy", "carrier", "channels", "clock", "cluster", "copier", "desk", "disk_watch", "door", "flush_queue",
    "founding", "front", "incoming", "input", "jobs", "loading", "log_repair", "members", "membership", "memory",
    "now_ms", "observer", "often", "pause", "peers", "placing", "plain", "pools", "process", "random", "receive",
    "resting", "run_id", "seen_scripts", "settings", "shutdown_requested", "slices", "slot_map", "spreads",
    "integrity", "limits", "log_retention", "started_ns", "statistics", "steady_ms", "table", "turns", "wall_clocks",
)  # fmt: skip
"""The attributes that a side shares with its node from the beginning."""
SHARED_LATER = ("changes", "config", "duplicates", "eviction_hold", "liveness", "pace", "stopping")
"""The attributes that it shares once the config group exists."""


class Side(Parts):
    """One node's side of a shard."""

    whole: Side
    """The node that this is a side of."""
    sides: list[Side]
    """The node's side of each of its shards, in the order of their groups: itself for the first one."""

    # Only the node itself has these.
    visited: list[Side]
    """The sides that have work: only they are visited by ticks."""
    awake: list[Side]
    """The sides that get Raft ticks: the first one, and those that do not rest (`resting`)."""
    in_turn: Sequence[Side]
    """Those of `awake` whose other parts the last Raft tick has looked after, too (`Resting.whose_turn`)."""
    switch: Switch | None
    """Takes commands to their sides; None while there is only one side."""

    is_visited = True
    is_stirred = False
    """Whether something has stirred this side since the last tick began: it is visited in the next one at least."""
    rests = False
    """Whether this side's group has no heartbeats and no elections for now."""
    idle_ticks = 0
    """Raft ticks since this side last had work."""

    # Ticks.

    def stir(self) -> None:
        """There is something to do on this side: ticks visit it from now on."""
        self.idle_ticks = 0
        if self.rests:
            self.rise()
        self.visit()

    def rise(self, silent_ticks: int = 0) -> None:
        """This side rests no more; from its leader's node nothing has come for `silent_ticks`."""
        self.whole.raft_clock.wake()
        if self is not self.whole:
            self.whole.awake.append(self)
        self.resting.wake(self, silent_ticks)
        self.visit()

    def visit(self) -> None:
        """Have the next tick visit this side, though there may be nothing to do."""
        self.is_stirred = True
        if not self.is_visited:
            self.is_visited = True
            self.whole.visited.append(self)
            if self is not self.whole:
                self.look_at_clock()

    def drop_idle_sides(self) -> None:
        """Remove the sides that have nothing left to do from `visited`. Called on the node itself."""
        visited = self.visited
        self.visited = []
        for side in visited:
            side.is_visited = side.is_stirred or side.replica.is_busy()
            side.is_stirred = False
            if side.is_visited:
                self.visited.append(side)

    def look_at_clock(self) -> None:
        """Update the time of a side that was not visited and is about to execute, so that it hides expired keys."""
        self.whole.tell_time(self)
        if self.shard.raft.leader is not None:
            self.shard.present.set_clock(self.state_ms)

    def tell_time(self, side: Side) -> None:
        """Tell a further side what time it is; each shard's state has its own."""
        side.now_ms, side.steady_ms = self.now_ms, self.steady_ms
        side.state_ms = side.clocks.now_ns(self.clock.monotonic_ns()) // 1_000_000

    def tick_group(self, now_ms: int) -> None:
        """A Raft clock interval has passed: give this side's member its tick."""
        raft = self.shard.raft
        raft.tick(now_ms)
        if not self.is_stirred and raft.has_ready():
            self.visit()

    def on_raft_tick(self) -> None:
        """The group has had its tick, and it is this side's turn."""
        self.leadership.tick()
        self.leadership.follow()
        self.reads.tick()
        self.forwarding.tick()
        self.evictor.tell()

    # What all sides share.

    def is_plain(self) -> bool:
        """Whether the node's state lets commands skip the resolver. The field `plain` caches the answer."""
        node = self.whole
        return not (node.loading or node.observer.monitors or node.pause.in_force)

    def congested(self) -> bool:
        """Whether clients should not be read: too much is proposed and not committed."""
        return not self.loading and True in [side.shard.congested for side in self.whole.visited]

    def clock_word(self) -> ClockWord:
        """What this node's clocks show, with the times of all shards' states."""
        now_ns = self.clock.monotonic_ns()
        return self.whole.clocks.word([side.clocks.state_word(now_ns) for side in self.whole.awake[1:]])

    def on_mode_changed(self) -> None:
        """The node has loaded, or a pause or a monitor has come or gone. `Pause` and `Observer` call this."""
        plain = self.is_plain()
        for side in self.sides:
            side.plain = plain

    def end_loading(self) -> None:
        """This side has its data, and takes commands from now on."""
        self.loading = False
        if self is self.whole:
            self.on_mode_changed()

    def follow_slots(self) -> None:
        """The config table or a local shard's slots have changed: update the routing."""
        node = self.whole
        ownership = node.shard.keyspace.ownership
        has_lost_slots = ownership is not None and ownership.slots != ((0, SLOT_COUNT - 1),)
        if node.switch is None and (len(node.config.table.shards) > 1 or has_lost_slots):  # the table may be old
            node.divide()
        if node.slot_map.refresh() and node.switch is not None:
            node.switch.look_again()

    def unwatch(self, session: Session) -> None:
        """A session watches nothing any more, here or at the leader."""
        side = self.sides[session.side]
        if session.watches_remotely:
            side.forwarding.forget_guest(session)
        side.watches.unwatch(session)

    # Looking in.

    @property
    def id(self) -> NodeId:
        """The id of this node."""
        return self.shard.raft.id

    def is_in_charge(self) -> bool:
        """Whether this node would execute a client's command for the shard: it serves, or it leads and has no lease
        only because of a rest, or it governs and a majority has answered it lately. No read may rely on this."""
        leader = self.shard.raft.leader
        if self.serves or leader is None:
            return self.serves
        return self.rests or leader.is_waking() or (self.governs and leader.was_answered_lately(self.monotonic_ms()))

    def monotonic_ms(self) -> int:
        """The time that leases go by, now."""
        return self.clock.monotonic_ns() // 1_000_000

    def databases(self) -> int:
        """How many databases clients may select: as many as the log says, or is about to say where this node leads.
        (Where other nodes hold the first shard, the settings say it.)"""
        if self.loading or self.shard.raft.leader is not None or not self.shard.is_held:
            return self.settings.databases
        return self.shard.keyspace.limit

    def flush(self, on_done: Callable[[], None] | None = None) -> None:
        """Write all shards' memtables into their images; `on_done` is called when all are durable."""
        left = len(self.sides)

        def on_side_flushed() -> None:
            nonlocal left
            left -= 1
            if not left and on_done is not None:
                on_done()

        for side in self.sides:
            side.stir()
            side.flusher.request(None if on_done is None else on_side_flushed)

    def evictable_bytes(self) -> int:
        """The bytes of the keys that may be evicted."""
        return self.evictor.evictable_bytes()

    def state_us(self) -> int:
        """The state's time now, in microseconds; this node's own while it loads."""
        return self.clock.now_us() if self.loading else self.clocks.now_ns(self.clock.monotonic_ns()) // 1000

    def check_parts(self) -> None:
        """Assert the invariants of what concerns this shard."""
        for part in (
            self.shard, self.watches, self.blocking, self.bundles, self.crowd, self.forwarding, self.guests, self.reads,
            self.durability_waits, self.evictor,
        ):  # fmt: skip
            part.check()

    # Other nodes.

    def lose_link(self, peer: NodeId) -> None:
        """The link to a node is gone, and with it what was under way for this shard."""
        self.shard.raft.on_lost(peer)
        self.forwarding.on_lost(peer)
        self.reads.on_lost(peer)

    def on_snapshot_brought(self, peer: NodeId, meta: SnapshotMeta) -> None:
        """A snapshot of this side's shard is with a node that wants it, whole and durable: have it installed."""
        self.shard.raft.send_snapshot(peer, meta)

    def on_snapshot_failed(self, peer: NodeId) -> None:
        """A snapshot of this side's shard did not arrive: begin anew with that node."""
        self.shard.raft.on_lost(peer)


class FurtherSide(Side):
    """One node's side of a shard that is not its first."""

    def __init__(self, node: Side) -> None:
        for name in SHARED:
            setattr(self, name, getattr(node, name))
        self.whole = node
        self.sides, self.place = node.sides, len(node.sides)
        self.state_ms = node.state_ms
        self.governs = self.serves = self.is_visited = self.is_stirred = self.rests = self.reads_snapshot = False
        self.idle_ticks = 0
        self.on_flushed = lambda: None
        self.prepared_snapshot = None
        self.wanting_snapshot = []
        self.sending_snapshots = {}


def share_config(side: Side) -> None:
    """Give a side the parts that exist once the node has its config group."""
    for name in SHARED_LATER:
        setattr(side, name, getattr(side.whole, name))
