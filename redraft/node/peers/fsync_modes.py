"""Tells the other nodes that this one acknowledges entries before it has fsynced them, which WAITAOF must know.

Links are ordered, so the message arrives no later than the first such acknowledgement. Older versions ignore it, and do
not send it.
"""

from __future__ import annotations

from types import NoneType

from redraft.config.settings import Settings
from redraft.ids import NodeId
from redraft.node.base.events import Event
from redraft.node.transport.peer_sync import PeerSync
from redraft.node.transport.queries import PeerQueries, QueryKind

DEFERS_FSYNC = QueryKind("defers-fsync", bool, NoneType)
"""Says that the sender has run without `appendfsync always`, and whether it still does."""


class FsyncModes:
    """The nodes that run without `appendfsync always`, or have done so since this one started."""

    def __init__(self, own_id: NodeId, settings: Settings, queries: PeerQueries, peer_sync: PeerSync) -> None:
        self._own_id = own_id
        self._settings = settings
        self._queries = queries
        self._peer_sync = peer_sync
        self._still_defers: dict[NodeId, bool] = {}
        """Has an entry for each node that has deferred fsyncs."""
        self.began_deferring: Event[[]] = Event()
        """A further node has such an entry."""
        queries.serve(DEFERS_FSYNC, self._record)
        peer_sync.connected.subscribe(self._on_connected)
        peer_sync.lost.subscribe(self._on_lost)
        settings.on_change("appendfsync", self._on_setting_changed)
        if settings.appendfsync != "always":
            self._still_defers[own_id] = True

    def defers(self, node: NodeId) -> bool:
        """Whether a node's next acknowledgement may precede its fsync."""
        return self._still_defers.get(node, False)

    def has_deferred(self, node: NodeId) -> bool:
        """Whether an earlier acknowledgement of a node may have preceded its fsync."""
        return node in self._still_defers

    def _record(self, node: NodeId, still_defers: bool) -> None:
        is_new = node not in self._still_defers
        self._still_defers[node] = still_defers
        if is_new:
            self.began_deferring.emit()

    def _on_setting_changed(self) -> None:
        defers = self._settings.appendfsync != "always"
        if defers or self.has_deferred(self._own_id):
            self._record(self._own_id, defers)
            self._queries.tell(DEFERS_FSYNC, defers, self._peer_sync.peers())

    def _on_connected(self, peer: NodeId) -> None:
        if self.has_deferred(self._own_id):
            self._queries.tell(DEFERS_FSYNC, self.defers(self._own_id), [peer])

    def _on_lost(self, peer: NodeId) -> None:
        if self.has_deferred(peer):
            self._still_defers[peer] = False  # it may restart with another mode, and otherwise says so again
