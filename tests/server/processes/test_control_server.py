"""CONFIG SET reaches all processes or none, also when one refuses, stalls, exits or starts late."""

from __future__ import annotations

import socket

import pytest
import trio
from trio.testing import MockClock

from redraft.config.scalar_types import OptionError
from redraft.config.settings import Settings
from redraft.errors import CommandError
from redraft.node.base.shared_config import SetConfig
from redraft.server.processes.control_client import ControlClient
from redraft.server.processes.control_messages import Inherited, Register
from redraft.server.processes.control_server import ControlServer

CHANGE = SetConfig([(b"requirepass", b"new\xff"), (b"hz", b"20")])


class Child:
    """A client whose event loop is driven by the test, so that it can stall."""

    def __init__(self, server: ControlServer, nursery: trio.Nursery) -> None:
        ours, self.socket = socket.socketpair()
        self.settings = Settings()
        self.client = ControlClient(self.socket, self.settings, lambda _: None)
        self.stall = trio.CancelScope()
        nursery.start_soon(
            server.serve, f"p{ours.fileno()}", trio.SocketStream(trio.socket.from_stdlib_socket(ours)), lambda: None
        )
        nursery.start_soon(self._run)

    async def _run(self) -> None:
        with self.socket.dup() as self.held_open:
            with self.stall:
                await self.client.run(lambda: None)
            await trio.sleep_forever()

    async def ask(self, request: SetConfig | Register | Inherited) -> CommandError | None:
        send, receive = trio.open_memory_channel[CommandError | None](1)
        self.client.submit(request, send.send_nowait)
        return await receive.receive()


async def registered(nursery: trio.Nursery) -> tuple[ControlServer, list[Child]]:
    server = ControlServer(Settings())
    children = [Child(server, nursery) for _ in range(3)]
    for child in children:
        assert await child.ask(Register()) is None
    return server, children


async def test_a_loading_child_gets_the_change_when_it_registers(nursery: trio.Nursery) -> None:
    server, children = await registered(nursery)
    late = Child(server, nursery)
    assert await children[0].ask(CHANGE) is None
    assert await late.ask(Register()) is None
    assert {child.settings.requirepass for child in (*children, late)} == {b"new\xff"}
    assert server.overrides() == 'requirepass "new\\xff"\nhz 20\n'


async def test_a_child_that_replays_older_cluster_settings_keeps_a_later_config_set(nursery: trio.Nursery) -> None:
    async def follow(child: Child, version: int) -> None:
        child.settings.follow({"once-limit": str(version)})
        assert await child.ask(Inherited(child.settings.inherited, version)) is None

    server, children = await registered(nursery)
    for child in children:
        await follow(child, 6)
    assert await children[0].ask(SetConfig([(b"once-limit", b"99")])) is None
    children.append(late := Child(server, nursery))
    assert await late.ask(Register()) is None
    for version in (5, 6):
        await follow(late, version)
        assert {each.settings.once_limit for each in (server, *children)} == {99}
    for child in children:
        await follow(child, 7)
    assert {each.settings.once_limit for each in (server, *children)} == {7}


async def test_one_refusal_rolls_all_back(nursery: trio.Nursery) -> None:
    def refuse() -> None:
        raise OptionError("not here")

    server, children = await registered(nursery)
    assert await children[0].ask(SetConfig([(b"requirepass", b"old")])) is None
    children[1].settings.on_change("hz", refuse)
    assert str(await children[0].ask(CHANGE)).endswith("not here")
    assert {(child.settings.requirepass, child.settings.hz) for child in children} == {(b"old", 10)}
    assert server.overrides() == "requirepass old\n"


async def test_a_stalled_child_fails_changes_until_it_exits(nursery: trio.Nursery, autojump_clock: MockClock) -> None:
    _, children = await registered(nursery)
    children[2].stall.cancel()
    assert "is not responding" in str(await children[0].ask(CHANGE))
    assert {child.settings.hz for child in children} == {10}
    children[2].held_open.close()
    assert await children[0].ask(CHANGE) is None
    assert children[1].settings.hz == 20


async def test_concurrent_changes_end_the_same_everywhere(nursery: trio.Nursery) -> None:
    server, children = await registered(nursery)
    async with trio.open_nursery() as requests:
        for hz, child in enumerate(children, 1):
            requests.start_soon(child.ask, SetConfig([(b"hz", b"%d" % hz)]))
    assert {child.settings.hz for child in children} == {server.settings.hz} != {10}


def test_an_orphan_refuses_changes() -> None:
    ours, theirs = socket.socketpair()
    theirs.close()
    settings = Settings()
    with ours, pytest.raises(CommandError, match="has exited"):
        ControlClient(ours, settings, lambda _: None).execute(CHANGE)
    assert settings.hz == 10
