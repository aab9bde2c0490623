"""Schedules the work that frees disk space, and tells the node what its stores need (`node.loop.disk_quota`).

With plenty of space, a store gets a pass of `storage.reclaim` only for the garbage that RocksDB's own compactions leave
(`storage.space.garbage`), and flushes continue meanwhile. Once the stores take more than is free, so do those with many
recent writes. When the node is short of space, so does every store that has changed. Long runs of tombstones are
compacted however little space they take, because they stall scans (`storage.space.tombstones`).

Invariant: one step runs at a time, in a worker thread, and no snapshot replaces an image during a step.
"""

from __future__ import annotations

import logging
from collections import defaultdict
from collections.abc import Awaitable, Callable, Mapping
from contextlib import closing
from functools import partial
from pathlib import Path
from typing import NamedTuple

import trio

from redraft.errors import CorruptDataError, StorageError
from redraft.ids import GroupId
from redraft.keyspace.keyspace import Keyspace
from redraft.keyspace.spill.indexing import rows_bytes
from redraft.node.base.process_info import StoreNeeds
from redraft.node.base.round_robin import RoundRobin
from redraft.node.loop.disk_quota import FLOOR_DIVISOR, reserve_bytes
from redraft.node.node import Node
from redraft.node.replica.flush.flusher import Phase
from redraft.node.shard_context import ShardContext
from redraft.server.persistence.shard_storage import DiskShardStorage
from redraft.storage.log_store import LogStore
from redraft.storage.reclaim import ReclaimSteps, may_have_tombstone_runs
from redraft.storage.space.compactions import COMPACTION_FILES
from redraft.storage.space.disk import Disk
from redraft.storage.space.garbage import GARBAGE_DIVISOR, GarbageEstimate
from redraft.storage.space.gradual_io import GradualIO, discards_freed_space
from redraft.storage.space.tables import total_bytes, upper_bytes

log = logging.getLogger("redraft.storage")

SHORT_SECONDS, TIGHT_SECONDS, AMPLE_SECONDS = 0.02, 0.05, 1.0
"""The interval between checks while writes wait, while the disk could fill soon, and otherwise."""
RETRY_SECONDS = 2.0
MARGIN_FLOORS = 2
"""Flushes and compactions stay this far above the floor, so that their temporary files do not exhaust the node."""
CHECK_SECONDS = 5.0
"""The interval between estimates of the garbage."""
FLUSH_SECONDS = 60.0
"""How long a pass waits for the flush before it."""
RECORD_BYTES = 24
"""About what a record takes besides its key and value."""
MIN_LOG_GARBAGE_BYTES = 16 << 20
MAX_UNCOMPACTED_FLUSHES = 64
"""An image whose compactions are paused gets a pass after this many flushes, each of which slows its reads."""
GRADUAL_BYTES = 16 << 20
"""The compactions of a smaller image are too short to delay the log."""
GRADUAL_SECONDS = 0.05
"""The interval between the steps of `GradualIO`."""


class _Pass(NamedTuple):
    """An image's state after its last pass."""

    changes: int = -1
    failures: int = 0
    """The failed attempts of its flush, whose file may have left the pass too little room."""
    upper_bytes: int = 0
    room_bytes: int = 0
    """The room at the time, if that was too little for a compaction."""
    retry_at: float = 0


def _live_bytes(keyspace: Keyspace) -> int:
    """The size of the keys, values and rows, without the memory of their containers."""
    keyspace.memory_bytes()  # which measures the collections that have changed
    databases = keyspace.parts()
    records_bytes = [
        database.footprint.key_bytes + database.footprint.held_bytes + RECORD_BYTES * database.size
        for database in databases
    ]
    return sum(records_bytes) + sum(map(rows_bytes, databases))


class Reclaimer:
    """Manages the disk space of one node's stores."""

    def __init__(self, node: Node, disk: Disk, store: LogStore, storages: Mapping[GroupId, DiskShardStorage]) -> None:
        self._node = node
        self._disk = disk
        self._store = store
        self._storages = storages
        self._passes: dict[ShardContext, _Pass] = {}
        self._used_bytes = self._compaction_bytes = 0
        self._estimates: defaultdict[ShardContext, GarbageEstimate] = defaultdict(GarbageEstimate)
        self._inspected: dict[ShardContext, int] = {}
        """The epoch of each image when its estimate was last derived from its files."""
        self._round_robin = RoundRobin()
        self._check_at = 0.0
        self._log_trims = -1
        self._checked_trims = self._settled_trims = -1
        """The log's trims at the last check, and at the last one that found no further trim."""
        self._round = 0
        self._flushed = trio.Event()
        self._is_idle = False
        """Whether no store had anything to reclaim at the last check, and there has been no flush since."""

    def needs(self) -> StoreNeeds:
        """What the stores need of the disk."""
        processes = self._disk.processes
        headroom_bytes = (processes + 1) * COMPACTION_FILES * self._disk.file_bytes
        return StoreNeeds(
            headroom_bytes,
            processes * self._compaction_bytes,
            not self._is_idle,
            self._store.lag(),
            processes,
            self._round,
        )

    def on_flushed(self, shard_ctx: ShardContext) -> None:
        """Note that a store has changed."""
        self._estimates[shard_ctx].on_stored(_live_bytes(shard_ctx.shard.keyspace))
        self._is_idle = False
        self._flushed.set()

    async def follow_compactions(self) -> None:
        """Until cancelled, spread out the disk work of the compactions that flushes start, while space is ample."""
        with closing(GradualIO(keeps_files=discards_freed_space(self._store.path))) as files:
            while True:
                await self._flushed.wait()
                self._flushed = trio.Event()
                if self._compacting_images():
                    await self._follow(files)

    async def _follow(self, files: GradualIO) -> None:
        while self._node.disk.is_ample:
            paths = self._compacting_images()
            if not await trio.to_thread.run_sync(files.step, paths) and not paths:
                break
            await trio.sleep(GRADUAL_SECONDS)
        await trio.to_thread.run_sync(files.close)

    def _compacting_images(self) -> list[Path]:
        images = (each.image for each in self._storages.values())
        return [
            each.path for each in images if each.compactions.is_active and each.compactions.size_bytes >= GRADUAL_BYTES
        ]

    async def watch(self, pause: Callable[[float], Awaitable[None]]) -> None:
        """Until cancelled, pause and resume compactions as the free space changes. Raises StorageError."""
        while True:
            node = self._node
            self._disk.floor_bytes = reserve_bytes(node.settings, node.process.disk_size()[1]) // FLOOR_DIVISOR
            self._disk.margin_bytes = 0 if node.disk.is_full else MARGIN_FLOORS * self._disk.floor_bytes
            if not node.disk.is_ample:
                node.storage.log_retention.enforce_byte_limit()
            if (tidy := self._store.take_cleanup_job()) is not None:
                await trio.to_thread.run_sync(tidy)
            if not self._disk.has_changed:
                self._disk.rescale(self._used_bytes)
            if self._disk.has_changed or self._disk.share_bytes() < 4 * self._used_bytes:
                await self._review_compactions()
            await self._wait(pause)

    async def _review_compactions(self) -> None:
        self._disk.has_changed = False
        stores = [self._store.compactions, *(each.image.compactions for each in self._storages.values())]
        self._used_bytes = sum(each.size_bytes for each in stores)
        self._disk.rescale(self._used_bytes)
        if self._disk.share_bytes() < 4 * self._used_bytes or any(each.is_outdated() for each in stores):
            await trio.to_thread.run_sync(self._update, [*self._storages.values()], self._store.payload_bytes())
            self._disk.has_changed = True  # even if the update has failed
        self._disk.compacting_bytes = max(each.running_bytes for each in stores)
        self._compaction_bytes = max((each.needed_bytes for each in stores if not each.is_paused), default=0)

    def _update(self, storages: list[DiskShardStorage], log_bytes: int) -> None:
        updates: list[Callable[[], None]] = [partial(self._store.update_compactions, log_bytes)]
        for update in updates + [each.update_compactions for each in storages]:
            try:
                update()
            except StorageError as error:
                log.debug("%s", str(error))  # it is repeated, and the next write reports a lasting failure

    async def _wait(self, pause: Callable[[float], Awaitable[None]]) -> None:
        disk = self._node.disk
        if disk.stalls_writes:
            await trio.sleep(SHORT_SECONDS)
        else:
            await pause(AMPLE_SECONDS if disk.is_ample else TIGHT_SECONDS)

    async def run(self, pause: Callable[[float], Awaitable[None]], wake: Callable[[], None]) -> None:
        """Reclaim space until cancelled. `wake` schedules a tick."""
        while True:
            await self._wait(pause)
            await self._reclaim_log()
            if trio.current_time() >= self._check_at and not self._node.disk.is_short:
                await self._reclaim_in_background(wake)
                self._check_at = trio.current_time() + CHECK_SECONDS
            if self._node.disk.is_short or self._disk.share_bytes() < 2 * self._used_bytes:
                for shard_ctx in sorted(filter(self._has_changed, self._node.shards), key=self._garbage, reverse=True):
                    if self._node.disk.is_short or self._has_much_garbage(shard_ctx):
                        await self._reclaim_image(shard_ctx, wake)
                if not self._disk.compacting_bytes:
                    self._round += 1
                    has_changed = any(map(self._has_changed, self._node.shards))
                    self._is_idle = self._log_trims == self._store.trims and not has_changed

    async def _reclaim_in_background(self, wake: Callable[[], None]) -> None:
        node, store = self._node, self._store
        for shard_ctx in self._round_robin.take(node.shards):
            if not shard_ctx.shard.flushed:
                continue
            storage = self._storages[shard_ctx.shard.group]
            if await self._is_due(shard_ctx) and await self._flush(shard_ctx, wake):
                if await self._reclaim_image(shard_ctx, wake, is_urgent=False):
                    tables = storage.image.compactions.tables
                    self._estimates[shard_ctx].on_reclaimed(total_bytes(tables) - upper_bytes(tables))
            elif may_have_tombstone_runs(storage.image) and not storage.image.compactions.is_paused:
                await self._run_steps(shard_ctx, storage.remove_tombstone_runs(), wake, is_urgent=False)
        if store.trims == self._checked_trims != self._settled_trims:
            self._settled_trims = store.trims
            size_bytes = await trio.to_thread.run_sync(store.size_bytes)
            await self._reclaim_log(is_due=size_bytes > 2 * store.payload_bytes() + MIN_LOG_GARBAGE_BYTES)
        self._checked_trims = store.trims

    async def _is_due(self, shard_ctx: ShardContext) -> bool:
        storage, estimate = self._storages[shard_ctx.shard.group], self._estimates[shard_ctx]
        image, live_bytes = storage.image, _live_bytes(shard_ctx.shard.keyspace)
        if self._inspected.get(shard_ctx) != image.epoch and self._may_use(shard_ctx):
            self._inspected[shard_ctx] = image.epoch
            try:
                with shard_ctx.flusher.using_image():
                    estimate.on_stored(await trio.to_thread.run_sync(storage.stored_bytes, live_bytes))
            except StorageError as error:
                self._warn(error)
        is_due = estimate.is_due(live_bytes, image.compactions.size_bytes)
        return is_due and trio.current_time() >= self._last_pass(shard_ctx).retry_at and not storage.has_checkpoints()

    async def _flush(self, shard_ctx: ShardContext, wake: Callable[[], None]) -> bool:
        """Get a shard's deletions into its image. Returns False if that must wait for a later check."""
        shard, flusher = shard_ctx.shard, shard_ctx.flusher
        applied_index = shard.applied.index
        if shard.flushed < applied_index and self._may_flush(shard_ctx):
            shard_ctx.activate()
            flusher.request()
            wake()
            with trio.move_on_after(FLUSH_SECONDS):
                while shard.flushed < applied_index and self._may_flush(shard_ctx):
                    await trio.sleep(TIGHT_SECONDS)
        return shard.flushed >= applied_index

    def _may_flush(self, shard_ctx: ShardContext) -> bool:
        """Whether a flush would make progress, and no more urgent work is waiting."""
        flusher = shard_ctx.flusher
        is_held_up = flusher.failures or flusher.reservation is not None or shard_ctx.shard.raft.is_halted
        return self._may_use(shard_ctx) and not (is_held_up or self._node.disk.is_short)

    async def _reclaim_log(self, *, is_due: bool = False) -> None:
        store, trims = self._store, self._store.trims
        if trims != self._log_trims and (is_due or self._node.disk.is_short):
            try:
                await trio.to_thread.run_sync(store.reclaim, store.payload_bytes())
            except StorageError as error:
                self._warn(error)
            self._log_trims = trims

    def _last_pass(self, shard_ctx: ShardContext) -> _Pass:
        return self._passes.get(shard_ctx, _Pass())

    def _has_changed(self, shard_ctx: ShardContext) -> bool:
        """Whether another pass may free space: the image has changed, or there is now much more room to work with."""
        last, storage = self._last_pass(shard_ctx), self._storages[shard_ctx.shard.group]
        if trio.current_time() < last.retry_at or not self._may_use(shard_ctx):
            return False
        if shard_ctx.flusher.failures > last.failures and not shard_ctx.flusher.is_blocked:
            return True
        return storage.changes != last.changes or 0 < last.room_bytes < self._disk.room_bytes() * 3 // 4

    def _may_use(self, shard_ctx: ShardContext) -> bool:
        flusher, storage = shard_ctx.flusher, self._storages[shard_ctx.shard.group]
        is_replaced_soon = shard_ctx.lifecycle.drop_pending or shard_ctx.shard.raft.has_pending_snapshot
        if is_replaced_soon or (shard_ctx.prepared_snapshot or 0) > shard_ctx.shard.flushed:
            return False
        return flusher.has_stable_image() or storage.is_discarded

    def _garbage(self, shard_ctx: ShardContext) -> int:
        tables = self._storages[shard_ctx.shard.group].image.compactions.tables
        return upper_bytes(tables) - self._last_pass(shard_ctx).upper_bytes

    def _has_much_garbage(self, shard_ctx: ShardContext) -> bool:
        storage = self._storages[shard_ctx.shard.group]
        compactions = storage.image.compactions
        if compactions.is_paused and storage.changes - self._last_pass(shard_ctx).changes > MAX_UNCOMPACTED_FLUSHES:
            return True
        has_much = self._garbage(shard_ctx) * GARBAGE_DIVISOR > total_bytes(compactions.tables)
        return has_much and self._disk.share_bytes() < self._used_bytes

    async def _reclaim_image(
        self, shard_ctx: ShardContext, wake: Callable[[], None], *, is_urgent: bool = True
    ) -> bool:
        """Make a pass over an image, and return whether it was completed."""
        storage = self._storages[shard_ctx.shard.group]
        changes, compactions = storage.changes, storage.image.compactions
        failures, self._is_idle = shard_ctx.flusher.failures, False
        steps = storage.reclaim(is_thorough=failures > 0, admits_flushes=not is_urgent)
        if not await self._run_steps(shard_ctx, steps, wake, is_urgent=is_urgent):
            return False
        left = upper_bytes(compactions.tables), max(1, self._disk.room_bytes())
        self._passes[shard_ctx] = _Pass(changes, failures, *(() if compactions.fits() else left))
        return True

    async def _run_steps(
        self, shard_ctx: ShardContext, steps: ReclaimSteps, wake: Callable[[], None], *, is_urgent: bool
    ) -> bool:
        """Run steps that rewrite an image's files, and return whether all have run."""
        storage = self._storages[shard_ctx.shard.group]
        with closing(steps):
            try:
                while self._may_use(shard_ctx) and not storage.has_checkpoints():
                    if not is_urgent:
                        if self._node.disk.is_short:
                            break
                        if shard_ctx.flusher.phase is Phase.FINISHING:
                            await trio.sleep(SHORT_SECONDS)
                            continue
                        storage.image.compactions.is_active = True  # for `follow_compactions`
                        self._flushed.set()
                    with shard_ctx.flusher.using_image():
                        is_over = await trio.to_thread.run_sync(next, steps, True)
                    wake()
                    if is_over:
                        return True
                    await self._reclaim_log()
            except CorruptDataError as error:
                shard_ctx.activate()
                shard_ctx.flusher.repair.on_corrupt(error)
            except StorageError as error:
                self._passes[shard_ctx] = _Pass(retry_at=trio.current_time() + RETRY_SECONDS)
                self._warn(error)
        return False

    def _warn(self, error: StorageError) -> None:
        self._node.log_throttle.warning(log, "reclaim", "could not reclaim disk space yet: %s", str(error))
