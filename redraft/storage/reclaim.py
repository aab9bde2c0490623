"""Frees the space of an image's overwritten and deleted records, in steps that each need little room.

Normally RocksDB compacts one key range after another. But files that each span all keys, as flushes do, can only be
compacted together, which takes room for all their live records. Without that room they are *pruned*, oldest first: the
records that are still current are ingested again, and the file is removed from the manifest. That takes room for the
live records of one file.

Invariants of pruning: compactions are suspended; no flush is ingested during a step; a file is removed only if no older
file has a record that it hides, so that its tombstones are obsolete. Each step therefore leaves the image's contents
unchanged, as does a crash within one.
"""

from __future__ import annotations

from collections.abc import Callable, Generator, Iterator
from contextlib import AbstractContextManager, nullcontext, suppress
from itertools import pairwise
from typing import cast

from rocksdict import Rdict

from redraft.errors import DiskFullError, StorageError
from redraft.storage.directory import sync_file
from redraft.storage.image import Image
from redraft.storage.manifest_edits import without_tables
from redraft.storage.mirror import Mirror
from redraft.storage.rocks import translated
from redraft.storage.space import tombstones
from redraft.storage.space.compactions import COMPACTION_FILES
from redraft.storage.space.disk import WriteMeter
from redraft.storage.space.tables import BOTTOM_LEVEL, Table, batches, list_tables, total_bytes, upper_bytes

READ_KEYS = 64
UNUSED_KEY = b"\0\0"
WORTHWHILE_DIVISOR = 4
"""Live records are copied only if that may free this fraction of the files that hold them."""

ReclaimSteps = Generator[None]
Exclusive = Callable[[], AbstractContextManager[None]]
"""Keeps readers out of the image."""
Shared = Callable[[], AbstractContextManager[None]]
"""Lets flushes be ingested meanwhile."""


def reclaim(
    image: Image, exclusive: Exclusive, shared: Shared = nullcontext, *, is_thorough: bool = False
) -> ReclaimSteps:
    """Make one pass over an image. Flushes may run between the steps, and within `shared`. A thorough pass also prunes
    files with little garbage. Raises StorageError."""
    if image.has_failed_compaction():
        with exclusive():
            image.restart()
    image.update_compactions()
    if not image.compactions.fits():
        image.compactions.is_suspended = True
        try:
            yield from _prune(image, exclusive, is_thorough=is_thorough)
        finally:
            image.compactions.is_suspended = False
    yield from _compact(image, shared)


def may_have_tombstone_runs(image: Image) -> bool:
    """Whether an image may have gained a long run of tombstones."""
    if image.new_tombstones is None:
        return image.compactions.size_bytes >= tombstones.MIN_IMAGE_BYTES
    return image.new_tombstones >= tombstones.MIN_TOMBSTONES


def remove_tombstone_runs(image: Image, shared: Shared = nullcontext) -> ReclaimSteps:
    """Compact the key ranges that have long runs of tombstones. Flushes may run between the steps, and within `shared`.
    Raises StorageError."""
    image.new_tombstones = 0
    try:
        database, pin = image.hold()
        with pin, shared(), translated(f"searching the image {image.path}"):
            runs = tombstones.find_runs(database, image.path, list_tables(database))
        image.update_compactions()
        for first, last in runs:
            yield
            has_fit = yield from _compact(image, shared, first, last)
            if not has_fit:
                image.new_tombstones = None  # search again once there is room
    except BaseException:  # which includes the caller's stopping early
        image.new_tombstones = None
        raise


def _compact(
    image: Image, shared: Shared, start: bytes | None = None, end: bytes | None = None
) -> Generator[None, None, bool]:
    """Compact the keys from `start` to `end`, a few files in each step. None is unbounded. Returns False if it has
    stopped for lack of room."""
    image.update_compactions()
    bottom = [each for each in image.compactions.tables if each.level == BOTTOM_LEVEL]
    bounds = [batch[-1].last for batch in batches(bottom, COMPACTION_FILES * image.disk.file_bytes)][:-1]
    inner_bounds = [key for key in bounds if (start is None or start < key) and (end is None or key < end)]
    for first, last in pairwise([start, *inner_bounds, end]):
        if not image.compactions.fits():
            return False
        database, pin = image.hold()
        image.compactions.running_bytes, image.disk.has_changed = image.compactions.needed_bytes, True
        with pin, shared():
            database.compact_range(first, last)
        yield
        image.update_compactions()
    return True


def _prune(image: Image, exclusive: Exclusive, *, is_thorough: bool) -> ReclaimSteps:
    with exclusive():
        image.restart()  # which ends a running compaction
    tables = image.compactions.tables
    prunes_all = is_thorough or upper_bytes(tables) * WORTHWHILE_DIVISOR > total_bytes(tables)
    for batch in batches(tables, min(COMPACTION_FILES * image.disk.file_bytes, image.disk.room_bytes() // 2)):
        if image.compactions.fits(times=2) or not (prunes_all or batch[0].level == tables[0].level > 0):
            return
        try:
            is_copied = _copy_live_records(image, batch, must_be_clean=prunes_all)
        except DiskFullError:
            is_copied = prunes_all = False  # newer files must stay, but others of this level may have fewer records
        if is_copied:
            with exclusive():
                image.restart(without=batch)
        yield


def _copy_live_records(image: Image, batch: list[Table], *, must_be_clean: bool) -> bool:
    """Ingest the current records of some files again. Returns False if the files are better kept, which with
    `must_be_clean` implies that they have no obsolete record."""
    database, pin = image.hold()
    with pin, translated(f"pruning the image {image.path}"):
        others = [each for each in list_tables(database) if each not in batch]
        with _view(image, batch, others) as inside, _view(image, others, batch) as outside:
            live = obsolete = 0
            for key, size_bytes, record in _classify(database, inside.db, outside.db):
                if record is None:
                    obsolete += len(key) + size_bytes
                else:
                    live += len(key) + size_bytes
            if not _is_worth_copying(batch, live, obsolete, image.disk.file_bytes) and not (must_be_clean and obsolete):
                return False
            if live:
                found = _classify(database, inside.db, outside.db)
                _ingest(image, ((key, record) for key, _, record in found if record is not None))
        # A write that is no flush keeps `repair` from undoing earlier flushes, whose old records are about to go.
        database.delete(UNUSED_KEY)
        database.flush()
    return True


def _is_worth_copying(batch: list[Table], live_bytes: int, obsolete_bytes: int, file_bytes: int) -> bool:
    """Whether files have much garbage, which may also be hidden among themselves, or are small enough to merge."""
    size_bytes = total_bytes(batch)
    has_garbage = max(obsolete_bytes, size_bytes - live_bytes) * WORTHWHILE_DIVISOR > live_bytes
    return has_garbage or size_bytes * WORTHWHILE_DIVISOR < (len(batch) - 1) * file_bytes


def _view(image: Image, kept: list[Table], removed: list[Table]) -> Mirror:
    """Open a subset of an image's files. This also proves that RocksDB understands the edited manifest."""
    mirror = Mirror(image.path, "image", "pruning", skip_wal=True, manifest=without_tables(image.path, removed))
    if list_tables(mirror.db) != kept:
        mirror.close()
        raise StorageError(f"pruning the image {image.path}: its files have changed")
    return mirror


def _classify(whole: Rdict, inside: Rdict, outside: Rdict) -> Iterator[tuple[bytes, int, bytes | None]]:
    """Yield each key of `inside` with the size of its record, and the current record if `outside` lacks that."""
    iterator = inside.iter()
    iterator.seek_to_first()
    while iterator.valid():
        sizes: dict[bytes, int] = {}
        while iterator.valid() and len(sizes) < READ_KEYS:
            sizes[iterator.key()] = len(iterator.value())
            iterator.next()
        with_them, without_them = (cast("list[bytes | None]", each[[*sizes]]) for each in (whole, outside))
        for (key, size_bytes), current, other in zip(sizes.items(), with_them, without_them, strict=True):
            yield key, size_bytes, None if current == other else current
    iterator.status()


def _ingest(image: Image, records: Iterator[tuple[bytes, bytes]]) -> None:
    names: list[str] = []
    meter = WriteMeter(image.disk, f"pruning the image {image.path}")
    try:
        record = next(records, None)
        while record is not None:
            names.append(f"flush-live-{len(names)}.sst")
            writer = image.new_file(names[-1], compresses=True)
            while record is not None and writer.file_size() < image.disk.file_bytes:
                meter.add(sum(map(len, record)), frees_space=True)
                writer[record[0]] = record[1]
                record = next(records, None)
            sync_file(image.path / names[-1])
            writer.finish()
        image.ingest(names, image.split())
    finally:
        for name in names:
            with suppress(FileNotFoundError):
                (image.path / name).unlink()
