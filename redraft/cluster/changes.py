"""Metadata changes as stored in the metadata group's log. Slot migration changes are in `slot_moves`."""

from __future__ import annotations

import msgspec

from redraft.cluster.records import NodeRecord
from redraft.cluster.shared_settings import Values
from redraft.cluster.slot_moves import CancelMove, EndMove, MoveSlots, RecoverSlots, SlotsRecovered, SplitShard
from redraft.cluster.users import ChangeUsers
from redraft.ids import NO_NODE, GroupId, NodeId
from redraft.levels import FIRST


class BootstrapCluster(msgspec.Struct, frozen=True, array_like=True, tag="found"):
    """Bootstraps the cluster with its initial members. Always the first change."""

    nodes: dict[NodeId, NodeRecord]
    shards: int = 1
    """Number of shards. More than one implies that all initial members support feature level `SHARDS`."""
    copies: int = 0
    """Replicas per shard; 0 means one on every node. Nonzero implies support for feature level `REPLICAS`."""


class Announce(msgspec.Struct, frozen=True, array_like=True, tag="announce"):
    """Publishes a node's address, incarnation, supported feature level, zone, and its own values of shared options."""

    node: NodeId
    address: str
    incarnation: str
    level: int = FIRST
    zone: str = ""
    settings: Values = {}


class Configure(msgspec.Struct, frozen=True, array_like=True, tag="configure"):
    """Changes the cluster's settings. Needs level `CLUSTER_SETTINGS`."""

    settings: Values
    replicas: int | None = None
    """The new number of replicas per shard; 0 means one on every node."""
    is_default: bool = False
    """Whether that number applies only to a cluster that has never had one."""
    removed: tuple[str, ...] = ()


class Admit(msgspec.Struct, frozen=True, array_like=True, tag="admit"):
    """Adds a node to the cluster. The proposer looks up the assigned id by incarnation."""

    address: str
    incarnation: str
    level: int = FIRST
    zone: str = ""


class Retire(msgspec.Struct, frozen=True, array_like=True, tag="retire"):
    """Starts removing a node. With a successor, removal waits until the successor can replace it."""

    node: NodeId
    successor: NodeId = NO_NODE


class Left(msgspec.Struct, frozen=True, array_like=True, tag="left"):
    """Records that a node's removal from a shard's Raft group has committed. Proposed by that group's leader."""

    group: GroupId
    node: NodeId
    placed: int = 0
    """The shard's `placed` as the proposer knows it, so that a repeated proposal does not affect a later placement."""


class Place(msgspec.Struct, frozen=True, array_like=True, tag="place"):
    """Sets the desired replica nodes of a shard."""

    group: GroupId
    replicas: tuple[NodeId, ...]


class ReplicaDeleted(msgspec.Struct, frozen=True, array_like=True, tag="cleared"):
    """Records that a node removed from a shard has deleted its copy of the data."""

    group: GroupId
    node: NodeId
    placed: int = 0
    """The shard's `placed` as the proposer knows it, so that a repeated proposal does not affect a later placement."""


class Drop(msgspec.Struct, frozen=True, array_like=True, tag="drop"):
    """Removes a leaving node from the cluster once it has left all shards."""

    node: NodeId


class ForceNewCluster(msgspec.Struct, frozen=True, array_like=True, tag="survive"):
    """Forces a single-node cluster after all other nodes are permanently lost (`redraft recover`)."""

    node: NodeId


class RaiseLevel(msgspec.Struct, frozen=True, array_like=True, tag="rise"):
    """Raises the cluster's feature level to one that every node supports."""

    level: int


class ConfirmEviction(msgspec.Struct, frozen=True, array_like=True, tag="confirm-eviction"):
    """An operator has set an eviction policy, which lifts `ClusterMetadata.eviction_hold`. Needs level
    `EVICTION_HOLD`."""


class ConfirmMinReplicas(msgspec.Struct, frozen=True, array_like=True, tag="confirm-min-replicas"):
    """An operator has set `min-replicas-to-write`, which lifts `ClusterMetadata.min_replicas_hold`. Needs level
    `REDIS_8`."""


class ConfirmSizes(msgspec.Struct, frozen=True, array_like=True, tag="confirm-sizes"):
    """The keys of `node` need no `ClusterMetadata.recount_hold`. Without a node, an operator has lifted it for all.
    Needs level `EXACT_SIZES`."""

    node: NodeId = NO_NODE


Change = (
    BootstrapCluster | Announce | Admit | Retire | Left | Place | ReplicaDeleted | Drop | ForceNewCluster
    | RaiseLevel | ConfirmEviction | ConfirmMinReplicas | ConfirmSizes | ChangeUsers | Configure
    | MoveSlots | SplitShard | CancelMove | EndMove | RecoverSlots | SlotsRecovered
)  # fmt: skip
