"""When the memtable is written to the image, and in what slices.

Theory. A flush is started when enough keys are dirty or enough log has been written since the last
one, so that both the dirty set and the log that a restart replays stay bounded; or because somebody asked (SAVE,
SHUTDOWN, DEBUG RELOAD). It goes through three phases:

    idle → writing   (a slice a tick: about `SLICE_NS`, more when keys become dirty faster than they are written)
         → finishing (the file is fsynced and ingested, which takes a disk's time: a background job)
         → idle      (the log up to the image's index, less what `log_retention` keeps, is let go)

The image may turn out to be damaged while the node runs: when a flush enters it, when it is copied for another node, or
read (the scrub, a backup). What is in memory is not touched by that, nor is the log. So the node says so, has
another node lead if one can, and its next flush writes all keys to a new image, which is read once before it takes the
place of the damaged one. If that is damaged as well, the disk is of no use: the node stops.

The keys that a move brings make no flush due before that move is over: the log has them, and a start reads them from
there. After a split, the new shard's first flush writes few of them, unless the part is small. It begins with a
checkpoint of the source's image on this node, drops the ranges of other slots, and writes only what differs
(`storage.checkpoint_writer`); that takes the image's place as a new one does. Each replica decides this by itself. If
an image turns out to be damaged, then or later, so may be all that share files with it: they are made anew as well.

A flush holds its image's files open, and takes a slice of each tick. So only `MOST_FLUSHES` shards of a node flush at a
time, and the others wait in a queue.

Invariants: one flush of a shard at a time; the log is compacted only up to an index whose image is durable; a snapshot
takes the image's place only while no other thread works on it.

The file is long because damage, a snapshot or a stop may break a flush off in any phase, and each must know them all.
"""

from __future__ import annotations

import enum
import logging
from collections.abc import Callable, Sequence
from itertools import islice
from typing import NamedTuple, Protocol

from redraft.errors import DamagedDataError
from redraft.ids import Index, NodeId
from redraft.keyspace.flush import RecordWriter
from redraft.keyspace.keyspace import Keyspace
from redraft.node.base.integrity import Integrity, image_name
from redraft.node.base.jobs import Jobs
from redraft.node.base.state import NodeState, ShardState
from redraft.node.replica.leadership import Leadership
from redraft.node.replica.log_retention import LogRetention, ShardLog
from redraft.raft.messages import SnapshotMeta
from redraft.shard.shard import AppliedPoint, FlushPoint

log = logging.getLogger("redraft.flush")

SLICE_NS = 1_000_000
"""The time that a tick gives to a flush."""
LOOK_BYTES = 16 * 1024
"""Dirty keys are counted again only after this many more bytes were logged, since that visits every database."""
SLICE_UNITS = 64
"""Units of work between two looks at the clock."""
MOST_FLUSHES = 4
"""How many shards of a node flush at a time."""


class FlushQueue:
    """The shards of one node that flush or want to, in the order in which they asked."""

    def __init__(self) -> None:
        self._queued: dict[object, Callable[[], None]] = {}

    def join(self, flusher: object, on_turn: Callable[[], None]) -> None:
        """A shard wants to flush; it keeps its place if it has one. `on_turn` is called when its wait is over."""
        self._queued[flusher] = on_turn

    def holds_back(self, flusher: object) -> bool:
        """Whether a shard is in the queue, and must wait."""
        return flusher in self._queued and flusher not in islice(self._queued, MOST_FLUSHES)

    def leave(self, flusher: object) -> None:
        """A shard's flush is over, or no longer needed."""
        self._queued.pop(flusher, None)
        for on_turn in islice(self._queued.values(), MOST_FLUSHES - 1, MOST_FLUSHES):
            on_turn()


class ImageWriter(RecordWriter, Protocol):
    """A flush's file in the making; implemented by the storage floor."""

    def finish(self, point: FlushPoint) -> None:
        """Make all that was written, and `point`, part of the image: durable and atomic. Slow; in any thread."""

    def abort(self) -> None:
        """Forget what was written."""


class ImageDigest(NamedTuple):
    """What an image holds, in a few bytes."""

    point: FlushPoint
    keys: int
    sha256: str
    """Of all keys and records in the order of the keys, with their lengths, and of what is recorded beside them."""


class ShardStorage(Protocol):
    """What a node needs of the disk beside Raft's log; implemented by the storage floor."""

    def load(self) -> tuple[Keyspace, AppliedPoint]:
        """The keyspace in the image, and the point in the log that it reflects. Raises DamagedDataError."""

    def writer(self) -> ImageWriter:
        """Begin to write a flush."""

    def new_image(self, source: ShardStorage | None = None) -> ImageWriter:
        """Begin to write an image of its own, of all keys; when it is finished it takes the place of the image. It
        shares files with the image of `source`, where that has the same records. Raises DamagedDataError."""

    def shared_files(self) -> set[tuple[int, int]]:
        """The device and inode of each of the image's files that has another hard link."""

    def log_bytes(self, after: int, last: int) -> int:
        """The payload bytes of the stored log entries in (`after`, `last`]."""

    def compact_log(self, index: Index) -> None:
        """Let go of the log up to and including `index`."""

    def drop_log(self, first: Index) -> None:
        """Let go of the log from `first` on, since damage has cost some of those entries."""

    def digest(self) -> Callable[[], ImageDigest]:
        """A digest of the image as it is now; what is returned computes it. Slow; in any thread."""

    def install(self, meta: SnapshotMeta) -> tuple[Keyspace, AppliedPoint]:
        """Make the snapshot of `meta`, which was prepared, the image, and begin the log anew after it: durable, and
        whole or not at all, whenever the power fails. Returns its contents."""

    def clear(self) -> None:
        """Delete the image and the log, durably and atomically."""


class Phase(enum.Enum):
    """Where a flush is."""

    IDLE = "idle"
    WRITING = "writing"
    FINISHING = "finishing"


class Flusher:
    """Flushes of one shard."""

    def __init__(
        self,
        node: NodeState[ShardState],
        state: ShardState,
        flush_queue: FlushQueue,
        flushers: Sequence[Flusher],
        jobs: Jobs,
        leadership: Leadership,
        storage: ShardStorage,
        retention: LogRetention,
        integrity: Integrity,
    ) -> None:
        self._node = node
        self._state = state
        self._shard = state.shard
        self._flush_queue = flush_queue
        self._flushers = flushers
        self._jobs = jobs
        self._leadership = leadership
        shard = self._shard
        self._storage = storage
        self.phase = Phase.IDLE
        self.writer: ImageWriter | None = None
        self._point: FlushPoint | None = None
        self._wanted = False
        self._is_queued = False
        """Whether the shard has a place in the node's queue: a flush waits there, or is under way."""
        self._after_flush: list[Callable[[], None]] = []
        self._after_next_flush: list[Callable[[], None]] = []
        self.needed_behind: dict[NodeId, Index] = {}
        """Nodes that are being sent a snapshot of an index, and will need the log after it."""
        self._integrity = integrity
        self._retention = retention
        self._log = ShardLog(shard, self.needed_behind, storage.log_bytes, storage.compact_log, self._flush_early)
        retention.add(self._log)
        self.last_flush_ms = node.now_ms
        self.last_duration_ms = 0
        self._started_ns = 0
        self.flushes: int = 0
        self._seen_logged_bytes = 0
        self._digests = 0
        """Digests that are being computed."""
        self._damage: DamagedDataError | None = None
        """The damage that was found while the flush was being finished."""
        self.makes_anew = False
        """Whether the image is damaged, and the next flush makes a new one."""
        self.gap_end = Index(0)
        """The entry up to which the log must be let go, since damage has left a gap in it (`log_damage`); else 0."""
        self._is_new = False
        """Whether the flush under way makes a new image for a damaged one."""
        self._next_source: Flusher | None = None
        """The shard that this one was split off, if the next flush is to begin with a checkpoint of its image."""
        self._source: Flusher | None = None
        """The same for the flush under way."""

    def on_split_off(self, source: Flusher) -> None:
        """The shard has got all its keys from another shard of this node. If they are so many that a flush is due, that
        begins with the other's image."""
        if self._shard.logged_bytes_since_flush >= self._node.settings.flush_log_bytes:
            self._next_source = source

    def request(self, on_done: Callable[[], None] | None = None) -> None:
        """Flush all that is applied by now; `on_done` is called when it is durable."""
        if on_done is not None:
            (self._after_flush if self.phase is Phase.IDLE else self._after_next_flush).append(on_done)
        self._wanted = True

    def _flush_early(self) -> None:
        self.request()
        self._state.visit()

    def has_stable_image(self) -> bool:
        """Whether this node has an image of the shard that is not about to be replaced."""
        return self._shard.flushed > 0 and not self.makes_anew and not self._shard.raft.installs

    def lasts_s(self) -> int:
        """For how many seconds the flush under way has lasted; -1 where there is none."""
        return -1 if self.phase is Phase.IDLE else (self._node.clock.monotonic_ns() - self._started_ns) // 1_000_000_000

    def digest(self, on_done: Callable[[ImageDigest], None]) -> None:
        """Flush all that is applied by now, and compute a digest of the image."""
        self.request(lambda: self._digest(on_done))

    def _digest(self, on_done: Callable[[ImageDigest], None]) -> None:
        compute = self._storage.digest()
        found: list[ImageDigest | DamagedDataError] = []
        self._digests += 1

        def run() -> None:
            try:
                found.append(compute())
            except DamagedDataError as error:
                # Its text alone: its traceback would keep the image's iterators, and so the image, open.
                found.append(DamagedDataError(str(error)))

        def on_computed() -> None:
            self._state.visit()  # the shard may have begun to rest
            self._digests -= 1
            if isinstance(found[0], DamagedDataError):
                self.on_image_damaged(found[0])
                self.digest(on_done)
            else:
                on_done(found[0])

        self._jobs.add(run, on_computed)

    def on_image_damaged(self, error: DamagedDataError) -> None:
        """Reading or changing the image has found that it is damaged: make a new one of what is in memory."""
        if self.makes_anew:
            return
        # Its text alone: with the error, whoever keeps the record would keep the image's iterators, and so its files.
        log.error(
            "the image of this node is damaged: %s; another node shall lead, and the image is made anew of what is in"
            " memory", str(error),
        )  # fmt: skip
        self._integrity.on_corrupt(image_name(self._shard.group))
        self.makes_anew = True
        self._break_off()
        self._shard.break_off_flush()
        self._wanted = True
        self._leadership.give_up()
        if shared := self._storage.shared_files():
            for other in self._flushers:
                if shared & other._storage.shared_files():
                    other._on_shared_files_damaged(error)

    def cover_gap(self, end: Index) -> None:
        """Flush, and let go of the log up to `end`, which is applied: no start could read it."""
        self.gap_end = end
        self._wanted = True

    def drop_log(self, first: Index) -> None:
        """Let go of the log from `first` on, which is not applied, and which Raft has dropped. Raises StorageError."""
        self._storage.drop_log(first)

    def uses_image(self) -> bool:
        """Whether something in another thread works on the image."""
        return self.phase is Phase.FINISHING or self._digests > 0

    def step(self) -> None:
        """A tick's share of the work."""
        if self._shard.raft.installs and not self.gap_end:
            # The image is about to be replaced: nothing may begin to use it. (That waits for the repair of a log.)
            return
        if self.phase is Phase.IDLE and (self._wanted or self._is_queued or self._due()):
            self._is_queued = True
            self._flush_queue.join(self, self._state.visit)
            if self._may_begin():
                self._begin()
        if self.phase is Phase.WRITING:
            self._write_slice()
        self._shard.keyspace.bury(500)

    def active(self) -> bool:
        """Whether the next tick has work to do even if nobody calls."""
        wanted = (self._wanted or self._is_queued) and self.phase is Phase.IDLE and self._may_begin()
        return wanted or self.phase is Phase.WRITING or bool(self._shard.keyspace.graveyard)

    def _may_begin(self) -> bool:
        """The repair of a log does not wait in the queue: shards ahead of it may be waiting for that repair."""
        return self.gap_end > 0 or not self._flush_queue.holds_back(self)

    def run_to_end(self) -> None:
        """Flush everything now, in this thread (SHUTDOWN). Raises StorageError."""
        self._finish_writing()
        while self._shard.applied.index != self._shard.flushed or self.makes_anew or self.gap_end:
            self._begin()
            self._finish_writing()

    def install(self, meta: SnapshotMeta) -> None:
        """A snapshot takes the place of the image and of the keyspace; a flush of the old one is broken off."""
        assert not self.uses_image()
        self._break_off()
        self._on_image_replaced()
        keyspace, applied = self._storage.install(meta)
        self.gap_end = Index(0)
        self._shard.install(keyspace, applied)

    def clear(self) -> None:
        """This node has no part in the shard any more: all that it has of it goes, from memory and from disk."""
        assert not self.uses_image()
        self._break_off()
        self._on_image_replaced()
        self._storage.clear()
        self.gap_end = Index(0)
        self._shard.clear()

    def _on_image_replaced(self) -> None:
        self.makes_anew = False
        self._integrity.on_replaced(image_name(self._shard.group))
        self._retention.set_unflushed(self._log, 0)

    def _break_off(self) -> None:
        self._next_source = None
        if self.phase is Phase.WRITING:
            assert self.writer is not None
            self.writer.abort()
            self.phase = Phase.IDLE
            self.writer = self._point = None
            self._after_flush += self._after_next_flush  # the next flush holds all that they wait for
            self._after_next_flush = []
            self._wanted = bool(self._after_flush)
        if self.phase is Phase.IDLE:
            self._leave_queue()

    def _leave_queue(self) -> None:
        self._is_queued = False
        self._flush_queue.leave(self)

    def _finish_writing(self) -> None:
        while self._shard.flush is not None and self.phase is Phase.WRITING:
            self._write_slice(spares_digests=False)
        self._jobs.finish()

    def _due(self) -> bool:
        """Whether enough was logged, or enough keys are dirty, to begin a flush."""
        logged = self._shard.logged_bytes_since_flush - self._shard.keyspace.brought_bytes
        settings = self._node.settings
        if logged >= settings.flush_log_bytes:
            return True
        if 0 <= logged - self._seen_logged_bytes < min(LOOK_BYTES, settings.flush_dirty_keys):
            return False
        self._seen_logged_bytes = logged
        self._retention.set_unflushed(self._log, max(0, logged))
        return self._shard.keyspace.dirty_keys() >= settings.flush_dirty_keys

    def _begin(self) -> None:
        self._wanted = False
        self._started_ns = self._node.clock.monotonic_ns()
        self._retention.set_unflushed(self._log, 0)
        self._is_new = self.makes_anew
        if self._is_new:
            self._source, self.writer = None, self._storage.new_image()
        else:
            try:
                self.writer = self._maybe_checkpoint() or self._storage.writer()
            except DamagedDataError as error:
                # The image was closed while idle, and cannot be opened again.
                self.on_image_damaged(error)
                return
        self._point = self._shard.begin_flush(self.writer)
        self.phase = Phase.WRITING

    def _maybe_checkpoint(self) -> ImageWriter | None:
        """The writer of an image that begins as a checkpoint, if the shard was split off one that has a whole image."""
        source, self._source, self._next_source = self._next_source, None, None
        if source is None or not source._shard.flushed or source.makes_anew:
            return None
        try:
            writer = self._storage.new_image(source._storage)
        except DamagedDataError as error:
            source._on_shared_files_damaged(error)
            return None
        self._source = source
        self._shard.keyspace.dirty_all()
        return writer

    def _on_shared_files_damaged(self, error: DamagedDataError) -> None:
        """Another shard has found damage, and shares files with this one."""
        if self._shard.flushed:  # else this node has let go of the shard meanwhile
            self.on_image_damaged(error)
            self._state.visit()

    def _write_slice(self, *, spares_digests: bool = True) -> None:
        flush = self._shard.flush
        assert flush is not None
        monotonic_ns = self._node.clock.monotonic_ns
        behind = 1 + self._shard.keyspace.dirty_keys() // max(1, self._node.settings.flush_dirty_keys)
        end_ns = monotonic_ns() + SLICE_NS * min(behind, 8)
        while not flush.step(SLICE_UNITS):
            if monotonic_ns() >= end_ns:
                return
        if (self._is_new or self._source) and self._digests and spares_digests:
            # Files that another thread reads are not replaced.
            return
        self.phase = Phase.FINISHING
        writer, point = self.writer, self._point
        assert writer is not None
        assert point is not None

        def finish() -> None:
            try:
                writer.finish(point)
            except DamagedDataError as error:
                self._damage = error

        self._jobs.add(finish, self._on_finished)

    def _on_finished(self) -> None:
        self._state.visit()  # another flush may be wanted, and the shard may have begun to rest
        self._leave_queue()
        point = self._point
        assert point is not None
        damage, self._damage = self._damage, None
        if damage is not None and self._is_new:
            raise damage
        if damage is not None:
            self.phase = Phase.IDLE
            self.on_image_damaged(damage)
            if self._source is not None:
                self._source._on_shared_files_damaged(damage)
        if self.makes_anew and not self._is_new:
            # What was finished is in the damaged image, or is not: it counts for nothing.
            self.phase = Phase.IDLE
            self.writer = self._point = None
            return
        if self._is_new:
            log.warning("the image of this node was made anew, as of entry %d", point.applied.index)
            self._on_image_replaced()
        self._shard.end_flush(point)
        self._compact_log(point.applied.index)
        self.flushes += 1
        self.last_flush_ms = self._node.now_ms
        self.last_duration_ms = (self._node.clock.monotonic_ns() - self._started_ns) // 1_000_000
        log.debug("the image is of index %d now, after %d ms", point.applied.index, self.last_duration_ms)
        self.phase = Phase.IDLE
        self.writer = self._point = None
        done = self._after_flush
        self._after_flush = self._after_next_flush
        self._after_next_flush = []
        if self._after_flush:
            self._wanted = True
        for callback in done:
            callback()
        self._state.flushed.emit()

    def _compact_log(self, flushed: Index) -> None:
        """Let go of the log that the image has and no follower is likely to need."""
        end = self._retention.compaction_index(self._log, is_disk_full=self._node.is_disk_full)
        if self.gap_end <= flushed:
            end, self.gap_end = max(end, self.gap_end), Index(0)
        if end > 0:
            self._storage.compact_log(Index(end))
        self._retention.enforce_byte_limit()
