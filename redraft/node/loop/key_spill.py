"""Does the background work for spilled keys (`keyspace.spill`), a short step in each tick.

In order of urgency, it spills keys while they exceed their limit, builds the key indexes of a large node, and brings
spilled keys back if all of them fit.
"""

from __future__ import annotations

import logging
from collections.abc import Iterator, Sequence
from contextlib import suppress

from redraft.keyspace.cache.staging import cold_among
from redraft.keyspace.cold.store import ColdKey, ColdReadError
from redraft.keyspace.keyspace import KeyIndexState
from redraft.keyspace.spill import indexing, listing_reads, residency
from redraft.keyspace.spill.spilled_database import SpilledDatabase
from redraft.levels import KEY_INDEX
from redraft.node.resources import NodeResources
from redraft.node.shard_context import ShardContext

log = logging.getLogger("redraft.node")

SLICE_NS, MAX_SLICE_NS = 1_000_000, 20_000_000
"""The time budget per tick. Spilling exceeds it while keys are added faster than that removes them."""
TICK_DIVISOR = 2
"""A long tick extends the budget to this fraction of its time, or to all of it if keys wait to spill."""
MAX_STEPS = 64
"""Bounds a slice on a clock that does not advance."""
STEP_BYTES = 8192
"""Growth by this much adds a step of spilling or of urgent indexing, which covers several times as much."""
REST_MS = 1000
"""The pause after a sweep that found no key to spill."""
OLD_KEYS_PER_FLUSH, OLD_KEYS_FACTOR = 500_000, 4
"""One flush writes the rows of at most so many existing keys, and of at most this multiple of its changed keys. With
fewer, the index of a fast-growing shard would not be complete in time."""


class KeySpill:
    """The work of one node."""

    def __init__(self, node: NodeResources[ShardContext]) -> None:
        self._node = node
        self._cache = node.memory.value_cache
        self._totals = self._cache.keys
        self._sweep: Iterator[int] = iter(())
        self._has_sweep_spilled = True
        self._rests_until_ms = 0
        self._last_bytes = 0
        """The keys' resident size after the last step."""
        self._warming: tuple[SpilledDatabase, list[bytes]] | None = None
        """The keys that return next."""
        self._is_prefetching = False
        self._schedule = node.scheduler.background.task(self._step)
        node.memory.guard.keys_limited.subscribe(self._schedule)
        node.memory.filling.subscribe(self._check_limit)
        node.scheduler.applied.task(self._spill_during_replay, lambda: node.loading)()

    def _check_limit(self) -> None:
        if self._totals.resident_bytes > self._totals.limit_bytes:
            self._schedule()

    def _spill_during_replay(self) -> None:
        """The replay at startup has no ticks, and its clock does not advance."""
        self._rests_until_ms = 0
        self._has_sweep_spilled = True
        while self._node.loading and self._spill():
            pass

    def _step(self) -> None:
        monotonic_ns, totals = self._node.clock.monotonic_ns, self._totals
        steps, spills = (totals.resident_bytes - self._last_bytes) // STEP_BYTES, totals.spills
        for _ in range(steps):
            if totals.resident_bytes <= self._last_bytes or not self._spill():
                break
        for _ in range(min(steps, MAX_STEPS) if totals.is_spilling_near else 0):
            if not self._index():
                break
        now_ns = monotonic_ns()
        share_ns = (now_ns - self._node.steady_ms * 1_000_000) // (TICK_DIVISOR if totals.fits else 1)
        end_ns = now_ns + min(max(SLICE_NS, share_ns), MAX_SLICE_NS)
        for _ in range(MAX_STEPS):
            if not (self._spill() or self._index() or self._warm_up()):
                break
            if monotonic_ns() >= end_ns:
                self._schedule()
                break
        else:
            self._schedule()
        self._last_bytes = totals.resident_bytes
        if totals.spills > spills:
            for shard_ctx in self._node.shards:
                shard_ctx.flusher.recount_at_bytes = 0  # with spilled keys, it counts after every entry

    # Spilling.

    def _spill(self) -> bool:
        """Spill some keys if they exceed the limit. Returns whether there may be more to do."""
        if self._totals.resident_bytes <= self._totals.limit_bytes or self._node.steady_ms < self._rests_until_ms:
            return False
        if (count := next(self._sweep, None)) is not None:
            self._has_sweep_spilled |= count > 0
            return True
        self._sweep = residency.sweep(self._cache)
        has_spilled, self._has_sweep_spilled = self._has_sweep_spilled, False
        if not has_spilled:
            self._rests_until_ms = self._node.steady_ms + REST_MS
        return has_spilled

    # Indexing.

    def _index(self) -> bool:
        """Take a step toward the key index of a shard that lacks it. Returns whether there was one."""
        node, totals = self._node, self._totals
        if not totals.unindexed or node.config.metadata.level < KEY_INDEX or node.loading:
            return False
        stores = {database.cold_store for database in totals.unindexed}
        shards = [shard_ctx for shard_ctx in node.shards if shard_ctx.shard.keyspace.cold_store in stores]
        return any(map(self._index_shard, shards))

    def _index_shard(self, shard_ctx: ShardContext) -> bool:
        keyspace, flusher = shard_ctx.shard.keyspace, shard_ctx.flusher
        if (
            keyspace.key_index_state is KeyIndexState.COMPLETE
            or not shard_ctx.shard.has_data
            or flusher.repair.needs_rebuild
        ):
            return False
        databases, totals = keyspace.parts(), self._totals
        max_old_keys = min(OLD_KEYS_PER_FLUSH, OLD_KEYS_FACTOR * totals.max_dirty_keys)
        if keyspace.key_index_state is KeyIndexState.NONE:
            if totals.loaded_bytes <= totals.large_bytes or self._node.disk.is_short:
                return False
            if (keyspace.imported_bytes or flusher.may_share_files) and not totals.is_spilling_near:
                return False  # the first flush after a migration is cheaper without rows
            if keyspace.cold_store.has_slots:
                keyspace.begin_key_index()
                return True
        elif sum(map(indexing.count_unwritten, databases)) < max_old_keys:
            for database in filter(indexing.has_old_keys, databases):
                indexing.index_old_keys(database)
                return True
        if not flusher.in_progress:
            shard_ctx.activate()
            flusher.request()
        return False

    # Warming up.

    def _warm_up(self) -> bool:
        """Bring some spilled keys back if all fit. Returns whether there may be more to do."""
        if self._is_prefetching or self._node.memory.prefetcher.is_disk_hung:
            return False
        with suppress(ColdReadError):  # the replica has halted
            return self._admit_keys() or self._choose_keys()
        return True

    def _admit_keys(self) -> bool:
        warming, self._warming = self._warming, None
        if warming is None or not self._is_served(warming[0]):
            return False
        database, keys = warming
        if left := residency.warm_up(database, keys):
            self._warming = database, left
        return True

    def _choose_keys(self) -> bool:
        totals = self._totals
        spilled = totals.spilled
        for database in [*spilled]:
            if not (isinstance(database, SpilledDatabase) and database.spilled):
                del spilled[database]
                if isinstance(database, SpilledDatabase):
                    database.settle()
                if not spilled:
                    log.info("all keys are in memory")
            elif totals.fits and totals.all_bytes <= totals.limit_bytes and self._is_served(database):
                if not self._awaits(listing_reads.of_warm_up(database)):
                    keys = residency.keys_to_warm(database)
                    self._warming = database, keys
                    self._awaits(cold_among(database, keys))
                return True
        return False

    def _is_served(self, database: SpilledDatabase) -> bool:
        """Whether a database has spilled keys, and its replica has not halted."""
        shards = (shard_ctx.shard for shard_ctx in self._node.shards)
        return bool(database.spilled) and any(
            shard.keyspace.cold_store is database.cold_store and not shard.raft.is_halted for shard in shards
        )

    def _awaits(self, keys: Sequence[ColdKey]) -> bool:
        self._is_prefetching = self._node.memory.prefetcher.defers(keys, self._on_prefetched)
        return self._is_prefetching

    def _on_prefetched(self) -> None:
        self._is_prefetching = False
        self._schedule()
