"""Which shards rest, and when all of an idle node does: a thousand idle shards cost what a few do, and those little.

Theory. A shard in which nothing has happened for a while needs no heartbeats: what they tell is whether nodes live, and
that is the same for all shards. So its leader has the group rest (`raft.member`), and Raft's ticks pass its side by at
every member. It wakes when there is something to do there (`Node.stir`). A follower also wakes when its leader's node
falls silent, or a link to it is opened. That costs nothing while all nodes are there, and no shard is left
without a leader behind a cut: a member that does not hear the leader's node wakes as a follower that has heard nothing.

A node is *absent* from when it falls silent or loses a link, until its next frame. A leader rests without absent
members as long as the others are a majority, so a dead node keeps no shard awake. It wakes when they are no majority
any more, and when an absent member is back: that one may lack entries.

Nodes hear of each other twice a second anyway (`door`), also where they have nothing to say.

A node that has nothing of a shard only wants to know who leads it, and that is seldom news. So its side rests as well.

What rests has no lease, so the first read after a rest waits for a round of heartbeats.

When no further shard is awake, and nothing happens in the first one, the node sleeps through the Raft ticks in which
nothing is due (`raft_clock`). Most clusters have only that shard, and a rest costs something: the first read waits, and
a leader that falls silent is missed half a second later. So the first shard rests much later than the others, and
whatever a client says counts as its work; the config group rests only after it. Their members still get the node's
ticks, and only count them. Then the beats of the nodes are all that is left.

Invariants: a further side is in `Node.awake` or rests, and the first one is always there; no member of a group rests
whose leader's node was found silent; nothing waits for a tick at a side that rests (`_needs_ticks`), and no such side
hands its lead over.

The file is long because when a group may rest and when it must wake both depend on which nodes are heard.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator, Sequence
from typing import Protocol

from redraft.ids import NO_NODE, NodeId
from redraft.keyspace.database import Database
from redraft.levels import ALL_RESTING, RESTING
from redraft.node.base.state import NodeState
from redraft.node.base.timers import Timer
from redraft.node.clients.registry import Desk
from redraft.node.peers.bootstrap import Founding
from redraft.node.peers.clock_offsets import WallClocks
from redraft.node.peers.fencing import BEAT_MS, Door
from redraft.node.peers.metadata_proposals import ConfigChanges
from redraft.node.replica.memory_quota import RESERVE
from redraft.node.shards.context import Side
from redraft.node.transport.liveness import Liveness
from redraft.raft.member import RaftNode

IDLE_TICKS = 40
"""Raft ticks without work after which a shard may rest, and the node sleep."""
FIRST_IDLE_TICKS = 200
"""Raft ticks without work after which the first shard may rest."""
MANY_AWAKE = 64
"""Where more shards than this are awake, they rest sooner in proportion. Heartbeats for a thousand take more than a
node has: its ticks would grow long, and so would the wait for the rest that ends it."""
LEAST_IDLE_TICKS = 3
"""However many are awake, a shard rests after no fewer ticks without work."""
TURN_TICKS = LEAST_IDLE_TICKS + 1
"""Where many shards are awake, each has its turn once in so many ticks, and so between its last work and its rest."""
SOON_MS = 10_000
"""A shard does not rest if one of its keys is over by then."""
ALONE_MS = 1000
"""How long the only node of a cluster sleeps, once it has been idle for `IDLE_TICKS`."""


class Sleeper(Protocol):
    """What rests and wakes with a group's member: a side, or `ConfigRest`."""

    @property
    def rests(self) -> bool: ...

    def stir(self) -> None: ...

    def rise(self, silent_ticks: int) -> None: ...


class ConfigRest:
    """The rest of the config group, which has no side."""

    def __init__(self, node: NodeState[Side], door: Door) -> None:
        self._node = node
        self._door = door
        self.woke_at = 0
        """The Raft tick in which it was last woken."""

    @property
    def rests(self) -> bool:
        """Whether its member here rests."""
        return self._node.config.raft.rests

    def stir(self) -> None:
        """There is something to do in the group."""
        self.rise(0)

    def rise(self, silent_ticks: int) -> None:
        """Rest no more; from the leader's node nothing has come for `silent_ticks`."""
        self._node.group_waking.emit()  # the ticks that the node has slept through belong to the rest
        self.woke_at = self._door.now
        self._node.config.raft.wake(self._node.monotonic_ms(), 0, silent_ticks)


class Resting:
    """The shards of one node that rest, and those that do not."""

    def __init__(
        self,
        node: NodeState[Side],
        changes: ConfigChanges,
        desk: Desk,
        door: Door,
        founding: Founding,
        liveness: Liveness,
        wall_clocks: WallClocks,
    ) -> None:
        self._node = node
        self._changes = changes
        self._desk = desk
        self._door = door
        self._founding = founding
        self._liveness = liveness
        self._wall_clocks = wall_clocks
        self.patience_ticks, self.first_patience_ticks = IDLE_TICKS, FIRST_IDLE_TICKS
        self.many_awake = MANY_AWAKE
        self.config = ConfigRest(node, door)
        self._ticks = 0
        self._rest_began_at: dict[int, int] = {}
        """When each further shard that rests began to, in ticks."""
        self._expiry_timers: dict[int, Timer] = {}
        """For each resting shard with expiring keys, the timer that wakes it."""
        self._heard_at: dict[NodeId, int] = {}
        """The tick in which something came last from each node; an earlier one if it is expected soon."""
        self._silent: set[NodeId] = set()
        self._present: set[NodeId] = set()
        """The nodes from which something has come since they last fell silent or lost a link."""

    def tick(self) -> bool:
        """A Raft tick: check which shards may rest. Returns whether a side in `Node.awake` has begun to rest."""
        self.skip_ticks(1)
        node, begun = self._node, 0
        is_full, patience_ticks = self._is_full(), self.patience_ticks
        if len(node.awake) > self.many_awake:
            patience_ticks = max(LEAST_IDLE_TICKS, patience_ticks * self.many_awake // len(node.awake))
        for side in node.awake[1:]:
            begun += self._look_at(side, patience_ticks, is_full)
        self._look_at_first(is_full)
        self._look_at_config()
        return begun > 0

    def whose_turn(self, awake: Sequence[Side]) -> Sequence[Side]:
        """The sides whose clocks, standings and timeouts this Raft tick looks after: all that are awake, unless these
        are many. A tick that did so for a thousand would leave no time for their messages, just when all of them have
        lost their leader. Raft's own ticks never wait for a turn."""
        if len(awake) <= self.many_awake:
            return awake
        return [side for side in awake if not side.place or (side.place + self._ticks) % TURN_TICKS == 0]

    def _look_at(self, side: Side, patience_ticks: int, is_full: bool) -> bool:
        """Take the next step towards the rest of a side that is awake; return whether that has begun."""
        raft = side.shard.raft
        # A follower rests with its leader whatever level it knows of: its own table may be behind.
        may_begin = self._node.config.table.level >= (RESTING if side.place else ALL_RESTING)
        if raft.rests and (side.idle_ticks == 1 or _needs_ticks(side)):
            # It got work after the rest was announced, or it has a timeout, which would not run during the rest.
            raft.wake(self._node.monotonic_ms(), 0)
        elif raft.rests and raft.leader_id in self._silent:  # it fell silent while this member waited for its disk
            raft.wake(self._node.monotonic_ms(), 0, self._election_ticks())
        elif (raft.rests or (may_begin and self._is_outside(side, patience_ticks))) and not raft.has_ready():
            # The announcement was sent, and what came with it is durable.
            self._begin(side)
        elif (
            may_begin
            and side.idle_ticks > patience_ticks
            and raft.may_rest(self._absent_from(raft))
            and not side.shard.keyspace.waiters.by_token
            and not (self._has_work(side, SOON_MS) or (is_full and side.room.evictable_bytes()))
        ):
            raft.rest()
        return side.rests

    def _look_at_first(self, is_full: bool) -> None:
        side = self._node.sides[0]
        raft = side.shard.raft
        if side.rests and raft.must_wake():
            side.stir()
        if side.rests:
            silent_ticks = self._ticks - self._heard_at.get(raft.leader_id, self._ticks)
            side.reads.on_alive(silent_ticks * self._node.settings.heartbeat_interval)
        elif raft.rests or not raft.is_alone:  # one that has announced a rest may be alone since
            self._look_at(side, self.first_patience_ticks, is_full)

    def _look_at_config(self) -> None:
        node = self._node
        raft = node.config.raft
        if raft.must_wake():
            self.config.stir()
        elif (
            node.sides[0].rests
            and not raft.rests
            and self._door.now - self.config.woke_at > self.patience_ticks
            and raft.may_rest(self._absent_from(raft))
        ):
            raft.rest()

    def _sleepers(self) -> Iterator[tuple[RaftNode, Sleeper]]:
        """This node's member of each group, with what wakes it."""
        yield self._node.config.raft, self.config
        for side in self._node.sides:
            yield side.shard.raft, side

    def wake_needed(self) -> None:
        """Behind `tick`, when no side that rests is in `Node.awake` any more: wake those that must not rest."""
        node = self._node
        for side in node.sides if self._is_full() else ():
            if side.rests and side.shard.raft.leader is not None and side.room.evictable_bytes():
                side.stir()
        for side in node.sides[1:] if self._wall_clocks.is_wrong else ():
            if side.shard.raft.leader is not None and not side.shard.raft.is_alone:
                side.stir()  # it is to hand over, which it finds out only while it is awake (`clocks`)
        self._listen()

    def check(self) -> None:
        """Assert the invariants."""
        awake = [side.shard.group for side in self._node.awake]
        assert sorted(awake) == [side.shard.group for side in self._node.sides if not (side.rests and side.place)]
        for raft, sleeper in self._sleepers():
            assert not (sleeper.rests and _follows(raft, self._silent)), "it rests with a leader that is silent"
        for side in self._node.sides:
            assert not (side.rests and (_needs_ticks(side) or side.leadership.hands_over())), "it rests and needs ticks"

    def _is_outside(self, side: Side, patience_ticks: int) -> bool:
        """Whether this node has nothing of a shard, knows who leads it, and has nothing to ask there."""
        raft = side.shard.raft
        is_outside = side.idle_ticks > patience_ticks and raft.conf.is_unknown and raft.leader_id != NO_NODE
        return is_outside and side.forwarding.is_idle and not _needs_ticks(side)

    def skip_ticks(self, ticks: int) -> None:
        """Count Raft ticks that were skipped because nothing was due."""
        self._ticks += ticks
        for side in self._node.awake:
            side.idle_ticks += ticks

    def ticks_to_due(self) -> int:
        """In how many Raft ticks the node must tick again if nothing happens before: 1 unless it is idle. (A node that
        is alone counts as idle after one tick without work.)"""
        node = self._node
        side = node.sides[0]
        if not side.idle_ticks or len(node.awake) > 1:
            return 1
        raft, table = side.shard.raft, node.config.table
        if (side.idle_ticks <= self.patience_ticks and not raft.is_alone) or (raft.rests and not side.rests):
            return 1
        if self._founding.under_way or node.shutdown_requested is not None or self._changes.pending():
            return 1
        if table.moves or table.recovery:
            return 1
        if raft.leader is not None and self._has_work(side, BEAT_MS):
            return 1
        if any(self._liveness.excuses(each.leader_id) for each in (raft, node.config.raft)):
            return 1  # for how long that goes on is counted in ticks (`liveness`)
        due = min(part.ticks_to_due() for part in (raft, node.config.raft, self._door))
        is_lonely = raft.is_alone and len(table.nodes) == 1 and side.idle_ticks > self.patience_ticks
        if is_lonely and due > 1 and not self._has_work(side, ALONE_MS):
            return max(due, ALONE_MS // node.settings.heartbeat_interval)
        if heard := [heard for peer, heard in self._heard_at.items() if peer not in self._silent]:
            due = min(due, min(heard) + self._patience_ticks() + 1 - self._ticks)  # those that rest are to wake in time
        return max(1, due)

    def has_heartbeats(self) -> bool:
        """Whether the first shard or the config group is awake, so that heartbeats wake the node."""
        return not (self._node.sides[0].rests and self.config.rests)

    def _is_full(self) -> bool:
        """Whether keys may soon have to go to make room. They go from all shards alike, so a shard with keys stays
        awake."""
        limit = self._node.settings.maxmemory
        return limit > 0 and self._node.sides[0].room.used_bytes()[0] > limit - limit // RESERVE

    def _begin(self, side: Side) -> None:
        side.rests = True
        if side.place:  # else ticks go on
            self._liveness.on_rest(side.shard.group)
            self._rest_began_at[side.shard.group] = self._ticks
        due_ms = [database.due[0][0] for database in self._reaped(side) if database.due]
        if due_ms and side.shard.raft.leader is not None:
            left_ms = max(0, min(due_ms) - side.clocks.now_ms())
            deadline_ns = self._node.clock.monotonic_ns() + left_ms * 1_000_000
            self._expiry_timers[side.shard.group] = self._desk.timers.at(deadline_ns, side.stir)

    def wake(self, side: Side, silent_ticks: int = 0) -> None:
        """A side rests no more."""
        side.rests, side.idle_ticks = False, 0
        self._liveness.on_wake(side.shard.group)
        if (timer := self._expiry_timers.pop(side.shard.group, None)) is not None:
            timer.cancel()
        ticks = self._ticks - self._rest_began_at.pop(side.shard.group, self._ticks)
        raft = side.shard.raft
        if raft.rests and raft.leader_id in self._heard_at:
            self._expect_soon(raft.leader_id)  # a follower tells its leader that it wakes, and that one answers
        raft.wake(self._node.monotonic_ms(), ticks, silent_ticks)
        side.reads.on_alive(silent_ticks * self._node.settings.heartbeat_interval)

    def follow_active_expire(self) -> None:
        """`active-expire` has changed: wake the leaders that have keys to remove, for which they may have no timer."""
        for side in self._node.sides:
            if side.rests and side.shard.raft.leader is not None and any(each.due for each in self._reaped(side)):
                side.stir()

    # Other nodes.

    def on_frame(self, peer: NodeId) -> None:
        """Something has come from a node."""
        self._heard_at[peer] = self._ticks
        if peer not in self._present:
            self._present.add(peer)
            self._silent.discard(peer)
            self._wake_leaders_of(peer)

    def on_bytes(self, peer: NodeId) -> None:
        """A part of a large frame has come from a node. Its beats wait behind that."""
        self._heard_at[peer] = self._ticks

    def on_link_opened(self, peer: NodeId) -> None:
        """A link to a node, or from it, is new: it may have been started anew."""
        self._heard_at[peer] = self._ticks
        self._wake_followers_of(peer, 1)
        self._wake_leaders_of(peer)

    def on_link_lost(self, peer: NodeId) -> None:
        """A link to a node, or from it, is gone. The shards that it leads rest for an election's time more, unless
        it is heard again: they could not elect another leader before."""
        self._expect_soon(peer)
        self._on_absent(peer)

    def _expect_soon(self, peer: NodeId) -> None:
        """Take a node for silent unless it is heard within an election's time, and do not wait for two beats."""
        as_if_heard_at = self._ticks + self._election_ticks() - self._patience_ticks() - 1
        self._heard_at[peer] = min(as_if_heard_at, self._heard_at.get(peer, as_if_heard_at))

    def _listen(self) -> None:
        """Wake the shards of a node that is silent, and not excused. Each member then waits for a random time, as if it
        had heard its leader until an election's time ago."""
        for peer, heard in self._heard_at.items():
            if self._ticks - heard <= self._patience_ticks() or peer in self._silent:
                continue
            if not self._liveness.excuses(peer):
                self._silent.add(peer)
                self._on_absent(peer)
                for raft in (self._node.config.raft, *[side.shard.raft for side in self._node.awake]):
                    if raft.leader_id == peer:
                        raft.miss_leader(self._election_ticks())
                self._wake_followers_of(peer, self._election_ticks())

    def _election_ticks(self) -> int:
        return self._node.settings.election_timeout // self._node.settings.heartbeat_interval

    def _patience_ticks(self) -> int:
        """For how many ticks nothing may come from a node."""
        beat_ticks = BEAT_MS // self._node.settings.heartbeat_interval
        return max(self._election_ticks(), 2 * beat_ticks + 1)

    def is_absent(self, peer: NodeId) -> bool:
        """Whether nothing has come from another node since it fell silent or lost a link."""
        return peer not in self._present

    def _absent_from(self, raft: RaftNode) -> Collection[NodeId]:
        """The followers of a leader here whose nodes are absent."""
        return () if raft.leader is None else raft.leader.followers.keys() - self._present

    def _on_absent(self, peer: NodeId) -> None:
        """Wake the groups that are led here, and lack a majority without a node."""
        self._present.discard(peer)
        for raft, sleeper in self._sleepers():
            if raft.rests and raft.leader is not None and not raft.leader.can_do_without(self._absent_from(raft)):
                sleeper.stir()

    def _wake_followers_of(self, peer: NodeId, silent_ticks: int) -> None:
        """Wake the groups that a node leads; it was silent for `silent_ticks`."""
        for raft, sleeper in self._sleepers():
            if sleeper.rests and _follows(raft, (peer,)):
                sleeper.rise(silent_ticks)

    def _wake_leaders_of(self, peer: NodeId) -> None:
        """Wake the groups that are led here and of which a node is a member: it may lack entries, or know no leader."""
        for raft, sleeper in self._sleepers():
            if raft.rests and raft.leader is not None and peer in raft.leader.followers:
                sleeper.stir()

    def _reaped(self, side: Side) -> list[Database]:
        """The parts of a shard's keyspace from which its leader removes what has expired of its own accord (`reaper`)."""
        keyspace = side.shard.keyspace
        return keyspace.parts() if self._node.settings.active_expire else [keyspace.receipts]

    def _has_work(self, side: Side, soon_ms: int) -> bool:
        """Whether something is under way in a shard that is led here, or a key's time is over that soon."""
        by_ms = side.clocks.now_ms() + soon_ms
        return (
            side.shard.has_writes()
            or side.replica.wants_tick()
            or side.room.over_bytes > 0
            or any(database.is_due(by_ms) for database in self._reaped(side))
        )


def _follows(raft: RaftNode, peers: Collection[NodeId]) -> bool:
    """Whether a member's leader is one of some nodes. (One that is outside of its group follows nobody.)"""
    return raft.leader_id in peers and raft.leader_id in raft.conf.members()


def _needs_ticks(side: Side) -> bool:
    """Whether a client waits at a side for something that only a tick may bring. Such a side does not begin to rest,
    and whoever makes this true at one that rests must stir it."""
    return side.forwarding.needs_ticks() or side.reads.needs_ticks()
