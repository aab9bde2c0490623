"""The status of each cluster member, as this node sees it."""

from __future__ import annotations

from typing import NamedTuple

from redraft.ids import NodeId
from redraft.node.node import Node


class MemberStatus(NamedTuple):
    """The status of a member as seen by this node."""

    id: NodeId
    address: str
    role: str
    """leader, voter or learner; joining or leaving during a membership change."""
    match_index: int | None
    """The member's last durable index as known to the leader; a lower bound on other nodes."""
    lag: int | None
    """How many entries the member is behind; known only to the leader."""
    state: str
    """The replication state: probe, replicate or snapshot; empty if unknown."""
    reachable: bool
    """Whether the member is reachable from this node."""
    snapshot: str
    """Snapshot progress in bytes, as SENT/TOTAL; empty without a transfer. Known only to the leader."""
    amnesiac: bool
    """Whether the member has lost acknowledged state, which excludes it from quorums until it catches up."""


def member_statuses(local: Node) -> list[MemberStatus]:
    """The status of each member, in the order of their ids."""
    group, raft = local.members.status_group()
    leader = raft.leader
    found = []
    for node in sorted({*raft.conf.members(), *local.config.table.nodes}):
        if node in raft.conf.learners and local.members.is_removed(node):
            continue  # it remains a learner only to learn of its removal
        progress = leader.followers.get(node) if leader is not None else None
        match: int | None
        if node == raft.id:
            match = raft.status().stable_index
        elif progress is not None:
            match = progress.match
        else:
            match = local.state_loss.peer_watermarks.known(node, group).position.index or None
        found.append(
            MemberStatus(
                node,
                local.members.address(node),
                local.members.role(node),
                match,
                None if match is None or leader is None else max(0, raft.last_index - match),
                "" if progress is None else progress.state.value,
                local.members.is_reachable(node),
                ""
                if (sending := local.shards[0].sending_snapshots.get(node)) is None
                else f"{sending[0]}/{sending[1]}",
                local.state_loss.is_amnesiac(node),
            )
        )
    return found
