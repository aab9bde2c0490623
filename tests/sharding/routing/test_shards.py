"""With several shards, each key lives in one shard and clients see a single server."""

from __future__ import annotations

from typing import Any, cast

import hiredis
import pytest

from redraft.ids import NO_NODE, NodeId
from redraft.keyspace.library import sha1
from redraft.levels import TRANSACTIONS
from redraft.sharding.placement import leader_balancer
from redraft.sharding.routing.held_sessions import LEADERS_MS
from redraft.sharding.routing.local_shards import STALE_TOPOLOGY_MS
from redraft.slots import key_slot
from support.fleet import RAFT_TICK_MS, Fleet, say
from support.shards import FourShardWorld, PartiallyReplicatedWorld, ShardedWorld, know_each_other, shard_index_of
from support.world import Client, World

KEYS = [f"key-{number}" for number in range(16)]


def led_by_two(world: type[ShardedWorld], **settings: object) -> Fleet:
    """Three nodes; the first leads the first shard, the second all others."""
    fleet = Fleet(world=world, **settings)
    fleet.elect()
    for shard_ctx in fleet[2].node.shards[1:]:
        shard_ctx.shard.raft.campaign()
        shard_ctx.activate()
    fleet.settle()
    for _ in range(30):
        fleet.pass_time(RAFT_TICK_MS)
        if all(each.node.config.metadata.level == each.level for each in fleet.worlds.values()):
            break
    assert [shard_ctx.holds_lease for shard_ctx in fleet[2].node.shards] == [False] + [True] * (world.shards - 1)
    return fleet


@pytest.fixture(params=[ShardedWorld, FourShardWorld], ids=["two shards", "four shards"])
def fleet(request: pytest.FixtureRequest) -> Fleet:
    return led_by_two(request.param)


class WorldWithoutTransactions(FourShardWorld):
    """A node of the last version without cross-shard transactions."""

    def _open(self) -> None:
        self.level = TRANSACTIONS - 1
        super()._open()


before_transactions = pytest.mark.parametrize("fleet", [WorldWithoutTransactions], indirect=True)


def place(fleet: Fleet, key: str) -> int:
    return shard_index_of(key.encode(), cast(ShardedWorld, fleet[1]))


@pytest.mark.slow(quick_cases=2)
@pytest.mark.parametrize("asked", [1, 2, 3])
def test_a_client_of_any_node_reads_and_writes_all_keys(fleet: Fleet, asked: int) -> None:
    client = fleet[asked].connect()
    pipeline = [line for key in KEYS for line in (f"SET {key} 1", f"INCR {key}", f"GET {key}", "PING")]
    assert say(fleet, client, *pipeline) == [b"OK", 2, b"2", b"PONG"] * len(KEYS)
    assert say(fleet, client, *[f"GET {key}" for key in KEYS]) == [b"2"] * len(KEYS)


def test_each_key_is_only_in_its_own_shard_on_every_node_even_after_a_restart(fleet: Fleet) -> None:
    assert {place(fleet, key) for key in KEYS} == set(range(len(fleet[1].node.shards)))
    assert say(fleet, fleet[3].connect(), *[f"SET {key} v" for key in KEYS]) == [b"OK"] * len(KEYS)
    fleet.kill(3)
    fleet.start(3)
    fleet.pass_time(10 * RAFT_TICK_MS)
    for node in (1, 2, 3):
        for key in KEYS:
            found = [shard_ctx.shard.keyspace.databases[0].peek(key.encode()) for shard_ctx in fleet[node].node.shards]
            assert [number for number, value in enumerate(found) if value == b"v"] == [place(fleet, key)]
            assert found.count(None) == len(found) - 1


def test_a_blocked_client_is_served_by_a_push_through_another_node(fleet: Fleet) -> None:
    key = next(key for key in KEYS if place(fleet, key) == len(fleet[1].node.shards) - 1)
    waiting = fleet[1].connect()
    assert say(fleet, waiting, f"BLPOP {key} 0", "PING") == []
    assert say(fleet, fleet[3].connect(), f"RPUSH {key} element") == [1]
    assert waiting.replies() == [[key.encode(), b"element"], b"PONG"]


def test_other_shards_stay_available_when_one_loses_its_leader(fleet: Fleet) -> None:
    client = fleet[3].connect()
    first, other = (next(key for key in KEYS if place(fleet, key) == number) for number in (0, 1))
    assert say(fleet, client, f"SET {first} 1", f"SET {other} 1") == [b"OK", b"OK"]
    fleet.kill(2)
    assert say(fleet, client, f"INCR {other}") == []
    assert say(fleet, fleet[3].connect(), f"INCR {first}") == [2]
    fleet.pass_time(60 * RAFT_TICK_MS)  # whichever node campaigns first
    assert client.replies() == [2]


def two_of(fleet: Fleet, number: int) -> tuple[str, str]:
    """Two keys of one shard."""
    first, second, *_ = [f"key-{each}" for each in range(99) if place(fleet, f"key-{each}") == number]
    return first, second


@pytest.mark.slow(quick_cases=1)
@pytest.mark.parametrize("asked", [1, 2, 3])
def test_a_transaction_and_its_watches_can_use_any_single_shard(fleet: Fleet, asked: int) -> None:
    client = fleet[asked].connect()
    for number in (0, 1):
        key, other = two_of(fleet, number)
        lines = [f"WATCH {key}", f"GET {key}", "MULTI", f"SET {key} 1", f"INCR {other}", "PING", "EXEC", f"GET {other}"]
        queued = [b"QUEUED"] * 3
        assert say(fleet, client, *lines) == [b"OK", None, b"OK", *queued, [b"OK", 1, b"PONG"], b"1"]
        assert say(fleet, client, f"WATCH {key}") == [b"OK"]
        assert say(fleet, fleet[3].connect(), f"SET {key} 2") == [b"OK"]
        assert say(fleet, client, "MULTI", f"SET {key} 3", "EXEC", f"GET {key}") == [b"OK", b"QUEUED", None, b"2"]


@before_transactions
def test_atomic_cross_shard_commands_are_rejected(fleet: Fleet) -> None:
    client = fleet[3].connect()
    (here, _), (there, _) = two_of(fleet, 0), two_of(fleet, 1)
    refused = "CROSSSLOT Keys in request don't hash to the same slot"
    moved, after = say(fleet, client, f"RENAME {here} {there}", "PING")
    assert (str(moved), after) == (refused, b"PONG")
    *_, answer = say(fleet, client, "MULTI", f"SET {here} 1", f"SET {there} 1", "EXEC")
    assert str(answer) == refused
    assert say(fleet, client, f"GET {here}", f"GET {there}") == [None, None]
    watched, second = say(fleet, client, f"WATCH {here}", f"WATCH {there}")
    assert (watched, str(second)) == (b"OK", refused)
    assert say(fleet, client, "UNWATCH", f"WATCH {there}") == [b"OK", b"OK"]


@pytest.mark.parametrize("asked", [1, 2, 3])
@before_transactions
def test_sort_rejects_patterns_that_may_refer_to_other_shards(fleet: Fleet, asked: int) -> None:
    client = fleet[asked].connect()
    assert say(fleet, client, "RPUSH {t}l 1 2", "MSET {t}w-1 b {t}w-2 a") == [2, b"OK"]
    for words in ("BY w-*", "GET # GET w-*", "BY {u}w-*", "BY {}w-* GET #", "BY *{t}", "BY w-*->{t}"):
        (refused,) = say(fleet, client, f"SORT {{t}}l {words} ALPHA")
        assert str(refused) == "CROSSSLOT Keys in request don't hash to the same slot", words
        client.send(
            hiredis.pack_command(("EVAL", "return redis.call(unpack(ARGV))", 0, "SORT", "{t}l", *words.split()))
        )
        fleet.settle()
        assert "non local key" in str(client.replies()), words
    found = say(fleet, client, "SORT {t}l BY {t}w-* GET # GET {t}w-* ALPHA", "SORT_RO {t}l BY nothing GET #")
    assert found == [[b"2", b"a", b"1", b"b"], [b"1", b"2"]]


def test_sort_with_an_invalid_argument_is_not_logged_on_another_shard(fleet: Fleet) -> None:
    shards = fleet[1].node.shards
    for key in KEYS:
        place = fleet[1].node.slot_map.shard_indexes[key_slot(key.encode())]
        logged = [shard_ctx.shard.applied.index for shard_ctx in shards if shard_ctx.shard_index != place]
        (refused,) = say(fleet, fleet[1].connect(), f"SORT {key} LIMIT x 100")
        assert str(refused) == "ERR value is not an integer or out of range"
        assert [shard_ctx.shard.applied.index for shard_ctx in shards if shard_ctx.shard_index != place] == logged


@pytest.mark.slow(quick_cases=1)
@pytest.mark.parametrize("words", ["SORT {key} STORE store ALPHA", "GEORADIUS {key} 1 1 9 m STORE store ASC"])
@before_transactions
def test_a_destination_key_named_like_an_option_is_routed_correctly(fleet: Fleet, words: str) -> None:
    client = fleet[3].connect()
    for key in KEYS:
        (answer,) = say(fleet, client, f"GEOADD {key} 1 1 1") and say(fleet, client, words.format(key=key))
        if place(fleet, key) == place(fleet, "store"):
            assert answer == 1
            assert say(fleet, client, "DEL store") == [1]
        else:
            assert str(answer).startswith("CROSSSLOT")


@pytest.mark.slow(quick_cases=2)
@pytest.mark.parametrize("call", ["FLUSHALL", "FLUSHDB", "SWAPDB 0 1", "DBSIZE", "KEYS *", "SCAN 0"])
@before_transactions
def test_a_script_cannot_run_an_all_shard_command_on_one_shard(fleet: Fleet, call: str) -> None:
    client, words = fleet[3].connect(), call.split()
    assert say(fleet, client, f"MSET {' v '.join(KEYS)} v") == [b"OK"]
    client.send(hiredis.pack_command(("EVAL", "return redis.call(unpack(ARGV))", 0, *words)))
    fleet.settle()
    (refused,) = client.replies()
    assert f"'{words[0].lower()}' affects all shards" in str(refused)
    assert say(fleet, client, "DBSIZE") == [len(KEYS)]


@pytest.mark.slow(quick_cases=1)
@pytest.mark.parametrize("call", ["FLUSHALL", "SWAPDB 0 1"])
def test_an_idempotent_write_runs_an_all_shard_command_on_all_shards(fleet: Fleet, call: str) -> None:
    know_each_other(fleet)
    pairs = " ".join(f"{key} v" for key in KEYS)
    _, reply, count = say(fleet, fleet[3].connect(), f"MSET {pairs}", f"REDRAFT ONCE name {call}", "DBSIZE")
    assert (reply, count) == (b"OK", 0)


def test_a_script_accesses_undeclared_keys_of_any_shard(fleet: Fleet) -> None:
    client = fleet[3].connect()
    (here, also_here), (there, _) = two_of(fleet, 1), two_of(fleet, 0)
    call = hiredis.pack_command(("EVAL", "return redis.call('SET', ARGV[1], 'v')", 1, here, also_here))
    client.send(call)
    fleet.settle()
    assert client.replies() == [b"OK"]
    client.send(call.replace(also_here.encode(), there.encode()) if len(there) == len(also_here) else call)
    assert say(fleet, client, f"GET {there}") == [b"OK", b"v"]


def test_a_script_does_not_see_a_migrating_key_as_missing(fleet: Fleet) -> None:
    client, key = fleet[3].connect(), two_of(fleet, 1)[0]
    know_each_other(fleet)
    assert say(fleet, client, f"SET {key} v") == [b"OK"]
    for node in (1, 2, 3):
        fleet[node].node.shards[1].shard.closed = frozenset({key_slot(key.encode())})
        assert fleet[node].node.slot_map.refresh()
    client.send(hiredis.pack_command(("EVAL", "return redis.call('GET', ARGV[1])", 0, key)))
    fleet.settle()
    assert client.replies() == []
    for node in (1, 2, 3):
        fleet[node].node.shards[1].shard.closed = frozenset()
        fleet[node].node.routing.refresh()
    fleet.pass_time(500)
    assert client.replies() == [b"v"]


@pytest.mark.slow
def test_disconnecting_removes_the_watches_on_any_shard(fleet: Fleet) -> None:
    for number in (0, 1):
        client = fleet[1].connect()
        assert say(fleet, client, f"WATCH {two_of(fleet, number)[0]}") == [b"OK"]
        client.hang_up()
    fleet.settle()
    assert not any(shard_ctx.watches.watchers for node in (1, 2, 3) for shard_ctx in fleet[node].node.shards)


@pytest.mark.slow(quick_cases=1)
@pytest.mark.parametrize("asked", [1, 2, 3])
def test_splittable_commands_are_scattered_and_their_replies_merged(fleet: Fleet, asked: int) -> None:
    client = fleet[asked].connect()
    pairs = " ".join(f"{key} {key}" for key in KEYS)
    assert say(fleet, client, f"MSET {pairs}", "DBSIZE") == [b"OK", len(KEYS)]
    backwards = [*reversed(KEYS), "absent", KEYS[0]]
    (found,) = say(fleet, client, f"MGET {' '.join(backwards)}")
    assert found == [None if key == "absent" else key.encode() for key in backwards]
    counted = " ".join(KEYS)
    assert say(fleet, client, f"EXISTS {counted} absent", f"TOUCH {counted}") == [len(KEYS)] * 2
    keys, some = say(fleet, client, "KEYS key-*", "RANDOMKEY")
    assert sorted(cast(list[bytes], keys)) == sorted(key.encode() for key in KEYS)
    assert some in cast(list[bytes], keys)
    assert say(fleet, client, f"SET {KEYS[0]} 1", f"MGET {KEYS[0]} {KEYS[1]}", f"DEL {counted} absent", "PING") == [
        b"OK", [b"1", KEYS[1].encode()], len(KEYS), b"PONG",
    ]  # fmt: skip
    assert say(fleet, client, f"MSET {pairs}", "FLUSHALL", "DBSIZE", "RANDOMKEY") == [b"OK", b"OK", 0, None]


@pytest.mark.slow(quick_cases=2)
@pytest.mark.parametrize("asked", [1, 2, 3])
def test_no_shard_executes_part_of_a_command_with_a_missing_argument(fleet: Fleet, asked: int) -> None:
    pairs = " ".join(f"{key} v" for key in KEYS)
    logged = [shard_ctx.shard.applied.index for shard_ctx in fleet[1].node.shards]
    (refused, count) = say(fleet, fleet[asked].connect(), f"MSET {pairs} last", "DBSIZE")
    assert str(refused) == "ERR wrong number of arguments for 'mset' command"
    assert count == 0
    assert [shard_ctx.shard.applied.index for shard_ctx in fleet[1].node.shards] == logged


@pytest.mark.slow
def test_a_partly_applied_write_is_not_reported_as_not_executed() -> None:
    class OldWorld(WorldWithoutTransactions, PartiallyReplicatedWorld):
        pass

    fleet = Fleet(world=OldWorld)
    fleet.elect()
    fleet.pass_time(3000)
    fleet.kill(3)  # half of the shards have no majority without it
    fleet.pass_time(3000)
    client = fleet[1].connect()
    client.ask(f"MSET {' v '.join(KEYS)} v")
    fleet.pass_time(9000)
    (answer,) = client.replies()
    assert str(answer).startswith("UNKNOWN ")


def test_a_scan_goes_from_shard_to_shard_by_its_cursor_on_any_node(fleet: Fleet) -> None:
    names = [f"key-{number}" for number in range(300)]
    client = fleet[3].connect()
    assert say(fleet, client, "MSET " + " ".join(f"{name} v" for name in names)) == [b"OK"]
    cursor, found = b"0", []
    for call in range(200):
        ((cursor, keys),) = cast(
            list[tuple[bytes, list[bytes]]], say(fleet, fleet[call % 3 + 1].connect(), f"SCAN {cursor.decode()}")
        )
        found += keys
        if cursor == b"0":
            break
    assert sorted(found) == sorted(name.encode() for name in names)


@before_transactions
def test_atomic_all_shard_commands_are_rejected_with_a_reason(fleet: Fleet) -> None:
    client = fleet[1].connect()
    swapped, multi, queued, answer = say(fleet, client, "SWAPDB 0 1", "MULTI", "DBSIZE", "EXEC")
    assert str(swapped) == str(queued).replace("dbsize", "swapdb")
    assert str(swapped).startswith("ERR 'swapdb' affects all shards")
    assert (multi, str(answer)) == (b"OK", "EXECABORT Transaction discarded because of previous errors.")
    refused, after = say(fleet, client, f"MSETNX {' '.join(f'{key} v' for key in KEYS)}", "DBSIZE")
    assert str(refused).startswith("CROSSSLOT")
    assert after == 0


def test_scripts_are_known_to_all_shards(fleet: Fleet) -> None:
    client = fleet[3].connect()
    client.send(hiredis.pack_command(("SCRIPT", "LOAD", "return KEYS[1]")))
    fleet.settle()
    (sha,) = client.replies()
    assert say(fleet, client, f"SCRIPT EXISTS {sha.decode()} {'0' * 40}") == [[1, 0]]
    for key in KEYS:
        assert say(fleet, client, f"EVALSHA {sha.decode()} 1 {key}") == [key.encode()]


@pytest.mark.slow(quick_cases=1)
@pytest.mark.parametrize("call", ["EVAL", "EVAL_RO"])
@pytest.mark.parametrize("asked", [2, 3])
def test_a_script_sent_to_a_node_can_be_called_there_for_any_shard(fleet: Fleet, asked: int, call: str) -> None:
    """As in Redis. Clients send the source once per connection, and ioredis surfaces a second NOSCRIPT to the
    application."""
    client, by_sha = fleet[asked].connect(), call.replace("EVAL", "EVALSHA")
    source = "return(KEYS[1])"
    sha = sha1(source.encode())
    (refused,) = say(fleet, client, f"{by_sha} {sha} 1 {KEYS[0]}")
    assert str(refused).startswith("NOSCRIPT ")
    assert say(fleet, client, f"{call} {source} 1 {KEYS[0]}") == [KEYS[0].encode()]
    assert say(fleet, client, *[f"{by_sha} {sha} 1 {key}" for key in KEYS]) == [key.encode() for key in KEYS]
    assert say(fleet, client, "SCRIPT FLUSH") == [b"OK"]
    for key in KEYS:
        assert str(say(fleet, client, f"{by_sha} {sha} 1 {key}")[0]).startswith("NOSCRIPT ")
    fleet.pass_time(1000)  # by then all replicas have heard of that
    assert say(fleet, client, f"{call} {source} 1 {KEYS[0]}", f"{by_sha} {sha} 1 {KEYS[1]}") == [
        KEYS[0].encode(), KEYS[1].encode(),
    ]  # fmt: skip


@pytest.mark.slow
def test_a_disconnect_during_scatter_gather_leaks_no_state(fleet: Fleet) -> None:
    fleet.kill(2)
    client = fleet[3].connect()
    assert say(fleet, client, f"MGET {' '.join(KEYS)}") == []
    client.hang_up()
    fleet.settle()
    assert not fleet[3].node.registry.sub_sessions


@pytest.mark.slow(quick_cases=1)
def test_a_leaderless_shard_fails_the_whole_command_in_time(fleet: Fleet) -> None:
    fleet.kill(1)
    fleet.kill(2)
    client = fleet[3].connect()
    assert say(fleet, client, "DBSIZE", "PING") == []
    fleet.pass_time(6000)
    lost, after = client.replies()
    assert str(lost).startswith("CLUSTERDOWN")
    assert after == b"PONG"


@pytest.mark.slow(quick_cases=1)
def test_leaders_are_balanced_across_nodes_and_stay_put(fleet: Fleet, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(leader_balancer, "MIN_TENURE_NS", 2_000_000_000)
    fleet.pass_time(4000)
    shards = len(fleet[1].node.shards)
    led = {
        place: node
        for node in (1, 2, 3)
        for place, shard_ctx in enumerate(fleet[node].node.shards)
        if shard_ctx.holds_lease
    }
    assert led == {place: place % 3 + 1 for place in range(shards)}
    terms = [shard_ctx.shard.raft.term for shard_ctx in fleet[1].node.shards]
    fleet.pass_time(4000)
    assert [shard_ctx.shard.raft.term for shard_ctx in fleet[1].node.shards] == terms


def test_a_slot_map_query_waits_until_each_shard_has_a_leader() -> None:
    fleet = led_by_two(FourShardWorld)
    client = fleet[3].connect()
    fleet[3].node.shards[3].shard.raft.on_input()
    fleet[3].node.shards[3].shard.raft.leader_id = NO_NODE  # until it is reachable again
    assert say(fleet, client, "CLUSTER SLOTS") == []
    fleet.pass_time(1000)
    (ranges,) = cast(list[list[list[Any]]], client.replies())
    assert [leader[0] for _, _, leader, *_ in ranges] == [b"10.0.0.1", b"10.0.0.2", b"10.0.0.2", b"10.0.0.2"]


@pytest.mark.slow
def test_the_slot_map_is_served_locally_once_all_leaders_are_known() -> None:
    """It is not forwarded to the first leader found, which may know no other leader."""
    fleet = led_by_two(FourShardWorld, redirect="moved")
    fleet.cut_between(1, 2)
    fleet.pass_time(3000)
    assert [shard_ctx.redirect.leader() for shard_ctx in fleet[1].node.shards] == [1, NO_NODE, NO_NODE, NO_NODE]
    client = fleet[3].connect()
    for place in (0, 2):
        fleet[3].node.shards[place].shard.raft.on_input()
        fleet[3].node.shards[place].shard.raft.leader_id = NO_NODE  # until it is reachable again
    assert say(fleet, client, "CLUSTER SLOTS") == []
    fleet.pass_time(1000)
    (ranges,) = cast(list[list[list[Any]]], client.replies())
    assert [leader[0] for _, _, leader, *_ in ranges] == [b"10.0.0.1", b"10.0.0.2", b"10.0.0.2", b"10.0.0.2"]


def test_with_redirect_moved_clients_go_to_the_leader_of_each_slot() -> None:
    fleet = led_by_two(FourShardWorld, redirect="moved")
    clients = {node: fleet[node].connect() for node in (1, 2, 3)}
    for key in KEYS:
        leader = 1 if place(fleet, key) == 0 else 2
        for node, client in clients.items():
            (answer,) = say(fleet, client, f"SET {key} v")
            moved = f"MOVED {key_slot(key.encode())} 10.0.0.{leader}:7000"
            assert answer == b"OK" if node == leader else str(answer) == moved
    here = sum(place(fleet, key) == 0 for key in KEYS)
    assert say(fleet, clients[1], "DBSIZE") == [here]
    assert say(fleet, clients[2], "DBSIZE") == [len(KEYS) - here]
    ranges = cast(list[list[Any]], say(fleet, clients[3], "CLUSTER SLOTS")[0])
    assert [(first, last, leader[0]) for first, last, leader, *_ in ranges] == [
        (0, 4095, b"10.0.0.1"), (4096, 8191, b"10.0.0.2"), (8192, 12287, b"10.0.0.2"), (12288, 16383, b"10.0.0.2"),
    ]  # fmt: skip
    first, second = two_of(fleet, 1)
    assert str(say(fleet, clients[2], f"MGET {first} {second}")[0]).startswith("CROSSSLOT")


class WorldOfMany(ShardedWorld):
    """A cluster with many shards."""

    shards = 24


@pytest.mark.slow
def test_all_shards_of_a_lost_leader_fail_over_promptly_and_evenly() -> None:
    fleet = led_by_two(WorldOfMany)
    fleet.kill(2)
    fleet.pass_time(fleet[1].settings.election_timeout + 3 * RAFT_TICK_MS)
    led = {node: [shard_ctx.holds_lease for shard_ctx in fleet[node].node.shards].count(True) for node in (1, 3)}
    assert sorted(led.values()) == [12, 12]


def test_keys_of_an_idle_shard_expire_on_time() -> None:
    world = ShardedWorld()
    client = world.connect()
    key = next(key for key in KEYS if shard_index_of(key.encode(), world) == 1)
    assert client.pipeline(f"SET {key} v PX 10", f"GET {key}") == [b"OK", b"v"]
    for _ in range(4):
        world.advance(1)
    assert not world.node.scheduler.groups
    world.clock.ns += 6_000_000
    assert client(f"GET {key}") is None


def test_a_tick_visits_no_shard_for_a_read_that_is_answered_at_once() -> None:
    world = World()
    client = world.connect()
    assert client("SET k v PX 100") == b"OK"
    assert [client("GET k") for _ in range(3)] == [b"v"] * 3
    assert not world.node.scheduler.groups
    assert client.pipeline("APPEND k w", "GET k") == [2, b"vw"]
    world.clock.ns += 100_000_000
    assert client("GET k") is None


def test_commands_after_a_multi_shard_command_do_not_wait_for_a_timer() -> None:
    """Each command completes as the tick's replies are sent, so the next needs a tick that nothing else schedules."""
    client = FourShardWorld().connect()
    assert client.pipeline(f"DEL {' '.join(KEYS)}", *[f"EXISTS {' '.join(KEYS)}"] * 5, "PING") == [0] * 6 + [b"PONG"]


def test_statistics_are_summed_over_all_shards() -> None:
    client = FourShardWorld().connect()
    assert client.pipeline(*[f"RPUSH {key} {' '.join(['v'] * 100)}" for key in KEYS]) == [100] * len(KEYS)
    client.pipeline(*[f"EVAL return{{{number}}} 1 {key}" for number, key in enumerate(KEYS)])
    client.pipeline("CONFIG RESETSTAT", "DBSIZE", f"EXISTS {' '.join(KEYS)}")
    stats = client("MEMORY STATS")
    assert stats[stats.index(b"keys.count") + 1] == len(KEYS)
    client.pipeline("FLUSHALL ASYNC", "PING")
    reported = client("INFO everything").decode()
    for line in ("cmdstat_dbsize:calls=1,", "cmdstat_exists:calls=1,", "cmdstat_flushall:calls=1,"):
        assert line in reported
    assert f"keyspace_hits:{len(KEYS)}\r\n" in reported
    assert f"number_of_cached_scripts:{len(KEYS)}\r\n" in reported
    pending, freed = (
        int(reported.split(f"{name}_objects:")[1].split("\r")[0]) for name in ("lazyfree_pending", "lazyfreed")
    )
    assert pending + freed == len(KEYS)


def transfer_leadership(fleet: Fleet, shard: int, to: int) -> None:
    """Have another node lead a shard."""
    shard_ctx = next(
        world.node.shards[shard] for world in fleet.worlds.values() if world.node.shards[shard].holds_lease
    )
    shard_ctx.leadership.transfer_leadership(shard_ctx.shard.raft, NodeId(to))
    shard_ctx.activate()
    fleet.settle()
    fleet.pass_time(RAFT_TICK_MS)
    assert fleet[to].node.shards[shard].holds_lease


def led_by_two_for_long(monkeypatch: pytest.MonkeyPatch) -> Fleet:
    """The first two of three nodes have led all shards for some time, and keep them; all keys are there."""
    monkeypatch.setattr(leader_balancer, "MIN_TENURE_NS", 1 << 62)
    fleet = led_by_two(FourShardWorld, redirect="moved")
    say(fleet, fleet[1].connect(), "CLIENT REDIRECT PROXY", *[f"SET {key} v" for key in KEYS])
    fleet.pass_time(STALE_TOPOLOGY_MS + RAFT_TICK_MS)
    return fleet


def reports_of_all(fleet: Fleet, clients: list[Client]) -> list[int]:
    """Return the key count that each client sees."""
    return [len(cast(list[bytes], say(fleet, client, "KEYS *")[0])) for client in clients]


@pytest.mark.slow
def test_a_client_that_queries_an_incomplete_set_of_leaders_sees_all_keys(monkeypatch: pytest.MonkeyPatch) -> None:
    """Otherwise the keys of an omitted leader stay invisible until the client accesses one. The connection stays open,
    since closing it would fail other requests."""
    fleet = led_by_two_for_long(monkeypatch)
    clients = [fleet[node].connect() for node in (1, 2)]
    here = reports_of_all(fleet, clients)
    assert sum(here) == len(KEYS)
    transfer_leadership(fleet, 3, to=3)
    late = fleet[2].connect()  # the client may have fetched its slot map earlier
    assert reports_of_all(fleet, [*clients, late]) == [len(KEYS)] * 3
    fleet.pass_time(STALE_TOPOLOGY_MS + RAFT_TICK_MS)
    assert reports_of_all(fleet, [*clients, late]) == [here[0], here[1], here[1]]
    lost = next(key for key in KEYS if place(fleet, key) == 3)
    assert str(say(fleet, clients[1], f"GET {lost}")[0]).startswith("MOVED")
    now = sum(place(fleet, key) in (1, 2) for key in KEYS)
    assert reports_of_all(fleet, [clients[1], late, fleet[2].connect()]) == [now, here[1], now]
    assert say(fleet, late, "FLUSHALL", "PING") == [b"OK", b"PONG"]
    assert reports_of_all(fleet, [fleet[3].connect()]) == [0]


@pytest.mark.slow
def test_a_client_that_queries_each_leader_counts_every_key_once(monkeypatch: pytest.MonkeyPatch) -> None:
    """A client whose slot map may be stale is disconnected, so that it refreshes the map."""
    fleet = led_by_two_for_long(monkeypatch)
    clients = [fleet[node].connect() for node in (1, 2)]
    counts = [int(cast(int, say(fleet, client, "DBSIZE")[0])) for client in clients]
    assert sum(counts) == len(KEYS)
    transfer_leadership(fleet, 3, to=3)
    assert say(fleet, clients[0], "DBSIZE") == [counts[0]]  # this node has never led the shard
    assert say(fleet, clients[1], "PING", "DBSIZE", "PING") == [b"PONG"]
    assert clients[1].closed
    clients = [fleet[node].connect() for node in (1, 2, 3)]
    assert sum(int(cast(int, say(fleet, client, "DBSIZE")[0])) for client in clients) == len(KEYS)


@pytest.mark.slow
def test_scanning_each_leader_finds_all_keys_across_leader_changes(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    fleet = led_by_two_for_long(monkeypatch)
    clients = {node: fleet[node].connect() for node in (1, 2)}
    found: set[bytes] = set()
    cursors = dict.fromkeys(clients, b"0")

    def scan(node: int, times: int) -> None:
        for _ in range(times):
            cursor, keys = cast(
                tuple[bytes, list[bytes]], say(fleet, clients[node], f"SCAN {cursors[node].decode()} COUNT 2")[0]
            )
            found.update(keys)
            cursors[node] = cursor
            if cursor == b"0":
                return

    scan(1, 100)  # all of the first shard, which it leads
    scan(2, 2)
    assert len(found) < len(KEYS)
    transfer_leadership(fleet, 3, to=1)
    fleet.pass_time(STALE_TOPOLOGY_MS + RAFT_TICK_MS)
    scan(2, 100)
    assert found == {key.encode() for key in KEYS}


def test_the_slot_map_requires_auth_even_while_a_shard_has_no_leader() -> None:
    fleet = Fleet(world=FourShardWorld, requirepass="secret")
    client = fleet[1].connect()
    client.ask("CLUSTER SLOTS")
    fleet.cut(1)
    fleet.pass_time(LEADERS_MS + 100)
    assert client.raw == b"-NOAUTH Authentication required.\r\n"
