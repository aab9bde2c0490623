"""Probe for existing members before bootstrapping a cluster.

A node with an empty directory knows no peers. But if it was a member, its peers keep dialing its address
(`peer_dialer`), so one of them connects within the longest retry interval, and the node refuses to start.

Clients, gateways and initial members that connect meanwhile get no reply. Their connections go to the node with the
listener, input unconsumed; on a TLS port the probe performs the handshake in order to see that input. Connections
beyond `maxclients` are closed: keeping them would exhaust descriptors, and leaving them queued would hide a member.

The probe misses members that are down or partitioned. Connections are not authenticated, so anyone who can connect can
prevent a first start, but no later one.
"""

from __future__ import annotations

import logging
import re
import selectors
import socket
import time
from collections.abc import Collection, Sequence
from contextlib import closing
from typing import Any, NamedTuple

from redraft.errors import UserError
from redraft.ids import is_gateway
from redraft.node.peers.dial_plan import MAX_BACKOFF_SECONDS
from redraft.server.net.certificates import Certificates
from redraft.server.net.connection import RETRY_ERRNOS, Listener
from redraft.server.net.tls import PeekableTlsSocket

log = logging.getLogger("redraft.cluster")

LISTEN_SECONDS = MAX_BACKOFF_SECONDS + 0.2
OVERTIME_SECONDS = 2.0
"""Extra time for sockets that are ready at the deadline, bounded so that new connections cannot stall startup."""
EXTRA_CONNECTIONS = 8
"""Newest connections kept beyond `maxclients`, since a member's handshake arrives shortly after it connects."""
PEER_HANDSHAKE = re.compile(rb"\*\d\r\n\$7\r\nREDRAFT\r\n\$4\r\nPEER\r\n(?:\$\d+\r\n.*\r\n){2}\$\d+\r\n(\d+)\r\n")
"""Matches REDRAFT PEER up to the dialing node's id (`node.transport.handshake`)."""
PEEK_BYTES = 256


class _Inbound(NamedTuple):
    socket: socket.socket | PeekableTlsSocket
    peer: Any
    listener: Listener


def probe_for_members(
    listeners: Sequence[Listener],
    maxclients: int,
    initial_members: Collection[int] = (),
    certificates: Certificates | None = None,
) -> list[Listener]:
    """Accept connections for `LISTEN_SECONDS` and return the listeners with those connections attached.

    Raises UserError as soon as a node outside `initial_members` connects. TLS listeners need `certificates`.
    """
    callers: list[_Inbound] = []
    deadline = time.monotonic() + LISTEN_SECONDS
    try:
        with selectors.DefaultSelector() as selector:
            for listener in listeners:
                if not listener.unix:
                    selector.register(listener.socket, selectors.EVENT_READ, listener)
            while selector.get_map() and (left_seconds := deadline - time.monotonic()) > -OVERTIME_SECONDS:
                ready = selector.select(max(0.0, left_seconds))
                if not ready:
                    break
                for key, _ in ready:
                    if isinstance(key.data, Listener):
                        _accept(selector, key.data, callers, certificates)
                    else:
                        _on_ready(selector, key.data, callers, initial_members)
                while len(callers) > maxclients + EXTRA_CONNECTIONS:
                    _evict(selector, callers.pop(maxclients), initial_members)
    except BaseException:
        for caller in callers:
            caller.socket.close()
        raise
    return [
        listener._replace(early=tuple((each.socket, each.peer) for each in callers if each.listener is listener))
        for listener in listeners
    ]


def _accept(
    selector: selectors.BaseSelector, listener: Listener, callers: list[_Inbound], certificates: Certificates | None
) -> None:
    try:
        sock, peer = listener.socket.accept()
    except OSError as error:
        if error.errno not in RETRY_ERRNOS:
            log.warning("cannot accept connections for now: %s", error.strerror)
            selector.unregister(listener.socket)
        return
    sock.setblocking(False)
    caller = _Inbound(sock, peer, listener)
    if listener.tls:
        assert certificates is not None
        caller = caller._replace(socket=PeekableTlsSocket(sock, certificates.server, server_side=True))
    callers.append(caller)
    selector.register(caller.socket, selectors.EVENT_READ, caller)


def _on_ready(
    selector: selectors.BaseSelector, caller: _Inbound, callers: list[_Inbound], initial_members: Collection[int]
) -> None:
    """Inspect a caller, and keep polling it until its first bytes have arrived. Raises UserError."""
    sock, first = caller.socket, _peek(caller, initial_members)
    if first is None:
        must_write = isinstance(sock, PeekableTlsSocket) and sock.wants_to_write()
        selector.modify(sock, selectors.EVENT_WRITE if must_write else selectors.EVENT_READ, caller)
        return
    selector.unregister(sock)
    if not first:
        callers.remove(caller)
        sock.close()


def _evict(selector: selectors.BaseSelector, caller: _Inbound, initial_members: Collection[int]) -> None:
    """Inspect an excess connection one last time and close it. Raises UserError."""
    with closing(caller.socket):
        if caller.socket in selector.get_map():
            selector.unregister(caller.socket)
            _peek(caller, initial_members)


def _peek(caller: _Inbound, initial_members: Collection[int]) -> bytes | None:
    """Peek at a caller's first bytes: None if there are none yet, empty if it has disconnected. Raises UserError if
    the caller is a member other than the `initial_members`."""
    sock = caller.socket
    try:
        first = sock.peek() if isinstance(sock, PeekableTlsSocket) else sock.recv(PEEK_BYTES, socket.MSG_PEEK)
    except BlockingIOError:
        return None
    except OSError:
        return b""
    handshake = PEER_HANDSHAKE.match(first)
    if handshake and (sender := int(handshake[1])) not in initial_members and not is_gateway(sender):
        raise UserError(
            f"refusing to bootstrap: the directory has no data, but a node at {caller.peer[0]} considers "
            "this address a member of its cluster. Remove the old member with redraft remove, then start this node "
            "with --join HOST:PORT. To create a new cluster instead, stop the old cluster's nodes first"
        )
    return first
