"""A node that is about to found a cluster alone listens first whether others miss a member at its address.

Theory. A node with an empty directory knows nobody whom it could ask. But if it was a member before, the others keep
dialling its address (`dialing`), so it hears one of them within their longest pause. Then it founds nothing. Clients
that connect meanwhile are neither read nor answered: they are handed to the node with their listener.

What this leaves out: members that are down or cut off in that second, and links with TLS, whose greeting cannot be seen
without taking it. The caller has proved nothing, so a stranger can keep a node from its first start, and from no other.
"""

from __future__ import annotations

import logging
import selectors
import socket
import time
from collections.abc import Sequence
from typing import Any

from redraft.errors import UserError
from redraft.server.connection import AGAIN, Listener
from redraft.server.dialing import LAST_PAUSE_SECONDS

log = logging.getLogger("redraft.cluster")

LISTEN_SECONDS = LAST_PAUSE_SECONDS + 0.2
MOST_CALLERS = 256
"""Further connections wait in the system's queue until the node takes them."""
GREETING = b"\r\n$7\r\nREDRAFT\r\n$4\r\nPEER\r\n"
"""How the first command of a link goes on behind its number of words (`node.peer_greeting`)."""


def listen_for_members(listeners: Sequence[Listener]) -> list[Listener]:
    """Accept for `LISTEN_SECONDS`, and return the listeners with the clients that have come. Raises UserError as soon
    as a node of some cluster dials."""
    early: dict[Listener, list[tuple[socket.socket, Any]]] = {listener: [] for listener in listeners}
    deadline = time.monotonic() + LISTEN_SECONDS
    try:
        with selectors.DefaultSelector() as selector:
            for listener in listeners:
                if not (listener.unix or listener.tls):
                    selector.register(listener.socket, selectors.EVENT_READ, listener)
            while selector.get_map() and (ready := selector.select(max(0.0, deadline - time.monotonic()))):
                for key, _ in ready:
                    if isinstance(key.data, Listener):
                        _accept(selector, key.data, early[key.data])
                    else:
                        selector.unregister(key.fileobj)
                        _check_is_client(*key.data)
    except BaseException:
        for callers in early.values():
            for sock, _ in callers:
                sock.close()
        raise
    return [listener._replace(early=tuple(callers)) for listener, callers in early.items()]


def _accept(selector: selectors.BaseSelector, listener: Listener, callers: list[tuple[socket.socket, Any]]) -> None:
    try:
        sock, peer = listener.socket.accept()
    except OSError as error:
        if error.errno not in AGAIN:
            log.warning("connections wait, since none can be accepted now: %s", error.strerror)
            selector.unregister(listener.socket)
        return
    sock.setblocking(False)
    callers.append((sock, peer))
    selector.register(sock, selectors.EVENT_READ, (sock, peer))
    if len(callers) == MOST_CALLERS:
        selector.unregister(listener.socket)


def _check_is_client(sock: socket.socket, peer: Any) -> None:
    """Look at what a caller has sent, and leave it where it is. Raises UserError."""
    try:
        first = sock.recv(2 + len(GREETING), socket.MSG_PEEK)
    except OSError:
        return  # the node finds the connection broken, too
    if first[2:] == GREETING:
        raise UserError(
            f"redraft: the directory has no data, and a node at {peer[0]} takes this address for a member of its"
            " cluster, so no second cluster is founded here. Take the old member out with redraft remove, and have"
            " this node join with --join HOST:PORT"
        )
