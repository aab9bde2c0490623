"""Rejects writes that add data before the disks fill up, because a node that cannot write must stop.

Identical disks fill at about the same time, and without a quorum the cluster cannot serve reads either. So each node
reports when its free space falls below `disk-reserve`. A leader accepts such writes only while it can reach a quorum
with free space; a full minority is tolerated. Reads, commands such as DEL, and already admitted writes always proceed.

Additional space is reserved for the next flush, which writes the unflushed log data again, and for compaction, which
temporarily doubles the log files. A node short of that space flushes immediately and retains no log for lagging
followers (`node.ready_loop.flusher`). If the flush itself might not fit, which would stop the node, it waits for space.

The rejection itself is in `node.ready_loop.memory_quota`.

Invariant: a shard's quota is recomputed whenever `MemoryQuota.lacks_disk` changes.
"""

from __future__ import annotations

import logging
from collections.abc import Sequence

from redraft.ids import NodeId, group_name
from redraft.node.base.state import NodeState
from redraft.node.peers.amnesia import StateLossDetector
from redraft.node.peers.members import Members
from redraft.node.shards.context import ShardContext
from redraft.raft.quorum import VoteResult, vote_result

log = logging.getLogger("redraft.node")

MAX_RESERVED = 10
"""The reserve is at most the disk's size divided by this."""
FLUSH_THRESHOLD_DIVISOR = 100
"""On a full disk, a flush is worthwhile once it would write the disk's size divided by this."""
HEADROOM_FACTOR = 4
"""The exact check is skipped while this many times `flush-log-bytes` for each shard is free beyond the reserve."""


class DiskQuota:
    """Tracks nearly full disks in the cluster and updates the shards' write quotas."""

    def __init__(self, node: NodeState[ShardContext], members: Members, state_loss: StateLossDetector) -> None:
        self._node = node
        self._members = members
        self._state_loss = state_loss
        self._needs_flush = False
        """Whether a flush is needed to free space."""
        self._was_any_full = False
        self._unflushed: dict[ShardContext, int] = {}
        """Each shard's unflushed log bytes at its last check; they cannot grow while it is quiesced."""
        self._unflushed_bytes = 0
        """The sum of `_unflushed`."""

    def tick(self) -> None:
        """Update whether locally led shards accept writes that add data. Called on each Raft tick."""
        self._check_local_disk()
        full = self._full()
        if full or self._was_any_full:
            self._was_any_full = bool(full)
            for shard_ctx in self._node.shards:
                self._update_quota(shard_ctx, full)

    def _check_local_disk(self) -> None:
        node, (free, total) = self._node, self._node.process.disk_size()
        reserve = min(node.settings.disk_reserve, total // MAX_RESERVED)
        reserve += self._node.is_disk_full * reserve // 4  # hysteresis, so that `is_full` does not flap
        if not reserve or free > reserve + HEADROOM_FACTOR * len(node.shards) * node.settings.flush_log_bytes:
            self._node.is_disk_full = False
            self._unflushed.clear()
            return
        needed = reserve + node.process.log_bytes()
        if not self._unflushed:
            self._unflushed_bytes = 0
        elif free >= needed + self._count_unflushed(node.awake):
            self._node.is_disk_full = self._needs_flush = False
            return
        unflushed = self._count_unflushed(node.shards)
        was_full, self._node.is_disk_full = self._node.is_disk_full, free < needed + unflushed
        self._needs_flush = self._node.is_disk_full and (
            self._needs_flush or not was_full or unflushed > total // FLUSH_THRESHOLD_DIVISOR
        )
        if self._needs_flush and free > reserve // 2 + unflushed:  # otherwise the flush might fill the disk
            self._needs_flush = False
            for shard_ctx in node.shards:
                if shard_ctx.shard.raft.first_index <= shard_ctx.shard.raft.last_index:  # skip empty logs
                    shard_ctx.flusher.request()

    def _count_unflushed(self, shards: Sequence[ShardContext]) -> int:
        """Recount the given shards, and return an upper bound on the unflushed bytes of all shards."""
        for shard_ctx in shards:
            logged_bytes = shard_ctx.shard.logged_bytes_since_flush
            self._unflushed_bytes += logged_bytes - self._unflushed.get(shard_ctx, 0)
            self._unflushed[shard_ctx] = logged_bytes
        return self._unflushed_bytes

    def _full(self) -> frozenset[NodeId]:
        """Return the nodes that have reported a nearly full disk."""
        own = {self._node.id} if self._node.is_disk_full else set()
        return frozenset(own.union(self._state_loss.peer_watermarks.with_full_disks()))

    def _update_quota(self, shard_ctx: ShardContext, full: frozenset[NodeId]) -> None:
        raft, memory_quota = shard_ctx.shard.raft, shard_ctx.memory_quota
        lacks_disk = raft.leader is not None and self._lacks_quorum_with_space(shard_ctx, full)
        if lacks_disk != memory_quota.lacks_disk:
            memory_quota.lacks_disk = lacks_disk
            memory_quota.refresh()
            log.warning(
                "%s: writes that add data are %s", group_name(shard_ctx.shard.group),
                f"rejected because the disks of nodes {sorted(full)} are nearly full; free disk space or delete keys"
                if lacks_disk else "accepted again",
            )  # fmt: skip

    def _lacks_quorum_with_space(self, shard_ctx: ShardContext, full: frozenset[NodeId]) -> bool:
        conf, is_heard = shard_ctx.shard.raft.conf, self._members.is_reachable
        voters = {*conf.voters, *conf.outgoing}
        if full.isdisjoint(voters):
            return False
        return vote_result(conf, {each: each not in full and is_heard(each) for each in voters}) is not VoteResult.WON
