"""Writes and replies that are far larger than their requests are refused before they are logged or encoded."""

from __future__ import annotations

import tracemalloc
from collections.abc import Iterator
from contextlib import contextmanager
from random import Random

import pytest

from redraft.commands.errors import OUT_OF_MEMORY
from redraft.commands.traits import WALKS_VALUES
from redraft.datatypes.all import TABLE
from redraft.node.replica.memory.write_quota import NO_MEMORY, WriteQuota
from redraft.rdb import payload
from redraft.resp import budget
from redraft.server.persistence.shrink_flush import flush_if_shrunk
from support.fleet import Fleet, say
from support.processes import ReplyError
from support.shards import fleet_of_four
from support.world import Client, World

MB = 1 << 20
CAPACITY = 16 * MB
"""Leaves 2.7 MB for the writes to an empty node, and 8 MB for replies."""
OOM, REFUSED = ReplyError(OUT_OF_MEMORY), ReplyError(NO_MEMORY)
ABORTED = ReplyError(f"EXECABORT Transaction discarded because of: {NO_MEMORY}")
TOO_LARGE, EXECUTED = ReplyError(budget.TOO_LARGE), ReplyError(budget.TOO_LARGE_AFTER_WRITE)
VALUE = b"x" * MB


@pytest.fixture
def world() -> World:
    return World(memory_capacity=CAPACITY, lua_memory_limit=16 * MB)


@contextmanager
def allocating_less_than(size: int) -> Iterator[None]:
    tracemalloc.start()
    try:
        yield
        assert tracemalloc.get_traced_memory()[1] < size
    finally:
        tracemalloc.stop()


def test_every_write_that_walks_values_has_an_estimate() -> None:
    assert [
        each.name for each in TABLE if {WALKS_VALUES, "write"} <= each.traits | each.flags and not each.growth
    ] == []


@pytest.mark.slow(quick_cases=1)
@pytest.mark.parametrize("node", [1, 2])
@pytest.mark.parametrize("write", ["SETBIT k{} 3200000 1", "SETRANGE k{} 400000 x", "BITFIELD k{} SET u8 #400000 1"])
def test_a_pipeline_stops_at_maxmemory_on_all_replicas(write: str, node: int) -> None:
    fleet = Fleet(maxmemory=MB)
    fleet.elect()
    replies = say(fleet, fleet[node].connect(), *map(write.format, range(8)), "SET small 1", "DBSIZE")
    assert replies[3:] == [OOM] * 6 + [3]
    fleet.pass_time(100)
    assert [fleet[each].node.shards[0].shard.keyspace.database(0).size for each in (1, 2, 3)] == [3, 3, 3]


def test_clients_of_one_tick_stop_at_maxmemory() -> None:
    world = World(maxmemory=MB)
    clients = [world.connect() for _ in range(8)]
    for number, client in enumerate(clients):
        client.send(b"SETBIT k%d 3200000 1\r\n" % number)
    world.settle()
    assert [client.replies() for client in clients] == [[0]] * 3 + [[OOM]] * 5


def test_a_cache_evicts_for_a_pipeline_and_refuses_nothing() -> None:
    client = World(maxmemory=MB, maxmemory_policy="allkeys-lru", memory_capacity=CAPACITY).connect()
    assert client.pipeline(*(f"SETBIT k{n} 3200000 1" for n in range(60))) == [0] * 60
    assert client("DBSIZE") <= 3


def test_one_command_cannot_exceed_maxmemory_by_much() -> None:
    assert World(maxmemory=MB).connect()("SETRANGE", "k", 100 * MB, "x") == OOM


@pytest.mark.slow(quick_cases=3)
@pytest.mark.parametrize(
    "write",
    [
        "COPY string to", "BITOP OR to string", "SUNIONSTORE to set", "SINTERSTORE to set", "SDIFFSTORE to set",
        "ZUNIONSTORE to 1 geo", "ZINTERSTORE to 1 geo", "ZDIFFSTORE to 1 geo", "ZRANGESTORE to geo 0 -1",
        "GEOSEARCHSTORE to geo FROMLONLAT 1 1 BYRADIUS 1 km", "GEORADIUS geo 1 1 1 km STORE to",
        "SORT set ALPHA STORE to", "SORT list BY nosort GET * STORE to", "REDRAFT ONCE name COPY string to",
    ],
)  # fmt: skip
def test_a_copy_is_logged_only_if_it_fits(world: World, client: Client, write: str) -> None:
    value = VALUE[:200_000]
    client("SET", "string", value)
    client("SADD", "set", value)
    client("GEOADD", "geo", 1, 1, value)
    client("RPUSH list string")
    client("CONFIG SET memory-capacity 1mb")
    world.finish()
    index = world.node.shards[0].shard.applied.index
    assert client.pipeline(write, "EXISTS to") == [REFUSED, 0]
    assert world.node.shards[0].shard.applied.index == index
    client("CONFIG SET memory-capacity 16mb")
    client(write)
    world.restart()
    assert world.connect()("EXISTS to") == 1


def test_memory_that_the_process_uses_besides_keys_lowers_the_write_limit(world: World, client: Client) -> None:
    assert client("SETBIT a 8000000 1") == 0
    world.node.clients.limits.measure_free = lambda _: 4 * MB
    assert client("SETBIT b 8000000 1") == REFUSED


def test_a_shard_is_flushed_after_a_short_peak_so_that_a_restart_skips_it() -> None:
    world = World()
    shard = world.node.shards[0].shard
    world.connect().pipeline("SETBIT a 80000000 1", "DEL a")
    assert shard.flushed < shard.applied.index
    flush_if_shrunk(world.node.shards[0], shard.keyspace.memory_bytes())
    world.finish()
    assert shard.flushed == shard.applied.index


def test_a_full_node_takes_writes_that_allocate_little(client: Client) -> None:
    client("SET", "bits", VALUE)
    client("ZADD", "z", *(word for n in range(2000) for word in (n, f"member{n}")))
    client("CONFIG SET memory-capacity 1mb")
    client.world.finish()
    assert client.pipeline("SETBIT bits 8000000 1", "ZRANGESTORE top z 0 9", "RENAME bits b") == [0, 10, b"OK"]


@pytest.mark.parametrize(
    "steps", [("SETBIT a 8000000 1", "RENAME a k{n}"), ("RENAME a b", "COPY b k{n}", "RENAME b a"), ("COPY a k{n}",)]
)
def test_estimates_allow_for_earlier_writes_of_the_pipeline(world: World, client: Client, steps: tuple[str]) -> None:
    client("SETBIT a 8000000 1")
    assert REFUSED in client.pipeline(*(step.format(n=n) for n in range(30) for step in steps))
    assert 2 * MB < world.node.clients.limits.used_bytes() < CAPACITY * 2 // 3


def test_a_compressed_payload_counts_by_its_expanded_size(client: Client) -> None:
    def compressed(repeats: int) -> bytes:
        data = b"\0x" + b"\xe0\xff\0" * repeats
        sizes = b"".join(b"\x80" + size.to_bytes(4, "big") for size in (len(data), 1 + 264 * repeats))
        return b"\xc3" + sizes + data

    for prefix in (b"\0", b"\x02\x01", b"\x04\x01\x01f", b"\x12\x01\x01"):  # string, set, hash, list
        assert client("RESTORE", "k", 0, payload.seal(prefix + compressed(20_000)), "REPLACE") == REFUSED
        assert client("RESTORE", "k", 0, payload.seal(prefix + compressed(500)), "REPLACE") == b"OK"


@pytest.mark.parametrize("block", ["", "BLOCK 1"])
def test_pending_entries_count_as_growth(client: Client, block: str) -> None:
    client.pipeline(*["XADD s * f v"] * 500, "XGROUP CREATE s g 0", "CONFIG SET memory-capacity 1")
    assert client(f"XREADGROUP GROUP g c {block} STREAMS s >") == REFUSED
    assert len(client(f"XREADGROUP GROUP g c COUNT 10 {block} STREAMS s >")[0][1]) == 10


@pytest.mark.parametrize("node", [1, 2])
def test_a_transaction_that_does_not_fit_is_discarded_whole(node: int) -> None:
    fleet = Fleet(memory_capacity=CAPACITY)
    fleet.elect()
    copies = [f"COPY a k{n}" for n in range(20)]
    assert say(fleet, fleet[node].connect(), "MULTI", "SETBIT a 8000000 1", *copies, "EXEC", "DBSIZE")[-2:] == [
        ABORTED,
        0,
    ]


def test_scripts_of_the_same_batch_see_nothing_of_a_discarded_transaction(world: World) -> None:
    before, large, after = (world.connect() for _ in range(3))
    script = b"EVAL \"return redis.call('INCR', 'n')\" 0\r\n"
    before.send(b"INCR n\r\n" + script)
    large.send(b"MULTI\r\nINCRBY n 100\r\nSETBIT a 80000000 1\r\nEXEC\r\n")
    after.send(script)
    world.settle()
    assert (before.replies(), large.replies()[-1], after.replies()) == ([1, 2], ABORTED, [3])
    world.restart()
    assert world.connect().pipeline("GET n", "DBSIZE") == [b"3", 1]


@pytest.mark.parametrize(
    "call", ["'SETBIT', i, 8000000, 1", "'SET', i, s", "'APPEND', 'k', s", "'PUBLISH', 'channel', s"]
)
def test_a_script_is_stopped_and_its_log_replays_equally(world: World, client: Client, call: str) -> None:
    script = f"local s = string.rep('x', 500000) redis.call('FLUSHDB') for i = 1, 200 do redis.call({call}) end"
    assert NO_MEMORY in str(client("EVAL", script, 0))
    keys = client("DBSIZE")
    assert keys <= 3
    world.restart()
    assert world.connect()("DBSIZE") == keys


@pytest.mark.parametrize("end", ["return t", "return redis.call('RPUSH', unpack(t))"])
def test_a_script_cannot_export_one_string_many_times(client: Client, end: str) -> None:
    script = f"local s, t = string.rep('x', 1000000), {{}} for i = 1, 40 do t[i] = s end {end}"
    assert "half of lua-memory-limit" in str(client("EVAL", script, 0))


@pytest.mark.parametrize(
    ("write", "read", "error"),
    [
        ("SET k", "MGET" + " k" * 100, TOO_LARGE),
        ("SETRANGE k 0", "MGET" + " k" * 100, TOO_LARGE),
        ("HSET k f", "HMGET k" + " f missing" * 100, TOO_LARGE),
        ("HSET k f", "HRANDFIELD k -100 WITHVALUES", TOO_LARGE),
        ("SADD k", "SRANDMEMBER k -100", TOO_LARGE),
        ("ZADD k 1", "ZRANDMEMBER k -100 WITHSCORES", TOO_LARGE),
        ("RPUSH k", "SORT k BY nosort" + " GET #" * 100, TOO_LARGE),
        ("XADD s 1 f", "XREAD STREAMS" + " s" * 100 + " 0" * 100, TOO_LARGE),
        ("XADD s 1 f", "XREADGROUP GROUP g c STREAMS s" + " s" * 100 + " >" + " 0" * 100, EXECUTED),
        ("XADD s 1 f", "XCLAIM s g c 0" + " 1" * 100 + " FORCE", EXECUTED),
    ],
    ids=lambda value: str(value)[:12],
)
def test_a_reply_that_repeats_a_value_is_not_built(client: Client, write: str, read: str, error: ReplyError) -> None:
    client("XGROUP CREATE s g 0 MKSTREAM")
    client(*write.split(), VALUE)
    with allocating_less_than(CAPACITY):
        assert client.pipeline(read, "PING") == [error, b"PONG"]


@pytest.mark.slow(quick_cases=1)
@pytest.mark.parametrize("before", [(), ("SET other 1",), ("MULTI",)])
@pytest.mark.parametrize(("read", "error"), [("GET k", TOO_LARGE), ("GETEX k", EXECUTED)])
def test_the_replies_of_one_tick_share_a_limit(client: Client, before: tuple[str], read: str, error: object) -> None:
    client("SET", "k", VALUE)
    client.ask(*before, *[read] * 40, *(["EXEC"] if "MULTI" in before else []))
    client.world.settle()
    replies = client.replies()
    replies = replies[-1] if "MULTI" in before else replies[len(before) :]
    assert 7 <= replies.count(VALUE) == 40 - replies.count(error) <= 9
    assert client("GET k") == VALUE


def test_one_client_does_not_use_up_the_replies_of_another(world: World, client: Client, other: Client) -> None:
    client("SET", "k", VALUE)
    client.send(b"GET k\r\n" * 40)
    other.send(b"GET k\r\n")
    world.settle()
    assert other.replies() == [VALUE]


def test_replies_from_several_leaders_share_the_limit_of_the_node_that_gathers_them() -> None:
    fleet = fleet_of_four()
    client, keys = fleet[2].connect(), [f"key-{n}" for n in range(8)]
    say(fleet, client, *(f"SETRANGE {key} {MB // 4 - 1} x" for key in keys), "GETEX other")
    say(fleet, client, "CONFIG SET memory-capacity 1")
    replies = say(fleet, client, *(f"GETEX {key}" for key in keys * 8))
    assert 24 <= sum(isinstance(reply, bytes) for reply in replies) == 64 - replies.count(EXECUTED) <= 32
    assert say(fleet, client, "MGET " + " ".join(keys * 5), "PING") == [TOO_LARGE, b"PONG"]


@pytest.mark.slow
def test_dump_is_refused_before_it_copies_the_value(client: Client) -> None:
    client("SET", "k", VALUE * 9)
    with allocating_less_than(MB):
        assert client("DUMP k") == TOO_LARGE


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(3))
def test_metered_writes_behave_like_ordinary_ones(seed: int, monkeypatch: pytest.MonkeyPatch) -> None:
    forms = [
        "SETBIT {} 99 1", "COPY {} {} REPLACE", "RENAME {} {}", "SADD {} 1 2 3", "SPOP {} 9", "SUNIONSTORE {} {} {}",
        "SORT {} STORE {}", "SET {} v", "GET {}", "DEL {}", "SELECT 1;BITOP OR {} {};SELECT 0",
        "MULTI;COPY {} {};TYPE {};EXEC",
    ]  # fmt: skip

    def history() -> list[object]:
        random, world = Random(seed), World()
        clients = [world.connect() for _ in range(6)]
        for _ in range(30):
            for client in clients:
                form = random.choice(forms)
                client.ask(*form.format(*random.choices("abc", k=3)).split(";"))
            world.settle()
        replies = [client.replies() for client in clients]
        world.restart()
        return [*replies, world.connect().pipeline("DUMP a", "DUMP b", "DUMP c")]

    ordinary = history()
    monkeypatch.setattr("redraft.node.replica.memory.write_quota.UNCHECKED_BYTES", -1)
    monkeypatch.setattr(WriteQuota, "_fits", lambda *_: False)
    assert history() == ordinary


def test_popped_data_is_always_delivered(client: Client) -> None:
    client("RPUSH", "k", *[VALUE] * 10)
    assert client("LRANGE k 0 -1") == TOO_LARGE
    client.world.finish()
    assert client("LPOP k 10") == [VALUE] * 10


def test_a_subscriber_whose_patterns_multiply_a_message_is_closed(client: Client, other: Client) -> None:
    other.pipeline(*(f"PSUBSCRIBE {'*' * n}" for n in range(1, 30)))
    client("PUBLISH", "channel", VALUE)
    assert other.session.killed


def test_overwritten_copies_do_not_pile_up_for_lazy_freeing(world: World, client: Client) -> None:
    client("CONFIG SET memory-capacity 1gb")
    client("RPUSH", "list", *range(11_000))
    command, shard = TABLE.by_name[b"copy"], world.node.shards[0].shard
    for _ in range(10):
        shard.executor.write(None, command, [[b"COPY", b"list", b"to", b"REPLACE"]], 0)
    assert len(shard.keyspace.lazy_free) <= 1
