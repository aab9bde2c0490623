"""The clusters at a gateway's addresses, and which of them is the primary.

Two clusters are related if one is a standby of the other, or has taken its place (`Lineage`). Among related clusters,
the primary is the one that took over last. An old source that returns writable after a forced promotion is therefore
never preferred, also while its successor is down or fenced.

A standby that was promoted to be independent takes the place of its source only once an operator fences that source,
and if no other standby does.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import NamedTuple

from redraft.keyspace.replication import Lineage, ReplicationState, Role, identity_of


class _Cluster(NamedTuple):
    state: ReplicationState
    lineage: Lineage


class KnownClusters:
    """The newest replication state of each cluster that has answered, by its identity."""

    def __init__(self) -> None:
        self._clusters: dict[str, _Cluster] = {}

    def note(self, cluster_id: str, state: ReplicationState) -> str:
        """Record a state unless a newer one is known, and return the cluster's identity."""
        identity = identity_of(cluster_id, state)
        previous = self._clusters.get(identity)
        if previous is None or state.version > previous.state.version:
            self._clusters[identity] = _Cluster(state, state.lineage_at(cluster_id))
        return identity

    def related_to(self, identity: str) -> set[str]:
        """The other known clusters that are related to a known one, directly or through others."""
        return self._connected(identity, self._has_replaced_predecessors)

    def writable_relatives(self, identity: str) -> set[str]:
        """The other primaries that share a history with a known cluster, including independent ones."""
        relatives = self._connected(identity, lambda lineage: True)
        return {name for name in relatives if self._is_primary(name)}

    def maybe_successor(self, identity: str) -> str | None:
        """The cluster to which the clients of a known one should move; None if they should stay. It is read-only only
        if they would otherwise write at a cluster that has been replaced."""
        group = [identity, *sorted(self.related_to(identity))]  # the first wins a tie
        candidates = [name for name in group if not self._follows_known_source(name)]
        newest = max(
            candidates,
            key=lambda name: (self._clusters[name].lineage.took_over_ms, self._is_primary(name)),
            default=identity,
        )
        should_move = newest != identity and (self._is_primary(newest) or self._is_primary(identity))
        return newest if should_move else None

    def maybe_switching_source(self, identity: str) -> str | None:
        """The source of a known standby, if it has fenced itself for a switchover."""
        if not self._follows_known_source(identity) or (peer := self._clusters[identity].state.peer) is None:
            return None
        source = self._clusters[peer.cluster].state
        return peer.cluster if source.role is Role.FENCED and source.peer is not None else None

    def _is_primary(self, identity: str) -> bool:
        return self._clusters[identity].state.role is Role.PRIMARY

    def _follows_known_source(self, identity: str) -> bool:
        """Any other standby represents its source, whose lineage it has."""
        state = self._clusters[identity].state
        if state.role is not Role.STANDBY or state.peer is None:
            return False
        source = self._clusters.get(state.peer.cluster)
        return source is not None and source.state.role is not Role.STANDBY

    def _has_replaced_predecessors(self, lineage: Lineage) -> bool:
        if not lineage.is_independent:
            return True
        source = self._clusters.get(lineage.predecessors[-1])
        if source is None or source.state.role is not Role.FENCED or source.state.peer is not None:
            return False
        return not self._has_other_heir(lineage.predecessors[-1])

    def _has_other_heir(self, source: str) -> bool:
        """Whether a source may have been fenced for a standby that still follows it, or has taken its place."""
        source_since_ms = self._clusters[source].lineage.took_over_ms
        for state, lineage in self._clusters.values():
            is_following = state.role is Role.STANDBY and state.peer is not None and state.peer.cluster == source
            has_replaced = source in lineage.predecessors and lineage.took_over_ms > source_since_ms
            if is_following or (has_replaced and not lineage.is_independent):
                return True
        return False

    def _has_left(self, predecessor: str, lineage: Lineage, counts: Callable[[Lineage], bool]) -> bool:
        """Whether a predecessor in a lineage was promoted since, with a lineage that does not count."""
        known = self._clusters.get(predecessor)
        return known is not None and known.lineage.took_over_ms > lineage.took_over_ms and not counts(known.lineage)

    def _connected(self, identity: str, counts: Callable[[Lineage], bool]) -> set[str]:
        """The other known clusters that are connected to one through peers, and through the lineages that count."""
        found, size = {identity}, 0
        while len(found) > size:
            size = len(found)
            for name, (state, lineage) in self._clusters.items():
                group = {name} if state.peer is None else {name, state.peer.cluster}
                if counts(lineage):
                    group.update(old for old in lineage.predecessors if not self._has_left(old, lineage, counts))
                if not found.isdisjoint(group):
                    found |= group
        return (found & self._clusters.keys()) - {identity}
