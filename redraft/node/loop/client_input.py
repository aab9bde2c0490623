"""What clients send: from their bytes to the router.

Bytes get a sequence number (a *moment*) when they come in, and a permission to read is made after that (`permission`).
What an ordinary read from a socket brings is parsed at once; more than that a piece at a time (`turns`).
"""

from __future__ import annotations

from collections.abc import Sized
from typing import TYPE_CHECKING, Protocol

from redraft.node.clients import scheduler

if TYPE_CHECKING:
    from redraft.node.base.read_permit import Permission
    from redraft.node.clients.registry import Desk
    from redraft.node.clients.scheduler import Turns
    from redraft.node.clients.session import Session
    from redraft.node.dispatch.dispatcher import Front
    from redraft.node.loop.peer_input import Incoming
    from redraft.node.replica.leadership import Leadership
    from redraft.node.stats.counters import NodeStatistics


CROWD = 4
"""With at least this many clients per shard, it is cheaper to execute their reads together."""


class Host(Protocol):
    """What this module needs from the node."""

    desk: Desk
    front: Front
    idle_ticks: int
    incoming: Incoming
    leadership: Leadership
    statistics: NodeStatistics
    steady_ms: int
    scheduler: Turns

    @property
    def sides(self) -> Sized: ...


class Input:
    """The input of one node's clients."""

    def __init__(self, node: Host) -> None:
        self._node = node

    def expect(self, connections: int) -> None:
        """So many connections are about to be read."""
        self._node.desk.is_crowded = connections >= CROWD * len(self._node.sides)

    def receive(self, session: Session, data: bytes) -> None:
        """Bytes have come from a client."""
        node = self._node
        session.last_active_ms = node.steady_ms
        if session.link is not None:
            node.incoming.receive(session, session.link, data)
            return
        node.idle_ticks = 0
        if session.blocked is None:
            session.arrival = next(node.desk.moments)
        else:
            session.backlog_arrival = next(node.desk.moments)
        if len(data) > scheduler.SMALL_CHUNK_BYTES or session.unread:
            node.turns.feed(session, data)
        else:  # As `parse` does it, flat, since nearly all input comes this way.
            permission = node.leadership.standing or node.leadership.permission()
            parser = session.parser
            commands = parser.feed(data)
            packed, parser.packed = parser.packed, None
            if len(commands) > 1:
                node.turns.begin()
            node.front.route(session, commands, packed, permission)
            if parser.waiting or parser.error is not None:
                self._go_on_parsing(session, permission)
        if session.backlog or session.unread or session.multi:
            node.turns.check_input(session)
        if session.out or session.close_after_reply:
            node.desk.outgoing[session] = None

    def parse(self, session: Session, data: bytes) -> None:
        """Take a piece of what a client has sent, which may end anywhere."""
        node = self._node
        permission = node.leadership.standing or node.leadership.permission()
        parser = session.parser
        commands = parser.feed(data)
        packed, parser.packed = parser.packed, None
        node.front.route(session, commands, packed, permission)
        self._go_on_parsing(session, permission)

    def _go_on_parsing(self, session: Session, permission: Permission | None) -> None:
        """Take what stands behind a command that may have let the client in; and tell it if it broke the protocol."""
        node = self._node
        parser = session.parser
        while parser.waiting:
            node.front.route(session, parser.feed(b""), None, permission)
        if parser.error is not None:
            session.refuse_protocol()
