"""Changes of the cluster in words, for the log and for `redraft log dump`."""

from __future__ import annotations

from redraft.cluster.changes import (
    Admit,
    Announce,
    Change,
    Cleared,
    ConfirmEviction,
    Drop,
    Found,
    Left,
    Place,
    Retire,
    Rise,
    Survive,
)
from redraft.cluster.slot_moves import CancelMove, EndMove, MoveSlots, Settle, Settled, SplitShard
from redraft.ids import group_name
from redraft.raft.membership import ChangeKind, ConfChange
from redraft.slots import SlotRanges

_BECOMES = {
    ChangeKind.ADD_VOTER: "becomes a voter",
    ChangeKind.ADD_LEARNER: "becomes a learner",
    ChangeKind.REMOVE: "is taken out",
}


def change_in_words(change: Change) -> str:
    """What becomes of the config table."""
    match change:
        case Found():
            nodes = ", ".join(f"node {node} at {record.address}" for node, record in change.nodes.items())
            return f"the cluster is founded by {nodes}"
        case Announce():
            return f"node {change.node} is at {change.address}, and knows feature level {change.level}"
        case Admit():
            return f"the node at {change.address} is admitted to the cluster"
        case Retire(successor=successor) if successor:
            return f"node {successor} is to take the place of node {change.node}"
        case Retire():
            return f"node {change.node} is to leave the cluster"
        case Left():
            return f"node {change.node} has left {group_name(change.group)}"
        case Place():
            return f"{group_name(change.group)} is to be held by node {', '.join(map(str, change.replicas))}"
        case Cleared():
            return f"node {change.node} has nothing of {group_name(change.group)} any more"
        case Drop():
            return f"node {change.node} is of the cluster no more"
        case Survive():
            return f"node {change.node} goes on alone"
        case ConfirmEviction():
            return "eviction is enabled"
        case Rise():
            return f"feature level {change.level} is in use"
        case MoveSlots(emptied=emptied) if emptied is not None:
            return f"{group_name(emptied)} is to be merged into {group_name(change.to)}"
        case MoveSlots():
            return f"slots {slots_in_words(change.slots)} are to be moved to {group_name(change.to)}"
        case SplitShard():
            return f"{group_name(change.group)} is to be divided into {len(change.parts) + 1}"
        case CancelMove():
            return f"move {change.move} is cancelled"
        case EndMove(is_done=True):
            return f"move {change.move} is done"
        case EndMove():
            return f"move {change.move} is over, and nothing has changed"
        case Settle():
            return "it is decided anew which shard owns which slots, since the other nodes are gone"
        case Settled():
            return "all shards own the slots that were decided on"


def slots_in_words(slots: SlotRanges) -> str:
    """Slots as people write them.

    >>> slots_in_words(((0, 4095), (5000, 5000)))
    '0-4095,5000'
    """
    return ",".join(str(first) if first == last else f"{first}-{last}" for first, last in slots)


def members_in_words(change: ConfChange) -> str:
    """What becomes of the members of a group."""
    return ", ".join(f"node {each.node} {_BECOMES[each.kind]}" for each in change.changes)
