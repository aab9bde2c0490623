"""The replies to calls that are handed over to the coordinator precede those of the session's later commands."""

from __future__ import annotations

import pytest

from redraft.error_codes import NO_LEADER
from redraft.node.forwarding.forwarder import HOLD_MS
from support.cross_shard import LAYOUTS, A, B, C, D, key_in, run, sharded_fleet, start
from support.fleet import RAFT_TICK_MS
from support.processes import ReplyError

OTHER = key_in(2, "other")
LEAVES = f"EVAL \"return redis.call('append', KEYS[1], redis.call('get', '{OTHER}'))\" 1 {A}"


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


def test_the_write_of_a_deposed_leader_is_answered_before_a_later_failure():
    fleet = sharded_fleet(pipeline_order="relaxed")
    fleet.cut(1)
    start(fleet, f"SET {key_in(0, 'first')} 1")  # stays in flight, so that the script is not proposed
    fleet.tick_all()
    client = start(fleet, f"EVAL \"return redis.call('incr', KEYS[1])\" 1 {A}", f"GET {B}")
    fleet.pass_time(HOLD_MS + RAFT_TICK_MS)
    fleet.heal()
    fleet.pass_time(HOLD_MS)
    assert client.replies() == [1, ReplyError(NO_LEADER)]
