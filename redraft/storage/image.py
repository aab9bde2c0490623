"""A shard's image: a RocksDB directory holding the keyspace exactly as of one log index.

Data enters only by ingestion. A flush writes its records and the meta record to an SST file, which is ingested
atomically. No write-ahead log is needed, and the image is always at either the old or the new index. The record format
is in `image_records`.

RocksDB calls hold the GIL, so finishing and ingesting a file stalls the node from any thread. To keep that short, the
file is uncompressed and is first synced by a call that releases the GIL; background compactions compress it later. A 17
MB record (a set with a million members) would stall for 45 ms, so records over `PART_BYTES` are split into parts,
written to a second file that is ingested with the first.

Opening RocksDB for writing compacts files and deletes those missing from its manifest, so an image is read through a
mirror until the first write (see `log_store`). Users pin the database (`_Pin`), because idle images get closed
(`open_images`).

Measured: 0.7 µs to add a 100-byte record, 2–3 ms to ingest a file, 0.9 µs to read a record.

Thread safety: one thread uses a writer at a time. `finish` may run in a different thread from the writes.
"""

from __future__ import annotations

from collections.abc import Callable, Generator, Iterable, Iterator, Sequence
from contextlib import AbstractContextManager, suppress
from pathlib import Path
from typing import cast

import msgspec
from rocksdict import (
    BlockBasedOptions,
    Checkpoint,
    DBCompressionType,
    IngestExternalFileOptions,
    Options,
    Rdict,
    ReadOptions,
    SstFileWriter,
)

from redraft.errors import CorruptDataError, DiskFullError, StorageError
from redraft.storage.directory import make_directory, sync_directory, sync_file, write_file
from redraft.storage.image_records import (
    DISCARDED,
    FIRST_PART,
    META_KEY,
    PART_BYTES,
    ROWS_PREFIX,
    SPLIT,
    SPLIT_MARK,
    SPLIT_TAG,
    ImageMeta,
    after_records,
    assemble_record,
    decode_meta,
    find,
    part_key,
    records,
)
from redraft.storage.manifest_edits import manifest_path, without_tables
from redraft.storage.mirror import Mirror
from redraft.storage.open_images import OpenImages
from redraft.storage.read_ahead import read_ahead
from redraft.storage.rocks import base_options, close_database, open_database, translated
from redraft.storage.sizes import bytes_of_files
from redraft.storage.space.compactions import COMPACTION_FILES, Compactions
from redraft.storage.space.disk import Disk, WriteMeter
from redraft.storage.space.tables import Table, list_tables

RESTART_BYTES = 512 << 10
"""Opening a database writes a manifest, an info log and options."""
BLOOM_BITS = 10
"""Filter bits per key. Every flush spans the key range, so a point read would otherwise read a block of each."""
VERIFIED_ROWS = 16
"""So many rows are verified in one step. A key has up to three, and only their checksums matter."""
NEW_FILE, NEW_PARTS_FILE, NEW_META_FILE = "flush.sst", "flush-parts.sst", "flush-meta.sst"
"""A flush's SST files, for records, for parts of split records, and for the spacer (`ImageWriter`)."""
NEW_FILES = "flush*.sst"
"""Matches the files that are yet to be ingested. Any found at startup never were."""


class _PinCount:
    """Counts the users of an image since it was last opened."""

    __slots__ = ("count", "has_writer")

    def __init__(self) -> None:
        self.count = 0
        self.has_writer = False
        """Whether one of them is a flush, which needs the directory but not the database handle."""


class _Pin:
    """Keeps an image open until `end` or the end of a `with` block. It does not pin a replacement image."""

    __slots__ = ("_opened", "_users")

    def __init__(self, opened: OpenImages, users: _PinCount) -> None:
        self._opened, self._users = opened, users
        users.count += 1

    def end(self) -> None:
        """Unpin the image."""
        with self._opened.lock:
            self._users.count -= 1
            self._opened.close_surplus()

    def __enter__(self) -> None:
        pass

    def __exit__(self, kind: type[BaseException] | None, error: BaseException | None, traceback: object) -> None:
        self.end()


class Image:
    """One shard's image."""

    _db: Rdict
    """The database handle: the mirror's until opened for writing. Unset for a new image and closed while idle."""

    def __init__(self, path: Path, opened: OpenImages | None = None, disk: Disk | None = None) -> None:
        """Open the image at `path` read-only; it need not exist yet. `opened` tracks the node's open images. Raises
        StorageError, CorruptDataError."""
        self.path = path
        self._opened = OpenImages() if opened is None else opened
        self.disk = disk or Disk(path.parent)
        self.compactions = Compactions(path, self.disk)
        self.epoch = 0
        """Increases whenever other files have replaced those at `path`."""
        self.reopen()

    def reopen(self) -> None:
        """Load the image currently at `path`, read-only. Raises StorageError, CorruptDataError."""
        self.epoch += 1
        self._mirror: Mirror | None = None
        self._is_writable = False
        self.needs_restart = False
        """Whether a write has run out of space, after which RocksDB may refuse all others."""
        self.new_tombstones: int | None = None
        """The tombstones ingested since the last search for runs of them; None before the first search."""
        self._users = _PinCount()
        self._split: dict[bytes, int] = {}
        self._exists = self._has_database()
        self._is_untouched = self._exists
        """Whether the image has only been read so far, and so is accessed through a mirror."""
        try:
            meta = self.meta()
        except BaseException:
            self.close()
            raise
        self._split = {} if meta is None else dict(meta.split)

    def _has_database(self) -> bool:
        """Whether there is a database. Raises StorageError, CorruptDataError."""
        path = self.path
        with translated(f"opening the image {path}"):
            has_database = (path / "CURRENT").exists()
            if not has_database and any(not file.match(NEW_FILES) for file in path.glob("*.sst")):
                raise CorruptDataError(f"opening the image {path}: it has data files but no CURRENT file")
        return has_database

    def open_for_writing(self) -> None:
        """Open the image for flushes, and create it if there is none. The first flush does this too. Raises
        StorageError, CorruptDataError."""
        with self._opened.lock:
            if not self._is_writable:
                self._open()
            self._opened.on_use(self)

    def ensure_directory(self) -> None:
        """Durably create the image's directory if needed. Later uses open it for writing. Raises StorageError."""
        self._is_untouched = False
        with translated(f"creating the directory {self.path}"):
            make_directory(self.path)

    def _open(self) -> None:
        path = self.path
        self.ensure_directory()
        with translated(f"opening the image {path}"):
            if not self._users.has_writer:
                self.remove_new_files()
            options = self._options()
            options.set_max_open_files(self._opened.files_per_image())
            options.set_write_buffer_size(64 << 10)  # for range tombstones only; its WAL file is preallocated
            self.compactions.configure(options, self.size_bytes())
            self._db = _uncached(open_database(path, options))
        self._is_writable = self._exists = True
        self._close_mirror()

    def _options(self) -> Options:
        options, table = base_options(), BlockBasedOptions()
        table.set_block_cache(self._opened.cache)
        table.set_bloom_filter(BLOOM_BITS, False)
        options.set_block_based_table_factory(table)
        return options

    def remove_new_files(self) -> None:
        """Delete the files that were not ingested. Raises OSError."""
        for file in self.path.glob(NEW_FILES):
            file.unlink(missing_ok=True)

    def restart(self, without: Sequence[Table] = ()) -> None:
        """Close and open the database, which clears its errors, and durably remove some files in between. Raises
        StorageError, or DiskFullError if that must wait."""
        action = f"reopening the image {self.path}"
        with self._opened.lock:
            if self._users.count > self._users.has_writer:
                raise DiskFullError(f"{action} to free space: it is being read")
            if self.disk.room_bytes() + self.disk.margin_bytes + self.disk.floor_bytes < RESTART_BYTES:
                raise DiskFullError(f"{action}: the disk is full")
            self._close_files()
            self._is_writable, self.needs_restart = False, True
            if without:
                with translated(action):
                    write_file(manifest_path(self.path), without_tables(self.path, without))
            self.open_for_writing()
        meta = self.meta()  # a failed ingestion may have taken effect
        self._split, self.needs_restart = {} if meta is None else dict(meta.split), False
        self.update_compactions()

    def update_compactions(self, incoming_bytes: int = 0) -> None:
        """Adapt the compactions of an open image to the free space. This is not a use. Raises StorageError."""
        with self._opened.lock:
            if not self._is_writable:
                self.compactions.is_active = False  # the reclaimer sets it before each step, even of a closed image
                return
            pin = _Pin(self._opened, self._users)
        with pin, translated(f"configuring the image {self.path}"):
            self.compactions.update(self._db, incoming_bytes=incoming_bytes)

    def has_failed_compaction(self) -> bool:
        """Whether RocksDB may have stopped compacting for lack of space. Raises StorageError if it has stopped for
        another reason."""
        database, pin = self.hold()
        with pin:
            if has_errors := bool(database.property_int_value("rocksdb.background-errors")):
                with suppress(DiskFullError), translated(f"compacting the image {self.path}"):
                    database.flush()  # which reports the error
        return has_errors or self.needs_restart

    def close_if_unused(self) -> bool:
        """Close the files until the next use, unless the image is pinned. Return whether they are closed."""
        with self._opened.lock:
            if self._users.count:
                return False
            self._close_files()
            self._is_writable = False
            return True

    def _pin(self) -> _Pin:
        """Open and pin the database, through a mirror if it has only been read. Raises StorageError,
        CorruptDataError."""
        with self._opened.lock:
            if self._mirror is None and self._is_untouched:
                self._mirror = Mirror(self.path, "image", "opening")
                self._db = _uncached(self._mirror.db)
            if self._mirror is None:
                self.open_for_writing()
            else:
                self._opened.on_use(self)
            return _Pin(self._opened, self._users)

    def _close_mirror(self) -> None:
        if self._mirror is not None:
            self._mirror.close()
            self._mirror = None

    def _read(self) -> AbstractContextManager[None]:
        """Return a context manager that translates RocksDB read errors."""
        return translated(f"reading the image {self.path}") if self._mirror is None else self._mirror.translate_errors()

    def meta(self) -> ImageMeta | None:
        """Return the meta record, or None before the first flush. Raises CorruptDataError."""
        if not self._exists:
            return None
        with self._pin(), self._read():
            record = self._db.get(META_KEY)
        return None if record is None else decode_meta(self.path, record)

    def get(self, key: bytes) -> bytes | None:
        """Return a record, or None. Raises StorageError, CorruptDataError."""
        if not self._exists:
            return None
        with self._pin(), self._read():
            record: bytes | None = self._db.get(key)
            return assemble_record(self._db.iter(), key, record) if record and record[:1] == SPLIT_MARK else record

    def get_all(self, keys: list[bytes]) -> list[bytes | None]:
        """Batch version of `get`. Unlike that, it releases the GIL while it reads."""
        if not self._exists:
            return [None] * len(keys)
        with self._pin(), self._read():
            found = cast("list[bytes | None]", self._db.get(keys))  # type: ignore[arg-type]
            for position, record in enumerate(found):
                if record and record[0] == SPLIT_TAG:
                    found[position] = self._get_split(keys[position], record)
            return found

    def _get_split(self, key: bytes, record: bytes | None) -> bytes | None:
        """Read a split record. Its part count is read again with the parts, since a flush may have changed it."""
        while record and record[0] == SPLIT_TAG:
            if len(record) != SPLIT.size or SPLIT.unpack(record)[1] > self._split.get(key, 0):
                return self.get(key)  # corrupt, or just being ingested
            keys = [key, *(part_key(key, number) for number in range(SPLIT.unpack(record)[1]))]
            current, *parts = cast("list[bytes]", self._db.get(keys))  # type: ignore[arg-type]
            if current == record:
                return b"".join(parts) if all(parts) else self.get(key)
            record = current
        return record

    def keys_between(self, start: bytes, end: bytes, count: int) -> list[bytes]:
        """The first `count` keys in [`start`, `end`). Raises StorageError, CorruptDataError."""
        if not self._exists:
            return []
        options = ReadOptions()
        options.set_iterate_upper_bound(end)
        keys: list[bytes] = []
        with self._pin(), self._read():
            iterator = self._db.iter(options)
            try:
                iterator.seek(start)
                while iterator.valid():
                    keys.append(iterator.key())
                    if len(keys) == count:
                        break
                    iterator.next()
                iterator.status()
            finally:
                del iterator  # a traceback would keep it, and with it the files, open
        return keys

    def read_ahead(self, start: bytes, end: bytes) -> bytes:
        """Prepare `keys_between` as `storage.read_ahead` does, in any thread. Raises StorageError."""
        if not self._exists:
            return end
        with self._pin(), self._read():
            tables = list_tables(self._db)
        return read_ahead(self.path, tables, start, end)

    def generations(self) -> list[int]:
        """The generations that have records. Raises StorageError, CorruptDataError."""
        found: list[int] = []
        while keys := self.keys_between((found[-1] + 1 if found else 0).to_bytes(4), FIRST_PART, 1):
            found.append(int.from_bytes(keys[0][:4]))
        return found

    def items(self) -> Iterator[tuple[bytes, bytes]]:
        """Iterate over a snapshot of all records in key order, verifying checksums. Any thread may consume the
        iterator. Raises CorruptDataError."""
        if not self._exists:
            return iter(())
        pin = self._pin()
        with self._read():
            return self._translated(records(self._db, _scan_options), pin)

    def items_and_pages(self) -> tuple[Iterator[tuple[bytes, bytes]], Callable[[bytes], bytes | None]]:
        """Return `items`, and a function that reads the pages of the same snapshot until they end. No flush may be
        ingested during the call."""
        items = self.items()
        with self._read():
            pages = [self._db.iter(_scan_options())] if self._exists else []

        def read_page(key: bytes) -> bytes | None:
            with self._read():
                return find(pages[0], key)

        def read_items() -> Iterator[tuple[bytes, bytes]]:
            try:
                yield from items
            finally:
                pages.clear()

        return read_items(), read_page

    def verify(self) -> Generator[tuple[bytes, bytes]]:
        """Verify all checksums. Each step yields an entry, and may read a few more. Raises CorruptDataError."""
        yield from self.items()
        if self._exists:
            with self._pin(), self._read():
                yield from after_records(self._db.iter(_scan_options()), VERIFIED_ROWS)

    def _translated(self, found: Iterator[tuple[bytes, bytes]], pin: _Pin) -> Iterator[tuple[bytes, bytes]]:
        """Yield the records and unpin the image after the last, or when the caller stops. An exception keeps the
        iterators alive, and RocksDB could not reopen the database while they exist."""
        with suppress(GeneratorExit), self._read():
            yield from found
        pin.end()

    def is_discarded(self) -> bool:
        """Whether the records were deleted to make room for a snapshot."""
        if not self._exists:
            return False
        with suppress(CorruptDataError), self._pin(), self._read():
            return bool(self._db.get(DISCARDED[0]) == DISCARDED[1])
        return False

    def writer(self) -> ImageWriter:
        """Start a flush. Only one may run at a time. Raises StorageError."""
        return ImageWriter(self)

    def hold(self) -> tuple[Rdict, _Pin]:
        """Open the database for writing and return it with a pin. Raises StorageError."""
        self.open_for_writing()
        pin = self._pin()
        return self._db, pin

    def new_file(self, name: str, *, compresses: bool = False) -> SstFileWriter:
        """Create an SST file in the image's directory. Raises StorageError."""
        path = self.path / name
        with translated(f"writing {path}"):
            path.unlink(missing_ok=True)
            options = self._options()
            if not compresses:
                options.set_compression_type(DBCompressionType.none())
            writer = SstFileWriter(options)
            writer.open(str(path))
        return writer

    def split(self) -> dict[bytes, int]:
        """The keys of split records, and how many parts each has."""
        return dict(self._split)

    def ingest(self, names: list[str], split: dict[bytes, int]) -> None:
        """Make finished files part of the image, atomically. Raises StorageError."""
        paths = [self.path / name for name in names]
        with translated(f"finishing {paths[0]}"):
            self.update_compactions(sum(path.stat().st_size for path in paths))
            options = IngestExternalFileOptions()
            options.set_move_files(True)
            self.needs_restart = True
            self._db.ingest_external_file([str(path) for path in paths], options)
            self._split, self.needs_restart = split, False
            for path in paths:
                path.unlink(missing_ok=True)
            sync_directory(self.path)
        self.update_compactions()

    def drop_generations(self, generations: Sequence[int], *, has_rows: bool = False) -> None:
        """Delete the records and any rows of generations that the meta record no longer lists. Raises StorageError."""
        if not generations:
            return
        gone = {generation.to_bytes(4, "big") for generation in generations}
        self._split = {key: count for key, count in self._split.items() if key[:4] not in gone}
        prefixes = [prefix for generation in generations for prefix in (generation, generation | 1 << 31)]
        # Only the meta record follows the last generation's parts.
        ranges = [(each.to_bytes(4), META_KEY if each == 0xFFFFFFFF else (each + 1).to_bytes(4)) for each in prefixes]
        if has_rows:
            ranges += [
                (ROWS_PREFIX + generation.to_bytes(4), ROWS_PREFIX + (generation + 1).to_bytes(4))
                for generation in generations
            ]
        self._delete_ranges(ranges)

    def drop_contents(self) -> None:
        """Delete all records, parts and pages, except `DISCARDED` and the meta record. Raises StorageError."""
        self._split = {}
        self._delete_ranges([(DISCARDED[0] + b"\0", META_KEY)])

    def _delete_ranges(self, ranges: Iterable[tuple[bytes, bytes]]) -> None:
        self.open_for_writing()
        with self._pin(), translated(f"cleaning the image {self.path}"):
            self.needs_restart = True
            for first, end in ranges:
                self._db.delete_range(first, end)
            self._db.flush()
            self.needs_restart = False

    def checkpoint(self, destination: Path) -> None:
        """Create a hard-linked copy of the last ingested state at `destination`."""
        self.open_for_writing()
        with self._pin(), translated(f"copying the image {self.path}"):
            Checkpoint(self._db).create_checkpoint(str(destination))

    def size_bytes(self) -> int:
        """Bytes on disk."""
        return bytes_of_files(self.path)

    def close(self) -> None:
        """Close the files, even if the image is pinned."""
        with self._opened.lock:
            self._close_files()

    def _close_files(self) -> None:
        self._close_mirror()
        if self._is_writable:
            close_database(self._db, f"closing the image {self.path}")
        self.compactions.on_closed()
        self._opened.on_closed(self)


def _scan_options() -> ReadOptions:
    options = ReadOptions()
    options.set_verify_checksums(True)
    options.set_readahead_size(2 << 20)
    options.fill_cache(False)  # type: ignore[call-arg]  # each block is read once
    return options


def _uncached(database: Rdict) -> Rdict:
    """Keep point reads out of the block cache, since the value cache keeps their results. A batch `get` ignores the
    options that it is passed, so they must be the handle's."""
    options = ReadOptions()
    options.fill_cache(False)  # type: ignore[call-arg]  # rocksdict's stub lacks the argument
    database.set_read_options(options)
    return database


class ImageWriter:
    """Writes the SST files of one flush. Keys must be strictly ascending."""

    def __init__(self, image: Image) -> None:
        self._image = image
        self._db, self._pin = image.hold()
        self._users: _PinCount | None = image._users
        image._users.has_writer = True
        self._meter = WriteMeter(image.disk, f"writing a flush of {image.path}")
        try:
            self._writer = image.new_file(NEW_FILE)
        except StorageError:
            self._unpin()
            raise
        self._parts: SstFileWriter | None = None
        """The SST file for parts of split records, created on demand."""
        self._split = image.split()
        self._tombstones = 0

    def put(self, key: bytes, value: bytes) -> None:
        """Set a record, or after all records a row or a page. Raises StorageError."""
        if key >= FIRST_PART:
            self._write_page(key, value)
            return
        if key in self._split:
            self._delete_parts(key, 0)
        self._set(key, value)

    def _set(self, key: bytes, value: bytes) -> None:
        self._meter.add(len(key) + len(value))
        try:
            self._writer[key] = value
        except Exception:
            with self._translated():
                raise

    def put_all(self, keys: list[bytes], values: list[bytes]) -> None:
        """Set records, or rows. Raises StorageError."""
        if self._split or self._parts is not None:
            for key, value in zip(keys, values, strict=True):
                self.put(key, value)
            return
        writer = self._writer
        self._meter.add(sum(map(len, keys)) + sum(map(len, values)))
        try:
            for key, value in zip(keys, values, strict=True):
                writer[key] = value
        except Exception:
            with self._translated():
                raise

    def put_pieces(self, key: bytes, pieces: Iterable[bytes]) -> Iterator[None]:
        """Write the concatenated `pieces` as one record, yielding after each piece. Raises StorageError."""
        buffer = bytearray()
        count = 0
        for piece in pieces:
            buffer += piece
            while len(buffer) > PART_BYTES:
                self._put_part(part_key(key, count), bytes(buffer[:PART_BYTES]))
                del buffer[:PART_BYTES]
                count += 1
            yield
        if not count:
            self.put(key, bytes(buffer))
            return
        self._put_part(part_key(key, count), bytes(buffer))
        count += 1
        self._delete_parts(key, count)
        self._split[key] = count
        self._set(key, SPLIT.pack(SPLIT_TAG, count))

    def _write_page(self, key: bytes, value: bytes | None) -> None:
        """Rows and pages go in the last file, so that the files do not overlap."""
        self._meter.add(len(key) + len(value or b""), frees_space=value is None)
        writer = self._parts or self._writer
        try:
            if value is None:
                del writer[key]
            else:
                writer[key] = value
        except Exception:
            with self._translated():
                raise

    def _put_part(self, key: bytes, value: bytes) -> None:
        self._meter.add(len(value))
        if self._parts is None:
            self._parts = self._image.new_file(NEW_PARTS_FILE)
        with self._translated():
            self._parts[key] = value

    def _delete_parts(self, key: bytes, kept: int) -> None:
        """Remove the parts that a record has in the image from number `kept` on."""
        count = self._split.pop(key, 0)
        if kept < count and self._parts is None:
            self._parts = self._image.new_file(NEW_PARTS_FILE)
        with self._translated():
            for number in range(kept, count):
                del self._parts[part_key(key, number)]  # type: ignore[union-attr]

    def delete(self, key: bytes) -> None:
        """Remove a record, whether it is there or not. Raises StorageError."""
        self._tombstones += 1
        if key >= FIRST_PART:
            self._write_page(key, None)
            return
        if key in self._split:
            self._delete_parts(key, 0)
        self._meter.add(len(key), frees_space=True)
        try:
            del self._writer[key]
        except Exception:
            with self._translated():
                raise

    def finish(self, meta: ImageMeta) -> None:
        """Ingest the written records and `meta`, atomically and durably. Slow. Raises StorageError."""
        meta = msgspec.structs.replace(meta, split=list(self._split.items()))
        writers = {NEW_FILE: self._writer}
        if self._parts is not None:
            writers[NEW_PARTS_FILE] = self._parts
        with self._translated():
            # The highest key goes in the last file, so that the files do not overlap.
            (self._parts or self._writer)[META_KEY] = msgspec.msgpack.encode(meta)
            if self._needs_spacer() and (previous := self._image.meta()) is not None:
                writers = {NEW_META_FILE: self._image.new_file(NEW_META_FILE), **writers}
                writers[NEW_META_FILE][META_KEY] = msgspec.msgpack.encode(previous)
            for name, writer in writers.items():
                sync_file(self._image.path / name)
                writer.finish()
        self._image.ingest(list(writers), self._split)
        if self._image.new_tombstones is not None:
            self._image.new_tombstones += self._tombstones
        self._unpin()

    def _needs_spacer(self) -> bool:
        """A flush spans all keys. Directly above the bottom level, it would make one compaction rewrite the image.
        RocksDB stacks overlapping files, so a copy of the previous meta record can take that level instead."""
        disk, size_bytes = self._image.disk, self._image.compactions.size_bytes
        return size_bytes > max(COMPACTION_FILES * disk.file_bytes, disk.share_bytes() // 4)

    def abort(self) -> None:
        """Discard the flush instead of finishing it, or after that has failed."""
        if self._users is None:
            return
        self._unpin()
        self._writer, self._parts = SstFileWriter(), None  # an open file would keep its space
        for name in (NEW_FILE, NEW_PARTS_FILE, NEW_META_FILE):
            (self._image.path / name).unlink(missing_ok=True)

    def _unpin(self) -> None:
        if self._users is not None:
            self._users.has_writer, self._users = False, None
            self._pin.end()

    def _translated(self) -> AbstractContextManager[None]:
        return translated(f"writing a flush of {self._image.path}")
