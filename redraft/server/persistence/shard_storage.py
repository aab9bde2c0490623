"""A shard's on-disk storage: its image and its part of the log store.

Flushes, snapshot installations and image rebuilds all change the same directory.
"""

from __future__ import annotations

import shutil
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager, nullcontext, suppress
from functools import partial
from pathlib import Path
from typing import NamedTuple

from msgspec import structs

from redraft.errors import CorruptDataError, DiskFullError, StorageError
from redraft.ids import FIRST_SHARD_GROUP, GroupId, Index
from redraft.keyspace.cache.value_cache import NO_LIMIT
from redraft.keyspace.keyspace import Keyspace, KeyspaceMeta
from redraft.keyspace.spill.indexing import pinned_records
from redraft.keyspace.stored_index import is_complete
from redraft.node.replica.flush.storage import ImageDigest, ImageWriter, ShardStorage
from redraft.raft.messages import NON_MEMBER, ConfState, SnapshotMeta
from redraft.server.persistence.checkpoint import DiskCheckpoint
from redraft.server.persistence.image_state import (
    digest_of,
    meta_of,
    point_of,
    point_of_snapshot,
    validate_records,
    verify_checkpoint,
    verify_records,
    with_verified_pages,
)
from redraft.server.persistence.replacement import (
    UNFINISHED_CHECKPOINT,
    complete_install,
    complete_restore,
    restore_log,
    write_marker,
)
from redraft.server.persistence.shared_lock import SharedLock
from redraft.server.system.gc_control import gc_suspended
from redraft.shard.shard import AppliedPoint, FlushPoint
from redraft.storage import image as images
from redraft.storage.checkpoint_writer import CheckpointWriter
from redraft.storage.derived_files import DiskDerivedFiles
from redraft.storage.directory import DataDirectory, NodeIdentity, make_directory, sync_directory, write_file
from redraft.storage.image import Image
from redraft.storage.image_records import DISCARDED
from redraft.storage.log_store import LogStore
from redraft.storage.loss_journal import append_losses, read_losses
from redraft.storage.markers import (
    CLEAR_MARKER,
    CORRUPT_MARKER,
    NEW_IMAGE,
    NEW_IMAGE_MARKER,
    SNAPSHOT_MARKER,
)
from redraft.storage.open_images import OpenImages
from redraft.storage.reclaim import ReclaimSteps, reclaim, remove_tombstone_runs
from redraft.storage.rocks import is_corruption, translated
from redraft.storage.space.disk import Disk
from redraft.storage.space.garbage import MIN_GARBAGE_BYTES, estimate_stored_bytes

EXPORT_PREFIX, SENDING_PREFIX = "copy-", "sending-"
"""Name prefixes of the checkpoints beside an image: for backups and exports, and for snapshots."""


class DiskShardStorage:
    """One shard's image and log; implements `node.replica.flush.storage.ShardStorage`."""

    def __init__(self, image: Image, store: LogStore, group: GroupId) -> None:
        self.image = image
        self._store = store
        self._group = group
        self.load_error = self.loaded_stamp = ""
        self.index_files = DiskDerivedFiles(image.path.with_name("indexes"), image.disk)
        self.effect_files = DiskDerivedFiles(image.path.with_name("effects"), image.disk)
        self._prepared: _Prepared | None = None
        self._replacing = SharedLock()
        """Shared while the image is read or checkpointed, and exclusive while it is replaced."""
        self._changing = threading.Lock()
        """Held by the worker thread that changes the image's files. Taken before `_replacing`."""
        self._flushes = 0
        self._discarded_epoch = 0
        self._generations: set[int] = set()
        """Database generations that may have records in the image. A flush drops those it no longer references."""

    def read(self, image_key: bytes) -> bytes | None:
        """A record of the image, or None. Raises StorageError."""
        with self._replacing:
            try:
                return self.image.get(image_key)
            except StorageError as error:
                raise _as_corruption(error) from None

    def read_all(self, image_keys: list[bytes]) -> list[bytes | None]:
        """Batch version of `read`, for any thread. Raises StorageError."""
        with self._replacing:
            return self.image.get_all(image_keys)

    def list_keys(self, start: bytes, end: bytes, count: int) -> list[bytes]:
        """The first `count` image keys in [`start`, `end`). Raises StorageError."""
        with self._replacing:
            try:
                return self.image.keys_between(start, end, count)
            except StorageError as error:
                raise _as_corruption(error) from None

    def read_ahead(self, start: bytes, end: bytes) -> bytes:
        """Prepare `list_keys`, in any thread. Raises StorageError."""
        with self._replacing:
            return self.image.read_ahead(start, end)

    def writer(self) -> ImageWriter:
        """Return a writer for the next flush."""
        return _PointWriter(self, self.image.writer())

    def new_image(self, source: ShardStorage | None = None) -> ImageWriter:
        """Start a replacement image, either empty or from a checkpoint of `source`.

        Raises StorageError, or CorruptDataError if the source image is corrupt.
        """
        directory = self._remove_new_image()
        if not isinstance(source, DiskShardStorage) or not self._may_link(source):
            image = Image(directory, disk=self.image.disk)
            return _NewImageWriter(self, image, image.writer())
        source.copy_to(directory)
        image = Image(directory, disk=self.image.disk)
        return _NewImageWriter(self, image, CheckpointWriter(image))

    def _may_link(self, other: DiskShardStorage) -> bool:
        """Whether `other` is on the same file system. If not, a checkpoint would copy the whole image in one call.
        There must also be room to compact the checkpoint."""
        if self.image.disk.room_bytes() < 2 * other.image.size_bytes():
            return False
        self.image.ensure_directory()
        with translated(f"inspecting the image {other.image.path}"):
            return other.image.path.stat().st_dev == self.image.path.parent.stat().st_dev

    def _remove_new_image(self) -> Path:
        """Delete any unfinished replacement image and return its path."""
        directory = self.image.path.with_name(NEW_IMAGE)
        for each in (directory, directory.with_name(UNFINISHED_CHECKPOINT)):
            shutil.rmtree(each, ignore_errors=True)
        return directory

    def shared_files(self) -> set[tuple[int, int]]:
        """The device and inode of each of the image's files that has another hard link."""
        found = set()
        for path in self.image.path.glob("*.sst"):
            with suppress(OSError):  # a compaction has just removed it
                status = path.stat()
                if status.st_nlink > 1:
                    found.add((status.st_dev, status.st_ino))
        return found

    def watch_image(self) -> Callable[[], bool]:
        """Return a predicate that is true only while the current image has not been replaced."""
        epoch = self.image.epoch
        return lambda: not self._replacing.has_writer and self.image.epoch == epoch

    def log_bytes(self, after: int, last: int) -> int:
        """The payload bytes of the stored log entries in (`after`, `last`]."""
        return self._store.group(self._group).sizes.between(after, last)

    def compact_log(self, index: Index) -> None:
        """Compact the log up to and including `index`."""
        self._store.compact(self._group, index, self._store.group(self._group).start.conf)

    def drop_log(self, first: Index) -> None:
        """Truncate the log from `first` on, because some of those entries are corrupt."""
        self._store.drop_entries(self._group, first)

    def digest(self) -> Callable[[], ImageDigest]:
        """Return a function that hashes the image's current contents, callable from any thread. Raises StorageError."""
        while True:
            meta, (records, read_page) = self.image.meta(), self.image.items_and_pages()
            assert meta is not None
            if self.image.meta() == meta:  # no flush was ingested in between
                return partial(digest_of, point_of(self.image.path, meta), records, read_page)
            next(records, None)  # dropping a started iterator unpins the image

    # Disk space.

    @property
    def changes(self) -> int:
        """Increases whenever the image's contents change."""
        return self._flushes + self.image.epoch

    def _checkpoints(self) -> list[Path]:
        return [path for name in (EXPORT_PREFIX, SENDING_PREFIX) for path in self.image.path.parent.glob(f"{name}*")]

    def has_checkpoints(self) -> bool:
        """Whether a transfer keeps the image's files, so that rewriting them would only take more space."""
        return bool(self._checkpoints())

    def remove_leftovers(self) -> None:
        """At startup, delete the temporary files of the last run, which may fill the disk. Raises StorageError."""
        with translated(f"cleaning the image {self.image.path}"):
            self.image.remove_new_files()
        self._remove_new_image()
        for path in self._checkpoints():
            shutil.rmtree(path, ignore_errors=True)

    def update_compactions(self) -> None:
        """Adapt the compactions to the free space, unless another thread does. Raises StorageError."""
        if self._changing.acquire(blocking=False):
            try:
                with self._replacing:
                    self.image.update_compactions()
            finally:
                self._changing.release()

    def stored_bytes(self, live_bytes: int) -> int:
        """Estimate the uncompressed size of all records, including obsolete ones; 0 for a small image. Slow; may run in
        any thread. Raises StorageError."""
        if self.image.size_bytes() < MIN_GARBAGE_BYTES:
            return 0
        with self._changing, self._replacing, translated(f"inspecting the image {self.image.path}"):
            database, pin = self.image.hold()
            with pin:
                return estimate_stored_bytes(database, live_bytes)

    def reclaim(self, *, is_thorough: bool = False, admits_flushes: bool = False) -> ReclaimSteps:
        """Free the space of obsolete records. Each step is slow, may run in any thread, and counts as a use of the
        image (`Flusher.using_image`). If it `admits_flushes`, they need not wait for its compactions, and no step may
        begin while one is finishing, since that may replace the image. Raises StorageError."""
        shared = self._admitting_flushes if admits_flushes else nullcontext
        return self._guarded(reclaim(self.image, self._replacing.exclusive, shared, is_thorough=is_thorough))

    def remove_tombstone_runs(self) -> ReclaimSteps:
        """Compact long runs of tombstones, in steps like those of a `reclaim` that admits flushes."""
        return self._guarded(remove_tombstone_runs(self.image, self._admitting_flushes))

    def _guarded(self, steps: ReclaimSteps) -> ReclaimSteps:
        """Run each step under the lock for changes, and stop once another image has replaced this one."""
        epoch = self.image.epoch
        with closing(steps):
            while True:
                with self._changing:
                    if self.image.epoch != epoch or next(steps, True):
                        return
                yield

    @contextmanager
    def _admitting_flushes(self) -> Iterator[None]:
        self._changing.release()
        try:
            yield
        finally:
            self._changing.acquire()

    @property
    def is_discarded(self) -> bool:
        """Whether the image has only its position left."""
        return self._discarded_epoch == self.image.epoch

    def discard_image(self) -> None:
        """Delete the image's records and pages. Until a snapshot replaces it, it counts as corrupt. Slow; may run in
        any thread. Raises StorageError."""
        with self._changing:
            self._clear_errors()
            meta = self.image.meta()
            assert meta is not None
            with translated(f"discarding the image {self.image.path}"):
                write_file(self.image.path / CORRUPT_MARKER, b"")
            writer = self.image.writer()
            try:
                writer.put(*DISCARDED)
                writer.finish(meta)
            finally:
                writer.abort()
            self.image.drop_contents()
            self._flushes += 1
            self._discarded_epoch = self.image.epoch

    def _clear_errors(self) -> None:
        if self.image.needs_restart:
            with self._replacing.exclusive():
                self.image.restart()

    # Snapshots.

    @property
    def incoming(self) -> Path:
        """The staging directory for an incoming snapshot."""
        return self.image.path.parent / "incoming"

    def set_incoming_aside(self) -> Path | None:
        """Move leftover snapshot files aside for deletion in any thread. Return their path, or None if there are
        none."""
        aside = self.incoming.with_name("aside")
        if not aside.exists():
            if not self.incoming.exists():
                return None
            self.incoming.rename(aside)
        return aside

    def discard_prepared(self) -> None:
        """Discard the prepared snapshot, so that its files may be changed."""
        self._prepared = None

    def checkpoint(self, directory: Path) -> SnapshotMeta:
        """Create and verify a hard-link checkpoint in `directory`, and return its metadata. Thread-safe.

        Raises StorageError, or CorruptDataError if the image is corrupt.
        """
        taken = self.copy_to(directory)
        verify_checkpoint(directory, taken)
        return taken

    def link(self, name: str) -> DiskCheckpoint:
        """Like `copy_to`, beside the image."""
        directory = self.image.path.with_name(EXPORT_PREFIX + name)
        try:
            return DiskCheckpoint(directory, self.copy_to(directory))
        except StorageError:
            shutil.rmtree(directory, ignore_errors=True)
            raise

    def copy_to(self, directory: Path) -> SnapshotMeta:
        """Like `checkpoint`, without verification."""
        with self._replacing:
            while True:
                meta = self.image.meta()
                if meta is None:
                    raise StorageError(f"the image {self.image.path} is empty")
                shutil.rmtree(directory, ignore_errors=True)
                self.image.checkpoint(directory)
                if self.image.meta() == meta:
                    applied = point_of(self.image.path, meta).applied
                    return SnapshotMeta(applied.index, applied.term, applied.conf)

    def prepare(self, meta: SnapshotMeta, *, cache_bytes: int = NO_LIMIT) -> None:
        """Validate and load a fully received, durable snapshot. Slow; may run in any thread. Raises StorageError."""
        with translated(f"receiving a snapshot in {self.incoming}"):
            sync_directory(self.incoming)
        image = Image(self.incoming)
        try:
            point = point_of_snapshot(image, meta)
            generations = {*point.keyspace.image_generations(), *image.generations()}
            if is_complete(point.keyspace.key_index):
                validate_records(image, point)
            records = with_verified_pages(point, _records_to_load(image, point.keyspace), image.get)
            with gc_suspended():
                keyspace = Keyspace.load(point.keyspace, records, cache_bytes=cache_bytes, validates=True)
        finally:
            image.close()
        self._prepared = _Prepared(keyspace, point, generations)

    def install(self, meta: SnapshotMeta) -> tuple[Keyspace, AppliedPoint]:
        """Install the prepared snapshot as the image and reset the log to follow it. Raises StorageError.

        Once the marker is durable, startup completes an interrupted installation.
        """
        prepared = self._prepared
        assert prepared is not None
        assert prepared.point.applied.index == meta.index
        self._prepared = None
        with self._replacing.exclusive():
            self.image.close()
            path = self.image.path
            write_marker(path, SNAPSHOT_MARKER, meta)
            complete_install(path, self._store, self._group, is_whole=True)
            self.image.reopen()
            self.image.open_for_writing()
        self._generations = prepared.generations
        return prepared.keyspace, prepared.point.applied

    def replace_image(self) -> tuple[Keyspace, AppliedPoint]:
        """Install the prepared snapshot as the image, and keep the log. Raises StorageError."""
        prepared, self._prepared = self._prepared, None
        assert prepared is not None
        self._store.sync()
        with translated(f"replacing the image {self.image.path}"):
            self.incoming.rename(self._remove_new_image())
            sync_directory(self.image.path.parent)
        applied = prepared.point.applied
        self._swap_in(SnapshotMeta(applied.index, applied.term, applied.conf), prepared.point)
        self._generations = prepared.generations
        return prepared.keyspace, applied

    def mark_corrupt(self) -> None:
        """Let a restart wait for a snapshot instead of refusing the current image, if the disk allows it."""
        with suppress(OSError, StorageError):
            write_file(self.image.path / CORRUPT_MARKER, b"")

    def record_losses(self, records: dict[bytes, bytes]) -> None:
        """Add to the image's loss journal. Raises StorageError."""
        with self._replacing:
            append_losses(self.image.path, records)

    def preserve_image(self) -> str:
        """Hard-link the image's files into a new directory, and return its path. Raises StorageError."""
        path = self.image.path
        kept = path.with_name(f"{path.name}.damaged-{time.time_ns()}")
        with self._replacing, translated(f"preserving the image {path}"):
            make_directory(kept)
            for file in path.glob("*"):
                with suppress(FileNotFoundError):  # a compaction has just removed it
                    (kept / file.name).hardlink_to(file)
            sync_directory(kept)
        return str(kept)

    def load_at_startup(self, progress: Callable[[int], None], *, cache_bytes: int) -> tuple[Keyspace, AppliedPoint]:
        """Like `load`, but an unreadable image that other replicas can replace yields no keys and sets `load_error`.
        An image that was found corrupt is read in full."""
        if read_losses(self.image.path):
            raise CorruptDataError(f"the image {self.image.path} has lost values, and its rebuild was interrupted")
        try:
            loaded = self.load(progress, cache_bytes=cache_bytes)
            if loaded[0].has_spilled_keys() and (self.image.path / CORRUPT_MARKER).exists():
                verify_records(self.image)
            return loaded
        except CorruptDataError as error:
            meta, log = self.image.meta(), self._store.group(self._group)
            if meta is None:
                raise
            point = point_of(self.image.path, meta)
            # A block can hold both records and pages, so at this format any corruption is repaired from a replica.
            has_copies = point.keyspace.has_pages and len(point.applied.conf.voters) > 1
            if not (has_copies or (self.image.path / CORRUPT_MARKER).exists()):
                raise
            if not log.start.index <= point.applied.index <= log.last_index():
                raise
            self.load_error = str(error)
        self.image.close()  # the failed scan has left it pinned
        self.image.reopen()
        return Keyspace.load(point.keyspace.without_key_index(), ()), point.applied

    def clear(self) -> None:
        """Delete the image and the log. Raises StorageError.

        Once the marker is durable, startup completes an interrupted deletion.
        """
        self.discard_prepared()
        with self._replacing.exclusive():
            self.image.close()
            write_marker(self.image.path, CLEAR_MARKER, SnapshotMeta(conf=NON_MEMBER))
            complete_install(self.image.path, self._store, self._group)
            self.image.reopen()
            self.image.open_for_writing()
        self._generations = set()

    def load(
        self, progress: Callable[[int], None] | None = None, *, cache_bytes: int = NO_LIMIT
    ) -> tuple[Keyspace, AppliedPoint]:
        """Load the keyspace and its applied position. Read-only: the next flush cleans up. Raises CorruptDataError."""
        meta = self.image.meta()
        log = self._store.group(self._group)
        log.cache_terms_after(Index(0))
        if meta is None:
            if log.start.index:
                raise CorruptDataError(
                    f"the log of shard {self._group} begins after entry {log.start.index}, but its image is empty"
                )
            return Keyspace(), AppliedPoint()
        point = point_of(self.image.path, meta)
        if point.applied.index < log.start.index:
            raise CorruptDataError(
                f"the image of shard {self._group} ends at entry {point.applied.index},"
                f" but its log begins after entry {log.start.index}"
            )
        if point.applied.index > log.last_index():
            raise CorruptDataError(
                f"the image of shard {self._group} is at entry {point.applied.index}, but its log ends at entry "
                f"{log.last_index()}: log files are missing"
            )
        records = _records_to_load(self.image, point.keyspace)
        keyspace = Keyspace.load(point.keyspace, records, progress, cache_bytes=cache_bytes)
        self._generations = {*point.keyspace.image_generations(), *self.image.generations()}
        self.loaded_stamp = point.stamp
        # Ignore the position of an image written as a non-member: the start of the log has the membership.
        return keyspace, AppliedPoint() if point.applied.conf.is_unknown else point.applied

    def finish(self, writer: images.ImageWriter, point: FlushPoint) -> None:
        """Make a flush durable and drop the generations it no longer references. May run in any thread.

        The log is synced first, which only `appendfsync always` has already done. Otherwise a crash could leave the
        image ahead of the log.
        """
        self._store.sync()
        generations = point.keyspace.image_generations()
        with self._changing:
            self._clear_errors()
            self._generations |= generations
            writer.finish(meta_of(point))
            self._remove_new_image()
            with suppress(DiskFullError):  # the flush is durable, and the next one tries again
                has_rows = point.keyspace.key_index is not None
                self.image.drop_generations(sorted(self._generations - generations), has_rows=has_rows)
                self._generations = generations
            self._flushes += 1

    def finish_new(self, new: Image, writer: images.ImageWriter, point: FlushPoint) -> None:
        """Make a replacement image durable, verify it and swap it in. May run in any thread.

        Once the marker is durable, startup completes an interrupted swap.
        """
        self._store.sync()
        try:
            writer.finish(meta_of(point))
        finally:
            writer.abort()
            new.close_if_unused()
        applied = point.applied
        meta = SnapshotMeta(applied.index, applied.term, applied.conf)
        verify_checkpoint(new.path, meta)
        try:
            with self._changing:
                self._swap_in(meta, point)
        except DiskFullError as error:
            raise StorageError(str(error)) from error  # only a restart can complete the swap

    def _swap_in(self, meta: SnapshotMeta, point: FlushPoint) -> None:
        """Replace the image with the verified one in `NEW_IMAGE`."""
        with self._replacing.exclusive():
            self.image.close()
            write_marker(self.image.path, NEW_IMAGE_MARKER, meta)
            complete_install(self.image.path, self._store, self._group, is_whole=True)
            self.image.reopen()
            self.image.open_for_writing()
        self._generations = point.keyspace.image_generations()


def _as_corruption(error: StorageError) -> StorageError:
    """A failed read's error, as a CorruptDataError if the data is lost."""
    return CorruptDataError(str(error)) if is_corruption(error) else error


def _records_to_load(image: Image, keyspace: KeyspaceMeta) -> Iterator[tuple[bytes, bytes]]:
    """The records without which a node cannot serve an image."""
    if keyspace.key_index is None or not is_complete(keyspace.key_index):
        return image.items()
    return pinned_records(keyspace.key_index, image.get, image.keys_between)


def shard_groups(identity: NodeIdentity) -> list[GroupId]:
    """Return the group ids of a directory's shards."""
    return [GroupId(FIRST_SHARD_GROUP + place) for place in range(identity.shards)]


def open_shard(
    directory: DataDirectory,
    store: LogStore,
    group: GroupId,
    opened: OpenImages | None = None,
    disk: Disk | None = None,
) -> DiskShardStorage:
    """Open a shard's storage, first completing any interrupted installation. Raises StorageError.

    `opened` tracks the node's open images.
    """
    path = directory.image_path(group)
    if not store.is_rebuilding:
        complete_restore(path, store, group)
    complete_install(path, store, group)
    return DiskShardStorage(Image(path, opened, disk), store, group)


def new_shard(
    directory: DataDirectory,
    store: LogStore,
    group: GroupId,
    conf: ConfState,
    opened: OpenImages,
    disk: Disk | None = None,
) -> DiskShardStorage:
    """Create storage for a new shard with initial membership `conf`. Safe to repeat after a crash.

    Raises StorageError.
    """
    restore_log(directory.image_path(group), store, group, SnapshotMeta(conf=conf))
    identity = directory.identity
    first_shards = identity.first_shards or identity.shards
    directory.set_identity(structs.replace(identity, shards=identity.shards + 1, first_shards=first_shards))
    storage = open_shard(directory, store, group, opened, disk)
    storage.image.open_for_writing()
    return storage


class _Prepared(NamedTuple):
    """A snapshot loaded into memory. It keeps no files open, since installation may come much later."""

    keyspace: Keyspace
    point: FlushPoint
    generations: set[int]
    """Includes those that the sender had not dropped yet."""


class _NewImageWriter:
    """Writes a replacement for the shard's image."""

    def __init__(self, storage: DiskShardStorage, image: Image, writer: images.ImageWriter) -> None:
        self._storage = storage
        self._image = image
        self._writer = writer
        self.put = writer.put
        self.put_all = writer.put_all
        self.put_pieces = writer.put_pieces
        self.delete = writer.delete

    def finish(self, point: FlushPoint) -> None:
        """Make the new image durable, and replace the old one with it."""
        self._storage.finish_new(self._image, self._writer, point)

    def abort(self) -> None:
        """Discard the unfinished image."""
        self._writer.abort()
        self._image.close_if_unused()
        shutil.rmtree(self._image.path, ignore_errors=True)


class _PointWriter:
    """An image writer that records a FlushPoint."""

    def __init__(self, storage: DiskShardStorage, writer: images.ImageWriter) -> None:
        self._storage = storage
        self._writer = writer
        self.put = writer.put
        self.put_all = writer.put_all
        self.put_pieces = writer.put_pieces
        self.delete = writer.delete
        self.abort = writer.abort

    def finish(self, point: FlushPoint) -> None:
        """Make the flush durable."""
        self._storage.finish(self._writer, point)
