"""The metrics of each shard that a node has a side of (see `metrics`)."""

from __future__ import annotations

from collections.abc import Sequence

from redraft.common.metric import COUNTER, GAUGE, Metric
from redraft.ids import NO_NODE
from redraft.node.shards.context import Side


def _metric(name: str, text: str, kind: str = GAUGE) -> Metric:
    return Metric(f"redraft_shard_{name}", kind, text, ("shard",))


SHARD_METRICS = (
    _metric("is_held", "Whether this node has the shard's data; else it only passes commands on."),
    _metric("is_leader", "Whether this node leads the shard."),
    _metric("has_leader", "Whether this node reaches a leader of the shard."),
    _metric("term", "Raft's term. It grows with each election."),
    _metric("leader_changes_total", "How often a node has begun to lead, as far as this one has heard.", COUNTER),
    _metric("commit_index", "The last entry of the log that is known to be committed."),
    _metric("applied_index", "The last entry that is applied."),
    _metric("lag_entries", "Committed entries that are not applied here, as far as the leader has told."),
    _metric("uncommitted_bytes", "Bytes that this node has proposed as leader and that are not committed."),
    _metric("unflushed_bytes", "Bytes of the log since the last flush: a start replays them."),
    _metric("snapshots_sending", "Nodes to which a snapshot is on its way."),
    _metric("slots", "Slots of the shard."),
    _metric("keys", "Keys in all databases."),
    _metric("volatile_keys", "Those of them that expire."),
    _metric("memory_bytes", "Bytes that the keys take."),
    _metric("expired_keys_total", "Keys that were removed since their time was over.", COUNTER),
    _metric("evicted_keys_total", "Keys that had to go to make room (maxmemory).", COUNTER),
)
"""In the order of the figures of `figures_of`."""
FOLLOWER_LAG = Metric(
    "redraft_follower_lag_entries", GAUGE, "Entries that a follower lacks of a shard that this node leads.",
    ("shard", "node"),
)  # fmt: skip


def figures_of(side: Side, slots: int) -> tuple[float, ...]:
    """The figures of one shard, which has so many slots."""
    shard = side.shard
    raft, keyspace = shard.raft, shard.keyspace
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
        side.redirect.reached_leader() != NO_NODE,
        raft.term,
        side.leadership.changes.count,
        raft.commit_index,
        shard.applied.index,
        side.reads.lag_entries(),
        0 if raft.leader is None else raft.leader.uncommitted_bytes,
        shard.logged_bytes_since_flush,
        len(side.sending_snapshots),
        slots,
        keys,
        volatile,
        size_bytes,
        expired,
        side.evictor.evicted_keys,
    )


def follower_lags(side: Side) -> Sequence[tuple[tuple[str, ...], float]]:
    """How far each follower is behind; none where this node does not lead."""
    raft = side.shard.raft
    if raft.leader is None:
        return ()
    shard = str(side.shard.group)
    return [
        ((shard, str(node)), max(0, raft.last_index - progress.match))
        for node, progress in sorted(raft.leader.followers.items())
    ]
