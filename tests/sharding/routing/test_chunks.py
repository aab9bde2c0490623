"""Chunks are routed whole where possible, with the replies and statistics of a single shard."""

from __future__ import annotations

import re
from random import Random

import pytest

from redraft.sharding.routing.cross_shard import MAX_PIPELINE_NS
from support.cross_shard import LAYOUTS, A, B, C, D, key_in, sharded_fleet
from support.fleet import say
from support.processes import ReplyError
from support.world import World

KEYS = [A, B, C, D]


@pytest.fixture(params=LAYOUTS)
def fleet(request):
    return sharded_fleet(request.param)


@pytest.mark.slow(quick_cases=1)
def test_random_chunks_get_the_replies_of_a_single_shard(fleet):
    random, client, reference = Random(1), fleet[1].connect(), World().connect()
    forms = [
        "GET {}",
        "INCR {}",
        "SET {} 1 EX 99",
        "RPUSH {} x",
        "LPOP {}",
        "STRLEN {}",
        "MGET {} {}",
        "DEL {} {}",
        "GET",
    ]
    for _ in range(40):
        keys, used = random.sample(KEYS, random.randint(1, 4)), forms[: random.choice([6, 9])]
        lines = [random.choice(used).format(*random.choices(keys, k=2)) for _ in range(random.randint(1, 8))]
        if random.random() < 0.3:
            lines = ["MULTI", *lines, "EXEC"]
        assert say(fleet, client, *lines) == reference.pipeline(*lines), lines


def test_a_chunk_in_one_shard_needs_no_coordinator(fleet):
    other = key_in(1, "other")
    lines = ["MULTI", f"INCR {B}", "EXEC", f"EVAL return(7) 1 {other}", f"MGET {B} {other}"]
    assert say(fleet, fleet[1].connect(), *lines)[2:] == [[1], 7, [b"1", None]]
    assert fleet[1].node.transactions.statistics.batches == 0


def test_a_transaction_in_one_chunk_checks_watches_in_another_shard(fleet):
    client = fleet[1].connect()
    say(fleet, client, f"WATCH {A}")
    say(fleet, fleet[1].connect(), f"SET {A} 1")
    assert say(fleet, client, "MULTI", f"INCR {B}", "EXEC")[-1] is None


@pytest.mark.parametrize(("count", "size"), [(48, 16_000), (8, 100_000)])
def test_a_pipeline_of_large_values_is_one_commit(fleet, count, size):
    lines = [f"SET {KEYS[number % 4]} {'v' * (size + number)}" for number in range(count)]
    replies = say(fleet, fleet[1].connect(), *lines, f"STRLEN {D}")
    assert replies == [b"OK"] * count + [size + count - 1]
    assert fleet[1].node.transactions.statistics.commits == 1


@pytest.mark.parametrize("names", [["INCR"], ["INCR", "DECR"]], ids=["one command", "mixed"])
def test_a_pipeline_of_slow_calls_commits_several_time_slices_at_once(fleet, names):
    for name in names:
        statistics = fleet[1].node.table.find(name.encode()).statistics
        statistics.calls, statistics.nanoseconds = 10**9, 10**9 * MAX_PIPELINE_NS * 10 // 499  # 50 calls fill a commit
    lines = [f"{names[number % len(names)]} {KEYS[number % 4]}" for number in range(100)]
    assert say(fleet, fleet[1].connect(), *lines) == World().connect().pipeline(*lines)
    assert fleet[1].node.transactions.statistics.commits == 2


def test_a_protocol_error_follows_the_replies_to_input_that_was_read_ahead():
    fleet = sharded_fleet("one node")
    client = fleet[1].connect()
    client.send(b"".join(b"SET %b %b\r\n" % (key.encode(), b"v" * 1000) for key in KEYS * 10) + b"*1\r\n$x\r\n")
    fleet.settle()
    assert client.replies() == [b"OK"] * 40 + [ReplyError("ERR Protocol error: invalid bulk length")]


@pytest.mark.slow
def test_merged_reads_are_answered_and_counted_by_client():
    fleet = sharded_fleet("one node")
    first, second, third = (fleet[1].connect() for _ in range(3))
    say(fleet, third, "SELECT 1", f"SET {A} other")
    say(fleet, first, f"MSET {A} a {B} b", f"RPUSH {C} x", "CONFIG RESETSTAT")
    first.ask(f"MGET {A} {B} {A}", f"MGET {C} {B}")
    second.ask(f"MGET {D} {A}")
    third.ask(f"MGET {A} {B}")
    fleet.settle()
    assert first.replies() == [[b"a", b"b", b"a"], [None, b"b"]]
    assert (second.replies(), third.replies()) == ([[None, b"a"]], [[b"other", None]])
    text = say(fleet, first, "INFO everything")[0].decode()
    assert re.findall(r"(?:keyspace_hits:|keyspace_misses:|cmdstat_mget:calls=)(\d+)", text) == ["7", "2", "4"]


def test_a_merged_read_does_not_return_an_expired_key():
    fleet = sharded_fleet("one node")
    client = fleet[1].connect()
    say(fleet, client, "DEBUG SET-ACTIVE-EXPIRE 0", f"SET {A} a", f"SET {B} b PX 5")
    fleet[1].clock.ns += 10_000_000
    assert say(fleet, client, f"MGET {A} {B}") == [[b"a", None]]
