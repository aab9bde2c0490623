"""Newer options of old writes in clusters that have not reached their feature level, or do not know it yet."""

from __future__ import annotations

import pytest

from redraft.error_codes import LEVEL_TOO_LOW, NO_LEADER
from redraft.levels import NEWEST, REDIS_8
from redraft.node.base.wait_limit import MIN_LEADER_WAIT_MS
from redraft.resp import doubles
from redraft.server.base_app import _follow_version
from support.cross_shard import A, B
from support.fleet import Fleet, deaf, say
from support.shards import FourShardWorld
from support.world import World

pytestmark = pytest.mark.slow

SCRIPT = "EVAL return(redis.call(ARGV[1],KEYS[1],unpack(ARGV,2))) 1"


def restart(fleet: Fleet, node: int, level: int = NEWEST) -> None:
    fleet.kill(node)
    fleet[node].level = level
    fleet.start(node)


def mixed_fleet(world: type[World] = World) -> Fleet:
    """Node 3 runs the previous version."""
    fleet = Fleet(world=world)
    restart(fleet, 3, REDIS_8 - 1)
    fleet.pass_time(5000)
    assert {each.node.table.level for each in fleet.worlds.values()} == {REDIS_8 - 1}
    return fleet


def replicas_of(fleet: Fleet, key: str, shard: int = 0) -> set[object]:
    fleet.pass_time(500)
    return {each.node.shards[shard].shard.keyspace.database(0).peek(key.encode()) for each in fleet.worlds.values()}


def is_refused(reply: object) -> bool:
    return LEVEL_TOO_LOW.matches(str(reply))


def test_refused_options_replay_as_errors_after_the_upgrade() -> None:
    fleet = mixed_fleet()
    calls = (
        "SET k new IFEQ old", "BITOP ONE bits k", "ZUNIONSTORE union 1 z AGGREGATE COUNT",
        "ZINTERSTORE inter 1 z AGGREGATE COUNT", "GEOSEARCHSTORE found z BYPOLYGON 3 0 0 0 4 4 0",
        f"{SCRIPT} script SET v IFNE x", "REDRAFT ONCE id SET once v IFNE x", "MSETEX 1 several v",
    )  # fmt: skip
    client = fleet[2].connect()
    assert say(fleet, client, "SET k ifeq GET", "SET k old", "GEOADD z 1 1 a") == [None, b"OK", 1]
    assert [*map(is_refused, say(fleet, client, *calls))] == [True] * len(calls)
    assert say(fleet, client, "SET k old", "ZUNION 1 z AGGREGATE COUNT") == [b"OK", [b"a"]]
    say(fleet, client, calls[0])
    for value, keys in (b"old", 2), (b"new", 9):
        for node in 3, 2, 1:
            restart(fleet, node)
        fleet.pass_time(5000)
        assert replicas_of(fleet, "k") == {value}
        size, *replies = say(fleet, fleet[2].connect(), "DBSIZE", *calls)
        assert (size, replies[-1]) == (keys, 1)


def test_all_shards_of_a_transaction_use_one_level() -> None:
    fleet = mixed_fleet(FourShardWorld)
    calls = ("MULTI", f"SET {A} old", f"SET {B} old", f"SET {A} new IFEQ old", f"SET {B} new IFEQ old", "EXEC")
    replies = say(fleet, fleet[2].connect(), *calls)[-1]
    assert isinstance(replies, list)
    assert [*map(is_refused, replies)] == [False, False, True, True]
    restart(fleet, 3)
    fleet.pass_time(5000)
    assert replicas_of(fleet, A) == replicas_of(fleet, B, 1) == {b"old"}
    participant = fleet[1].node.shards[0].shard.raft.leader_id
    fleet[participant].node.table.allow(REDIS_8 - 1)  # it has not learned of the level
    assert say(fleet, fleet[participant % 3 + 1].connect(), *calls)[-1] == [b"OK"] * 4
    assert replicas_of(fleet, A) == replicas_of(fleet, B, 1) == {b"new"}


CALLS = {
    "plain": ["SET k 1 IFNE x"],
    "run": ["SET k 0", "SET k 1 ifeq 0"],
    "transaction": ["MULTI", "SET k 1 IFNE x", "EXEC"],
    "script option": [f"{SCRIPT} k SET 1 IFNE x"],
    "script command": [f"{SCRIPT} k INCREX"],
    "once": ["REDRAFT ONCE id INCREX k"],
}
each_form = pytest.mark.parametrize("calls", CALLS.values(), ids=CALLS)


@pytest.mark.slow(quick_cases=1)
@each_form
def test_a_lagging_leader_uses_the_level_of_the_clients_node(calls: list[str]) -> None:
    fleet = Fleet()
    fleet.elect()
    fleet.pass_time(1000)
    fleet[1].node.table.allow(REDIS_8 - 1)
    say(fleet, fleet[2].connect(), *calls)
    assert replicas_of(fleet, "k") == {b"1"}


@pytest.mark.slow(quick_cases=2)
@each_form
def test_calls_wait_for_the_bootstrap_although_their_shard_has_a_leader(calls: list[str]) -> None:
    fleet = Fleet()
    client = fleet[1].connect()
    with deaf(fleet[1].node.config.raft):
        fleet[1].node.shards[0].shard.raft.campaign()
        fleet.pass_time(100)
        assert say(fleet, client, "SET other v") == [b"OK"]
        assert len(say(fleet, client, *calls)) < len(calls)
    fleet.pass_time(3000)
    assert replicas_of(fleet, "k") == {b"1"}
    assert not fleet[1].node.policy.request_checks


def test_a_single_node_has_the_level_from_its_first_command() -> None:
    fleet = Fleet(1)
    assert say(fleet, fleet[1].connect(), "SET k 1 IFNE x") == [b"OK"]
    restart(fleet, 1)
    assert not fleet[1].node.policy.request_checks
    assert say(fleet, fleet[1].connect(), "SET k 2 IFEQ 1") == [b"OK"]


def test_a_node_that_was_down_when_the_level_rose_waits_for_it() -> None:
    fleet = mixed_fleet()
    fleet.kill(2)
    restart(fleet, 3)
    fleet.pass_time(5000)
    fleet.start(2)
    assert fleet[2].node.table.level < fleet[1].node.table.level
    client = fleet[2].connect()
    client.ask("INCREX k", "SET k 2 IFEQ 1")
    fleet.pass_time(2000)
    assert client.replies() == [[1, 1], b"OK"]


def test_the_wait_of_an_option_ends_without_a_leader() -> None:
    fleet = Fleet()
    fleet.cut(2)
    client = fleet[2].connect()
    assert say(fleet, client, "SET k v IFNE x") == []
    fleet.pass_time(3 * MIN_LEADER_WAIT_MS)
    assert [*map(str, client.replies())] == [NO_LEADER]


def test_an_upgraded_cluster_keeps_its_xinfo_fields_until_the_version_is_set() -> None:
    fleet = mixed_fleet()
    restart(fleet, 3)
    fleet.pass_time(5000)
    client = fleet[1].connect()
    say(fleet, client, "XGROUP CREATE s g $ MKSTREAM", "XGROUP CREATECONSUMER s g c")
    assert b"redis_version:8.6.0" in say(fleet, client, "INFO server")[0]
    for version, added in ("auto", []), ("8.6.0", [b"inactive"]), ("7.0.15", []):
        _, [consumer] = say(fleet, client, f"CONFIG SET redis-version {version}", "XINFO CONSUMERS s g")
        assert consumer[::2] == [b"name", b"pending", b"idle", *added]
        for node in 2, 3:  # the leader runs the script
            say(fleet, fleet[node].connect(), f"CONFIG SET redis-version {version}")
        stream, popped = say(fleet, client, "XINFO STREAM s", "EVAL return(redis.call(unpack(ARGV))) 0 BLPOP l 0")
        assert (b"idmp-duration" in stream, popped is None) == (False, bool(added))


@pytest.mark.parametrize(("first_level", "keeps"), [(REDIS_8, True), (REDIS_8 - 1, False), (NEWEST, True)])
def test_all_nodes_keep_the_formats_that_the_cluster_began_with(first_level: int, keeps: bool) -> None:
    fleet = Fleet(world=FourShardWorld, keep_reply_formats=keeps)
    restart(fleet, 3, first_level)
    fleet.pass_time(5000)
    for node in fleet.worlds:
        restart(fleet, node)
    fleet.pass_time(8000)
    say(fleet, fleet[1].connect(), f"XADD {A} * f v")
    info = f"XINFO STREAM {A}"
    routes = (
        [info], [f"INCR {B}", info], ["MULTI", f"XADD {A} * f v", info, "EXEC"], ["MULTI", f"INCR {B}", info, "EXEC"],
        ["MULTI", f"GET {B}", info, "EXEC"], [f"EVAL return(redis.call(unpack(ARGV))) 2 {A} {B} {info}"],
    )  # fmt: skip
    is_new = first_level == NEWEST or not keeps
    for version, is_shown in ("auto", is_new), ("8.6.0", is_new), ("8.4.0", False), ("8.8.0", True):
        clients = [world.connect() for world in fleet.worlds.values()]
        for client in clients:
            say(fleet, client, f"CONFIG SET redis-version {version}")
        for client in clients:
            for lines in routes:
                replies = str(say(fleet, client, *lines))
                assert ("last-entry" in replies, "idmp-duration" in replies) == (True, is_shown), (version, lines)
        assert all(world.node.extends_replies() for world in fleet.worlds.values())


@pytest.mark.parametrize("version", ["auto", "8.6.0", "8.8.0"])
def test_an_upgraded_cluster_keeps_its_doubles_and_accepts_its_calls(
    monkeypatch: pytest.MonkeyPatch, version: str
) -> None:
    monkeypatch.setattr(doubles, "is_shortest", True)
    fleet = Fleet(redis_version=version)
    for level in REDIS_8, NEWEST:
        restart(fleet, 3, level)
        fleet.pass_time(5000)
    _follow_version(fleet[1].node)
    client = fleet[1].connect()
    calls = "HSET h 0.10000000000000001 v", "EVAL return(redis.call('HGET','h',0.1)) 0", "ZINCRBY z 19.99 m"
    assert say(fleet, client, *calls) == [1, b"v", b"19.989999999999998"]
    assert say(fleet, client, "BITCOUNT none a b", f"LREM none {-(2**63)} x") == [0, 0]
