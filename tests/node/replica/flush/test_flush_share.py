"""A flush leaves most of a busy event loop to the clients."""

from unittest import mock

import pytest

from redraft.keyspace.flush import Flush
from redraft.node.replica.flush.flusher import MAX_SLICE_NS, REST_SLICES, SLICE_NS
from support.world import World


def test_a_flush_rests_between_slices_only_while_there_is_input():
    world = World()
    world.connect().pipeline(*(f"SET key:{number} v" for number in range(1000)))
    shard_ctx = world.node.shards[0]
    world.clock.look_ns = SLICE_NS
    shard_ctx.flusher.request()
    shard_ctx.flusher.step()

    def makes_progress(*, has_input):
        before = shard_ctx.shard.flush.remaining()
        for _ in range(3):
            shard_ctx.flusher.step(has_input=has_input)
        return shard_ctx.shard.flush.remaining() < before

    assert makes_progress(has_input=False)
    assert not makes_progress(has_input=True)
    world.clock.ns += REST_SLICES * SLICE_NS
    world.node.begin_tick()
    assert makes_progress(has_input=True)


@pytest.mark.parametrize(
    ("dirty_keys", "tick_ms", "slice_ms"), [(400, 10, 1), (600, 10, 10), (600, 500, MAX_SLICE_NS // 1_000_000)]
)
def test_a_flush_that_falls_behind_gets_as_much_time_as_the_clients(dirty_keys, tick_ms, slice_ms):
    world = World(flush_dirty_keys=1000)
    client, flusher = world.connect(), world.node.shards[0].flusher
    client.pipeline(*(f"SET key:{number} v" for number in range(900)))
    with mock.patch.object(Flush, "step", return_value=False), mock.patch.object(flusher, "_may_write") as may_write:
        may_write.return_value = False
        flusher.request()
        flusher.step()
        client.pipeline(*(f"SET new:{number} v" for number in range(dirty_keys)))
        world.node.begin_tick()
        started_ns = world.clock.ns = world.clock.ns + tick_ms * 1_000_000
        may_write.return_value, world.clock.look_ns = True, 100_000
        flusher.step()
    assert (world.clock.ns - started_ns) / 1_000_000 == pytest.approx(slice_ms, abs=1)


def test_the_keys_of_a_finished_flush_are_freed_over_several_ticks(monkeypatch):
    monkeypatch.setattr("redraft.keyspace.lazy_free.LARGE_MEMBERS", 1000)
    world = World()
    world.connect().pipeline(*(f"SET key:{number} v" for number in range(1800)))
    flusher, steps = world.node.shards[0].flusher, 0
    flusher.run_to_end()
    while flusher.active():
        flusher.step()
        steps += 1
    assert steps == 4
    assert world.node.shards[0].shard.keyspace.lazy_free.freed_objects == 0
