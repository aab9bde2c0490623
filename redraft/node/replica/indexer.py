"""Builds a replica's search indexes and reindexes their stale keys, in time slices."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from typing import TYPE_CHECKING

from redraft.keyspace.cold.store import ColdReadError
from redraft.node.base.state import NodeState, ShardState
from redraft.shard.shard import Shard

if TYPE_CHECKING:
    from redraft.search.index import Index

SLICE_NS = 2_000_000
STEP_KEYS = 4
MAX_STALE_KEYS = 10_000
"""Beyond this backlog, or while a search waits, a tick indexes more keys than it wrote, which slows the writers."""


class Indexer:
    """The background task that maintains one replica's indexes."""

    def __init__(self, node: NodeState[ShardState], shard: Shard, lacks_memory: Callable[[], bool]) -> None:
        self._node, self._shard, self._lacks_memory = node, shard, lacks_memory
        self.schedule = node.scheduler.background.task(self.step, self.has_work)
        node.limits_changed.subscribe(lambda: shard.keyspace.library.indexes and self.schedule())

    def _behind(self) -> list[Index]:
        """The indexes that can make progress, with the smallest backlog first."""
        if self._shard.raft.is_halted or not self._shard.keyspace.library.indexes:
            return []
        from redraft.search.index import index_of

        keyspace, behind = self._shard.keyspace, []
        for definition in keyspace.library.indexes.values():
            if (index := index_of(keyspace, definition)).is_behind:
                index.lacks_memory = not index.is_built and bool(index.numbers) and self._lacks_memory()
                behind += [] if index.lacks_memory else [index]
        return sorted(behind, key=lambda each: (not each.is_built, not each.is_awaited, len(each.stale)))

    def has_work(self) -> bool:
        """Whether `step` has anything to do."""
        return bool(self._behind())

    def step(self) -> None:
        """Do one tick's work."""
        self._node.routing_needed.emit()  # before a read-only script searches
        indexes, monotonic_ns = self._shard.keyspace.indexes, self._node.clock.monotonic_ns
        written, indexes.marks = indexes.marks, 0
        if not (behind := self._behind()):
            return
        with suppress(ColdReadError):  # the replica has halted
            for index in behind:
                if index.is_awaited or len(index.stale) > MAX_STALE_KEYS:
                    index.catch_up(written)
            end_ns, steps = monotonic_ns() + SLICE_NS, SLICE_NS // 10_000  # the clock of a simulation stands still
            while behind and steps and monotonic_ns() < end_ns:
                steps -= 1
                if behind[0].catch_up(STEP_KEYS):
                    del behind[0]
