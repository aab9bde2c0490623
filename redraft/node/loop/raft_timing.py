"""The times that Raft goes by: how they follow from the settings, also while these change, and where nodes differ.

Leases are safe whatever each node's settings are, since every answer to a leader tells how long it promises (see
`raft.leader`). But they are as short as the shortest promises of a majority. So a leader logs a warning, once, when
another node's settings differ from its own.
"""

from __future__ import annotations

import logging

from msgspec import structs

from redraft.config.settings import Settings
from redraft.ids import NodeId
from redraft.raft.config import RaftConfig
from redraft.raft.leader import Leader
from redraft.raft.member import RaftNode
from redraft.raft.messages import NOT_TOLD

log = logging.getLogger("redraft.node")

LEAST_ELECTION_TICKS = 2


def raft_config(settings: Settings, node: NodeId, shards: int = 1) -> RaftConfig:
    """The Raft configuration that follows from the settings. The limit on uncommitted bytes is per node, and is divided
    among its shards."""
    return RaftConfig(
        id=node,
        election_ticks=max(LEAST_ELECTION_TICKS, settings.election_timeout // settings.heartbeat_interval),
        tick_ms=settings.heartbeat_interval,
        drift_ms=settings.max_clock_drift,
        max_uncommitted_bytes=settings.max_uncommitted_bytes // shards,
    )


class Pace:
    """The times of one node's groups."""

    def __init__(self, settings: Settings, config: RaftNode) -> None:
        self._settings = settings
        self._config = config
        self._shards: list[RaftNode] = []
        self._logged_differences: dict[NodeId, tuple[int, int, int, int]] = {}
        """The difference of settings that was logged last for each node: both promises and both drifts."""
        for option in ("election-timeout", "heartbeat-interval", "max-clock-drift", "max-uncommitted-bytes"):
            settings.on_change(option, self.refresh)

    def add(self, shard: RaftNode) -> None:
        """There is another shard: each has a smaller part of what may be uncommitted."""
        self._shards.append(shard)

    def refresh(self) -> None:
        """The settings have changed."""
        new = raft_config(self._settings, self._config.id, len(self._shards))
        for raft in (self._config, *self._shards):
            raft.reconfigure(
                structs.replace(
                    raft.config, election_ticks=new.election_ticks, tick_ms=new.tick_ms, drift_ms=new.drift_ms,
                    max_uncommitted_bytes=new.max_uncommitted_bytes,
                )
            )  # fmt: skip

    def tick(self) -> None:
        """A Raft tick: log the nodes whose settings differ from this node's, once for each difference."""
        for raft in self._shards:
            if raft.leader is not None:
                self._compare(raft, raft.leader)
                return  # the followers of another shard are the same nodes

    def _compare(self, raft: RaftNode, leader: Leader) -> None:
        own_ms, own_drift_ms = raft.config.promise_ms, raft.config.drift_ms
        for peer, progress in leader.followers.items():
            difference = (progress.promise_ms, own_ms, progress.drift_ms, own_drift_ms)
            if progress.promise_ms == NOT_TOLD or (difference[0] == own_ms and difference[2] == own_drift_ms):
                self._logged_differences.pop(peer, None)
            elif self._logged_differences.get(peer) != difference:
                self._logged_differences[peer] = difference
                log.warning(
                    "node %d keeps to its leader for %d ms, this node for %d, by a clock drift of %d and %d ms: give"
                    " all nodes the same election-timeout, heartbeat-interval and max-clock-drift",
                    peer, *difference,
                )  # fmt: skip
