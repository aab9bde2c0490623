"""Administrative commands at a gateway."""

from __future__ import annotations

import pytest

from support.fleet import say
from support.gateways import GatewayFleet
from support.shards import ShardedWorld, finish_moves
from support.world import Client


@pytest.fixture
def fleet() -> GatewayFleet:
    return GatewayFleet(ShardedWorld, cluster_secret="secret")


def slowly(fleet: GatewayFleet, client: Client, line: str) -> object:
    """Run a command that takes some Raft ticks or disk work."""
    client.ask(line)
    for _ in range(50):
        fleet.pass_time(100)
        for world in fleet.worlds.values():
            world.run_jobs()
        if replies := client.replies():
            return replies[0]
    raise AssertionError(f"no reply to {line}")


@pytest.mark.slow
def test_slots_are_split_and_merged(fleet: GatewayFleet) -> None:
    client = fleet.add_gateway().connect()
    say(fleet, client, "MSET a 1 b 2")
    for line, shards in (("SPLIT 1", 3), ("UNSPLIT 1", 2), ("MOVE 0-9 2", 2), ("MERGE 1 2", 1)):
        assert isinstance(slowly(fleet, client, f"REDRAFT {line}")[0], int)
        finish_moves(fleet)
        assert sum(bool(shard.slots) for shard in fleet[1].node.config.metadata.shards.values()) == shards
        assert say(fleet, client, "MGET a b") == [[b"1", b"2"]]
    assert len(say(fleet, client, "REDRAFT MOVES")[0]) == 4


def test_leaders_replicas_and_members_are_changed(fleet: GatewayFleet) -> None:
    client = fleet.add_gateway().connect()
    assert slowly(fleet, client, "REDRAFT TRANSFER-SHARD 1 2") == b"OK"
    assert fleet[2].node.shards[0].shard.raft.leader is not None
    assert say(fleet, client, "REDRAFT LEADERS")[0]
    assert slowly(fleet, client, "REDRAFT REMOVE 3") == b"OK"
    assert [*fleet[1].node.config.metadata.nodes] == [1, 2]
    assert "not a member" in str(slowly(fleet, client, "REDRAFT REMOVE 9"))
    assert slowly(fleet, client, "CONFIG SET replicas 1") == slowly(fleet, client, "REDRAFT REBALANCE") == b"OK"
    assert sorted(shard.replicas for shard in fleet[1].node.config.metadata.shards.values()) == [(1,), (2,)]


def test_a_save_flushes_every_member(fleet: GatewayFleet) -> None:
    client = fleet.add_gateway().connect()
    say(fleet, client, "SET a 1")
    assert b"rdb_changes_since_last_save:1" in slowly(fleet, client, "INFO persistence")
    assert slowly(fleet, client, "SAVE") == b"OK"
    assert not any(shard.shard.keyspace.changes() for world in fleet.worlds.values() for shard in world.node.shards)
    assert slowly(fleet, client, "BGSAVE") == b"Background saving started"
    assert say(fleet, client, "LASTSAVE") == [
        min(say(fleet, each.connect(), "LASTSAVE")[0] for each in fleet.worlds.values())
    ]
    for member in fleet.worlds:
        fleet.unlink(client.world, member)
    assert str(*say(fleet, client, "SAVE")) == "CLUSTERDOWN no member answers"


def test_settings_of_the_data_are_those_of_the_members(fleet: GatewayFleet) -> None:
    client = fleet.add_gateway().connect()
    say(fleet, fleet[1].connect(), "CONFIG SET maxmemory 5000000")
    assert say(fleet, client, "CONFIG GET maxmemory") == [[b"maxmemory", b"5000000"]]
    assert say(fleet, client, "CONFIG SET maxmemory 7000000 maxclients 77") == [b"OK"]
    assert "CONFIG SET failed" in str(say(fleet, client, "CONFIG SET maxmemory 1 maxclients many"))
    assert {(each.settings.maxmemory, each.settings.maxclients) for each in fleet.worlds.values()} == {(7000000, 10000)}
    assert say(fleet, client, "CONFIG GET maxclients maxmemory") == [[b"maxclients", b"77", b"maxmemory", b"7000000"]]
    assert slowly(fleet, client, "REDRAFT CONFIGURE once-window 77") == [b"once-window", []]
    assert fleet[2].settings.once_window == 77


def test_a_setting_that_misses_a_member_is_reported(fleet: GatewayFleet) -> None:
    client = fleet.add_gateway().connect()
    say(fleet, client, "ACL SETUSER operator on >word ~* +@all", "AUTH operator word")
    fleet.unlink(client.world, 3)
    reply = str(*say(fleet, client, "CONFIG SET maxmemory 7000000"))
    assert reply == "ERR CONFIG SET is incomplete: node 3 is unreachable; repeat it later"
    assert [fleet[member].settings.maxmemory for member in (1, 2, 3)] == [7000000, 7000000, 0]

    client.ask("CONFIG SET maxmemory 8000000")
    client.world.tick()
    fleet.unlink(client.world, 2)
    fleet.pass_time(100)
    assert "incomplete: node 2 has not confirmed it, node 3 is unreachable;" in str(*client.replies())

    fleet.unlink(client.world, 1)
    assert str(*say(fleet, client, "CONFIG SET maxmemory 1 maxclients 50")) == "CLUSTERDOWN no member answers"
    assert client.world.settings.maxclients == 10000


def test_hot_keys_are_measured_at_the_members(fleet: GatewayFleet) -> None:
    client = fleet.add_gateway().connect()
    report = say(fleet, client, "HOTKEYS START METRICS 1 NET", "SET a 1", "HOTKEYS STOP", "HOTKEYS GET")[-1][0]
    assert report[report.index(b"by-net-bytes") + 1][0] == b"a"


def test_the_users_rights_apply(fleet: GatewayFleet) -> None:
    client = fleet.add_gateway().connect()
    say(fleet, client, "ACL SETUSER app on nopass ~* +@all -@admin", "AUTH app any")
    for line in ("SAVE", "REDRAFT SPLIT 1", "REDRAFT REMOVE 3", "CONFIG SET maxmemory 1"):
        assert str(*say(fleet, client, line)).startswith("NOPERM")


@pytest.mark.parametrize("call", ["'LASTSAVE'", "'MEMORY','DOCTOR'", "'MEMORY','STATS'", "'MEMORY','PURGE'", "'INFO'"])
def test_a_cross_shard_script_does_not_wait_for_the_members(fleet: GatewayFleet, call: str) -> None:
    client = fleet.add_gateway().connect()
    assert say(fleet, client, f"EVAL return(redis.call({call})and(1)) 2 a b") == [1]


def test_settings_in_a_transaction_take_effect_in_order(fleet: GatewayFleet) -> None:
    client = fleet.add_gateway().connect()
    say(fleet, client, "MULTI", "CONFIG SET maxmemory 9000000 maxclients 50", "CONFIG SET maxclients 70", "EXEC")
    assert (client.world.settings.maxclients, fleet[2].settings.maxmemory) == (70, 9000000)
