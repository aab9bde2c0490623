"""Only a few shards of a node flush at a time, since each holds files open; the others follow in order."""

from __future__ import annotations

import pytest

from redraft.node.replica.flush.flush_queue import MAX_FLUSHES
from redraft.node.replica.flush.flusher import Phase
from support.shards import ShardedWorld


class WorldOfTen(ShardedWorld):
    """A cluster with more shards than may flush at a time."""

    shards = 10


def flushing(world: ShardedWorld) -> list[int]:
    return [shard_ctx.shard_index for shard_ctx in world.node.shards if shard_ctx.flusher.phase is not Phase.IDLE]


def written(**settings: object) -> ShardedWorld:
    """A node with new keys in each shard."""
    world = WorldOfTen(**settings)  # type: ignore[arg-type]
    world.finish()
    world.connect().pipeline(*[f"SET key-{number} v" for number in range(200)])
    world.settle()
    return world


@pytest.mark.parametrize("is_asked", [True, False], ids=["by BGSAVE", "by dirty keys"])
def test_all_shards_are_flushed_a_few_at_a_time(is_asked: bool) -> None:
    world = written() if is_asked else written(flush_dirty_keys=5)
    if is_asked:
        world.connect()("BGSAVE")
        world.settle()
    flushed: list[int] = []
    while world.jobs:
        assert len(flushing(world)) == min(MAX_FLUSHES, world.shards - len(flushed))
        assert not world.node.wants_tick(), "those that wait cost nothing"
        flushed += flushing(world)
        world.run_jobs()
        world.settle()
    assert sorted(flushed) == [*range(world.shards)]
    assert not any(shard_ctx.shard.keyspace.dirty_keys() for shard_ctx in world.node.shards)


def test_the_repair_of_a_log_does_not_wait_for_other_shards() -> None:
    world = written()
    world.connect()("BGSAVE")
    world.settle()
    shard_ctx = next(each for each in world.node.shards if each.shard_index not in flushing(world))
    shard_ctx.flusher.cover_gap(shard_ctx.shard.applied.index)
    world.settle()
    assert shard_ctx.shard_index in flushing(world)
