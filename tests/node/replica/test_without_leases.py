"""A leader does its background work even if `max-clock-drift` disables leases; reads then wait for a quorum."""

from __future__ import annotations

import pytest

from redraft.sharding.placement import auto_split, leader_balancer
from redraft.sharding.placement.auto_split import OBSERVED_CHECKS
from support.fleet import RAFT_TICK_MS, Fleet, say
from support.shards import OneShardWorld, ShardedWorld, finish_moves, fleet_of_two_shards, know_each_other

KEYS = [f"key-{number}" for number in range(40)]
CHECK_INTERVAL_TICKS = 10


def without_leases(world: type[ShardedWorld] = OneShardWorld) -> Fleet:
    """Three nodes, of which the first leads everything."""
    fleet = Fleet(world=world)
    fleet.elect()
    for shard_ctx in fleet[1].node.shards[1:]:
        shard_ctx.shard.raft.campaign()
        shard_ctx.activate()
    know_each_other(fleet)
    configure(fleet, f"max-clock-drift {fleet[1].settings.election_timeout}")
    fleet.pass_time(RAFT_TICK_MS)
    assert not fleet[1].node.shards[0].holds_lease
    return fleet


def configure(fleet: Fleet, words: str) -> None:
    for world in fleet.worlds.values():
        assert say(fleet, world.connect(), f"CONFIG SET {words}") == [b"OK"]


def fill(fleet: Fleet, options: str = "") -> None:
    """Write 200,000 bytes."""
    assert say(fleet, fleet[1].connect(), *[f"SET {key} {'v' * 5000} {options}" for key in KEYS]) == [b"OK"] * len(KEYS)


def keys_held(fleet: Fleet) -> list[int]:
    """How many keys each shard has in the third node's memory."""
    return [shard_ctx.shard.keyspace.database(0).size for shard_ctx in fleet[3].node.shards]


def test_a_command_that_waited_for_a_write_starts_its_quorum_check_immediately() -> None:
    fleet = without_leases()
    configure(fleet, "maxmemory 100000")  # where memory may be full, each write waits for the one before it
    assert say(fleet, fleet[1].connect(), *[f"SET {key} {'v' * 5000}" for key in KEYS[:10]]) == [b"OK"] * 10


def test_a_leader_without_a_lease_evicts() -> None:
    fleet = without_leases()
    configure(fleet, "maxmemory 100000 maxmemory-policy allkeys-lru")
    fill(fleet)
    fleet.pass_time(500)
    assert 50_000 < fleet[3].node.shards[0].shard.keyspace.memory_bytes() <= 100_000


@pytest.mark.slow(quick_cases=1)
@pytest.mark.parametrize("node", [1, 2])
def test_a_leader_without_a_lease_refuses_writes_when_memory_is_full(node: int) -> None:
    fleet = without_leases()
    configure(fleet, "maxmemory 100000")
    client = fleet[node].connect()
    replies = say(fleet, client, *[f"SET {key} {'v' * 5000}" for key in KEYS])
    assert replies[0] == b"OK"
    assert str(replies[-1]).startswith("OOM")
    assert fleet[3].node.shards[0].shard.keyspace.memory_bytes() < 110_000
    assert "OOM" in str(say(fleet, client, "MULTI", "SET k v", "EXEC"))
    assert "OOM" in str(say(fleet, client, "EVAL return(redis.call('SET',KEYS[1],1)) 1 k"))
    assert say(fleet, client, f"DEL {' '.join(KEYS[:5])}", "SET k v") == [5, b"OK"]


@pytest.mark.slow
@pytest.mark.parametrize("life_ms", [500, 15_000])
def test_a_leader_without_a_lease_expires_keys_even_after_quiescence(life_ms: int) -> None:
    fleet = without_leases()
    fill(fleet, f"PX {life_ms}")
    fleet.pass_time(life_ms - 200)
    assert keys_held(fleet) == [len(KEYS)]
    fleet.pass_time(500)
    assert keys_held(fleet) == [0]


def test_a_leader_without_a_lease_migrates_slots_and_cleans_up() -> None:
    fleet = without_leases(ShardedWorld)
    fill(fleet)
    client = fleet[2].connect()
    assert say(fleet, client, "REDRAFT MOVE 0-16383 2") == [[1]]
    finish_moves(fleet)
    assert keys_held(fleet) == [0, len(KEYS)]
    assert say(fleet, client, *[f"STRLEN {key}" for key in KEYS]) == [5000] * len(KEYS)


@pytest.mark.slow
@pytest.mark.parametrize("limit", ["auto-split 150000", "auto-split-load 100"])
def test_a_leader_without_a_lease_splits_its_shard(limit: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(auto_split, "CHECK_INTERVAL_TICKS", CHECK_INTERVAL_TICKS)
    fleet = without_leases()
    fill(fleet)
    configure(fleet, limit)
    for world in fleet.worlds.values():
        world.clock.look_ns = 1000  # the load of a slot is the time that its commands take
    client = fleet[1].connect()
    for _ in range((OBSERVED_CHECKS + 2) * CHECK_INTERVAL_TICKS):
        client.ask(*[f"APPEND {key} v" for key in KEYS])
        fleet.pass_time(RAFT_TICK_MS)
    finish_moves(fleet)
    first, second = keys_held(fleet)
    assert 0 < first < first + second == len(KEYS)


@pytest.mark.slow
def test_leaders_without_leases_are_balanced(monkeypatch: pytest.MonkeyPatch) -> None:
    fleet = without_leases(ShardedWorld)
    monkeypatch.setattr(leader_balancer, "MIN_TENURE_NS", 2_000_000_000)
    client = fleet[1].connect()
    for _ in range(40):  # no shard quiesces
        say(fleet, client, *[f"SET {key} v" for key in KEYS[:8]])
        fleet.pass_time(100)
    assert [shard_ctx.shard.raft.leader_id for shard_ctx in fleet[3].node.shards] == [1, 2]


def test_a_leader_without_a_lease_reports_serving_while_it_has_a_quorum() -> None:
    fleet = without_leases()

    def says_it_serves() -> object:
        (status,) = say(fleet, fleet[1].connect(), "REDRAFT STATUS")
        assert isinstance(status, list)
        return status[status.index(b"serves") + 1]

    assert says_it_serves() == 1
    fleet.cut(1)
    fleet.pass_time(fleet[1].settings.election_timeout, paused=(1,))
    assert fleet[1].node.shards[0].is_ready_leader
    assert says_it_serves() == 0


def test_a_leader_without_a_lease_exports_its_shard() -> None:
    fleet = without_leases()
    client = fleet[1].connect()
    client.ask("REDRAFT EXPORT 1")
    fleet.pass_time(200)
    assert "cannot export its data" in str(client.replies()), "it has come as far as the network, which is not there"


def test_an_unknowingly_deposed_leader_neither_reads_nor_deletes() -> None:
    fleet = without_leases()
    fill(fleet, "PX 4000")
    assert say(fleet, fleet[1].connect(), "STRLEN key-0") == [5000]
    fleet.cut(1)
    fleet.pass_time(2500, paused=(1,))
    assert say(fleet, fleet[2].connect(), *[f"PERSIST {key}" for key in KEYS]) == [1] * len(KEYS)
    old = fleet[1]
    last_index = old.node.shards[0].shard.raft.status().last_index
    reader, exporter = old.connect(), old.connect()
    reader.ask("GET key-0")
    exporter.ask("REDRAFT EXPORT 1")
    fleet.pass_time(3000, paused=(1,))
    assert old.node.shards[0].shard.raft.status().last_index > last_index, "it has proposed to delete the keys"
    assert reader.replies() == []
    assert "another node leads" in str(exporter.replies())
    fleet.heal()
    fleet.pass_time(1000)
    assert [world.node.shards[0].shard.keyspace.database(0).size for world in fleet.worlds.values()] == [len(KEYS)] * 3


def test_a_leader_whose_lease_ran_out_while_it_was_paused_exports_nothing() -> None:
    fleet = fleet_of_two_shards()
    fleet.down.add(fleet[1].id)  # its links stay open
    fleet.pass_time(3000)
    assert say(fleet, fleet[2].connect(), "SET a v") == [b"OK"]
    exporter = fleet[1].connect()
    exporter.ask("REDRAFT EXPORT 2")
    fleet[1].tick()
    fleet.down.clear()
    fleet.pass_time(500)
    assert "another node leads" in str(exporter.replies())
