"""What a node does before it stops, so that nobody but its own clients notices.

It hands over what it leads, and goes on for a moment: commands that other nodes have sent it meanwhile are refused, not
lost, and go to its successor. Where nobody can take over, it just stops.

Then it hears its own clients no more, and waits for the answers to what they have sent before, since other nodes may
have executed that. So a client whose connection ends without an answer may send its command to another node: it was not
executed. (Libraries do that by themselves.) A blocked client gets any element that was popped for it. A client whose
answer does not come in time is told that the outcome is unknown. The node waits as long for the outcome of the writes
that it has logged for other nodes' clients, since nobody else can answer those.
"""

from __future__ import annotations

from collections.abc import Callable

from redraft.ids import NO_NODE
from redraft.node.base.state import NodeState
from redraft.node.clients.registry import Desk
from redraft.node.replica.leadership import Leadership
from redraft.node.shards.context import Side
from redraft.raft.errors import RaftError
from redraft.raft.member import RaftNode

PATIENCE_MS = 2000
"""How long a hand-over may take in all."""
LINGER_MS = 200
"""How long the node goes on after that, so that the others hear who leads now."""
ANSWER_MS = 1000
"""How long it waits after that for what other nodes owe its clients, and for what it owes theirs."""


class Stopping:
    """The orderly shutdown of one node."""

    def __init__(self, node: NodeState[Side], desk: Desk) -> None:
        self.on_last_input: Callable[[], None] = lambda: None
        """Called when nothing more shall be read from clients."""
        self._desk = desk
        self._node = node
        self._clock = node.clock
        self._sides = node.sides
        self._config = node.config.raft
        self._give_up_ns = 0
        self._linger_until_ns = 0
        self._answer_until_ns = 0

    def may_stop(self) -> bool:
        """Whether the node can stop now; to be asked at every tick once it shall."""
        if all(side.shard.raft.is_alone for side in self._sides):
            return not self._node.is_repairing_log  # its clients are answered when the repair has ended
        now_ns = self._clock.monotonic_ns()
        if not self._give_up_ns:
            self._give_up_ns = now_ns + PATIENCE_MS * 1_000_000
        if not self._linger_until_ns:
            groups = [(side.leadership, side.shard.raft) for side in self._sides]
            groups.append((self._sides[0].leadership, self._config))
            handing_over = [self._hand_over(leadership, raft) for leadership, raft in groups]
            if any(handing_over) and now_ns < self._give_up_ns:
                return False
            # Leadership that returns from now on comes from a node that stops too: it is not handed back.
            self._linger_until_ns = now_ns + LINGER_MS * 1_000_000
        if now_ns < self._linger_until_ns:
            return False
        if not self._answer_until_ns:
            self._answer_until_ns = now_ns + ANSWER_MS * 1_000_000
            for session in list(self._desk.clients.values()):
                self._desk.end_wait(session)
            self.on_last_input()
        owed = [session for session in self._desk.clients.values() if session.is_owed()]
        owes_guests = any(guest.segments for guest in self._desk.guests)
        if (owed or owes_guests) and now_ns < self._answer_until_ns:
            return False
        for session in owed:
            session.close_when_answered()  # what it has sent behind that is not begun any more
        for side in self._sides if owed else ():
            for part in (side.replica, side.blocking, side.forwarding):
                part.give_up()
        return True

    @staticmethod
    def _hand_over(leadership: Leadership, raft: RaftNode) -> bool:
        """Begin to hand over a group that this node leads. Returns whether a hand-over is under way."""
        leader = raft.leader
        if leader is None:
            return False
        if leader.transferee != NO_NODE:
            return True
        heirs = leadership.heirs(raft)
        if not heirs:
            return False
        try:
            leadership.hand_over(raft, max(heirs)[1])
        except RaftError:
            return False
        return True
