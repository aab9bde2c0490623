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
from redraft.node.peers.dialer import Call, OutcastError
from redraft.node.transport.handshake import NONCE_BYTES, GreetingError
from redraft.resp.client import NOTHING, BadReplyError, ErrorReply, ReplyReader
from redraft.server.net.peer_sockets import OutgoingLink
from redraft.server.net.stream import Stream, connect
from redraft.shard.entry import pack

if TYPE_CHECKING:
    from redraft.node.node import Node
    from redraft.server.loop.reactor import Reactor

log = logging.getLogger("redraft.peers")

FIRST_PAUSE_SECONDS = 0.05
LAST_PAUSE_SECONDS = 1.0
GREETING_SECONDS = 5.0
UNREACHED_SECONDS = 2.0
"""Grace period before an unreachable peer is logged; it may still be starting."""
LOOK_SECONDS = 0.1
"""Poll interval for membership changes."""


async def keep_links(node: Node, reactor: Reactor) -> None:
    """Maintain a link to every other member until cancelled, following membership changes. Raises OutcastError."""
    kept: dict[NodeId, tuple[str, trio.CancelScope]] = {}
    outcast: list[OutcastError] = []
    """Rejections by peers. The first is raised outside the nursery, to avoid an ExceptionGroup."""
    async with trio.open_nursery() as nursery:
        while True:
            wanted = node.members.others()
            for peer in [peer for peer, (address, _) in kept.items() if wanted.get(peer) != address]:
                kept.pop(peer)[1].cancel()
            for peer, address in wanted.items():
                if peer not in kept:
                    scope = trio.CancelScope()
                    kept[peer] = address, scope
                    nursery.start_soon(_keep_until, scope, reactor, node, peer, address, outcast)
            if outcast:
                nursery.cancel_scope.cancel()
            await reactor.pause(LOOK_SECONDS)
    raise outcast[0]


async def _keep_until(
    scope: trio.CancelScope, reactor: Reactor, node: Node, peer: NodeId, address: str, outcast: list[OutcastError]
) -> None:
    with scope:
        try:
            await keep_link(reactor, node, peer, address)
        except OutcastError as error:
            outcast.append(error)
    reactor.links.drop(peer)


async def keep_link(reactor: Reactor, node: Node, peer: NodeId, address: str) -> None:
    """Maintain the link to one peer until cancelled. Raises OutcastError."""
    pause = FIRST_PAUSE_SECONDS
    lost_at = trio.current_time()
    told: set[str] = set()
    """The reasons that were logged since the link was last up."""
    while True:
        try:
            with trio.fail_after(GREETING_SECONDS):
                stream = await dial(node, peer, address, b"FRAMES", reactor.peer_context())
        except (OSError, GreetingError, trio.TooSlowError) as error:
            reason = reason_of(error) or "timed out"
            if reason not in told and trio.current_time() - lost_at >= UNREACHED_SECONDS:
                log.warning("node %d at %s is unreachable: %s", peer, address, reason)
                told.add(reason)
            await trio.sleep(pause * random.uniform(0.5, 1.0))
            pause = min(2 * pause, LAST_PAUSE_SECONDS)
            continue
        link = OutgoingLink(peer, stream.socket)
        log.info("connected to node %d at %s", peer, address)
        reactor.links.add(link)
        pause = FIRST_PAUSE_SECONDS
        told.clear()
        await link.lost.wait()
        lost_at = trio.current_time()
        log.info("lost connection to node %d", peer)


async def dial(node: Node, peer: NodeId, address: str, purpose: bytes, context: ssl.SSLContext | None = None) -> Stream:
    """Connect to a peer and perform the handshake. Raises OSError, GreetingError, OutcastError."""
    stream = await connect(address, context)
    try:
        call = Call(node.caller, peer, purpose, os.urandom(NONCE_BYTES))
        reply = await ask_or_error(stream, *call.greeting())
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
    """Send a command and read the reply. Raises OSError, GreetingError."""
    await stream.send_all(pack(words))
    return await read_reply(stream)


async def ask_or_error(stream: Stream, *words: bytes) -> object:
    """Send a command and read the reply, which may be an error. Raises OSError, GreetingError."""
    await stream.send_all(pack(words))
    return await read_reply_or_error(stream)


async def read_reply(stream: Stream) -> object:
    """Read one reply and raise if it is an error. Bytes after it are discarded. Raises OSError, GreetingError."""
    reply = await read_reply_or_error(stream)
    if isinstance(reply, ErrorReply):
        raise GreetingError(f"the peer replied: {reply}")
    return reply


async def read_reply_or_error(stream: Stream) -> object:
    """Like `read_reply`, but return an error reply instead of raising it. Raises OSError, GreetingError."""
    reader = ReplyReader()
    try:
        while (reply := reader.next()) is NOTHING:
            data = await stream.receive_some()
            if not data:
                raise GreetingError("the peer closed the connection")
            reader.feed(data)
    except BadReplyError as error:
        raise GreetingError("the peer's reply is not valid RESP") from error
    return reply
