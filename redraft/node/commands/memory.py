"""Node-wide MEMORY subcommands, based on Python's allocator rather than jemalloc (Redis: object.c, zmalloc.c)."""

from __future__ import annotations

import sys
from functools import partial
from typing import Any

from redraft.commands.table import command
from redraft.keyspace.sizes import DEADLINE_BYTES, PLACES_BYTES, TABLED_BYTES
from redraft.node.clients.session import NO_REPLY, Blocked
from redraft.node.commands.info import human
from redraft.node.commands.info import memory as figures_of_memory
from redraft.node.node import SessionContext
from redraft.resp.reply import OK, Map, Verbatim

LITTLE_BYTES = 5 * 1024 * 1024
"""MEMORY DOCTOR reports a node with less resident memory than this as nearly empty, as Redis does."""
HIGH_SHARE = 1.5
HIGH_CLIENT_BYTES = 200 * 1024

_memory = partial(command, group="server", since="4.0.0", traits="in_place reports_data")


@_memory(
    "MEMORY DOCTOR", 2, summary="Diagnose memory problems",
    tips=("nondeterministic_output", "request_policy:all_shards", "response_policy:special"),
)  # fmt: skip
def doctor(context: SessionContext, argv: list[bytes]) -> Any:
    node = context.node
    rss = node.process.rss_bytes()
    peak, limit = max(node.process.peak_rss_bytes, rss), node.settings.maxmemory
    sessions = [session for session in node.desk.clients.values() if session.link is None]
    held = sum(session.input_bytes() + sum(map(len, session.out)) for session in sessions)
    words = []
    if rss < LITTLE_BYTES:
        words.append("This node uses too little memory for a diagnosis.")
    if peak > rss * HIGH_SHARE:
        words.append(f"RSS peaked at {human(peak)} and is now {human(rss)}; MEMORY PURGE releases free memory.")
    used, _ = context.side.room.used_bytes()
    if limit and used > limit * 9 // 10:
        words.append(f"Keys use {human(used)} of the {human(limit)} that maxmemory allows.")
    if sessions and held / len(sessions) > HIGH_CLIENT_BYTES:
        words.append(f"Buffers of {len(sessions)} clients use {human(held)}; see CLIENT LIST.")
    return Verbatim("txt", (" ".join(words) or "No memory problems found on this node.").encode())


@_memory(
    "MEMORY STATS", 2, summary="Break down memory usage",
    tips=("nondeterministic_output", "request_policy:all_shards", "response_policy:special"),
)  # fmt: skip
def stats(context: SessionContext, argv: list[bytes]) -> Any:
    node = context.node
    told = figures_of_memory(node)
    used, startup, dataset = told["used_memory"], told["used_memory_startup"], told["used_memory_dataset"]
    sizes: dict[int, tuple[int, int]] = {}
    for side in node.sides:
        for number, database in side.shard.keyspace.databases.items():
            held, lasting = sizes.get(number, (0, 0))
            sizes[number] = held + len(database), lasting + len(database.deadlines)
    keys = sum(held for held, _ in sizes.values())
    found: dict[str, Any] = {
        "peak.allocated": told["used_memory_peak"],
        "total.allocated": used,
        "startup.allocated": startup,
        "replication.backlog": told["mem_replication_backlog"],
        "clients.slaves": told["mem_clients_slaves"],
        "clients.normal": told["mem_clients_normal"],
        "cluster.links": told["mem_cluster_links"],
        "aof.buffer": told["mem_aof_buffer"],
        "lua.caches": told["used_memory_scripts_eval"],
        "functions.caches": told["used_memory_functions"],
    }
    for number, (held, lasting) in sorted(sizes.items()):
        if not held:
            continue
        found[f"db.{number}"] = Map(
            [
                (b"overhead.hashtable.main", held * (PLACES_BYTES + TABLED_BYTES)),
                (b"overhead.hashtable.expires", lasting * (DEADLINE_BYTES + TABLED_BYTES)),
                (b"overhead.hashtable.slot-to-keys", 0),
            ]
        )
    found |= {
        "overhead.total": told["used_memory_overhead"],
        "keys.count": keys,
        "keys.bytes-per-key": (used - startup) // keys if keys else 0,
        "dataset.bytes": dataset,
        "dataset.percentage": 100 * dataset / (used - startup or 1),
        "peak.percentage": 100 * used / (told["used_memory_peak"] or 1),
        "allocator.allocated": told["allocator_allocated"],
        "allocator.active": told["allocator_active"],
        "allocator.resident": told["allocator_resident"],
        "allocator-fragmentation.ratio": float(told["allocator_frag_ratio"]),
        "allocator-fragmentation.bytes": told["allocator_frag_bytes"],
        "allocator-rss.ratio": float(told["allocator_rss_ratio"]),
        "allocator-rss.bytes": told["allocator_rss_bytes"],
        "rss-overhead.ratio": float(told["rss_overhead_ratio"]),
        "rss-overhead.bytes": told["rss_overhead_bytes"],
        "fragmentation": float(told["mem_fragmentation_ratio"]),
        "fragmentation.bytes": told["mem_fragmentation_bytes"],
    }
    return Map([(name.encode(), value) for name, value in found.items()])


@_memory(
    "MEMORY PURGE", 2, summary="Release free memory to the operating system",
    tips=("request_policy:all_shards", "response_policy:all_succeeded"),
)  # fmt: skip
def purge(context: SessionContext, argv: list[bytes]) -> Any:
    node, session = context.node, context.session
    if context.in_transaction:
        node.process.release_memory()
        return OK
    node.desk.block(session, Blocked("purge"))
    node.jobs.add(node.process.release_memory, lambda: node.desk.unblock(session, OK))
    return NO_REPLY


@_memory(
    "MEMORY MALLOC-STATS", 2, summary="Report the block count of Python's allocator",
    tips=("nondeterministic_output", "request_policy:all_shards", "response_policy:special"),
)  # fmt: skip
def malloc_stats(context: SessionContext, argv: list[bytes]) -> Any:
    blocks, rss = sys.getallocatedblocks(), context.node.process.rss_bytes()
    return Verbatim("txt", f"Python holds {blocks} blocks of 512 bytes or less; {rss} bytes are resident.".encode())
