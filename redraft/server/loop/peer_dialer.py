"""Dials and maintains one outbound link to each peer.

Each link has a trio task that connects, performs the handshake (`node.transport.handshake`), passes the socket to the
reactor, and reconnects with exponential backoff. With `tls-cluster`, the handshake runs over TLS too. Every attempt
resolves the host name and fetches the TLS context again, since addresses and certificates can change.
"""

from __future__ import annotations

import logging
import os
import random
import ssl
from typing import TYPE_CHECKING

import trio

from redraft.errors import reason_of
from redraft.ids import NodeId
from redraft.node.peers.dialer import FencedError, OutboundHandshake
from redraft.node.transport.handshake import NONCE_BYTES, HandshakeError
from redraft.resp.client import NOTHING, BadReplyError, ErrorReply, ReplyReader
from redraft.server.net.peer_sockets import OutgoingLink
from redraft.server.net.stream import Stream, connect
from redraft.shard.entry import pack

if TYPE_CHECKING:
    from redraft.node.node import Node
    from redraft.server.loop.reactor import Reactor

log = logging.getLogger("redraft.peers")

MIN_BACKOFF_SECONDS = 0.05
MAX_BACKOFF_SECONDS = 1.0
HANDSHAKE_TIMEOUT_SECONDS = 5.0
UNREACHABLE_GRACE_SECONDS = 2.0
"""Grace period before an unreachable peer is logged; it may still be starting."""
POLL_SECONDS = 0.1
"""Poll interval for membership changes."""


class PeerClosedError(HandshakeError):
    """The peer closed the connection instead of replying."""


async def maintain_links(node: Node, reactor: Reactor) -> None:
    """Maintain a link to every other member until cancelled, following membership changes. Raises FencedError."""
    dialers: dict[NodeId, tuple[str, trio.CancelScope]] = {}
    rejections: list[FencedError] = []
    """Rejections by peers. The first is raised outside the nursery, to avoid an ExceptionGroup."""
    async with trio.open_nursery() as nursery:
        while True:
            wanted = node.network.members.peer_addresses()
            for peer in [peer for peer, (address, _) in dialers.items() if wanted.get(peer) != address]:
                dialers.pop(peer)[1].cancel()
            for peer, address in wanted.items():
                if peer not in dialers:
                    scope = trio.CancelScope()
                    dialers[peer] = address, scope
                    nursery.start_soon(_maintain_in_scope, scope, reactor, node, peer, address, rejections)
            if rejections:
                nursery.cancel_scope.cancel()
            await reactor.pause(POLL_SECONDS)
    raise rejections[0]


async def _maintain_in_scope(
    scope: trio.CancelScope, reactor: Reactor, node: Node, peer: NodeId, address: str, rejections: list[FencedError]
) -> None:
    with scope:
        try:
            await maintain_link(reactor, node, peer, address)
        except FencedError as error:
            rejections.append(error)
    reactor.links.drop(peer)


async def maintain_link(reactor: Reactor, node: Node, peer: NodeId, address: str) -> None:
    """Maintain the link to one peer until cancelled. Raises FencedError."""
    pause = MIN_BACKOFF_SECONDS
    lost_at = trio.current_time()
    logged: set[str] = set()
    """The reasons that were logged since the link was last up."""
    while True:
        try:
            with trio.fail_after(HANDSHAKE_TIMEOUT_SECONDS):
                stream = await dial(node, peer, address, b"FRAMES", reactor.peer_context())
        except (OSError, HandshakeError, trio.TooSlowError) as error:
            reason = reason_of(error) or "timed out"
            if reason not in logged and trio.current_time() - lost_at >= UNREACHABLE_GRACE_SECONDS:
                log.warning("node %d at %s is unreachable: %s", peer, address, reason)
                logged.add(reason)
            await trio.sleep(pause * random.uniform(0.5, 1.0))
            pause = min(2 * pause, MAX_BACKOFF_SECONDS)
            continue
        link = OutgoingLink(peer, stream.socket)
        log.info("connected to node %d at %s", peer, address)
        reactor.links.add(link)
        pause = MIN_BACKOFF_SECONDS
        logged.clear()
        await link.lost.wait()
        lost_at = trio.current_time()
        log.info("lost connection to node %d", peer)


async def dial(node: Node, peer: NodeId, address: str, purpose: bytes, context: ssl.SSLContext | None = None) -> Stream:
    """Connect to a peer and perform the handshake. Raises OSError, HandshakeError, FencedError."""
    stream = await connect(address, context)
    try:
        call = OutboundHandshake(node.network.dialer, peer, purpose, os.urandom(NONCE_BYTES))
        reply = await ask_or_error(stream, *call.hello_command())
        if isinstance(reply, ErrorReply):
            reply = await ask(stream, *call.on_refused(str(reply)))
        reply = await ask_or_error(stream, *call.on_answered(reply))
        if isinstance(reply, ErrorReply):
            call.on_refused(str(reply))
        call.on_accepted()
        return stream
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
