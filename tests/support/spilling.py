"""Makes the keys of in-process nodes spill."""

from redraft.keyspace.cache.value_cache import NO_LIMIT
from support.fleet import Fleet, say
from support.shards import OneShardWorld, know_each_other, run_with_jobs
from support.world import START_MS

KEYS = 300
FAR_MS = START_MS + 1_000_000


def fill(client, keys=KEYS, name="k"):
    client.pipeline(*[f"SET {name}{number} v{number} PXAT {FAR_MS + number % 3}" for number in range(keys)])


def keyspace_of(world):
    return world.node.shards[0].shard.keyspace


def scan_all(client, *options):
    found, cursor = [], b"0"
    while True:
        cursor, keys = client("SCAN", cursor, *options)
        found += keys
        if cursor == b"0":
            return found


def limit_keys(node, limit_bytes=1):
    """Lower the memory for a node's keys, which also makes it count as large."""
    cache = node.memory.value_cache
    cache.keys.max_limit_bytes = limit_bytes
    cache.changed.update(dict.fromkeys(each for shard_ctx in node.shards for each in shard_ctx.shard.keyspace.parts()))
    node.memory.guard.reset()
    cache.trim()
    node.memory.guard.measure()


def lift_key_limit(node):
    limit_keys(node, NO_LIMIT)


def spilled_keys(node):
    return sum(each.spilled for shard_ctx in node.shards for each in shard_ctx.shard.keyspace.parts())


def pass_time(world, milliseconds):
    """Run a single node's ticks, Raft ticks and jobs."""
    for _ in range(milliseconds // 100):
        world.clock.ns += 100_000_000
        world.node.raft_tick()
        world.finish()


def spill_all(world):
    """Spill every key of a single node that can."""
    limit_keys(world.node)
    pass_time(world, 3000)


def spilled_fleet(keys=KEYS):
    fleet = Fleet(world=OneShardWorld)
    fleet.elect()
    know_each_other(fleet)
    say(fleet, fleet[1].connect(), *[f"SET k{number} v{number} PXAT {FAR_MS}" for number in range(keys)])
    for node in (1, 2):
        limit_keys(fleet[node].node)
    run_with_jobs(fleet, 3000)
    assert [spilled_keys(world.node) for world in fleet.worlds.values()] == [keys, keys, 0]
    return fleet
