"""Combines the INFO fields of the processes behind a shared port.

Numbers are added unless `_RULES` says otherwise, and text is taken from the first process. What a shard's replicas have
in common is counted once.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterable, Sequence
from typing import Any

import msgspec

from redraft.node.node import Node

Lines = dict[str, Any]


def _sum_counts(texts: list[str]) -> str:
    """Add lists such as `lt_8=3,lt_16=1`."""
    total: Counter[str] = Counter()
    for item in filter(None, ",".join(texts).split(",")):
        name, _, count = item.partition("=")
        total[name] += int(count)
    return ",".join(f"{name}={total[name]}" for name in sorted(total, key=lambda name: (len(name), name)))


def _sum_decimals(texts: list[str]) -> str:
    digits = len(texts[0].partition(".")[2])
    return f"{sum(map(float, texts)):.{digits}f}"


_MAXIMA = (
    "client_recent_max_input_buffer", "client_recent_max_output_buffer", "total_system_memory",
    "number_of_cached_scripts", "number_of_functions", "number_of_libraries", "write_stalled", "out_of_memory",
    "loading", "rdb_bgsave_in_progress", "rdb_last_bgsave_time_sec", "rdb_current_bgsave_time_sec", "aof_enabled",
    "aof_last_rewrite_time_sec", "aof_current_rewrite_time_sec", "total_eviction_exceeded_time",
    "current_eviction_exceeded_time", "tick_max_usec", "cross_shard_undecided", "cross_shard_oldest_undecided_ms",
    "write_stalls", "write_stall_milliseconds",  # a stall affects all replicas at once
)  # fmt: skip
_RULES: dict[str, Callable[[list[Any]], object]] = {
    **dict.fromkeys(_MAXIMA, max),
    "rdb_last_save_time": min,
    "rdb_last_bgsave_status": lambda statuses: "err" if "err" in statuses else "ok",
    "scrub_last_pass_time": min,
    "scrub_passes": min,
    "instantaneous_input_kbps": _sum_decimals,
    "instantaneous_output_kbps": _sum_decimals,
    "tick_histogram_usec": _sum_counts,
}


def merge_fields(sections: Sequence[Lines]) -> Lines:
    """Combine one section of several processes. A field that is a list of names becomes the number of distinct ones."""
    return {name: _merge_field(name, [each[name] for each in sections if name in each]) for name in sections[0]}


def _merge_field(name: str, values: list[Any]) -> object:
    if name in _RULES:
        return _RULES[name](values)
    if name.startswith("used_cpu_"):
        return _sum_decimals(values)
    if isinstance(values[0], list):
        return len(set().union(*values))
    return sum(values) if isinstance(values[0], int) else values[0]


class ReplicaKeys(msgspec.Struct, frozen=True, array_like=True):
    """The key statistics of one replica."""

    shard: int
    applied_index: int
    expired: int
    databases: dict[int, tuple[int, int, int]]
    """For each database: its keys, those with a TTL, and an estimate of their mean TTL in ms."""
    expired_fields: int = 0
    expiring_hashes: dict[int, int] = {}
    """For each database, the number of hashes with field TTLs."""


def replica_keys(node: Node) -> list[ReplicaKeys]:
    """Return a node's key statistics for each shard."""
    found = []
    for shard_ctx in node.shards:
        shard, keyspace, databases = shard_ctx.shard, shard_ctx.shard.keyspace, {}
        for number, database in keyspace.visible_databases().items():
            volatile = len(database.deadlines)
            mean_ttl_ms = max(0, database.mean_deadline_ms() - shard_ctx.clocks.now_ms()) if volatile else 0
            databases[number] = keyspace.count_visible(database, is_exact=False), volatile, mean_ttl_ms
        hashes = {number: database.field_deadlines.size for number, database in keyspace.visible_databases().items()}
        expired = keyspace.statistics()["expired"]
        found.append(
            ReplicaKeys(shard.group, shard.applied.index, expired, databases, keyspace.expired_fields(), hashes)
        )
    return found


def expired_keys(replicas: Iterable[ReplicaKeys]) -> int:
    """Count the expired keys, which every replica of a shard deletes."""
    return sum({each.shard: each.expired for each in sorted(replicas, key=lambda each: each.expired)}.values())


def expired_fields(replicas: Iterable[ReplicaKeys]) -> int:
    """Like `expired_keys`, for hash fields."""
    return sum(dict(sorted((each.shard, each.expired_fields) for each in replicas)).values())


def _most_advanced(replicas: Iterable[ReplicaKeys]) -> Iterable[ReplicaKeys]:
    return {each.shard: each for each in sorted(replicas, key=lambda each: each.applied_index)}.values()


def subexpiry(replicas: Iterable[ReplicaKeys], number: int) -> str:
    """The end of a database's line in INFO keyspace. Empty without field TTLs, for parsers of Redis 7.0's line."""
    hashes = sum(each.expiring_hashes.get(number, 0) for each in _most_advanced(replicas))
    return f",subexpiry={hashes}" if hashes else ""


def database_totals(replicas: Iterable[ReplicaKeys]) -> dict[int, list[int]]:
    """Each database's keys, keys with a TTL and sum of TTLs in ms, from the most advanced replica of each shard."""
    totals: dict[int, list[int]] = {}
    for replica in _most_advanced(replicas):
        for number, (keys, volatile, mean_ttl_ms) in replica.databases.items():
            counts = keys, volatile, volatile * mean_ttl_ms
            totals[number] = [sum(pair) for pair in zip(totals.get(number, (0, 0, 0)), counts, strict=True)]
    return totals
