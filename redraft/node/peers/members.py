"""The cluster's members and their addresses, as one node knows them from the config table, from its groups, and from
the members themselves.

What this leaves out: changing it (`node.placement.membership`).
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Collection

from redraft.common.addresses import is_anywhere
from redraft.errors import OLD_COPY, OldCopyError
from redraft.ids import GroupId, NodeId
from redraft.node.base.state import NodeState, ShardState
from redraft.node.peers.inbound import InboundLinks
from redraft.node.transport.handshake import REMOVED
from redraft.node.transport.outbox import Peers
from redraft.raft.member import RaftNode
from redraft.shard.shard import Shard

log = logging.getLogger("redraft.cluster")


class Members:
    """The nodes of the cluster, this one among them."""

    def __init__(self, node: NodeState[ShardState], inbound: InboundLinks, peers: Peers) -> None:
        self._node = node
        self._inbound = inbound
        self._peers = peers
        self.configured: dict[NodeId, str] = {}
        """Addresses from the command line. They take precedence over the table's."""
        self.first_known: dict[NodeId, str] = {}
        """The addresses of the nodes when this one was made. They count until the table has some."""
        self.first_copies = 0
        """How many nodes hold each shard of the cluster, if this one founds it; 0: all."""
        self.announced_addresses: dict[NodeId, str] = {}
        """The addresses that nodes have told when they made a link to this one."""
        self.address_here = ""
        """The address at which others reach this node; the wildcard address if none was configured."""
        self.incarnation = ""
        """The random name that this node's directory got when it was made."""
        self._without: tuple[int, dict[GroupId, Collection[NodeId]]] = (0, {})
        """A cache: the table version, and the nodes that hold no replica of each shard by that version."""
        self._gone: tuple[int, tuple[NodeId, ...]] = (0, ())
        """A cache: the table version, and the nodes that were removed by that version."""
        self.met: dict[NodeId, str] = {}
        """The incarnation of each node that this one has ever met."""
        self.remember: Callable[[NodeId, str], None] = lambda node, incarnation: None
        """Makes the incarnation of a node durable; the server sets it."""
        self.keep_outdated: Callable[[], None] = lambda: None
        """Makes it durable that this directory is an old copy; the server sets it."""

    def address(self, node: NodeId) -> str:
        """Where a node is; empty when that is not known."""
        if node == self._node.id and self.address_here and not is_anywhere(self.address_here):
            return self.address_here
        heard = self.announced_addresses.get(node, "")
        record = self._node.config.table.nodes.get(node)
        known = record.address if record is not None else heard or self.first_known.get(node, "")
        if node in self._inbound.linked_from():
            known = heard or known  # newer than the table of a node that is behind
        return self.configured.get(node) or known or (self.address_here if node == self._node.id else "")

    def others(self) -> dict[NodeId, str]:
        """The nodes that this one should have links to, and where they are.

        Until a new node has a table, it can answer the sender of one only if it knows that node from when it joined:
        its log begins with the voters of the beginning, and those may all be gone. And a node that has a link to here
        wants answers, though this node may not have heard yet that it is of the cluster; or though it was removed,
        since its clients wait for them.
        """
        node = self._node
        members = self.in_groups()
        members.update(node.config.table.nodes if node.config.table.version else self.first_known)
        members.update(self._inbound.linked_from())
        return {each: address for each in sorted(members) if each != node.id and (address := self.address(each))}

    def in_groups(self) -> set[NodeId]:
        """The members of the groups that this node is of, as it knows them. (Those of a shard that rests are in the
        config group: a node leaves all shards first, which wakes them.)"""
        node = self._node
        return {*node.config.raft.conf.members()}.union(*[side.shard.raft.conf.members() for side in node.awake])

    def of_all(self) -> tuple[GroupId, RaftNode]:
        """The group by which the nodes are judged: the first shard's, or, if not all nodes hold that, the config
        group."""
        node = self._node
        copies = node.config.table.copies if node.config.table.nodes else self.first_copies
        return (
            (node.config.group, node.config.raft) if copies else (node.sides[0].shard.group, node.sides[0].shard.raft)
        )

    def is_heard(self, node: NodeId) -> bool:
        """Whether there is a link to a node, and its link to here, if any, is not silent. True for this node itself."""
        return node == self._node.id or (self._peers.linked(node) and node not in self._inbound.silent)

    def unheard_voters(self) -> list[NodeId]:
        """The voters that this node has no link to, or that have fallen silent."""
        return [node for node in self.of_all()[1].conf.voters if not self.is_heard(node)]

    def role(self, node: NodeId) -> str:
        raft, table = self.of_all()[1], self._node.config.table
        conf = raft.conf
        if node == raft.leader_id:
            return "leader"
        if node in table.leaving() or (node in conf.outgoing and node not in conf.voters):
            return "leaving"
        if node in conf.voters:
            return "joining" if conf.outgoing and node not in conf.outgoing else "voter"
        return "learner" if node in conf.members() else "joining"

    def incarnation_of(self, node: NodeId) -> str:
        """The incarnation by which a node is known here; empty if it is not."""
        if node == self._node.id:
            return self.incarnation
        record = self._node.config.table.nodes.get(node)
        return (record.incarnation if record is not None else "") or self.met.get(node, "")

    def refusal(self, peer: NodeId, incarnation: str) -> str:
        """Why a node that says who it is, and has proved to know the secret, is not listened to; empty if it is.

        The first time that a node is met its incarnation is kept: one that comes back with another has lost its data,
        and its votes and acknowledgements with it.
        """
        if self.is_gone(peer):
            return f"node {peer} {REMOVED}"
        known = self.incarnation_of(peer)
        if not known:
            self.remember(peer, incarnation)
            self.met[peer] = incarnation
        elif known != incarnation:
            return f"node {peer} has other data than it had; remove it, and have it join anew, on an empty directory"
        return ""

    def is_stranger(self, peer: NodeId) -> bool:
        """Whether a node is known never to have been a member. This node can know that only while it hears the config
        group's leader. Otherwise it may be behind, and must listen to unknown nodes, since the leader may be one of
        them."""
        config = self._node.config
        leader = config.raft.leader_id
        known = {*config.table.nodes, *self.in_groups(), leader}
        return peer not in known and not self.is_gone(peer) and config.raft.has_live_leader() and self.is_heard(leader)

    def check_age(self, newcomer: NodeId) -> None:
        """Raise OldCopyError if a node of this cluster shows that this one's directory is an old copy.

        No node joins without the config group's only voter, and that voter made the admission durable before the
        newcomer heard of it, whatever `appendfsync` says. So if it does not know a later node, its directory was copied
        before that node joined, and no other node has what it has acknowledged since it was started.
        """
        config = self._node.config
        if config.raft.is_alone and config.raft.leader is not None and 0 < config.table.last_node < newcomer:
            log.error("node %d belongs to the cluster, and this one knows nothing of it", newcomer)
            self.keep_outdated()
            raise OldCopyError(OLD_COPY)

    def of_shard(self, shard: Shard) -> Collection[NodeId]:
        """The members of a shard's group; if this node is not one of them, the intended members."""
        record = self._node.config.table.shards.get(shard.group)
        return shard.raft.conf.members() or (() if record is None else record.replicas)

    def without(self, group: GroupId) -> Collection[NodeId]:
        """The nodes that do not hold a shard, by this node's table; none if every node holds every shard."""
        table = self._node.config.table
        shard = table.shards.get(group)
        if shard is None or not table.copies:
            return ()
        if self._without[0] != table.version:
            self._without = table.version, {}
        found = self._without[1].get(group)
        if found is None:
            found = self._without[1][group] = {*table.nodes}.difference(shard.replicas, shard.leaving, shard.left)
        return found

    def was_removed(self) -> bool:
        """Whether this node is no longer in the cluster, as far as it has heard."""
        return self.is_gone(self._node.id)

    def is_gone(self, node: NodeId) -> bool:
        """Whether a node was removed from the cluster, as far as this one has heard."""
        table = self._node.config.table
        return 0 < node <= table.last_node and node not in table.nodes

    def gone(self, most: int) -> tuple[NodeId, ...]:
        """The last nodes that were removed from the cluster."""
        table = self._node.config.table
        if self._gone[0] != table.version:
            nodes = map(NodeId, range(1, table.last_node + 1))
            self._gone = table.version, tuple(node for node in nodes if self.is_gone(node))
        return self._gone[1][-most:]
