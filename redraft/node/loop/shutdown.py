"""Graceful shutdown, which only the node's own clients should notice.

The node transfers its leaderships where possible, then lingers briefly, so that requests forwarded meanwhile are
refused and retried on the new leader instead of being lost.

It then stops reading from clients and waits for the replies to their outstanding commands, which other nodes may have
executed. So if a connection closes without a reply, the command was not executed and can safely be retried elsewhere,
as client libraries do. A blocked client receives any element popped for it. If a reply is late, the client gets an
unknown-outcome error. The node waits equally long for the writes that it logged for other nodes' clients, since only it
can answer those.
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
"""Total timeout for the leadership transfers."""
LINGER_MS = 200
"""How long the node keeps running after the transfers, so that peers learn the new leaders."""
ANSWER_MS = 1000
"""How long the node then waits for pending replies to local and forwarded commands."""


class Stopping:
    """Runs the phases of a graceful shutdown."""

    def __init__(self, node: NodeState[Side], desk: Desk) -> None:
        self.on_last_input: Callable[[], None] = lambda: None
        """Called when the server must stop reading from clients."""
        self._desk = desk
        self._node = node
        self._clock = node.clock
        self._sides = node.sides
        self._config = node.config.raft
        self._give_up_ns = 0
        self._linger_until_ns = 0
        self._answer_until_ns = 0

    def may_stop(self) -> bool:
        """Advance the shutdown and return whether the node can stop. Call on every tick once shutdown is requested."""
        if all(side.shard.raft.is_alone for side in self._sides):
            return not self._node.is_repairing_log  # replies are held until the repair ends
        now_ns = self._clock.monotonic_ns()
        if not self._give_up_ns:
            self._give_up_ns = now_ns + PATIENCE_MS * 1_000_000
        if not self._linger_until_ns:
            groups = [(side.leadership, side.shard.raft) for side in self._sides]
            groups.append((self._sides[0].leadership, self._config))
            handing_over = [self._hand_over(leadership, raft) for leadership, raft in groups]
            if any(handing_over) and now_ns < self._give_up_ns:
                return False
            # Leadership received from now on comes from a node that is also stopping, so it is not transferred back.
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
            session.close_when_answered()  # its later commands are not started
        for side in self._sides if owed else ():
            for part in (side.replica, side.blocking, side.forwarding):
                part.give_up()
        return True

    @staticmethod
    def _hand_over(leadership: Leadership, raft: RaftNode) -> bool:
        """Start a leadership transfer if this node leads the group. Returns whether one is in progress."""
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
