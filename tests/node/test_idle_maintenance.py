"""An idle node flushes its log and packs the collections that commands have decoded."""

from __future__ import annotations

from redraft.keyspace.cache.packing import LIVE_TICKS
from redraft.node.replica.flush.idle_flush import MIN_BYTES, PAUSE_BYTES
from redraft.values.packed import Packed
from support.world import World


def pass_ticks(world: World, ticks: int) -> None:
    for _ in range(ticks):
        world.node.raft_tick()
        world.advance(100)
        world.finish()


def test_a_shard_is_flushed_once_when_its_writes_pause() -> None:
    world = World()
    client, flusher = world.connect(), world.node.shards[0].flusher
    client("SET", "large", bytes(MIN_BYTES))
    for _ in range(10):
        client("SET", "busy", bytes(PAUSE_BYTES))
        pass_ticks(world, 1)
    assert flusher.flushes == 0
    pass_ticks(world, 5)
    assert flusher.flushes == 1
    client("SET", "small", bytes(MIN_BYTES // 2))
    pass_ticks(world, 10)
    assert flusher.flushes == 1


def test_a_node_stays_awake_to_pack_decoded_collections() -> None:
    world = World()
    client, database = world.connect(), world.node.shards[0].shard.keyspace.database(0)
    keys = [b"%d" % number for number in range(60)]
    for key in keys:
        client("RPUSH", key, bytes(4000))
        client("LINDEX", key, 0)
    pass_ticks(world, LIVE_TICKS - 1)
    assert Packed not in map(type, database.stored_all(keys))
    assert world.node.timing.quiescence.ticks_to_deadline() == 1
    pass_ticks(world, 3)
    assert set(map(type, database.stored_all(keys))) == {Packed}
    assert world.node.timing.quiescence.ticks_to_deadline() > 1
