"""Letting clients in: the sockets that they connect to, TLS handshakes, and who is refused.

A client has a session, and a connection among those of the reactor, from when it is let in: at a TLS port after its
handshake. Connections beyond `maxclients` may be other nodes' (`surplus`).

What this leaves out: reading and writing (the reactor, `writer`), opening listeners (`listeners`).
"""

from __future__ import annotations

import logging
import select
import socket
import time

from redraft.node.node import Node
from redraft.server.net.certificates import Certificates
from redraft.server.net.connection import (
    AGAIN,
    TOO_MANY_CLIENTS,
    ByteSocket,
    Connection,
    Listener,
    prepare,
    refusal_of,
    send_and_close,
)
from redraft.server.net.reserved_connections import Surplus
from redraft.server.net.tls import TlsSocket
from redraft.server.net.tls_handshakes import Handshake, Handshakes

log = logging.getLogger("redraft.server")

ACCEPTS_A_TICK = 256


class Acceptor:
    """Accepts the clients of one node. `connections` are the reactor's, by descriptor: clients that are let in are
    added to them."""

    def __init__(
        self,
        node: Node,
        epoll: select.epoll,
        connections: dict[int, Connection],
        listeners: list[Listener],
        certificates: Certificates | None,
    ) -> None:
        self._node = node
        self._epoll = epoll
        self._connections = connections
        self.handshakes = Handshakes(epoll, certificates)
        self._surplus = Surplus(node)
        self._listeners = {listener.socket.fileno(): listener for listener in listeners}
        for fd in self._listeners:
            epoll.register(fd, select.EPOLLIN)
        self._left_alone: list[int] = []
        """Listening sockets at which no connection could be accepted. Housekeeping tries them again."""
        for listener in listeners:
            for sock, peer in listener.early:
                self._admit(sock, listener, peer)

    def look_at(self, fd: int) -> Connection | None:
        """Something has happened at a socket that is no client's yet. A client that is let in is returned where it may
        have sent commands already, of which no event will tell."""
        if fd in self._listeners:
            self._accept(self._listeners[fd])
        elif fd in self.handshakes and (handshake := self.handshakes.maybe_finish(fd)) is not None:
            return self._welcome(handshake)
        return None

    @property
    def listeners(self) -> list[Listener]:
        """The sockets that clients connect to."""
        return list(self._listeners.values())

    def listen(self, listeners: list[Listener]) -> None:
        """Accept at these sockets from now on, and close the others."""
        wanted = {listener.socket.fileno(): listener for listener in listeners}
        for fd in self._listeners.keys() - wanted.keys():
            if fd in self._left_alone:
                self._left_alone.remove(fd)
            else:
                self._epoll.unregister(fd)
            self._listeners[fd].socket.close()
        for fd in wanted.keys() - self._listeners.keys():
            self._epoll.register(fd, select.EPOLLIN)
        self._listeners = wanted

    def adopt(self, sock: socket.socket, name: str) -> None:
        """Serve one end of a pair of sockets: a client within this process, which is never redirected elsewhere."""
        session = self._node.open_session(name, name, unix=True)
        session.set_authenticated(True)
        session.redirect = "proxy"
        session.transport = connection = Connection(sock, session)
        self._connections[connection.fd] = connection
        self._epoll.register(connection.fd, select.EPOLLIN)

    def _accept(self, listener: Listener) -> None:
        for _ in range(ACCEPTS_A_TICK):
            try:
                sock, peer = listener.socket.accept()
            except OSError as error:
                if error.errno not in AGAIN:
                    self._leave_alone(listener, error)
                return
            sock.setblocking(False)
            self._admit(sock, listener, peer)

    def _admit(self, sock: socket.socket | TlsSocket, listener: Listener, peer: object) -> None:
        """Let in a client that was accepted, begin its handshake, or refuse it."""
        raw = sock.socket if isinstance(sock, TlsSocket) else sock
        is_full = self._clients() >= self._node.settings.maxclients
        if listener.tls and is_full and not self._surplus.has_room():
            # Nothing can be said to it before a handshake.
            self._note_refused(TOO_MANY_CLIENTS, peer)
            sock.close()
        elif listener.tls:
            addresses = prepare(raw, listener, peer, self._node.settings.tcp_keepalive)
            self.handshakes.begin(sock, listener, peer, addresses)
        elif not self._is_refused(sock, listener, peer):
            addresses = prepare(raw, listener, peer, self._node.settings.tcp_keepalive)
            self._epoll.register(sock.fileno(), select.EPOLLIN)
            self.open(sock, addresses, unix=listener.unix)

    def _clients(self) -> int:
        """The connections that `maxclients` bounds: other nodes' links are none of them."""
        return len(self._connections) + len(self.handshakes) - len(self._node.inbound.linked_from())

    def _leave_alone(self, listener: Listener, error: OSError) -> None:
        """Stop polling a listener for a moment when accepting fails, most likely for lack of descriptors. Otherwise the
        waiting connection would be reported in every tick."""
        fd = listener.socket.fileno()
        self._left_alone.append(fd)
        self._epoll.unregister(fd)
        text = "connections wait, since none can be accepted now: %s"
        self._node.often.warning(log, "", text, error.strerror)

    def _is_refused(self, sock: ByteSocket, listener: Listener, peer: object) -> bool:
        """Whether a client may not come in; it was told so, and is gone."""
        refusal = refusal_of(self._node.settings, self._clients(), listener, peer)
        if refusal is None or (refusal is TOO_MANY_CLIENTS and self._surplus.has_room()):
            return False
        self._note_refused(refusal, peer)
        send_and_close(sock, refusal)
        return True

    def _note_refused(self, refusal: bytes, peer: object) -> None:
        """Count a client that is refused, and tell the operator."""
        node = self._node
        node.statistics.connections_rejected += 1
        if refusal is TOO_MANY_CLIENTS:
            text = "clients are refused: there are as many as maxclients lets in, %d"
            node.often.warning(log, "", text, node.settings.maxclients)
        elif isinstance(peer, tuple):
            text = "a client at %s is refused: there is no password, and protected-mode is on"
            node.often.warning(log, peer[0], text, peer[0])

    def open(self, sock: ByteSocket, addresses: tuple[str, str], *, unix: bool) -> Connection:
        """Give a client a session. Its socket is registered for input."""
        session = self._node.open_session(*addresses, unix=unix)
        connection = Connection(sock, session)
        session.transport = connection
        if self._clients() >= self._node.settings.maxclients:
            self._surplus.add(connection)
        self._connections[connection.fd] = connection
        return connection

    def _welcome(self, handshake: Handshake) -> Connection | None:
        """A TLS handshake is done: from here on its client is like any other."""
        if self._is_refused(handshake.socket, handshake.listener, handshake.peer):
            return None
        connection = self.open(handshake.socket, handshake.addresses, unix=False)
        connection.session.encrypted = True
        return connection

    def look_after(self) -> list[Connection]:
        """Housekeeping: cut handshakes that take too long, and accept again. Return the connections beyond `maxclients`
        that have not proved in time to be nodes; they were sent the refusal, and the caller closes them."""
        self.handshakes.cut_overdue(time.monotonic_ns())
        overdue = self._surplus.overdue()
        for connection in overdue:
            self._note_refused(TOO_MANY_CLIENTS, None)
            try:
                connection.send(TOO_MANY_CLIENTS)
            except OSError as error:
                log.debug("a client too many could not be told so: %s", error)
        while self._left_alone:
            self._epoll.register(self._left_alone.pop(), select.EPOLLIN)
        return overdue

    def close(self) -> None:
        """Close the listeners, and the sockets of unfinished handshakes."""
        self.handshakes.close_all()
        for listener in self._listeners.values():
            listener.socket.close()
