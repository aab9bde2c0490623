"""Calls that are handed over to the coordinator keep their place among the session's commands and replies."""

from __future__ import annotations

import pytest

from redraft.error_codes import NO_LEADER
from redraft.node.base.wait_limit import MIN_LEADER_WAIT_MS
from support.cross_shard import LAYOUTS, A, B, C, D, key_in, run, sharded_fleet, start
from support.fleet import RAFT_TICK_MS, say
from support.processes import ReplyError

OTHER = key_in(2, "other")
LEAVES = f"EVAL \"return redis.call('append', KEYS[1], redis.call('get', '{OTHER}'))\" 1 {A}"


@pytest.mark.slow
@pytest.mark.parametrize("layout", LAYOUTS)
@pytest.mark.parametrize("order", ["strict", "relaxed"])
@pytest.mark.parametrize(
    ("later", "reply"),
    [
        (f"GET {B}", b"b"),
        (f"APPEND {B} b", 2),
        (f"GET {D}", b"d"),
        (f"MGET {B} {C}", [b"b", b"c"]),
        (f"EVAL \"return redis.call('get', KEYS[1])\" 1 {B}", b"b"),
        (f"BLPOP {key_in(1, 'list')} 0.001", None),
        ("ECHO word", b"word"),
    ],
)
def test_a_script_that_leaves_its_shard_is_answered_first(layout, order, later, reply):
    fleet = sharded_fleet(layout, pipeline_order=order)
    run(fleet, f"MSET {B} b {C} c {D} d {OTHER} other")
    client = start(fleet, LEAVES, later, "PING")
    fleet.pass_time(4 * RAFT_TICK_MS)
    assert client.replies() == [5, reply, b"PONG"]


@pytest.mark.slow
def test_the_write_of_a_deposed_leader_is_answered_before_a_later_failure():
    fleet = sharded_fleet(pipeline_order="relaxed")
    fleet.cut(1)
    start(fleet, f"SET {key_in(0, 'first')} 1")  # stays in flight, so that the next write is not proposed
    fleet.tick_all()
    client = start(fleet, "PING")  # shows the router that the session has no script
    client.ask(f"INCR {A}")
    client.ask(f"GET {B}")
    fleet.pass_time(MIN_LEADER_WAIT_MS + RAFT_TICK_MS)
    fleet.heal()
    fleet.pass_time(MIN_LEADER_WAIT_MS)
    assert client.replies() == [b"PONG", 1, ReplyError(NO_LEADER)]


@pytest.mark.slow(quick_cases=2)
@pytest.mark.parametrize("layout", LAYOUTS)
@pytest.mark.parametrize("is_one_chunk", [True, False])
@pytest.mark.parametrize("key", [C, D])
@pytest.mark.parametrize("form", ["{} 1 {}", "{} 0 {}", "MULTI|{} 1 {}|EXEC", "REDRAFT ONCE name {} 1 {}"])
def test_relaxed_order_holds_for_the_undeclared_keys_of_a_script(layout, is_one_chunk, key, form):
    fleet = sharded_fleet(layout, pipeline_order="relaxed")
    script = form.format(f"EVAL \"return redis.call('append', '{key}', 2)\"", A)
    lines = [f"APPEND {key} 1", *script.split("|"), f"APPEND {key} 3", f"GET {key}"]
    client = fleet[1].connect()
    for chunk in ["\r\n".join(lines)] if is_one_chunk else lines:
        client.send(f"{chunk}\r\n".encode())
    fleet.settle()
    assert client.replies()[-2:] == [3, b"123"]


def test_a_relaxed_pipeline_of_scripts_is_one_transaction_and_later_ones_need_none():
    fleet = sharded_fleet("one node", pipeline_order="relaxed")
    client, statistics = fleet[1].connect(), fleet[1].node.transactions.statistics
    scripts = [f"EVAL return(redis.call('incr',KEYS[1])) 1 {key}" for key in (A, B, C, D)]
    assert (say(fleet, client, *scripts), statistics.commits) == ([1] * 4, 1)
    later = [*[f"INCR {key}" for key in (A, B, C, D)], "SCRIPT EXISTS 00"]
    assert (say(fleet, client, *later), statistics.commits) == ([2, 2, 2, 2, [0]], 1)


@pytest.mark.slow(quick_cases=1)
@pytest.mark.parametrize(
    ("order", "before", "change"),
    [
        ("strict", "PING", "CONFIG SET pipeline-order relaxed"),
        ("relaxed", "CONFIG SET pipeline-order strict", "CONFIG SET pipeline-order relaxed"),
        ("relaxed", "CLIENT REDIRECT moved", "CLIENT REDIRECT proxy"),
    ],
)
def test_a_script_keeps_its_place_behind_a_change_of_mode(order, before, change):
    fleet = sharded_fleet(pipeline_order=order)
    client = fleet[1].connect()
    say(fleet, client, before)
    script = f"EVAL return(redis.call('append','{C}',1)) 1 {A}"
    assert say(fleet, client, change, script, f"APPEND {C} 2", f"GET {C}") == [b"OK", 1, 2, b"12"]
