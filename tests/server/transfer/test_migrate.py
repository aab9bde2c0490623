"""The MIGRATE worker: concurrent client writes and connection reuse."""

from __future__ import annotations

import errno
import socket
from collections.abc import Sequence
from types import SimpleNamespace
from typing import Any, cast

import hiredis
import pytest
import trio
from trio.testing import MockClock

from redraft.errors import CommandError
from redraft.node.sessions.migrate_request import WRITING, Migration
from redraft.resp.client import ErrorReply
from redraft.server.loop.reactor import Reactor
from redraft.server.net.resp_client import Client, StepError, Words
from redraft.server.net.stream import Stream
from redraft.server.transfer.migrate import IDLE_SECONDS, ConnectionCache, MigrateRunner
from support import world
from support.processes import ReplyError


def asked(client: world.Client, commands: Sequence[Words]) -> list[Any]:
    client.send(b"".join(map(hiredis.pack_command, commands)))
    client.world.settle()
    return [*map(converted, client.replies())]


def converted(reply: Any) -> Any:
    if isinstance(reply, list):
        return [*map(converted, reply)]
    return ErrorReply(str(reply)) if isinstance(reply, ReplyError) else reply


class Source(Client):
    """The worker's connection to its own node."""

    def __init__(self, client: world.Client) -> None:
        self._client = client

    async def ask(self, commands: Sequence[Words]) -> list[Any]:
        return asked(self._client, commands)


class Carrier(MigrateRunner):
    """Migrates keys to another test node, and runs `meanwhile` on the source after the first."""

    def __init__(self, here: world.Client, there: world.Client, meanwhile: str, *, breaks: bool) -> None:
        super().__init__(cast(Reactor, None), lambda task: None)
        self._here, self._there, self._meanwhile, self._breaks = here, there, meanwhile, breaks

    async def _send(self, migration: Migration, restores: list[Words]) -> list[Any]:
        if self._breaks and not self._meanwhile:
            raise StepError(WRITING)
        replies = asked(self._there, restores)
        if self._meanwhile:
            assert not isinstance(self._here(self._meanwhile), ReplyError)
            self._meanwhile = ""
        return replies


@pytest.mark.slow(quick_cases=1)
@pytest.mark.parametrize("breaks", [False, True])
@pytest.mark.parametrize(
    "write",
    ["SET text new", "EXPIRE text 1000", "XADD stream 2-1 a b", "XGROUP CREATE stream other 0", "XACK stream group 1-1",
     "XSETID stream 9-9", "XCLAIM stream group new 0 1-1"],
)  # fmt: skip
def test_writes_during_migrate_are_not_lost(write: str, breaks: bool) -> None:
    here, there = world.World(), world.World()
    other, target = here.connect(), there.connect()
    made = "SET text old", "XADD stream 1-1 a b", "XGROUP CREATE stream group 0"
    other.pipeline(*made, "XREADGROUP GROUP group reader STREAMS stream >")
    carrier = Carrier(other, target, write, breaks=breaks)
    keys = [b"text", b"stream"]
    migration = Migration("host", 1, 0, 0, 100, keys)
    expected = world.World().connect()
    expected.pipeline(*made, "XREADGROUP GROUP group reader STREAMS stream >", write)
    if breaks:
        with pytest.raises(StepError):
            trio.run(carrier._move, Source(here.connect()), migration, keys)
    else:
        assert trio.run(carrier._move, Source(here.connect()), migration, keys) == (2, [])
        assert other("DBSIZE") == 0
    key = "stream" if "stream" in write else "text"
    holder = other if breaks else target
    assert holder(f"DUMP {key}") == expected(f"DUMP {key}")
    assert holder(f"TTL {key}") == expected(f"TTL {key}")


@pytest.mark.parametrize("knows_role", [False, True])
def test_a_fence_during_migrate_fails_it_and_keeps_the_key(knows_role: bool) -> None:
    other, target = (here := world.World()).connect(), world.World().connect()
    other("SET text old")
    if not knows_role:
        vars(here.node.standby.status)["observe"] = lambda _: None
    carrier, keys = Carrier(other, target, "REDRAFT STANDBY FENCE", breaks=False), [b"text"]
    with pytest.raises(CommandError, match=r"^READONLY"):
        trio.run(carrier._move, Source(here.connect()), Migration("host", 1, 0, 0, 100, keys), keys)
    assert other("GET text") == b"old"


def test_a_connection_is_reused_and_closed_when_idle() -> None:
    async def keep_for_a_while() -> None:
        cache, address = ConnectionCache(), ("target", 1)
        ends = [socket.socketpair() for _ in range(2)]
        old, new = (Client(Stream(here)) for here, _ in ends)
        cache.keep(address, old)
        await trio.sleep(IDLE_SECONDS / 2)
        cache.keep(address, new)
        assert cache.maybe_take(("other", 1)) is None
        assert cache.maybe_take(address) is new
        cache.keep(address, new)
        cache.close_idle()
        assert len(cache) == 2
        await trio.sleep(IDLE_SECONDS * 0.6)
        cache.close_idle()
        assert len(cache) == 1
        assert ends[0][1].recv(1) == b""  # hung up
        await trio.sleep(IDLE_SECONDS)
        cache.close_idle()
        assert len(cache) == 0
        assert cache.maybe_take(address) is None
        for _, there in ends:
            there.close()

    trio.run(keep_for_a_while, clock=MockClock(autojump_threshold=0))


async def test_migrate_fails_if_no_descriptor_is_free(monkeypatch: pytest.MonkeyPatch) -> None:
    def exhausted() -> None:
        raise OSError(errno.EMFILE, "Too many open files")

    runner = MigrateRunner(cast(Reactor, SimpleNamespace(acceptor=None, wake=lambda: None)), lambda task: None)
    replies: list[Any] = []
    monkeypatch.setattr(socket, "socketpair", exhausted)
    await runner._run(Migration("127.0.0.1", 0, 0, 0, 100, [b"key"]), replies.append)
    assert str(replies[0]).startswith("IOERR")
