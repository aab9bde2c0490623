"""The reported version, FAILOVER, HOTKEYS, PFSELFTEST and the parts of newer commands that depend on time or peers."""

from __future__ import annotations

from typing import Any

import pytest

from redraft.levels import REDIS_8
from redraft.shard.hot_keys import MAX_KEYS, Metric
from redraft.slots import key_slot
from support.cross_shard import LAYOUTS, key_in, sharded_fleet
from support.fleet import Fleet, deaf, say
from support.shards import know_each_other
from support.world import Client, World


def fields(reply: Any) -> dict[bytes, Any]:
    return dict(zip(reply[::2], reply[1::2], strict=True))


def assert_reports(client: Client, version: bytes, number: int) -> None:
    assert b"redis_version:%b\r\n" % version in client("INFO server")
    assert fields(client("HELLO"))[b"version"] == version
    assert version in client("LOLWUT")
    assert version in client("EVAL", "return redis.call('LOLWUT')", "0")
    assert client("EVAL", "return {redis.REDIS_VERSION, redis.REDIS_VERSION_NUM}", "0") == [version, number]


def test_the_option_overrides_the_reported_version(client: Client) -> None:
    assert_reports(client, b"8.6.0", 0x080600)
    client("CONFIG SET redis-version 7.2")
    for bad in ("7", "7.256.0", "7.0.0.1", "", "7.0\n", "new"):
        assert "must be auto or a version" in str(client("CONFIG", "SET", "redis-version", bad))
    assert_reports(client, b"7.2.0", 0x070200)
    client("CONFIG SET redis-version AUTO")
    assert_reports(client, b"8.6.0", 0x080600)


def test_a_cluster_without_a_leader_yet_reports_the_newest_version() -> None:
    world = Fleet()[1]
    assert world.node.table.level < REDIS_8
    assert b"redis_version:8.6.0" in world.connect()("INFO server")


def test_the_reported_version_follows_the_feature_level(world: World, client: Client) -> None:
    for level, version, number in ((REDIS_8 - 1, b"7.0.15", 0x07000F), (REDIS_8, b"8.6.0", 0x080600)):
        world.node.table.allow(level)
        world.node.slots_changed.emit()
        assert_reports(client, version, number)


@pytest.mark.parametrize("name", ["ARGET", "arset"])
def test_unsupported_types_fail_like_unknown_commands(client: Client, name: str) -> None:
    assert str(client(name, "k")).startswith(f"ERR unknown command '{name}': unsupported: redraft has no ")
    assert client("COMMAND", "INFO", name) == [None]


def test_pfselftest_detects_a_broken_estimator(client: Client, monkeypatch: pytest.MonkeyPatch) -> None:
    assert client("PFSELFTEST") == b"OK"
    monkeypatch.setattr("redraft.values.cardinality.estimate", lambda counts: 0)
    assert "TESTFAILED" in str(client("PFSELFTEST"))


def test_a_repeated_denial_keeps_its_id_and_creation_time(fleet: Fleet) -> None:
    client = fleet[1].connect()
    say(fleet, client, "AUTH a x", "AUTH b x")
    fleet.pass_time(1000)
    client("AUTH a x")
    entries = map(fields, client("ACL LOG"))
    ages = [(each[b"entry-id"], each[b"timestamp-last-updated"] - each[b"timestamp-created"]) for each in entries]
    assert ages == [(0, 1000), (1, 0)]
    assert b"acl_access_denied_auth:3" in client("INFO stats")
    client("CONFIG SET redis-version 7.0.15")
    assert b"entry-id" not in client("ACL LOG")[0]


def test_age_filters_apply_to_the_clients_of_upgraded_peers(fleet: Fleet) -> None:
    admin, remote = fleet[1].connect(), fleet[2].connect()
    fleet.pass_time(2000)
    kill = f"CLIENT KILL ID {remote('CLIENT ID')}"
    fleet[1].node.table.allow(REDIS_8 - 1)
    assert "needs feature level" in str(admin(f"{kill} MAXAGE 1"))
    fleet[1].node.table.allow(REDIS_8)
    assert say(fleet, admin, f"{kill} IDLE 1", f"{kill} MAXAGE 3", f"{kill} MAXAGE 2") == [0, 0, 1]


def leads(fleet: Fleet, node: int) -> bool:
    return any(each.shard.raft.leader is not None for each in fleet[node].node.shards)


@pytest.mark.parametrize("aborts", [False, True])
def test_a_failover_to_a_lagging_replica_ends_by_timeout_or_abort(aborts: bool) -> None:
    fleet = Fleet()
    fleet.elect()
    know_each_other(fleet)
    client, other, writer = (fleet[1].connect() for _ in range(3))
    with deaf(fleet[2].node.shards[0].shard.raft):
        say(fleet, client, "SET a 1")
        assert say(fleet, client, "FAILOVER TO 10.0.0.2 7000 TIMEOUT 50") == say(fleet, writer, "INCR a") == []
        assert "already in progress" in str(other("FAILOVER"))
        assert b"failover-in-progress" in other("INFO replication")
        if aborts:
            assert say(fleet, other, "FAILOVER ABORT") == [b"OK"]
        fleet.pass_time(100)
        assert ("aborted" if aborts else "timed out") in str(client.replies())
        assert writer.replies() == [2]
    fleet.pass_time(500)
    assert fleet.leader() == 1


def test_an_aborted_failover_ignores_its_late_request_but_can_be_repeated() -> None:
    fleet = Fleet()
    fleet.elect()
    know_each_other(fleet)
    client, other = fleet[1].connect(), fleet[1].connect()
    for lines, leader in (["FAILOVER ABORT"], 1), (["PING"], 2):
        client.ask("FAILOVER TO 10.0.0.2 7000 TIMEOUT 1000")
        say(fleet, other, *lines)
        fleet.pass_time(200)
        assert (fleet.leader(), client.replies() == [b"OK"]) == (leader, leader == 2)


def test_failover_transfers_every_shard() -> None:
    fleet = sharded_fleet()
    client = fleet[1].connect()
    assert leads(fleet, 1)
    assert "not a replica" in str(client("FAILOVER TO 127.0.0.1 1"))
    assert "requires both" in str(client("FAILOVER FORCE"))
    say(fleet, client, "FAILOVER")
    fleet.pass_time(200)
    assert say(fleet, client, "PING") == [b"OK", b"PONG"]
    assert not leads(fleet, 1)
    assert "server is a replica" in str(client("FAILOVER"))


@pytest.mark.slow(quick_cases=1)
@pytest.mark.parametrize("layout", LAYOUTS)
def test_hot_keys_are_charged_where_commands_execute(layout: str) -> None:
    fleet = sharded_fleet(layout)
    admins = [world.connect() for world in fleet.worlds.values()]
    a, b, c, d = map(key_in, range(4))
    for admin in admins:
        admin("HOTKEYS START METRICS 1 NET DURATION 1")
    say(fleet, fleet[1].connect(), f"BLPOP {d} 0")
    say(fleet, fleet[1].connect(), "XREAD BLOCK 0 STREAMS stream $")
    say(fleet, admins[0], f"SET {a} 1", f"MSET {b} 1 {c} 1", f"RPUSH {d} 1", "EVAL return 1 script")
    say(fleet, admins[0], "EVAL_RO return 1 ro")
    fleet.pass_time(1100)
    say(fleet, admins[0], "SET late 1")
    reports = [fields(admin("HOTKEYS GET")[0]) for admin in admins]
    keys = {key.decode() for each in reports for key in each[b"by-net-bytes"][::2]}
    assert keys == {a, b, c, d, "stream", "script", "ro"}
    assert not any(each[b"tracking-active"] for each in reports)
    assert all(each.shard.executor.slots is None for each in fleet[1].node.shards)


def test_hot_keys_can_be_sampled_from_some_slots(client: Client) -> None:
    client(f"HOTKEYS START METRICS 1 NET SLOTS 3 2 1 {key_slot(b'a')} SAMPLE 2")
    client("CONFIG RESETSTAT")
    for key in "ab" * 40:
        client("GET", key)
    report = fields(client("HOTKEYS GET")[0])
    assert report[b"selected-slots"] == [[1, 2], [key_slot(b"a")]]
    key, sampled = report[b"by-net-bytes"]
    assert key == b"a"
    assert sampled < report[b"net-bytes-all-commands-selected-slots"] == 1000


def test_a_hot_key_survives_many_cold_ones_in_bounded_memory() -> None:
    metric = Metric()
    for number in range(5 * MAX_KEYS):
        metric.charge([b"%d" % number if number % 100 else b"hot"], 1)
    assert len(metric.by_key) <= MAX_KEYS
    assert 195 <= metric.by_key[b"hot"] <= 205
