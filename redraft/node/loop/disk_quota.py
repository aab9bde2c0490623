"""Rejects writes that add data before the disks fill up, because a node that cannot write must stop.

Identical disks fill at about the same time, and without a quorum the cluster cannot serve reads either. So each node
reports when its free space falls below `disk-reserve`. A leader accepts such writes only while it can reach a quorum
with free space; a full minority is tolerated. Reads, commands such as DEL, and already admitted writes always proceed.

Additional space is reserved for the next flush, which writes the unflushed log data again, and for compaction, which
temporarily doubles the log files. A node short of that space flushes immediately and retains no log for lagging
followers (`node.replica.flusher`). If the flush itself might not fit, which would stop the node, it waits for space.

The rejection itself is in `node.replica.memory_quota`.

Invariant: a shard's quota is recomputed whenever `Room.lacks_disk` changes.
"""

from __future__ import annotations

import logging
from collections.abc import Sequence

from redraft.ids import NodeId, group_name
from redraft.node.base.state import NodeState
from redraft.node.peers.amnesia import Memory
from redraft.node.peers.members import Members
from redraft.node.shards.context import Side
from redraft.raft.quorum import VoteResult, vote_result

log = logging.getLogger("redraft.node")

MOST_RESERVED = 10
"""The reserve is at most the disk's size divided by this."""
WORTH_A_FLUSH = 100
"""On a full disk, a flush is worthwhile once it would write the disk's size divided by this."""
FAR_FROM_IT = 4
"""The exact check is skipped while this many times `flush-log-bytes` for each shard is free beyond the reserve."""


class DiskWatch:
    """Tracks nearly full disks in the cluster and updates the shards' write quotas."""

    def __init__(self, node: NodeState[Side], members: Members, memory: Memory) -> None:
        self._node = node
        self._members = members
        self._memory = memory
        self._is_to_flush = False
        """Whether a flush is needed to free space."""
        self._was_any_full = False
        self._unflushed: dict[Side, int] = {}
        """Each shard's unflushed log bytes at its last check; they cannot grow while it is quiesced."""
        self._unflushed_bytes = 0
        """The sum of `_unflushed`."""

    def tick(self) -> None:
        """Update whether locally led shards accept writes that add data. Called on each Raft tick."""
        self._look_at_own()
        full = self._full()
        if full or self._was_any_full:
            self._was_any_full = bool(full)
            for side in self._node.sides:
                self._look(side, full)

    def _look_at_own(self) -> None:
        node, (free, whole) = self._node, self._node.process.disk_size()
        reserve = min(node.settings.disk_reserve, whole // MOST_RESERVED)
        reserve += self._node.is_disk_full * reserve // 4  # hysteresis, so that `is_full` does not flap
        if not reserve or free > reserve + FAR_FROM_IT * len(node.sides) * node.settings.flush_log_bytes:
            self._node.is_disk_full = False
            self._unflushed.clear()
            return
        needed = reserve + node.process.log_bytes()
        if not self._unflushed:
            self._unflushed_bytes = 0
        elif free >= needed + self._count_unflushed(node.awake):
            self._node.is_disk_full = self._is_to_flush = False
            return
        unflushed = self._count_unflushed(node.sides)
        was_full, self._node.is_disk_full = self._node.is_disk_full, free < needed + unflushed
        self._is_to_flush = self._node.is_disk_full and (
            self._is_to_flush or not was_full or unflushed > whole // WORTH_A_FLUSH
        )
        if self._is_to_flush and free > reserve // 2 + unflushed:  # otherwise the flush might fill the disk
            self._is_to_flush = False
            for side in node.sides:
                if side.shard.raft.first_index <= side.shard.raft.last_index:  # skip empty logs
                    side.flusher.request()

    def _count_unflushed(self, sides: Sequence[Side]) -> int:
        """Recount the given shards, and return an upper bound on the unflushed bytes of all shards."""
        for side in sides:
            logged_bytes = side.shard.logged_bytes_since_flush
            self._unflushed_bytes += logged_bytes - self._unflushed.get(side, 0)
            self._unflushed[side] = logged_bytes
        return self._unflushed_bytes

    def _full(self) -> frozenset[NodeId]:
        """Return the nodes that have reported a nearly full disk."""
        own = {self._node.id} if self._node.is_disk_full else set()
        return frozenset(own.union(self._memory.others.with_full_disks()))

    def _look(self, side: Side, full: frozenset[NodeId]) -> None:
        raft, room = side.shard.raft, side.room
        lacks_disk = raft.leader is not None and self._is_short(side, full)
        if lacks_disk != room.lacks_disk:
            room.lacks_disk = lacks_disk
            room.look()
            log.warning(
                "%s: writes that add data are %s", group_name(side.shard.group),
                f"rejected because the disks of nodes {sorted(full)} are nearly full; free disk space or delete keys" if lacks_disk else "accepted again",
            )  # fmt: skip

    def _is_short(self, side: Side, full: frozenset[NodeId]) -> bool:
        conf, is_heard = side.shard.raft.conf, self._members.is_heard
        voters = {*conf.voters, *conf.outgoing}
        if full.isdisjoint(voters):
            return False
        return vote_result(conf, {each: each not in full and is_heard(each) for each in voters}) is not VoteResult.WON
