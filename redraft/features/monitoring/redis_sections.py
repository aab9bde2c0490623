"""The INFO sections that Redis has too, for one node (Redis: server.c).

Each section is a function that returns its fields in Redis's order, followed by redraft's own. Fields for features that
redraft lacks (forks, replication buffers) are reported as 0.
"""

from __future__ import annotations

import platform
import sys
from collections.abc import Mapping

from redraft import __version__
from redraft.features.monitoring import value_cache
from redraft.features.monitoring.info_merge import (
    Lines,
    ReplicaKeys,
    database_totals,
    subexpiry,
)
from redraft.features.monitoring.memory_fields import DERIVED, derive_fields
from redraft.features.pubsub.channels import Channels
from redraft.features.standby.psync.link import ReplicaStatus
from redraft.features.standby.service import StandbyService
from redraft.features.tracking.service import TrackingService
from redraft.node.admission.redirect import host_and_port, server_mode
from redraft.node.node import Node
from redraft.node.sessions.census import Trait
from redraft.node.sessions.client_info import SESSION_BYTES
from redraft.node.sessions.session import Session
from redraft.node.sessions.subscriptions import NAMED, PATTERN, SHARD
from redraft.node.stats.command_stats import CommandCounts, latencystats
from redraft.node.stats.counters import TICK_BUCKETS
from redraft.node.summary import replication, totals
from redraft.sharding.placement.placement import Placement
from redraft.sharding.transactions.service import TransactionService


def _script_memory(node: Node) -> dict[str, object]:
    """Return the Lua memory fields. Scripts and functions share one VM per shard, which is reported as the EVAL VM."""
    lua = (
        sum(shard_ctx.scripts.memory_bytes() for shard_ctx in node.shards)
        + node.features[TransactionService].scripts.memory_bytes()
    )
    libraries = totals.function_libraries(node)
    scripts: dict[str, bytes] = {}
    for shard_ctx in node.shards:
        scripts |= shard_ctx.shard.keyspace.library.scripts
    script_bytes, function_bytes = sum(map(len, scripts.values())), sum(len(each.source) for each in libraries)
    return {
        "used_memory_lua": lua,
        "used_memory_vm_eval": lua,
        "used_memory_lua_human": DERIVED,
        "used_memory_scripts_eval": script_bytes,
        "number_of_cached_scripts": len(scripts),
        "number_of_functions": sum(len(each.functions) for each in libraries),
        "number_of_libraries": len(libraries),
        "used_memory_vm_functions": 0,
        "used_memory_vm_total": lua,
        "used_memory_vm_total_human": DERIVED,
        "used_memory_functions": function_bytes,
        "used_memory_scripts": script_bytes + function_bytes,
        "used_memory_scripts_human": DERIVED,
    }


def _zeros(names: str) -> Lines:
    """Return zeros for fields that do not apply to redraft."""
    return dict.fromkeys(names.split(), 0)


def server(node: Node) -> Lines:
    """Return the `server` section: the version and the process."""
    settings = node.settings
    uptime_s = (node.clock.monotonic_ns() - node.started_ns) // 1_000_000_000
    now_us = node.first_shard.clocks.now_us()  # every frame carries this clock, so nodes without a replica have it too
    return {
        "redis_version": str(node.redis_version()),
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
        "availability_zone": settings.zone,
        "redraft_version": __version__,
        "python_version": platform.python_version(),
    }


def clients(node: Node) -> Lines:
    """Return the `clients` section."""
    census = node.registry.census.totals()
    return {
        "connected_clients": census.clients,
        "cluster_connections": census.traits[Trait.LINK] - len(node.registry.sentinel_clients),
        "maxclients": node.settings.maxclients,
        "client_recent_max_input_buffer": census.max_input_bytes,
        "client_recent_max_output_buffer": census.max_output_bytes,
        "blocked_clients": census.traits[Trait.WAITING],
        "tracking_clients": len(node.features[TrackingService].clients),
        "clients_in_timeout_table": census.traits[Trait.HAS_TIMEOUT],
        "pubsub_clients": census.traits[Trait.SUBSCRIBED],
        "watching_clients": census.traits[Trait.WATCHING],
        "monitors": sum(not each.is_internal for each in node.stats.recorder.monitors.values()),
    }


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
    used += sum(each.shard.keyspace.indexes.transient_bytes() for each in node.shards)
    peak = max(quota.peak_bytes(used) for quota in node.memory.quotas)
    index_bytes = sum(shard_ctx.shard.keyspace.index_bytes() for shard_ctx in node.shards)
    census = node.registry.census.totals()
    client_bytes = SESSION_BYTES * census.clients + census.buffer_bytes
    cold = value_cache.cold_values(node)
    resident = used - cold.size_bytes
    allocated = min(node.process.startup_rss_bytes + client_bytes + resident, rss)
    system, limit = node.process.system_bytes, node.settings.maxmemory
    fields = {
        "used_memory": used,
        "used_memory_human": DERIVED,
        "used_memory_rss": rss,
        "used_memory_rss_human": DERIVED,
        "used_memory_peak": peak,
        "used_memory_peak_human": DERIVED,
        "used_memory_peak_perc": DERIVED,
        "used_memory_overhead": used - key_bytes + index_bytes,
        "used_memory_startup": 0,
        "used_memory_dataset": key_bytes - index_bytes,
        "used_memory_dataset_perc": DERIVED,
        "allocator_allocated": allocated,
        "allocator_active": rss,
        "allocator_resident": rss,
        "total_system_memory": system,
        "total_system_memory_human": DERIVED,
        **_script_memory(node),
        "maxmemory": limit,
        "maxmemory_human": DERIVED,
        "maxmemory_policy": node.settings.maxmemory_policy,
        "allocator_frag_ratio": DERIVED,
        "allocator_frag_bytes": rss - allocated,
        "allocator_rss_ratio": "1.00",
        "allocator_rss_bytes": 0,
        "rss_overhead_ratio": "1.00",
        "rss_overhead_bytes": 0,
        "mem_fragmentation_ratio": DERIVED,
        "mem_fragmentation_bytes": rss - allocated,
        "mem_not_counted_for_evict": used - key_bytes + node.memory.duplicates.total_bytes(),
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
        "write_stalls": node.stats.counters.write_stalls,
        "write_stall_milliseconds": node.stats.counters.write_stall_ms,
        "out_of_memory": int(node.is_memory_full),
    }
    return derive_fields(fields)


def persistence(node: Node) -> Lines:
    """Return the `persistence` section, in which a flush counts as a save."""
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
        "rdb_last_bgsave_status": "err" if any(each.failures for each in node.storage.flushers) else "ok",
        "rdb_last_bgsave_time_sec": last_s,
        "rdb_current_bgsave_time_sec": saves.elapsed_s,
        "rdb_saves": saves.completed,
        "rdb_last_cow_size": 0,
        "rdb_last_load_keys_expired": 0,
        "rdb_last_load_keys_loaded": node.stats.counters.keys_loaded,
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
        "log_retained_bytes": node.storage.log_retention.retained_bytes(),
        **node.storage.integrity.statistics(),
    }


def stats(node: Node) -> Lines:
    """Return the `stats` section."""
    counts = node.stats.counters
    hits, misses = node.stats.recorder.hits_and_misses()
    cycles = filter(None, map(node.table.find, (b"redraft|reap", b"redraft|reap-from", b"redraft|reap-unlocked")))
    # The shards exceed the node's limit together, so their times overlap.
    total_exceeded_ms, current_exceeded_ms = node.memory.eviction.exceeded_ms()
    return {
        "total_connections_received": counts.connections_received,
        "total_commands_processed": node.stats.recorder.commands_processed(),
        "instantaneous_ops_per_sec": counts.operations.per_second,
        "total_net_input_bytes": counts.input_bytes,
        "total_net_output_bytes": counts.output_bytes,
        **_zeros("total_net_repl_input_bytes total_net_repl_output_bytes"),
        "instantaneous_input_kbps": f"{counts.input.per_second / 1024:.2f}",
        "instantaneous_output_kbps": f"{counts.output.per_second / 1024:.2f}",
        "instantaneous_input_repl_kbps": "0.00",
        "instantaneous_output_repl_kbps": "0.00",
        "rejected_connections": counts.connections_rejected,
        **_zeros("sync_full sync_partial_ok sync_partial_err") | node.features[StandbyService].replicas.counts,
        "expired_keys": sum(shard_ctx.shard.keyspace.statistics()["expired"] for shard_ctx in node.shards),
        "expired_subkeys": sum(shard_ctx.shard.keyspace.expired_fields() for shard_ctx in node.shards),
        "expired_stale_perc": "0.00",
        "expired_time_cap_reached_count": 0,
        **node.stats.recorder.acl_log.statistics(),
        "expire_cycle_cpu_milliseconds": sum(each.statistics.nanoseconds for each in cycles) // 1_000_000,
        "evicted_keys": sum(shard_ctx.evictor.evicted_keys for shard_ctx in node.shards),
        "evicted_clients": 0,
        "total_eviction_exceeded_time": total_exceeded_ms,
        "current_eviction_exceeded_time": current_exceeded_ms,
        "keyspace_hits": hits,
        "keyspace_misses": misses,
        "pubsub_channels": node.features[Channels].count(NAMED),
        "pubsub_patterns": node.features[Channels].count(PATTERN),
        "pubsubshard_channels": node.features[Channels].count(SHARD),
        **_zeros("latest_fork_usec total_forks"),
        "migrate_cached_sockets": node.server.migrate_sender.cached_connections,
        "slave_expires_tracked_keys": 0,
        **_zeros("active_defrag_hits active_defrag_misses active_defrag_key_hits active_defrag_key_misses"),
        **_zeros("total_active_defrag_time current_active_defrag_time"),
        "tracking_total_keys": len(node.features[TrackingService].table),
        "tracking_total_items": node.features[TrackingService].table.items,
        "tracking_total_prefixes": node.features[TrackingService].table.count_prefixes(),
        "unexpected_error_replies": 0,
        "total_error_replies": sum(node.stats.recorder.errors().values()),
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


def replication_section(node: Node, session: Session | None = None) -> Lines:
    """Return the `replication` section, in which Raft followers are replicas."""
    applied, lag_ms = replication.offset(node), replication.lag_ms(node)
    master = replication.reported_master(node, session)
    lines: Lines = {"role": "master" if master is None else "slave"}
    if master is not None:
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
    replicas = replication.connected_replicas(node)
    lines["connected_slaves"] = len(replicas)
    if node.settings.required_followers:
        lines["min_slaves_good_slaves"] = min(node.policy.min_replicas.good_followers.values(), default=0)
    for number, (peer, follower) in enumerate(replicas.items()):
        host, port = host_and_port(node.network.members.address(peer))
        state = "send_bulk" if follower.needs_snapshot else "online"
        lag = (node.network.liveness.silence_ms(peer) or 0) // 1000
        lines[f"slave{number}"] = f"ip={host},port={port},state={state},offset={follower.offset},lag={lag}"
    return lines | {
        "master_failover_state": "failover-in-progress"
        if node.features[Placement].failover.is_running
        else "no-failover",
        "master_replid": node.run_id,
        "master_replid2": "0" * 40,
        "master_repl_offset": applied,
        "second_repl_offset": -1,
        **_zeros("repl_backlog_active repl_backlog_size repl_backlog_first_byte_offset repl_backlog_histlen"),
        "replica_lag_entries": replication.lag_entries(node),
        "replica_lag_ms": lag_ms,
    }


def psync_replicas(followers: list[ReplicaStatus]) -> Lines:
    """Return the fields of the `replication` section that list Redis replicas."""
    lines: Lines = {"psync_replicas": len(followers)}
    for number, each in enumerate(followers):
        lines[f"psync_replica{number}"] = (
            f"ip={each.host},port={each.port},state={each.state},sent_offset={each.sent_offset},"
            f"offset={each.acknowledged_offset},lag_bytes={each.lag_bytes},lag_seconds={each.lag_ms / 1000:.3f}"
        )
    return lines


def cpu(node: Node) -> Lines:
    """Return the `cpu` section."""
    return {f"used_cpu_{name}": f"{seconds:.6f}" for name, seconds in node.process.cpu_seconds().items()}


def errorstats(errors: Mapping[str, int]) -> Lines:
    """Return the `errorstats` section for some counts by error prefix."""
    return {f"errorstat_{code}": f"count={count}" for code, count in sorted(errors.items())}


def latency_percentiles(node: Node, counts: list[CommandCounts]) -> Lines:
    """Return the `latencystats` section, with the percentiles that `node` is set to show."""
    settings = node.settings
    if not settings.latency_tracking:
        return {}
    return latencystats(counts, [f"{percent:.6g}" for percent in settings.latency_tracking_info_percentiles])


def keyspace(replicas: list[ReplicaKeys]) -> Lines:
    """Return the `keyspace` section, which counts each shard once."""
    return {
        f"db{number}": f"keys={keys},expires={expires},avg_ttl={ttl_ms // (expires or 1)}{subexpiry(replicas, number)}"
        for number, (keys, expires, ttl_ms) in sorted(database_totals(replicas).items())
        if keys
    }
