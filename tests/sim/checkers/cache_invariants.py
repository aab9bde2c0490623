"""The invariants of the value cache.

* The image has every cold key, with the type of its marker. Comparing replicas shows that the payload is current.
* The image has the current value and deadline of every key that counts as flushed, and so may be unloaded.
* The image has exactly the pages of its paged values (`support.pages`, at the end of each flush).
* The image has exactly the rows of its keys, and the counts of spilled keys are right (`support.key_index`).
* The cache's totals are the sums over the databases, as last measured.
* In a settled cluster, the totals are exact and every node is within its budget.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from redraft.keyspace.cold.marker import Cold
from redraft.keyspace.database import Database
from redraft.values import codec
from sim.checkers.stored_values import flushed_record, record_of, value_of
from support.key_index import check_spilled

if TYPE_CHECKING:
    from sim.machines.disk import Image
    from sim.machines.machine import Machine


def check_cache(machine: Machine) -> None:
    """Assert the invariants that hold between any two events."""
    cache = machine.node.memory.value_cache
    assert cache._bytes == sum(size for size, _ in cache._sizes.values()), "the cache's byte total is wrong"
    assert cache._values == sum(values for _, values in cache._sizes.values()), "the cache's value count is wrong"
    shards = [shard_ctx.shard for shard_ctx in machine.node.shards]
    assert set(cache._keyspaces) == {shard.keyspace for shard in shards}, "the cache manages the wrong keyspaces"
    for shard in shards:
        for database in shard.keyspace.parts():
            assert database.cache is cache, "a database does not use its node's cache"
            if database.size and not shard.raft.is_halted:
                _check_image(machine.disk.images[shard.group], database)


def _check_image(image: Image, database: Database) -> None:
    check_spilled(image.records, database)
    for key, stored in [item for segment in database.segments if segment for item in segment.items()]:
        if isinstance(stored, Cold):
            found = codec.type_name(value_of(image, database, key))
            assert found == stored.type_name, f"the cold key {key!r} has another type in the image"
        if database.is_flushed(key):
            flushed = flushed_record(image, database, key)
            assert flushed == record_of(image, database, key), f"the flushed key {key!r} is outdated in the image"


def is_within_budget(machine: Machine) -> bool:
    """Whether a node's values fit its budget, and its cache counts exactly those."""
    cache = machine.node.memory.value_cache
    resident_bytes = sum(shard_ctx.shard.keyspace.resident_bytes() for shard_ctx in machine.node.shards)
    return cache._bytes + cache.pages.size_bytes == resident_bytes and cache.resident_bytes <= cache.limit_bytes
