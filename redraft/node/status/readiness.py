"""Whether clients should come to this node, or to another one for now (`/readyz`), and what is wrong with the cluster
as far as one node can see.

A node that does not lead is as good as the leader: it passes commands on, or reads what it has. It is not ready while
it cannot: it loads, stops, knows of no leader, or is far behind.
"""

from __future__ import annotations

from redraft.ids import NO_NODE, group_name
from redraft.node.node import Node
from redraft.node.shards.context import Side
from redraft.node.status.members import member_statuses

BEHIND_ENTRIES = 1000
"""A follower that lacks more is behind: under load an entry is made about every millisecond, so it is a second late."""
FREE_PERCENT = 10
"""A disk of which less is free is nearly full."""


def why_not_ready(node: Node) -> str:
    """A sentence that says why clients should not come; empty if they should."""
    if node.shutdown_requested is not None:
        return "the node is about to stop"
    if node.loading:
        return "the node is loading its data"
    if node.founding.under_way:
        return "the node waits for the others of its new cluster"
    if node.memory.is_forgetful(node.id):
        return "the node has lost something that it had acknowledged, and is catching up"
    return next((f"{group_name(side.shard.group)} {why}" for side in node.sides if (why := _why_not(side))), "")


def troubles(node: Node) -> list[str]:
    """What an operator should look at, in sentences. (`redraft health` asks all nodes, and knows more.)"""
    found = [] if (reason := why_not_ready(node)) == "" else [reason]
    for member in member_statuses(node):
        name = f"node {member.id} at {member.address}"
        if not member.reachable:
            found.append(f"{name} does not answer")
        elif member.forgetful:
            found.append(f"{name} has forgotten something, and is catching up")
        elif member.snapshot:
            found.append(f"{name} is being sent a snapshot ({member.snapshot} bytes)")
        elif (member.lag or 0) > BEHIND_ENTRIES:
            found.append(f"{name} is behind by {member.lag} entries")
    if node.wall_clocks.is_wrong:
        found.append("the clock of this node is wrong")
    if (free := node.process.disk_free_percent()) < FREE_PERCENT:
        found.append(f"the disk of this node is nearly full: {free:.0f} % are free")
    if trouble := node.process.archive_trouble():
        found.append(f"the archive does not go on: {trouble}")
    return found


def _why_not(side: Side) -> str:
    if side.redirect.reached_leader() == NO_NODE:
        return "has no leader that this node can reach"
    if side.prepared_snapshot is not None:
        return "is being made anew of a snapshot"
    lag = side.reads.lag_entries()
    return f"is behind by {lag} entries" if lag > BEHIND_ENTRIES and side.shard.is_held else ""
