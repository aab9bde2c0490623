"""Quiesces idle shards and lets an idle node sleep, so that idle cost barely depends on the shard count.

An idle shard needs no heartbeats, since node liveness is the same for all shards and nodes ping each other twice a
second anyway (`fencing`). So its leader quiesces the group (`raft.member`), and all members stop ticking it. It wakes
when it gets work (`stir`). A follower also wakes when its leader's node falls silent or reconnects, so a partition
leaves no shard leaderless. A node without a replica only tracks the leader, and quiesces the shard too.

A node is absent from when it falls silent or loses a link until its next frame. A leader may quiesce as long as the
present members form a quorum, so a dead node keeps no shard awake. It wakes when that quorum is lost, or when an absent
member returns and may need entries.

Quiescence has a cost: there is no lease, so the first read waits for a heartbeat round, and leader failure is detected
half a second later. Most clusters have one shard, so the first shard quiesces much later than the others, and any
client input counts as its activity. The metadata group quiesces only after it. Both keep counting the node's ticks, and
only the pings remain. When the first shard is idle and no other is awake, the node sleeps through Raft ticks with no
work (`ticker`).

Invariants: the first shard is always in `awake`, and any other shard is unless quiesced; no follower stays quiesced
once its leader's node is found silent; a quiesced shard has nothing waiting for a tick (`_needs_ticks`) and no
leadership transfer in progress.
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
"""Idle Raft ticks after which a shard may quiesce and the node may sleep."""
FIRST_IDLE_TICKS = 200
"""Idle Raft ticks after which the first shard may quiesce."""
MANY_AWAKE = 64
"""Above this many awake shards, they quiesce proportionally sooner. Heartbeats for a thousand shards would overload the
node and slow its ticks, further delaying quiescence."""
LEAST_IDLE_TICKS = 3
"""Minimum idle ticks before quiescing, however many shards are awake."""
TURN_TICKS = LEAST_IDLE_TICKS + 1
"""With many awake shards, each gets periodic work once in this many ticks: at least once before it quiesces."""
SOON_MS = 10_000
"""A shard does not quiesce if a key expires within this time."""
ALONE_MS = 1000
"""How long the only node of a cluster sleeps, once it has been idle for `IDLE_TICKS`."""


class Sleeper(Protocol):
    """A Raft group that can quiesce and wake: a shard context or `ConfigRest`."""

    @property
    def rests(self) -> bool: ...

    def stir(self) -> None: ...

    def rise(self, silent_ticks: int) -> None: ...


class ConfigRest:
    """Quiescence state of the metadata group, which has no shard context."""

    def __init__(self, node: NodeState[Side], door: Door) -> None:
        self._node = node
        self._door = door
        self.woke_at = 0
        """The Raft tick in which it was last woken."""

    @property
    def rests(self) -> bool:
        """Whether the local member is quiesced."""
        return self._node.config.raft.rests

    def stir(self) -> None:
        """Wake the group because it has work."""
        self.rise(0)

    def rise(self, silent_ticks: int) -> None:
        """Wake the group. Its leader's node has been silent for `silent_ticks`."""
        self._node.group_waking.emit()  # count the skipped ticks while still quiesced
        self.woke_at = self._door.now
        self._node.config.raft.wake(self._node.monotonic_ms(), 0, silent_ticks)


class Resting:
    """Decides when a node's Raft groups quiesce and wake."""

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
        """The tick in which each shard, other than the first, quiesced."""
        self._expiry_timers: dict[int, Timer] = {}
        """Wake-up timers of quiesced shards with expiring keys."""
        self._heard_at: dict[NodeId, int] = {}
        """The tick of the last input from each peer; backdated to shorten its timeout."""
        self._silent: set[NodeId] = set()
        self._present: set[NodeId] = set()
        """Peers that have sent a frame since they last fell silent or lost a link."""

    def tick(self) -> bool:
        """Quiesce idle groups on a Raft tick. Returns whether a shard must be removed from `awake`."""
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
        """Select the shards whose clocks, watermarks and timeouts this Raft tick processes: all awake ones, or a
        rotating subset if there are many. Processing a thousand would starve their messages during a mass election.
        Raft's own ticks are never deferred."""
        if len(awake) <= self.many_awake:
            return awake
        return [side for side in awake if not side.place or (side.place + self._ticks) % TURN_TICKS == 0]

    def _look_at(self, side: Side, patience_ticks: int, is_full: bool) -> bool:
        """Take the next step toward quiescing an awake shard. Returns whether it is now quiesced."""
        raft = side.shard.raft
        # A follower quiesces with its leader regardless of feature level, since its metadata may be stale.
        may_begin = self._node.config.table.level >= (RESTING if side.place else ALL_RESTING)
        if raft.rests and (side.idle_ticks == 1 or _needs_ticks(side)):
            # Work arrived after quiescence was announced, or a pending timeout needs ticks.
            raft.wake(self._node.monotonic_ms(), 0)
        elif raft.rests and raft.leader_id in self._silent:  # the leader fell silent during our disk write
            raft.wake(self._node.monotonic_ms(), 0, self._election_ticks())
        elif (raft.rests or (may_begin and self._is_outside(side, patience_ticks))) and not raft.has_ready():
            # The announcement has been sent and its Ready is durable.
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
        elif raft.rests or not raft.is_alone:  # it may have become the only member after announcing quiescence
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
        """Yield each local Raft member with the object that wakes it."""
        yield self._node.config.raft, self.config
        for side in self._node.sides:
            yield side.shard.raft, side

    def wake_needed(self) -> None:
        """Wake the shards that must not stay quiesced. Call after `tick`, once `awake` has been pruned."""
        node = self._node
        for side in node.sides if self._is_full() else ():
            if side.rests and side.shard.raft.leader is not None and side.room.evictable_bytes():
                side.stir()
        for side in node.sides[1:] if self._wall_clocks.is_wrong else ():
            if side.shard.raft.leader is not None and not side.shard.raft.is_alone:
                side.stir()  # only an awake shard notices the skew and transfers leadership (`shard_clock`)
        self._listen()

    def check(self) -> None:
        """Assert the invariants."""
        awake = [side.shard.group for side in self._node.awake]
        assert sorted(awake) == [side.shard.group for side in self._node.sides if not (side.rests and side.place)]
        for raft, sleeper in self._sleepers():
            assert not (sleeper.rests and _follows(raft, self._silent)), "quiesced with a silent leader"
        for side in self._node.sides:
            assert not (side.rests and (_needs_ticks(side) or side.leadership.hands_over())), "quiesced but needs ticks"

    def _is_outside(self, side: Side, patience_ticks: int) -> bool:
        """Whether a shard is idle, with no local replica, a known leader and no outstanding requests."""
        raft = side.shard.raft
        is_outside = side.idle_ticks > patience_ticks and raft.conf.is_unknown and raft.leader_id != NO_NODE
        return is_outside and side.forwarding.is_idle and not _needs_ticks(side)

    def skip_ticks(self, ticks: int) -> None:
        """Count Raft ticks that were skipped because nothing was due."""
        self._ticks += ticks
        for side in self._node.awake:
            side.idle_ticks += ticks

    def ticks_to_due(self) -> int:
        """Return the number of Raft ticks until the next required one: 1 unless the node is idle. A standalone node is
        idle after one tick without work."""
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
            return 1  # a stalled leader's grace period is counted in ticks (`liveness`)
        due = min(part.ticks_to_due() for part in (raft, node.config.raft, self._door))
        is_lonely = raft.is_alone and len(table.nodes) == 1 and side.idle_ticks > self.patience_ticks
        if is_lonely and due > 1 and not self._has_work(side, ALONE_MS):
            return max(due, ALONE_MS // node.settings.heartbeat_interval)
        if heard := [heard for peer, heard in self._heard_at.items() if peer not in self._silent]:
            due = min(due, min(heard) + self._patience_ticks() + 1 - self._ticks)  # detect silent peers on time
        return max(1, due)

    def has_heartbeats(self) -> bool:
        """Whether the first shard or the metadata group is awake, so that heartbeats wake the node."""
        return not (self._node.sides[0].rests and self.config.rests)

    def _is_full(self) -> bool:
        """Whether eviction may be needed soon. All shards evict evenly, so those with evictable keys must stay
        awake."""
        limit = self._node.settings.maxmemory
        return limit > 0 and self._node.sides[0].room.used_bytes()[0] > limit - limit // RESERVE

    def _begin(self, side: Side) -> None:
        side.rests = True
        if side.place:  # the first shard keeps receiving ticks
            self._liveness.on_rest(side.shard.group)
            self._rest_began_at[side.shard.group] = self._ticks
        due_ms = [database.due[0][0] for database in self._reaped(side) if database.due]
        if due_ms and side.shard.raft.leader is not None:
            left_ms = max(0, min(due_ms) - side.clocks.now_ms())
            deadline_ns = self._node.clock.monotonic_ns() + left_ms * 1_000_000
            self._expiry_timers[side.shard.group] = self._desk.timers.at(deadline_ns, side.stir)

    def wake(self, side: Side, silent_ticks: int = 0) -> None:
        """Wake a quiesced shard."""
        side.rests, side.idle_ticks = False, 0
        self._liveness.on_wake(side.shard.group)
        if (timer := self._expiry_timers.pop(side.shard.group, None)) is not None:
            timer.cancel()
        ticks = self._ticks - self._rest_began_at.pop(side.shard.group, self._ticks)
        raft = side.shard.raft
        if raft.rests and raft.leader_id in self._heard_at:
            self._expect_soon(raft.leader_id)  # a waking follower notifies its leader, which replies
        raft.wake(self._node.monotonic_ms(), ticks, silent_ticks)
        side.reads.on_alive(silent_ticks * self._node.settings.heartbeat_interval)

    def follow_active_expire(self) -> None:
        """After `active-expire` changes, wake the leaders with expiring keys, which may have no timer."""
        for side in self._node.sides:
            if side.rests and side.shard.raft.leader is not None and any(each.due for each in self._reaped(side)):
                side.stir()

    # Peers.

    def on_frame(self, peer: NodeId) -> None:
        """Record a frame from a peer. If it was absent, wake the locally led groups that include it."""
        self._heard_at[peer] = self._ticks
        if peer not in self._present:
            self._present.add(peer)
            self._silent.discard(peer)
            self._wake_leaders_of(peer)

    def on_bytes(self, peer: NodeId) -> None:
        """Count a partial frame as contact, since the peer's pings are queued behind it."""
        self._heard_at[peer] = self._ticks

    def on_link_opened(self, peer: NodeId) -> None:
        """Wake the groups shared with a peer after a link opens in either direction; it may have restarted."""
        self._heard_at[peer] = self._ticks
        self._wake_followers_of(peer, 1)
        self._wake_leaders_of(peer)

    def on_link_lost(self, peer: NodeId) -> None:
        """Mark a peer absent after a link closes in either direction. Its followers wake only if it stays silent for an
        election timeout, since they could not elect a new leader sooner."""
        self._expect_soon(peer)
        self._on_absent(peer)

    def _expect_soon(self, peer: NodeId) -> None:
        """Shorten a peer's silence timeout from two ping intervals to one election timeout."""
        as_if_heard_at = self._ticks + self._election_ticks() - self._patience_ticks() - 1
        self._heard_at[peer] = min(as_if_heard_at, self._heard_at.get(peer, as_if_heard_at))

    def _listen(self) -> None:
        """Wake the followers of peers that are silent and not known to be stalled. Each then waits a random time, as if
        its election timeout had just elapsed."""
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
        """Return the number of ticks without input after which a peer counts as silent."""
        beat_ticks = BEAT_MS // self._node.settings.heartbeat_interval
        return max(self._election_ticks(), 2 * beat_ticks + 1)

    def is_absent(self, peer: NodeId) -> bool:
        """Whether a peer has sent no frame since it fell silent or lost a link."""
        return peer not in self._present

    def _absent_from(self, raft: RaftNode) -> Collection[NodeId]:
        """Return the absent followers of a locally led group."""
        return () if raft.leader is None else raft.leader.followers.keys() - self._present

    def _on_absent(self, peer: NodeId) -> None:
        """Mark a peer absent, and wake the locally led groups that lack a quorum without it."""
        self._present.discard(peer)
        for raft, sleeper in self._sleepers():
            if raft.rests and raft.leader is not None and not raft.leader.can_do_without(self._absent_from(raft)):
                sleeper.stir()

    def _wake_followers_of(self, peer: NodeId, silent_ticks: int) -> None:
        """Wake the groups led by a peer that has been silent for `silent_ticks`."""
        for raft, sleeper in self._sleepers():
            if sleeper.rests and _follows(raft, (peer,)):
                sleeper.rise(silent_ticks)

    def _wake_leaders_of(self, peer: NodeId) -> None:
        """Wake the locally led groups that include a peer, which may lack entries or not know the leader."""
        for raft, sleeper in self._sleepers():
            if raft.rests and raft.leader is not None and peer in raft.leader.followers:
                sleeper.stir()

    def _reaped(self, side: Side) -> list[Database]:
        """Return the parts of a shard's keyspace that are subject to active expiry (`expiry`)."""
        keyspace = side.shard.keyspace
        return keyspace.parts() if self._node.settings.active_expire else [keyspace.receipts]

    def _has_work(self, side: Side, soon_ms: int) -> bool:
        """Whether a locally led shard has pending work, or a key that expires within `soon_ms`."""
        by_ms = side.clocks.now_ms() + soon_ms
        return (
            side.shard.has_writes()
            or side.replica.wants_tick()
            or side.room.over_bytes > 0
            or any(database.is_due(by_ms) for database in self._reaped(side))
        )


def _follows(raft: RaftNode, peers: Collection[NodeId]) -> bool:
    """Whether a member's leader is one of `peers`. False for a non-member."""
    return raft.leader_id in peers and raft.leader_id in raft.conf.members()


def _needs_ticks(side: Side) -> bool:
    """Whether a client is waiting for something that needs ticks. Such a shard must not quiesce, and code that makes
    this true for a quiesced shard must activate it."""
    return side.forwarding.needs_ticks() or side.reads.needs_ticks()
