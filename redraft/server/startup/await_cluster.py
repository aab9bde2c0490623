"""A stub server that waits to be assigned to a cluster (`await-cluster`, `redraft cluster create`).

The node has no identity or data yet, so the stub answers a few commands on its listeners until the first REDRAFT FOUND
or REDRAFT INVITE. Startup then continues as with `initial-cluster` or `join`, respectively (see `identity.py`).
"""

from __future__ import annotations

import logging
import socket
from collections.abc import Callable, Sequence
from typing import NamedTuple

import trio

from redraft.cluster.invitation import SHARED_PORT, Invitation, JoinInvitation, parse_join_invitation, read_invitation
from redraft.commands import errors
from redraft.config.settings import Settings
from redraft.errors import CommandError
from redraft.node.commands.connection import REDIS_VERSION
from redraft.resp.encoder import encode
from redraft.resp.parser import AUTH_COMMANDS, Limits, RequestParser
from redraft.resp.reply import OK, Map, Status
from redraft.server.net.certificates import Certificates
from redraft.server.net.connection import ByteSocket, Listener, refusal_of, send_and_close
from redraft.server.net.stream import Stream, do_handshake
from redraft.server.net.tls import TlsSocket

log = logging.getLogger("redraft.cluster")

AWAITING_CLUSTER = "CLUSTERDOWN this node is waiting for redraft cluster create to assign it to a cluster"
PONG = Status(b"PONG")
_READ: dict[bytes, Callable[[list[bytes]], Invitation | JoinInvitation]] = {
    b"REDRAFT FOUND": read_invitation,
    b"REDRAFT INVITE": parse_join_invitation,
}


class _Answer(NamedTuple):
    reply: object
    closes: bool = False


async def wait_for_invitation(
    settings: Settings, listeners: Sequence[Listener], certificates: Certificates
) -> Invitation | JoinInvitation:
    """Serve clients until one requests a bootstrap or a join. The listeners stay open."""
    log.info("waiting for redraft cluster create to assign this node to a cluster")
    waiting = _StubServer(settings, certificates)
    async with trio.open_nursery() as nursery:
        for listener in listeners:
            nursery.start_soon(waiting.accept, nursery, listener)
        await waiting.invited.wait()
        nursery.cancel_scope.cancel()
    assert waiting.invitation is not None
    return waiting.invitation


class _StubServer:
    """Serves clients until the node is assigned to a cluster."""

    def __init__(self, settings: Settings, certificates: Certificates) -> None:
        self._settings = settings
        self._certificates = certificates
        self._clients = 0
        self.invitation: Invitation | JoinInvitation | None = None
        self.invited = trio.Event()

    async def accept(self, nursery: trio.Nursery, listener: Listener) -> None:
        """Accept the clients of one listener."""
        while True:
            await trio.lowlevel.wait_readable(listener.socket.fileno())
            try:
                sock, peer = listener.socket.accept()
            except OSError:
                await trio.sleep(0.1)
                continue
            sock.setblocking(False)
            refusal = refusal_of(self._settings, self._clients, listener, peer)
            if refusal is not None:
                send_and_close(sock, b"" if listener.tls else refusal)
            else:
                nursery.start_soon(self._serve, sock, listener)

    async def _serve(self, sock: socket.socket, listener: Listener) -> None:
        """Serve one client until it disconnects."""
        self._clients += 1
        transport: ByteSocket = sock
        try:
            if listener.tls:
                transport = over_tls = TlsSocket(sock, self._certificates.server, server_side=True)
                await do_handshake(over_tls)
            async with Stream(transport) as stream:
                await self._answer(stream, is_shared=listener.shared)
        except OSError as error:
            log.debug("client disconnected: %s", error)
        finally:
            transport.close()
            self._clients -= 1

    async def _answer(self, stream: Stream, *, is_shared: bool) -> None:
        parser = RequestParser(Limits(max_bulk_bytes=1 << 20, query_buffer_limit=1 << 21))
        password = self._settings.requirepass
        is_authenticated, protocol = not password, 2
        while data := await stream.receive_some():
            for argv in parser.feed(data):
                # The password need not be last: HELLO 3 AUTH default PASSWORD may be followed by SETNAME.
                is_authenticated = is_authenticated or (argv[0].upper() in AUTH_COMMANDS and password in argv[1:])
                if argv[0].upper() == b"HELLO" and is_authenticated and argv[1:2] in ([b"2"], [b"3"]):
                    protocol = int(argv[1])
                answer = self._reply(argv, is_authenticated=is_authenticated, protocol=protocol, is_shared=is_shared)
                await stream.send_all(encode(answer.reply, protocol))
                if self.invitation is not None:
                    self.invited.set()
                if answer.closes:
                    return
            if parser.error is not None:
                return

    def _reply(self, argv: list[bytes], *, is_authenticated: bool, protocol: int, is_shared: bool) -> _Answer:
        name = argv[0].upper()
        if name == b"QUIT":
            return _Answer(OK, closes=True)
        if not is_authenticated:
            return _Answer(CommandError(errors.WRONG_PASS if name == b"AUTH" else errors.NO_AUTH))
        if name == b"AUTH":
            return _Answer(OK)
        if name == b"HELLO":
            return _Answer(Map([(b"server", b"redis"), (b"version", REDIS_VERSION.encode()), (b"proto", protocol)]))
        if name == b"PING":
            return _Answer(argv[1] if len(argv) > 1 else PONG)
        read = _READ.get(b" ".join(argv[:2]).upper())
        if read is not None and is_shared:  # Only the process that accepted this connection would join.
            port = self._settings.shared_port
            advice = f"name each process by its own port: {port + 1}, {port + 2} and so on"
            return _Answer(CommandError(f"{SHARED_PORT} several processes share port {port}; {advice}"))
        if read is not None and self.invitation is None:
            try:
                self.invitation = read(argv)
            except CommandError as error:
                return _Answer(error)
            return _Answer(OK, closes=True)
        return _Answer(CommandError(AWAITING_CLUSTER))
