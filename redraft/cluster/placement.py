"""What a group's leader does next so that its group's members are those that the config table wants.

One step at a time, each safe by itself: whoever leads next goes on from what it finds. New members come as learners,
and vote when they have caught up; a member that leaves with a successor is replaced in one joint change; a leader that
is to go hands over first, so that nobody waits for an election. Members that do not answer are removed first, and none
is removed unless a majority of the remaining voters answers.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping
from typing import NamedTuple

from redraft.cluster.replica_placement import first_replicas
from redraft.ids import CONFIG_GROUP, FIRST_SHARD_GROUP, NO_NODE, GroupId, NodeId
from redraft.raft.membership import ChangeKind, ConfChange, MemberChange
from redraft.raft.messages import OUTSIDE, ConfState


def first_members(node: NodeId, founders: Collection[NodeId], group: GroupId, shards: int, copies: int) -> ConfState:
    """The configuration that a node's log of a group begins with: the members at the cluster's founding. Where a shard
    is not on every node (`copies`), nodes that do not hold it then, or join later, are outside. (A node that founds
    the cluster alone has no `founders`, and gets the empty configuration.)"""
    if not founders:
        return ConfState()
    if group == CONFIG_GROUP or not copies:
        return ConfState(voters=tuple(sorted(founders)))
    voters = first_replicas(founders, shards, copies)[group - FIRST_SHARD_GROUP]
    return ConfState(voters=voters) if node in voters else OUTSIDE


class HandOver(NamedTuple):
    """Give leadership to another voter."""

    to: NodeId


def next_step(
    conf: ConfState,
    wanted: Collection[NodeId],
    leaving: Mapping[NodeId, NodeId],
    caught_up: Collection[NodeId],
    own: NodeId,
    helpless: Collection[NodeId] = (),
) -> ConfChange | HandOver | None:
    """The next step of a group's leader `own`; None when there is nothing to do, or something must come first.

    `wanted` are the nodes that shall be members, those of `leaving` (each with its successor) among them or
    not; `caught_up` those that have nearly all of the log and answer. No member waits for a successor that is
    `helpless`: such a node cannot vote until an absent voter is back, which may never come, and may have to leave next.
    """
    if conf.outgoing:
        return None
    members = set(conf.members())
    new = [node for node in sorted(wanted) if node not in members and node not in leaving]
    if new:
        return ConfChange(tuple(MemberChange(ChangeKind.ADD_LEARNER, node) for node in new))
    ready = [node for node in conf.learners if node in caught_up and node in wanted and node not in leaving]
    gone = [node for node in sorted(members) if _goes(node, conf, wanted, leaving, {*ready, *helpless})]
    if own in gone:
        heirs = [node for node in conf.voters if node in caught_up and node not in gone]
        gone.remove(own)
        if heirs and not ready:
            return HandOver(heirs[0])
        if not heirs and ready:
            # The first other voter: it can be handed over to afterwards.
            return ConfChange((MemberChange(ChangeKind.ADD_VOTER, ready[0]),))
    # A step adds one voter; if that is a successor, it also removes the member that it replaces.
    if ready:
        node = ready[0]
        changes = [MemberChange(ChangeKind.ADD_VOTER, node)]
        changes += [MemberChange(ChangeKind.REMOVE, old) for old in gone if leaving.get(old) == node]
        return ConfChange(tuple(changes))
    return _removal(conf, gone, {*caught_up, own})


def _removal(conf: ConfState, gone: list[NodeId], answering: Collection[NodeId]) -> ConfChange | None:
    """The change that removes one member of `gone`, if the others have a quorum without it."""
    for node in sorted(gone, key=lambda each: (each in answering, each)):
        rest = {*conf.voters} - {node}
        if 2 * len(rest.intersection(answering)) > len(rest):
            return ConfChange((MemberChange(ChangeKind.REMOVE, node),))
    return None


def next_step_of_shard(
    conf: ConfState,
    wanted: Collection[NodeId],
    caught_up: Collection[NodeId],
    own: NodeId,
    lost: Collection[NodeId] = (),
) -> ConfChange | HandOver | None:
    """Like `next_step`, for a shard that is not on every node. An unwanted member is removed when another has replaced
    it, or when all wanted members vote. Members that are `lost` are removed at once."""
    if conf.outgoing:
        return None
    new = sorted(set(wanted) - set(conf.members()))
    if new:
        return ConfChange(tuple(MemberChange(ChangeKind.ADD_LEARNER, node) for node in new))
    gone = [node for node in conf.members() if node not in wanted and node != own]
    gone.sort(key=lambda node: (node in caught_up, node))
    idle = [node for node in gone if not conf.is_voter(node)]
    if idle:
        return ConfChange(tuple(MemberChange(ChangeKind.REMOVE, node) for node in idle))
    learning = [node for node in conf.learners if node in wanted]
    ready = [node for node in learning if node in caught_up]
    if ready:
        replaced = [MemberChange(ChangeKind.REMOVE, node) for node in gone[:1]]
        return ConfChange((MemberChange(ChangeKind.ADD_VOTER, ready[0]), *replaced))
    if learning:
        return _removal(conf, [node for node in gone if node in lost], {*caught_up, own})
    if gone:
        return _removal(conf, gone, {*caught_up, own})
    heirs = [node for node in conf.voters if node in caught_up and node in wanted]
    return HandOver(heirs[0]) if own not in wanted and heirs else None


def _goes(
    node: NodeId,
    conf: ConfState,
    wanted: Collection[NodeId],
    leaving: Mapping[NodeId, NodeId],
    ready: Collection[NodeId],
) -> bool:
    """Whether a member can be taken out now."""
    if node not in leaving:
        return node not in wanted
    successor = leaving[node]
    return successor == NO_NODE or successor in conf.voters or successor in ready
