"""The effects of all writes reproduce the data at a standby, at any later time and with any number of shards."""

from __future__ import annotations

from collections.abc import Iterator
from random import Random
from unittest import mock

import pytest

from redraft.assembly.commands import TABLE
from redraft.commands.command import Kind
from redraft.commands.replication import DIVERGED, INSTALL, OUTDATED, apply_call
from redraft.keyspace import bulk, idempotency
from redraft.keyspace.cache import paging
from redraft.keyspace.replication import INITIAL, Needs, Position, Receipts, Role
from redraft.node.base.coroutines import Task
from redraft.resp.parser import unpack_calls
from redraft.shard import cold_keys
from redraft.shard.interceptors import pack_calls
from redraft.sharding.transactions.participant.outcomes import Outcomes
from redraft.slots import key_slot
from redraft.values.btree.paged import Paged
from redraft.values.list import List
from support.cross_shard import A, B, key_in, run, sharded_fleet, start
from support.effects import (
    LIBRARY,
    STRATEGIES,
    apply,
    contents_of,
    drain,
    finish,
    random_writes,
    record,
    scenarios,
    state_of,
)
from support.fleet import Fleet
from support.shards import FourShardWorld, finish_moves, know_each_other
from support.tries import tries
from support.world import World


def standby(kind: type[World] = FourShardWorld, **settings: object) -> World:
    world = kind(**settings)  # type: ignore[arg-type]
    assert not apply(world, role=Role.STANDBY)
    return world


def save_and_restart(world: World) -> None:
    (client := world.connect()).ask("SAVE")
    world.finish()
    assert client.replies() == [b"OK"]
    world.restart()


def follow(source: World, steps: Iterator[object]) -> None:
    """Through a standby with one shard, to one with four. Their clocks are past all short TTLs."""
    middle, last = standby(World), standby()
    recorded, cascaded = record(source), record(middle)
    for each in (middle, last):
        each.advance(30_000)
    for step in steps:
        assert not any(each.needs & Needs.FULL_COPY for each in recorded)
        assert not apply(middle, drain(recorded)), step
        assert state_of(middle) == (expected := state_of(source)), step
        assert not apply(last, drain(cascaded)), step
        assert state_of(last) == expected, step


def lines_of(data: bytes) -> list[str]:
    return [b" ".join(argv).decode() for argv in unpack_calls(data) if argv[0] != b"SELECT"]


def test_every_logged_command_has_a_rule():
    commands = [each for top in TABLE for each in (top, *top.subcommands.values()) if not top.name.startswith("temp.")]
    writes = [each for each in commands if each.kind is Kind.DATA_WRITE]
    logged = {each.name for each in writes if not (each.is_speculative or each.is_coordinated)}
    assert logged == {each.name for each in commands if each.effect is not None}


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(tries(1)))
@pytest.mark.parametrize("family", STRATEGIES)
def test_random_writes_reach_a_standby(family, seed):
    source = World(notify_keyspace_events="KEA" if seed % 2 else "", stream_node_max_entries=3)
    source.connect()("PSUBSCRIBE *")
    follow(source, random_writes(source, family, seed, 8))


@pytest.mark.slow
def test_the_effects_of_a_leader_and_a_follower_agree_whether_or_not_they_reuse_the_log():
    fleet, random = Fleet(), Random(1)
    fleet.elect()
    know_each_other(fleet)
    copies = [(record(fleet[node], fleet), standby()) for node in (1, 2)]
    usual = ["SET a 1", "SET b 2", "INCR a", "RPUSH l 1", "MSET a 3 b 4", "ZINCRBY z 1 m", "GET a", "DEL a b"]
    rare = [
        "INCR l",
        "del a b",
        "SELECT 1",
        "SET a 1 PX 9",
        "MULTI;INCR b;EXEC",
        "EVAL redis.call('INCR','a') 0",
        "SADD s 1",
    ]
    for step in range(50):
        for _ in range(random.randint(1, 2)):
            lines = [
                line
                for each in random.choices(usual * 4 + rare, k=2)
                for line in each.split(";") * random.randint(1, 3)
            ]
            start(fleet, *lines, node=random.randint(1, 3))
        fleet.pass_time(0 if step % 10 else 100)
        fleet.settle()
        for recorded, world in copies:
            assert not apply(world, drain(recorded))
            assert state_of(world) == state_of(fleet[1])


@pytest.mark.slow
def test_every_command_of_redis_reaches_a_standby():
    follow(source := World(), scenarios(source))


def test_documents_indexes_receipts_and_evictions_reach_a_standby():
    lines = """JSON.SET a $ {"n":2,"s":"x","t":true,"l":[1]}; JSON.MSET b $ {"x":1} a $.m 3 b $.y 2 a $.no.no 1
        JSON.MERGE a $ {"m":null}; JSON.NUMINCRBY a n 0.1; JSON.NUMMULTBY a n 3; JSON.NUMPOWBY a n 2; JSON.TOGGLE a t
        JSON.STRAPPEND a s "y"; JSON.ARRAPPEND a l 2 3; JSON.ARRINSERT a l 0 7; JSON.ARRPOP a l; JSON.ARRTRIM a l 1 1
        JSON.CLEAR a n; JSON.FORGET b x; COPY b c; JSON.DEL b y; JSON.DEL c y IMPORTED; RENAME a b
        FT.CREATE i PREFIX 1 h SCHEMA f TAG; HSET h1 f 1; HSET h2 f 1; FT.ALIASADD other i
        FT.DROPINDEX i DD; FT.CREATE j SCHEMA f TAG
        MULTI; FT.CREATE k SCHEMA f TAG; FLUSHALL; FT.CREATE l SCHEMA f TAG; HSET h f 1; EXEC
        HPEXPIREAT h 1970324836974593 IMPORTED FIELDS 1 f; REDRAFT ONCE name INCR a
        MOVE a 1; SWAPDB 0 1; INCR a; RENAME a b; INCR b; RENAME b {b}2; RENAME {b}2 c
        CONFIG SET maxmemory-policy allkeys-random maxmemory 1"""
    source = World()

    def steps() -> Iterator[str]:
        client = source.connect()
        for line in lines.splitlines():
            assert not [reply for reply in map(client, line.strip().split("; ")) if isinstance(reply, Exception)]
            source.advance(20)
            yield line
        assert client("DBSIZE") == 0

    follow(source, steps())


@pytest.mark.parametrize(
    ("line", "expected", "needs"),
    [
        ("SADD s m", [], 0),
        ("INCR s", [], 0),
        ("SCRIPT LOAD return", [], 0),
        ("SPOP s", ["SREM s m"], 0),
        ("SET a 1 NX GET EX 1", ["SET a 1 PXAT 1700000001005"], 0),
        ("APPEND old x", ["DEL old", "APPEND old x"], 0),
        ("HINCRBYFLOAT h g 0.5", ["HDEL h f", "HSET h g 1.5"], 0),
        ("HEXPIRE h 1 FIELDS 1 g", ["HDEL h f", "HPEXPIREAT h 1700000001005 FIELDS 1 g"], Needs.FIELD_TTLS),
        ("JSON.MSET j $ 1", ["JSON.SET j $ 1"], Needs.JSON),
        ("EVAL redis.call('INCR','old') 0", ["DEL old", "INCR old"], 0),
        ("SWAPDB 3 4", ["SWAPDB 3 4"], 0),
    ],
)
def test_effects_depend_on_neither_time_nor_chance(line, expected, needs):
    client = (world := World(active_expire="no")).connect()
    client.pipeline("SADD s m", "SET old 1 PX 1", "HSET h f 1 g 1", "HPEXPIRE h 1 FIELDS 1 f")
    recorded = record(world)
    world.advance(5)
    client(line)
    assert sum(each.needs for each in recorded) == needs
    assert lines_of(drain(recorded)) == expected


@pytest.mark.parametrize("effect", ["LPUSH a 1", "RENAME b a", "NEWER a", "SET a", "REDRAFT INSTALL"])
def test_a_failed_effect_is_reported_and_remembered(effect):
    assert apply(world := standby(), "SET a 1", effect).startswith(DIVERGED)
    assert finish(world, world.node.standby.register.read()).state.needs_copy


def test_outdated_or_incomplete_effects_change_nothing():
    world, effects = standby(), pack_calls([[b"SET", b"a", b"1"]])
    assert finish(world, world.node.standby.register.write(INITIAL, effects)).text == OUTDATED
    assert all("RESP" in apply(world, effects + effects[:end]) for end in range(1, len(effects)))
    assert not contents_of(world)


def test_effects_reach_subscribers_caches_readers_indexes_and_the_change_feed():
    world = World(notify_keyspace_events="EA")
    client, subscriber, reader, cache = (world.connect() for _ in range(4))
    client("FT.CREATE i SCHEMA f TAG")
    subscriber("SUBSCRIBE __keyevent@0__:hset")
    cache.pipeline("HELLO 3", "CLIENT TRACKING ON", "HGETALL h")
    reader.pipeline("XREAD BLOCK 0 STREAMS s $")
    assert not apply(world, role=Role.STANDBY)
    assert not apply(world, "HSET h f x", "XADD s 1-1 a b")
    assert subscriber.replies()[0][-1] == b"h"
    assert cache.replies() == [[b"invalidate", [b"h"]]]
    assert reader.replies() == [[[b"s", [[b"1-1", [b"a", b"b"]]]]]]
    assert client("FT.SEARCH i @f:{x} NOCONTENT") == [1, b"h"]
    assert "[0, b'REDRAFT', b'APPLY', b'2', b'STANDBY'], [0, b'HSET', b'h'" in str(client("REDRAFT CHANGES 1 FROM -"))


def test_the_cold_values_of_effects_are_predicted_and_read():
    world = standby(World)
    apply(world, "SELECT 2", f"SET a {'x' * 5000}")
    world.connect().ask("BGSAVE")
    world.finish()
    world.node.shards[0].shard.reload(world.image.load(cache_bytes=0)[0])
    call = apply_call(0, INITIAL, effects := pack_calls([[b"SELECT", b"2"], [b"APPEND", b"a", b"y"]]))
    assert len(next(cold_keys.of_calls(world.node.shards[0].shard.keyspace, world.node.table, [call], 0))) == 1
    assert not apply(world, effects)
    assert world.connect().pipeline("SELECT 2", "STRLEN a")[1] == 5001


def test_a_staged_copy_is_hidden_until_it_replaces_everything():
    world = World(notify_keyspace_events="KEA")
    client, subscriber = world.connect(), world.connect()
    client.pipeline("REDRAFT ONCE name SET old 1", "FT.CREATE i SCHEMA f TAG")
    client("FUNCTION", "LOAD", LIBRARY.format("f"))
    subscriber.pipeline("HELLO 3", "PSUBSCRIBE *", "CLIENT TRACKING ON BCAST")
    recorded, before, info = record(world), state_of(world), client("INFO keyspace")
    first, *rest = [each.records[0] for _, each in bulk.portions(b"0", b"l", List([b"1", b"2", b"3"]), None, 1, 999)]
    portions = pack_calls(
        [[b"REDRAFT", b"STORE", b"l", first, b"0"], *[[b"REDRAFT", b"EXTEND", b"l", each] for each in rest]]
    )
    for _ in range(2):
        apply(world, staging=0)
        assert state_of(world) == before
        apply(world, role=Role.STANDBY, staging=16)
        assert not apply(world, portions, "SELECT 15", "MSET a 1", "REDRAFT RECEIPT r 9000000000000 x")
    assert (client("INFO keyspace"), subscriber.replies(), recorded) == (info, [], [])
    assert not apply(world, INSTALL, "RPUSH l 4", receipts=Receipts.DROPPING_OLD)
    finish(world, world.node.standby.register.read())
    assert recorded[0].needs & Needs.FULL_COPY
    assert client.pipeline("LLEN l", "FT._LIST", "FUNCTION LIST") == [4, [], []]
    world.restart()
    assert contents_of(world).keys() == {(b"0", b"l"), (b"15", b"a"), (b"-", b"r")}


@pytest.mark.slow
@pytest.mark.parametrize("staging", [0, 16])
def test_a_migration_keeps_expired_and_staged_data(staging):
    fleet, keys = sharded_fleet(), [f"k{number}" for number in range(20)]
    apply(fleet, role=Role.STANDBY, staging=staging)
    for key in keys:
        lines = f"HSET {key} f 1", f"HPEXPIREAT {key} 9000 FIELDS 1 f", f"PEXPIREAT {key} 9000"
        assert not apply(fleet, *lines, f"REDRAFT RECEIPT {key} 9000000000000 x")
    for line in ("REDRAFT SPLIT 1", "REDRAFT MERGE 2 3"):
        assert not isinstance(run(fleet, line)[0], Exception)
        finish_moves(fleet)
    assert not (staging and apply(fleet, INSTALL, receipts=Receipts.DROPPING_OLD))
    finish(fleet, fleet[1].node.standby.register.read())
    assert not apply(fleet, *[line for key in keys for line in (f"PERSIST {key}", f"HPERSIST {key} FIELDS 1 f")])
    assert run(fleet, *[f"HGET {key} f" for key in keys]) == [b"1"] * len(keys)
    assert len(contents_of(fleet[2])) == 2 * len(keys)


@pytest.mark.parametrize("lacks", ["memory", "disk"])
def test_a_full_standby_stops_without_evicting_and_can_be_promoted(lacks):
    client = (world := standby(maxmemory_policy="allkeys-lru")).connect()
    apply(world, "MSET a 1 b 2")
    if lacks == "memory":
        client("CONFIG SET maxmemory 1 maxmemory-policy noeviction")
    else:
        world.node.shards[1].shard.admit_entry = lambda _: False
    world.advance(500)
    assert lacks in apply(world, "SET c 3")
    assert client("DBSIZE") == 2
    assert not apply(world, role=Role.PRIMARY)
    world.advance(500)
    assert client("DBSIZE") == 2


def test_a_standby_with_an_eviction_policy_exceeds_maxmemory_and_evicts_only_once_promoted():
    client = (world := standby(maxmemory_policy="allkeys-lru")).connect()
    apply(world, "MSET a 1 b 2")
    client("CONFIG SET maxmemory 1")
    world.advance(500)
    assert not apply(world, "SET c 3")
    world.advance(500)
    assert client("DBSIZE") == 3
    assert not apply(world, role=Role.PRIMARY)
    world.advance(500)
    assert client("DBSIZE") == 0


def test_receipts_are_replaced_in_bounded_steps_that_a_promotion_finishes_after_a_restart(monkeypatch):
    monkeypatch.setattr("redraft.commands.replication.RECEIPTS_PER_STEP", 3)
    world = standby(World)
    apply(world, *[f"REDRAFT RECEIPT {each} 9000000000000 old" for each in range(10)], staging=16)
    apply(world, *[f"REDRAFT RECEIPT {each} 9000000000000 new" for each in range(5, 20)])
    assert not apply(world, INSTALL, receipts=Receipts.DROPPING_OLD)
    apply(world)
    assert len(world.node.shards[0].shard.keyspace.idempotency_records) == 7
    world.restart()
    finish(world, world.node.standby.requests.promote())
    found = {key: content.data for key, (content, _) in contents_of(world).items()}
    assert found == {(b"-", b"%d" % each): b"new" for each in range(5, 20)}


@pytest.mark.parametrize("is_cold", [False, True])
def test_a_receipt_that_was_paged_while_it_was_staged_answers_a_retry(is_cold):
    world, reply = standby(World, paged_value_size=1000, page_size=128), b"x" * 5000
    key, encoded = idempotency.record_key(key_slot(b"a"), b"name"), b"$5000\r\n%b\r\n" % reply
    apply(world, staging=16)
    assert not apply(
        world, pack_calls([[b"REDRAFT", b"RECEIPT", key, b"9000000000000", idempotency.pack(encoded, encoded)]])
    )
    staged = world.node.shards[0].shard.keyspace.database(32)
    staged.footprint.resized[key] = None
    paging.convert_resized(staged)
    assert isinstance(staged.stored(key), Paged)
    if is_cold:
        save_and_restart(world)
    assert not apply(world, INSTALL, receipts=Receipts.DROPPING_OLD)
    finish(world, world.node.standby.requests.promote())
    assert world.connect()("REDRAFT ONCE name SET a 1 GET") == reply
    save_and_restart(world)
    assert world.connect().pipeline("REDRAFT ONCE name SET a 1 GET", "EXISTS a") == [reply, 0]


@pytest.mark.parametrize("effect", ["DEL a b", "LPOP l", "PEXPIREAT a 1", "FLUSHALL"])
def test_a_full_standby_applies_deletions(effect):
    apply(world := standby(), "MSET a 1 b 2", "RPUSH l 1")
    world.connect()("CONFIG SET maxmemory 1")
    assert apply(world, effect, "SET c 1").startswith("OOM")
    assert not apply(world, "SELECT 0", effect)
    for each in world.node.shards:
        each.shard.admit_entry = lambda _: False
    assert "disk" in apply(world, effect)


def test_a_standby_whose_clock_is_behind_keeps_the_times_of_deliveries() -> None:
    source, copy = World(), standby(World)
    recorded, client = record(source), source.connect()
    source.advance(5000)
    for line in ("XADD s 1 f v", "XGROUP CREATE s g 0", "XREADGROUP GROUP g c STREAMS s >"):
        client(*line.split())
    assert not apply(copy, drain(recorded))
    assert state_of(copy) == state_of(source)
    assert copy.connect()("XPENDING", "s", "g", "-", "+", "1") == [[b"1-0", b"c", 0, 1]]


@pytest.mark.slow
@pytest.mark.parametrize(("effect", "waits"), [(f"SET {B} 2", False), (f"MOVE {B} 1", True), ("SWAPDB 0 1", True)])
def test_a_batch_in_doubt_delays_only_reads_of_what_it_may_change(effect, waits):
    fleet, other = sharded_fleet(), key_in(0, "other")
    assert not apply(fleet, f"MSET {A} 1 {other} 1", role=Role.STANDBY)
    service, effects = fleet[1].node.standby, pack_calls([each.encode().split() for each in (f"SET {A} 2", effect)])
    with mock.patch.object(Outcomes, "_log"):
        Task(fleet[1].node, service.register.write(service.status.state, effects))
        fleet.pass_time(100)
        assert all(each.shard.keyspace.ledger.prepared for each in fleet[1].node.shards)
        assert run(fleet, f"GET {A}") == []
        assert run(fleet, f"GET {key_in(1, 'other')}") == ([] if waits else [None])
        assert run(fleet, f"GET {key_in(3)}") == ([] if effect.startswith("SWAP") else [None])
        assert run(fleet, f"GET {other}") == ([] if effect.startswith("SWAP") else [b"1"])


def test_a_batch_that_fails_in_one_shard_does_not_count_as_complete():
    world, before = standby(), Position("west", {}, 1000)
    assert not apply(world, f"SET {A} 1", position=before)
    assert apply(world, f"LPUSH {A} 1", f"SET {B} 1", position=Position("west", {}, 2000)).startswith(DIVERGED)
    assert finish(world, world.node.standby.requests.promote()) == before.complete_ms


def test_a_late_repair_of_the_state_does_not_undo_a_promotion():
    world = standby()
    service, seen = world.node.standby, world.node.standby.status.state
    assert not apply(world, needs_copy=True)
    finish(world, service.requests.promote())
    finish(world, service.register._unify(seen, [None]))
    assert finish(world, service.register.read()).state.role is Role.PRIMARY


def test_a_first_copy_that_only_some_shards_have_is_complete_up_to_no_time():
    world = standby()
    assert not apply(world, f"SET {A} 1")
    assert apply(world, f"LPUSH {A} 1", position=Position("west", {}, 2000)).startswith(DIVERGED)
    assert finish(world, world.node.standby.requests.promote()) == 0
