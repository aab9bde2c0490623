"""Writes that need room are refused before the disks are full, since a node that cannot write stops.

Theory. Where disks are alike they are full at about the same time, and a cluster without a majority serves no reads
either. So each node tells the others when less than `disk-reserve` is free on its disk. A leader takes writes that need
room only while it reaches a majority with free space: one full disk is no reason to refuse, since the other nodes go on
without it. What needs no room, as DEL and reads, is always taken; so is what was let in before.

What is in the log and not in the image yet is written once more by the next flush, and when files of the log are merged
they take their room twice for a while. So as much is kept free too; and a node that has less flushes at once, and
keeps nothing of the log for followers that are late (`node.replica.flusher`). Where something else has filled the disk there
may be no room for the flush, which would stop the node: then it waits for some.

`node.replica.memory_quota` refuses, as it does where memory is full.

Invariant: a shard's room is recomputed whenever `Room.lacks_disk` changes.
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
    """What one node knows of full disks."""

    def __init__(self, node: NodeState[Side], members: Members, memory: Memory) -> None:
        self._node = node
        self._members = members
        self._memory = memory
        self._is_to_flush = False
        """Whether a flush would make room."""
        self._was_any_full = False
        self._unflushed: dict[Side, int] = {}
        """What each shard had logged since its last flush when it was last looked at; one that rests logs no more."""
        self._unflushed_bytes = 0
        """The sum of those."""

    def tick(self) -> None:
        """A Raft tick: see whether the shards that are led here may take writes that need room."""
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
        if self._is_to_flush and free > reserve // 2 + unflushed:  # else the flush might take the last of the disk
            self._is_to_flush = False
            for side in node.sides:
                if side.shard.raft.first_index <= side.shard.raft.last_index:  # else it keeps no log
                    side.flusher.request()

    def _count_unflushed(self, sides: Sequence[Side]) -> int:
        """Look at some shards again; at least as much as all have logged since their last flushes."""
        for side in sides:
            logged_bytes = side.shard.logged_bytes_since_flush
            self._unflushed_bytes += logged_bytes - self._unflushed.get(side, 0)
            self._unflushed[side] = logged_bytes
        return self._unflushed_bytes

    def _full(self) -> frozenset[NodeId]:
        """The nodes whose disks are nearly full, as far as they have said so."""
        own = {self._node.id} if self._node.is_disk_full else set()
        return frozenset(own.union(self._memory.others.with_full_disks()))

    def _look(self, side: Side, full: frozenset[NodeId]) -> None:
        raft, room = side.shard.raft, side.room
        lacks_disk = raft.leader is not None and self._is_short(side, full)
        if lacks_disk != room.lacks_disk:
            room.lacks_disk = lacks_disk
            room.look()
            log.warning(
                "%s: writes that need room are %s", group_name(side.shard.group),
                f"refused, the disks of nodes {sorted(full)} are nearly full" if lacks_disk else "taken again",
            )  # fmt: skip

    def _is_short(self, side: Side, full: frozenset[NodeId]) -> bool:
        conf, is_heard = side.shard.raft.conf, self._members.is_heard
        voters = {*conf.voters, *conf.outgoing}
        if full.isdisjoint(voters):
            return False
        return vote_result(conf, {each: each not in full and is_heard(each) for each in voters}) is not VoteResult.WON
