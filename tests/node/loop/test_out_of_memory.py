"""Near its capacity a node shrinks its value cache, and then its shards refuse writes that add data."""

from __future__ import annotations

import pytest

from redraft.error_codes import NODE_FULL
from redraft.levels import KEY_INDEX
from redraft.node.loop import key_spill
from support.fleet import RAFT_TICK_MS, say
from support.shards import fleet_of_two_shards
from support.world import World

CAPACITY = 2_000_000


class Heap:
    """The memory of a process whose allocator reuses freed memory but never releases it."""

    def __init__(self, world: World) -> None:
        self._limits = world.node.clients.limits
        self._limits.measure_free = self.free_bytes
        self.size_bytes = 0

    def free_bytes(self, capacity: int) -> int:
        self.size_bytes = max(self.size_bytes, self._limits.resident_bytes())
        return capacity - self.size_bytes


@pytest.mark.slow
def test_the_cache_shrinks_before_writes_are_refused_and_deleting_helps(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(key_spill, "KEY_INDEX", KEY_INDEX + 1)  # keys cannot spill
    world = World(memory_capacity=CAPACITY)
    heap, client, cache = Heap(world), world.connect(), world.node.memory.value_cache
    keys = [str(number).zfill(10_000) for number in range(300)]

    def write(key: str) -> object:
        world.node.raft_tick()
        world.finish()
        return client("SET", key, "v" * 10_000)

    count = next(number for number, key in enumerate(keys) if write(key) != b"OK")
    assert str(write("small")) == NODE_FULL
    assert 0.8 * CAPACITY < heap.size_bytes < 0.9 * CAPACITY
    assert cache.resident_bytes <= cache.limit_bytes == CAPACITY // 32
    assert b"out_of_memory:1" in client("INFO memory")
    assert b"nearly out of memory" in client("MEMORY DOCTOR")
    assert client("STRLEN", keys[0]) == 10_000
    assert client("DEL", *keys) == count
    assert write("small") == b"OK"
    assert cache.limit_bytes == CAPACITY // 3


@pytest.mark.slow
def test_keys_spill_instead_and_no_write_is_refused() -> None:
    world = World(memory_capacity=CAPACITY)
    heap, client = Heap(world), world.connect()
    for number in range(300):
        world.node.raft_tick()
        world.finish()
        assert client("SET", str(number).zfill(10_000), "v" * 10_000) == b"OK"
    assert heap.size_bytes < 0.8 * CAPACITY
    assert client("DBSIZE") == 300


@pytest.mark.parametrize("full", [1, 3])
def test_one_full_replica_makes_its_shards_refuse_writes(full: int) -> None:
    fleet = fleet_of_two_shards()
    client = fleet[2].connect()
    assert say(fleet, client, "MSET a 1 b 1") == [b"OK"]
    fleet[full].node.clients.limits.measure_free = lambda capacity: capacity // 10
    fleet.pass_time(3 * RAFT_TICK_MS)
    for line in ("SET a 2", "MSET a 2 b 2", "EVAL redis.call('incr','a') 1 a"):
        assert str(say(fleet, client, line)[0]).startswith(NODE_FULL)
    assert say(fleet, client, "GET a", "DEL a b") == [b"1", 2]
    if full == 3:
        fleet.kill(3)
    else:
        fleet[full].node.clients.limits.measure_free = lambda capacity: capacity
    fleet.pass_time(3 * RAFT_TICK_MS)
    assert say(fleet, client, "SET a 3") == [b"OK"]


@pytest.mark.parametrize("budget", [100_000, CAPACITY * 7 // 10])
def test_cold_values_count_against_maxmemory_but_not_against_the_write_limit(budget: int) -> None:
    world = World(memory_capacity=CAPACITY, value_cache_size=budget)
    client = world.connect()
    for number in range(40):
        assert client(f"SETRANGE k{number} 99999 v") == 100_000
        world.finish()
    client("CONFIG", "SET", "maxmemory", CAPACITY)
    assert "maxmemory" in str(client("SET a 1"))


def test_a_node_releases_free_memory_before_it_refuses_writes(monkeypatch: pytest.MonkeyPatch) -> None:
    world, free_bytes = World(memory_capacity=CAPACITY), [0]
    world.node.clients.limits.measure_free = lambda capacity: free_bytes[-1]
    monkeypatch.setattr(type(world.node.process), "release_memory", lambda process: free_bytes.append(CAPACITY))
    world.node.raft_tick()
    world.settle()
    assert free_bytes == [0, CAPACITY]
    assert world.connect()("SET k v") == b"OK"
