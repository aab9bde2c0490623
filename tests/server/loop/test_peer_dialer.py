"""Log messages about unreachable peers."""

from __future__ import annotations

import logging
import socket
from types import SimpleNamespace
from typing import Any, cast

import pytest
import trio
from trio.testing import MockClock

from redraft.ids import NodeId
from redraft.server.loop import peer_dialer
from redraft.server.net.peer_sockets import OutgoingLink
from redraft.server.net.stream import Stream, connect
from support.world import World

PEER = NodeId(2)


class Reactor:
    """A stub with the parts of the reactor that a link uses."""

    def __init__(self) -> None:
        self.links = self
        self.there: OutgoingLink | None = None

    def peer_context(self) -> None:
        """There is no TLS."""

    def drop(self, peer: NodeId) -> None:
        """There is no earlier link."""

    def add(self, link: OutgoingLink) -> None:
        """Accept an established link."""
        self.there = link


def test_every_peer_outage_of_two_seconds_is_logged(
    monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    node = World().node
    caplog.clear()
    caplog.set_level(logging.INFO)
    runs = False
    reactor = Reactor()

    async def dial(*_: object) -> Stream:
        if not runs:
            raise ConnectionRefusedError(111, "Connection refused")
        return Stream(here)

    async def greet(*_: object) -> tuple[object, list[bytes]]:
        there.sendall(b"+OK\r\n")
        return SimpleNamespace(on_accepted=lambda: None), [b"PROOF"]

    async def go() -> None:
        nonlocal runs
        async with trio.open_nursery() as nursery:
            peer_dialer.PeerDialer(node, cast("Any", reactor), nursery, PEER, "h:1", pytest.fail).step()
            for seconds in (1.5, 10, 1, 10):
                await trio.sleep(seconds)
                runs = True
                await trio.sleep(2)
                runs = False
                assert reactor.there is not None
                reactor.there.lost.set()
            nursery.cancel_scope.cancel()

    monkeypatch.setattr(peer_dialer, "connect", dial)
    monkeypatch.setattr(peer_dialer, "_greet", greet)
    here, there = socket.socketpair()
    with here, there:
        trio.run(go, clock=MockClock(autojump_threshold=0))
    refused = "node 2 at h:1 is unreachable: Connection refused"
    reached, lost = "connected to node 2 at h:1", "lost connection to node 2"
    assert caplog.messages[:-1] == [reached, lost, refused, reached, lost, reached, lost, refused, reached]


def test_tcp_keepalive_is_set_to_detect_a_dead_host_quickly() -> None:
    """The kernel sends the probes, and a test cannot simulate a dead host."""

    async def go() -> tuple[int, int]:
        with socket.create_server(("127.0.0.1", 0)) as listener:
            async with await connect(f"127.0.0.1:{listener.getsockname()[1]}") as stream:
                made = cast("socket.socket", stream.socket)
                idle_seconds, again_seconds, times = (
                    made.getsockopt(socket.IPPROTO_TCP, option)
                    for option in (socket.TCP_KEEPIDLE, socket.TCP_KEEPINTVL, socket.TCP_KEEPCNT)
                )
                return made.getsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE), idle_seconds + again_seconds * times

    is_asked, after_seconds = trio.run(go)
    assert is_asked
    assert after_seconds <= 20
