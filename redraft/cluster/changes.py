"""The changes of the config table, as they stand in the config group's log. Those of slots are in `slot_moves`."""

from __future__ import annotations

import msgspec

from redraft.cluster.records import NodeRecord
from redraft.cluster.slot_moves import CancelMove, EndMove, MoveSlots, Settle, Settled, SplitShard
from redraft.ids import NO_NODE, GroupId, NodeId
from redraft.levels import FIRST


class Found(msgspec.Struct, frozen=True, array_like=True, tag="found"):
    """The first change of all: the nodes that the cluster begins with. Its shards are on all of them."""

    nodes: dict[NodeId, NodeRecord]
    shards: int = 1
    """Where there are several, all of these nodes know feature level `SHARDS`."""
    copies: int = 0
    """How many replicas each shard has; 0: one on every node. Else all of these nodes know feature level `REPLICAS`."""


class Announce(msgspec.Struct, frozen=True, array_like=True, tag="announce"):
    """A node announces its address, its incarnation, the feature level that its version knows, and its zone."""

    node: NodeId
    address: str
    incarnation: str
    level: int = FIRST
    zone: str = ""


class Admit(msgspec.Struct, frozen=True, array_like=True, tag="admit"):
    """A new node joins. Its id is found by its incarnation."""

    address: str
    incarnation: str
    level: int = FIRST
    zone: str = ""


class Retire(msgspec.Struct, frozen=True, array_like=True, tag="retire"):
    """A node is to leave; with a successor, when that one can take its place."""

    node: NodeId
    successor: NodeId = NO_NODE


class Left(msgspec.Struct, frozen=True, array_like=True, tag="left"):
    """The removal of a leaving node from a shard's group is committed. Only that group's leader knows this."""

    group: GroupId
    node: NodeId
    placed: int = 0
    """The shard's `placed` as the proposer knows it, so that a repeated proposal does not affect a later placement."""


class Place(msgspec.Struct, frozen=True, array_like=True, tag="place"):
    """A shard is to be held by these nodes."""

    group: GroupId
    replicas: tuple[NodeId, ...]


class Cleared(msgspec.Struct, frozen=True, array_like=True, tag="cleared"):
    """A node that was taken out of a shard's group has nothing of its data any more."""

    group: GroupId
    node: NodeId
    placed: int = 0
    """The shard's `placed` as the proposer knows it, so that a repeated proposal does not affect a later placement."""


class Drop(msgspec.Struct, frozen=True, array_like=True, tag="drop"):
    """A leaving node has left all shards: it no longer belongs to the cluster."""

    node: NodeId


class Survive(msgspec.Struct, frozen=True, array_like=True, tag="survive"):
    """All nodes but one are gone for good (`redraft recover`)."""

    node: NodeId


class Rise(msgspec.Struct, frozen=True, array_like=True, tag="rise"):
    """Every node knows a feature level: it may be used."""

    level: int


class ConfirmEviction(msgspec.Struct, frozen=True, array_like=True, tag="confirm-eviction"):
    """An operator has set an eviction policy, which lifts `Table.eviction_hold`. Needs level `EVICTION_HOLD`."""


Change = (
    Found | Announce | Admit | Retire | Left | Place | Cleared | Drop | Survive | Rise | ConfirmEviction
    | MoveSlots | SplitShard | CancelMove | EndMove | Settle | Settled
)  # fmt: skip
