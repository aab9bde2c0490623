"""What clients send: from their bytes to the router.

Bytes get a sequence number (a *moment*) when they come in, and a permission to read is made after that (`permission`).
What an ordinary read from a socket brings is parsed at once; more than that a piece at a time (`turns`).
"""

from __future__ import annotations

from collections.abc import Callable

from redraft.node.base.read_permit import Permission
from redraft.node.base.state import NodeState
from redraft.node.clients import scheduler
from redraft.node.clients.memory_limits import MemoryLimits
from redraft.node.clients.registry import Desk
from redraft.node.clients.scheduler import Turns
from redraft.node.clients.session import Session
from redraft.node.peers.inbound import InboundLinks
from redraft.node.shards.context import Side

CROWD = 4
"""With at least this many clients per shard, it is cheaper to execute their reads together."""


class Input:
    """The input of one node's clients."""

    def __init__(
        self, node: NodeState[Side], desk: Desk, inbound: InboundLinks, limits: MemoryLimits, turns: Turns, first: Side
    ) -> None:
        self._node = node
        self._desk = desk
        self._inbound = inbound
        self._limits = limits
        self._turns = turns
        self._first = first
        self.route: Callable[[Session, list[list[bytes]], bytes | None, Permission | None], None] = first.router.route
        """Takes parsed commands: the shard router, or the dispatcher while there is only one shard."""

    def expect(self, connections: int) -> None:
        """So many connections are about to be read."""
        self._desk.is_crowded = connections >= CROWD * len(self._node.sides)

    def receive(self, session: Session, data: bytes) -> None:
        """Bytes have come from a client."""
        session.last_active_ms = self._node.steady_ms
        if session.link is not None:
            self._inbound.receive(session, session.link, data)
            return
        self._first.idle_ticks = 0
        if session.blocked is None:
            session.arrival = next(self._desk.moments)
        else:
            session.backlog_arrival = next(self._desk.moments)
        if len(data) > scheduler.SMALL_CHUNK_BYTES or session.unread:
            self._turns.feed(session, data)
        else:  # As `parse` does it, flat, since nearly all input comes this way.
            permission = self._first.leadership.standing or self._first.leadership.permission()
            parser = session.parser
            commands = parser.feed(data)
            packed, parser.packed = parser.packed, None
            if len(commands) > 1:
                self._turns.begin()
            self.route(session, commands, packed, permission)
            if parser.waiting or parser.error is not None:
                self._go_on_parsing(session, permission)
        if session.backlog or session.unread or session.multi:
            self._turns.check_input(session)
        if session.out or session.close_after_reply:
            self._desk.outgoing[session] = None

    def parse(self, session: Session, data: bytes) -> None:
        """Take a piece of what a client has sent, which may end anywhere."""
        permission = self._first.leadership.standing or self._first.leadership.permission()
        parser = session.parser
        commands = parser.feed(data)
        packed, parser.packed = parser.packed, None
        self.route(session, commands, packed, permission)
        self._go_on_parsing(session, permission)

    def _go_on_parsing(self, session: Session, permission: Permission | None) -> None:
        """Take what stands behind a command that may have let the client in; and tell it if it broke the protocol."""
        parser = session.parser
        while parser.waiting:
            self.route(session, parser.feed(b""), None, permission)
        if parser.error is not None:
            session.refuse_protocol()

    def resume(self, session: Session) -> None:
        """Route a session's backlog again, to whichever shards it concerns: its wait is over."""
        turns = self._turns
        if session.blocked is not None or session.closed or turns.rests(session):
            return
        turns.begin()
        if session.is_guest and session.out:  # its replies pile up over several ticks, until its request is done
            self._limits.replies.unmetered_bytes = 0
        session.arrival = max(session.arrival, session.backlog_arrival)
        if session.backlog:
            commands = list(session.backlog)
            session.backlog.clear()
            self.route(session, commands, None, self._first.leadership.permission())
        if session.unread:
            turns.go_on_reading(session)
        if session.parser.error is not None:
            session.refuse_protocol()
