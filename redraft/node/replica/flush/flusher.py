"""Schedules and performs incremental flushes of the memtable to the image.

A flush starts on request (SAVE, SHUTDOWN, DEBUG RELOAD), or when enough keys are dirty or enough has been logged. This
bounds both the dirty set and the log replayed at restart. The phases are:

    idle → writing   (about `SLICE_NS` per tick, more if keys become dirty faster than they are written)
         → finishing (a background job fsyncs and ingests the file)
         → idle      (the log is compacted up to the image's index, except what `log_retention` keeps)

If the image is corrupt (`image_repair`), the next flush writes a complete new one.

Migrated keys do not trigger a flush until the migration ends, because a restart can replay them from the log. After a
split, unless the new shard is small, its first flush starts from a checkpoint of the source's local image, drops the
other slots, and writes only the differences (`storage.checkpoint_writer`). The result is installed like a rebuilt
image. Each replica decides this independently.

A flush that runs out of disk space is undone: its keys are dirty again, and it is retried later. By then space may have
been reclaimed, or the keys deleted. Writes wait after two failures, and are refused after three (`disk_quota`).

Invariants: a shard has at most one flush in progress; the log is compacted only up to a durable image; a snapshot
replaces the image only while no other thread uses it.
"""

from __future__ import annotations

import enum
import logging
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from typing import NamedTuple

from msgspec import structs

from redraft.errors import CorruptDataError, DiskFullError
from redraft.ids import Index, NodeId
from redraft.keyspace.cold.store import ColdReadError
from redraft.keyspace.flush import Flush, large_unflushed_keys
from redraft.keyspace.page_flush import UnreadablePageError
from redraft.keyspace.record_writer import RecordWriter
from redraft.node.base.events import Event
from redraft.node.base.state import ShardState
from redraft.node.connections import NodeConnections
from redraft.node.replica.access.prefetcher import Prefetcher
from redraft.node.replica.flush.flush_queue import FlushQueue
from redraft.node.replica.flush.image_repair import ImageRepair
from redraft.node.replica.flush.log_retention import LogRetention, ShardLog
from redraft.node.replica.flush.storage import ImageWriter, ShardStorage
from redraft.raft.messages import SnapshotMeta
from redraft.shard.shard import FlushPoint

log = logging.getLogger("redraft.flush")

SLICE_NS = 1_000_000
"""A flush's time budget per tick."""
MAX_SLICE_NS = 20_000_000
"""Once the next flush is half due, a slice takes as long as the rest of its tick, up to this. Otherwise long ticks let
the log and the dirty sets grow, and resizing one of a million keys blocks the node for 200 ms."""
REST_SLICES = 3
"""After a slice, ticks with input skip the flush for this many slices, unless it is falling behind. A tick that serves
unpipelined clients is about as short as a slice, so a slice in each would halve their throughput."""
RECOUNT_BYTES = 16 * 1024
"""Dirty keys are counted again only after this many more bytes were logged, since that visits every database."""
SLICE_UNITS = 64
"""Units of work between clock checks."""
RETRY_MS, RETRY_FACTOR = 500, 4
"""A failed flush is retried after this time, plus this multiple of its duration once it is blocked."""
MAX_RECLAIM_MS = 120_000
"""The longest that a retry, and with it a write stall, waits for garbage to be reclaimed."""
MAX_FAILURES = 3
NAMED_KEYS = 5
NO_ROOM = "no disk space to flush shard {}: free disk space, or delete the large keys that were changed last"


@dataclass(slots=True)
class FlushReservation:
    """A claim on a shard's next flush.

    A reserved flusher starts no flush of its own. When it learns the index, it freezes the dirty keys at that entry,
    which takes constant time, and writes them when its turn in the flush queue comes. The image then stays at that
    index until the reservation ends.

    This is best effort: a repair, a snapshot or a shutdown overrides it. Whoever uses the image must check its index.
    """

    token: bytes
    index: int = 0
    """The entry at which to flush; 0 until it is known."""


class DeferredWriter(RecordWriter):
    """Lets a flush begin before its file is opened. `target` must be set before the first record."""

    target: RecordWriter

    def put(self, key: bytes, value: bytes) -> None:
        self.target.put(key, value)

    def put_all(self, keys: list[bytes], values: list[bytes]) -> None:
        self.target.put_all(keys, values)

    def put_pieces(self, key: bytes, pieces: Iterable[bytes]) -> Iterator[None]:
        return self.target.put_pieces(key, pieces)

    def delete(self, key: bytes) -> None:
        self.target.delete(key)


class _Waiter(NamedTuple):
    on_done: Callable[[], None]
    on_failed: Callable[[str], None] | None


class Phase(enum.Enum):
    """The phase of a flush."""

    IDLE = "idle"
    WRITING = "writing"
    FINISHING = "finishing"


_IDLE, _WRITING = Phase.IDLE, Phase.WRITING  # tested in every tick, and an enum lookup costs as much as a call


class Flusher:
    """Runs the flushes of one shard."""

    def __init__(
        self,
        node: NodeConnections[ShardState],
        state: ShardState,
        flush_queue: FlushQueue,
        prefetcher: Prefetcher,
        storage: ShardStorage,
        retention: LogRetention,
        repair: ImageRepair,
    ) -> None:
        self._node = node
        self._state = state
        self._shard = state.shard
        self.schedule = node.scheduler.background.task(self._step_in_tick, self.active)
        state.shard.keyspace.lazy_free.on_queued = self.schedule
        for option in ("flush-log-bytes", "flush-dirty-keys"):
            node.settings.on_change(option, self.schedule)
        self._flush_queue = flush_queue
        self._jobs = node.jobs
        self._prefetcher = prefetcher
        self._is_prefetching = False
        shard = self._shard
        self._storage = storage
        self.phase = Phase.IDLE
        self.writer: ImageWriter | None = None
        self._point: FlushPoint | None = None
        self._wanted = False
        self._is_queued = False
        """Whether the shard is in the node's flush queue, either waiting or flushing."""
        self._after_flush: list[_Waiter] = []
        self._after_next_flush: list[_Waiter] = []
        self.failures = 0
        """The number of consecutive flushes that ran out of disk space."""
        self._retry_ms = 0
        """When the next attempt may begin; 0 if it may now."""
        self._failed_round = 0
        self.snapshot_pins: dict[NodeId, Index] = {}
        """The index of the snapshot in transit to each node, which will need the log after it."""
        self.repair = repair
        repair.abandoned.subscribe(self._on_image_abandoned)
        self._retention = retention
        self._log = ShardLog(shard, self.snapshot_pins, storage.log_bytes, storage.compact_log, self.request)
        retention.add(self._log)
        self.last_flush_ms = node.now_ms
        self.last_duration_ms = 0
        self._started_ns = 0
        self._rests_until_ms = 0
        self.flushes: int = 0
        self.recount_at_bytes = 0
        """The size of the unflushed log from which `on_logged` must be called."""
        self._image_users = 0
        """The number of background jobs that use the image, apart from the flush."""
        self._error: CorruptDataError | DiskFullError | None = None
        """The error that finishing the flush has met, if any."""
        self.gap_end = Index(0)
        """The index up to which the log must be compacted to remove a corrupt gap (`log_repair`); otherwise 0."""
        self.is_rebuilding = False
        """Whether the current flush is rebuilding a corrupt image."""
        self._wants_rewrite = self._is_rewriting = False
        """Whether the next flush, and the current one, replace an intact image."""
        self._next_source: Flusher | None = None
        """The shard that this one was split off, if the next flush is to begin with a checkpoint of its image."""
        self._source: Flusher | None = None
        """The shard whose checkpoint the current flush started from, if any."""
        self.completing: Event[[]] = Event()
        """A flush is about to be completed or forced, so any pending corruption must be reported now."""
        self.rebuilt: Event[[]] = Event()
        """A corrupt image was rebuilt from local data."""
        self.new_stamp: Callable[[], str] = str
        """Called when a flush begins, for its `FlushPoint.stamp`."""
        self.begun: Event[[]] = Event()
        """A flush of the applied state has begun."""
        self.finished: Event[[]] = Event()
        """The last flush that began is durable."""
        self.installed: Event[[]] = Event()
        """The image and the keyspace were replaced or deleted."""
        self.reservation: FlushReservation | None = None
        self._deferred = DeferredWriter()

    def on_split_off(self, source: Flusher) -> None:
        """Record that this shard was split from a local one. If it is large enough to need a flush, that flush starts
        from the source's image."""
        if self._shard.logged_bytes_since_flush >= self._node.settings.flush_log_bytes:
            self._next_source = source

    @property
    def may_share_files(self) -> bool:
        """Whether the running or next flush starts from the image of the shard that this one was split off."""
        return self._next_source is not None or (self._source is not None and self.phase is not Phase.IDLE)

    def request(
        self, on_done: Callable[[], None] | None = None, on_failed: Callable[[str], None] | None = None
    ) -> None:
        """Request a flush of everything applied so far; `on_done` is called when it is durable. If the disk is full,
        `on_failed` gets the reason; without it the request stays until a flush succeeds."""
        if on_done is not None:
            waiters = self._after_flush if self.phase is Phase.IDLE else self._after_next_flush
            waiters.append(_Waiter(on_done, on_failed))
        self._wanted = True
        if not self._is_postponed():
            self.schedule()

    @property
    def is_blocked(self) -> bool:
        """Whether the flush does not fit even after reclaiming space, so that nothing should wait for it."""
        return self.failures >= MAX_FAILURES

    @property
    def has_begun(self) -> bool:
        """Whether a flush is running, or between two of its first attempts."""
        return (self.phase is not Phase.IDLE or self.failures > 0) and not self.is_blocked

    def retry_if_due(self) -> None:
        """Start the next attempt of a flush that ran out of space, once garbage has been reclaimed."""
        if not self._retry_ms:
            return
        delay_ms = 0 if self._node.disk.has_reclaimed_since(self._failed_round) else MAX_RECLAIM_MS
        if self._retry_ms + delay_ms <= self._node.steady_ms:
            self._retry_ms = 0
            self.request()

    def request_rewrite(self) -> None:
        """Request a flush into a new image, which frees the space of deleted keys at once."""
        self._wants_rewrite = True
        self.request()

    def discard_log(self, before: Index) -> None:
        """Compact the flushed entries before an index, except those that a snapshot in transit needs."""
        end = min(before - 1, self._shard.flushed, *self.snapshot_pins.values())
        if end >= self._shard.raft.first_index and self.has_stable_image():
            self._storage.compact_log(Index(end))

    def reserve(self, token: bytes) -> None:
        """Start no flush until `capture` or `release`, except for a repair."""
        self.reservation = FlushReservation(token)
        if self.phase is Phase.IDLE and self._is_queued:
            self._leave_queue()
            self.request()

    def release(self) -> None:
        """End the reservation."""
        self.reservation = None
        self._shard.breakpoint = None
        self.schedule()

    def can_capture(self) -> bool:
        """Whether a flush could begin at any entry."""
        return self.phase is Phase.IDLE and not (self.repair.needs_rebuild or self._shard.raft.has_pending_snapshot)

    def capture(self, token: bytes, index: Index) -> None:
        """If reserved under `token`, flush the state as of an entry, now or when that is applied."""
        if self.reservation == FlushReservation(token):
            self.reservation = FlushReservation(token, index)
            if self._shard.applied.index == index:
                self._begin_deferred()
            else:
                self._shard.breakpoint = index, self._begin_deferred

    def _begin_deferred(self) -> None:
        if self.can_capture():
            self._source = None
            self._next_source = None
            self._reset_triggers()
            self._is_rewriting = False
            self._wanted = self._wants_rewrite
            self._begin_writing(self._shard.begin_flush(self._deferred))
            self._flush_queue.join(self, self.schedule)
            self.schedule()

    def _is_postponed(self) -> bool:
        return bool(self._retry_ms) or (
            self.reservation is not None and not (self.repair.needs_rebuild or self.gap_end)
        )

    def request_unless_running(self) -> None:
        """Request a flush to free memory or disk space, unless one is under way."""
        if self.phase is Phase.IDLE:
            self.request()

    def has_stable_image(self) -> bool:
        """Whether this node has an image of the shard that is not about to be replaced."""
        return self._shard.flushed > 0 and not self.repair.needs_rebuild and not self._shard.raft.has_pending_snapshot

    @property
    def in_progress(self) -> bool:
        """Whether a flush is running or waiting in the node's flush queue."""
        return self.phase is not Phase.IDLE or self._is_queued

    def elapsed_s(self) -> int:
        """The duration of the current flush in seconds; -1 if there is none."""
        return -1 if self.phase is Phase.IDLE else (self._node.clock.monotonic_ns() - self._started_ns) // 1_000_000_000

    def _on_image_abandoned(self) -> None:
        self._abort()
        self._shard.abort_flush()
        self._wanted = True
        self.schedule()

    def cover_gap(self, end: Index) -> None:
        """Flush, then compact the log up to the applied index `end`, because a restart could not read those entries."""
        self.gap_end = end
        self._wanted = True
        self.schedule()

    def drop_log(self, first: Index) -> None:
        """Truncate the unapplied entries from `first` on, which Raft has already dropped. Raises StorageError."""
        self._storage.drop_log(first)

    @contextmanager
    def using_image(self) -> Iterator[None]:
        """Keep the image from being replaced while a background job uses it."""
        self._image_users += 1
        try:
            yield
        finally:
            self._image_users -= 1
            self.schedule()

    def uses_image(self) -> bool:
        """Whether a background job is using the image."""
        return self.phase is Phase.FINISHING or self._image_users > 0

    def on_logged(self) -> None:
        """Schedule a flush if the log has grown enough."""
        if self.phase is _IDLE and self._due():
            self.request()

    def _step_in_tick(self) -> None:
        self.step(has_input=self._node.has_input)

    def _is_suspended(self) -> bool:
        """Whether a snapshot is to replace the image. A log repair does not wait for that: the install waits for it."""
        raft = self._shard.raft
        return raft.is_halted or (raft.has_pending_snapshot and not self.gap_end)

    def step(self, *, has_input: bool = False) -> None:
        """Do one tick's flush and lazy-free work."""
        if self._is_suspended():
            return
        if self.phase is _IDLE and (self._wanted or self._is_queued or self._due()) and not self._is_postponed():
            self._is_queued = True
            self._flush_queue.join(self, self.schedule)
            if self._may_begin():
                self._begin()
        if self.phase is _WRITING and self._may_write() and not (has_input and self._is_resting()):
            self._write_slice()
        self._shard.keyspace.free_some(500)

    def active(self) -> bool:
        """Whether there is work for the next tick even without client activity."""
        if self._is_suspended():
            return False
        wanted = (self._wanted or self._is_queued) and self.phase is _IDLE and self._may_begin()
        is_writing = self.phase is _WRITING and self._may_write()
        return (wanted and not self._is_postponed()) or is_writing or bool(self._shard.keyspace.lazy_free)

    def _is_resting(self) -> bool:
        """Whether the flush leaves this tick to the clients. It does not while the value cache is filling up."""
        return self._node.steady_ms < self._rests_until_ms and self._shard.keyspace.cache.recency is None

    def _may_write(self) -> bool:
        return not self._is_prefetching and (self.writer is not None or self._may_begin())

    def _awaits_records(self, flush: Flush) -> bool:
        """Whether the flush must pause until the cold records that it copies next are staged."""
        if self._prefetcher.is_active and not self._is_prefetching:
            self._is_prefetching = self._prefetcher.defers(flush.take_upcoming(), self._on_prefetched)
        return self._is_prefetching

    def _on_prefetched(self) -> None:
        self._is_prefetching = False
        self.schedule()

    def _may_begin(self) -> bool:
        """Whether a flush may start. A log repair bypasses the queue, because shards ahead of it may be waiting for
        it."""
        return self.gap_end > 0 or not self._flush_queue.must_wait(self)

    def run_to_end(self, *, even_if_unchanged: bool = False) -> None:
        """Flush everything now, in this thread (SHUTDOWN), unless the replica has halted. Raises StorageError."""
        self.completing.emit()
        self._finish_writing()
        while (
            even_if_unchanged
            or self._shard.applied.index != self._shard.flushed
            or self.repair.needs_rebuild
            or self.gap_end
        ):
            if self._shard.raft.is_halted:
                return
            failures = self.failures
            even_if_unchanged = False
            self._begin()
            self._finish_writing()
            if self.failures > failures:
                raise DiskFullError(f"flushing shard {self._shard.group}: the disk is full; its log has all writes")

    def install(self, meta: SnapshotMeta) -> None:
        """Replace the image and the keyspace with a snapshot, aborting any flush in progress."""
        assert not self.uses_image()
        self._abort()
        self._on_image_replaced()
        keyspace, applied = self._storage.install(meta)
        self.gap_end = Index(0)
        self._shard.install(keyspace, applied)
        self.installed.emit()

    def replace_image(self) -> None:
        """Repair a halted replica with the prepared snapshot, keeping the log."""
        assert not self.uses_image()
        self._on_image_replaced()
        self._shard.install(*self._storage.replace_image())
        self.installed.emit()
        log.warning("shard %d: repaired from a snapshot of entry %d", self._shard.group, self._shard.flushed)

    def clear(self) -> None:
        """Delete the local replica from memory and disk."""
        assert not self.uses_image()
        self._abort()
        self._on_image_replaced()
        self._storage.clear()
        self.gap_end = Index(0)
        self._shard.clear()
        self.installed.emit()

    def _on_image_replaced(self) -> None:
        self.recount_at_bytes = 0
        self.failures = 0
        self._retry_ms = 0
        self.repair.on_replaced()
        self._retention.set_unflushed(self._log, 0)
        self.schedule()

    def _abort(self) -> None:
        self._next_source = None
        if self.phase is Phase.WRITING:
            if self.writer is not None:
                self.writer.abort()
            self.phase = Phase.IDLE
            self.writer = None
            self._point = None
            self._after_flush += self._after_next_flush  # the next flush covers both sets of callbacks
            self._after_next_flush = []
            self._wanted = bool(self._after_flush)
        if self.phase is Phase.IDLE:
            self._leave_queue()

    def _leave_queue(self) -> None:
        self._is_queued = False
        self._flush_queue.leave(self)

    def _finish_writing(self) -> None:
        while self._shard.flush is not None and self.phase is Phase.WRITING:
            self._write_slice(waits_for_users=False)
        self._jobs.finish()

    def _unflushed_bytes(self) -> int:
        """The log since the last flush began, without the keys of unfinished migrations."""
        return self._shard.logged_bytes_since_flush - self._shard.keyspace.imported_bytes

    def _due(self) -> bool:
        """Whether enough was logged, or enough keys are dirty, to begin a flush."""
        logged, keyspace, settings = self._unflushed_bytes(), self._shard.keyspace, self._node.settings
        if logged >= settings.flush_log_bytes:
            return True
        allowance = min(RECOUNT_BYTES, settings.flush_dirty_keys, settings.flush_log_bytes - logged)
        # A small entry can expire many spilled keys, which then take memory until the flush.
        self.recount_at_bytes = 0 if keyspace.imported_bytes or keyspace.has_spilled_keys() else logged + allowance
        self._retention.set_unflushed(self._log, max(0, logged))
        return keyspace.dirty_keys() >= keyspace.max_dirty_keys(settings.flush_dirty_keys)

    def _reset_triggers(self) -> None:
        self.recount_at_bytes = 0
        self._wanted = False
        self._started_ns = self._node.clock.monotonic_ns()
        self._retention.set_unflushed(self._log, 0)
        self.is_rebuilding = self.repair.needs_rebuild

    def _begin(self) -> None:
        self._reset_triggers()
        self._is_rewriting = self._wants_rewrite and not self._shard.keyspace.has_spilled_keys()
        self._wants_rewrite = False
        try:
            if self.is_rebuilding or self._is_rewriting:
                self._source, self.writer = None, self._storage.new_image()
            else:
                self.writer = self._maybe_checkpoint() or self._storage.writer()
        except DiskFullError:
            self._on_disk_full()
            return
        except CorruptDataError as error:
            if self.is_rebuilding:
                raise
            # The image was closed while idle, and cannot be opened again.
            self.repair.on_corrupt(error)
            return
        if self._is_rewriting:
            self._shard.keyspace.rewrite_all()
        is_new_image = self.is_rebuilding or self._is_rewriting or self._source is not None
        self._begin_writing(self._shard.begin_flush(self.writer, is_new_image=is_new_image))

    def _begin_writing(self, point: FlushPoint) -> None:
        self._point = structs.replace(point, stamp=self.new_stamp())
        self.phase = Phase.WRITING
        self.begun.emit()

    def _maybe_checkpoint(self) -> ImageWriter | None:
        """Return a checkpoint-based writer if this shard was split from one with an intact image."""
        source = self._next_source
        self._source = None
        self._next_source = None
        if source is None or not source._shard.flushed or source.repair.needs_rebuild:
            return None
        if any(database.cold_bytes() or database.footprint.paged for database in self._shard.keyspace.parts()):
            return None  # the shard has been flushing all along, and would have to read its values back
        try:
            writer = self._storage.new_image(source._storage)
        except CorruptDataError as error:
            source.repair.on_shared_files_corrupt(error)
            return None
        self._source = source
        self._shard.keyspace.rewrite_all()
        return writer

    def _on_disk_full(self) -> None:
        """Undo the flush, and schedule another attempt."""
        if self.writer is not None:
            self.writer.abort()
        self._shard.undo_flush()
        self.phase = Phase.IDLE
        self.writer = None
        self._point = None
        self._source = None
        self._leave_queue()
        self._wants_rewrite |= self._is_rewriting
        self.failures += 1
        self._failed_round = self._node.disk.reclaim_round
        took_ms = (self._node.clock.monotonic_ns() - self._started_ns) // 1_000_000
        self._retry_ms = self._node.steady_ms + RETRY_MS + self.is_blocked * RETRY_FACTOR * took_ms
        self._wanted = True
        self._state.activate()
        if self.is_blocked:
            self._report_blocked()
        self._after_flush += self._after_next_flush
        self._after_next_flush = []

    def _report_blocked(self) -> None:
        reason = NO_ROOM.format(self._shard.group)
        largest = large_unflushed_keys(self._shard.keyspace.databases, NAMED_KEYS)
        names = "".join(f"; {repr(key[:100])[1:]} in database {number}: {size} bytes" for size, number, key in largest)
        self._node.log_throttle.warning(log, "flush", "%s%s", reason, names)
        waiters = self._after_flush
        self._after_flush = []
        for waiter in waiters:
            if waiter.on_failed is None:
                self._after_flush.append(waiter)
            else:
                waiter.on_failed(reason)

    def _write_slice(self, *, waits_for_users: bool = True) -> None:
        try:
            self._write_records(waits_for_users=waits_for_users)
        except DiskFullError:
            self._on_disk_full()
        except UnreadablePageError as error:
            if self.repair.needs_rebuild:
                self.repair.stop_using_image()  # the rebuild starts again
            self.repair.on_corrupt(error)

    def _write_records(self, *, waits_for_users: bool) -> None:
        flush = self._shard.flush
        assert flush is not None
        if self.writer is None:
            try:
                self.writer = self._deferred.target = self._storage.writer()
            except CorruptDataError as error:
                self.repair.on_corrupt(error)
                return
            self._deferred = DeferredWriter()  # only the flush may keep the writer alive
        monotonic_ns = self._node.clock.monotonic_ns
        settings = self._node.settings
        dirty_keys = self._shard.keyspace.dirty_keys()
        now_ns = monotonic_ns()
        max_keys = self._shard.keyspace.max_dirty_keys(settings.flush_dirty_keys)
        behind = 1 + dirty_keys // max(1, max_keys)
        is_next_near = 2 * dirty_keys >= max_keys or 2 * self._unflushed_bytes() >= settings.flush_log_bytes
        tick_ns = now_ns - self._node.steady_ms * 1_000_000 if is_next_near else 0
        end_ns = now_ns + min(max(SLICE_NS * behind, tick_ns), MAX_SLICE_NS)
        with suppress(ColdReadError):  # the replica has halted, which aborts the flush below
            while not flush.step(SLICE_UNITS):
                if self._awaits_records(flush) or monotonic_ns() >= end_ns:
                    is_on_time = behind == 1 and self._shard.logged_bytes_since_flush < settings.flush_log_bytes
                    self._rests_until_ms = (end_ns + REST_SLICES * SLICE_NS) // 1_000_000 if is_on_time else 0
                    return
        self.completing.emit()
        if self.phase is not Phase.WRITING:
            return
        if (self.is_rebuilding or self._is_rewriting or self._source) and self._image_users and waits_for_users:
            # Do not replace files while a background job is using them.
            return
        self.phase = Phase.FINISHING
        writer = self.writer
        point = self._point
        assert writer is not None
        assert point is not None

        def finish() -> None:
            try:
                writer.finish(point)
            except (CorruptDataError, DiskFullError) as error:
                self._error = error

        self._jobs.add(finish, self._on_finished)

    def _on_finished(self) -> None:
        self.schedule()  # another flush may be pending, and the shard may have quiesced
        self.completing.emit()
        self._leave_queue()
        point = self._point
        assert point is not None
        corruption = self._error
        self._error = None
        if isinstance(corruption, DiskFullError):
            self._on_disk_full()
            return
        if corruption is not None and self.is_rebuilding:
            raise corruption
        if corruption is not None:
            self.phase = Phase.IDLE
            self.repair.on_corrupt(corruption)
            if self._source is not None:
                self._source.repair.on_shared_files_corrupt(corruption)
        if (self.repair.needs_rebuild and not self.is_rebuilding) or self._shard.raft.is_halted:
            # This flush went to the corrupt image, so disregard it.
            self.phase = Phase.IDLE
            self.writer = None
            self._point = None
            return
        if self.is_rebuilding:
            log.warning("this node's image was rebuilt at entry %d", point.applied.index)
            self._on_image_replaced()
        if self._shard.flush is not None:
            self._shard.flush.retire(self._shard.keyspace.lazy_free)
        self._shard.end_flush(point)
        self._compact_log(point.applied.index)
        self.flushes += 1
        self.failures = 0
        self._retry_ms = 0
        self.last_flush_ms = self._node.now_ms
        self.last_duration_ms = (self._node.clock.monotonic_ns() - self._started_ns) // 1_000_000
        log.debug("flushed the image up to index %d in %d ms", point.applied.index, self.last_duration_ms)
        self.phase = Phase.IDLE
        self.writer = None
        self._point = None
        self.finished.emit()
        done = self._after_flush
        self._after_flush = self._after_next_flush
        self._after_next_flush = []
        if self._after_flush:
            self._wanted = True
        if self.is_rebuilding:
            self.rebuilt.emit()
        for waiter in done:
            waiter.on_done()
        self._state.flushed.emit()

    def _compact_log(self, flushed: Index) -> None:
        """Compact the flushed entries that no follower is likely to need."""
        end = self._retention.compaction_index(self._log)
        if self.gap_end <= flushed:
            end = max(end, self.gap_end)
            self.gap_end = Index(0)
        if end > 0:
            self._storage.compact_log(Index(end))
        self._retention.enforce_byte_limit()
