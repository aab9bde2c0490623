"""The event loop's last ticks before it stops."""

from itertools import count

from redraft.server.loop.reactor import Reactor
from support.fleet import Fleet, say


async def test_a_new_leader_stops_although_its_writes_wait_for_earlier_terms(monkeypatch):
    fleet = Fleet()
    fleet.elect()
    world, client = fleet[2], fleet[1].connect()
    shard = world.node.shards[0].shard
    shard.raft.pause_apply(shard.applied.index)
    for _ in range(12):
        say(fleet, client, "SET k " + "x" * 900_000)
    fleet.kill(1)
    fleet[3].node.shards[0].shard.raft.skip_ticks(20)
    fleet.pass_time(2000, paused=(3,))
    shard.raft.resume_apply()
    world.clock.look_ns = 5_000_000
    world.tick()
    assert shard.holds_back()
    assert shard.batch.items
    rounds, finish_tick = count(), world.node.finish_tick

    def counted(io, has_input):
        assert next(rounds) < 10
        return finish_tick(io, has_input=has_input)

    monkeypatch.setattr(world.node, "finish_tick", counted)
    world._node, world._connections = world.node, {}  # it stands in for the reactor
    await Reactor._drain(world)
