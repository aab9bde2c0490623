"""Hash fields expire by the same rules as keys: by the replicated clock, and only through the log."""

from __future__ import annotations

import pytest
from features.pubsub.test_notifications import heard
from node.loop.test_quiescence import ALL_REST, KEYS, impatient, lead, resting
from node.replica.access.test_prefetch import finish, slow_disks, three_nodes, unload_all
from node.replica.flush.test_replica_repair import corrupt, losses

from redraft.keyspace.database import Database
from redraft.node.replica.access.expiry import INTERVAL_MS, MAX_KEYS
from support.caching import invalidated, start_fleet, tracking_client, write
from support.cross_shard import LAYOUTS, A, B, C, sharded_fleet
from support.fleet import Fleet, say
from support.shards import FourShardWorld, know_each_other
from support.world import Client, World

HASHES = ("HSET part kept 1", "HSETEX part PX 50 FIELDS 1 f 2", "HSETEX whole PX 50 FIELDS 2 f 3 g 4")
READS = {
    "HGET part f": None, "HLEN part": 1, "HGETALL part": [b"kept", b"1"], "EXISTS whole": 0, "TYPE whole": b"none",
    "TTL whole": -2, "KEYS *": [b"part"], "SCAN 0": [b"0", [b"part"]], "RANDOMKEY": b"part", "GET whole": None,
    "DUMP whole": None, "OBJECT ENCODING whole": None, "MEMORY USAGE whole": None,
}  # fmt: skip


def database(world: World) -> Database:
    return world.node.shards[0].shard.keyspace.databases[0]


def expire_without_removal(world: World, client: Client) -> None:
    client("DEBUG SET-ACTIVE-EXPIRE 0")
    world.advance(50)
    client("REDRAFT REAP 0")


def test_active_expiry_emits_events_and_is_counted(world: World, client: Client, other: Client) -> None:
    client.pipeline(*HASHES, "CONFIG SET notify-keyspace-events KA")
    other("PSUBSCRIBE __keyspace*")
    assert b"db0:keys=2,expires=0,avg_ttl=0,subexpiry=2\r\n" in client("INFO keyspace")
    world.advance(50)
    world.settle()
    assert heard(other) == ["part hexpired", "whole hexpired", "whole del"]
    assert {b"db0:keys=1,expires=0,avg_ttl=0", b"expired_keys:0", b"expired_subkeys:3"} <= {*client("INFO").split()}
    client("CONFIG RESETSTAT")
    assert b"expired_subkeys:0" in client("INFO stats")


def test_a_write_emits_the_expiry_first(world: World, client: Client, other: Client) -> None:
    client.pipeline(*HASHES, "CONFIG SET notify-keyspace-events KA")
    other("PSUBSCRIBE __keyspace*")
    expire_without_removal(world, client)
    assert client.pipeline("HSET part f 5", "HSET whole f 5") == [1, 1]
    assert heard(other) == ["part hexpired", "part hset", "whole hexpired", "whole del", "whole hset"]


@pytest.mark.slow(quick_cases=5)
@pytest.mark.parametrize("line", READS)
def test_a_read_waits_until_the_expiry_is_logged(world: World, client: Client, line: str) -> None:
    client.pipeline(*HASHES)
    world.hold = True
    world.advance(50)
    assert client.pipeline(line) == []
    world.release()
    assert client.replies() == [READS[line]]


@pytest.mark.parametrize("is_cold", [False, True])
def test_a_read_waits_for_a_deadline_behind_an_unremoved_one(world: World, client: Client, is_cold: bool) -> None:
    client.pipeline(*HASHES, "HSETEX part PX 60 FIELDS 1 later 5")
    expire_without_removal(world, client)
    if is_cold:
        unload_all(world)
    world.hold = True
    world.advance(10)
    assert client.pipeline("HGET part later") == []
    world.release()
    assert client.replies() == [None]


def test_unremoved_fields_are_invisible(world: World, client: Client) -> None:
    client.pipeline(*HASHES)
    expire_without_removal(world, client)
    assert {line: client(line) for line in READS} == READS
    digest = client("DEBUG DIGEST")
    assert database(world).expired_fields == 0
    assert client.pipeline("REDRAFT REAP 100", "DEBUG DIGEST") == [1, digest]


@pytest.mark.slow(quick_cases=8)
@pytest.mark.parametrize(
    "line",
    [
        "INCR whole", "APPEND whole x", "SETNX whole x", "SET whole x KEEPTTL", "MSET whole x", "SADD whole x",
        "HSET whole x y", "DEL whole", "EXPIRE whole 9", "PERSIST whole", "MOVE whole 1", "COPY whole x",
        "RENAMENX part whole", "PFADD whole", "SETBIT whole 1 1", "XADD whole 1 f v", "ZADD whole 1 x", "LPOP whole",
    ],
)  # fmt: skip
def test_writes_treat_a_fully_expired_hash_as_missing(world: World, client: Client, line: str) -> None:
    replies = []
    for prelude in ("DEL whole", "EXPIRE whole 100"):
        client.pipeline("FLUSHALL", *HASHES, prelude)
        expire_without_removal(world, client)
        replies.append(repr(client.pipeline(line, line, "TYPE whole", "TTL whole")))
        database(world).check()
    assert replies[0] == replies[1]


def test_a_large_hash_is_reclaimed_in_bounded_successive_cycles(world: World, client: Client) -> None:
    count = 5 * MAX_KEYS
    client.pipeline(HASHES[0], f"HSETEX part PX 50 FIELDS {count} " + " ".join(f"{each} v" for each in range(count)))
    for step_ms in (INTERVAL_MS, 50):
        world.advance(step_ms)
        world.settle()
    assert database(world).expired_fields == MAX_KEYS
    assert client("HLEN part") == 1
    world.advance(INTERVAL_MS)
    world.settle()
    assert database(world).expired_fields == count


@pytest.mark.parametrize("is_flushed", [False, True])
def test_deadlines_follow_their_hash_and_survive_a_restart(world: World, client: Client, is_flushed: bool) -> None:
    client.pipeline(*HASHES, "RENAME part a", "COPY a b", "COPY a c DB 2", "MOVE whole 1", "SWAPDB 0 3")
    if is_flushed:
        unload_all(world)
    world.restart()
    world.advance(50)
    world.settle()
    assert b"expired_subkeys:5\r\n" in world.connect()("INFO stats")
    world.node.shards[0].shard.keyspace.check()


@pytest.mark.parametrize(("watches_first", "reply"), [(True, None), (False, [b"OK"])])
def test_only_expiry_after_watch_aborts(world: World, client: Client, watches_first: bool, reply: object) -> None:
    client.pipeline(*HASHES, "HSETEX part EX 9 FIELDS 1 later 5", "WATCH part" if watches_first else "PING")
    expire_without_removal(world, client)
    unload_all(world)
    client("WATCH part")
    world.advance(5)
    assert client.pipeline("MULTI", "SET a 1", "EXEC")[-1] == reply


def test_a_field_that_expires_before_exec_is_logged_aborts_it(world: World, client: Client, other: Client) -> None:
    client.pipeline(*HASHES, "WATCH part")
    world.hold = True
    other.pipeline("SET b 1")
    client.pipeline("MULTI", "SET a 1", "EXEC")
    world.advance(60)
    world.release()
    assert client.replies()[-1] is None


@pytest.mark.slow(quick_cases=1)
@pytest.mark.parametrize("layout", LAYOUTS)
def test_deadlines_hold_across_shards_and_at_every_node(layout: str) -> None:
    fleet = sharded_fleet(layout, active_expire=False)
    for world in fleet.worlds.values():
        client = world.connect()
        say(fleet, client, f"HSETEX {A} PX 300 FIELDS 1 f v", f"COPY {A} {B} REPLACE", f"RENAME {A} {C}")
        assert say(fleet, client, f"HSET {C} kept 1", f"EXISTS {A} {B} {C}") == [1, 2]
        fleet.pass_time(400)
        assert say(fleet, client, f"EXISTS {A} {B}", f"HKEYS {C}") == [0, [b"kept"]]


def test_expiry_invalidates_tracking() -> None:
    fleet = start_fleet("one node")
    write(fleet, HASHES[0], "HSETEX part PX 200 FIELDS 1 f 2")
    client = tracking_client(fleet)
    assert say(fleet, client, "HGET part f") == [b"2"]
    fleet.pass_time(500)
    assert client.replies() == [invalidated("part")]


@pytest.mark.slow
def test_a_quiesced_shard_wakes_to_expire_a_field() -> None:
    fleet = impatient(Fleet(world=FourShardWorld))
    lead(fleet, 1, 1, 1, 1)
    know_each_other(fleet)
    for key in KEYS:
        say(fleet, fleet[1].connect(), f"HSET {key} kept 1", f"HSETEX {key} EX 14 FIELDS 1 f v")
    fleet.pass_time(ALL_REST)
    assert resting(fleet)[1] == [1, 2, 3]
    fleet.pass_time(15_000)
    assert [shard_ctx.shard.keyspace.expired_fields() for shard_ctx in fleet[2].node.shards] == [1] * 4


def test_every_replica_prefetches_the_cold_hashes_of_a_cycle() -> None:
    fleet = three_nodes()
    say(fleet, fleet[1].connect(), *HASHES)
    with slow_disks(*fleet.worlds.values()):
        fleet.pass_time(100)
        finish(fleet)
    assert [database(world).expired_fields for world in fleet.worlds.values()] == [3, 3, 3]


def test_a_lost_hash_does_not_block_expiry_and_ends_with_its_last_field(world: World, client: Client) -> None:
    client.pipeline(*HASHES, "HSETEX bad PX 40 FIELDS 1 f v", "HSETEX bad PX 900 FIELDS 1 g v")
    corrupt(world)
    world.advance(50)
    world.finish()
    assert database(world).expired_fields == 3
    world.restart()
    assert losses(world.connect().pipeline("EXISTS bad", "HGET bad g")) == [1, "lost"]
    world.advance(900)
    assert world.connect().pipeline("EXISTS bad", "DBSIZE") == [0, 1]
