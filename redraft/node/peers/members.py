"""This node's view of the cluster's members and addresses, from the metadata, the Raft groups and handshakes.

See `sharding.placement.membership` for membership changes.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Collection
from itertools import islice

from redraft.cluster.reports import DISK
from redraft.common.addresses import is_wildcard
from redraft.error_codes import REMOVED
from redraft.errors import OLD_COPY, OldCopyError
from redraft.ids import GroupId, NodeId, is_gateway
from redraft.levels import GATEWAYS
from redraft.node.base.state import NodeState, ShardState
from redraft.node.peers.inbound import InboundLinks
from redraft.node.transport.liveness import Liveness
from redraft.node.transport.outbox import Outbox
from redraft.raft.member import RaftNode
from redraft.shard.shard import Shard

log = logging.getLogger("redraft.cluster")


class Members:
    """The cluster's members, including this node."""

    def __init__(self, node: NodeState[ShardState], inbound: InboundLinks, liveness: Liveness, peers: Outbox) -> None:
        self._node = node
        self._inbound = inbound
        self._liveness = liveness
        self._peers = peers
        self.configured: dict[NodeId, str] = {}
        """Addresses from the command line. They take precedence over the cluster metadata."""
        self.initial_addresses: dict[NodeId, str] = {}
        """The member addresses when this node was created, used until the metadata provides them."""
        self.initial_replicas = 0
        """The replicas per shard if this node bootstraps the cluster; 0 means all nodes."""
        self.announced_addresses: dict[NodeId, str] = {}
        """The addresses that peers announced in their handshakes."""
        self.own_address = ""
        """The address at which others reach this node; the wildcard address if none was configured."""
        self.supported_levels: dict[NodeId, int] = {}
        """The feature level from each peer's latest handshake (`Introduction.level`)."""
        self.incarnation = ""
        """The random id assigned to this node's data directory at creation."""
        self._non_replicas: tuple[int, dict[GroupId, Collection[NodeId]]] = (0, {})
        """A cache: the metadata version, and the nodes without a replica of each shard in that version."""
        self._removed: tuple[tuple[int, int], tuple[NodeId, ...]] = ((0, 0), ())
        """A cache for `removed`: the metadata version and the limit, and the result."""
        self.incarnations: dict[NodeId, str] = {}
        """The incarnation of every peer that this node has ever seen."""
        self.save_incarnation: Callable[[NodeId, str], None] = lambda node, incarnation: None
        """Makes the incarnation of a node durable; the server sets it."""
        self.mark_outdated: Callable[[], None] = lambda: None
        """Durably marks this directory as an outdated copy; set by the server."""

    def address(self, node: NodeId) -> str:
        """A node's address; empty if unknown."""
        if node == self._node.id and self.own_address and not is_wildcard(self.own_address):
            return self.own_address
        announced = self.announced_addresses.get(node, "")
        record = self._node.config.metadata.nodes.get(node)
        known = record.address if record is not None else announced or self.initial_addresses.get(node, "")
        if node in self._inbound.linked_from():
            known = announced or known  # the local metadata may be stale
        return self.configured.get(node) or known or (self.own_address if node == self._node.id else "")

    def peer_addresses(self) -> dict[NodeId, str]:
        """The peers to dial, with their addresses.

        Until a new node receives the metadata, it relies on the members known when it joined: its log starts with the
        initial voters, which may all have been removed. Peers with an inbound link are included because they need
        responses: they may be members that this node does not know yet, or removed nodes whose clients still wait.
        """
        node = self._node
        members = self.group_members()
        members.update(node.config.metadata.nodes if node.config.metadata.version else self.initial_addresses)
        members.update(peer for peer in self._inbound.linked_from() if not is_gateway(peer))
        return {
            member: address for member in sorted(members) if member != node.id and (address := self.address(member))
        }

    def group_members(self) -> set[NodeId]:
        """The members of this node's Raft groups. Quiescent shards are skipped, because their members are also in the
        metadata group: a departing node first leaves all shards, which wakes them."""
        node = self._node
        return {*node.config.raft.conf.members()}.union(
            *[shard_ctx.shard.raft.conf.members() for shard_ctx in node.ticking]
        )

    def status_group(self) -> tuple[GroupId, RaftNode]:
        """The group that determines node status: the default shard if all nodes hold it, else the metadata group."""
        node = self._node
        copies = node.config.metadata.copies if node.config.metadata.nodes else self.initial_replicas
        is_partial = copies and not node.config.metadata.has_one_common_shard()
        source = node.config if is_partial or node.is_gateway else node.default_shard.shard
        return source.group, source.raft

    def is_reachable(self, node: NodeId) -> bool:
        """Whether a peer has an outbound link and is not silent on its inbound link. True for this node itself."""
        return node == self._node.id or (self._peers.linked(node) and node not in self._inbound.silent)

    def reachable(self) -> list[NodeId]:
        """The reachable members, which include this node unless it is a gateway."""
        return sorted(filter(self.is_reachable, self._node.config.metadata.nodes))

    def stall_of(self, node: NodeId) -> str:
        """The cause of a stall beyond `node-stall-timeout` (`STALL_CAUSES`); empty if none is known."""
        if node == self._node.id:
            return DISK if self._node.disk.stalled_ms else ""
        return self._liveness.stall_of(node)

    def unreachable_voters(self) -> list[NodeId]:
        """The voters that are disconnected or silent."""
        return [node for node in self.status_group()[1].conf.voters if not self.is_reachable(node)]

    def role(self, node: NodeId) -> str:
        raft = self.status_group()[1]
        table = self._node.config.metadata
        conf = raft.conf
        if node == raft.leader_id:
            return "leader"
        if node in table.leaving() or (node in conf.outgoing and node not in conf.voters):
            return "leaving"
        if node in conf.voters:
            return "joining" if conf.outgoing and node not in conf.outgoing else "voter"
        return "learner" if node in conf.members() else "joining"

    def incarnation_of(self, node: NodeId) -> str:
        """A node's recorded incarnation; empty if unknown."""
        if node == self._node.id:
            return self.incarnation
        record = self._node.config.metadata.nodes.get(node)
        return (record.incarnation if record is not None else "") or self.incarnations.get(node, "")

    def rejection_reason(self, peer: NodeId, incarnation: str) -> str:
        """The reason for rejecting an authenticated peer; empty if it is accepted.

        A peer's incarnation is recorded on first contact. If it returns with a different one, it has lost its data,
        including its votes and acknowledgements.
        """
        if is_gateway(peer):
            return ""  # it has no data to lose
        if self.is_removed(peer):
            return f"node {peer} {REMOVED}"
        known = self.incarnation_of(peer)
        if not known:
            self.save_incarnation(peer, incarnation)
            self.incarnations[peer] = incarnation
        elif known != incarnation:
            return (
                f"node {peer} has a different data directory than before; remove the node, then rejoin with an empty "
                "directory"
            )
        return ""

    def is_unknown_peer(self, peer: NodeId) -> bool:
        """Whether a node is known never to have been a member. That requires contact with the metadata leader. Without
        it, this node may be behind and must accept unknown peers, one of which may be the leader."""
        if is_gateway(peer):
            return self._node.config.metadata.level < GATEWAYS
        config = self._node.config
        leader = config.raft.leader_id
        known = {*config.metadata.nodes, *self.group_members(), leader}
        return (
            peer not in known
            and not self.is_removed(peer)
            and config.raft.has_live_leader()
            and self.is_reachable(leader)
        )

    def check_not_outdated(self, newcomer: NodeId) -> None:
        """Raise OldCopyError if a peer's id shows that this node's directory is an outdated copy.

        No node can join without the metadata group's sole voter, which persists the admission before the newcomer
        learns of it, regardless of `appendfsync`. So if that voter does not know a newer node, its directory was copied
        before the join, and no other node has the writes that it has acknowledged since it started.
        """
        if is_gateway(newcomer):
            return
        config = self._node.config
        if config.raft.is_alone and config.raft.leader is not None and 0 < config.metadata.last_node < newcomer:
            log.error("node %d belongs to the cluster but is missing from this node's metadata", newcomer)
            self.mark_outdated()
            raise OldCopyError(OLD_COPY)

    def of_shard(self, shard: Shard) -> Collection[NodeId]:
        """The members of a shard's group; if this node is not one of them, the intended members."""
        record = self._node.config.metadata.shards.get(shard.group)
        return shard.raft.conf.members() or (() if record is None else record.replicas)

    def non_replicas(self, group: GroupId) -> Collection[NodeId]:
        """The nodes without a replica of a shard, according to the metadata; empty if every node holds every shard."""
        table = self._node.config.metadata
        shard = table.shards.get(group)
        if shard is None or not table.copies:
            return ()
        if self._non_replicas[0] != table.version:
            self._non_replicas = table.version, {}
        found = self._non_replicas[1].get(group)
        if found is None:
            found = {*table.nodes}.difference(shard.replicas, shard.leaving, shard.left)
            self._non_replicas[1][group] = found
        return found

    def was_removed(self) -> bool:
        """Whether the local metadata shows that this node was removed."""
        return self.is_removed(self._node.id)

    def is_removed(self, node: NodeId) -> bool:
        """Whether the local metadata shows that a node was removed."""
        table = self._node.config.metadata
        return 0 < node <= table.last_node and node not in table.nodes

    def removed(self, most: int) -> tuple[NodeId, ...]:
        """The last nodes that were removed from the cluster. Ids that the initial members skipped count too."""
        table = self._node.config.metadata
        if self._removed[0] != (table.version, most):
            descending = filter(self.is_removed, map(NodeId, range(table.last_node, 0, -1)))
            self._removed = (table.version, most), tuple(sorted(islice(descending, most)))
        return self._removed[1]
