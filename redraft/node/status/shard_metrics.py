"""Per-shard Prometheus metrics (see `metrics`)."""

from __future__ import annotations

from collections.abc import Sequence

from redraft.common.metric import COUNTER, GAUGE, Metric
from redraft.node.node import Node
from redraft.node.shards.context import ShardContext
from redraft.node.status.members import peer_positions
from redraft.node.status.readiness import local_lag, reaches_leader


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
    for database in keyspace.databases.values():
        expired += database.expired
        if database.size:
            keys += database.size
            volatile += len(database.deadlines)
            size_bytes += database.memory_bytes()
    return (
        shard.is_held,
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
