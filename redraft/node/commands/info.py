"""INFO: Redis's sections plus `raft`, `shards` and `storage` (Redis: server.c).

Each section is a function that returns its fields in Redis's order, followed by redraft's own. Fields for features that
redraft lacks (forks, replication buffers) are reported as 0.
"""

from __future__ import annotations

import platform
import sys
from collections.abc import Callable
from typing import Any

from redraft import __version__
from redraft.commands.table import command
from redraft.keyspace.database import Database
from redraft.node.admission.redirect import host_and_port, server_mode
from redraft.node.clients.client_info import SESSION_BYTES
from redraft.node.clients.session import Session
from redraft.node.clients.subscriptions import NAMED, PATTERN, SHARD
from redraft.node.commands.connection import REDIS_VERSION
from redraft.node.node import Node, SessionContext
from redraft.node.shards.context import ShardContext
from redraft.node.stats.command_stats import commandstats, latencystats
from redraft.node.stats.counters import TICK_BUCKETS
from redraft.node.status import info_sections, replication, totals, value_cache
from redraft.node.status.transactions import transactions_section
from redraft.resp.reply import Verbatim
from redraft.shard.lookups import Lookups

Lines = dict[str, Any]
NON_DEFAULT_SECTIONS = ("commandstats", "latencystats")
"""Sections that only `INFO all` and `INFO everything` show."""


@command(
    "INFO", -1, "loading stale", group="server", since="1.0.0", acl="dangerous",
    summary="Report node statistics: the default sections, or the given ones",
    tips=("nondeterministic_output", "request_policy:all_shards", "response_policy:special"), syntax="[section...]",
    history="7.0.0 Takes several sections", traits="in_place reports_data",
)  # fmt: skip
def info(context: SessionContext, argv: list[bytes]) -> Any:
    asked = {word.lower().decode("latin-1") for word in argv[1:]} or {"default"}
    wanted = {name for name in SECTIONS if name in asked}
    if asked & {"all", "everything"}:
        wanted = set(SECTIONS)
    elif "default" in asked:
        wanted |= {name for name in SECTIONS if name not in NON_DEFAULT_SECTIONS}
    parts = []
    for name, (title, section) in SECTIONS.items():
        if name in wanted:
            lines = "".join(f"{field}:{value}\r\n" for field, value in section(context.node).items())
            parts.append(f"# {title}\r\n{lines}")
    return Verbatim("txt", "\r\n".join(parts).encode())


def human(size: float) -> str:
    """Format a byte count as Redis does (util.c, bytesToHuman)."""
    if size < 1024:
        return f"{int(size)}B"
    for unit in "KMGT":
        size /= 1024
        if size < 1024 or unit == "T":
            break
    return f"{size:.2f}{unit}"


def _script_memory(node: Node) -> dict[str, object]:
    """Return the Lua memory fields. Scripts and functions share one VM per shard, which is reported as the EVAL VM."""
    lua = sum(shard_ctx.scripts.memory_bytes() for shard_ctx in node.shards) + node.transactions.scripts.memory_bytes()
    libraries = totals.function_libraries(node)
    scripts: dict[str, bytes] = {}
    for shard_ctx in node.shards:
        scripts |= shard_ctx.shard.keyspace.library.scripts
    script_bytes, function_bytes = sum(map(len, scripts.values())), sum(len(each.source) for each in libraries)
    return {
        "used_memory_lua": lua,
        "used_memory_vm_eval": lua,
        "used_memory_lua_human": human(lua),
        "used_memory_scripts_eval": script_bytes,
        "number_of_cached_scripts": len(scripts),
        "number_of_functions": sum(len(each.functions) for each in libraries),
        "number_of_libraries": len(libraries),
        "used_memory_vm_functions": 0,
        "used_memory_vm_total": lua,
        "used_memory_vm_total_human": human(lua),
        "used_memory_functions": function_bytes,
        "used_memory_scripts": script_bytes + function_bytes,
        "used_memory_scripts_human": human(script_bytes + function_bytes),
    }


def _zeros(names: str) -> Lines:
    """Return zeros for fields that do not apply to redraft."""
    return dict.fromkeys(names.split(), 0)


def _server(node: Node) -> Lines:
    settings = node.settings
    uptime_s = (node.clock.monotonic_ns() - node.started_ns) // 1_000_000_000
    now_us = node.shards[0].clocks.now_us()  # every frame carries this clock, so nodes without a replica have it too
    return {
        "redis_version": REDIS_VERSION,
        "redis_git_sha1": "00000000",
        "redis_git_dirty": 0,
        "redis_build_id": f"redraft-{__version__}",
        "redis_mode": server_mode(node),
        "os": f"{platform.system()} {platform.release()} {platform.machine()}",
        "arch_bits": 64,
        "monotonic_clock": "POSIX clock_gettime",
        "multiplexing_api": "epoll",
        "atomicvar_api": "none",
        "gcc_version": platform.python_compiler().partition(" ")[2],
        "process_id": node.process.pid,
        "process_supervised": "no",
        "run_id": node.run_id,
        "tcp_port": node.process.tcp_port,
        "server_time_usec": now_us,
        "uptime_in_seconds": uptime_s,
        "uptime_in_days": uptime_s // 86_400,
        "hz": settings.hz,
        "configured_hz": settings.hz,
        "lru_clock": now_us // 1_000_000 & 0xFFFFFF,
        "executable": sys.executable,
        "config_file": settings.config_file,
        "io_threads_active": 0,
        "redraft_version": __version__,
        "python_version": platform.python_version(),
    }


def _clients(node: Node) -> Lines:
    clients = _sessions(node)
    return {
        "connected_clients": len(clients),
        "cluster_connections": len(node.registry.clients) - len(clients),
        "maxclients": node.settings.maxclients,
        "client_recent_max_input_buffer": max((client.input_bytes() for client in clients), default=0),
        "client_recent_max_output_buffer": max(map(_unsent_bytes, clients), default=0),
        "blocked_clients": sum(session.is_waiting() for session in node.registry.clients.values()),
        "tracking_clients": 0,
        "clients_in_timeout_table": sum(
            client.blocked is not None and client.blocked.deadline_ns is not None for client in clients
        ),
        "watching_clients": sum(bool(session.watched) for session in node.registry.clients.values()),
        "monitors": len(node.recorder.monitors),
    }


def _sessions(node: Node) -> list[Session]:
    """Return the client sessions, excluding peer links."""
    return [session for session in node.registry.clients.values() if session.link is None]


def _unsent_bytes(session: Session) -> int:
    ready = sum(map(len, session.out)) if session.out else 0
    return ready + (session.transport.unsent_bytes if session.transport is not None else 0)


def memory(node: Node) -> Lines:
    """Return the `memory` section, which covers the dataset and the whole process.

    As in Redis, `maxmemory` applies to `used_memory` minus `mem_not_counted_for_evict`. The latter includes log
    buffers, the set of dirty keys and the per-slot key counts. `used_memory` therefore includes cold values; the
    fields that are compared with the RSS do not.
    """
    rss = node.process.rss_bytes()
    key_bytes = totals.key_bytes(node)
    log_bytes = node.process.buffer_bytes()
    unwritten = sum(each.shard.keyspace.unwritten_bytes() for each in node.shards)
    used = key_bytes + log_bytes + unwritten + sum(each.shard.keyspace.slot_counts_bytes() for each in node.shards)
    peak = max(quota.peak_bytes(used) for quota in node.memory_quotas)
    index_bytes = sum(shard_ctx.shard.keyspace.index_bytes() for shard_ctx in node.shards)
    client_bytes = sum(SESSION_BYTES + client.input_bytes() + _unsent_bytes(client) for client in _sessions(node))
    cold = value_cache.cold_values(node)
    resident = used - cold.size_bytes
    allocated = min(node.process.startup_rss_bytes + client_bytes + resident, rss)
    system, limit = node.process.system_bytes, node.settings.maxmemory
    return {
        "used_memory": used,
        "used_memory_human": human(used),
        "used_memory_rss": rss,
        "used_memory_rss_human": human(rss),
        "used_memory_peak": peak,
        "used_memory_peak_human": human(peak),
        "used_memory_peak_perc": f"{100 * used / (peak or 1):.2f}%",
        "used_memory_overhead": used - key_bytes + index_bytes,
        "used_memory_startup": 0,
        "used_memory_dataset": key_bytes - index_bytes,
        "used_memory_dataset_perc": f"{100 * (key_bytes - index_bytes) / (used or 1):.2f}%",
        "allocator_allocated": allocated,
        "allocator_active": rss,
        "allocator_resident": rss,
        "total_system_memory": system,
        "total_system_memory_human": human(system),
        **_script_memory(node),
        "maxmemory": limit,
        "maxmemory_human": human(limit),
        "maxmemory_policy": node.settings.maxmemory_policy,
        "allocator_frag_ratio": f"{rss / (allocated or 1):.2f}",
        "allocator_frag_bytes": rss - allocated,
        "allocator_rss_ratio": "1.00",
        "allocator_rss_bytes": 0,
        "rss_overhead_ratio": "1.00",
        "rss_overhead_bytes": 0,
        "mem_fragmentation_ratio": f"{rss / (resident or 1):.2f}",
        "mem_fragmentation_bytes": rss - resident,
        "mem_not_counted_for_evict": used - key_bytes + node.duplicates.total_bytes(),
        **_zeros("mem_replication_backlog mem_total_replication_buffers mem_clients_slaves"),
        "mem_clients_normal": client_bytes,
        "mem_cluster_links": 0,
        "mem_aof_buffer": log_bytes,
        "mem_allocator": "python",
        "active_defrag_running": 0,
        "lazyfree_pending_objects": sum(
            shard_ctx.shard.keyspace.lazy_free.pending_objects for shard_ctx in node.shards
        ),
        "lazyfreed_objects": sum(shard_ctx.shard.keyspace.lazy_free.freed_objects for shard_ctx in node.shards),
        **value_cache.info_fields(node, cold),
        "write_stalled": int(node.is_write_stalled),
        "write_stalls": node.statistics.write_stalls,
        "write_stall_milliseconds": node.statistics.write_stall_ms,
        "out_of_memory": int(node.is_memory_full),
    }


def _persistence(node: Node) -> Lines:
    saves = totals.flushes(node)
    flushes = [shard_ctx.shard.flush for shard_ctx in node.shards if shard_ctx.shard.flush is not None]
    last_s = saves.last_duration_ms // 1000 if saves.completed else -1
    return {
        "loading": int(node.loading),
        "async_loading": 0,
        **_zeros("current_cow_peak current_cow_size current_cow_size_age"),
        "current_fork_perc": "0.00",
        "current_save_keys_processed": sum(each.keys - each.remaining() for each in flushes),
        "current_save_keys_total": sum(each.keys for each in flushes),
        "rdb_changes_since_last_save": sum(shard_ctx.shard.keyspace.changes() for shard_ctx in node.shards),
        "rdb_bgsave_in_progress": int(saves.in_progress),
        "rdb_last_save_time": saves.last_save_s,
        "rdb_last_bgsave_status": "ok",
        "rdb_last_bgsave_time_sec": last_s,
        "rdb_current_bgsave_time_sec": saves.elapsed_s,
        "rdb_saves": saves.completed,
        "rdb_last_cow_size": 0,
        "rdb_last_load_keys_expired": 0,
        "rdb_last_load_keys_loaded": node.statistics.keys_loaded,
        "aof_enabled": 1,
        "aof_rewrite_in_progress": 0,
        "aof_rewrite_scheduled": 0,
        "aof_last_rewrite_time_sec": -1,
        "aof_current_rewrite_time_sec": -1,
        "aof_last_bgrewrite_status": "ok",
        **_zeros("aof_rewrites aof_rewrites_consecutive_failures"),
        "aof_last_write_status": "ok",
        **_zeros("aof_last_cow_size module_fork_in_progress module_fork_last_cow_size"),
        "aof_current_size": sum(shard_ctx.shard.logged_bytes_since_flush for shard_ctx in node.shards),
        **_zeros("aof_base_size aof_pending_rewrite aof_buffer_length aof_pending_bio_fsync aof_delayed_fsync"),
        "log_retained_bytes": node.log_retention.retained_bytes(),
        **node.integrity.statistics(),
    }


def _stats(node: Node) -> Lines:
    counts = node.statistics
    hits, misses = Lookups.hits_and_misses([shard_ctx.shard.executor.lookups for shard_ctx in node.shards])
    reap = node.table.find(b"redraft|reap")
    # The shards exceed the node's limit together, so their times overlap.
    total_exceeded_ms, current_exceeded_ms = node.eviction.exceeded_ms()
    return {
        "total_connections_received": counts.connections_received,
        "total_commands_processed": node.recorder.commands_processed(),
        "instantaneous_ops_per_sec": counts.operations.per_second,
        "total_net_input_bytes": counts.input_bytes,
        "total_net_output_bytes": counts.output_bytes,
        **_zeros("total_net_repl_input_bytes total_net_repl_output_bytes"),
        "instantaneous_input_kbps": f"{counts.input.per_second / 1024:.2f}",
        "instantaneous_output_kbps": f"{counts.output.per_second / 1024:.2f}",
        "instantaneous_input_repl_kbps": "0.00",
        "instantaneous_output_repl_kbps": "0.00",
        "rejected_connections": counts.connections_rejected,
        **_zeros("sync_full sync_partial_ok sync_partial_err"),
        "expired_keys": sum(shard_ctx.shard.keyspace.statistics()["expired"] for shard_ctx in node.shards),
        "expired_stale_perc": "0.00",
        "expired_time_cap_reached_count": 0,
        "expire_cycle_cpu_milliseconds": reap.nanoseconds // 1_000_000 if reap is not None else 0,
        "evicted_keys": sum(shard_ctx.evictor.evicted_keys for shard_ctx in node.shards),
        "evicted_clients": 0,
        "total_eviction_exceeded_time": total_exceeded_ms,
        "current_eviction_exceeded_time": current_exceeded_ms,
        "keyspace_hits": hits,
        "keyspace_misses": misses,
        "pubsub_channels": node.channels.count(NAMED),
        "pubsub_patterns": node.channels.count(PATTERN),
        "pubsubshard_channels": node.channels.count(SHARD),
        **_zeros("latest_fork_usec total_forks"),
        "migrate_cached_sockets": node.migrate_sender.cached_connections,
        "slave_expires_tracked_keys": 0,
        **_zeros("active_defrag_hits active_defrag_misses active_defrag_key_hits active_defrag_key_misses"),
        **_zeros("total_active_defrag_time current_active_defrag_time"),
        **_zeros("tracking_total_keys tracking_total_items tracking_total_prefixes unexpected_error_replies"),
        "total_error_replies": sum(node.recorder.errors().values()),
        "dump_payload_sanitizations": 0,
        "total_reads_processed": counts.reads,
        "total_writes_processed": counts.writes,
        **_zeros("io_threaded_reads_processed io_threaded_writes_processed reply_buffer_shrinks reply_buffer_expands"),
        "ticks": counts.ticks,
        "tick_max_usec": counts.tick_max_us,
        "tick_histogram_usec": ",".join(
            f"lt_{1 << bucket}={counts.tick_histogram[bucket]}"
            for bucket in range(TICK_BUCKETS)
            if counts.tick_histogram[bucket]
        ),
    }


def _replication(node: Node) -> Lines:
    applied, lag_ms = replication.offset(node), replication.lag_ms(node)
    lines: Lines = {"role": replication.server_role(node)}
    if lines["role"] != "master":
        master = replication.master(node)
        lines |= {
            "master_host": master.host,
            "master_port": master.port,
            "master_link_status": "up" if master.is_connected else "down",
            "master_last_io_seconds_ago": lag_ms // 1000 if master.is_connected and lag_ms >= 0 else -1,
            "master_sync_in_progress": int(any(each.prepared_snapshot is not None for each in node.shards)),
            "slave_read_repl_offset": sum(each.shard.raft.last_index for each in node.shards),
            "slave_repl_offset": applied,
            "slave_priority": 100,
            "slave_read_only": 1,
            "replica_announced": 1,
        }
    followers = replication.followers(node)
    linked = [peer for peer in followers if node.peers.linked(peer)]
    lines["connected_slaves"] = len(linked)
    for number, peer in enumerate(linked):
        host, port = host_and_port(node.members.address(peer))
        follower = followers[peer]
        state = "send_bulk" if follower.needs_snapshot else "online"
        lines[f"slave{number}"] = f"ip={host},port={port},state={state},offset={follower.offset},lag=0"
    return lines | {
        "master_failover_state": "no-failover",
        "master_replid": node.run_id,
        "master_replid2": "0" * 40,
        "master_repl_offset": applied,
        "second_repl_offset": -1,
        **_zeros("repl_backlog_active repl_backlog_size repl_backlog_first_byte_offset repl_backlog_histlen"),
        "replica_lag_entries": replication.lag_entries(node),
        "replica_lag_ms": lag_ms,
    }


def _cpu(node: Node) -> Lines:
    return {f"used_cpu_{name}": f"{seconds:.6f}" for name, seconds in node.process.cpu_seconds().items()}


def _errorstats(node: Node) -> Lines:
    return {f"errorstat_{code}": f"count={count}" for code, count in sorted(node.recorder.errors().items())}


def _latencystats(node: Node) -> Lines:
    settings = node.settings
    if not settings.latency_tracking:
        return {}
    return latencystats(node.table, [f"{percent:.6g}" for percent in settings.latency_tracking_info_percentiles])


def _keyspace(node: Node) -> Lines:
    lines: Lines = {}
    databases: dict[int, list[tuple[ShardContext, Database]]] = {}
    for shard_ctx in node.shards:
        for number, database in shard_ctx.shard.keyspace.databases.items():
            databases.setdefault(number, []).append((shard_ctx, database))
    for number, parts in sorted(databases.items()):
        if keys := sum(each.shard.keyspace.count_visible(database, is_exact=False) for each, database in parts):
            expires = sum(len(database.deadlines) for _, database in parts)
            ttls_ms = [
                _mean_ttl_ms(database, each.clocks.now_ms()) * len(database.deadlines) for each, database in parts
            ]
            lines[f"db{number}"] = f"keys={keys},expires={expires},avg_ttl={sum(ttls_ms) // (expires or 1)}"
    return lines


def _mean_ttl_ms(database: Database, now_ms: int) -> int:
    """Estimate the mean TTL of the keys that have one."""
    return max(0, database.expiry_index.mean_ms() - now_ms)


SECTIONS: dict[str, tuple[str, Callable[[Node], Lines]]] = {
    "server": ("Server", _server),
    "clients": ("Clients", _clients),
    "memory": ("Memory", memory),
    "persistence": ("Persistence", _persistence),
    "stats": ("Stats", _stats),
    "replication": ("Replication", _replication),
    "cpu": ("CPU", _cpu),
    "modules": ("Modules", lambda node: {}),
    "commandstats": ("Commandstats", lambda node: commandstats(node.table)),
    "errorstats": ("Errorstats", _errorstats),
    "latencystats": ("Latencystats", _latencystats),
    "cluster": ("Cluster", lambda node: {"cluster_enabled": int(node.is_sharded() or server_mode(node) == "cluster")}),
    "keyspace": ("Keyspace", _keyspace),
    "raft": ("Raft", info_sections.raft),
    "shards": ("Shards", info_sections.shards),
    "storage": ("Storage", info_sections.storage),
    "transactions": ("Transactions", transactions_section),
}
