"""Tells the other nodes that this one acknowledges entries before it has fsynced them, which WAITAOF must know.

Links are ordered, so the message precedes each such acknowledgement. It is never withdrawn, because the earlier entries
may still await their fsync. Older versions ignore the message, and do not send it.
"""

from __future__ import annotations

from types import NoneType

from redraft.config.settings import Settings
from redraft.ids import NodeId
from redraft.node.transport.peer_sync import PeerSync
from redraft.node.transport.queries import PeerQueries, QueryKind

DEFERS_FSYNC = QueryKind("defers-fsync", NoneType, NoneType)


class FsyncModes:
    """The nodes that have run without `appendfsync always` since this one started."""

    def __init__(self, own_id: NodeId, settings: Settings, queries: PeerQueries, peer_sync: PeerSync) -> None:
        self._own_id = own_id
        self._settings = settings
        self._queries = queries
        self._peer_sync = peer_sync
        self._deferring: set[NodeId] = set()
        queries.serve(DEFERS_FSYNC, lambda peer, message: self._deferring.add(peer))
        peer_sync.connected.subscribe(self._on_connected)
        settings.on_change("appendfsync", self._on_mode_changed)
        if settings.appendfsync != "always":
            self._deferring.add(own_id)

    def defers_fsync(self, node: NodeId) -> bool:
        """Whether a node may have acknowledged an entry that it has not fsynced."""
        return node in self._deferring

    def _on_mode_changed(self) -> None:
        if self._settings.appendfsync != "always":
            self._deferring.add(self._own_id)
            self._queries.tell(DEFERS_FSYNC, None, self._peer_sync.peers())

    def _on_connected(self, peer: NodeId) -> None:
        if self._own_id in self._deferring:
            self._queries.tell(DEFERS_FSYNC, None, [peer])
