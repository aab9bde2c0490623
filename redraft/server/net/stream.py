"""Async wrappers for non-blocking plain and TLS sockets, used for outbound connections.

trio's own TLS stream buffers input privately, so the reactor could not take over its socket after the peer handshake.
"""

from __future__ import annotations

import os
import socket
import ssl

import trio

from redraft.common.addresses import split_address
from redraft.server.net.connection import ByteSocket, keep_alive
from redraft.server.net.tls import TlsSocket

RECEIVE_BYTES = 64 * 1024
KEEPALIVE_SECONDS = 10
"""TCP keepalive idle time; detects a dead or rebooted host in about 20 seconds. Until then, a node that lost power
while loading a snapshot is not sent another."""


class Stream:
    """Async send and receive on a non-blocking plain or TLS socket."""

    def __init__(self, sock: ByteSocket, *, is_local: bool = True) -> None:
        self.socket = sock
        self.is_local = is_local
        """Whether the remote end is on this machine, judging by IP address."""

    async def send_all(self, data: bytes) -> None:
        """Send all of `data`. Raises OSError."""
        rest = memoryview(data)
        while rest:
            await trio.lowlevel.checkpoint()
            try:
                rest = rest[self.socket.send(rest) :]
            except BlockingIOError:
                await trio.lowlevel.wait_writable(self.socket.fileno())

    async def receive_some(self) -> bytes:
        """Wait for data and return it, or empty bytes at EOF. Raises OSError."""
        while True:
            try:
                return self.socket.recv(RECEIVE_BYTES)
            except BlockingIOError:
                await trio.lowlevel.wait_readable(self.socket.fileno())

    async def __aenter__(self) -> Stream:
        return self

    async def __aexit__(self, *_: object) -> None:
        self.socket.close()


async def do_handshake(sock: TlsSocket) -> None:
    """Complete the TLS handshake. Raises OSError."""
    while True:
        try:
            sock.do_handshake()
            return
        except BlockingIOError:
            wait = trio.lowlevel.wait_writable if sock.wants_to_write() else trio.lowlevel.wait_readable
            await wait(sock.fileno())


async def connect(address: str, context: ssl.SSLContext | None = None) -> Stream:
    """Connect to HOST:PORT, over TLS if `context` is given. Raises OSError."""
    try:
        opened = await trio.open_tcp_stream(*split_address(address))
    except ValueError as error:  # a malformed host, or the empty address of a peer that was just removed
        raise socket.gaierror(socket.EAI_NONAME, str(error)) from error
    except OSError as error:
        tried = error.__cause__
        attempts = tried.exceptions if isinstance(tried, ExceptionGroup) else ()
        for attempt in attempts:
            attempt.__traceback__ = None  # it is in a reference cycle with trio's frames
        if attempts and isinstance(last := attempts[-1], OSError) and last.errno:
            raise OSError(last.errno, os.strerror(last.errno)) from None  # trio's message omits the cause
        raise
    is_local = opened.socket.getsockname()[0] == opened.socket.getpeername()[0]
    sock = socket.socket(fileno=opened.socket.detach())
    try:
        sock.setblocking(False)
        sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        keep_alive(sock, KEEPALIVE_SECONDS)
        if context is None:
            return Stream(sock, is_local=is_local)
        over_tls = TlsSocket(sock, context, server_side=False)
        await do_handshake(over_tls)
        return Stream(over_tls, is_local=is_local)
    except BaseException:
        sock.close()
        raise
