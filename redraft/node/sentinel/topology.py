"""The cluster as Sentinel clients see it: one master, its replicas, and a Sentinel at every address.

Any node could serve as the master, but clients that poll several Sentinels reconnect whenever the answers differ. So
all nodes name the leader of the first available shard, which with one shard also avoids forwarding.
"""

from __future__ import annotations

from typing import NamedTuple

import msgspec

from redraft.ids import NO_NODE, NodeId
from redraft.node.admission.redirect import host_and_port
from redraft.node.base.state import NodeState
from redraft.node.clients.session import Session
from redraft.node.peers.members import Members
from redraft.node.shards.context import ShardContext
from redraft.raft import quorum
from redraft.raft.messages import ConfState


class ClientPorts(msgspec.Struct, frozen=True):
    """A node's client ports other than that of its announced address; 0 if it has none."""

    shared: int = 0
    """The shared port of `--processes`."""
    secondary: int = 0
    """The TLS port if peers use plaintext, or the reverse."""


NO_PORTS = ClientPorts()


class Address(NamedTuple):
    """An address for clients. The host is empty if the node knows only a wildcard."""

    host: str
    port: int

    def __str__(self) -> str:
        return f"[{self.host}]:{self.port}" if ":" in self.host else f"{self.host}:{self.port}"


class Instance(NamedTuple):
    """A server as clients see it. Processes that share a port are one instance, named after the first."""

    node: NodeId
    address: Address
    is_up: bool


class Topology(NamedTuple):
    """One node's view of the instances."""

    master: Instance
    """While there is no master, the previous one, marked as down."""
    replicas: list[Instance]
    sentinels: list[Instance]
    """All instances except this node's."""


class TopologyReader:
    """Derives the topology from the members and shard leaders, without contacting peers or waking shards."""

    def __init__(self, node: NodeState[ShardContext], members: Members) -> None:
        self._node = node
        self._members = members
        self._last_master = NO_NODE
        self.peer_ports: dict[NodeId, ClientPorts] = {}

    def own_ports(self) -> ClientPorts:
        """Return this node's additional ports. With redirects, clients need a process's private port."""
        settings, shared = self._node.settings, 0
        if settings.shared_port and settings.redirect == "proxy":
            offset = (settings.port or settings.tls_port) - settings.shared_port
            shared = host_and_port(self._members.own_address)[1] - offset  # the announced ports may be translated
        return ClientPorts(shared, settings.port if settings.tls_cluster else settings.tls_port)

    def uses_secondary_port(self, session: Session) -> bool:
        """Whether a client is connected to the secondary port, and therefore needs those of the other nodes."""
        port = self.own_ports().secondary
        return bool(port) and session.details.local_address.endswith(f":{port}")

    def has_quorum(self) -> bool:
        """Whether this node reaches a majority of the cluster's voters."""
        return not self._node.loading and self._reaches_majority(self._node.config.raft.conf)

    def master(self) -> NodeId:
        """Return the node to advertise; NO_NODE without a quorum or during an election."""
        if not self.has_quorum():
            return NO_NODE
        for shard_ctx in self._node.listed_shards():
            raft = shard_ctx.shard.raft
            conf = raft.conf if raft.conf.voters else ConfState(voters=tuple(self._members.of_shard(shard_ctx.shard)))
            if self._reaches_majority(conf):
                # Wait out an election: naming another shard's leader meanwhile would make clients switch twice.
                return raft.leader_id if self._members.is_reachable(raft.leader_id) else NO_NODE
        return NO_NODE

    def read(self, *, secondary: bool) -> Topology:
        """Return the topology for the clients of the announced ports, or of the `secondary` ones."""
        node, master, has_quorum = self._node, self.master(), self.has_quorum()
        self._last_master = master or self._last_master
        members = sorted({node.id, *filter(self._members.address, [*node.config.metadata.nodes, master])})
        addresses = {member: self._address(member, secondary=secondary) for member in members}
        instances: dict[Address, Instance] = {}
        for member, address in addresses.items():
            first = instances.setdefault(address, Instance(member, address, is_up=False))
            if self._members.is_reachable(member):
                instances[address] = first._replace(is_up=True)
        named = instances[addresses.get(self._last_master, addresses[node.id])]
        readable = instances.values() if node.settings.redirect == "proxy" else ()
        return Topology(
            named._replace(is_up=master in addresses),
            [each._replace(is_up=each.is_up and has_quorum) for each in readable if each is not named],
            [each for each in instances.values() if each.address != addresses[node.id]],
        )

    def is_replica(self) -> bool:
        """Whether another instance than this node's is the master."""
        master, own = self.master(), self._address(self._node.id, secondary=False)
        return bool(master and self._members.address(master)) and self._address(master, secondary=False) != own

    def _reaches_majority(self, conf: ConfState) -> bool:
        return bool(quorum.reached(conf, self._members.is_reachable))

    def _address(self, member: NodeId, *, secondary: bool) -> Address:
        host, port = host_and_port(self._members.address(member))
        ports = self.own_ports() if member == self._node.id else self.peer_ports.get(member, NO_PORTS)
        if secondary:  # older versions do not report the port, which is usually the same on all machines
            return Address(host, ports.secondary or self.own_ports().secondary)
        return Address(host, ports.shared or port)
