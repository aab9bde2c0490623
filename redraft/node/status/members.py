"""The status of each cluster member, as this node sees it."""

from __future__ import annotations

from collections.abc import Iterator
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
    """How many entries the member is behind, in the group where it lags most; None if this node cannot tell."""
    state: str
    """The replication state: probe, replicate or snapshot; empty if unknown."""
    reachable: bool
    """Whether the member is reachable from this node."""
    snapshot: str
    """Snapshot progress in bytes, as SENT/TOTAL, over all shards that this node is sending; empty if none."""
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
        lags = [] if match is None or leader is None else [raft.last_index - match]
        if len(local.shards) > 1 and node != local.id:
            lags += _shard_lags(local, node)
        found.append(
            MemberStatus(
                node,
                local.members.address(node),
                local.members.role(node),
                match,
                max(0, *lags) if lags else None,
                "" if progress is None else progress.state.value,
                local.members.is_reachable(node),
                _snapshot_progress(local, node),
                local.state_loss.is_amnesiac(node),
            )
        )
    return found


def _shard_lags(local: Node, peer: NodeId) -> Iterator[int]:
    """Yield a peer's lag in each shard for which this node can tell.

    A follower knows only the peer's durability watermark. It is sent once per Raft tick and would overstate the lag of
    a live peer, so it counts only while the peer is unreachable.
    """
    is_reachable = local.members.is_reachable(peer)
    for shard_ctx in local.listed_shards():
        shard, raft = shard_ctx.shard, shard_ctx.shard.raft
        watermark = local.state_loss.peer_watermarks.known(peer, shard.group).position.index
        if raft.leader is not None and peer in raft.leader.followers:
            yield raft.last_index - (raft.leader.followers[peer].match or watermark)
        elif watermark and not is_reachable and shard.is_held and raft.conf.has(peer):
            yield raft.commit_index - watermark


def _snapshot_progress(local: Node, peer: NodeId) -> str:
    transfers = [each.sending_snapshots[peer] for each in local.listed_shards() if peer in each.sending_snapshots]
    return f"{sum(sent for sent, _ in transfers)}/{sum(total for _, total in transfers)}" if transfers else ""
