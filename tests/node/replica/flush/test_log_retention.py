"""The log is limited in bytes, across shards and while a snapshot is in transit."""

from __future__ import annotations

import pytest

from redraft.node.replica.flush.log_retention import fair_share
from support.shards import ShardedWorld
from support.world import World

VALUE = bytes(10_000)


def overwrite(world: World, key: str, times: int) -> None:
    client = world.connect()
    for _ in range(times):
        client("SET", key, VALUE)
    world.finish()
    client("BGSAVE")
    world.finish()


def stored_bytes(world: World) -> list[int]:
    return [shard_ctx.flusher._storage.log_bytes(0, 1 << 60) for shard_ctx in world.node.shards]


def stored_values(world: World) -> list[int]:
    return [size // len(VALUE) for size in stored_bytes(world)]


@pytest.mark.parametrize(("sizes", "share"), [([], 90), ([40, 50], 90), ([10, 100, 100], 40), ([99, 99, 99], 30)])
def test_small_logs_leave_their_share_to_large_ones(sizes: list[int], share: int) -> None:
    assert fair_share(sizes, 90) == share


@pytest.mark.parametrize(("limit", "kept"), [(0, 0), (100_000, 8), (1 << 20, 30)])
def test_flushed_entries_are_limited_in_bytes(limit: int, kept: int) -> None:
    world = World(log_retain_bytes=limit)
    overwrite(world, "key", 30)
    assert stored_values(world) == [kept]
    world.restart()
    assert world.connect()("GET key") == VALUE


def test_a_quiet_shard_gives_up_only_what_exceeds_its_share() -> None:
    world = ShardedWorld(log_retain_bytes=100_000)
    overwrite(world, "b", 9)
    assert stored_values(world) == [9, 0]
    overwrite(world, "a", 30)
    assert stored_values(world) == [4, 4]


def test_a_hanging_snapshot_pins_the_log_only_up_to_the_limit(caplog: pytest.LogCaptureFixture) -> None:
    world = World(log_retain_entries=0, log_retain_bytes=100_000, flush_log_bytes=30_000)
    overwrite(world, "key", 1)
    world.node.shards[0].flusher.snapshot_pins[2] = world.node.shards[0].shard.flushed
    overwrite(world, "key", 9)
    assert stored_values(world) == [9]
    overwrite(world, "key", 2)
    assert stored_values(world) == [0]
    assert "will need another snapshot" in caplog.text


def test_the_snapshot_of_a_large_shard_may_pin_as_much_as_the_shard_holds() -> None:
    world = World(log_retain_bytes=0, flush_log_bytes=30_000)
    world.connect()("SET", "large", VALUE * 20)
    overwrite(world, "key", 1)
    world.node.shards[0].flusher.snapshot_pins[2] = world.node.shards[0].shard.flushed
    overwrite(world, "key", 15)
    assert stored_values(world) == [15]
    overwrite(world, "key", 15)
    assert stored_values(world) == [0]


def test_many_shards_flush_before_each_reaches_its_own_threshold() -> None:
    class ManyShards(ShardedWorld):
        shards = 32

    world = ManyShards(log_retain_bytes=0, flush_log_bytes=100_000)
    client = world.connect()
    for number in range(64):
        client("SET", number, VALUE * 2)
        world.finish()
        assert sum(stored_bytes(world)) < 820_000
