"""Links to the other nodes: this node dials one to each of them, and sends its frames on it.

Each has a trio task that connects, greets (`node.transport.handshake`), hands the socket to the reactor, and begins anew with
a growing pause when it breaks. Names are looked up at each attempt, since a node may come back under another address.

With `tls-cluster` all of it goes through TLS (`tls`), greeting included; the context is asked for at each attempt,
since certificates may have been read anew.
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
"""How long a node may be out of reach before the log says so: it may just be starting."""
LOOK_SECONDS = 0.1
"""How long it waits between two looks at who the members are."""


async def keep_links(node: Node, reactor: Reactor) -> None:
    """Keep a link to every other member, as members come and go and move, for ever. Raises OutcastError."""
    kept: dict[NodeId, tuple[str, trio.CancelScope]] = {}
    outcast: list[OutcastError] = []
    """The refusals by other nodes. The first is raised outside the nursery, which would wrap it in a group."""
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
    """Keep a link to a node, for ever. Raises OutcastError."""
    pause = FIRST_PAUSE_SECONDS
    lost_at = trio.current_time()
    told: set[str] = set()
    """The reasons that were logged since the link was last up."""
    while True:
        try:
            with trio.fail_after(GREETING_SECONDS):
                stream = await dial(node, peer, address, b"FRAMES", reactor.peer_context())
        except (OSError, GreetingError, trio.TooSlowError) as error:
            reason = reason_of(error) or "it does not answer"
            if reason not in told and trio.current_time() - lost_at >= UNREACHED_SECONDS:
                log.warning("node %d at %s is not reached: %s", peer, address, reason)
                told.add(reason)
            await trio.sleep(pause * random.uniform(0.5, 1.0))
            pause = min(2 * pause, LAST_PAUSE_SECONDS)
            continue
        link = OutgoingLink(peer, stream.socket)
        log.info("node %d at %s is reached", peer, address)
        reactor.links.add(link)
        pause = FIRST_PAUSE_SECONDS
        told.clear()
        await link.lost.wait()
        lost_at = trio.current_time()
        log.info("the connection to node %d is lost", peer)


async def dial(node: Node, peer: NodeId, address: str, purpose: bytes, context: ssl.SSLContext | None = None) -> Stream:
    """Connect and greet. Raises OSError, GreetingError, OutcastError."""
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
    """The next reply; the other end must send nothing after it unasked. Raises OSError, GreetingError."""
    reply = await read_reply_or_error(stream)
    if isinstance(reply, ErrorReply):
        raise GreetingError(f"it says: {reply}")
    return reply


async def read_reply_or_error(stream: Stream) -> object:
    """The next reply, as `read_reply`, or the error that was answered. Raises OSError, GreetingError."""
    reader = ReplyReader()
    try:
        while (reply := reader.next()) is NOTHING:
            data = await stream.receive_some()
            if not data:
                raise GreetingError("it closes the connection")
            reader.feed(data)
    except BadReplyError as error:
        raise GreetingError("it does not speak the protocol") from error
    return reply
