"""Builds a replica's search indexes, reindexes their stale keys and merges their segments, in time slices."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from typing import TYPE_CHECKING

from redraft.keyspace.cold.store import ColdReadError
from redraft.node.base.slot_map import shard_index_of
from redraft.node.base.state import NodeState, ShardState
from redraft.node.searches.snapshots import Snapshots
from redraft.shard.shard import Shard

if TYPE_CHECKING:
    from redraft.search.index.contents import Index

SLICE_WORK = 2000
"""A slice ends after this much work (`search.work`), or as many microseconds."""
MAX_STALE_KEYS = 10_000
"""Beyond this backlog, or while a search waits, a tick indexes more keys than it wrote, which slows the writers."""


class Indexer:
    """The background task that maintains one replica's indexes."""

    def __init__(
        self, node: NodeState[ShardState], shard: Shard, lacks_memory: Callable[[], bool], snapshots: Snapshots
    ) -> None:
        self._snapshots = snapshots
        self._node, self._shard, self._lacks_memory = node, shard, lacks_memory
        self.schedule = node.scheduler.background.task(self.step, self.has_work)
        node.limits_changed.subscribe(lambda: shard.keyspace.library.indexes and self.schedule())

    def _behind(self) -> list[Index]:
        """The indexes that can make progress, with the smallest backlog first."""
        if self._shard.raft.is_halted or not self._shard.keyspace.library.indexes:
            return []
        from redraft.search.index.contents import maintained_indexes

        keyspace, behind = self._shard.keyspace, []
        for index in maintained_indexes(keyspace):
            index.lacks_memory = not index.is_built and index.size > 0 and self._lacks_memory()
            behind += [index] if index.has_work else []
        return sorted(
            behind, key=lambda each: (not each.is_built, not each.is_awaited, not each.is_behind, len(each.stale))
        )

    def has_work(self) -> bool:
        """Whether `step` has anything to do."""
        return bool(self._behind())

    def step(self) -> None:
        """Do one tick's work."""
        self._node.routing_needed.emit()  # before a read-only script searches
        indexes, monotonic_ns = self._shard.keyspace.indexes, self._node.clock.monotonic_ns
        written, indexes.marks = indexes.marks, 0
        if indexes.searches:
            self._snapshots.watch(shard_index_of(self._shard.group), self.schedule)
        if not (behind := self._behind()):
            return
        with suppress(ColdReadError):  # the replica has halted
            for index in behind:
                if index.is_awaited or len(index.stale) > MAX_STALE_KEYS:
                    goal = index.reindexed + written
                    while index.reindexed < goal and index.stale and not index.lacks_memory:
                        index.step()
            end_ns, work = monotonic_ns() + 1000 * SLICE_WORK, 0.0
            while behind and work < SLICE_WORK and monotonic_ns() < end_ns:
                work += behind[0].step()
                if not behind[0].has_work:
                    del behind[0]
