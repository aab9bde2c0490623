"""The HTTP port: accepts connections and serves them with hypercorn on the node's trio loop.

HTTP must never degrade the Redis port. Connections are limited, and are read one at a time with a yield to the node in
between. Idle and slow clients are disconnected, an exception closes only its connection and is logged, and shutdown
closes all connections at once. At the limit, the oldest connection without an active request is evicted, so
unauthenticated clients cannot lock others out.

`hypercorn.trio.serve` has no connection limit and no send timeout, so this module accepts connections itself and uses
only hypercorn's per-connection `TCPServer`.
"""

from __future__ import annotations

import logging
import ssl
import sys
import time
import traceback
from collections.abc import Awaitable, Callable, Iterator
from contextlib import ExitStack, closing, contextmanager, suppress
from functools import partial
from socket import SHUT_WR
from typing import Any, NoReturn

import h11
import trio
from hypercorn.app_wrappers import ASGIWrapper
from hypercorn.config import Config
from hypercorn.logging import Logger
from hypercorn.trio.tcp_server import TCPServer
from hypercorn.trio.worker_context import WorkerContext
from hypercorn.typing import ConnectionState
from starlette.types import ASGIApp, Message, Receive, Scope, Send

from redraft.assembly.node import FullNode
from redraft.common.log_throttle import LogThrottle
from redraft.config.settings import Settings
from redraft.errors import reason_of
from redraft.features.monitoring.cluster_activity import ClusterActivity
from redraft.features.monitoring.readiness import PartialReadiness
from redraft.http.application import new_application
from redraft.http.problems import Problem
from redraft.server.loop.reactor import Reactor
from redraft.server.net.certificates import Certificates
from redraft.server.net.connection import Listener
from redraft.server.net.listeners import address_of, bind_http
from redraft.server.system.fd_limits import max_http_clients
from redraft.server.web.connections import ConnectionPool
from redraft.server.web.fallback_responder import BUSY, HUNG_DISK, STARTING, FallbackResponder
from redraft.server.web.node_view import NodeView

log = logging.getLogger("redraft.http")

IDLE_SECONDS = 5
"""Idle timeout between requests, and the deadline for the first request's headers."""
REQUEST_SECONDS = 60
"""Timeout for a whole request, including its body and response."""
RECEIVE_BYTES = 1 << 16
SEND_BYTES, SEND_SECONDS = 64 * 1024, 20
"""A client must read this many bytes within this many seconds."""
STREAM = "redraft.stream"
"""Key of the connection in a request's ASGI state."""
RETRY_SECONDS = 0.1
"""Retry delay after a failed accept (usually for lack of descriptors) or an internal error."""


class HttpPort:
    """A node's HTTP server."""

    def __init__(self, settings: Settings, certificates: Certificates) -> None:
        """Bind the port. Raises UserError."""
        self._certificates = certificates
        self._listeners = bind_http(settings)
        self._fallback: FallbackResponder | None = FallbackResponder(self._listeners, certificates, STARTING)
        self.connections: dict[Stream, None] = {}
        """Open connections, oldest first."""
        self._max_connections = max_http_clients(settings)
        self._read_lock = trio.Lock()
        self._config = _config()
        self._context = WorkerContext(None)

    async def run(self, node: FullNode, reactor: Reactor, activity: ClusterActivity) -> None:
        """Serve until cancelled. Errors here never stop the node."""
        readiness = PartialReadiness(node)
        kind = "HTTPS" if self._listeners[0].tls else "HTTP"
        self._stop_fallback()
        node.scripting.busy.poll_sockets = partial(self._while_busy, node.scripting.busy.poll_sockets)
        for listener in self._listeners:
            reactor.yield_on_input(listener.socket.fileno())
        log.info("Ready to accept %s on %s", kind, ", ".join(map(address_of, self._listeners)))
        while True:
            try:
                with closing(ConnectionPool(node, reactor.acceptor)) as pool:
                    await self._run(reactor, NodeView(node, reactor, pool, activity, readiness))
            except* Exception:  # noqa: BLE001 - no fault here may end the node
                _log_exception("the HTTP server failed and is restarting")
            await trio.sleep(RETRY_SECONDS)

    def _while_busy(self, serve_redis_clients: Callable[[], None]) -> None:
        """Answer new connections from a thread until a long script lets the event loop continue."""
        if self._fallback is None:
            with suppress(OSError, RuntimeError):  # without a descriptor or a thread, requests wait instead
                self._fallback = FallbackResponder(self._listeners, self._certificates, BUSY)
                trio.lowlevel.current_trio_token().run_sync_soon(self._stop_fallback)
        serve_redis_clients()

    @contextmanager
    def reporting_hung_disk(self) -> Iterator[None]:
        """Answer new connections while an fsync blocks the event loop. Called from another thread."""
        with ExitStack() as stack:
            with suppress(OSError, RuntimeError):
                stack.callback(FallbackResponder(self._listeners, self._certificates, HUNG_DISK).stop)
            yield

    def _stop_fallback(self) -> None:
        if self._fallback is not None:
            self._fallback.stop()
            self._fallback = None

    async def _run(self, reactor: Reactor, view: NodeView) -> None:
        application = ASGIWrapper(partial(_with_timeout, new_application(view)))
        async with trio.open_nursery() as nursery:
            try:
                async with trio.open_nursery() as accepting:
                    for listener in self._listeners:
                        accepting.start_soon(self._accept, reactor, nursery, listener, application)
            finally:
                # Some hypercorn tasks cannot be cancelled, but end when their socket closes.
                for stream in self.connections:
                    stream.abort()

    @property
    def port(self) -> int:
        """The bound port number."""
        return int(self._listeners[0].socket.getsockname()[1])

    async def _accept(self, reactor: Reactor, nursery: trio.Nursery, listener: Listener, application: Any) -> None:
        sock = trio.socket.from_stdlib_socket(listener.socket)
        while True:
            try:
                accepted, _ = await sock.accept()
            except OSError as error:
                log.debug("cannot accept an HTTP connection: %s", error)
                await trio.sleep(RETRY_SECONDS)
                continue
            if len(self.connections) >= self._max_connections:
                self._evict_connection()
            stream = Stream(trio.SocketStream(accepted), self._read_lock)
            self.connections[stream] = None
            # A request needs many time slices, so they are short while a connection is open.
            nursery.start_soon(reactor.track_busy_task(partial(self._serve, stream, listener.tls, application)))

    def _evict_connection(self) -> None:
        """Evict the oldest idle connection, or the oldest one if all are active."""
        oldest = next((each for each in self.connections if not each.requests), next(iter(self.connections)))
        oldest.abort()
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
            log.debug("HTTP connection lost: %s", errors.exceptions[0])
        except* Exception:  # noqa: BLE001 - no fault here may end the node
            _log_exception("an HTTP connection failed")
        finally:
            stream.abort()
            # Break reference cycles: the old generation is never collected (`gc_control`).
            parts = [server, *([over] if tls else [])]
            if hasattr(server, "protocol"):
                parts.append(server.protocol.protocol.connection)
            for part in parts:
                vars(part).clear()
            self.connections.pop(stream, None)


class Stream(trio.abc.HalfCloseableStream):
    """An HTTP connection with a send timeout and fair scheduling of reads."""

    def __init__(self, inner: trio.SocketStream, read_lock: trio.Lock) -> None:
        self._inner = inner
        self._read_lock = read_lock
        self.requests = 0
        """Number of requests in progress."""
        self.serving = trio.CancelScope()
        """The cancel scope around all work for this connection."""
        self.socket = inner.socket
        """Exposed because hypercorn reads the addresses from it."""

    async def send_all(self, data: bytes | bytearray | memoryview) -> None:
        """Send all of `data`. Raises BrokenResourceError, also if the client reads too slowly."""
        rest = memoryview(data)
        while rest:
            with trio.move_on_after(SEND_SECONDS) as timeout:
                piece = rest[:SEND_BYTES]
                while piece:
                    piece = piece[await _socket_call(self.socket.send(piece)) :]
            if timeout.cancelled_caught:
                self.abort()
                raise trio.BrokenResourceError("the client has stopped reading")
            rest = rest[SEND_BYTES:]

    async def wait_send_all_might_not_block(self) -> None:
        """Wait until the socket is writable."""
        await self._inner.wait_send_all_might_not_block()

    async def receive_some(self, max_bytes: int | None = None) -> bytes | bytearray:
        """Receive bytes, then wait for this connection's turn, so that the node does its own work between two reads."""
        data = await _socket_call(self.socket.recv(max_bytes or RECEIVE_BYTES))
        async with self._read_lock:
            await trio.lowlevel.checkpoint()
        if not data and not self.requests:
            self.abort()  # hypercorn would wait for the idle timeout
        return data

    async def send_eof(self) -> None:
        """Shut down the sending half of the connection."""
        with suppress(OSError):
            self.socket.shutdown(SHUT_WR)

    async def aclose(self) -> None:
        """Close the connection."""
        await self._inner.aclose()

    def abort(self) -> None:
        """Close the connection now, and wake every task that waits for it, even one that cannot be cancelled."""
        self.socket.close()
        self.serving.cancel()


async def _socket_call[T](done: Awaitable[T]) -> T:
    """Await a socket operation, converting OSError to BrokenResourceError.

    trio's streams do the same, but on Python 3.13.0 their errors form reference cycles, which would leak
    (`gc_control`).
    """
    try:
        return await done
    except OSError as error:
        raise trio.BrokenResourceError(reason_of(error)) from None


class ErrorLogger(Logger):
    """A hypercorn logger that rate-limits exceptions."""

    async def exception(self, message: str, *args: Any, **kwargs: Any) -> None:
        """Log an unhandled application error."""
        _log_exception("an HTTP request failed")


_log_throttle = LogThrottle(time.monotonic_ns)


def _log_exception(what: str) -> None:
    """Log the current exception at most once per minute per type, so that a client cannot fill the disk with logs."""
    error = sys.exception()
    _log_throttle.warning(log, type(error), "%s: %s", what, "".join(traceback.format_exception(error)))


def _reraise_as_remote(error: h11.LocalProtocolError) -> NoReturn:
    """Replaces h11's own method, which leaves the error in a reference cycle with its frame. Any client can cause such
    garbage, and it is never collected once it is old."""
    error.__class__ = h11.RemoteProtocolError  # type: ignore[assignment]
    try:
        raise error
    finally:
        del error


h11.LocalProtocolError._reraise_as_remote_protocol_error = _reraise_as_remote  # type: ignore[assignment]


async def _with_timeout(application: ASGIApp, scope: Scope, receive: Receive, send: Send) -> None:
    """Run the application under the time limit for a request."""
    stream = scope["state"][STREAM]
    has_responded = False

    async def respond(message: Message) -> None:
        nonlocal has_responded
        has_responded = True
        await send(message)

    stream.requests += 1
    try:
        with trio.move_on_after(REQUEST_SECONDS) as timeout:
            await application(scope, receive, respond)
        if timeout.cancelled_caught and not has_responded:
            problem = Problem(503, "the request did not complete in time; a write may have been applied")
            await problem.response(scope["path"])(scope, receive, send)
    finally:
        stream.requests -= 1


def _config() -> Config:
    config = Config()
    config.errorlog = log
    config.logger_class = ErrorLogger
    config.include_server_header = False
    config.keep_alive_timeout = IDLE_SECONDS
    config.read_timeout = REQUEST_SECONDS
    config.ssl_handshake_timeout = IDLE_SECONDS
    config.h2_max_concurrent_streams = 10
    return config
