"""The order in which a node's clients hear what was published at several nodes.

Theory. Links keep their order, which is enough while all of a client's messages start at its own node. But its scripts
publish at a leader, *by proxy*, and a third node may get the two kinds in either order. So each node numbers its
messages, and a message names the last ones of other nodes that it must not overtake (causal broadcast: Birman, Schiper
and Stephenson, 1991). A message by proxy follows all messages that its node has received; any other follows only those
by proxy, so without scripts nothing ever waits. A node's messages stay in their order, so a message need not repeat
what an earlier one has named.

Example. A client of node 2 has a script publish at node 1, whose message 7 that is, and then publishes itself. Node 2
has got message 7 no later than the script's reply, so its own names (1, 7), and node 3 holds that until 7 is there.

Messages may be lost. So none waits for a node that there is no link to, nor for longer than `HOLD_NS`. An older version
numbers nothing, and nothing waits for its messages.

Invariant (`check`): no queue is empty, and a timer runs while there is any.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable

from redraft.ids import NodeId
from redraft.node.base.state import NodeState, ShardState
from redraft.node.clients.registry import Desk
from redraft.node.transport.outbox import Peers, Published

HOLD_NS = 500_000_000
"""Long enough for TCP to send a lost segment again."""
LOOK_NS = 20_000_000
"""How often held messages are looked at, for a link that is gone or a time that is over."""


class MessageOrder:
    """Numbers the messages of one node, and holds those that come too early."""

    def __init__(
        self, node: NodeState[ShardState], desk: Desk, peers: Peers, deliver: Callable[[Published], None]
    ) -> None:
        self._node = node
        self._desk = desk
        self._peers = peers
        self._deliver = deliver
        self._number = 0
        self._received: dict[NodeId, int] = {}
        """The number of each node's last message."""
        self._unnamed: dict[NodeId, tuple[int, int]] = {}
        """That number and when the message came, until a message by proxy from here has named it."""
        self._unnamed_by_proxy: dict[NodeId, tuple[int, int]] = {}
        """The same of each node's last message by proxy, until any message from here has named it."""
        self._held: dict[NodeId, deque[tuple[Published, int]]] = {}
        """The messages of each node that wait, this one's too, and until when."""
        self._timer_runs = False

    def stamp(self, channel: bytes, message: bytes, *, sharded: bool, by_proxy: bool) -> Published:
        """This node's next message."""
        # Numbers begin at the time in microseconds, and so above those of the node's last process.
        self._number = (self._number or self._node.clock.now_us()) + 1
        unnamed = self._unnamed if by_proxy else self._unnamed_by_proxy
        follows: tuple[tuple[NodeId, int], ...] = ()
        if unnamed:
            since_ns = self._node.clock.monotonic_ns() - HOLD_NS  # older ones have arrived by now, or never will
            follows = tuple(sorted([(node, last[0]) for node, last in unnamed.items() if last[1] >= since_ns]))
            unnamed.clear()
            self._unnamed_by_proxy.clear()
        return Published(sharded, channel, message, self._number, by_proxy, follows)

    def hold_own(self, published: Published) -> bool:
        """Hold a message of this node if it must follow one that is held. Returns whether it was held."""
        return bool(self._held) and self._hold_if_early(self._node.id, published)

    def on_published(self, sender: NodeId, published: Published) -> None:
        """A message has come from another node: deliver it, now or in its turn."""
        self._received[sender] = published.number
        self._unnamed[sender] = published.number, self._node.clock.monotonic_ns()
        if published.by_proxy:
            self._unnamed_by_proxy[sender] = self._unnamed[sender]
        if not self._hold_if_early(sender, published):
            self._deliver(published)
        if self._held:
            self._release()

    def _hold_if_early(self, sender: NodeId, published: Published) -> bool:
        if sender not in self._held and not self._is_early(published):
            return False
        self._held.setdefault(sender, deque()).append((published, self._node.clock.monotonic_ns() + HOLD_NS))
        self._look_later()
        return True

    def _is_early(self, published: Published) -> bool:
        for node, number in published.follows:
            if node in self._held and self._held[node][0][0].number <= number:
                return True
            if self._received.get(node, 0) < number and self._peers.linked(node):
                return True
        return False

    def _release(self) -> None:
        now_ns = self._node.clock.monotonic_ns()
        while (sender := self._maybe_next(now_ns)) is not None:
            published, _ = self._held[sender].popleft()
            if not self._held[sender]:
                del self._held[sender]
            self._deliver(published)

    def _maybe_next(self, now_ns: int) -> NodeId | None:
        """A node whose first message need wait no more, or else the one whose time has been over for longest."""
        overdue: NodeId | None = None
        first_ns = now_ns
        for sender, queue in self._held.items():
            published, until_ns = queue[0]
            if not self._is_early(published):
                return sender
            if until_ns < first_ns:
                overdue, first_ns = sender, until_ns
        return overdue

    def _look_later(self) -> None:
        if self._held and not self._timer_runs:
            self._timer_runs = True
            self._desk.timers.at(self._node.clock.monotonic_ns() + LOOK_NS, self._on_timer)

    def _on_timer(self) -> None:
        self._timer_runs = False
        self._release()
        self._look_later()

    def check(self) -> None:
        """Assert the invariant."""
        assert all(self._held.values())
        assert self._timer_runs or not self._held
