"""Readiness (`/readyz`) and the cluster problems visible from one node.

Followers count as ready, since they forward commands or serve reads locally. A node is not ready while it is loading,
shutting down, without a leader or lagging far behind.
"""

from __future__ import annotations

from redraft.cluster.descriptions import format_slots
from redraft.ids import NO_NODE, group_name
from redraft.node.node import Node
from redraft.node.shards.context import ShardContext
from redraft.node.status.members import member_statuses
from redraft.slots import ranges_of

MAX_LAG_ENTRIES = 1000
"""Lag above which a follower is not ready. Under load, at about one entry per millisecond, this is one second."""
FREE_PERCENT = 10
"""A disk with less free space than this is reported as nearly full."""


def why_not_ready(node: Node) -> str:
    """Return the reason why the node is not ready, or an empty string if it is."""
    if node.shutdown_requested is not None:
        return "the node is shutting down"
    if node.loading:
        return "the node is loading its data"
    if node.bootstrap.in_progress:
        return "the node is waiting for the other initial members"
    if node.state_loss.is_amnesiac(node.id):
        return "the node lost acknowledged Raft state and is catching up"
    leaderless = [each.shard.group for each in node.listed_shards() if each.redirect.reachable_leader() == NO_NODE]
    if len(leaderless) > 1:
        return f"shards {format_slots(ranges_of(leaderless))} have no leader that this node can reach"
    return next(
        (
            f"{group_name(shard_ctx.shard.group)} {why}"
            for shard_ctx in node.listed_shards()
            if (why := _shard_problem(shard_ctx))
        ),
        "",
    )


def troubles(node: Node) -> list[str]:
    """List the problems that need an operator's attention. `redraft health` queries all nodes and finds more."""
    found = [] if (reason := why_not_ready(node)) == "" else [reason]
    for member in member_statuses(node):
        name = f"node {member.id} at {member.address}"
        if not member.reachable:
            found.append(f"{name} is unreachable")
        elif member.amnesiac:
            found.append(f"{name} lost Raft state and is catching up")
        elif member.snapshot:
            found.append(f"{name} is receiving a snapshot ({member.snapshot} bytes)")
        elif (member.lag or 0) > MAX_LAG_ENTRIES:
            found.append(f"{name} is behind by {member.lag} entries")
    if node.clock_offsets.is_skewed:
        found.append("this node's clock is out of sync")
    if (free := node.process.disk_free_percent()) < FREE_PERCENT:
        found.append(f"this node's disk is nearly full: {free:.0f}% free")
    if node.is_memory_full:
        found.append("this node is nearly out of memory, so its shards refuse writes that add data")
    if trouble := node.process.archive_error():
        found.append(f"archiving is failing: {trouble}")
    return found


def _shard_problem(shard_ctx: ShardContext) -> str:
    if shard_ctx.redirect.reachable_leader() == NO_NODE:
        return "has no leader that this node can reach"
    if shard_ctx.shard.raft.is_halted:
        return "has a corrupt replica and is waiting for a snapshot"
    if shard_ctx.prepared_snapshot is not None:
        return "is installing a snapshot"
    lag = shard_ctx.reads.lag_entries()
    return f"is behind by {lag} entries" if lag > MAX_LAG_ENTRIES and shard_ctx.shard.is_held else ""
