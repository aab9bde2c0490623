"""Before bootstrapping, a node listens for existing members, however many clients connect meanwhile."""

from __future__ import annotations

import socket
from collections.abc import Iterator
from contextlib import ExitStack

import pytest

from redraft.errors import UserError
from redraft.ids import FIRST_GATEWAY
from redraft.node.transport.handshake import VERSION
from redraft.server.net.connection import Listener
from redraft.server.startup import member_probe
from redraft.shard.entry import pack

CROWD = 300


@pytest.fixture
def listener(monkeypatch: pytest.MonkeyPatch) -> Iterator[Listener]:
    """A port whose probe checks pending connections without waiting for more."""
    monkeypatch.setattr(member_probe, "LISTEN_SECONDS", 0)
    monkeypatch.setattr(member_probe, "OVERTIME_SECONDS", 120)
    with socket.create_server(("127.0.0.1", 0), backlog=2 * CROWD) as sock:
        sock.setblocking(False)
        yield Listener(sock, unix=False)


def call(listener: Listener, stack: ExitStack) -> socket.socket:
    return stack.enter_context(socket.create_connection(listener.socket.getsockname()))


def greeting(sender: int) -> bytes:
    return pack((b"REDRAFT", b"PEER", VERSION, b"cluster", b"%d" % sender, b"1", b"00" * 16, b"\r\n"))


def test_initial_members_are_kept_waiting_and_later_members_are_detected(listener: Listener) -> None:
    with ExitStack() as stack:
        call(listener, stack).sendall(greeting(2))
        (heard,) = member_probe.probe_for_members([listener], 16, initial_members=[1, 2])
        ((initial_member_id, _),) = heard.early
        assert stack.enter_context(initial_member_id).recv(1000) == greeting(2)
        call(listener, stack).sendall(greeting(3))
        with pytest.raises(UserError, match=r"refusing to bootstrap.*stop the old cluster's nodes"):
            member_probe.probe_for_members([listener], 16, initial_members=[1, 2])


@pytest.mark.parametrize("maxclients", [1, 10_000])
def test_a_member_is_detected_behind_many_clients(listener: Listener, maxclients: int) -> None:
    with ExitStack() as stack:
        for _ in range(CROWD):
            call(listener, stack)
        call(listener, stack).sendall(greeting(4))
        with pytest.raises(UserError, match="refusing to bootstrap"):
            member_probe.probe_for_members([listener], maxclients)


def test_the_probe_reserves_descriptors_for_startup_and_keeps_the_first_clients(listener: Listener) -> None:
    with ExitStack() as stack:
        crowd = [call(listener, stack).getsockname() for _ in range(CROWD)]
        (heard,) = member_probe.probe_for_members([listener], maxclients=16)
        for sock, _ in heard.early:
            sock.close()
    assert [peer for _, peer in heard.early] == crowd[:16] + crowd[-member_probe.EXTRA_CONNECTIONS :]


def test_a_stream_of_connections_does_not_delay_startup(listener: Listener, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(member_probe, "OVERTIME_SECONDS", 0)
    with ExitStack() as stack:
        call(listener, stack)
        assert member_probe.probe_for_members([listener], maxclients=16) == [listener]


def test_a_gateway_of_a_former_cluster_does_not_prevent_a_start(listener: Listener) -> None:
    with ExitStack() as stack:
        call(listener, stack).sendall(greeting(FIRST_GATEWAY))
        (heard,) = member_probe.probe_for_members([listener], maxclients=16)
        ((gateway, _),) = heard.early
        gateway.close()
