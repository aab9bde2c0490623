"""Counts by name that every node reports to its peers, such as the subscribers of each channel.

Keeping a copy, instead of querying the peers, lets transactions and scripts use the counts and keeps round trips out
of PUBLISH. An unreachable peer counts as zero.

Invariant (`check`): `totals` is the sum of the peers' counts, and has no zeros.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Collection, Iterable, Mapping
from types import NoneType

from redraft.ids import NodeId
from redraft.node.base.events import Event
from redraft.node.transport.peer_sync import PeerSync
from redraft.node.transport.queries import PeerQueries, QueryKind

Scope = Collection[NodeId] | None
"""The peers to include in a count; None for all."""
MESSAGE_BYTES = 1 << 20
"""The total size of names at which a report is split."""


class PeerCounts:
    """The peers' counts of one kind. `own_counts` returns all of this node's."""

    def __init__(
        self, name: str, queries: PeerQueries, sync: PeerSync, own_counts: Callable[[], Mapping[bytes, int]]
    ) -> None:
        self._kind = QueryKind(f"counts.{name}", dict[bytes, int], NoneType)
        self._queries = queries
        self._sync = sync
        self._by_peer: dict[NodeId, dict[bytes, int]] = {}
        self.totals: dict[bytes, int] = {}
        self.added: Event[[bytes]] = Event()
        """A name entered `totals`."""
        self.removed: Event[[bytes]] = Event()
        """A name left `totals`."""
        queries.serve(self._kind, self._on_report)
        sync.connected.subscribe(lambda peer: self._send(own_counts(), [peer]))
        sync.lost.subscribe(self._forget)

    def report(self, counts: Mapping[bytes, int]) -> None:
        """Send the peers this node's new counts of some names."""
        if peers := self._sync.peers():
            self._send(counts, peers)

    def count(self, name: bytes, scope: Scope) -> int:
        """Return the sum of a name's counts."""
        if scope is None:
            return self.totals.get(name, 0)
        return sum(self._by_peer.get(peer, {}).get(name, 0) for peer in scope)

    def names(self, scope: Scope) -> Iterable[bytes]:
        """Return the names that have a count, possibly with duplicates."""
        return self.totals if scope is None else [name for peer in scope for name in self._by_peer.get(peer, ())]

    def _send(self, counts: Mapping[bytes, int], peers: list[NodeId]) -> None:
        part, size = {}, 0
        for name, count in counts.items():
            part[name] = count
            size += len(name)
            if size >= MESSAGE_BYTES:
                self._queries.tell(self._kind, part, peers)
                part, size = {}, 0
        if part:
            self._queries.tell(self._kind, part, peers)

    def _on_report(self, peer: NodeId, counts: dict[bytes, int]) -> None:
        known = self._by_peer.setdefault(peer, {})
        for name, count in counts.items():
            before = self.totals.get(name, 0)
            total = before - known.pop(name, 0) + count
            if count:
                known[name] = count
            if total:
                self.totals[name] = total
                if not before:
                    self.added.emit(name)
            elif before:
                del self.totals[name]
                self.removed.emit(name)

    def _forget(self, peer: NodeId) -> None:
        if peer in self._by_peer:
            self._on_report(peer, dict.fromkeys(self._by_peer[peer], 0))
            del self._by_peer[peer]

    def check(self) -> None:
        """Assert the invariant."""
        if self.totals or self._by_peer:
            assert self.totals == sum(map(Counter, self._by_peer.values()), Counter[bytes]())
