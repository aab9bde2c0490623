"""Eviction treats all shards of a node as one keyspace, whoever leads them."""

from __future__ import annotations

from typing import Any
from unittest import mock

import pytest

from redraft.keyspace.cold.store import ColdStore
from redraft.node.lifecycle import begin_to_serve
from redraft.node.replica.memory.eviction_peers import EvictionPeers
from redraft.node.replica.memory.node_eviction import NodeEviction
from redraft.slots import key_slot
from support.fleet import RAFT_TICK_MS, Fleet, deaf, say
from support.shards import FourShardWorld, PartiallyReplicatedWorld, fleet_of_four, know_each_other

TAGS = [next(f"{{{n}}}" for n in range(99) if key_slot(b"%d" % n) // 4096 == index) for index in range(4)]
VALUE = "x" * 10_000
"""Large enough that all keys have about the same size."""
OOM = "OOM command not allowed when used memory > 'maxmemory'."


def ask(fleet: Fleet, *lines: str, node: int = 3) -> list[Any]:
    replies = say(fleet, fleet[node].connect(), *lines)
    fleet.pass_time(2 * RAFT_TICK_MS)
    return replies


def configure(fleet: Fleet, options: str, nodes: tuple[int, ...] = (1, 2, 3)) -> None:
    for node in nodes:
        fleet[node].connect().ask(f"CONFIG SET {options}")
    fleet.pass_time(4 * RAFT_TICK_MS)


def sets(shard: int, count: int, rest: str = "") -> list[str]:
    return [f"SET {TAGS[shard]}{number} {VALUE}{rest}" for number in range(count)]


def counts(fleet: Fleet, node: int = 1) -> list[int]:
    return [len(each.shard.keyspace.databases[0]) for each in fleet[node].node.shards]


def limit_to(fleet: Fleet, keys: int, nodes: tuple[int, ...] = (1, 2, 3)) -> None:
    """Set a limit that fits this many keys."""
    key_bytes = fleet[nodes[0]].node.shards[0].memory_quota.used_bytes()[0] / sum(counts(fleet, nodes[0]))
    configure(fleet, f"maxmemory {int(key_bytes * (keys + 0.6))}", nodes)


def old_and_new(policy: str = "allkeys-lru") -> Fleet:
    """Node 2 leads a shard of 20 old keys with a TTL, node 1 a shard of 20 newer keys, and node 3 nothing."""
    fleet = fleet_of_four()
    configure(fleet, f"maxmemory-policy {policy}")
    ask(fleet, *sets(1, 20, " EX 999"))
    ask(fleet, *sets(0, 20))
    return fleet


@pytest.mark.slow
@pytest.mark.parametrize("policy", ["allkeys-lru", "allkeys-lfu", "volatile-lru", "volatile-lfu", "volatile-ttl"])
@pytest.mark.parametrize("reader", [2, 3])
def test_a_shard_of_unused_keys_loses_all_before_one_that_is_read_elsewhere(policy: str, reader: int) -> None:
    fleet = fleet_of_four()
    configure(fleet, f"maxmemory-policy {policy}")
    ask(fleet, *sets(1, 20, " EX 9999"))
    ask(fleet, *sets(2, 10, " EX 999"))
    ask(fleet, *[f"STRLEN {TAGS[1]}{number}" for number in range(20)], node=reader)
    limit_to(fleet, 20, nodes=(1,))
    assert counts(fleet) == [0, 20, 0, 0]


@pytest.mark.slow(quick_cases=1)
@pytest.mark.parametrize("policy", ["allkeys-random", "volatile-random", "allkeys-lfu"])
def test_keys_of_equal_rank_are_equally_likely_to_go(policy: str) -> None:
    world = FourShardWorld(maxmemory_policy=policy)
    client = world.connect()
    client.pipeline(*sets(0, 100, " EX 999"), *sets(3, 400, " EX 999"))
    client(f"CONFIG SET maxmemory {world.node.shards[0].memory_quota.used_bytes()[0] // 2}")
    assert 35 < len(client(f"KEYS {TAGS[0]}*")) < 65


@pytest.mark.slow(quick_cases=1)
@pytest.mark.parametrize("nodes", [(1, 2, 3), (3,)])
@pytest.mark.parametrize("policy", ["allkeys-lru", "allkeys-random"])
def test_an_excess_is_evicted_once_whichever_nodes_have_it(nodes: tuple[int, ...], policy: str) -> None:
    fleet = old_and_new(policy)
    limit_to(fleet, 30, nodes)
    assert sum(counts(fleet)) == 30
    ask(fleet, *sets(2, 5))
    fleet.pass_time(1500)
    assert sum(counts(fleet)) == 30
    assert sum(each.evicted_keys for world in fleet.worlds.values() for each in world.node.memory.evictors) == 15


def test_a_leader_deducts_concurrent_requests_from_each_other() -> None:
    fleet = old_and_new()
    with mock.patch.object(EvictionPeers, "count_predecessors", return_value=0):
        limit_to(fleet, 34)
    assert counts(fleet) == [20, 14, 0, 0]


def test_nodes_with_different_shards_evict_their_shared_old_keys_once() -> None:
    fleet = Fleet(world=PartiallyReplicatedWorld, maxmemory_policy="allkeys-lru")
    fleet.pass_time(3000)
    know_each_other(fleet)
    holders = [{node for node in (1, 2, 3) if fleet[node].node.shards[index].shard.has_data} for index in range(4)]
    pair = tuple(sorted(holders[1]))
    own = [next(index for index in range(4) if holders[index] & holders[1] == {node}) for node in pair]
    ask(fleet, *sets(1, 20))
    for index in own:
        ask(fleet, *sets(index, 10))
    limit_to(fleet, 24, pair)
    assert [sorted(counts(fleet, node)) for node in pair] == [[0, 0, 10, 14]] * 2


@pytest.mark.slow(quick_cases=1)
@pytest.mark.parametrize(
    "lines",
    [
        ["SET A V", "SET A2 V"],
        ["MULTI", "SET A V", "SET A2 V", "EXEC"],
        ["MULTI", "SET A V", "SET B V", "EXEC"],
        ["MSET A V B V"],
        ["EVAL return{redis.call('MSET',KEYS[1],ARGV[1],KEYS[2],ARGV[1])} 2 A A2 V"],
        ["EVAL return{redis.call('SET',KEYS[1],ARGV[1]),redis.call('SET',KEYS[2],ARGV[1])} 2 A B V"],
    ],
)
def test_oom_comes_only_after_the_keys_of_other_leaders_are_gone(lines: list[str]) -> None:
    fleet = old_and_new("volatile-lru")
    limit_to(fleet, 26)
    client, refused = fleet[3].connect(), []
    for number in range(5):
        words = {"A": f"{TAGS[0]}a{number}", "A2": f"{TAGS[0]}b{number}", "B": f"{TAGS[2]}{number}", "V": VALUE}
        replies = say(fleet, client, *[" ".join(words.get(word, word) for word in line.split()) for line in lines])
        fleet.pass_time(2 * RAFT_TICK_MS)
        refused.append("OOM" in str(replies))
        assert counts(fleet)[1] == max(0, 4 - 2 * number)
    assert (refused[:3], refused[4]) == ([False] * 3, True)


@pytest.mark.slow
def test_only_the_quiesced_shard_with_the_victims_wakes() -> None:
    fleet = old_and_new()
    ask(fleet, *sets(2, 5))
    limit_to(fleet, 45)
    fleet.pass_time(3000)
    shards = fleet[2].node.shards[1:3]
    assert [each.is_quiesced for each in shards] == [True, True]
    ask(fleet, *sets(3, 5))
    assert counts(fleet) == [20, 15, 5, 5]
    assert [each.is_quiesced for each in shards] == [False, True]


def test_the_read_that_wakes_a_shard_is_recorded_at_the_current_time() -> None:
    fleet = old_and_new()
    fleet.pass_time(5000)
    ask(fleet, *[f"STRLEN {TAGS[1]}{number}" for number in range(20)], node=2)
    assert ask(fleet, f"OBJECT IDLETIME {TAGS[1]}0", node=1) == [0]
    limit_to(fleet, 30)
    assert counts(fleet) == [10, 20, 0, 0]


@pytest.mark.slow
def test_eviction_waits_for_the_election_of_the_shard_with_the_old_keys() -> None:
    fleet = old_and_new()
    limit_to(fleet, 40)
    fleet.kill(2)
    assert ask(fleet, *sets(0, 25)[20:]) == [b"OK"] * 5
    fleet.pass_time(2000)
    assert counts(fleet) == [25, 15, 0, 0]


@pytest.mark.parametrize("lost", ["on_request", "on_reply"])
def test_a_lost_message_neither_stops_nor_repeats_an_eviction(lost: str) -> None:
    fleet = old_and_new()
    with mock.patch(f"redraft.node.replica.memory.eviction.Evictor.{lost}"):
        limit_to(fleet, 35, nodes=(3,))
    fleet.pass_time(1500)
    assert counts(fleet) == [20, 15, 0, 0]
    assert not fleet[3].node.memory.evictors[1].taken


def test_a_peer_takes_over_from_a_node_that_does_not_evict() -> None:
    fleet = old_and_new()
    limit_to(fleet, 40)
    (first,) = [each.node for each in fleet.worlds.values() if not each.node.memory.eviction_peers.count_predecessors()]
    with mock.patch.object(first.memory.eviction, "_evict", spec=NodeEviction._evict):
        ask(fleet, *sets(2, 5))
        assert counts(fleet) == [20, 20, 5, 0]
        fleet.pass_time(1500)
    assert counts(fleet) == [20, 15, 5, 0]


def test_a_lagging_replica_evicts_nothing_for_keys_that_are_already_deleted() -> None:
    fleet = old_and_new()
    limit_to(fleet, 40, nodes=(3,))
    with deaf(fleet[3].node.shards[0].shard.raft):
        ask(fleet, *[f"DEL {TAGS[0]}{number}" for number in range(10)], node=1)
        ask(fleet, *sets(2, 10), node=2)
        assert counts(fleet, 3) == [20, 20, 10, 0]


def test_a_leader_under_noeviction_keeps_its_keys_and_the_excess_is_bounded() -> None:
    fleet = old_and_new("volatile-lru")
    configure(fleet, "maxmemory-policy noeviction", nodes=(2,))
    limit_to(fleet, 40, nodes=(1,))
    assert ask(fleet, *sets(0, 30)[20:], node=1)[-1].args == (OOM,)
    fleet.pass_time(2000)
    assert counts(fleet) == [24, 20, 0, 0]


def test_before_all_nodes_are_upgraded_each_leader_evicts_its_share() -> None:
    with mock.patch.object(EvictionPeers, "is_supported", False):
        fleet = old_and_new()
        limit_to(fleet, 30)
        new, old, *_ = counts(fleet)
        assert 12 < new == old <= 15  # each leader applies its own evictions before it sees those of the other


def test_every_kind_of_read_counts_as_a_use_on_all_replicas() -> None:
    fleet = old_and_new()
    fleet.pass_time(3000)
    old, new = ([f"{TAGS[shard]}{number}" for number in range(7)] for shard in (1, 0))
    script = "EVAL return{redis.call('GET',KEYS[1]),redis.call('GET',KEYS[2])} 2"
    ask(fleet, f"MGET {old[0]} {new[0]}")
    ask(fleet, "MULTI", f"GET {old[1]}", f"SET {new[1]} v", "EXEC")
    ask(fleet, "MULTI", f"GET {old[2]}", f"SET {old[3]} v", "EXEC")
    ask(fleet, f"{script} {old[4]} {new[4]}", f"{script} {old[5]} {old[5]}")
    for world in fleet.worlds.values():
        shard_ctx = world.node.shards[1]
        uses, database = shard_ctx.key_accesses.uses, shard_ctx.shard.keyspace.databases[0]
        assert uses is not None
        assert [uses.idle_s(database, key.encode()) for key in old] == [0] * 6 + [3]


@pytest.mark.parametrize("policy", ["allkeys-lru", "allkeys-random", "volatile-lfu", "volatile-ttl"])
def test_cold_values_count_against_the_limit_and_are_evicted_unread(policy: str) -> None:
    world = FourShardWorld(maxmemory_policy=policy, notify_keyspace_events="Ee")
    client, quota = world.connect(), world.node.shards[0].memory_quota
    client.pipeline(*sets(0, 10, " EX 999"))
    for number in range(10):
        client.pipeline(f"HSET {TAGS[1]}{number} field {VALUE}", f"EXPIRE {TAGS[1]}{number} 999")
    used = quota.used_bytes()[0]
    world.node.flush()
    world.finish()
    world.node.memory.value_cache.set_limit(1)
    world.finish()
    assert sum(each.shard.keyspace.databases[0].cold_bytes() for each in world.node.shards) > 0.9 * used
    with mock.patch.object(ColdStore, "read") as read:
        client(f"CONFIG SET maxmemory {used * 11 // 40}")
        assert client("DBSIZE") == 5
    read.assert_not_called()


def test_keys_unused_since_a_restart_go_before_newer_keys() -> None:
    world = FourShardWorld(maxmemory_policy="allkeys-lru")
    world.connect().pipeline(*sets(1, 20))
    world.node.flush()
    world.finish()
    world.restart()
    world.advance(1000)
    client = world.connect()
    client.pipeline(*sets(0, 20))
    world.advance(1000)
    client(f"CONFIG SET maxmemory {world.node.shards[0].memory_quota.used_bytes()[0] * 6 // 10}")
    assert len(client(f"KEYS {TAGS[0]}*")) == 20


@pytest.mark.parametrize("is_set_while_loading", [False, True])
def test_a_node_that_loads_more_than_its_limit_evicts_without_a_request(is_set_while_loading: bool) -> None:
    world = FourShardWorld(maxmemory_policy="allkeys-lru")
    world.connect().pipeline(*sets(1, 20), *sets(2, 20))
    world.node.flush()
    world.finish()
    limit = world.node.shards[0].memory_quota.used_bytes()[0] // 2

    def load(node, persist) -> None:
        if is_set_while_loading:
            world.settings.set_many([(b"maxmemory", b"%d" % limit)])
        begin_to_serve(node, persist)

    world.settings.maxmemory = 0 if is_set_while_loading else limit
    with mock.patch("support.world.begin_to_serve", load):
        world.restart()
    for _ in range(3):
        world.advance(RAFT_TICK_MS)
        world.node.raft_tick()
        world.settle()
    assert 0.9 * limit < world.node.shards[0].memory_quota.used_bytes()[0] <= limit
