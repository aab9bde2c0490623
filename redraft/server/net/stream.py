"""A connection that this process makes: a socket that does not block, plain or with TLS, as a trio task uses it.

trio has streams for both, but its TLS stream keeps what it has read to itself, so that the reactor could not go on with
its socket once a link is greeted.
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
"""Whoever waits for an answer learns within some 20 seconds that the machine at the other end is gone, or was started
anew. (A node that lost its power while it read a snapshot is sent no other one before that.)"""


class Stream:
    """A socket that does not block, plain or with TLS, as a trio task uses it."""

    def __init__(self, sock: ByteSocket, *, is_near: bool = True) -> None:
        self.socket = sock
        self.is_near = is_near
        """Whether its other end is on this machine, as far as addresses tell."""

    async def send_all(self, data: bytes) -> None:
        """Send all of it. Raises OSError."""
        rest = memoryview(data)
        while rest:
            await trio.lowlevel.checkpoint()
            try:
                rest = rest[self.socket.send(rest) :]
            except BlockingIOError:
                await trio.lowlevel.wait_writable(self.socket.fileno())

    async def receive_some(self) -> bytes:
        """What has come; nothing at the end. Raises OSError."""
        while True:
            try:
                return self.socket.recv(RECEIVE_BYTES)
            except BlockingIOError:
                await trio.lowlevel.wait_readable(self.socket.fileno())

    async def __aenter__(self) -> Stream:
        return self

    async def __aexit__(self, *_: object) -> None:
        self.socket.close()


async def shake(sock: TlsSocket) -> None:
    """Wait until the handshake is done. Raises OSError."""
    while True:
        try:
            sock.shake()
            return
        except BlockingIOError:
            wait = trio.lowlevel.wait_writable if sock.wants_to_write() else trio.lowlevel.wait_readable
            await wait(sock.fileno())


async def connect(address: str, context: ssl.SSLContext | None = None) -> Stream:
    """Connect to HOST:PORT, by TLS where there is a context. Raises OSError."""
    host, port = split_address(address)
    try:
        opened = await trio.open_tcp_stream(host, port)
    except OSError as error:
        tried = error.__cause__
        if isinstance(tried, ExceptionGroup) and isinstance(last := tried.exceptions[-1], OSError) and last.errno:
            raise OSError(last.errno, os.strerror(last.errno)) from None  # trio's own words do not say why
        raise
    is_near = opened.socket.getsockname()[0] == opened.socket.getpeername()[0]
    sock = socket.socket(fileno=opened.socket.detach())
    try:
        sock.setblocking(False)
        sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        keep_alive(sock, KEEPALIVE_SECONDS)
        if context is None:
            return Stream(sock, is_near=is_near)
        over_tls = TlsSocket(sock, context, server_side=False)
        await shake(over_tls)
        return Stream(over_tls, is_near=is_near)
    except BaseException:
        sock.close()
        raise
