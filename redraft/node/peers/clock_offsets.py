"""The wall clocks of the cluster's nodes, as one node knows them.

Each node tells every other a few times a second what its clocks show (`ClockWord`): the wall clock, the monotonic one,
and what it takes the state's time to be. A node estimates another's monotonic clock from the least delayed of its
recent reports (`FollowedClock`). It adds the distance between the two clocks in the newest report to get the wall
clock, so a jump is known at once. The clocks of a node that was not heard for a while do not count.

The majority's time is a span: a majority of voters show its beginning or later, and a majority its end or earlier.
Where all are known and their number is odd, both ends are the median. With fewer clocks known than a majority has,
there is no span; with two that differ, nobody can tell which is right, and any time between them is accepted.

A node whose wall clock is outside that span by more than a second, for two seconds, is *wrong*, and says so.

What this leaves out: what follows from all that for each shard (`clocks`).
"""

from __future__ import annotations

import logging
from typing import NamedTuple

from redraft.ids import NodeId
from redraft.node.base.state import NodeState, ShardState
from redraft.node.peers.members import Members
from redraft.node.transport.clock_messages import ClockWord
from redraft.shard.state_clock import MS, FollowedClock

log = logging.getLogger("redraft.node")

WRONG_MS = 1000
"""A wall clock that is further off than this is wrong."""
RIGHT_MS = 500
"""A clock that was wrong is right again when it is no further off than this."""
STAYS_NS = 2_000_000_000
"""How long a clock must be wrong, or right again, before anything follows from it."""
KEPT_NS = 10_000_000_000
"""How long a node's last word about its clocks counts, beyond four heartbeats."""
STOOD_MS = 1000
STOOD_WORDS = 64
"""If another node's monotonic clock is far behind in so many words in a row, it has stood still: a virtual machine was
paused."""


class Span(NamedTuple):
    """What a majority's wall clocks say: the time is from `low_ns` to `high_ns`."""

    low_ns: int
    high_ns: int

    def is_narrow(self) -> bool:
        """Whether the clocks that are known agree."""
        return self.high_ns - self.low_ns <= WRONG_MS * MS

    def beyond_ns(self, time_ns: int) -> int:
        """How far a time lies after the span's end; negative if it lies before its beginning."""
        return time_ns - min(max(time_ns, self.low_ns), self.high_ns)


class PeerClock:
    """Another node's clocks."""

    __slots__ = ("_behind", "_steady", "_wall_ahead_ns", "heard_ns", "is_wrong")

    def __init__(self) -> None:
        self._steady = FollowedClock()
        self._behind = 0
        """How many words in a row were far behind."""
        self._wall_ahead_ns = 0
        self.heard_ns = 0
        self.is_wrong = False
        """Whether the node itself says that its wall clock is wrong."""

    def on_word(self, word: ClockWord, now_ns: int) -> None:
        """The node has told what its clocks show."""
        steady = self._steady
        steady_ns = word.steady_ms * MS
        self._behind = self._behind + 1 if steady_ns < steady.read_ns(now_ns) - STOOD_MS * MS else 0
        if self._behind >= STOOD_WORDS:
            steady.is_set = False
            self._behind = 0
        steady.on_word(steady_ns, now_ns)
        self._wall_ahead_ns = word.wall_ms * MS - steady_ns
        self.heard_ns = now_ns
        self.is_wrong = word.is_wrong

    def wall_ns(self, now_ns: int) -> int:
        """What its wall clock shows now."""
        return self._steady.read_ns(now_ns) + self._wall_ahead_ns


class WallClocks:
    """One node's view of the cluster's wall clocks; all its shards share it."""

    def __init__(self, node: NodeState[ShardState], members: Members) -> None:
        self._node = node
        self._members = members
        self._peers: dict[NodeId, PeerClock] = {}
        self.offset_ms: int = 0
        """How much this node's wall clock is ahead of what a majority's say; 0 where that is not known."""
        self.is_wrong = False
        """Whether this node's wall clock has been off for a while by more than a second."""
        self._confirmed_ns = 0
        """When a measurement last agreed with `is_wrong`."""
        self.span: Span | None = None
        """What a majority's clocks said at the last Raft tick, if that is known."""
        self.ticked_ns = 0
        """When that was."""

    def on_word(self, sender: NodeId, word: ClockWord) -> None:
        """Another node has reported its clocks."""
        self._peers.setdefault(sender, PeerClock()).on_word(word, self._node.clock.monotonic_ns())

    def forget(self, peer: NodeId) -> None:
        """A node has a new link to here. It may have started anew, so what it said about its clocks counts no more."""
        self._peers.pop(peer, None)

    def maybe_span(self, now_ns: int) -> Span | None:
        """What a majority's clocks say now; None where too few are known."""
        node = self._node
        # (Of all nodes, also where a few of them hold the shard: more clocks know better.)
        raft = node.sides[0].shard.raft if node.loading else self._members.of_all()[1]
        voters = {*raft.conf.voters, *raft.conf.outgoing}
        since_ns = now_ns - KEPT_NS - 4 * node.settings.heartbeat_interval * MS
        walls = [
            peer.wall_ns(now_ns)
            for voter, peer in self._peers.items()
            if voter in voters and peer.heard_ns >= since_ns
        ]  # fmt: skip
        if raft.id in voters:
            walls.append(node.clock.now_ms() * MS)
        majority = len(voters) // 2 + 1
        if len(walls) < majority:
            return None
        walls.sort()
        return Span(walls[-majority], walls[majority - 1])

    def is_off(self, peer: NodeId) -> bool:
        """Whether a node says that its wall clock is wrong."""
        known = self._peers.get(peer)
        return known is not None and known.is_wrong

    def is_right(self, peer: NodeId) -> bool:
        """Whether another node's wall clock was known to agree with a majority's at the last Raft tick."""
        known = self._peers.get(peer)
        if self.span is None or known is None or known.is_wrong:
            return False
        return abs(self.span.beyond_ns(known.wall_ns(self.ticked_ns))) <= RIGHT_MS * MS

    def tick(self) -> None:
        """A Raft tick: compare this node's wall clock with the others."""
        clock = self._node.clock
        now_ns = self.ticked_ns = clock.monotonic_ns()
        span = self.span = self.maybe_span(now_ns)
        self.offset_ms = 0 if span is None else span.beyond_ns(clock.now_ms() * MS) // MS
        seems_wrong = self.is_wrong if span is None else abs(self.offset_ms) > (RIGHT_MS if self.is_wrong else WRONG_MS)
        if seems_wrong == self.is_wrong:
            self._confirmed_ns = now_ns
        elif now_ns - self._confirmed_ns >= STAYS_NS:
            self.is_wrong = seems_wrong
            if seems_wrong:
                log.warning(
                    "the wall clock of this node is %d ms %s a majority's: it does not lead while another can",
                    abs(self.offset_ms), "ahead of" if self.offset_ms > 0 else "behind",
                )  # fmt: skip
            else:
                log.warning("the wall clock of this node agrees with a majority's again")
