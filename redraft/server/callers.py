"""A node that is about to found a cluster listens first whether others miss a member at its address.

Theory. A node with an empty directory knows nobody whom it could ask, except the other founders on its list, who may
have been emptied too. But if it was a member before, the others keep dialling its address (`dialing`), so it hears one
of them within their longest pause. Then it founds nothing.

Clients and founders that connect meanwhile are neither read nor answered: they are handed to the node with their
listener. Those beyond `maxclients` are closed: if they were kept, the start would lack descriptors, and if they were
left waiting, a member would wait unheard behind them.

What this leaves out: members that are down or cut off in that second, and links with TLS, whose greeting cannot be seen
without taking it. The caller has proved nothing, so a stranger can keep a node from its first start, and from no other.
"""

from __future__ import annotations

import logging
import re
import selectors
import socket
import time
from collections.abc import Collection, Sequence
from typing import Any, NamedTuple

from redraft.errors import UserError
from redraft.server.connection import AGAIN, Listener
from redraft.server.dialing import LAST_PAUSE_SECONDS

log = logging.getLogger("redraft.cluster")

LISTEN_SECONDS = LAST_PAUSE_SECONDS + 0.2
OVERTIME_SECONDS = 2.0
"""What is ready when the time is over is still looked at, but callers that keep coming hold the start up no longer."""
SURPLUS_CALLERS = 8
"""So many beyond `maxclients` are kept, the newest ones: a member's greeting comes a moment behind its connection."""
GREETING = re.compile(rb"\*\d\r\n\$7\r\nREDRAFT\r\n\$4\r\nPEER\r\n(?:\$\d+\r\n.*\r\n){2}\$\d+\r\n(\d+)\r\n")
"""The first command of a link, up to the id of the node that dials (`node.peer_greeting`)."""
GREETING_BYTES = 256


class _Caller(NamedTuple):
    socket: socket.socket
    peer: Any
    listener: Listener


def listen_for_members(
    listeners: Sequence[Listener], maxclients: int, founders: Collection[int] = ()
) -> list[Listener]:
    """Accept for `LISTEN_SECONDS`, and return the listeners with the clients that have come. Raises UserError as soon
    as a node dials that is none of the `founders`."""
    callers: list[_Caller] = []
    deadline = time.monotonic() + LISTEN_SECONDS
    try:
        with selectors.DefaultSelector() as selector:
            for listener in listeners:
                if not (listener.unix or listener.tls):
                    selector.register(listener.socket, selectors.EVENT_READ, listener)
            while selector.get_map() and (left_seconds := deadline - time.monotonic()) > -OVERTIME_SECONDS:
                ready = selector.select(max(0.0, left_seconds))
                if not ready:
                    break
                for key, _ in ready:
                    if isinstance(key.data, Listener):
                        _accept(selector, key.data, callers)
                    else:
                        selector.unregister(key.fileobj)
                        if not _look_at(key.data, founders):
                            callers.remove(key.data)
                            key.data.socket.close()
                while len(callers) > maxclients + SURPLUS_CALLERS:
                    _send_away(selector, callers.pop(maxclients), founders)
    except BaseException:
        for caller in callers:
            caller.socket.close()
        raise
    return [
        listener._replace(early=tuple((each.socket, each.peer) for each in callers if each.listener is listener))
        for listener in listeners
    ]


def _accept(selector: selectors.BaseSelector, listener: Listener, callers: list[_Caller]) -> None:
    try:
        sock, peer = listener.socket.accept()
    except OSError as error:
        if error.errno not in AGAIN:
            log.warning("connections wait, since none can be accepted now: %s", error.strerror)
            selector.unregister(listener.socket)
        return
    sock.setblocking(False)
    callers.append(_Caller(sock, peer, listener))
    selector.register(sock, selectors.EVENT_READ, callers[-1])


def _send_away(selector: selectors.BaseSelector, caller: _Caller, founders: Collection[int]) -> None:
    """Close the connection of a caller for whom there is no room, after a last look at it. Raises UserError."""
    with caller.socket:
        if caller.socket in selector.get_map():
            selector.unregister(caller.socket)
            _look_at(caller, founders)


def _look_at(caller: _Caller, founders: Collection[int]) -> bytes:
    """The first bytes that a client has sent, which stay unread; none if it has left or is silent. Raises UserError if
    the caller is a node, and none of the founders."""
    try:
        first = caller.socket.recv(GREETING_BYTES, socket.MSG_PEEK)
    except OSError:
        return b""
    if (greeting := GREETING.match(first)) and int(greeting[1]) not in founders:
        raise UserError(
            f"redraft: the directory has no data, and a node at {caller.peer[0]} takes this address for a member of"
            " its cluster, so no second cluster is founded here. Take the old member out with redraft remove, and have"
            " this node join with --join HOST:PORT. If you do want a new cluster, stop the nodes of the old one first"
        )
    return first
