"""Makes the keys of in-process nodes spill."""

from redraft.keyspace.cache.value_cache import NO_LIMIT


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
