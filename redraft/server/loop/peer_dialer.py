"""Dials and maintains one outbound link to each peer.

Each attempt is a trio task that connects, performs the handshake (`node.transport.handshake`) and passes the socket to
the reactor. `node.peers.dial_plan` decides when to dial, and whether through a relay. With `tls-cluster`, the handshake
runs over TLS too. Every attempt resolves the host name and fetches the TLS context again, since addresses and
certificates can change.
"""

from __future__ import annotations

import logging
import os
import random
import ssl
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import TYPE_CHECKING

import trio

from redraft.errors import reason_of
from redraft.ids import NodeId
from redraft.node.peers.dial_plan import DialPlan
from redraft.node.peers.dialer import FencedError, OutboundHandshake
from redraft.node.peers.routes import DIRECT
from redraft.node.transport.handshake import NONCE_BYTES, HandshakeError, relay_purpose
from redraft.resp.client import NOTHING, BadReplyError, ErrorReply, ReplyReader
from redraft.server.loop.relay_requests import serve_relay_requests
from redraft.server.net.peer_sockets import OutgoingLink
from redraft.server.net.stream import Stream, connect
from redraft.shard.entry import pack

if TYPE_CHECKING:
    from redraft.node.node import Node
    from redraft.server.loop.reactor import Reactor

log = logging.getLogger("redraft.peers")

HANDSHAKE_TIMEOUT_SECONDS = 5.0
UNREACHABLE_GRACE_SECONDS = 2.0
"""Grace period before an unreachable peer is logged; it may still be starting."""
POLL_SECONDS = 0.1
"""Poll interval for membership changes and silent links."""
LINKED_POLL_SECONDS = 0.5
"""While all links are up, they need only be checked once per ping interval."""


class PeerClosedError(HandshakeError):
    """The peer closed the connection instead of replying."""


async def maintain_links(node: Node, reactor: Reactor) -> None:
    """Maintain a link to every other member until cancelled, following membership changes, and relay the links of
    others. Raises FencedError."""
    dialers: dict[NodeId, PeerDialer] = {}
    rejections: list[FencedError] = []
    """Rejections by peers. The first is raised outside the nursery, to avoid an ExceptionGroup."""
    over = trio.Event()

    def look_again(*_: object) -> None:
        over.set()

    for event in (node.network.inbound.opened, node.link_lost, node.slots_changed):
        event.subscribe(look_again)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(serve_relay_requests, node, reactor)
        while not rejections:
            wanted = node.network.routes.wanted()
            for peer in [peer for peer, dialer in dialers.items() if wanted.get(peer) != dialer.address]:
                dialers.pop(peer).stop()
            for peer, address in wanted.items():
                if peer not in dialers:
                    dialers[peer] = PeerDialer(node, reactor, nursery, peer, address, rejections.append)
                dialers[peer].step()
            over = trio.Event()
            await reactor.pause(LINKED_POLL_SECONDS if wanted.keys() <= node.peers.links.keys() else POLL_SECONDS, over)
        nursery.cancel_scope.cancel()
    raise rejections[0]


class PeerDialer:
    """Maintains the link to one peer."""

    def __init__(
        self,
        node: Node,
        reactor: Reactor,
        nursery: trio.Nursery,
        peer: NodeId,
        address: str,
        on_fenced: Callable[[FencedError], None],
    ) -> None:
        self._node = node
        self._reactor = reactor
        self._nursery = nursery
        self._peer = peer
        self.address = address
        self._on_fenced = on_fenced
        self._plan = DialPlan(node.network.routes, peer, random.uniform)
        self._scopes: set[trio.CancelScope] = set()
        self._link: OutgoingLink | None = None
        self._lost_at = trio.current_time()
        self._logged: set[str] = set()
        """The reasons that were logged since the link was last up."""

    def step(self) -> None:
        """Close a link that has long been silent, and start the attempts that are due."""
        if self._link is not None and self._node.network.routes.give_up_if_silent(self._peer):
            self._reactor.links.drop(self._peer)
        for route in self._plan.take_due(trio.current_time()):
            scope = trio.CancelScope()
            self._scopes.add(scope)
            self._nursery.start_soon(self._run, scope, route)

    def stop(self) -> None:
        """Cancel the attempts and close the link."""
        for scope in self._scopes:
            scope.cancel()
        self._link = None
        self._node.network.routes.on_closed(self._peer)
        self._reactor.links.drop(self._peer)

    async def _run(self, scope: trio.CancelScope, route: NodeId) -> None:
        """Make one attempt. When it has failed or its link has ended, start the next."""
        with scope:
            stream = await self._attempt(route)
            if scope.cancel_called:  # after the attempt's last checkpoint
                if stream is not None:
                    stream.socket.close()
            elif stream is None:
                await trio.sleep_until(self._plan.on_failed(route, trio.current_time()))
            else:
                await self._use(route, OutgoingLink(self._peer, stream.socket))
        self._scopes.remove(scope)
        if not scope.cancel_called:
            self.step()

    async def _attempt(self, route: NodeId) -> Stream | None:
        """Return an authenticated connection, or None if the route failed or is no longer needed."""
        node, peer = self._node, self._peer
        try:
            with trio.fail_after(HANDSHAKE_TIMEOUT_SECONDS):
                stream = await _connect_by(route, node, peer, self.address, self._reactor.peer_context())
                with _closed_on_error(stream):
                    call, proof = await _greet(stream, node, peer, b"FRAMES")
                    if not self._plan.claim(route, trio.current_time()):
                        stream.socket.close()
                        return None
                    reply = await ask_or_error(stream, *proof)
                    if isinstance(reply, ErrorReply):
                        self._plan.on_rejected(route, trio.current_time())
                    _conclude(call, reply)
                    return stream
        except FencedError as error:
            self._on_fenced(error)
            await trio.sleep_forever()
        except (OSError, HandshakeError, trio.TooSlowError) as error:
            self._log_failure(route, reason_of(error) or "timed out")
        return None

    def _log_failure(self, route: NodeId, reason: str) -> None:
        is_outage = self._link is None and trio.current_time() - self._lost_at >= UNREACHABLE_GRACE_SECONDS
        if route != DIRECT:
            log.debug("node %d is unreachable through node %d: %s", self._peer, route, reason)
        elif is_outage and reason not in self._logged:
            log.warning("node %d at %s is unreachable: %s", self._peer, self.address, reason)
            self._logged.add(reason)

    async def _use(self, route: NodeId, link: OutgoingLink) -> None:
        """Replace the current link. Return when `link` is replaced in turn, or is lost and may be dialed again."""
        peer = self._peer
        if route == DIRECT:
            log.info("connected to node %d at %s", peer, self.address)
        else:
            log.warning("the direct link to node %d at %s failed; relaying through node %d", peer, self.address, route)
        self._link = link
        self._logged.clear()
        self._plan.on_opened(route, trio.current_time())
        self._reactor.links.drop(peer)
        self._reactor.links.add(link)
        await link.lost.wait()
        if self._link is link:
            self._link, self._lost_at = None, trio.current_time()
            log.info("lost connection to node %d", peer)
            await trio.sleep_until(self._plan.on_lost(self._lost_at))


async def dial(node: Node, peer: NodeId, address: str, purpose: bytes, context: ssl.SSLContext | None = None) -> Stream:
    """Connect to a peer by the route of its link, and perform the handshake. Raises OSError, HandshakeError,
    FencedError."""
    stream = await _connect_by(node.network.routes.route(peer) or DIRECT, node, peer, address, context)
    return await _authenticate(stream, node, peer, purpose)


async def _connect_by(route: NodeId, node: Node, peer: NodeId, address: str, context: ssl.SSLContext | None) -> Stream:
    """Open a connection that leads to a peer's port."""
    if route == DIRECT:
        return await connect(address, context)
    if not (relay_address := node.network.members.address(route)):
        raise HandshakeError("the relay has left the cluster")
    stream = await connect(relay_address, context)
    return await _authenticate(stream, node, route, relay_purpose(peer))


async def _authenticate(stream: Stream, node: Node, peer: NodeId, purpose: bytes) -> Stream:
    with _closed_on_error(stream):
        call, proof = await _greet(stream, node, peer, purpose)
        _conclude(call, await ask_or_error(stream, *proof))
    return stream


async def _greet(stream: Stream, node: Node, peer: NodeId, purpose: bytes) -> tuple[OutboundHandshake, list[bytes]]:
    """Send the hello and verify the answer. Returns the handshake and the command that completes it."""
    call = OutboundHandshake(node.network.dialer, peer, purpose, os.urandom(NONCE_BYTES))
    reply = await ask_or_error(stream, *call.hello_command())
    if isinstance(reply, ErrorReply):
        reply = await ask(stream, *call.on_refused(str(reply)))
    return call, call.on_answered(reply)


def _conclude(call: OutboundHandshake, reply: object) -> None:
    if isinstance(reply, ErrorReply):
        call.on_refused(str(reply))
    call.on_accepted()


@contextmanager
def _closed_on_error(stream: Stream) -> Iterator[None]:
    try:
        yield
    except BaseException:
        stream.socket.close()
        raise


async def ask(stream: Stream, *words: bytes) -> object:
    """Send a command and read the reply. Raises OSError, HandshakeError."""
    await stream.send_all(pack(words))
    return await read_reply(stream)


async def ask_or_error(stream: Stream, *words: bytes) -> object:
    """Send a command and read the reply, which may be an error. Raises OSError, HandshakeError."""
    await stream.send_all(pack(words))
    return await read_reply_or_error(stream)


async def read_reply(stream: Stream) -> object:
    """Read one reply and raise if it is an error. Bytes after it are discarded. Raises OSError, HandshakeError."""
    reply = await read_reply_or_error(stream)
    if isinstance(reply, ErrorReply):
        raise HandshakeError(f"the peer replied: {reply}")
    return reply


async def read_reply_or_error(stream: Stream) -> object:
    """Like `read_reply`, but return an error reply instead of raising it. Raises OSError, HandshakeError."""
    reader = ReplyReader()
    try:
        while (reply := reader.next()) is NOTHING:
            data = await stream.receive_some()
            if not data:
                raise PeerClosedError("the peer closed the connection")
            reader.feed(data)
    except BadReplyError as error:
        raise HandshakeError("the peer's reply is not valid RESP") from error
    return reply
