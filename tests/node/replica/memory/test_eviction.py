"""Eviction at `maxmemory` removes the same keys on every node."""

from __future__ import annotations

from itertools import pairwise
from random import Random

import pytest

from redraft.ids import NodeId
from redraft.slots import key_slot
from support.fleet import RAFT_TICK_MS, Fleet, say
from support.processes import ReplyError
from support.shards import ShardedWorld, shard_index_of
from support.world import Client, World

LIMIT = 100_000
POLICIES = [f"{whose}-{rule}" for whose in ("allkeys", "volatile") for rule in ("lru", "lfu", "random")] + [
    "volatile-ttl"
]
OOM = "OOM command not allowed when used memory > 'maxmemory'."


def info(client: Client, section: str) -> dict[str, str]:
    return dict(line.split(":", 1) for line in client(f"INFO {section}").decode().splitlines() if ":" in line)


def used(client: Client) -> int:
    """Return the memory usage that `maxmemory` limits."""
    reported = info(client, "memory")
    return int(reported["used_memory"]) - int(reported["mem_not_counted_for_evict"])


def fill(client: Client, keys: int, *, name: str = "key", rest: str = "") -> list[object]:
    return client.pipeline(*(f"SET {name}:{number} {'x' * 100}{rest}" for number in range(keys)))


@pytest.mark.slow(quick_cases=1)
@pytest.mark.parametrize("policy", POLICIES)
def test_keys_are_evicted_until_the_rest_fit(policy: str) -> None:
    client = World(maxmemory=LIMIT, maxmemory_policy=policy).connect()
    rest = " EX 1000" if policy.startswith("volatile") else ""
    for part in range(10):
        assert set(fill(client, 200, name=f"key{part}", rest=rest)) == {b"OK"}
        client("PING")
        assert LIMIT * 0.9 < used(client) <= LIMIT or part == 0
    kept = client("DBSIZE")
    assert int(info(client, "stats")["evicted_keys"]) == 2000 - kept
    assert int(info(client, "stats")["current_eviction_exceeded_time"]) == 0


@pytest.mark.parametrize("policy", ["volatile-lru", "volatile-lfu", "volatile-random", "volatile-ttl"])
def test_volatile_policies_keep_keys_without_a_ttl_and_report_oom(policy: str) -> None:
    client = World(maxmemory=LIMIT, maxmemory_policy=policy).connect()
    client.pipeline(*(f"SET due:{number} {'x' * 100} EX 1000" for number in range(100)))
    replies = fill(client, 1000)
    assert replies[-1].args == (OOM,)
    assert client("EXISTS due:1 due:50 due:99") == 0
    assert client("DBSIZE") == replies.count(b"OK") > 300


@pytest.mark.slow
@pytest.mark.parametrize("policy", [policy for policy in POLICIES if policy.startswith("volatile")])
def test_a_key_whose_ttl_is_being_removed_is_not_evicted(policy: str) -> None:
    world = World(maxmemory=LIMIT, maxmemory_policy=policy)
    client, other = world.connect(), world.connect()
    fill(client, 150, rest=" EX 1000")
    world.hold = True
    client.ask(*(f"PERSIST key:{number}" for number in range(100)), "SET key:100 lasting")
    world.tick()
    other.ask(f"CONFIG SET maxmemory {LIMIT // 10}")
    world.tick()
    world.tick()
    world.release()
    assert client.replies() == [1] * 100 + [b"OK"]
    assert client("EXISTS " + " ".join(f"key:{number}" for number in range(101))) == 101
    assert client("DBSIZE") == 101


@pytest.mark.parametrize("policy", ["allkeys-lru", "volatile-lru"])
def test_an_idle_shard_evicts_for_another_shard(policy: str) -> None:
    client = ShardedWorld(maxmemory=3 * LIMIT, maxmemory_policy=policy).connect()
    first, second = ([f"key:{n}" for n in range(900) if key_slot(b"key:%d" % n) // 8192 == part] for part in (0, 1))
    client.pipeline(*(f"SET {key} {'x' * 1000} EX 1000" for key in first[:300]))
    for part in range(0, 200, 10):
        assert set(client.pipeline(*(f"SET {key} {'x' * 1000}" for key in second[part : part + 10]))) == {b"OK"}
    assert client("EXISTS " + " ".join(second[150:200])) > 40
    assert used(client) < 3.1 * LIMIT


def test_a_policy_change_applies_immediately_to_quiesced_shards() -> None:
    world = ShardedWorld(maxmemory=LIMIT, maxmemory_policy="allkeys-lru")
    client = world.connect()
    first, second = ({shard_index_of(b"%d" % n, world): str(n) for n in range(20)}[place] for place in (0, 1))
    client(f"SET {second} {'x' * 50_000}")
    while not world.node.shards[1].is_quiesced:
        world.advance(RAFT_TICK_MS)
        world.node.raft_tick()
        world.settle()
    client("CONFIG SET maxmemory-policy noeviction")
    reported = [str(client(f"APPEND {first} {'x' * 20_000}")) for _ in range(4)]
    assert reported == ["20000", "40000", "60000", OOM]


def test_nothing_is_evicted_while_clients_are_paused() -> None:
    world = World(maxmemory_policy="allkeys-lru")
    client = world.connect()
    fill(client, 100)
    client.pipeline("CLIENT PAUSE 1000 WRITE", "CONFIG SET maxmemory 1")
    assert client("DBSIZE") == 100
    world.advance(1000)
    world.settle()
    assert client("DBSIZE") == 0


def test_the_key_closest_to_expiry_is_evicted_first() -> None:
    client = World(maxmemory=LIMIT, maxmemory_policy="volatile-ttl").connect()
    numbers = list(range(1000))
    Random(1).shuffle(numbers)
    for first in range(0, 1000, 20):
        client.pipeline(*(f"SET {number} {'x' * 100} EX {1000 + number}" for number in numbers[first : first + 20]))
    kept = sorted(int(key) for key in client("KEYS *"))
    assert 150 < len(kept) < 300
    # Eviction overshoots slightly, and later keys use the space.
    assert kept[20] > 1000 - 1.2 * len(kept)


def test_lru_keeps_recently_read_keys() -> None:
    world = World(maxmemory=LIMIT, maxmemory_policy="allkeys-lru")
    client = world.connect()
    for _ in range(20):
        world.advance(1000)
        client.pipeline(*(f"SET key:{number} value EX 9999" for number in range(10)))
    loved = [f"GET loved:{number}" for number in range(50)]
    client.pipeline(*(f"SET loved:{number} x" for number in range(50)))
    for part in range(40):
        world.advance(1000)
        assert client.pipeline(*loved).count(b"x") >= 48
        fill(client, 50, name=f"other{part}")
    assert int(info(client, "stats")["evicted_keys"]) > 1000


def test_lfu_keeps_frequently_read_keys_over_recently_read_ones() -> None:
    world = World(maxmemory=LIMIT, maxmemory_policy="allkeys-lfu")
    client = world.connect()
    client.pipeline(*(f"SET loved:{number} x" for number in range(50)))
    for _ in range(50):
        client.pipeline(*(f"GET loved:{number}" for number in range(50)))
    for part in range(40):
        fill(client, 50, name=f"other{part}")
    assert client.pipeline(*(f"GET loved:{number}" for number in range(50))).count(b"x") >= 48


def test_idle_time_and_frequency_are_accurate_when_eviction_is_enabled() -> None:
    world = World(maxmemory_policy="allkeys-lru")
    client = world.connect()
    client("SET a 1")
    world.advance(5000)
    client.pipeline("TYPE a", "TTL a", "EXISTS a", "OBJECT ENCODING a", "MEMORY USAGE a")
    assert client("OBJECT IDLETIME a") == 5
    client("GET a")
    assert client("OBJECT IDLETIME a") == 0
    assert isinstance(client("OBJECT FREQ a"), ReplyError)
    client("CONFIG SET maxmemory-policy volatile-lfu")
    assert isinstance(client("OBJECT IDLETIME a"), ReplyError)
    client("SET b 1")
    assert client("OBJECT FREQ b") == 5
    client("GET b")
    assert client("OBJECT FREQ b") == 6
    client.pipeline(*["GET b"] * 1000)
    assert 8 < (most := client("OBJECT FREQ b")) < 40
    world.advance(3 * 60_000)
    assert client("OBJECT FREQ b") == most - 3
    client.pipeline("DEL b", "SET b 1")
    assert client("OBJECT FREQ b") == 5
    client("CONFIG SET maxmemory-policy noeviction")
    assert client("OBJECT IDLETIME b") == 0


@pytest.mark.parametrize(
    "read", ["EVAL return{redis.call('GET',KEYS[1])} 1 a", "EVAL_RO return{redis.call('GET',KEYS[1])} 1 a"]
)
@pytest.mark.parametrize("within", [[], ["MULTI"]])
def test_a_script_read_counts_as_an_access(read: str, within: list[str]) -> None:
    client = World(maxmemory_policy="allkeys-lru").connect()
    client("SET a 1")
    client.world.advance(5000)
    client.pipeline(*within, read, *(["EXEC"] if within else []))
    assert client("OBJECT IDLETIME a") == 0


def test_evicting_a_watched_key_aborts_the_transaction() -> None:
    world = World(maxmemory_policy="allkeys-lru")
    client, other = world.connect(), world.connect()
    client.pipeline("SET a 1", "WATCH a", "MULTI", "GET a")
    other("CONFIG SET maxmemory 1")
    assert client("EXEC") is None
    assert other("DBSIZE") == 0


def test_keys_are_evicted_from_all_databases() -> None:
    client = World(maxmemory_policy="allkeys-random").connect()
    for number in range(3):
        client(f"SELECT {number}")
        fill(client, 100)
    client.pipeline("MOVE key:1 5", "SELECT 5", "COPY key:1 copy DB 7", "SWAPDB 0 9")
    client("CONFIG SET maxmemory 1")
    client("PING")
    assert used(client) == 0
    assert client("SET a 1") == b"OK"


def test_keys_loaded_at_startup_can_be_evicted() -> None:
    world = World()
    fill(world.connect(), 1000)
    world.restart()
    client = world.connect()
    client.pipeline("CONFIG SET maxmemory-policy allkeys-lfu", f"CONFIG SET maxmemory {LIMIT}")
    client("PING")
    assert LIMIT * 0.9 < used(client) <= LIMIT


@pytest.mark.slow
@pytest.mark.parametrize("policy", ["allkeys-lru", "volatile-lfu", "volatile-ttl"])
def test_replicas_agree_and_a_new_leader_continues_evicting(policy: str) -> None:
    fleet = Fleet(maxmemory=LIMIT, maxmemory_policy=policy)
    fleet.elect(1)
    fleet.pass_time(500)  # Nothing is evicted until the cluster metadata exists.
    random = Random(1)
    for leader in (1, 2):
        clients = [fleet[node].connect() for node in (1, 2, 3)]
        for _ in range(6):
            for client in clients:
                numbers = [random.randrange(3000) for _ in range(40)]
                client.ask(*(f"SET {number} {'x' * 100} EX 1000" for number in numbers), f"GET {numbers[0]}")
            fleet.settle()
        fleet.pass_time(100)
        keyspaces = [fleet[node].node.shards[0].shard.keyspace for node in (1, 2, 3)]
        held = [[sorted(segment.items()) for segment in each.databases[0].segments] for each in keyspaces]
        assert held[0] == held[1]
        assert held[1] == held[2]
        assert LIMIT * 0.8 < keyspaces[0].memory_bytes() <= LIMIT
        assert fleet[leader].node.shards[0].evictor.evicted_keys > 100
        if leader == 1:
            fleet[1].node.shards[0].leadership.transfer_leadership(fleet[1].node.shards[0].shard.raft, NodeId(2))
            fleet.pass_time(100)
            assert fleet.leader() == 2


@pytest.mark.slow(quick_cases=1)
@pytest.mark.parametrize(("policy", "question"), [("allkeys-lru", "IDLETIME"), ("allkeys-lfu", "FREQ")])
def test_follower_reads_are_reported_to_the_leader(policy: str, question: str) -> None:
    fleet = Fleet(maxmemory_policy=policy)
    fleet.elect(1)
    here, there = fleet[1].connect(), fleet[3].connect()
    say(fleet, here, "SET a 1")
    fleet.pass_time(5000)
    before = say(fleet, here, f"OBJECT {question} a")
    for _ in range(10):
        say(fleet, there, "GET a")
    fleet.pass_time(100)
    after = say(fleet, here, f"OBJECT {question} a")
    assert (before, after) == ([5], [0]) if question == "IDLETIME" else after > before


def test_eviction_after_lowering_the_limit_spans_several_ticks() -> None:
    """On a single node an eviction applies immediately, and the check repeats within the same tick."""
    world = World(maxmemory_policy="allkeys-lru")
    client = world.connect()
    fill(client, 3000)
    world.clock.look_ns = 100_000
    client.ask(f"CONFIG SET maxmemory {used(client) // 5}")
    keys = [3000]
    while world.wants_tick() or keys[-1] == 3000:
        world.tick()
        keys.append(len(world.node.shards[0].shard.keyspace.databases[0]))
    assert keys[-1] < 800
    assert max(before - now for before, now in pairwise(keys)) <= 500


def test_eviction_entries_for_long_keys_need_no_quota() -> None:
    """A pending eviction entry contains the key names, and its size must not trigger more eviction."""
    world = World(maxmemory_policy="allkeys-lru")
    client = world.connect()
    client.pipeline(*(f"SET {'k' * 2000}{number} v" for number in range(1000)))
    limit = used(client) * 9 // 10
    world.hold = True
    client.ask(f"CONFIG SET maxmemory {limit}")
    for _ in range(50):
        world.tick()
    world.release()
    client.replies()
    assert 880 < client("DBSIZE") <= 900


@pytest.mark.parametrize("policy", ["allkeys-lru", "volatile-ttl"])
def test_with_only_idempotency_records_left_the_node_reports_oom_and_idles(policy: str) -> None:
    """Idempotency records cannot be evicted before they expire."""
    world = World(maxmemory_policy=policy)
    client = world.connect()
    client(f"SET a {'x' * 50_000} EX 1000")
    client("REDRAFT ONCE name GETDEL a")
    client("CONFIG SET maxmemory 10000")
    assert client("SET b 1").args == (OOM,)


@pytest.mark.slow
def test_eviction_for_a_large_value_spans_several_ticks(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("redraft.node.replica.memory.node_eviction.GROWTH_BUDGET_NS", 2_000_000)
    world = World(maxmemory_policy="allkeys-lru")
    client, database = world.connect(), world.node.shards[0].shard.keyspace.databases[0]
    fill(client, 7000)
    world.advance(100)  # the key indexes take memory too
    limit = used(client)
    client.pipeline(f"CONFIG SET maxmemory {limit}", "SET a 1")
    world.clock.look_ns = 1_000_000
    client.ask(f"SET large {'x' * (limit // 17)}")
    keys = [len(database)]
    for _ in range(20):
        world.tick()
        keys.append(len(database))
    assert client.replies() == [b"OK"]
    assert limit * 0.98 < used(client) <= limit
    assert max(before - now for before, now in pairwise(keys)) < 300
