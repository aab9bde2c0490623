"""The sections of INFO that describe the cluster at a gateway, and those with the gateway's own figures."""

from __future__ import annotations

from collections.abc import Callable

from redraft.features.monitoring import redis_sections
from redraft.features.monitoring.cluster_info.collector import ClusterInfo
from redraft.features.monitoring.cluster_info.figures import MEMORY_COUNTERS, Figures
from redraft.features.monitoring.info_merge import Lines, ReplicaKeys, merge_fields
from redraft.features.monitoring.memory_fields import derive_fields
from redraft.node.node import Node
from redraft.node.stats.command_stats import command_counts, commandstats

_STATS_COUNTERS = (
    "total_commands_processed", "keyspace_hits", "keyspace_misses", "evicted_keys", "expired_keys", "expired_subkeys",
)  # fmt: skip
_NOT_SIZES = frozenset((
    "number_of_cached_scripts", "number_of_functions", "number_of_libraries", "key_cache_unindexed_shards",
    "active_defrag_running", "write_stalls", "write_stall_milliseconds",
))  # fmt: skip
"""The numbers in the `memory` section that do not grow with the data."""
_MEMORY_ALARMS = ("out_of_memory", "write_stalled")
_SAVE_FIELDS = (
    "rdb_bgsave_in_progress", "rdb_last_save_time", "rdb_last_bgsave_status", "rdb_last_bgsave_time_sec",
    "rdb_current_bgsave_time_sec",
)  # fmt: skip


def replicas(node: Node) -> list[ReplicaKeys]:
    """The key statistics of all replicas of the shards that exist now."""
    listed = node.config.metadata.listed_shards()
    members = node.features[ClusterInfo].members.values()
    return [replica.keys for figures in members for replica in figures.replicas if replica.keys.shard in listed]


def _members_with_data(node: Node) -> list[Figures]:
    """The reports of the responding members that have replicas; if there are none, the last known ones."""
    info = node.features[ClusterInfo]
    responding = [info.members[member] for member in info.responding if info.members[member].replicas]
    return responding or [figures for figures in info.members.values() if figures.replicas]


def _data_bytes(figures: Figures) -> int:
    return sum(replica.size_bytes for replica in figures.replicas)


def _fullest(members: list[Figures]) -> Figures:
    """The member that is closest to its `maxmemory` or, without such limits, has the most data."""

    def fullness(figures: Figures) -> tuple[float, int]:
        limit = figures.memory["maxmemory"]
        return _data_bytes(figures) / limit if limit else 0, _data_bytes(figures)

    return max(members, key=fullness)


def memory(node: Node) -> Lines:
    """Describe one copy of the data: the fullest member, scaled by the share of the data that it holds.

    `used_memory` thus counts each key once, and reaches `maxmemory` when the first member reaches its limit.
    """
    info = node.features[ClusterInfo]
    if not (members := _members_with_data(node)):
        return redis_sections.memory(node)
    fullest = _fullest(members)
    listed = node.config.metadata.listed_shards()
    sizes = {
        replica.keys.shard: replica.size_bytes
        for figures in (*info.members.values(), *members, fullest)  # a later report replaces an earlier one
        for replica in figures.replicas
        if replica.keys.shard in listed
    }
    held_bytes = _data_bytes(fullest)
    scale = max(1.0, sum(sizes.values()) / held_bytes) if held_bytes else 1.0
    fields = {
        name: round(value * scale) if isinstance(value, int) and name not in _NOT_SIZES else value
        for name, value in fullest.memory.items()
    }
    fields |= {name: max(figures.memory[name] for figures in members) for name in _MEMORY_ALARMS}
    return derive_fields(fields | {name: info.counters.fields[name] for name in MEMORY_COUNTERS})


def _persistence(node: Node) -> Lines:
    """`loading` stays the gateway's, because clients wait while it is 1."""
    if not (members := _members_with_data(node)):
        return redis_sections.persistence(node)
    saves = merge_fields([{name: figures.persistence[name] for name in _SAVE_FIELDS} for figures in members])
    return _fullest(members).persistence | saves | {"loading": int(node.loading)}


def _stats(node: Node) -> Lines:
    """The figures of connections stay the gateway's, like the `clients` section."""
    info = node.features[ClusterInfo]
    return redis_sections.stats(node) | {
        **{name: max(0, info.counters.fields[name]) for name in _STATS_COUNTERS},
        "instantaneous_ops_per_sec": info.commands_per_second(),
        "total_error_replies": (+info.counters.errors).total(),
    }


OF_CLUSTER: dict[str, Callable[[Node], Lines]] = {
    "memory": memory,
    "persistence": _persistence,
    "stats": _stats,
    "commandstats": lambda node: commandstats(node.features[ClusterInfo].counters.commands.values()),
    "errorstats": lambda node: redis_sections.errorstats(+node.features[ClusterInfo].counters.errors),
    "latencystats": lambda node: redis_sections.latency_percentiles(
        node, [*node.features[ClusterInfo].counters.commands.values()]
    ),
    "keyspace": lambda node: redis_sections.keyspace(replicas(node)),
}
"""The sections that need `ClusterInfo.refresh` first, by name."""
BY_COMMAND = frozenset(("commandstats", "latencystats"))


def gateway(node: Node) -> Lines:
    """Return the `gateway` section: the gateway's own values of the main fields that describe the cluster."""
    recorder = node.stats.recorder
    return {
        "gateway_used_memory_rss": node.process.rss_bytes(),
        "gateway_total_commands_processed": recorder.commands_processed(),
        "gateway_instantaneous_ops_per_sec": node.stats.counters.operations.per_second,
        "gateway_total_error_replies": sum(recorder.errors().values()),
        "gateway_members": len(node.config.metadata.nodes),
        "gateway_members_responding": len(node.features[ClusterInfo].responding),
    }


def gateway_stats(node: Node) -> Lines:
    """Return the `gatewaystats` section: the commands and errors of the gateway's own clients."""
    fields = commandstats(command_counts(node.table)) | redis_sections.errorstats(node.stats.recorder.errors())
    return {f"gateway_{name}": value for name, value in fields.items()}
