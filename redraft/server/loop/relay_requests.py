"""Connects a peer that asks for a relay to its target (see `node.peers.routes`).

With `tls-cluster`, each of the two connections has its own TLS session. The relay is trusted like any member.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

import trio

from redraft.errors import CommandError, reason_of
from redraft.ids import NodeId
from redraft.node.sessions.blocked import Blocked, WaitKind
from redraft.node.sessions.session import Session
from redraft.node.transport.handshake import REFUSED
from redraft.resp.encoder import encode
from redraft.resp.reply import OK
from redraft.server.net.stream import connect

if TYPE_CHECKING:
    from redraft.node.node import Node
    from redraft.server.loop.reactor import Reactor

CONNECT_TIMEOUT_SECONDS = 2.0


async def serve_relay_requests(node: Node, reactor: Reactor) -> None:
    """Serve requests until cancelled."""

    def open_relay(session: Session, sender: NodeId, target: bytes) -> None:
        address = node.network.routes.admit(sender, target)
        node.registry.block(session, Blocked(WaitKind.PEER))
        nursery.start_soon(_connect_target, node, reactor, session, address)

    async with trio.open_nursery() as nursery:
        node.network.fencing.open_relay = open_relay
        try:
            await trio.sleep_forever()
        finally:
            node.network.fencing.open_relay = None


async def _connect_target(node: Node, reactor: Reactor, session: Session, address: str) -> None:
    blocked = session.blocked
    try:
        with trio.fail_after(CONNECT_TIMEOUT_SECONDS):
            stream = await connect(address, reactor.peer_context())
    except (OSError, trio.TooSlowError) as error:
        node.network.routes.release()
        if blocked is not None and session.blocked is blocked:
            reason = reason_of(error) or "timed out"
            node.registry.unblock(session, CommandError(f"{REFUSED}the relay target is unreachable: {reason}"))
            reactor.wake()
        return
    if blocked is not None and session.blocked is blocked:
        node.stats.counters.record_peer_connection()
        reactor.relays.add(reactor.detach(session.transport), stream.socket, encode(OK, 2))
    else:
        stream.socket.close()
        node.network.routes.release()
