"""Client connection state, socket options and admission checks.

A TLS connection differs only in that its socket is a `tls.TlsSocket`.
"""

from __future__ import annotations

import errno
import logging
import select
import socket
from collections import deque
from collections.abc import Iterable
from typing import NamedTuple, Protocol

from redraft.commands import errors
from redraft.common.addresses import is_loopback, join_address
from redraft.config.settings import Settings
from redraft.errors import CommandError
from redraft.node.sessions.session import Session
from redraft.resp.encoder import encode
from redraft.server.net.tls import TlsSocket

log = logging.getLogger("redraft.server")

RETRY_ERRNOS = (errno.EAGAIN, errno.EWOULDBLOCK, errno.EINTR)
"""Error codes that mean "try again" on a non-blocking socket."""
RECEIVE_BYTES = 16 * 1024
"""Initial read size; it grows after a read that fills the buffer."""
MAX_KEEPALIVE_SECONDS = 32767
"""Linux rejects a longer idle time."""

PROTECTED_MODE_REFUSAL = (
    b"-DENIED Redis is running in protected mode because protected mode is enabled and no password is set for the "
    b"default user. In this mode connections are only accepted from the loopback interface. If you want to connect "
    b"from external computers to Redis you may adopt one of the following solutions: 1) Just disable protected "
    b"mode sending the command 'CONFIG SET protected-mode no' from the loopback interface by connecting to Redis "
    b"from the same host the server is running, however MAKE SURE Redis is not publicly accessible from internet "
    b"if you do so. Use CONFIG REWRITE to make this change permanent. 2) Alternatively you can just disable the "
    b"protected mode by editing the Redis configuration file, and setting the protected mode option to 'no', and "
    b"then restarting the server. 3) If you started the server manually just for testing, restart it with the "
    b"'--protected-mode no' option. 4) Setup a an authentication password for the default user. NOTE: You only "
    b"need to do one of the above things in order for the server to start accepting connections from the outside.\r\n"
)
TOO_MANY_CLIENTS = encode(CommandError(errors.TOO_MANY_CLIENTS), 2)


class Listener(NamedTuple):
    """A bound socket."""

    socket: socket.socket
    unix: bool
    tls: bool = False
    host: str = ""
    """The `bind` address that this listener serves."""
    shared: bool = False
    """Whether other processes share the port (SO_REUSEPORT)."""
    early: tuple[tuple[socket.socket | TlsSocket, object], ...] = ()
    """Connections, with their addresses, that `member_probe` accepted before the node existed."""
    sentinel: bool = False
    """Whether this is the `sentinel-port`."""


class ByteSocket(Protocol):
    """The non-blocking socket interface common to plain and TLS sockets."""

    def fileno(self) -> int:
        """Return the file descriptor."""

    def recv(self, size: int, /) -> bytes:
        """Return the available bytes, or empty bytes at EOF. Raises BlockingIOError, OSError."""

    def send(self, data: bytes | memoryview, /) -> int:
        """Return the number of bytes sent. After BlockingIOError, retry with the same bytes. Raises OSError."""

    def sendmsg(self, pieces: Iterable[memoryview], /) -> int:
        """Vectored form of `send`."""

    def close(self) -> None:
        """Close the socket."""


class Connection:
    """A client's socket and output buffer."""

    __slots__ = (
        "ended",
        "fd",
        "last_served_ms",
        "receive_bytes",
        "recv",
        "send",
        "session",
        "socket",
        "soft_limit_since_ns",
        "unsent",
        "unsent_bytes",
        "watching",
    )

    def __init__(self, sock: ByteSocket, session: Session) -> None:
        self.socket = sock
        self.recv = sock.recv
        self.send = sock.send
        self.fd = sock.fileno()
        self.session = session
        self.receive_bytes = RECEIVE_BYTES
        self.ended = False
        """Whether input has ended; pending replies are still sent."""
        self.unsent: deque[memoryview] = deque()
        self.unsent_bytes = 0
        self.watching = select.EPOLLIN
        self.soft_limit_since_ns = 0
        self.last_served_ms = session.last_active_ms
        """When the client was last seen waiting for the node, or reading buffered replies."""


def refusal_of(
    settings: Settings, connections: int, listener: Listener, peer: object, *, requires_auth: bool
) -> bytes | None:
    """Return the error that rejects a new client, or None to admit it. `connections` is the current count."""
    if connections >= settings.maxclients:
        return TOO_MANY_CLIENTS
    if listener.sentinel and settings.sentinel_password:
        return None
    if not (listener.unix or requires_auth) and is_protected_from(settings, peer[0] if isinstance(peer, tuple) else ""):
        return PROTECTED_MODE_REFUSAL
    return None


def is_protected_from(settings: Settings, host: str) -> bool:
    """Whether protected mode rejects clients from `host`. It applies only while clients need not authenticate,
    which the caller checks."""
    return settings.protected_mode and not settings.requirepass and not is_loopback(host)


def send_and_close(sock: ByteSocket, data: bytes) -> None:
    """Send an error to a rejected client, best effort, and close its socket."""
    try:
        sock.send(data)
    except OSError as error:
        log.debug("could not send the error to a rejected client: %s", error)
    sock.close()


def prepare(sock: socket.socket, listener: Listener, peer: object, keepalive_seconds: int) -> tuple[str, str]:
    """Configure an accepted socket. Return its remote and local addresses in CLIENT LIST format."""
    if listener.unix:
        path = f"{listener.socket.getsockname()}:0"
        return path, path
    sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    if keepalive_seconds:
        keep_alive(sock, keepalive_seconds)
    return _format_address(peer), _format_address(sock.getsockname())


def keep_alive(sock: socket.socket, seconds: int) -> None:
    """Enable TCP keepalive: up to three probes, starting after `seconds` of idle time."""
    seconds = min(seconds, MAX_KEEPALIVE_SECONDS)
    sock.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
    sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPIDLE, seconds)
    sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPINTVL, max(1, seconds // 3))
    sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPCNT, 3)


def _format_address(address: object) -> str:
    """An address as CLIENT LIST shows it."""
    assert isinstance(address, tuple)
    return join_address(*address[:2])
