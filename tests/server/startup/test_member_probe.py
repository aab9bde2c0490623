"""A node that is about to found a cluster listens for members, however many clients come meanwhile."""

from __future__ import annotations

import socket
from collections.abc import Iterator
from contextlib import ExitStack

import pytest

from redraft.errors import UserError
from redraft.node.transport.handshake import VERSION
from redraft.server.net.connection import Listener
from redraft.server.startup import member_probe
from redraft.shard.entry import pack

CROWD = 300


@pytest.fixture
def listener(monkeypatch: pytest.MonkeyPatch) -> Iterator[Listener]:
    """A port at which the node looks at all who have come, and waits for nobody."""
    monkeypatch.setattr(member_probe, "LISTEN_SECONDS", 0)
    monkeypatch.setattr(member_probe, "OVERTIME_SECONDS", 120)
    with socket.create_server(("127.0.0.1", 0), backlog=2 * CROWD) as sock:
        sock.setblocking(False)
        yield Listener(sock, unix=False)


def call(listener: Listener, stack: ExitStack) -> socket.socket:
    return stack.enter_context(socket.create_connection(listener.socket.getsockname()))


def greeting(sender: int) -> bytes:
    return pack((b"REDRAFT", b"PEER", VERSION, b"cluster", b"%d" % sender, b"1", b"00" * 16, b"\r\n"))


def test_other_founders_wait_and_who_has_joined_since_is_heard(listener: Listener) -> None:
    with ExitStack() as stack:
        call(listener, stack).sendall(greeting(2))
        (heard,) = member_probe.listen_for_members([listener], 16, founders=[1, 2])
        ((founder, _),) = heard.early
        assert stack.enter_context(founder).recv(1000) == greeting(2)
        call(listener, stack).sendall(greeting(3))
        with pytest.raises(UserError, match=r"no second cluster is founded here.*stop the nodes of the old one"):
            member_probe.listen_for_members([listener], 16, founders=[1, 2])


@pytest.mark.parametrize("maxclients", [1, 10_000])
def test_a_member_is_heard_behind_a_crowd_of_clients(listener: Listener, maxclients: int) -> None:
    with ExitStack() as stack:
        for _ in range(CROWD):
            call(listener, stack)
        call(listener, stack).sendall(greeting(4))
        with pytest.raises(UserError, match="no second cluster is founded here"):
            member_probe.listen_for_members([listener], maxclients)


def test_a_crowd_leaves_the_descriptors_that_the_start_needs_and_the_first_clients_stay(listener: Listener) -> None:
    with ExitStack() as stack:
        crowd = [call(listener, stack).getsockname() for _ in range(CROWD)]
        (heard,) = member_probe.listen_for_members([listener], maxclients=16)
        for sock, _ in heard.early:
            sock.close()
    assert [peer for _, peer in heard.early] == crowd[:16] + crowd[-member_probe.SURPLUS_CALLERS :]


def test_callers_that_keep_coming_do_not_hold_the_start_up(listener: Listener, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(member_probe, "OVERTIME_SECONDS", 0)
    with ExitStack() as stack:
        call(listener, stack)
        assert member_probe.listen_for_members([listener], maxclients=16) == [listener]
