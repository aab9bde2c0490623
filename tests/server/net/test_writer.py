"""The soft output buffer limit, with a test-controlled clock."""

from __future__ import annotations

from unittest import mock

import pytest

from redraft.server.net.connection import Connection
from redraft.server.net.writer import Writer
from support.world import World


@pytest.mark.parametrize("has_read", [False, True])
def test_the_soft_limit_timer_resets_when_the_client_reads(has_read: bool) -> None:
    world, socket, close = World(), mock.Mock(), mock.Mock()
    client = world.connect()
    assert client("CONFIG", "SET", "client-output-buffer-limit", "normal 0 100 10") == b"OK"
    writer, session = Writer(world.node, mock.Mock(), close, lambda: None), client.session
    session.transport = connection = Connection(socket, session)
    socket.send.return_value, socket.sendmsg.return_value = 0, 200
    for seconds in (1, 60):
        with mock.patch("time.monotonic_ns", return_value=seconds * 10**9):
            session.out.append(b"x" * 200)
            world.node.registry.outgoing[session] = None
            writer.send_all()
            if has_read:
                writer.on_writable(connection)
    assert close.called != has_read


def test_the_client_with_the_most_unread_replies_is_closed_when_memory_is_short() -> None:
    world, socket, close = World(memory_capacity=1), mock.Mock(), mock.Mock()
    writer = Writer(world.node, mock.Mock(), close, lambda: None)
    socket.send.return_value = 0
    sessions = [world.connect().session for _ in range(4)]
    for session, megabytes in zip(sessions, (5, 7, 17, 6), strict=True):  # 17 MB at once: a pop
        session.transport = Connection(socket, session)
        session.out.append(bytes(megabytes << 20))
        world.node.registry.outgoing[session] = None
    writer.send_all()
    close.assert_called_once_with(sessions[1].transport)
