"""A client that may have missed an invalidation gets a null invalidation or is disconnected."""

from __future__ import annotations

import pytest

from redraft.ids import NodeId
from redraft.levels import SHARD_FEED
from redraft.slots import key_slot
from support.caching import ALL, TOPOLOGIES, invalidated, start_fleet, tracking_client, write
from support.fleet import Fleet, deaf, say
from support.processes import ReplyError
from support.shards import OneShardWorld, finish_moves, know_each_other
from support.world import Client

NULL_MESSAGE = [b"message", b"__redis__:invalidate", None]


@pytest.fixture
def fleet() -> Fleet:
    return start_fleet("follower", OneShardWorld)


def isolate_silently(fleet: Fleet, node: int) -> None:
    fleet.cuts |= {pair for other in fleet.worlds for pair in ((NodeId(node), other), (other, NodeId(node)))}


def subscriber(fleet: Fleet, node: int) -> Client:
    client = fleet[node].connect()
    say(fleet, client, "SUBSCRIBE __redis__:invalidate")
    return client


def test_a_replica_keeps_tracking_through_a_failover(fleet: Fleet) -> None:
    client = tracking_client(fleet)
    say(fleet, client, "GET a")
    fleet.kill(1)
    fleet.pass_time(3000)
    write(fleet, "SET a 1", node=2)
    assert client.replies() == [invalidated("a")]


@pytest.mark.parametrize("node", [1, 3])
def test_a_silent_partition_invalidates_everything(fleet: Fleet, node: int) -> None:
    client = tracking_client(fleet, node=node)
    say(fleet, client, "READONLY", "GET a")
    isolate_silently(fleet, node)
    fleet.pass_time(3000)
    assert client.replies() == [ALL]
    assert say(fleet, client, "GET a") == [None]
    fleet.pass_time(500)
    assert client.replies() == [ALL]


def test_a_lagging_replica_invalidates_everything(fleet: Fleet) -> None:
    client = tracking_client(fleet)
    say(fleet, client, "GET a")
    with deaf(fleet[3].node.shards[0].shard.raft):
        write(fleet, "SET a 1")
        fleet.pass_time(2500)
        assert client.replies() == [ALL]


def test_a_write_is_answered_although_the_replica_lags(fleet: Fleet) -> None:
    client = tracking_client(fleet)
    with deaf(fleet[3].node.shards[0].shard.raft):
        assert say(fleet, client, "SET a 1") == []
        fleet.pass_time(500)
        assert client.replies() == [b"OK", ALL]


@pytest.mark.slow
@pytest.mark.parametrize("node", [1, 3])
def test_idle_shards_quiesce_and_keep_caches_until_a_silent_partition(node: int) -> None:
    fleet = start_fleet("eight shards")
    client = tracking_client(fleet, node=node)
    say(fleet, client, "GET a")
    fleet.pass_time(4000)
    assert all(each.is_quiesced for each in fleet[node].node.shards[1:])
    assert client.replies() == []
    isolate_silently(fleet, node)
    fleet.pass_time(4000)
    assert client.replies() == [ALL]


def test_a_lost_link_to_a_remote_shard_invalidates_at_once() -> None:
    fleet = start_fleet("eight shards")
    client, idle = tracking_client(fleet), tracking_client(fleet)
    say(fleet, client, "MGET a b c d e f g h")
    fleet.cut(3)
    fleet.settle()
    assert (client.replies(), idle.replies()) == ([ALL], [])


def test_a_snapshot_invalidates_everything(fleet: Fleet) -> None:
    client = tracking_client(fleet)
    say(fleet, client, "GET a")
    fleet.cut(3)
    write(fleet, "SET a 1")
    write(fleet, "BGSAVE")
    fleet[1].finish()
    fleet[1].log.compact(fleet[1].node.shards[0].shard.flushed)
    fleet.heal()
    fleet.pass_time(500)
    assert client.replies() == [ALL]


@pytest.mark.slow
@pytest.mark.parametrize("topology", TOPOLOGIES)
def test_a_migration_names_only_the_moved_keys_and_tracking_continues(topology: str) -> None:
    fleet, keys = start_fleet(topology, OneShardWorld), [b"key%d" % number for number in range(60)]
    node, names = fleet[len(fleet.worlds)].node, b" ".join(keys).decode()
    write(fleet, *[f"SET {key} 1" for key in names.split()])
    client, bcast = tracking_client(fleet), tracking_client(fleet, "BCAST")

    def named(listener: Client) -> list[bytes]:
        return sorted(key for _, each in listener.replies() for key in each or [b"null"])

    for command in ("REDRAFT SPLIT 1", f"REDRAFT MERGE 1 {len(node.shards) + 1}"):
        say(fleet, client, f"MGET {names}")
        before = node.slot_map.owners
        write(fleet, command)
        finish_moves(fleet)
        fleet.pass_time(3000)
        moved = {key for key in keys if node.slot_map.owners[key_slot(key)] != before[key_slot(key)]}
        assert 0 < len(moved) < len(keys)
        assert (named(client), named(bcast)) == (sorted(moved), [])
        say(fleet, client, f"MGET {b' '.join(moved).decode()}")
        write(fleet, *[f"INCR {key}" for key in names.split()])
        assert named(client) == named(bcast) == sorted(keys)


@pytest.mark.slow(quick_cases=1)
@pytest.mark.parametrize("is_silent", [False, True])
def test_losing_the_target_node_closes_the_client_and_then_invalidates_everything(
    fleet: Fleet, is_silent: bool
) -> None:
    target = subscriber(fleet, 2)
    client = tracking_client(fleet, f"REDIRECT {target.id}")
    fleet.pass_time(4000)
    assert (client.closed, target.replies()) == (False, [])
    (isolate_silently if is_silent else Fleet.cut)(fleet, 2)
    fleet.pass_time(2500)
    assert (client.closed, target.replies()[:1]) == (True, [] if is_silent else [NULL_MESSAGE])
    fleet.pass_time(500)
    assert target.replies() == [NULL_MESSAGE]


@pytest.mark.slow
def test_a_redirection_survives_the_upgrade_to_shared_leases(fleet: Fleet, monkeypatch: pytest.MonkeyPatch) -> None:
    target = subscriber(fleet, 2)
    with monkeypatch.context() as patch:
        patch.setattr("redraft.features.tracking.redirects.SHARED_REDIRECT_LEASES", 1000)
        client = tracking_client(fleet, f"REDIRECT {target.id}")
        fleet.pass_time(4000)
    tracking_client(fleet, f"REDIRECT {target.id}").hang_up()
    fleet.pass_time(4000)
    assert (client.closed, target.replies()) == (False, [])
    isolate_silently(fleet, 2)
    fleet.pass_time(3000)
    assert (client.closed, target.replies()) == (True, [NULL_MESSAGE])


@pytest.mark.slow
def test_a_client_that_has_long_been_blocked_hears_of_its_key(fleet: Fleet) -> None:
    client = tracking_client(fleet)
    say(fleet, client, "XLEN a", "XREAD BLOCK 0 STREAMS a 5")
    fleet.pass_time(1500)
    write(fleet, "XADD a 1 f v")
    fleet.pass_time(500)
    assert client.replies() == [invalidated("a")]


def test_ending_a_redirection_invalidates_nothing(fleet: Fleet) -> None:
    target = subscriber(fleet, 2)
    tracking_client(fleet, f"REDIRECT {target.id}").hang_up()
    fleet.pass_time(4000)
    assert target.replies() == []


@pytest.mark.parametrize("node", [2, 3])
def test_a_closed_target_breaks_the_redirection(fleet: Fleet, node: int) -> None:
    target = subscriber(fleet, node)
    client = tracking_client(fleet, f"REDIRECT {target.id}")
    say(fleet, client, "GET a")
    target.hang_up()
    write(fleet, "SET a 1")
    fleet.pass_time(1000)
    assert say(fleet, client, "CLIENT TRACKINGINFO", f"CLIENT TRACKING ON REDIRECT {target.id}") == [
        [b"tracking-redir-broken", target.id],
        {b"flags": [b"on", b"broken_redirect"], b"redirect": target.id, b"prefixes": []},
        ReplyError("ERR The client ID you want redirect to does not exist"),
    ]


def test_a_read_that_waits_for_the_feature_level_is_tracked() -> None:
    fleet = Fleet()
    client = tracking_client(fleet)
    assert say(fleet, client, "EVAL_RO return(redis.call('GET',KEYS[1])) 1 a") == []
    fleet.elect()
    know_each_other(fleet)
    write(fleet, "SET a 1")
    assert client.replies() == [None, invalidated("a")]


@pytest.mark.slow
def test_tracking_is_refused_until_all_nodes_are_upgraded() -> None:
    fleet = Fleet()
    fleet.kill(3)
    fleet[3].level = SHARD_FEED - 1
    fleet.start(3)
    fleet.elect()
    fleet.pass_time(1500)
    on, off = say(fleet, fleet[1].connect(), "CLIENT TRACKING ON", "CLIENT TRACKING OFF")
    assert f"level {SHARD_FEED}" in str(on)
    assert off == b"OK"
