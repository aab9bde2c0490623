"""Copying between the sockets of a relayed connection."""

from __future__ import annotations

import random
import select
import socket
from contextlib import suppress

from redraft.server.net.relay_sockets import RelaySockets


def test_a_slow_target_stops_the_sender_and_still_gets_every_byte():
    (dialer, near), (far, target) = socket.socketpair(), socket.socketpair()
    data, sent, received, closed = random.Random(1).randbytes(4 << 20), 0, b"", []
    with dialer, target, select.epoll() as epoll:
        for sock in (dialer, near, far, target):
            sock.setblocking(False)
        relays = RelaySockets(epoll, lambda: closed.append(True))
        relays.add(near, far, b"+OK\r\n")

        def run():
            while events := epoll.poll(0, 1):
                relays.handle_event(*events[0])

        with suppress(BlockingIOError):
            while sent < len(data):
                sent += dialer.send(data[sent:])
                run()
        assert sent < len(data)
        assert dialer.recv(100) == b"+OK\r\n"
        dialer.shutdown(socket.SHUT_WR)
        while chunk := target.recv(1 << 16):
            received += chunk
            run()
    assert (received, closed) == (data[:sent], [True])
