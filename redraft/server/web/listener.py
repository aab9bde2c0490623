"""The HTTP port: takes connections, and has hypercorn speak HTTP on them, in the node's own trio loop.

It is beside the port of Redis clients, and must never be in its way. So connections are few, and what they have sent is
looked at one after the other, with a turn for the node in between; whoever is silent, sends slowly or does not read is
cut; a fault ends one connection and is told in the log; and when the node stops, all of them are closed at once. Nor
can those who have no password keep others out: where there is no room for one more, the oldest connection goes that has
no request under way.

hypercorn has a server too (`hypercorn.trio.serve`). It knows no bound for connections, and waits without end for a
client that does not read; so its part for one connection is used, `TCPServer`, and the accepting is done here.
"""

from __future__ import annotations

import logging
import ssl
import sys
import time
import traceback
from collections.abc import Awaitable
from contextlib import suppress
from functools import partial
from socket import SHUT_WR
from typing import Any, NoReturn, TypeVar

import h11
import trio
from hypercorn.app_wrappers import ASGIWrapper
from hypercorn.config import Config
from hypercorn.logging import Logger
from hypercorn.trio.tcp_server import TCPServer
from hypercorn.trio.worker_context import WorkerContext
from hypercorn.typing import ConnectionState
from starlette.types import ASGIApp, Receive, Scope, Send

from redraft.common.log_throttle import Often
from redraft.config.settings import Settings
from redraft.errors import reason_of
from redraft.http.application import new_application
from redraft.node.node import Node
from redraft.server.loop.reactor import Reactor
from redraft.server.net.certificates import Certificates
from redraft.server.net.connection import Listener
from redraft.server.net.listeners import address_of, bind_http
from redraft.server.web.node_view import NodeView
from redraft.server.web.startup_responder import EarlyAnswers

log = logging.getLogger("redraft.http")

MOST_CONNECTIONS = 100
IDLE_SECONDS = 5
"""How long a connection may be without a request; the headers of its first one must arrive within this time, too."""
REQUEST_SECONDS = 60
"""The longest that a request may take, with all that is sent and received for it."""
RECEIVE_BYTES = 1 << 16
SEND_BYTES, SEND_SECONDS = 64 * 1024, 20
"""A client must read this many bytes within this many seconds."""
STREAM = "redraft.stream"
"""The key under which a request's state has its connection."""
AGAIN_SECONDS = 0.1
"""The pause before the next attempt when accepting has failed (no descriptor was left, most likely), or anything else
has."""


T = TypeVar("T")


class HttpPort:
    """The HTTP side of one node."""

    def __init__(self, settings: Settings, certificates: Certificates) -> None:
        """Bind the port. Raises UserError."""
        self._certificates = certificates
        self._listeners = bind_http(settings)
        self._early = EarlyAnswers(self._listeners, certificates)
        self.connections: dict[Stream, None] = {}
        """In the order in which they came."""
        self._turn = trio.Lock()
        self._config = _config()
        self._context = WorkerContext(None)

    async def run(self, node: Node, reactor: Reactor) -> None:
        """Serve until cancelled. Whatever fails here, the node goes on."""
        kind = "HTTPS" if self._listeners[0].tls else "HTTP"
        self._early.stop()
        log.info("Ready to accept %s on %s", kind, ", ".join(map(address_of, self._listeners)))
        while True:
            try:
                await self._run(NodeView(node, reactor))
            except* Exception:  # noqa: BLE001 - no fault here may end the node
                _tell_fault("the HTTP side has failed, and begins anew")
            await trio.sleep(AGAIN_SECONDS)

    async def _run(self, view: NodeView) -> None:
        application = ASGIWrapper(partial(_bounded, new_application(view)))
        try:
            async with trio.open_nursery() as nursery:
                try:
                    async with trio.open_nursery() as accepting:
                        accepting.start_soon(view.remember)
                        for listener in self._listeners:
                            accepting.start_soon(self._accept, nursery, listener, application)
                finally:
                    # Some of what hypercorn does for a connection cannot be cancelled, but ends with its socket.
                    for stream in self.connections:
                        stream.cut()
        finally:
            view.close()

    @property
    def port(self) -> int:
        """The number of the port that was bound."""
        return int(self._listeners[0].socket.getsockname()[1])

    async def _accept(self, nursery: trio.Nursery, listener: Listener, application: Any) -> None:
        sock = trio.socket.from_stdlib_socket(listener.socket)
        while True:
            try:
                accepted, _ = await sock.accept()
            except OSError as error:
                log.debug("no HTTP connection can be accepted: %s", error)
                await trio.sleep(AGAIN_SECONDS)
                continue
            if len(self.connections) >= MOST_CONNECTIONS:
                self._make_room()
            stream = Stream(trio.SocketStream(accepted), self._turn)
            self.connections[stream] = None
            nursery.start_soon(self._serve, stream, listener.tls, application)

    def _make_room(self) -> None:
        """Cut a connection for another one."""
        oldest = next((each for each in self.connections if not each.requests), next(iter(self.connections)))
        oldest.cut()
        del self.connections[oldest]

    async def _serve(self, stream: Stream, tls: bool, application: Any) -> None:
        """Serve one connection until it ends."""
        over: Any = stream
        if tls:
            over = trio.SSLStream(stream, self._certificates.server, server_side=True, https_compatible=True)
        server = TCPServer(application, self._config, self._context, ConnectionState({STREAM: stream}), over)
        try:
            with stream.serving:
                await server.run()
        except* (OSError, trio.BrokenResourceError, trio.ClosedResourceError, ssl.SSLError) as errors:
            log.debug("an HTTP connection broke: %s", errors.exceptions[0])
        except* Exception:  # noqa: BLE001 - no fault here may end the node
            _tell_fault("an HTTP connection failed")
        finally:
            stream.cut()
            # Each of these is part of a reference cycle, and old garbage is not collected (`garbage`).
            parts = [server, *([over] if tls else [])]
            if hasattr(server, "protocol"):
                parts.append(server.protocol.protocol.connection)
            for part in parts:
                vars(part).clear()
            self.connections.pop(stream, None)


class Stream(trio.abc.HalfCloseableStream):
    """A connection whose client must read what it has asked for."""

    def __init__(self, inner: trio.SocketStream, turn: trio.Lock) -> None:
        self._inner = inner
        self._turn = turn
        self.requests = 0
        """How many requests are under way."""
        self.serving = trio.CancelScope()
        """The cancel scope around all work for this connection."""
        self.socket = inner.socket
        """hypercorn asks it for the addresses."""

    async def send_all(self, data: bytes | bytearray | memoryview) -> None:
        """Send all of it. Raises BrokenResourceError, also when the client takes too long."""
        rest = memoryview(data)
        while rest:
            with trio.move_on_after(SEND_SECONDS) as taking:
                piece = rest[:SEND_BYTES]
                while piece:
                    piece = piece[await _unless_gone(self.socket.send(piece)) :]
            if taking.cancelled_caught:
                self.cut()
                raise trio.BrokenResourceError("it does not read")
            rest = rest[SEND_BYTES:]

    async def wait_send_all_might_not_block(self) -> None:
        """Wait until it may take more."""
        await self._inner.wait_send_all_might_not_block()

    async def receive_some(self, max_bytes: int | None = None) -> bytes | bytearray:
        """Receive bytes, then wait for this connection's turn, so that the node does its own work between two reads."""
        data = await _unless_gone(self.socket.recv(max_bytes or RECEIVE_BYTES))
        async with self._turn:
            await trio.lowlevel.checkpoint()
        if not data and not self.requests:
            self.cut()  # hypercorn would keep it until it has been idle for long enough
        return data

    async def send_eof(self) -> None:
        """No more will be sent."""
        with suppress(OSError):
            self.socket.shutdown(SHUT_WR)

    async def aclose(self) -> None:
        """Close it."""
        await self._inner.aclose()

    def cut(self) -> None:
        """Close the connection now, and wake every task that waits for it, even one that cannot be cancelled."""
        self.socket.close()
        self.serving.cancel()


async def _unless_gone(done: Awaitable[T]) -> T:
    """Await an operation on a socket. Raises BrokenResourceError where the client is gone, as trio's own streams do;
    but their errors form a reference cycle under Python 3.13.0, and old garbage is not collected."""
    try:
        return await done
    except OSError as error:
        raise trio.BrokenResourceError(reason_of(error)) from None


class Faults(Logger):
    """What hypercorn wants to have logged."""

    async def exception(self, message: str, *args: Any, **kwargs: Any) -> None:
        """The application has failed."""
        _tell_fault("an HTTP request failed")


_often = Often(time.monotonic_ns)


def _tell_fault(what: str) -> None:
    """Log the error that is being handled, if none of its kind was within a minute: somebody may bring it about again
    and again, and a node whose disk is full stops."""
    error = sys.exception()
    _often.warning(log, type(error), "%s: %s", what, "".join(traceback.format_exception(error)))


def _blame_the_client(error: h11.LocalProtocolError) -> NoReturn:
    """Replaces h11's own method, which leaves the error in a reference cycle with its frame. Any client can cause such
    garbage, and it is never collected once it is old."""
    error.__class__ = h11.RemoteProtocolError  # type: ignore[assignment]
    try:
        raise error
    finally:
        del error


h11.LocalProtocolError._reraise_as_remote_protocol_error = _blame_the_client  # type: ignore[assignment]


async def _bounded(application: ASGIApp, scope: Scope, receive: Receive, send: Send) -> None:
    """Run the application under the time limit for a request."""
    stream = scope["state"][STREAM]
    stream.requests += 1
    try:
        with trio.move_on_after(REQUEST_SECONDS):
            await application(scope, receive, send)
    finally:
        stream.requests -= 1


def _config() -> Config:
    config = Config()
    config.errorlog = log
    config.logger_class = Faults
    config.include_server_header = False
    config.keep_alive_timeout = IDLE_SECONDS
    config.read_timeout = REQUEST_SECONDS
    config.ssl_handshake_timeout = IDLE_SECONDS
    config.h2_max_concurrent_streams = 10
    return config
