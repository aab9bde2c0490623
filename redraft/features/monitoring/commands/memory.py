"""Node-wide MEMORY subcommands, based on Python's allocator rather than jemalloc (Redis: object.c, zmalloc.c)."""

from __future__ import annotations

import sys
from collections.abc import Callable
from functools import partial
from types import NoneType
from typing import Any

import msgspec

from redraft.commands.table import command
from redraft.features.monitoring import value_cache
from redraft.features.monitoring.cluster_info import sections as cluster_sections
from redraft.features.monitoring.cluster_info.collector import ClusterInfo
from redraft.features.monitoring.info_merge import Lines, ReplicaKeys, database_totals, merge_fields, replica_keys
from redraft.features.monitoring.memory_fields import derive_fields, human
from redraft.features.monitoring.redis_sections import memory as memory_section
from redraft.keyspace.sizes import DEADLINE_BYTES, DICT_ENTRY_BYTES, INDEX_ENTRY_BYTES
from redraft.node.node import Node, SessionContext
from redraft.node.sessions.gather import CHANGE, acknowledge, async_node_operation, node_operation
from redraft.node.summary import totals
from redraft.resp.reply import OK, Map, Verbatim

MIN_DIAGNOSIS_BYTES = 5 * 1024 * 1024
"""MEMORY DOCTOR reports a node with less resident memory than this as nearly empty, as Redis does."""
HIGH_PEAK_RATIO = 1.5
HIGH_CLIENT_BYTES = 200 * 1024
LOW_HIT_RATE = 0.5

_memory = partial(command, group="server", since="4.0.0", traits="in_place reports_data")


@_memory(
    "MEMORY DOCTOR", 2, summary="Diagnose memory problems",
    tips=("nondeterministic_output", "request_policy:all_shards", "response_policy:special"),
)  # fmt: skip
def doctor(context: SessionContext, argv: list[bytes]) -> Any:
    def reply(parts: list[tuple[int, str]]) -> Any:
        findings = [f"Node {node}: {text}" if len(parts) > 1 else text for node, text in sorted(parts) if text]
        return Verbatim("txt", ("\n".join(findings) or "No memory problems found on this node.").encode())

    return context.gather_from_data(_diagnose, None, reply)


@node_operation("memory-doctor", NoneType, tuple[int, str])
def _diagnose(node: Node, request: None) -> tuple[int, str]:
    rss = node.process.rss_bytes()
    peak, limit = max(node.process.peak_rss_bytes, rss), node.settings.maxmemory
    census = node.registry.census.totals()
    findings = []
    if rss < MIN_DIAGNOSIS_BYTES:
        findings.append("This node uses too little memory for a diagnosis.")
    if peak > rss * HIGH_PEAK_RATIO:
        findings.append(f"RSS peaked at {human(peak)} and is now {human(rss)}; MEMORY PURGE releases free memory.")
    used = totals.key_bytes(node)
    if limit and used > limit * 9 // 10:
        findings.append(f"Keys use {human(used)} of the {human(limit)} that maxmemory allows.")
    if node.is_memory_full:
        findings.append("This node is nearly out of memory, so its shards refuse writes that add data.")
    if (hit_rate := value_cache.hit_rate(node)) < LOW_HIT_RATE:
        findings.append(f"Only {hit_rate:.0%} of lookups found their value in memory; see value-cache-size.")
    if census.buffer_bytes > census.clients * HIGH_CLIENT_BYTES:
        findings.append(f"Buffers of {census.clients} clients use {human(census.buffer_bytes)}; see CLIENT LIST.")
    return node.id, " ".join(findings)


@_memory(
    "MEMORY STATS", 2, summary="Break down memory usage",
    tips=("nondeterministic_output", "request_policy:all_shards", "response_policy:special"),
)  # fmt: skip
def stats(context: SessionContext, argv: list[bytes]) -> Any:
    node = context.node
    if node.features[ClusterInfo].describes_cluster:
        return context.reply_after(node.features[ClusterInfo].refresh, partial(_format_cluster_usage, node))
    return context.gather(_usage, None, _format_usage)


class _Usage(msgspec.Struct, frozen=True, array_like=True):
    """One node's part of MEMORY STATS."""

    fields: Lines
    replicas: list[ReplicaKeys]


@node_operation("memory-stats", NoneType, _Usage)
def _usage(node: Node, request: None) -> _Usage:
    return _Usage(memory_section(node), replica_keys(node))


def _format_cluster_usage(node: Node) -> Map:
    return _format_usage([_Usage(cluster_sections.memory(node), cluster_sections.replicas(node))])


def _format_usage(parts: list[_Usage]) -> Map:
    fields = derive_fields(merge_fields([part.fields for part in parts]))
    used, startup, dataset = fields["used_memory"], fields["used_memory_startup"], fields["used_memory_dataset"]
    sizes = database_totals(each for part in parts for each in part.replicas)
    keys = sum(held for held, _, _ in sizes.values())
    found: dict[str, Any] = {
        "peak.allocated": fields["used_memory_peak"],
        "total.allocated": used,
        "startup.allocated": startup,
        "replication.backlog": fields["mem_replication_backlog"],
        "clients.slaves": fields["mem_clients_slaves"],
        "clients.normal": fields["mem_clients_normal"],
        "cluster.links": fields["mem_cluster_links"],
        "aof.buffer": fields["mem_aof_buffer"],
        "lua.caches": fields["used_memory_scripts_eval"],
        "functions.caches": fields["used_memory_functions"],
    }
    for number, (held, volatile, _) in sorted(sizes.items()):
        if not held:
            continue
        found[f"db.{number}"] = Map(
            [
                (b"overhead.hashtable.main", held * (INDEX_ENTRY_BYTES + DICT_ENTRY_BYTES)),
                (b"overhead.hashtable.expires", volatile * (DEADLINE_BYTES + DICT_ENTRY_BYTES)),
                (b"overhead.hashtable.slot-to-keys", 0),
            ]
        )
    found |= {
        "overhead.total": fields["used_memory_overhead"],
        "keys.count": keys,
        "keys.bytes-per-key": (used - startup) // keys if keys else 0,
        "dataset.bytes": dataset,
        "dataset.percentage": 100 * dataset / (used - startup or 1),
        "peak.percentage": 100 * used / (fields["used_memory_peak"] or 1),
        "allocator.allocated": fields["allocator_allocated"],
        "allocator.active": fields["allocator_active"],
        "allocator.resident": fields["allocator_resident"],
        "allocator-fragmentation.ratio": float(fields["allocator_frag_ratio"]),
        "allocator-fragmentation.bytes": fields["allocator_frag_bytes"],
        "allocator-rss.ratio": float(fields["allocator_rss_ratio"]),
        "allocator-rss.bytes": fields["allocator_rss_bytes"],
        "rss-overhead.ratio": float(fields["rss_overhead_ratio"]),
        "rss-overhead.bytes": fields["rss_overhead_bytes"],
        "fragmentation": float(fields["mem_fragmentation_ratio"]),
        "fragmentation.bytes": fields["mem_fragmentation_bytes"],
    }
    return Map([(name.encode(), value) for name, value in found.items()])


@_memory(
    "MEMORY PURGE", 2, summary="Release free memory to the operating system",
    tips=("request_policy:all_shards", "response_policy:all_succeeded"),
)  # fmt: skip
def purge(context: SessionContext, argv: list[bytes]) -> Any:
    if context.session.is_internal:  # a script needs the reply at once
        context.node.process.release_memory()
        return OK
    members = context.node.network.members.reachable() if context.node.is_gateway else None
    return context.gather(_release_memory, None, acknowledge, members)


@async_node_operation("memory-purge", NoneType, NoneType, CHANGE)
def _release_memory(node: Node, request: None, respond: Callable[[None], None]) -> None:
    node.jobs.add(node.process.release_memory, partial(respond, None))


@_memory(
    "MEMORY MALLOC-STATS", 2, summary="Report the block count of Python's allocator",
    tips=("nondeterministic_output", "request_policy:all_shards", "response_policy:special"),
)  # fmt: skip
def malloc_stats(context: SessionContext, argv: list[bytes]) -> Any:
    def reply(parts: list[tuple[int, int]]) -> Any:
        blocks, rss = map(sum, zip(*parts, strict=True))
        return Verbatim("txt", f"Python holds {blocks} blocks of 512 bytes or less; {rss} bytes are resident.".encode())

    return context.gather(_allocations, None, reply)


@node_operation("memory-allocations", NoneType, tuple[int, int])
def _allocations(node: Node, request: None) -> tuple[int, int]:
    return sys.getallocatedblocks(), node.process.rss_bytes()
