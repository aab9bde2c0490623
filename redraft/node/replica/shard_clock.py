"""The time of one shard's state, which follows the span in which a majority's wall clocks lie (`wall_clocks`).

The state's time (`shard.state_clock`) goes on from leader to leader. The leader slews it towards that span.
It is *set*, a leap forward, in these cases only:

* nobody knows it: its leader and all that it has heard have started since anybody led, so the cluster was down as a
  whole, and the time meanwhile is to count. It begins at the span's beginning. Where that is not known, the others are
  of a version that tells no clocks, and like them this node goes by its own. For a minute more it may follow the span
  forward, while the clocks that are known do not agree;
* a node is alone, and its wall clock has been ahead for ten seconds without a break. It is the only clock there is; it
  was wrong when the node started, and has been set since. A shorter jump has no effect but a slew of milliseconds.

With each leap an *epoch* begins, named by the term of the leader that has made it. A node that was away meanwhile has
expected another time, and keys would live shorter or longer by the whole leap if it led by that. So the epoch is told
with the time, and a follower goes by its leader's. (If all who have heard of an epoch have stopped, an earlier one goes
on.)

Else a difference that a majority wants stays for as long as it takes to slew it away: an hour for a thousand hours.
That is rare (the clocks of most nodes were wrong and set at once); it is told in the log and by INFO,
`state_clock_offset_ms`, and stopping all nodes and starting them again ends it if the state's time is behind. A leap
while the cluster runs would falsify every time to live, which is worse.

A node whose wall clock is wrong does not lead while another can: it hands over to a voter that is up to date and whose
clock is right, and stands for election later than others do. That its clock is wrong harms nobody while it leads; but
it may be the last one whose clock is known.

What this leaves out: reading the state's time (`Node.state_ms` is this tick's).
"""

from __future__ import annotations

import logging

from redraft.node.base.state import NodeState, ShardState
from redraft.node.peers.clock_offsets import RIGHT_MS, WRONG_MS, Span, WallClocks
from redraft.node.transport.clock_messages import ClockWord, ShardWord, StateWord
from redraft.node.transport.outbox import Peers
from redraft.shard.state_clock import MS, StateClock

log = logging.getLogger("redraft.node")

DISAGREE_NS = 60_000_000_000
"""How long after a start of the whole cluster its time may follow the clocks forward."""
ALONE_NS = 10_000_000_000
"""How long the clock of a node that is alone must have been ahead for its time to leap."""


class Clocks:
    """One node's view of the time of one shard's state."""

    def __init__(self, node: NodeState[ShardState], state: ShardState, peers: Peers, wall_clocks: WallClocks) -> None:
        self._node = node
        self._shard = state.shard
        self._peers = peers
        self._wall_clocks = wall_clocks
        self.state = StateClock()
        self.epoch = 0
        """The term in which the state's time was set, as this node knows it; 0 where it does not know."""
        self._by_hearsay = False
        """Whether no leader has told this node of the state's time yet, or only in words that may have been old."""
        self.state_offset_ms = 0
        """How far the state's time is ahead of the majority's wall clocks."""
        self._follows_until_ns = 0
        """Until when the state's time may still follow the clocks forward, since it was set."""
        self._not_ahead_ns = 0
        """When the clock of this node, if it is alone, was seen last not to be ahead of the state's time."""
        self._state_is_off = False

    # The state's time.

    def now_ns(self, now_ns: int) -> int:
        """The state's time now, as far as this node knows it: never before the last entry's."""
        state = self.state
        applied_ns = self._shard.applied.time_ms * MS
        if not state.is_set:
            return max(applied_ns, self._guess_ns(now_ns))
        time_ns = state.read_ns(now_ns)
        if time_ns < applied_ns:
            state.raise_to(applied_ns, now_ns)
            return applied_ns
        return time_ns

    def now_ms(self) -> int:
        """As `now_ns`, in milliseconds; this looks at the clock itself."""
        return self.now_ns(self._node.clock.monotonic_ns()) // MS

    def lead(self) -> None:
        """This node leads from now on."""
        self._by_hearsay = False
        now_ns = self._not_ahead_ns = self._node.clock.monotonic_ns()
        self._follows_until_ns = 0
        if self.state.is_set:
            return
        time_ns = self.now_ns(now_ns)
        log.debug("the state's time begins at %d ms: nobody is known to have kept it", time_ns // MS)
        span = self._wall_clocks.maybe_span(now_ns)
        self._leap(time_ns, now_ns, agreed=span is not None and span.is_narrow())

    def _leap(self, time_ns: int, now_ns: int, *, agreed: bool) -> None:
        self.state.set(time_ns, now_ns)
        self.epoch = self._shard.raft.term
        self._peers.tell_clocks()  # with the first entries that go by it
        self._not_ahead_ns = now_ns
        if not agreed and not self._follows_until_ns:
            self._follows_until_ns = now_ns + DISAGREE_NS

    def _guess_ns(self, now_ns: int) -> int:
        span = self._wall_clocks.maybe_span(now_ns)
        return self._node.clock.now_ms() * MS if span is None else span.low_ns

    # The clocks of other nodes.

    def word(self, further: list[StateWord]) -> ClockWord:
        """What this node tells of its clocks, where this is its first shard; `further` are the words of the others."""
        node = self._node
        now_ns = node.clock.monotonic_ns()
        own = self.state_word(now_ns)
        return ClockWord(
            node.clock.now_ms(), now_ns // MS, own.state_ms, self._wall_clocks.is_wrong, own.epoch, further
        )

    def state_word(self, now_ns: int) -> StateWord:
        """What this node tells of the state's time."""
        return StateWord(self._shard.group, self.now_ns(now_ns) // MS if self.state.is_set else 0, self.epoch)

    def on_word(self, word: ShardWord, *, is_late: bool = False) -> None:
        """Another node has reported its clocks. Call this before handling the rest of its frame, which may make this
        node the leader. `is_late`: the report may be old, like the first one after a partition heals, so the state's
        time must not start from it."""
        if not is_late and (not self.state.is_set or (self._by_hearsay and word.epoch >= self.epoch)):
            self._by_hearsay = True
            self._follow(word, self._node.clock.monotonic_ns())

    def on_leader_word(self, word: ShardWord, *, is_late: bool = False) -> None:
        """The leader has told of its clocks. `is_late`: the report may be old. Then the state's time does not start
        from it; and if it begins another epoch, other nodes may still correct it."""
        if is_late and not self.state.is_set:
            return
        self._by_hearsay = is_late and (self._by_hearsay or word.epoch != self.epoch)
        self._follow(word, self._node.clock.monotonic_ns())

    def _follow(self, word: ShardWord, now_ns: int) -> None:
        if not word.state_ms or self._shard.raft.leader is not None:
            return
        if word.epoch and word.epoch != self.epoch:  # an older version tells none
            self.epoch = word.epoch
            self.state.set(word.state_ms * MS, now_ns)
        else:
            self.state.on_word(word.state_ms * MS, now_ns)

    # Acting on the clocks.

    def tick(self) -> None:
        """A Raft tick: act on what the wall clocks have just shown, and tell the others of the clocks here."""
        walls = self._wall_clocks
        span, now_ns = walls.span, walls.ticked_ns
        self._shard.raft.hesitates = walls.is_wrong
        if span is not None:
            self._look_at_state(span, now_ns)
        self._peers.tell_clocks()

    def _look_at_state(self, span: Span, now_ns: int) -> None:
        """Slew the state's time if this node leads, or step it forward if that is allowed."""
        if self._shard.raft.leader is not None and self.state.is_set:
            behind_ns = span.low_ns - self.now_ns(now_ns)
            is_ahead = behind_ns > WRONG_MS * MS
            if not is_ahead or not self._shard.raft.is_alone:
                self._not_ahead_ns = now_ns
            if is_ahead and (now_ns < self._follows_until_ns or now_ns - self._not_ahead_ns >= ALONE_NS):
                log.warning("the state's time follows the wall clocks, %d ms forward", behind_ns // MS)
                self._leap(span.low_ns, now_ns, agreed=span.is_narrow())
            self.state.draw(*span, now_ns)
            if span.is_narrow():
                self._follows_until_ns = 0
        self.state_offset_ms = span.beyond_ns(self.now_ns(now_ns)) // MS
        told, self._state_is_off = (
            self._state_is_off,
            abs(self.state_offset_ms) > (RIGHT_MS if self._state_is_off else WRONG_MS),
        )
        if self._state_is_off and not told and self._shard.raft.leader is not None:
            log.warning(
                "the state's time is %d ms off what a majority's wall clocks say: it is drawn there, a second in a"
                " thousand",
                self.state_offset_ms,
            )

    def now_us(self) -> int:
        """Return the replicated time in microseconds, or the local wall-clock time while loading."""
        clock = self._node.clock
        return clock.now_us() if self._node.loading else self.now_ns(clock.monotonic_ns()) // 1000
