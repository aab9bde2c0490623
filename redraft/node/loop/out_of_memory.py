"""Rejects writes that add data to a shard while one of its replicas is nearly out of memory.

Each node reports the verdict of its `MemoryGuard` to its peers. Unlike with disks (`disk_quota`), a full minority is
not tolerated: it would be killed, and again by each replay of its log. Unreachable nodes are ignored.

Invariant: a shard's quota is recomputed whenever `MemoryQuota.lacks_memory` changes.
"""

from __future__ import annotations

import logging

from redraft.ids import NodeId
from redraft.node.resources import NodeResources
from redraft.node.shard_context import ShardContext

log = logging.getLogger("redraft.node")

RELEASE_INTERVAL_MS = 1000
"""Releasing free memory blocks the node, for up to a few hundred milliseconds."""


class OutOfMemory:
    """Tracks the nodes that are out of memory and updates the shards' write quotas."""

    def __init__(self, node: NodeResources[ShardContext]) -> None:
        self._node = node
        self._full: list[NodeId] = []
        self._next_release_ms = 0
        node.limits_changed.subscribe(node.scheduler.periodic(self.tick, after_writes=True))
        node.scheduler.applied.task(self._measure_during_replay, lambda: node.loading)()

    def _measure_during_replay(self) -> None:
        """Keep measuring during the replay at startup, which has no ticks."""
        if self._node.loading:
            self._node.memory.guard.measure()

    def tick(self) -> None:
        """Update whether locally led shards accept writes that add data."""
        node = self._node
        guard = node.memory.guard
        guard.measure()
        if guard.is_full != node.is_memory_full:
            self._update_verdict()
        reports = node.network.state_loss.peer_watermarks.watermarks
        full = [
            peer
            for peer, report in reports.items()
            if report.memory_is_full and node.network.members.is_reachable(peer)
        ]
        if node.is_memory_full:
            full.append(node.id)
        for shard_ctx in node.shards if full or self._full else ():
            raft = shard_ctx.shard.raft
            quota = shard_ctx.memory_quota
            if (lacks_memory := raft.leader is not None and any(map(raft.conf.has, full))) != quota.lacks_memory:
                quota.lacks_memory = lacks_memory
                quota.refresh()
        self._full = full

    def _update_verdict(self) -> None:
        node = self._node
        guard = node.memory.guard
        if guard.is_full and node.steady_ms >= self._next_release_ms:
            self._next_release_ms = node.steady_ms + RELEASE_INTERVAL_MS
            node.process.release_memory()  # the buffers of past flushes and compactions may be all that is lacking
            guard.measure()
            if guard.is_full == node.is_memory_full:
                return
        node.is_memory_full = guard.is_full
        node.limits_changed.emit()
        message = (
            "this node is nearly out of memory, so its shards refuse writes that add data; delete keys or add nodes"
            if node.is_memory_full
            else "this node has enough memory again"
        )
        node.log_throttle.warning(log, "", message)
