"""TLS handshakes in progress, for connections that have no session yet.

Handshakes advance on epoll events, never block, and time out. Each takes about a millisecond, so a tick advances only a
few; epoll reports the rest again. Failures are logged only at the verbose level, since anyone can cause them.
"""

from __future__ import annotations

import logging
import select
import socket
import time
from typing import NamedTuple

from redraft.server.net.certificates import Certificates
from redraft.server.net.connection import Listener
from redraft.server.net.tls import TlsSocket
from redraft.server.system.logs import VERBOSE

log = logging.getLogger("redraft.tls")

HANDSHAKE_SECONDS = 10.0
"""Timeout for a handshake, which needs two round trips."""
MAX_PER_TICK = 8


class Handshake(NamedTuple):
    """The handshake of one client."""

    socket: TlsSocket
    listener: Listener
    peer: object
    addresses: tuple[str, str]
    """Remote and local address, from `connection.prepare`."""
    until_ns: int


class Handshakes:
    """The handshakes in progress, by descriptor."""

    def __init__(self, epoll: select.epoll, certificates: Certificates | None) -> None:
        self._epoll = epoll
        self._certificates = certificates
        self._pending: dict[int, Handshake] = {}
        self.seen = 0
        """Handshakes advanced in this tick, or in this poll during a script. The reactor resets it."""

    def __len__(self) -> int:
        return len(self._pending)

    def __contains__(self, fd: int) -> bool:
        return fd in self._pending

    def begin(
        self, sock: socket.socket | TlsSocket, listener: Listener, peer: object, addresses: tuple[str, str]
    ) -> None:
        """Start a client's handshake, or resume one that the member probe started."""
        assert self._certificates is not None
        fd, until_ns = sock.fileno(), time.monotonic_ns() + int(HANDSHAKE_SECONDS * 1e9)
        if isinstance(sock, TlsSocket):
            over_tls, event = sock, select.EPOLLOUT  # fires at once: the client may have nothing more to send
        else:
            over_tls, event = TlsSocket(sock, self._certificates.server, server_side=True), select.EPOLLIN
        self._pending[fd] = Handshake(over_tls, listener, peer, addresses, until_ns)
        self._epoll.register(fd, event)

    def maybe_finish(self, fd: int) -> Handshake | None:
        """Advance a handshake. If it completes, remove and return it; its socket stays registered for input."""
        if self.seen >= MAX_PER_TICK:
            return None
        self.seen += 1
        handshake = self._pending[fd]
        try:
            handshake.socket.do_handshake()
        except BlockingIOError:
            self._epoll.modify(fd, select.EPOLLOUT if handshake.socket.wants_to_write() else select.EPOLLIN)
            return None
        except OSError as error:
            self._abort(handshake, str(error))
            return None
        del self._pending[fd]
        self._epoll.modify(fd, select.EPOLLIN)
        return handshake

    def abort_overdue(self, now_ns: int) -> None:
        """Abort the handshakes that have timed out."""
        for handshake in [each for each in self._pending.values() if each.until_ns < now_ns]:
            self._abort(handshake, f"TLS handshake timed out after {HANDSHAKE_SECONDS:g} s")

    def close_all(self) -> None:
        """Close the sockets of all unfinished handshakes."""
        for handshake in self._pending.values():
            handshake.socket.close()
        self._pending.clear()

    def check(self) -> None:
        """Assert the invariants."""
        assert all(fd == handshake.socket.fileno() for fd, handshake in self._pending.items())

    def _abort(self, handshake: Handshake, reason: str) -> None:
        log.log(VERBOSE, "client %s disconnected: %s", handshake.addresses[0], reason)
        del self._pending[handshake.socket.fileno()]
        handshake.socket.close()
