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

from collections.abc import Iterable, Iterator, Sequence
from contextlib import AbstractContextManager
from pathlib import Path
from typing import cast

import msgspec
from rocksdict import (
    BlockBasedOptions,
    Checkpoint,
    DBCompressionType,
    IngestExternalFileOptions,
    Rdict,
    ReadOptions,
    SstFileWriter,
)

from redraft.errors import CorruptDataError
from redraft.storage.directory import make_directory, sync_directory, sync_file
from redraft.storage.image_records import (
    META_KEY,
    PART_BYTES,
    SPLIT,
    SPLIT_MARK,
    SPLIT_TAG,
    ImageMeta,
    assemble_record,
    decode_meta,
    part_key,
    records,
)
from redraft.storage.mirror import Mirror
from redraft.storage.open_images import OpenImages
from redraft.storage.rocks import base_options, close_database, translated
from redraft.storage.sizes import bytes_of_files

BLOOM_BITS = 10
"""Filter bits per key. Every flush spans the key range, so a point read would otherwise read a block of each."""
NEW_FILE, NEW_PARTS_FILE = "flush.sst", "flush-parts.sst"
"""A flush's SST files, for records and for parts of split records. Any found at startup were never ingested."""


class _PinCount:
    """Counts the users of an image since it was last opened."""

    __slots__ = ("count",)

    def __init__(self) -> None:
        self.count = 0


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

    def __init__(self, path: Path, opened: OpenImages | None = None) -> None:
        """Open the image at `path` read-only; it need not exist yet. `opened` tracks the node's open images. Raises
        StorageError, CorruptDataError."""
        self.path = path
        self._opened = OpenImages() if opened is None else opened
        self._uncached = ReadOptions()
        self._uncached.fill_cache(False)  # type: ignore[call-arg]  # the value cache keeps the result
        self.epoch = 0
        """Increases whenever other files have replaced those at `path`."""
        self.reopen()

    def reopen(self) -> None:
        """Load the image currently at `path`, read-only. Raises StorageError, CorruptDataError."""
        self.epoch += 1
        self._mirror: Mirror | None = None
        self._is_writable = False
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
            if not has_database and any(file.name not in (NEW_FILE, NEW_PARTS_FILE) for file in path.glob("*.sst")):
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
            for name in (NEW_FILE, NEW_PARTS_FILE):
                (path / name).unlink(missing_ok=True)
            options = base_options()
            options.set_max_open_files(self._opened.files_per_image())
            table = BlockBasedOptions()
            table.set_block_cache(self._opened.cache)
            table.set_bloom_filter(BLOOM_BITS, False)
            options.set_block_based_table_factory(table)
            options.set_write_buffer_size(1 << 20)
            self._file_options = base_options()
            self._file_options.set_block_based_table_factory(table)
            self._file_options.set_compression_type(DBCompressionType.none())
            self._db = Rdict(str(path), options)
        self._is_writable = self._exists = True
        self._close_mirror()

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
                self._db = self._mirror.db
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
            found = cast("list[bytes | None]", self._db.get(keys, read_opt=self._uncached))  # type: ignore[arg-type]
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
            current, *parts = cast("list[bytes]", self._db.get(keys, read_opt=self._uncached))  # type: ignore[arg-type]
            if current == record:
                return b"".join(parts) if all(parts) else self.get(key)
            record = current
        return record

    def items(self) -> Iterator[tuple[bytes, bytes]]:
        """Iterate over a snapshot of all records in key order, verifying checksums. Any thread may consume the
        iterator. Raises CorruptDataError."""

        def options() -> ReadOptions:
            options = ReadOptions()
            options.set_verify_checksums(True)
            options.set_readahead_size(2 << 20)
            options.fill_cache(False)  # type: ignore[call-arg]  # each block is read once
            return options

        if not self._exists:
            return iter(())
        pin = self._pin()
        with self._read():
            return self._translated(records(self._db, options), pin)

    def _translated(self, found: Iterator[tuple[bytes, bytes]], pin: _Pin) -> Iterator[tuple[bytes, bytes]]:
        """Yield the records and unpin the image only after the last. An exception keeps the iterators alive, and
        RocksDB could not reopen the database while they exist."""
        with self._read():
            yield from found
        pin.end()

    def is_whole(self) -> bool:
        """Whether all records are readable. Slow. Raises StorageError for failures other than corruption."""
        try:
            for _ in self.items():
                pass
        except CorruptDataError:
            return False
        return True

    def writer(self) -> ImageWriter:
        """Start a flush. Only one may run at a time. Raises StorageError."""
        return ImageWriter(self)

    def hold(self) -> tuple[Rdict, _Pin]:
        """Open the database for writing and return it with a pin. Raises StorageError."""
        self.open_for_writing()
        pin = self._pin()
        return self._db, pin

    def new_file(self, name: str) -> SstFileWriter:
        """Create an SST file in the image's directory. Raises StorageError."""
        path = self.path / name
        with translated(f"writing {path}"):
            path.unlink(missing_ok=True)
            writer = SstFileWriter(self._file_options)
            writer.open(str(path))
        return writer

    def split(self) -> dict[bytes, int]:
        """The keys of split records, and how many parts each has."""
        return dict(self._split)

    def ingest(self, names: list[str], split: dict[bytes, int]) -> None:
        """Make finished files part of the image, atomically. Raises StorageError."""
        paths = [self.path / name for name in names]
        with translated(f"finishing {paths[0]}"):
            options = IngestExternalFileOptions()
            options.set_move_files(True)
            self._db.ingest_external_file([str(path) for path in paths], options)
            for path in paths:
                path.unlink(missing_ok=True)
            sync_directory(self.path)
        self._split = split

    def drop_generations(self, generations: Sequence[int]) -> None:
        """Delete the records of generations that the meta record no longer lists. Raises StorageError."""
        if not generations:
            return
        gone = {generation.to_bytes(4, "big") for generation in generations}
        self._split = {key: count for key, count in self._split.items() if key[:4] not in gone}
        self.open_for_writing()
        with self._pin(), translated(f"cleaning the image {self.path}"):
            for generation in generations:
                for first in (generation, generation | 1 << 31):
                    # Only the meta record follows the last generation's parts.
                    end = META_KEY if first == 0xFFFFFFFF else (first + 1).to_bytes(4, "big")
                    self._db.delete_range(first.to_bytes(4, "big"), end)
            self._db.flush()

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
        self._opened.on_closed(self)


class ImageWriter:
    """Writes the SST files of one flush. Keys must be strictly ascending."""

    def __init__(self, image: Image) -> None:
        self._image = image
        self._db, self._pin = image.hold()
        self._writer = image.new_file(NEW_FILE)
        self._parts: SstFileWriter | None = None
        """The SST file for parts of split records, created on demand."""
        self._split = image.split()

    def put(self, key: bytes, value: bytes) -> None:
        """Set a record. Raises StorageError."""
        if key in self._split:
            self._delete_parts(key, 0)
        self._set(key, value)

    def _set(self, key: bytes, value: bytes) -> None:
        try:
            self._writer[key] = value
        except Exception:
            with self._translated():
                raise

    def put_all(self, keys: list[bytes], values: list[bytes]) -> None:
        """Set records. Raises StorageError."""
        if self._split:
            for key, value in zip(keys, values, strict=True):
                self.put(key, value)
            return
        writer = self._writer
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

    def _put_part(self, key: bytes, value: bytes) -> None:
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
        if key in self._split:
            self._delete_parts(key, 0)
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
            # The highest key goes in the last file, because files ingested together must not overlap.
            (self._parts or self._writer)[META_KEY] = msgspec.msgpack.encode(meta)
            for name, writer in writers.items():
                sync_file(self._image.path / name)
                writer.finish()
        self._image.ingest(list(writers), self._split)
        self._pin.end()

    def abort(self) -> None:
        """Discard the flush instead of finishing it."""
        self._pin.end()
        for name in (NEW_FILE, NEW_PARTS_FILE):
            (self._image.path / name).unlink(missing_ok=True)

    def _translated(self) -> AbstractContextManager[None]:
        return translated(f"writing a flush of {self._image.path}")
