"""Expiry, WATCH and TIME hold on every route, and a call that is executed twice is counted once."""

from __future__ import annotations

import pytest

from oracle.routes import (
    DIRECT_ROUTES,
    LAYOUTS,
    SCRIPT_ROUTES,
    FleetClient,
    cluster,
    lines,
    script,
)
from redraft.commands import tally
from redraft.datatypes.all import TABLE
from redraft.levels import NEWEST
from redraft.sharding.transactions.prediction.key_copies import KeyCopies
from redraft.sharding.transactions.prediction.shadow_keys import UNKNOWN, ShadowKeys


def let_expire(fleet, send, key):
    """Make a key expire by the clocks, but not yet by the log."""
    send(lines(f"SET {key} 1 PX 5"))
    for world in fleet.worlds.values():
        world.connect()("DEBUG SET-ACTIVE-EXPIRE 0")
        world.clock.ns += 10_000_000


@pytest.mark.slow(quick_cases=1)
@pytest.mark.parametrize("layout", LAYOUTS)
def test_no_route_reads_an_expired_key(layout):
    fleet, node = cluster(layout)
    FleetClient(fleet, node).send(lines("RPUSH {a}list 1"))
    for route in DIRECT_ROUTES + SCRIPT_ROUTES:
        send = FleetClient(fleet, node).send
        for call in lines("MGET {a}1", "SORT_RO {a}list GET {a}*"):
            let_expire(fleet, send, "{a}1")
            assert route(send, [call]) == [("*", [None])], (route, call)


@pytest.mark.slow(quick_cases=1)
@pytest.mark.parametrize("layout", LAYOUTS)
def test_a_write_on_any_route_breaks_a_watch(layout):
    fleet, node = cluster(layout)
    watcher = FleetClient(fleet, node)
    for route in DIRECT_ROUTES + SCRIPT_ROUTES:
        for write in "RPUSH a 1", "LTRIM a 0 -1":
            watcher.send(lines("WATCH a"))
            route(FleetClient(fleet, node).send, lines(write, "GET b"))
            assert watcher.send(lines("MULTI", "EXEC"))[1] == ("*", b"-1"), (route, write)


@pytest.mark.slow(quick_cases=2)
@pytest.mark.parametrize("layout", LAYOUTS)
def test_the_scripts_of_a_transaction_share_their_time(layout):
    send, seen = FleetClient(*cluster(layout)).send, []
    for name in "EVAL", "EVAL_RO":
        for between in "PING", "SET a 1", "MGET a b":
            time = f"{name} return(redis.call('TIME')) 0"
            _, (first, _, last) = send(lines("MULTI", time, between, time, "EXEC"))[-1]
            assert first == last, (name, between)
            seen += [first, *send(lines(time, time))] if name == "EVAL" else []
    if "leader" in layout:  # times are unique per node
        assert len({*map(str, seen)}) == len(seen)


@pytest.mark.parametrize("expired", ["a", "b"])
@pytest.mark.parametrize("read", ["MGET a b", "EXISTS a b"])
def test_a_cross_shard_read_that_waits_for_an_expiry_is_counted_once(read, expired):
    fleet, node = cluster("8 shards, leader")
    send = FleetClient(fleet, node).send
    send(lines("MSET a 1 b 1"))
    let_expire(fleet, send, expired)
    send(lines(read))
    assert fleet[node].node.stats.recorder.hits_and_misses() == (1, 1)


def test_the_reads_before_a_script_that_leaves_the_shard_are_counted_once():
    fleet, node = cluster("8 shards, leader")
    send = FleetClient(fleet, node).send
    send(lines("MULTI", "GET a", "EVAL_RO return(redis.call('GET','b')) 1 a", "EXEC"))
    assert fleet[node].node.stats.recorder.hits_and_misses() == (0, 2)
    assert b"cmdstat_get:calls=2," in send(lines("INFO commandstats"))[0]


def test_a_script_keeps_a_bounded_number_of_keymiss_events(monkeypatch):
    monkeypatch.setattr(tally, "MAX_MISSED_KEYS", 3)
    fleet, node = cluster("1 shard, leader")
    listener = FleetClient(fleet, node)
    listener.send(lines("SUBSCRIBE __keyevent@0__:keymiss"))
    script(FleetClient(fleet, node).send, lines("GET a") * 5)
    assert (len(listener.take()), fleet[node].node.stats.recorder.hits_and_misses()) == (3, (0, 5))


@pytest.mark.parametrize("call", lines("SORT_RO a GET w*", "MOVE a 1", "COPY a a DB 1"))
def test_shadow_keys_predict_nothing_for_a_call_that_uses_other_keys(call):
    copies = KeyCopies()
    copies.records[0, b"a"] = b""
    assert ShadowKeys(TABLE, copies, 0, 0, NEWEST).call(0, [*call]) is UNKNOWN
