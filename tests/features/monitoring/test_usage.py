"""The samples of keys and traffic, and the clients of a whole cluster."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable
from typing import Any

import pytest

from redraft.common import usage
from redraft.features.monitoring.usage import key_sample
from redraft.features.monitoring.usage.client_activity import gather_client_activity
from redraft.features.monitoring.usage.key_sample import gather_key_counts, gather_key_sample
from redraft.features.monitoring.usage.traffic_sample import RUN_NS, gather_traffic
from support.fleet import say
from support.gateways import GatewayFleet
from support.shards import ShardedWorld
from support.spilling import spill_all
from support.world import World


@pytest.fixture
def fleet() -> GatewayFleet:
    return GatewayFleet(ShardedWorld, cluster_secret="secret")


def gathered(fleet: GatewayFleet, world: World, gather: Callable[..., None]) -> Any:
    found: list[Any] = []
    gather(world.node, found.append)
    fleet.tick_all()
    fleet.settle()
    return found[0]


def totals(rows: list[Any], field: str) -> Counter[str]:
    found = Counter[str]()
    for row in rows:
        found[row.prefix] += getattr(row, field)
    return found


def fill(prefix: str, count: int, size: int) -> list[Any]:
    return ["MSET", *[word for number in range(count) for word in (f"{prefix}{number}", "x" * size)]]


def test_a_small_database_is_measured_exactly_and_once(fleet: GatewayFleet) -> None:
    gateway = fleet.add_gateway()
    client = gateway.connect()
    say(fleet, client, "MSET job:1 a job:2 b", "SET lock:a 1 EX 100", "SELECT 1", "RPUSH job:3 a b")
    sample = gathered(fleet, gateway, gather_key_sample)
    assert (sample.examined_keys, sample.total_keys, sorted(sample.shards)) == (4, 4, [1, 2])
    assert totals(sample.prefixes, "keys") == {"job:*": 3, "lock:*": 1}
    assert +totals(sample.prefixes, "keys_with_ttl") == {"lock:*": 1}
    assert sample.largest[0] == (*say(fleet, client, "MEMORY USAGE job:3"), 1, b"job:3", b"list")
    assert gathered(fleet, gateway, gather_key_counts) == {0: 3, 1: 1}


def sample_of(world: World) -> Any:
    found: list[Any] = []
    gather_key_sample(world.node, found.append)
    world.settle()
    return found[0]


@pytest.mark.parametrize("is_spilled", [False, True])
def test_a_large_database_is_estimated_and_its_large_values_are_found(
    monkeypatch: pytest.MonkeyPatch, is_spilled: bool
) -> None:
    monkeypatch.setattr(key_sample, "SAMPLED_KEYS", 800)
    monkeypatch.setattr(key_sample, "WHOLE_FACTOR", 2)
    world = World(paged_value_size=50_000)
    client = world.connect()
    client(*fill("session:", 1500, 10))
    client(*fill("{mail}:", 500, 1000))
    client("RPUSH", "queue:big", *["x" * 1000] * 300)
    world.finish()
    if is_spilled:
        spill_all(world)
        assert world.node.shards[0].shard.keyspace.databases[0].spilled > 1900
    client("RPUSH queue:big more")
    sample = sample_of(world)
    keys = totals(sample.prefixes, "keys")
    assert sample.examined_keys <= 801 < sample.total_keys == 2001
    assert (keys["session:*"], keys["queue:*"]) == (pytest.approx(1500, rel=0.2), 1)
    assert totals(sample.prefixes, "size_bytes").most_common(1)[0][0] == "{mail}:*"
    assert sample.largest[0].key == b"queue:big"


def test_a_small_database_is_estimated_if_time_runs_out(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(key_sample, "MAX_DRAWING_NS", -1)
    world = World()
    world.connect()(*fill("session:", 2000, 10))
    sample = sample_of(world)
    assert sample.examined_keys < 100
    assert totals(sample.prefixes, "keys")["session:*"] == pytest.approx(2000, rel=0.1)


def test_the_number_of_prefixes_is_bounded(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(usage, "MAX_PREFIXES", 3)
    world = World()
    world.connect()("MSET", *[word for name in "abcdefghijklmnop" for word in (f"{name}:1", "x")])
    rows = sample_of(world).prefixes
    assert (len(rows), sum(row.keys for row in rows)) == (7, 16)


def test_traffic_is_sampled_at_every_gateway_and_only_on_request(fleet: GatewayFleet) -> None:
    asker, other = fleet.add_gateway(), fleet.add_gateway()
    clients = [asker.connect(), other.connect(), fleet[2].connect()]
    say(fleet, clients[0], "GET early:1")
    assert gathered(fleet, asker, gather_traffic).seconds == 0
    for client in clients:
        say(fleet, client, "INCR hot:1")
    say(fleet, clients[1], *[f"GET session:{number}" for number in range(16)])
    fleet.pass_time(1000)
    for world in (asker, fleet[3]):
        traffic = gathered(fleet, world, gather_traffic)
        assert totals(traffic.prefixes, "commands") == pytest.approx({"hot:*": 3, "session:*": 16})
        assert +totals(traffic.prefixes, "writes") == pytest.approx({"hot:*": 3})
        assert traffic.hottest[0] == (pytest.approx(3), 0, b"hot:1")
    other.clock.ns += RUN_NS
    other.settle()
    assert not other.node.stats.requests.sample_listeners


def test_clients_and_their_commands_are_seen_from_every_node(fleet: GatewayFleet) -> None:
    asker, other = fleet.add_gateway(), fleet.add_gateway(slowlog_log_slower_than=0)
    say(fleet, fleet[1].connect(), "CONFIG SET slowlog-log-slower-than 0")
    say(fleet, other.connect(), "CLIENT SETNAME worker", "RPUSH a job", "GET a")
    for world in (asker, fleet[3]):
        seen = gathered(fleet, world, gather_client_activity)
        assert [node for node, fields in seen.clients if fields["name"] == "worker"] == [other.id]
        assert [row.client_name for row in seen.slowlog if row.argv[0] == b"RPUSH"] == [b"worker"]
        assert {row.name: (row.calls, row.failed_calls) for row in seen.commands}.items() >= {
            ("rpush", (1, 0)),
            ("get", (1, 1)),
        }
        assert seen.errors == [("WRONGTYPE", 1)]
