"""A shard that a merge has emptied is invisible and unneeded until a split reuses it."""

from __future__ import annotations

import hiredis
import pytest

from redraft.cluster.plan import plan
from redraft.features.monitoring.metrics import scrape
from redraft.features.monitoring.readiness import why_not_ready
from redraft.keyspace.library import sha1
from redraft.sharding.migration import retirement
from support.cross_shard import A, B, C, D, sharded_fleet
from support.fleet import RAFT_TICK_MS, Fleet, say
from support.shards import OneShardWorld, finish_moves, know_each_other, run_with_jobs


def reshard(fleet, *commands):
    for command in commands:
        assert isinstance(say(fleet, fleet[1].connect(), f"REDRAFT {command}")[0], list)
    finish_moves(fleet)


def call(fleet, client, *words):
    client.send(hiredis.pack_command(words))
    fleet.settle()
    (reply,) = client.replies()
    return reply


def library(name, result):
    return f"#!lua name={name}\nredis.register_function('{name}', function() return {result} end)"


def ids(rows):
    return [row[1] for row in rows]


def split_fleet(size=3, **settings):
    fleet = Fleet(size, world=OneShardWorld, **settings)
    if size > 1:
        fleet.elect()
    know_each_other(fleet)
    assert say(fleet, fleet[1].connect(), f"SET {A} a", f"SET {D} d") == [b"OK"] * 2
    reshard(fleet, "SPLIT 1")
    return fleet


@pytest.mark.slow(quick_cases=1)
@pytest.mark.parametrize(("kept", "retired"), [(1, 2), (2, 1)])
def test_a_merge_undoes_a_split(kept, retired):
    fleet = split_fleet()
    reshard(fleet, f"MERGE {kept} {retired}")
    for world in fleet.worlds.values():
        client = world.connect()
        shards, everything, table, moves, topology, info = say(
            fleet, client, "REDRAFT SHARDS", "REDRAFT SHARDS ALL", "REDRAFT TABLE", "REDRAFT MOVES", "CLUSTER SHARDS",
            "INFO server cluster shards raft",
        )  # fmt: skip
        assert ids(shards) == ids(table[table.index(b"shards") + 1]) == [kept]
        assert ids(everything) == ids(moves) == [1, 2]
        assert ids(topology) == [[0, 16383]]
        assert {b"redis_mode:standalone", b"cluster_enabled:0", b"shards:1", b"raft_shards_held:1"} <= {*info.split()}
        assert b"shard%d:" % retired not in info
        assert [labels for labels, _ in [*scrape(world.node)][-1][1]] == [(str(kept),)]
        assert call(fleet, client, "EVAL", "return #redis.call('keys', '*')", "0") == 2
        assert say(fleet, client, "SWAPDB 0 1", "DBSIZE", "SWAPDB 0 1", "DBSIZE") == [b"OK", 0, b"OK", 2]
        assert not world.node.transactions.statistics.commits
    target = fleet[1].node.default_shard.shard.raft.leader_id % 3 + 1
    assert say(fleet, fleet[target].connect(), "CLUSTER FAILOVER") == [b"OK"]
    fleet.pass_time(2 * RAFT_TICK_MS)
    assert fleet[target].node.shards[kept - 1].is_ready_leader
    assert str(call(fleet, client, "REDRAFT", "SHARDS", "SOME")).startswith("ERR usage")


@pytest.mark.slow
@pytest.mark.parametrize("merges", [("2 1", "3 4"), ("2 1", "2 4", "2 3")])
def test_clients_do_not_notice_an_outage_of_retired_shards(merges):
    fleet = sharded_fleet("remote", auto_rebalance=False)
    watcher = fleet[3].connect()
    assert say(fleet, watcher, f"WATCH {A}") == [b"OK"]
    reshard(fleet, *(f"MERGE {each}" for each in merges))
    assert plan(fleet[1].node.config.metadata) == []
    fleet.kill(1)
    assert say(fleet, watcher, "MULTI", f"SET {A} x", "EXEC") == [b"OK", b"QUEUED", None]
    for node in (2, 3):
        client = fleet[node].connect()
        for line, expected in [
            ("UNWATCH", b"OK"), (f"MSET {A} 1 {B} 2 {C} 3 {D} 4", b"OK"), ("DBSIZE", 4), ("WAIT 0 0", 0),
            ("EVAL return(7) 0", 7), ("FUNCTION LIST", []), ("SCRIPT EXISTS none", [0]), ("SCRIPT FLUSH", b"OK"),
            ("MULTI", b"OK"), ("DBSIZE", b"QUEUED"), ("EXEC", [4]), ("FLUSHALL", b"OK"), ("KEYS *", []),
            ("RANDOMKEY", None), ("PUBLISH channel message", 0), ("REDRAFT BALANCE-LEADERS", b"OK"),
        ]:  # fmt: skip
            assert say(fleet, client, line) == [expected], line
        for line in ("SCAN 0", "CLUSTER SLOTS", "REDRAFT MEMBERS", "REDRAFT MOVES", "TIME"):
            assert isinstance(call(fleet, client, *line.split()), list), line
        assert b"cluster_state:ok" in call(fleet, client, "CLUSTER", "INFO")
        assert why_not_ready(fleet[node].node) == ""


@pytest.mark.parametrize(("kept", "retired"), [(1, 2), (2, 1)])
def test_a_reused_shard_has_no_stale_functions_or_scripts(kept, retired):
    fleet = split_fleet(1)
    client = fleet[1].connect()
    reshard(fleet, f"MERGE {kept} {retired}")
    stale = fleet[1].node.shards[retired - 1].shard.keyspace.library  # as left by a merge in an older version
    stale.add_script(b"return 1")
    for name in ("deleted", "replaced"):
        stale.add_functions(name, library(name, 1).encode())
    assert call(fleet, client, "FUNCTION", "LOAD", library("replaced", 2)) == b"replaced"
    reshard(fleet, f"SPLIT {kept}")
    assert ids(call(fleet, client, "REDRAFT", "SHARDS")) == [1, 2]
    assert say(fleet, client, f"MGET {A} {D}") == [[b"a", b"d"]]
    for key in (A, D):
        assert call(fleet, client, "FCALL", "replaced", "1", key) == 2
        assert "not found" in str(call(fleet, client, "FCALL", "deleted", "1", key))
        assert "NOSCRIPT" in str(call(fleet, client, "EVALSHA", sha1(b"return 1"), "1", key))


@pytest.mark.slow
def test_a_node_that_held_only_a_retired_shard_forgets_flushed_scripts():
    fleet = sharded_fleet("remote", auto_rebalance=False)
    client = fleet[2].connect()
    assert call(fleet, client, "EVAL", "return 1", "1", B) == 1
    reshard(fleet, "MERGE 1 2")
    assert say(fleet, fleet[1].connect(), "SCRIPT FLUSH") == [b"OK"]
    assert "NOSCRIPT" in str(call(fleet, client, "EVALSHA", sha1(b"return 1"), "1", B))
    reshard(fleet, "SPLIT 1")
    assert "NOSCRIPT" in str(call(fleet, client, "EVALSHA", sha1(b"return 1"), "1", B))


def test_a_retired_shard_discards_its_log_after_a_grace_period_but_keeps_its_ledger():
    fleet = split_fleet(1)
    world = fleet[1]
    assert say(fleet, world.connect(), f"MSET {A} 1 {D} 2") == [b"OK"]
    reshard(fleet, "MERGE 1 2")
    run_with_jobs(fleet, 2 * retirement.CHECK_INTERVAL_MS)
    shard = world.node.shards[1].shard
    ledger = shard.keyspace.ledger
    assert (shard.flushed > 0, shard.raft.first_index) == (True, 1)
    fleet.pass_time(retirement.LOG_GRACE_MS)
    assert shard.raft.first_index >= shard.applied.index - 1
    fleet.start(1)
    assert (world.node.retired, world.node.shards[1].shard.keyspace.ledger) == ({1}, ledger)
    reshard(fleet, "SPLIT 1")
    assert say(fleet, world.connect(), f"MGET {A} {D}") == [[b"1", b"2"]]
