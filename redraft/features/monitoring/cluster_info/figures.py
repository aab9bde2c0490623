"""One node's contribution to the INFO of a gateway."""

from __future__ import annotations

import msgspec

from redraft.features.monitoring import redis_sections
from redraft.features.monitoring.info_merge import Lines, ReplicaKeys, replica_keys
from redraft.node.node import Node
from redraft.node.stats.command_stats import CommandCounts, command_counts
from redraft.node.transport.queries import QueryKind
from redraft.shard.shard import Shard

MEMORY_COUNTERS = (
    "lazyfreed_objects", "value_cache_hits", "value_cache_misses", "value_cache_unloads", "key_cache_spills",
    "page_reads", "page_writes",
)  # fmt: skip
"""The fields of the `memory` section that count events."""
PAUSE_FACTOR = 10
"""The pause between a gateway's queries, as a multiple of a report's duration and of the number of gateways."""
MAX_PAUSE_NS = 1_000_000_000


class Replica(msgspec.Struct, frozen=True, array_like=True):
    """A node's replica of one shard."""

    keys: ReplicaKeys
    size_bytes: int
    is_leader: bool


class Figures(msgspec.Struct, frozen=True):
    """The state of a node. Its counts leave out what another node counts too, so they can be added, and may be
    negative by themselves."""

    epoch: str
    """Changes when the counters begin again at zero: at a restart or at CONFIG RESETSTAT."""
    counters: dict[str, int]
    """By the name of their INFO field."""
    errors: dict[str, int]
    commands: list[CommandCounts] | None
    commands_per_second: int
    replicas: list[Replica]
    memory: Lines
    persistence: Lines
    pause_ns: int
    """How long the gateway should wait before it asks again."""


FIGURES = QueryKind("cluster-info", bool, Figures)
"""The question says whether the statistics of each command are wanted."""


def node_figures(node: Node, with_commands: bool) -> Figures:
    """Read a node's figures. The cost depends on the number of its shards, and not on their size."""
    began_ns = node.clock.monotonic_ns()
    recorder = node.stats.recorder
    duplicates = recorder.all_duplicates()
    hits, misses = recorder.hits_and_misses()
    shards = [shard_ctx.shard for shard_ctx in node.listed_shards()]
    held: dict[int, Shard] = {shard.group: shard for shard in shards if shard.has_data}
    memory = {} if node.is_gateway else redis_sections.memory(node)
    figures = Figures(
        epoch=f"{node.run_id}-{recorder.resets}",
        counters={
            "total_commands_processed": recorder.commands_processed() - duplicates.commands(),
            "keyspace_hits": hits,
            "keyspace_misses": misses,
            "evicted_keys": sum(shard_ctx.evictor.evicted_keys for shard_ctx in node.shards),
            **{name: memory.get(name, 0) for name in MEMORY_COUNTERS},
        },
        errors=recorder.distinct_errors(),
        commands=command_counts(node.table, duplicates) if with_commands else None,
        commands_per_second=node.stats.counters.distinct_operations_per_second(),
        replicas=[
            Replica(keys, shard.keyspace.memory_bytes(), shard.raft.leader is not None)
            for keys in (replica_keys(node) if held else ())
            if (shard := held.get(keys.shard)) is not None
        ],
        memory=memory if held else {},
        persistence=redis_sections.persistence(node) if held else {},
        pause_ns=0,
    )
    took_ns = node.clock.monotonic_ns() - began_ns
    pause_ns = min(MAX_PAUSE_NS, PAUSE_FACTOR * took_ns * len(node.peers.gateways()))
    return msgspec.structs.replace(figures, pause_ns=pause_ns)
