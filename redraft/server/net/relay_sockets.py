"""Copies bytes between the sockets of the connections that this node relays (see `node.peers.routes`).

Invariant: a socket is read only when its previous bytes have been passed on, so each direction buffers one read.
"""

from __future__ import annotations

import select
from collections.abc import Callable
from contextlib import suppress

from redraft.server.net.connection import ByteSocket

RECEIVE_BYTES = 256 * 1024


class _End:
    """One socket of a relayed connection."""

    def __init__(self, sock: ByteSocket, other_fd: int, unsent: bytes) -> None:
        self.socket = sock
        self.fd = sock.fileno()
        self.other_fd = other_fd
        self.unsent = memoryview(unsent)
        self.watched = 0

    def flush(self) -> None:
        """Send what the socket accepts. Raises OSError."""
        with suppress(BlockingIOError):
            while self.unsent:
                self.unsent = self.unsent[self.socket.send(self.unsent) :]


class RelaySockets:
    """The relayed connections on the reactor's epoll."""

    def __init__(self, epoll: select.epoll, on_closed: Callable[[], None]) -> None:
        """`on_closed` is called once for each connection that ends."""
        self._epoll = epoll
        self._on_closed = on_closed
        self._ends: dict[int, _End] = {}

    def __contains__(self, fd: int) -> bool:
        return fd in self._ends

    def add(self, dialer: ByteSocket, target: ByteSocket, reply: bytes) -> None:
        """Send `reply` to the dialer, and relay until either socket closes."""
        pair = _End(dialer, target.fileno(), reply), _End(target, dialer.fileno(), b"")
        for end in pair:
            self._ends[end.fd] = end
            self._epoll.register(end.fd, end.watched)
        self._watch(*pair)

    def handle_event(self, fd: int, event: int) -> None:
        """Handle an epoll event on one of the sockets."""
        end = self._ends[fd]
        other = self._ends[end.other_fd]
        try:
            end.flush()
            if event & select.EPOLLIN and not other.unsent:
                other.unsent = memoryview(end.socket.recv(RECEIVE_BYTES))
                is_open = bool(other.unsent)
                other.flush()
            else:
                is_open = not event & (select.EPOLLHUP | select.EPOLLERR)
        except OSError as error:
            is_open = isinstance(error, BlockingIOError)
        if is_open:
            self._watch(end, other)
        else:
            self._disconnect(end)

    def _watch(self, *pair: _End) -> None:
        for end in pair:
            events = (0 if self._ends[end.other_fd].unsent else select.EPOLLIN) | (select.EPOLLOUT if end.unsent else 0)
            if events != end.watched:
                end.watched = events
                self._epoll.modify(end.fd, events)

    def _disconnect(self, end: _End) -> None:
        for fd in (end.fd, end.other_fd):
            self._epoll.unregister(fd)
            self._ends.pop(fd).socket.close()
        self._on_closed()

    def close(self) -> None:
        """Close all connections."""
        while self._ends:
            self._disconnect(next(iter(self._ends.values())))
