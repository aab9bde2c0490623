"""The value cache's statistics, for INFO, the metrics and the web page."""

from __future__ import annotations

from typing import NamedTuple

from redraft.features.monitoring import memory_fields
from redraft.node.node import Node


class ColdValues(NamedTuple):
    """The values of a node that are only on disk."""

    values: int
    size_bytes: int
    """The memory that they would take."""


def cold_values(node: Node) -> ColdValues:
    """Count the cold values of all shards."""
    databases = [each for shard_ctx in node.shards for each in shard_ctx.shard.keyspace.parts() if each.size]
    cache = node.memory.value_cache
    cold_bytes = sum([each.cold_bytes() for each in databases]) + max(0, cache.paged_bytes - cache.pages.size_bytes)
    return ColdValues(sum([each.footprint.cold_values for each in databases]), cold_bytes)


def spilled_keys(node: Node) -> int:
    """The number of keys that are only on disk."""
    return sum([database.spilled for database in node.memory.value_cache.keys.spilled])


def unindexed_shards(node: Node) -> int:
    """The number of replicas with keys that a restart would load in full."""
    return len({database.cold_store for database in node.memory.value_cache.keys.unindexed})


def hits(node: Node) -> int:
    """The number of lookups that found their value in memory."""
    return max(0, node.memory.value_cache.lookups - node.memory.value_cache.misses)


def hit_rate(node: Node) -> float:
    """The fraction of lookups that needed no disk read; 1 before the first miss."""
    return memory_fields.hit_rate(hits(node), node.memory.value_cache.misses)


def info_fields(node: Node, cold: ColdValues) -> dict[str, int | str]:
    """The cache's fields in `INFO memory`."""
    cache = node.memory.value_cache
    return {
        "value_cache_limit_bytes": cache.limit_bytes,
        "value_cache_resident_bytes": cache.resident_bytes,
        "value_cache_cold_bytes": cold.size_bytes,
        "value_cache_cold_values": cold.values,
        "value_cache_hits": hits(node),
        "value_cache_misses": cache.misses,
        "value_cache_hit_rate": memory_fields.DERIVED,
        "value_cache_unloads": cache.unloads,
        "key_cache_limit_bytes": cache.keys.limit_bytes,
        "key_cache_resident_bytes": cache.keys.resident_bytes,
        "key_cache_spilled_keys": spilled_keys(node),
        "key_cache_spills": cache.keys.spills,
        "key_cache_unindexed_shards": unindexed_shards(node),
        "paged_bytes": cache.paged_bytes,
        "paged_resident_bytes": cache.pages.size_bytes,
        "page_reads": cache.pages.reads,
        "page_writes": cache.pages.writes,
    }
