"""Performs the peer handshake of `node.peers.dialer` between two nodes without sockets."""

from __future__ import annotations

import hiredis

from redraft.ids import NodeId
from redraft.node.peers.dialer import OutboundHandshake
from redraft.node.transport.framing import framed
from redraft.node.transport.handshake import NONCE_BYTES
from redraft.node.transport.outbox import Frame, decode_frame, encode_frame
from support.processes import ReplyError
from support.world import Client, World


def greet(caller: World, answerer: World, purpose: bytes = b"FRAMES") -> Client:
    """Run the handshake through the proof, leaving its reply unread on the client. Raises HandshakeError or
    FencedError."""
    client = answerer.connect("10.0.0.99:40000")
    call = OutboundHandshake(caller.node.network.dialer, NodeId(answerer.node.id), purpose, b"n" * NONCE_BYTES)
    reply = ask(client, call.hello_command())
    if isinstance(reply, ReplyError):
        reply = ask(client, call.on_refused(str(reply)))
    client.send(hiredis.pack_command(tuple(call.on_answered(reply))))
    answerer.settle()
    return client


def ask(client: Client, words: list[bytes]) -> object:
    """Send one command and return its reply."""
    client.send(hiredis.pack_command(tuple(words)))
    client.world.settle()
    [reply] = client.replies()
    return reply


def beat_of(world: World, to: int) -> int:
    """The last ping that a node sent to a peer."""
    beats = [frame.ping for each, data in world.frames if each == to and (frame := decode_frame(data)).ping]
    return beats[-1] if beats else 0


def speak(client: Client, run_ids: dict[NodeId, str] | None = None, *, pong: int | None = None) -> None:
    """Send a liveness message with the reachable peers and the last ping received."""
    assert client.session.link is not None
    ping = beat_of(client.world, client.session.link.peer) if pong is None else pong
    client.send(framed(encode_frame(Frame(run_ids=run_ids, ping=1, pong=ping))))
    client.world.settle()
