"""Tells components that keep soft state on their peers when to discard it and when to send it again.

A failure in either direction of a link discards the state at both ends, and a new connection in either direction makes
both ends resend it. The two ends need not notice at the same time.
"""

from __future__ import annotations

from redraft.ids import NodeId
from redraft.node.base.events import Event
from redraft.node.transport.outbox import Outbox
from redraft.node.transport.queries import PeerQueries


class PeerSync:
    """Derives two events from link changes and the cluster's feature level."""

    def __init__(self, peers: Outbox, queries: PeerQueries) -> None:
        self._peers = peers
        self._queries = queries
        self._was_available = False
        self.lost: Event[[NodeId]] = Event()
        """Messages from or to a peer may have been lost: discard its state."""
        self.connected: Event[[NodeId]] = Event()
        """A peer may lack this node's state: send all of it."""

    def peers(self) -> list[NodeId]:
        """Return the peers to which messages can be sent."""
        return self._peers.linked_to() + self._peers.gateways() if self._queries.is_available() else []

    def can_send(self, peer: NodeId) -> bool:
        """Whether a message can be sent to a peer."""
        return self._peers.linked(peer) and self._queries.is_available()

    def on_link_lost(self, peer: NodeId) -> None:
        """Handle the loss of a link in either direction."""
        self.lost.emit(peer)

    def on_link_opened(self, peer: NodeId) -> None:
        """Handle a new outbound link."""
        if self.can_send(peer):
            self.connected.emit(peer)

    def on_inbound_opened(self, peer: NodeId) -> None:
        """Handle a new inbound link, which may replace one whose failure went unnoticed."""
        self.on_link_lost(peer)
        self.on_link_opened(peer)

    def on_metadata_changed(self) -> None:
        """Start sending once the feature level allows it."""
        if not self._was_available and self._queries.is_available():
            self._was_available = True
            for peer in self.peers():
                self.connected.emit(peer)
