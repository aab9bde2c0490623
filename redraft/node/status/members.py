"""The status of each cluster member, as this node sees it."""

from __future__ import annotations

from typing import NamedTuple

from redraft.ids import NodeId
from redraft.node.node import Node


class MemberStatus(NamedTuple):
    """One node, as the one that is asked knows it."""

    id: NodeId
    address: str
    role: str
    """leader, voter or learner; joining or leaving while that is under way."""
    match_index: int | None
    """The last entry that it has durable, as the leader knows; at any other node, one that it had at least."""
    lag: int | None
    """How many entries it lacks; only the leader knows."""
    state: str
    """probe, replicate or snapshot; empty where that is not known."""
    reachable: bool
    """Whether the node that is asked hears it."""
    snapshot: str
    """How many bytes of a snapshot were sent to it, of how many, as SENT/ALL; empty while it is sent none. Only the
    leader knows."""
    forgetful: bool
    """Whether it has forgotten what it had acknowledged. Then it does not count until it has caught up."""


def member_statuses(local: Node) -> list[MemberStatus]:
    """The status of each member, in the order of their ids."""
    group, raft = local.members.of_all()
    leader = raft.leader
    found = []
    for node in sorted({*raft.conf.members(), *local.config.table.nodes}):
        if node in raft.conf.learners and local.members.is_gone(node):
            continue  # it is a learner only to hear of its removal
        progress = leader.followers.get(node) if leader is not None else None
        match: int | None
        if node == raft.id:
            match = raft.status().stable_index
        elif progress is not None:
            match = progress.match
        else:
            match = local.memory.others.known(node, group).position.index or None
        found.append(
            MemberStatus(
                node,
                local.members.address(node),
                local.members.role(node),
                match,
                None if match is None or leader is None else max(0, raft.last_index - match),
                "" if progress is None else progress.state.value,
                local.members.is_heard(node),
                "" if (sending := local.sides[0].sending_snapshots.get(node)) is None else f"{sending[0]}/{sending[1]}",
                local.memory.is_forgetful(node),
            )
        )
    return found
