"""Replies are in request order, wait for durability, and do not depend on how the input is chunked."""

from __future__ import annotations

from random import Random
from typing import Any

import hiredis
import pytest

from support.processes import ReplyError
from support.tries import tries
from support.world import Client, World

GET_OF_A_LIST_OF_WORDS = "GET key word"
WRONG_ARITY = ReplyError("ERR wrong number of arguments for 'get' command")


def test_replies_stay_in_request_order_during_an_fsync(world: World, client: Client) -> None:
    world.hold = True
    client.ask("PING", "SET key 1", "PING 2", "GET key", GET_OF_A_LIST_OF_WORDS, "INCR key", "CLIENT ID", "GET key")
    world.settle()
    assert client.replies() == [b"PONG"], "what stands before the first write is not held up"
    client.ask("ECHO later", "INCR key", "NOSUCH", "GET key")
    world.settle()
    assert client.replies() == []
    world.release()
    world.settle()
    replies = client.replies()
    assert replies[:7] == [b"OK", b"2", b"1", WRONG_ARITY, 2, client.id, b"2"]
    assert replies[7:9] == [b"later", 3]
    assert str(replies[9]).startswith("ERR unknown command 'NOSUCH'")
    assert replies[10:] == [b"3"]


def test_a_write_is_answered_only_when_it_is_durable(world: World, client: Client) -> None:
    world.hold = True
    client.ask("SET key value")
    world.settle()
    assert client.replies() == []
    world.restart()
    assert world.connect()("GET key") is None, "it was never on the disk, and was never acknowledged"


def test_acknowledged_writes_survive_a_crash(world: World, client: Client) -> None:
    assert client("SET key value") == b"OK"
    world.restart()
    assert world.connect()("GET key") == b"value"


@pytest.mark.slow
def test_others_do_not_see_a_write_that_is_not_durable(world: World, client: Client, other: Client) -> None:
    assert client("SET key old") == b"OK"
    world.hold = True
    client.ask("SET key new")
    world.settle()
    assert other("GET key") == b"old"
    world.release()
    assert client.replies() == [b"OK"]
    assert other("GET key") == b"new"


def test_a_read_behind_a_write_sees_it_and_nothing_later(world: World, client: Client, other: Client) -> None:
    world.hold = True
    client.ask("SET key 1", "GET key", "SET key 2", "GET key")
    other.ask("SET key 3", "GET key")
    world.settle()
    world.release()
    assert client.replies() == [b"OK", b"1", b"OK", b"2"]
    assert other.replies() == [b"OK", b"3"]


def test_a_read_behind_a_write_of_an_earlier_tick_does_not_see_writes_of_later_entries(
    world: World, client: Client, other: Client
) -> None:
    world.hold = True
    client.ask("SET key 1")
    world.settle()
    client.ask("GET key")
    other.ask("SET key 2")
    world.settle()
    world.release()
    world.settle()
    assert client.replies() == [b"OK", b"1"]
    assert other.replies() == [b"OK"]


def test_writes_that_come_during_an_fsync_share_the_next_entry(world: World) -> None:
    clients = [world.connect() for _ in range(10)]
    world.hold = True
    clients[0].ask("INCR count")
    world.settle()
    before = world.node.shards[0].shard.raft.last_index
    for client in clients[1:]:
        client.ask("INCR count")
        world.settle()
    world.release()
    world.settle()
    assert [client.replies() for client in clients] == [[number] for number in range(1, 11)]
    assert world.node.shards[0].shard.raft.last_index == before + 1


def test_a_write_is_applied_even_if_its_client_disconnects(world: World, client: Client, other: Client) -> None:
    world.hold = True
    client.ask("SET key value")
    world.settle()
    client.hang_up()
    world.release()
    assert other("GET key") == b"value"


COMMANDS = [
    "GET {key}", "SET {key} {number}", "INCR {key}", "APPEND {key} x", "DEL {key}", "STRLEN {key}", "EXISTS {key}",
    "MGET {key} {other}", "MSET {key} 1 {other} 2", "GETSET {key} {number}", "EXPIRE {key} 100", "PERSIST {key}",
    "TTL {key}", "RENAME {key} {other}", "TYPE {key}", "DBSIZE", "PING", "PING {number}", "ECHO {number}", "SELECT 0",
    "SELECT 1", "SELECT 99", "SWAPDB 0 1", "FLUSHDB", "MULTI", "EXEC", "DISCARD", "WATCH {key}", "UNWATCH",
    "CLIENT GETNAME", "CLIENT SETNAME name{number}", "CLIENT REPLY ON", "HELLO 2", "HELLO 3", "RESET", "NOSUCH {key}",
    "GET", "SET {key}", "INCR {key} {key}", "CLIENT NOSUCH", "OBJECT ENCODING {key}", "get {key}", "Set {key} {number}",
    "DEBUG ERROR oops", "SCAN 0", "CONFIG GET port",
]  # fmt: skip


def random_commands(random: Random, count: int) -> list[bytes]:
    """Commands on a few keys, so that they conflict."""
    packed = []
    for _ in range(count):
        line = random.choice(COMMANDS).format(
            key=random.choice("ab"), other=random.choice("bc"), number=random.random()
        )
        packed.append(hiredis.pack_command(tuple(line.encode().split())))
    return packed


def one_by_one(commands: list[bytes]) -> bytes:
    """Return a fresh node's replies to the commands, sent without pipelining."""
    world = World()
    client = world.connect()
    for command in commands:
        client.send(command)
        world.settle()
        assert client.replies(), command
    return client.raw


def in_chunks(commands: list[bytes], random: Random) -> bytes:
    """Return a fresh node's replies to the same bytes, chunked arbitrarily and with occasional slow fsyncs."""
    world = World()
    client = world.connect()
    data = b"".join(commands)
    cuts = sorted(random.choices(range(len(data) + 1), k=random.randrange(12)))
    for start, end in zip([0, *cuts], [*cuts, len(data)], strict=True):
        if random.random() < 0.3:
            world.hold = not world.hold
        if random.random() < 0.3:
            # Another client's writes shift the entry and tick boundaries.
            world.connect().ask("SELECT 5", "INCR elsewhere")
        client.send(data[start:end])
        if random.random() < 0.8:
            world.tick()
    world.release()
    world.settle()
    return client.raw


@pytest.mark.slow(quick_cases=2)
@pytest.mark.parametrize("seed", range(tries(40)))
def test_chunking_and_slow_disks_do_not_change_replies(seed: int) -> None:
    random = Random(seed)
    commands = random_commands(random, random.randrange(1, 40))
    assert in_chunks(commands, random) == one_by_one(commands), f"seed {seed}: {commands}"


@pytest.mark.slow
def test_every_kind_of_reply_waits_for_an_earlier_pending_write(world: World, client: Client) -> None:
    """Each command follows one write, and its reply comes second on every request path."""
    for line in COMMANDS:
        fresh = World()
        sender = fresh.connect()
        fresh.hold = True
        sender.ask("SET first 1", line.format(key="k", other="o", number=1))
        fresh.settle()
        assert sender.replies() == [], line
        fresh.release()
        fresh.settle()
        replies: list[Any] = sender.replies()
        assert replies[0] == b"OK", line
        assert len(replies) == 2, line


@pytest.mark.parametrize(
    "line",
    [
        "LPOP k",
        "RPOP k 2",
        "SPOP k",
        "ZPOPMIN k",
        "ZPOPMAX k 1",
        "DEL k",
        "UNLINK k l",
        "GETDEL k",
        "HDEL k f",
        "SREM k m",
    ],
)
def test_a_write_that_finds_no_key_needs_no_entry(world: World, client: Client, line: str) -> None:
    client("SET other 1")
    last = world.log.last_index()
    replies = [client(line), client("MULTI"), client(line), client("EXEC")]
    assert replies == [replies[0], b"OK", b"QUEUED", [replies[0]]]
    assert replies[0] in (None, 0, [])
    assert world.log.last_index() == last + 1, "the transaction is logged"


def test_a_pfcount_that_caches_nothing_needs_no_entry(world: World, client: Client) -> None:
    client.pipeline(
        "PFADD a 1 2", "PFADD b 3", "PFADD due 4", "PEXPIRE due 50", "DEBUG SET-ACTIVE-EXPIRE 0", "PFCOUNT a"
    )
    last = world.log.last_index()
    assert [client("PFCOUNT a"), client("PFCOUNT a b"), client("PFCOUNT none")] == [2, 3, 0]
    assert world.log.last_index() == last
    assert client("PFCOUNT b") == 1
    assert world.log.last_index() == last + 1, "the count is kept"
    world.advance(50)
    assert [client("PFCOUNT due"), client("PFCOUNT due a")] == [0, 2]
    assert world.log.last_index() == last + 2


def test_a_write_that_may_find_a_key_is_ordered_after_pending_writes(world: World, client: Client) -> None:
    other = world.connect()
    world.hold = True
    client.ask("RPUSH k a")
    other.ask("LPOP k")
    world.settle()
    assert other.replies() == []
    world.release()
    assert (client.replies(), other.replies()) == ([1], [b"a"])


def test_an_expired_key_exists_until_the_log_expires_it(world: World, client: Client) -> None:
    client.pipeline("RPUSH k a", "PEXPIRE k 50", "DEBUG SET-ACTIVE-EXPIRE 0")
    last = world.log.last_index()
    world.advance(50)
    assert client("LPOP k") is None
    assert world.log.last_index() == last + 1


def test_pipelined_gets_reply_like_single_gets(client: Client) -> None:
    client.pipeline("SET a 1", "SET b 2", "APPEND b 3", "LPUSH l x", "SET gone 1 PX 1", "SET stays 1 PX 100")
    client.world.advance(10)
    keys = ["a", "a", "none", "a", "b", "a", "l", "gone", "stays"]
    alone = [client(f"GET {key}") for key in keys]
    for size in range(2, len(keys) + 1):
        assert client.pipeline(*(f"GET {key}" for key in keys[:size])) == alone[:size]


@pytest.mark.parametrize("silence", ["CLIENT REPLY SKIP", "CLIENT REPLY OFF"])
@pytest.mark.parametrize(("write", "read", "reply"), [
    ("SET key new", "GET key", b"new"),
    ("DEL key", "EXISTS key", 0),
    ("MSET key new other new", "DBSIZE", 2),
])  # fmt: skip
def test_a_read_sees_a_write_whose_reply_was_suppressed(
    client: Client, silence: str, write: str, read: str, reply: object
) -> None:
    client("SET key old")
    speak = ["CLIENT REPLY ON"] if silence.endswith("OFF") else []
    assert client.pipeline(silence, write, *speak, read)[-1] == reply
