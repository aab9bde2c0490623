"""Prometheus metrics: the statistics of INFO and REDRAFT under Prometheus naming conventions.

Each metric is declared once, with its reader; a test checks docs/reference/metrics.md against the declarations. No
metric is labelled by key or client, which bounds cardinality. Per-shard metrics are read in chunks, so that scraping a
thousand shards does not block clients.
"""

from __future__ import annotations

import platform
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from itertools import islice

from redraft import __version__
from redraft.cluster.live_copies import FOLLOWER_KINDS, ROLES, STATES, Replication
from redraft.cluster.reports import SLOW_CAUSES, STALL_CAUSES
from redraft.common.metric import COUNTER, GAUGE, HISTOGRAM, Family, Metric, Samples, histogram
from redraft.common.request_latency import STAGES
from redraft.features.monitoring import value_cache
from redraft.features.monitoring.members import peer_positions
from redraft.features.monitoring.readiness import local_lag, reaches_leader, why_not_ready
from redraft.features.pubsub.channels import Channels
from redraft.features.standby.info import replication_report
from redraft.features.standby.service import StandbyService
from redraft.node.node import Node
from redraft.node.sessions.census import Trait
from redraft.node.sessions.subscriptions import NAMED, PATTERN, SHARD
from redraft.node.shard_context import ShardContext
from redraft.node.stats.command_stats import called, public
from redraft.node.summary import totals
from redraft.sharding.transactions.service import TransactionService
from redraft.sharding.transactions.status import oldest_undecided_ms

SHARDS_PER_CHUNK = 25
"""Shards read between yields; a chunk takes a few hundred microseconds."""
COMMAND_BITS = range(10, 36, 2)
"""Command latency buckets, as powers of two in nanoseconds: 1 µs to 17 s."""
TICK_BITS = range(6, 23, 2)
"""Tick and fsync latency buckets, as powers of two in microseconds: 64 µs to 4 s."""
REQUEST_BITS = range(6, 25)
"""Request latency buckets, as powers of two in microseconds: 64 µs to 17 s."""

_NO_LABELS = ()
"""The label values of an unlabelled metric."""


def _metric(name: str, text: str, kind: str = GAUGE) -> Metric:
    return Metric(f"redraft_shard_{name}", kind, text, ("shard",))


SHARD_METRICS = (
    _metric("is_held", "1 if this node has a replica of the shard, 0 if it only forwards."),
    _metric("is_leader", "1 if this node leads the shard."),
    _metric("has_leader", "1 if this node can reach the shard's leader."),
    _metric("replicas", "Nodes that hold the shard."),
    _metric("replicas_reachable", "Nodes that hold the shard and are reachable from this node."),
    _metric("term", "Current Raft term; increases with each election."),
    _metric("leader_changes_total", "Leader changes seen by this node.", COUNTER),
    _metric("commit_index", "Index of the last log entry known to be committed."),
    _metric("applied_index", "Index of the last applied log entry."),
    _metric("lag_entries", "Entries that the leader reported as committed and this node has not applied."),
    _metric("uncommitted_bytes", "Bytes proposed by this node as leader and not yet committed."),
    _metric("unflushed_bytes", "Log bytes since the last flush, which a restart replays."),
    _metric("snapshots_sending", "Snapshots being sent to other nodes."),
    _metric("slots", "Slots owned by the shard."),
    _metric("keys", "Keys in all databases."),
    _metric("volatile_keys", "Keys with a TTL."),
    _metric("memory_bytes", "Size of keys and values, including cold values."),
    _metric("expired_keys_total", "Keys deleted by expiry.", COUNTER),
    _metric("evicted_keys_total", "Keys evicted because of maxmemory.", COUNTER),
)
"""The per-shard metrics, in the order of the values that `shard_values` returns."""
FOLLOWER_LAG = Metric(
    "redraft_follower_lag_entries", GAUGE, "Replication lag per follower, for shards that this node leads.",
    ("shard", "node"),
)  # fmt: skip


def shard_values(node: Node, shard_ctx: ShardContext, slots: int) -> tuple[float, ...]:
    """Return one shard's values for `SHARD_METRICS`. `slots` is its slot count."""
    shard = shard_ctx.shard
    raft, keyspace = shard.raft, shard.keyspace
    replicas = node.network.members.of_shard(shard)
    keys = volatile = size_bytes = expired = 0
    for database in keyspace.visible_databases().values():
        expired += database.expired
        if database.size:
            keys += database.size
            volatile += len(database.deadlines)
            size_bytes += database.memory_bytes()
    return (
        shard.has_data,
        raft.leader is not None,
        reaches_leader(node, shard_ctx),
        len(replicas),
        sum(map(node.network.members.is_reachable, replicas)),
        raft.term,
        shard_ctx.leadership.changes.count,
        raft.commit_index,
        shard.applied.index,
        local_lag(shard_ctx),
        0 if raft.leader is None else raft.leader.uncommitted_bytes,
        shard.logged_bytes_since_flush,
        len(shard_ctx.sending_snapshots),
        slots,
        keys,
        volatile,
        size_bytes,
        expired,
        shard_ctx.evictor.evicted_keys,
    )


def follower_lags(node: Node, shard_ctx: ShardContext) -> Sequence[tuple[tuple[str, ...], float]]:
    """Return each follower's lag in entries; empty unless this node is the leader."""
    raft = shard_ctx.shard.raft
    if raft.leader is None:
        return ()
    shard = str(shard_ctx.shard.group)
    return [
        ((shard, str(peer)), max(0, raft.last_index - position))
        for peer, position in sorted(peer_positions(node, shard_ctx.shard).items())
    ]


def _scalar(name: str, kind: str, text: str, read: Callable[[Node], float]) -> tuple[Metric, Callable[[Node], Samples]]:
    return Metric(name, kind, text), lambda node: [(_NO_LABELS, read(node))]


def _commands(node: Node) -> Samples:
    return [
        ((each.name,), calls)
        for each in public(node.table)
        if (calls := each.statistics.calls + each.statistics.forwarded_calls)
    ]


def _failed_calls(node: Node) -> Samples:
    return [((command.name,), calls) for command in public(node.table) if (calls := command.statistics.failed_calls)]


def _rejected_calls(node: Node) -> Samples:
    return [((command.name,), calls) for command in public(node.table) if (calls := command.statistics.rejected_calls)]


def _command_durations(node: Node) -> Samples:
    by_name = {command.name: command.statistics for command in called(node.table)}
    return [
        ((name,), histogram(statistics.latency_buckets, COMMAND_BITS, 1e-9, statistics.nanoseconds / 1e9))
        for name, statistics in by_name.items()
    ]


def _request_durations(node: Node) -> Samples:
    return [
        ((kind,), histogram(each.log2_buckets(), REQUEST_BITS, 1e-6, each.total_ns / 1e9))
        for kind, each in node.stats.requests.totals().items()
    ]


def _request_stages(node: Node) -> Samples:
    kinds = node.stats.requests.totals().items()
    return [((kind, stage), each.stage_ns.get(stage, 0) / 1e9) for kind, each in kinds for stage in STAGES]


def _fsync_durations(node: Node) -> Samples:
    fsyncs = node.process.fsyncs
    return [(_NO_LABELS, histogram(fsyncs.log2_buckets, TICK_BITS, 1e-6, fsyncs.total_ns / 1e9))]


def _tick_durations(node: Node) -> Samples:
    counts = node.stats.counters
    return [(_NO_LABELS, histogram(counts.tick_histogram, TICK_BITS, 1e-6, counts.tick_us / 1e6))]


def _nodes_up(node: Node) -> Samples:
    members = node.network.members
    return [((str(each),), members.is_reachable(each)) for each in sorted({node.id, *members.peer_addresses()})]


def _nodes_stalled(node: Node) -> Samples:
    members = node.network.members
    nodes = sorted({node.id, *members.peer_addresses()})
    return [((str(each), cause), members.stall_of(each) == cause) for each in nodes for cause in STALL_CAUSES]


def _nodes_slow(node: Node) -> Samples:
    causes = node.network.slow_nodes.causes
    nodes = sorted({node.id, *node.network.members.peer_addresses()})
    return [((str(each), cause), causes.get(each) == cause) for each in nodes for cause in SLOW_CAUSES]


def _certificate_expiries(node: Node) -> Samples:
    return [((name,), min(each.not_after for each in periods)) for name, periods in node.certificates().items()]


def _certificates_expiring(node: Node) -> Samples:
    now = node.clock.now_ms() / 1000
    return [((name,), any(each.is_expiring(now) for each in periods)) for name, periods in node.certificates().items()]


def _at_standby(
    name: str, text: str, read: Callable[[Replication], float | None]
) -> tuple[Metric, Callable[[Node], Samples]]:
    def samples(node: Node) -> Samples:
        return [] if (value := read(replication_report(node))) is None else [(_NO_LABELS, value)]

    return Metric(name, GAUGE, text), samples


def _one_of(choices: Sequence[str], current: str) -> Samples:
    return [((each,), each == current) for each in choices]


def _followers(node: Node) -> Samples:
    kinds = Counter(each.kind for each in replication_report(node).followers if not each.error)
    return [((kind,), kinds[kind]) for kind in FOLLOWER_KINDS]


def _last_pause_seconds(node: Node) -> float:
    return node.config.metadata.last_pause_us() / 1e6


NODE_METRICS: tuple[tuple[Metric, Callable[[Node], Samples]], ...] = (
    (
        Metric("redraft_build_info", GAUGE, "Always 1; the labels give the versions.", ("version", "python")),
        lambda node: [((__version__, platform.python_version()), 1)],
    ),
    _scalar("redraft_ready", GAUGE, "1 if the node is ready for clients, as reported by /readyz.",
        lambda node: not why_not_ready(node)),
    _scalar("process_start_time_seconds", GAUGE, "Unix time at which the node was started.",
        lambda node: node.started_us / 1e6),
    _scalar("process_cpu_seconds_total", COUNTER, "CPU time of the process.",
        lambda node: sum(node.process.cpu_seconds().get(each, 0.0) for each in ("sys", "user"))),
    _scalar("process_resident_memory_bytes", GAUGE, "Resident set size (RSS).", lambda node: node.process.rss_bytes()),

    _scalar("redraft_clients", GAUGE, "Open client and peer connections.", lambda node: len(node.registry.clients)),
    _scalar("redraft_clients_limit", GAUGE, "The maxclients setting.", lambda node: node.settings.maxclients),
    _scalar("redraft_clients_blocked", GAUGE, "Clients blocked in commands such as BLPOP.",
        lambda node: node.registry.census.totals().traits[Trait.WAITING]),
    _scalar("redraft_connections_total", COUNTER, "Connections accepted.",
        lambda node: node.stats.counters.connections_received),
    _scalar("redraft_connections_rejected_total", COUNTER, "Connections rejected, usually because of maxclients.",
        lambda node: node.stats.counters.connections_rejected),
    _scalar("redraft_received_bytes_total", COUNTER, "Bytes received from clients.",
        lambda node: node.stats.counters.input_bytes),
    _scalar("redraft_sent_bytes_total", COUNTER, "Bytes sent to clients.",
        lambda node: node.stats.counters.output_bytes),
    _scalar("redraft_channels", GAUGE, "Channels and patterns with subscribers on this node.",
        lambda node: sum(map(node.features[Channels].count, (NAMED, PATTERN, SHARD)))),

    (Metric("redraft_commands_total", COUNTER, "Calls per command, including forwarded calls.", ("command",)),
     _commands),
    (Metric("redraft_commands_failed_total", COUNTER, "Calls that returned an error.", ("command",)),
     _failed_calls),
    (Metric("redraft_commands_rejected_total", COUNTER, "Calls rejected before execution.", ("command",)),
     _rejected_calls),
    (Metric("redraft_command_duration_seconds", HISTOGRAM, "Execution time of calls on this node.", ("command",)),
     _command_durations),
    (Metric("redraft_request_duration_seconds", HISTOGRAM,
        "Time from receipt to reply for this node's clients; sampled under load.", ("kind",)),
     _request_durations),
    (Metric("redraft_request_stage_seconds_total", COUNTER,
        "Time that requests spent on locks, replication, fsync and other work.", ("kind", "stage")),
     _request_stages),
    (Metric("redraft_errors_total", COUNTER, "Error replies by error prefix.", ("error",)),
     lambda node: [((code,), count) for code, count in sorted(node.stats.recorder.errors().items())]),
    _scalar("redraft_hits_total", COUNTER, "Key lookups that found a key.",
            lambda node: node.stats.recorder.hits_and_misses()[0]),
    _scalar("redraft_misses_total", COUNTER, "Key lookups that found no key.",
            lambda node: node.stats.recorder.hits_and_misses()[1]),
    _scalar("redraft_slow_commands", GAUGE, "Entries in the slow log.", lambda node: len(node.stats.recorder.slowlog)),

    (Metric("redraft_tick_duration_seconds", HISTOGRAM,
        "Duration of event loop iterations (ticks), which delay clients."),
     _tick_durations),
    _scalar("redraft_tick_longest_seconds", GAUGE, "Longest tick since startup.",
        lambda node: node.stats.counters.tick_max_us / 1e6),
    (Metric("redraft_fsync_duration_seconds", HISTOGRAM, "Latency of Raft log fsyncs."),
     _fsync_durations),
    _scalar("redraft_flushes_total", COUNTER, "Memtable flushes to disk, over all shards.",
        lambda node: totals.flushes(node).completed),
    _scalar("redraft_log_retained_bytes", GAUGE, "Size of the flushed log entries that are kept for lagging readers.",
        lambda node: node.storage.log_retention.retained_bytes()),
    _scalar("redraft_scrub_bytes_total", COUNTER, "Bytes read by the scrub.",
        lambda node: node.storage.integrity.scrub_bytes),
    _scalar("redraft_scrub_errors_total", COUNTER, "Scrub checks that could not run.",
        lambda node: node.storage.integrity.scrub_errors),
    _scalar("redraft_scrub_last_pass_timestamp_seconds", GAUGE, "Unix time of the last complete scrub pass, or 0.",
        lambda node: node.storage.integrity.last_scrub_s),
    _scalar("redraft_corruptions_total", COUNTER, "Times that an image or the log was found corrupt.",
        lambda node: node.storage.integrity.found),
    _scalar("redraft_corrupt_stores", GAUGE, "Images and logs that are corrupt and not yet repaired.",
        lambda node: len(node.storage.integrity.unrepaired)),
    _scalar("redraft_disk_free_ratio", GAUGE, "Free fraction of the data disk.",
        lambda node: node.process.disk_free_percent() / 100),
    _scalar("redraft_disk_full", GAUGE, "1 if this node has no disk space for writes that add data.",
        lambda node: node.disk.is_full),
    (
        Metric("redraft_certificate_expiry_timestamp_seconds", GAUGE,
            "Unix time at which the first of the certificates loaded from a TLS option expires.", ("option",)),
        _certificate_expiries,
    ),
    (
        Metric("redraft_certificate_expiring", GAUGE,
            "1 if a loaded certificate has less than 30 days and less than a fifth of its lifetime left.", ("option",)),
        _certificates_expiring,
    ),
    _scalar("redraft_archive_failing", GAUGE, "1 if log archiving (archive-log) is failing on this node.",
        lambda node: bool(node.process.archive_error())),
    _scalar("redraft_archive_restorable_until_seconds", GAUGE,
        "Unix time up to which all shards can be restored; 0 if this node is not archiving.",
        lambda node: node.process.archive_until_ms() / 1000),

    _scalar("redraft_memory_limit_bytes", GAUGE, "The maxmemory setting; 0 means no limit.",
        lambda node: node.settings.maxmemory),
    _scalar("redraft_log_memory_bytes", GAUGE, "Memory used by the Raft log.",
        lambda node: node.process.buffer_bytes()),
    _scalar("redraft_value_cache_limit_bytes", GAUGE, "Current memory budget for values (value-cache-size).",
        lambda node: node.memory.value_cache.limit_bytes),
    _scalar("redraft_value_cache_resident_bytes", GAUGE, "Size of the values in memory.",
        lambda node: node.memory.value_cache.resident_bytes),
    _scalar("redraft_value_cache_cold_bytes", GAUGE, "Size of the values that are only on disk.",
        lambda node: value_cache.cold_values(node).size_bytes),
    _scalar("redraft_value_cache_cold_values", GAUGE, "Values that are only on disk.",
        lambda node: value_cache.cold_values(node).values),
    _scalar("redraft_value_cache_hits_total", COUNTER, "Lookups that found their value in memory.",
        value_cache.hits),
    _scalar("redraft_value_cache_misses_total", COUNTER, "Lookups that read their value from disk.",
        lambda node: node.memory.value_cache.misses),
    _scalar("redraft_value_cache_hit_ratio", GAUGE, "Fraction of hits since startup or CONFIG RESETSTAT.",
        value_cache.hit_rate),
    _scalar("redraft_key_cache_limit_bytes", GAUGE, "Current memory budget for keys.",
        lambda node: node.memory.value_cache.keys.limit_bytes),
    _scalar("redraft_key_cache_resident_bytes", GAUGE, "Size of the keys in memory, without their values.",
        lambda node: node.memory.value_cache.keys.resident_bytes),
    _scalar("redraft_key_cache_spilled_keys", GAUGE, "Keys that are only on disk.", value_cache.spilled_keys),
    _scalar("redraft_paged_bytes", GAUGE, "Size of the values that are stored in pages.",
        lambda node: node.memory.value_cache.paged_bytes),
    _scalar("redraft_page_reads_total", COUNTER, "Pages of large values read from disk.",
        lambda node: node.memory.value_cache.pages.reads),
    _scalar("redraft_page_writes_total", COUNTER, "Pages of large values written by flushes.",
        lambda node: node.memory.value_cache.pages.writes),
    _scalar("redraft_write_stall_seconds_total", COUNTER, "Time during which writes waited for a flush.",
        lambda node: node.stats.counters.write_stall_ms / 1000),
    _scalar("redraft_out_of_memory", GAUGE, "1 if writes are refused because this node is nearly out of memory.",
        lambda node: node.is_memory_full),

    (Metric("redraft_node_up", GAUGE, "1 if the member is reachable from this node.", ("node",)),
     _nodes_up),
    (Metric("redraft_node_stalled", GAUGE,
        "1 if the member's disk or process has been stalled for node-stall-timeout.", ("node", "cause")),
     _nodes_stalled),
    (Metric("redraft_node_slow", GAUGE,
        "1 if the member's disk or CPU is several times slower than a majority's.", ("node", "cause")),
     _nodes_slow),
    _scalar("redraft_clock_offset_seconds", GAUGE, "How far this node's clock is ahead of the majority's.",
        lambda node: node.network.clock_offsets.offset_ms / 1000),
    _scalar("redraft_feature_level", GAUGE, "Cluster feature level; rises once all nodes are upgraded.",
        lambda node: node.config.metadata.level),
    _scalar("redraft_slot_moves", GAUGE, "Slot migrations in progress.", lambda node: len(node.config.metadata.moves)),
    _scalar("redraft_slot_move_pause_seconds", GAUGE, "How long the last migration paused access to its slots.",
        _last_pause_seconds),

    _scalar("redraft_cross_shard_commits_total", COUNTER, "Operations that this node coordinated in writing batches.",
        lambda node: node.features[TransactionService].statistics.commits),
    _scalar("redraft_cross_shard_reads_total", COUNTER, "Operations that this node coordinated in read-only batches.",
        lambda node: node.features[TransactionService].statistics.reads),
    _scalar("redraft_cross_shard_retries_total", COUNTER, "Operations restarted after a failover or migration.",
        lambda node: node.features[TransactionService].statistics.retries),
    _scalar("redraft_cross_shard_probes_total", COUNTER, "Round trips to execute on shards without a local replica.",
        lambda node: node.features[TransactionService].statistics.probes),
    _scalar("redraft_cross_shard_lock_waits_total", COUNTER, "Lock requests that had to wait at this node.",
        lambda node: node.features[TransactionService].statistics.lock_waits),
    _scalar("redraft_cross_shard_lock_wait_seconds_total", COUNTER, "Time that granted lock requests waited.",
        lambda node: node.features[TransactionService].statistics.lock_wait_ns / 1e9),
    _scalar("redraft_cross_shard_recoveries_total", COUNTER, "Transactions decided without their coordinator.",
        lambda node: node.features[TransactionService].statistics.recoveries),
    _scalar("redraft_cross_shard_oldest_undecided_seconds", GAUGE, "Age of the oldest undecided transaction, or 0.",
        lambda node: oldest_undecided_ms(node) / 1000),

    (Metric("redraft_standby_role", GAUGE, "1 for the cluster's role: primary, fenced or standby.", ("role",)),
     lambda node: _one_of(ROLES, replication_report(node).role)),
    (Metric("redraft_standby_state", GAUGE, "1 for the state that redraft standby status shows.", ("state",)),
     lambda node: _one_of(STATES, replication_report(node).state)),
    _at_standby("redraft_standby_lag_seconds", "At a standby with a whole copy: the age of its data.",
        lambda report: report.lag_seconds),
    _at_standby("redraft_standby_lag_bytes", "Size of the writes that a standby lacked at its source's last answer.",
        lambda report: report.lag_bytes),
    (Metric("redraft_outgoing_followers", GAUGE, "Standbys and Redis replicas that this node serves.", ("kind",)),
     _followers),
    _scalar("redraft_outgoing_retained_bytes", GAUGE, "Size of the writes kept for standbys and Redis replicas.",
        lambda node: node.features[StandbyService].source.effects.retained_bytes()),
)  # fmt: skip
"""The node-level metrics, each with its reader."""

METRICS = (*(metric for metric, _ in NODE_METRICS), FOLLOWER_LAG, *SHARD_METRICS)
"""All metrics, in output order."""


def scrape(node: Node) -> Iterator[Family | None]:
    """Yield the current metric families. A yielded None asks the caller to let the event loop run."""
    for metric, read in NODE_METRICS:
        yield Family(metric, read(node))
    rows: list[tuple[float, ...]] = []
    names: list[tuple[str, ...]] = []
    lags: list[tuple[tuple[str, ...], float]] = []
    slots, shards = Counter(node.slot_map.owners), iter(list(node.listed_shards()))
    while piece := list(islice(shards, SHARDS_PER_CHUNK)):
        for shard_ctx in piece:
            names.append((str(shard_ctx.shard.group),))
            rows.append(shard_values(node, shard_ctx, slots[shard_ctx.shard_index]))
            lags += follower_lags(node, shard_ctx)
        yield None
    yield Family(FOLLOWER_LAG, lags)
    for metric, column in zip(SHARD_METRICS, zip(*rows, strict=True), strict=True):
        yield Family(metric, list(zip(names, column, strict=True)))
