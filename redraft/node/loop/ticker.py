"""When Raft's clock ticks at one node, and which ticks need not wake the node.

Theory. A tick lasts `heartbeat-interval` at least, counted from when the last one was begun: a promise to a leader is
so many whole ticks, and two that come at once would shorten it. What a paused process has missed is not made up for.

In an idle node most ticks do nothing. So it sleeps until one in which something is due (`Resting.ticks_to_due`). Those
before it are *skipped*: Raft counts them, and that is all. They are counted as soon as the node wakes, before it reads
anything: a node that hears its leader in the middle of a sleep begins a promise then, and what had passed by then is no
part of it. Heartbeats leave with the ticks that are taken, so an idle leader sends fewer.

Invariant: the ticks counted since a message was read exceed the time that has passed by one tick at most.
"""

from __future__ import annotations

from collections.abc import Callable

from redraft.node.base.state import NodeState
from redraft.node.loop.quiescence import Resting
from redraft.node.shards.context import Side
from redraft.node.transport.keepalive import ASLEEP_INTERVALS
from redraft.node.transport.liveness import Liveness


class RaftClock:
    """Raft's clock at one node. Whoever runs the node calls `tick` when `next_ns` has come and all was read that other
    nodes have sent, and `sleep` when nothing is left to do."""

    def __init__(
        self,
        node: NodeState[Side],
        liveness: Liveness,
        raft_tick: Callable[[], None],
        resting: Resting,
        skip_raft_ticks: Callable[[int], None],
    ) -> None:
        self._node = node
        self._liveness = liveness
        self._raft_tick = raft_tick
        self._resting = resting
        self._skip_raft_ticks = skip_raft_ticks
        self._ticked_ns = node.clock.monotonic_ns()
        """When the last tick was."""
        self._ahead = 1
        """Which tick after the last one is taken next; those before it are skipped."""
        self.next_ns = self._ticked_ns + self._tick_ns
        """The monotonic time of the next tick that is taken."""
        self._sleeps = False

    @property
    def _tick_ns(self) -> int:
        return self._node.settings.heartbeat_interval * 1_000_000

    def tick(self) -> None:
        """Take a tick. However long it lasts, half an interval is left for other work before the next."""
        began_ns = self._node.clock.monotonic_ns()
        self._raft_tick()
        self._ticked_ns = max(began_ns, self._node.clock.monotonic_ns() - self._tick_ns // 2)
        self._ahead = 1
        self.next_ns = self._ticked_ns + self._tick_ns

    def sleep(self) -> None:
        """Nothing is left to do for now: see which tick is the next that must be taken."""
        node = self._node
        tick_ns = node.settings.heartbeat_interval * 1_000_000
        self._ahead = ahead = self._resting.ticks_to_due()
        if ahead > 1:
            self._sleeps = True
            # What was read just now may be later than the tick that is due by now: that is not made up for.
            self._ticked_ns = max(self._ticked_ns, node.clock.monotonic_ns() - tick_ns)
            # Its pulse reports it as held up if it has not woken by then. Heartbeats, if there are any, wake it sooner.
            asleep = min(ahead - 1, ASLEEP_INTERVALS) if self._resting.has_heartbeats() else ahead - 1
            self._liveness.expect_progress(self._ticked_ns + asleep * tick_ns)
        self.next_ns = self._ticked_ns + ahead * tick_ns

    def wake(self) -> None:
        """The node is about to do something: count the ticks that it has slept through."""
        if not self._sleeps:
            return
        self._sleeps = False
        now_ns, tick_ns = self._node.clock.monotonic_ns(), self._tick_ns
        self._liveness.expect_progress(now_ns)
        passed = min((now_ns - self._ticked_ns) // tick_ns, self._ahead - 1)
        if passed == self._ahead - 1 and now_ns < self.next_ns:
            # It would be woken again within a tick: so the last one is taken, and what that says leaves with the rest.
            passed -= 1
            self.next_ns -= tick_ns
        if passed > 0:
            self._ticked_ns += passed * tick_ns
            self._skip_raft_ticks(passed)
