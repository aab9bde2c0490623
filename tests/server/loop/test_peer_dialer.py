"""What the log says of a node that is not reached."""

from __future__ import annotations

import logging
import socket
from typing import Any, cast

import pytest
import trio
from trio.testing import MockClock

from redraft.ids import NodeId
from redraft.server.loop import peer_dialer
from redraft.server.net.peer_sockets import OutgoingLink
from redraft.server.net.stream import Stream, connect

PEER = NodeId(2)


class Reactor:
    """What a link needs of the reactor."""

    def __init__(self) -> None:
        self.links = self
        self.there: OutgoingLink | None = None

    def peer_context(self) -> None:
        """There is no TLS."""

    def add(self, link: OutgoingLink) -> None:
        """A link is there."""
        self.there = link


def test_a_node_is_told_of_each_time_that_it_is_gone_for_two_seconds(
    monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    caplog.set_level(logging.INFO)
    runs = False
    reactor = Reactor()

    async def dial(*_: object) -> Stream:
        if not runs:
            raise ConnectionRefusedError(111, "Connection refused")
        return Stream(here)

    async def go() -> None:
        nonlocal runs
        async with trio.open_nursery() as nursery:
            nursery.start_soon(peer_dialer.keep_link, cast("Any", reactor), cast("Any", None), PEER, "h:1")
            for seconds in (1.5, 10, 1, 10):
                await trio.sleep(seconds)
                runs = True
                await trio.sleep(2)
                runs = False
                assert reactor.there is not None
                reactor.there.lost.set()
            nursery.cancel_scope.cancel()

    monkeypatch.setattr(peer_dialer, "dial", dial)
    here, there = socket.socketpair()
    with here, there:
        trio.run(go, clock=MockClock(autojump_threshold=0))
    refused = "node 2 at h:1 is not reached: Connection refused"
    reached, lost = "node 2 at h:1 is reached", "the connection to node 2 is lost"
    assert caplog.messages[:-1] == [reached, lost, refused, reached, lost, reached, lost, refused, reached]


def test_a_connection_hears_soon_that_the_machine_at_its_other_end_is_gone() -> None:
    """The kernel asks; no process can bring about here what a lost machine does not say."""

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
