"""`maxmemory` limits the current size of the data set: writes are rejected only while the limit is reached."""

from __future__ import annotations

import pytest

from support.fleet import Fleet, say
from support.processes import ReplyError
from support.world import Client, World

OOM = ReplyError("OOM command not allowed when used memory > 'maxmemory'.")
KB = 1000


@pytest.fixture
def world() -> World:
    return World(maxmemory=100 * KB)


@pytest.fixture
def client(world: World) -> Client:
    return world.connect()


def _used(client: Client) -> int:
    """Return the memory usage that `maxmemory` limits."""
    return _info(client, "used_memory") - _info(client, "mem_not_counted_for_evict")


def _info(client: Client, field: str) -> int:
    lines = dict(line.split(":", 1) for line in client("INFO memory").decode().splitlines() if ":" in line)
    return int(lines[field])


def test_maxmemory_is_enforced_within_a_pipeline(client: Client) -> None:
    large = "x" * 60 * KB
    assert client.pipeline(f"SET a {large}", f"SET b {large}", "SET c 1", "GET c") == [b"OK", b"OK", OOM, None]


def test_freed_memory_is_available_to_the_next_command(client: Client) -> None:
    client("SET", "a", b"x" * 200 * KB)
    assert client("SET b 1") == OOM
    assert client.pipeline("DEL a", "SET b 1") == [1, b"OK"]
    client("SET", "a", b"x" * 200 * KB)
    assert client.pipeline("SET b 2", "FLUSHALL", "SET b 3") == [OOM, b"OK", b"OK"]
    client("SET", "a", b"x" * 200 * KB)
    assert client.pipeline("SET b 4", "CONFIG SET maxmemory 1mb", "SET b 5") == [OOM, b"OK", b"OK"]
    assert client.pipeline("CONFIG SET maxmemory 1000", "SET b 6", "GET b") == [b"OK", OOM, b"5"]


def test_small_writes_fill_memory_to_the_limit_and_not_beyond(client: Client) -> None:
    replies = client.pipeline(*(f"SET key:{number} value" for number in range(2000)))
    written = replies.count(b"OK")
    assert replies == [b"OK"] * written + [OOM] * (2000 - written)
    assert 100 * KB < _used(client) < 101 * KB, "the last one may have made a dict grow"
    assert 500 < written < 800


@pytest.mark.slow(quick_cases=1)
@pytest.mark.parametrize(
    "command", ["RPUSH key{n} a b", "HSET all field{n} value", "ZADD all {n} member{n}", "APPEND a {n:0100}"]
)
def test_collections_count_towards_maxmemory(client: Client, command: str) -> None:
    replies = client.pipeline(*(command.format(n=n) for n in range(2000)))
    assert OOM in replies
    assert 100 * KB < _used(client) < 130 * KB
    client("FLUSHALL")
    assert _used(client) == 0
    assert not isinstance(client(command.format(n=1)), ReplyError)


def test_an_emptied_node_takes_writes(client: Client) -> None:
    for number in range(300):
        client.ask(f"SET key:{number} value", f"SADD set:{number} a b c")
    client.world.settle()
    assert OOM in client.replies()
    client.pipeline(*(f"DEL key:{number} set:{number}" for number in range(300)))
    assert _used(client) == 0
    assert client("SET a 1") == b"OK"


def test_a_client_that_fills_memory_does_not_delay_others(world: World, client: Client) -> None:
    other = world.connect()
    client.ask(*(f"SET key:{number} value" for number in range(2000)))
    other.ask("GET a", "SET a 1", "GET a")
    world.settle()
    assert other.replies()[0] is None
    assert len(client.replies()) == 2000


def test_only_the_leader_decides_whether_memory_is_full() -> None:
    fleet = Fleet()
    fleet.elect(1)
    here, there = fleet[1].connect(), fleet[2].connect()
    say(fleet, there, "CONFIG SET maxmemory 1")
    assert say(fleet, there, "SET a 1", "SET a 2") == [b"OK", b"OK"]
    say(fleet, here, "CONFIG SET maxmemory 1")
    say(fleet, there, "CONFIG SET maxmemory 0")
    assert say(fleet, there, "SET a 3", "GET a") == [OOM, b"2"]


def test_slot_counts_add_to_used_memory_but_not_to_the_quota() -> None:
    """Only replicas that were queried keep these counts."""
    client = World().connect()
    client("MSET", *(word for number in range(5000) for word in (f"key:{number}", "v")))
    of_keys, before = _used(client), _info(client, "used_memory")
    slots = len(client("REDRAFT SLOT-KEYS 0 16383")) // 2
    assert 50 * slots < _info(client, "used_memory") - before < 100 * slots
    assert _used(client) == of_keys
