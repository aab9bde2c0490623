"""Differential test of keyspace notifications and their order against redis-server."""

from __future__ import annotations

from collections.abc import Iterator, Sequence

import pytest
from hypothesis import given, settings

from oracle.commands import Command
from oracle.comparing import Typed, TypedConnection, connect, same_examples
from oracle.test_changes_against_redis import of_one_family
from support.processes import RedisServer, ReplyError, Server
from support.tries import tries

pytestmark = pytest.mark.redis_server

Heard = list[tuple[bytes, bytes]]
"""Channels and messages."""
KEYMISS = b"keymiss"


@pytest.fixture(scope="module")
def telling(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Server]:
    """A redraft server with all notifications enabled."""
    one = Server(tmp_path_factory.mktemp("redraft"), "--appendfsync", "no", "--notify-keyspace-events", "KEAmn")
    yield one.wait_ready()
    one.kill()


def events(port: int, commands: Sequence[Command], classes: str = "KEAmn") -> list[Heard]:
    """The events of each command."""
    asker, listener = connect(port, 2), TypedConnection(port)
    asker("CONFIG", "SET", "notify-keyspace-events", classes)
    listener("PSUBSCRIBE", "*")
    sent: list[Command] = []
    for command in commands:
        sent += [command, (b"PUBLISH", b"end", b"")]
    replies = asker.pipeline(sent)
    found = []
    for command, reply in zip(commands, replies[::2], strict=True):
        heard: Heard = []
        while True:
            _, (_, _, channel, message) = listener.read()
            if channel == b"end":
                break
            if KEYMISS not in (channel[-7:], message) or not _is_left_open(command, reply):
                heard.append((channel, message))
        if command[0].upper() == b"XREAD":  # Redis looks each key up twice, and so repeats its keymiss
            heard = list(dict.fromkeys(heard))
        found.append(heard)
    asker.close()
    listener.close()
    return found


def _is_left_open(command: Command, reply: Typed) -> bool:
    """Whether key-miss events may differ. Redis also emits them for rejected commands, SORT's GET and BY keys, and
    read-only BITFIELD."""
    return isinstance(reply, ReplyError) or command[0].upper() in (b"SORT", b"SORT_RO", b"BITFIELD")


def agree(ours_port: int, theirs_port: int, commands: Sequence[Command], *, is_7_0: bool = False) -> None:
    """Assert that each command has the same events on both servers."""
    pairs = zip(commands, events(ours_port, commands), events(theirs_port, commands), strict=True)
    for position, (command, mine, real) in enumerate(pairs):
        if is_7_0:
            mine, real = _without_new_consumers(mine), _without_new_consumers(real)
        assert mine == real, f"command {position}, {command!r}"


def _without_new_consumers(heard: Heard) -> Heard:
    """Redis 7.0 creates consumers later than Redis 8."""
    return [
        event
        for event in heard
        if b"xgroup-createconsumer" not in b"".join(event) and b"xgroup-delconsumer" not in b"".join(event)
    ]


NEWER_EVENTS = """
    SET k 2 | SET k 2 NX | SET k 2 KEEPTTL | SETEX k 100 1 | GETSET k 1 | MSET k 1 k 2 | MSETEX 1 k 1 | INCR k
    APPEND k 1 | RENAME s k | COPY s k REPLACE | SUNIONSTORE k s | SINTERSTORE k none | ZUNIONSTORE k 1 s
    SORT s STORE k | BITOP NOT k t | XREADGROUP GROUP g c STREAMS x y > > | XCLAIM x g c 0 1 | XAUTOCLAIM x g c 0 0
    XGROUP CREATECONSUMER x g c | XGROUP DELCONSUMER x g old
""".strip().replace("\n", "|").split("|")  # fmt: skip


@pytest.mark.slow(quick_cases=1)
@pytest.mark.parametrize("before", ["DEL k", "SET k 1", "SADD k 1"])
def test_overwrite_and_consumer_events_match_redis_8(each_server, redis8, before: str) -> None:
    groups = "XGROUP CREATE x g 0 MKSTREAM", "XGROUP CREATE y g 0 MKSTREAM", "XGROUP CREATECONSUMER x g old"
    lines = [line for call in NEWER_EVENTS for line in ("FLUSHALL", before, "SADD s 1", "SET t 1", *groups, call)]
    commands = [tuple(line.encode().split()) for line in lines]
    heard = []
    for port in each_server.port, redis8.port:  # shards order their events independently
        heard.append([sorted(each, key=lambda event: event[1]) for each in events(port, commands, "EAoc")])
        events(port, [], "")
    for line, ours, theirs in zip(lines, *heard, strict=True):
        assert ours == theirs, line


@pytest.mark.slow(quick_cases=1)
@given(commands=of_one_family(60))
@settings(same_examples, max_examples=tries(8))
def test_keyspace_events_match_redis(
    telling: Server, oracle: RedisServer, redis_version: str, commands: list[Command]
) -> None:
    agree(telling.port, oracle.port, commands, is_7_0=redis_version != "auto")
