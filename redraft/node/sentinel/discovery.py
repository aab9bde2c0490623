"""Moves Sentinel clients to a working node, by publishing events and closing connections.

Most libraries look up the master only when they connect, so a node that can no longer serve must disconnect them. Their
data connections look like any other. Other deployments must not be affected, so nothing is published or closed until a
client uses discovery at this node or at one of its peers.
"""

from __future__ import annotations

import logging
import os
from types import NoneType

import msgspec

from redraft.ids import NO_NODE, NodeId
from redraft.node.base.state import NodeState
from redraft.node.clients.pubsub import Channels
from redraft.node.clients.registry import SessionRegistry
from redraft.node.clients.session import Session
from redraft.node.clients.subscriptions import NAMED
from redraft.node.peers.members import Members
from redraft.node.sentinel.events import SWITCH_MASTER, events_between
from redraft.node.sentinel.topology import NO_PORTS, ClientPorts, Topology, TopologyReader
from redraft.node.shards.context import ShardContext
from redraft.node.transport.queries import PeerQueries, QueryKind

log = logging.getLogger("redraft.node")

GRACE_ELECTION_TIMEOUTS = 2
"""How long a node without a quorum keeps its clients: time for links to reconnect, or for the others to elect."""
ROLE_CHECKING_LIBRARY = b"ioredis"
"""Rejects an advertised replica whose INFO says master, and ignores the role unless it uses Sentinel."""


class Announcement(msgspec.Struct, frozen=True):
    """What a node tells its peers, on each new link and after each change."""

    has_clients: bool = False
    """Whether a client has used discovery at the node since it started."""
    ports: ClientPorts = NO_PORTS


ANNOUNCEMENT = QueryKind("sentinel-announcement", Announcement, NoneType)


class SentinelDiscovery:
    """A node's Sentinel role."""

    def __init__(
        self,
        node: NodeState[ShardContext],
        registry: SessionRegistry,
        channels: Channels,
        members: Members,
        queries: PeerQueries,
    ) -> None:
        self._node = node
        self._registry = registry
        self._channels = channels
        self._members = members
        self._queries = queries
        self._reader = TopologyReader(node, members)
        self._has_clients = False
        self._is_active = False
        self._announced = Announcement()
        self._new_links: set[NodeId] = set()
        self._published: dict[bool, Topology] = {}
        """The topology that subscribers know, by whether they use the secondary port."""
        self._was_master = False
        self._quorum_seen_ms = node.monotonic_ms()
        queries.serve(ANNOUNCEMENT, self._on_announcement)

    def discover(self, session: Session) -> Topology:
        """Return the topology for a client, and follow its changes from now on."""
        if not self._has_clients:
            self._has_clients = self._is_active = True
            self._announce()
        secondary = self._reader.uses_secondary_port(session)
        topology = self._reader.read(secondary=secondary)
        self._published.setdefault(secondary, topology)
        return topology

    def expects_replica(self, session: Session) -> bool:
        """Whether INFO must show a client this node's advertised role of replica. Other libraries would stop sending
        it writes, even if they were given its address directly."""
        return (
            self._is_active
            and session.details.library_name.startswith(ROLE_CHECKING_LIBRARY)
            and self._reader.is_replica()
        )

    def has_quorum(self) -> bool:
        """Whether this node reaches a majority of the cluster."""
        return self._reader.has_quorum()

    def on_link_opened(self, peer: NodeId) -> None:
        """Repeat the announcement for a peer that may have missed it."""
        if self._announced != Announcement():
            self._new_links.add(peer)

    def tick(self) -> None:
        """Act on changes since the last Raft tick."""
        if not self._node.settings.sentinel_master_name:
            self._has_clients = self._is_active = False
        elif self._channels.subscribers(NAMED, SWITCH_MASTER):
            self._has_clients = self._is_active = True
        self._announce()
        if self._is_active:
            self._publish(secondary=False)
            if self._reader.own_ports().secondary:
                self._publish(secondary=True)
            self._check_demotion()
        self._check_quorum()

    def _announce(self) -> None:
        current = Announcement(self._has_clients, self._reader.own_ports())
        if (current != self._announced or self._new_links) and self._queries.is_available():
            peers = self._new_links if current == self._announced else self._members.peer_addresses()
            self._queries.tell(ANNOUNCEMENT, current, sorted(peers))
            self._announced = current
            self._new_links.clear()

    def _on_announcement(self, sender: NodeId, announcement: Announcement) -> None:
        self._reader.peer_ports[sender] = announcement.ports
        self._is_active |= announcement.has_clients

    def _publish(self, *, secondary: bool) -> None:
        after = self._reader.read(secondary=secondary)
        before = self._published.get(secondary, after)
        if not after.master.is_up:  # never announce a switch to a node that is not the master
            after = after._replace(master=before.master._replace(is_up=False))
        self._published[secondary] = after
        if after != before:
            subscribers = [each for each in self._registry.clients.values() if each.subscriptions]
            excluded = {each for each in subscribers if self._reader.uses_secondary_port(each) != secondary}
            for channel, message in events_between(before, after, self._node.settings.sentinel_master_name):
                self._channels.publish_locally(NAMED, channel, os.fsencode(message), excluded)

    def _check_demotion(self) -> None:
        """With `redirect moved`, a former master would answer its clients with MOVED forever."""
        node = self._node
        if node.settings.redirect == "moved" and not node.is_sharded() and (master := self._reader.master()) != NO_NODE:
            if self._was_master and master != node.id:
                self._disconnect_clients(f"node {master} is now the leader")
            self._was_master = master == node.id

    def _check_quorum(self) -> None:
        """Disconnect once per loss of quorum, so that operators can still connect afterwards. Clients that
        reconnect without a lookup are disconnected again when a command fails."""
        now_ms = self._node.monotonic_ms()
        grace_ms = GRACE_ELECTION_TIMEOUTS * self._node.settings.election_timeout
        if not self._is_active or self.has_quorum():
            self._quorum_seen_ms = now_ms
            self._registry.sheds_clients = False
        elif not self._registry.sheds_clients and now_ms - self._quorum_seen_ms >= grace_ms:
            self._registry.sheds_clients = True
            self._disconnect_clients("this node cannot reach a majority")

    def _disconnect_clients(self, reason: str) -> None:
        log.warning("%s; closing client connections so that Sentinel clients look up the master again", reason)
        for session in list(self._registry.clients.values()):
            if session.link is None and not (
                session.details.unix or session.monitor or session.forwarding.redirect or session.killed
            ):
                self._registry.disconnect(session)
