"""What the config table knows of each node, of each shard, and of a recovery."""

from __future__ import annotations

from enum import IntEnum
from itertools import pairwise

import msgspec

from redraft.ids import FIRST_SHARD_GROUP, NO_NODE, SLOT_COUNT, GroupId, NodeId
from redraft.levels import FIRST
from redraft.slots import SlotRanges

ALL_SLOTS = ((0, SLOT_COUNT - 1),)


def slot_ranges(shards: int) -> list[tuple[int, int]]:
    """The first and the last slot of each of so many shards: all have as many, but for one more or less.

    >>> slot_ranges(3)
    [(0, 5461), (5462, 10922), (10923, 16383)]
    """
    begins = [-(-place * SLOT_COUNT // shards) for place in range(shards + 1)]
    return [(first, after - 1) for first, after in pairwise(begins)]


def first_slots(group: GroupId, first_shards: int) -> SlotRanges:
    """The slots that a shard had when it was made, in a cluster that was founded with so many shards."""
    place = group - FIRST_SHARD_GROUP
    return (slot_ranges(first_shards)[place],) if place < first_shards else ()


class NodeRecord(msgspec.Struct, frozen=True, array_like=True):
    """A node of the cluster."""

    address: str
    """HOST:PORT."""
    incarnation: str = ""
    """The random name of its directory; empty until the node has announced it."""
    leaving: bool = False
    """Whether the node is to be taken out of every group, and then out of the table."""
    successor: NodeId = NO_NODE
    """The node that takes its place. The old one stays until that one votes."""
    level: int = FIRST
    """The newest feature level that its version knows, as it has announced."""
    zone: str = ""
    """The name of what may fail with all nodes in it at once (a rack, a data centre); empty where that is not told."""


class ShardRecord(msgspec.Struct, frozen=True, array_like=True):
    """A shard of the data."""

    slots: SlotRanges
    replicas: tuple[NodeId, ...]
    """The nodes that hold it, or shall, in the order of their ids."""
    epoch: int = 1
    """Rises with each change of its slots. A request with an earlier epoch may be for slots that the shard has no
    more."""
    leaving: tuple[NodeId, ...] = ()
    """Nodes that are to be taken out of its group."""
    left: tuple[NodeId, ...] = ()
    """Nodes that were taken out of its group, and still have its data."""
    placed: int = 0
    """The version of the table that named its `replicas`; 0 while they are the first ones."""


class Recovery(IntEnum):
    """How far the recovery of a cluster from a survivor has come (`node.migration.slot_recovery`)."""

    NONE = 0
    BEGUN = 1
    """Its shards' logs may not agree on who owns which slots."""
    DECIDED = 2
    """The table says who owns which slots, and the shards are being told."""
