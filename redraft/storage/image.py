"""A shard's data on disk: a RocksDB directory that holds the keyspace exactly as of one log index.

Nothing enters an image but by ingestion: a flush writes its records in order to a sorted file outside, together with
the meta record, and the file becomes part of the image atomically. So there is no write-ahead log, and at any instant
the image is of one index: the old or the new one. Image keys begin with a generation (see `keyspace.image_keys`), which
never reaches 2³¹.

RocksDB's calls hold the interpreter's lock here, so while a file is finished and ingested the node stands still, in
whatever thread that is. Therefore the file's bytes are made durable first, by a call that lets others run, and it is
not compressed. Compactions compress; they have threads of their own. And as a record of 17 MB (a set with a million
members) would take RocksDB 45 ms, a record longer than `PART_BYTES` is *split*: its key holds only how many parts there
are, and those are records of their own, behind all others, in a second file that is ingested together with the first.

The records and their keys: `image_records`.

Looking changes nothing: an image is read in a mirror until somebody writes (see `log_store`). RocksDB, opened for
writing, merges files and deletes those that its manifest does not name.

Measured: 0.7 µs to add a record of 100 bytes, 2–3 ms to ingest a file, 0.9 µs to read a record back.

Whoever uses the database holds it open (`_Use`): a node closes images that rest (`open_images`).

Thread safety: a writer is used by one thread at a time, and `finish` may run in another than the one that wrote.

The file is long because an image and its writer share the database, and the list of split records.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from contextlib import AbstractContextManager
from pathlib import Path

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

from redraft.errors import DamagedDataError
from redraft.storage.directory import make_directory, sync_directory, sync_file
from redraft.storage.image_records import (
    META_KEY,
    PART_BYTES,
    SPLIT,
    SPLIT_TAG,
    ImageMeta,
    decode_meta,
    part_key,
    records,
)
from redraft.storage.mirror import Mirror
from redraft.storage.open_images import FILES_OF_AN_IMAGE, OpenImages
from redraft.storage.rocks import base_options, close_database, translated
from redraft.storage.sizes import bytes_of_files

NEW_FILE, NEW_PARTS_FILE = "flush.sst", "flush-parts.sst"
"""The files that a flush writes: records, and the parts of long ones. What a start finds of them was never ingested."""


class _Users:
    """Counts the users of an image since it was last opened."""

    __slots__ = ("count",)

    def __init__(self) -> None:
        self.count = 0


class _Use:
    """Holds an image open, from its making on until the end of a `with` block, or `end`. (If another image takes its
    place meanwhile, an old use does not hold the new one open.)"""

    __slots__ = ("_opened", "_users")

    def __init__(self, opened: OpenImages, users: _Users) -> None:
        self._opened, self._users = opened, users
        users.count += 1

    def end(self) -> None:
        """Release this hold on the image."""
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
    """The database: that of the mirror until the image is opened for writing. It is missing while nothing was ever
    written, and closed while the image rests."""

    def __init__(self, path: Path, opened: OpenImages | None = None) -> None:
        """Look at the image at `path`, or at the place for one. `opened` are the open images of the node. Raises
        StorageError, DamagedDataError."""
        self.path = path
        self._opened = OpenImages() if opened is None else opened
        self.epoch = 0
        """Increases whenever other files have replaced those at `path`."""
        self.reopen()

    def reopen(self) -> None:
        """Look at what is at the path now. Raises StorageError, DamagedDataError."""
        self.epoch += 1
        self._mirror: Mirror | None = None
        self._is_writable = False
        self._users = _Users()
        self._split: dict[bytes, int] = {}
        self._is_there = self._is_made()
        self._is_untouched = self._is_there
        """Whether the image was only looked at so far: then it is read through a mirror, which changes nothing."""
        try:
            meta = self.meta()
        except BaseException:
            self.close()
            raise
        self._split = {} if meta is None else dict(meta.split)

    def _is_made(self) -> bool:
        """Whether there is a database. Raises StorageError, DamagedDataError."""
        path = self.path
        with translated(f"opening the image {path}"):
            is_made = (path / "CURRENT").exists()
            if not is_made and any(file.name not in (NEW_FILE, NEW_PARTS_FILE) for file in path.glob("*.sst")):
                raise DamagedDataError(f"opening the image {path}: it has data files but no CURRENT file")
        return is_made

    def open_for_writing(self) -> None:
        """Open the image for flushes, and create it if there is none. The first flush does this too. Raises
        StorageError, DamagedDataError."""
        with self._opened.lock:
            if not self._is_writable:
                self._open()
            self._opened.on_use(self)

    def make_place(self) -> None:
        """Make the image's directory, and those above it, if they are missing: durable. From now on it is opened for
        writing when it is needed. Raises StorageError."""
        self._is_untouched = False
        with translated(f"making the directory {self.path}"):
            make_directory(self.path)

    def _open(self) -> None:
        path = self.path
        self.make_place()
        with translated(f"opening the image {path}"):
            for name in (NEW_FILE, NEW_PARTS_FILE):
                (path / name).unlink(missing_ok=True)
            options = base_options()
            options.set_max_open_files(FILES_OF_AN_IMAGE)
            table = BlockBasedOptions()
            table.set_block_cache(self._opened.cache)
            options.set_block_based_table_factory(table)
            options.set_write_buffer_size(1 << 20)
            self._file_options = base_options()
            self._file_options.set_compression_type(DBCompressionType.none())
            self._db = Rdict(str(path), options)
        self._is_writable = self._is_there = True
        self._close_mirror()

    def rest(self) -> bool:
        """Close the files until they are needed, unless somebody uses them; whether they are closed. Only what is known
        of the image stays in memory."""
        with self._opened.lock:
            if self._users.count:
                return False
            self._close_files()
            self._is_writable = False
            return True

    def _use(self) -> _Use:
        """Hold the database open: the mirror's where nothing was written yet. Raises StorageError, DamagedDataError."""
        with self._opened.lock:
            if self._mirror is None and self._is_untouched:
                self._mirror = Mirror(self.path, "image", "opening")
                self._db = self._mirror.db
            if self._mirror is None:
                self.open_for_writing()
            else:
                self._opened.on_use(self)
            return _Use(self._opened, self._users)

    def _close_mirror(self) -> None:
        if self._mirror is not None:
            self._mirror.close()
            self._mirror = None

    def _read(self) -> AbstractContextManager[None]:
        """A context that turns RocksDB's errors of reading into redraft's."""
        return translated(f"reading the image {self.path}") if self._mirror is None else self._mirror.told()

    def meta(self) -> ImageMeta | None:
        """What the image is of, or None when nothing was ever flushed. Raises DamagedDataError."""
        if not self._is_there:
            return None
        with self._use(), self._read():
            record = self._db.get(META_KEY)
        return None if record is None else decode_meta(self.path, record)

    def items(self) -> Iterator[tuple[bytes, bytes]]:
        """All records as of now in the order of their keys, checksums verified; may be read in any thread. Raises
        DamagedDataError."""

        def options() -> ReadOptions:
            options = ReadOptions()
            options.set_verify_checksums(True)
            options.set_readahead_size(2 << 20)
            return options

        if not self._is_there:
            return iter(())
        use = self._use()
        with self._read():
            return self._told(records(self._db, options), use)

    def _told(self, found: Iterator[tuple[bytes, bytes]], use: _Use) -> Iterator[tuple[bytes, bytes]]:
        """Yield the records, and end the use only when all were read. An error raised before that holds on to
        iterators of the database, and while they live RocksDB could not open it again."""
        with self._read():
            yield from found
        use.end()

    def is_whole(self) -> bool:
        """Whether all records can be read. Slow. Raises StorageError for any other trouble than damage."""
        try:
            for _ in self.items():
                pass
        except DamagedDataError:
            return False
        return True

    def writer(self) -> ImageWriter:
        """Begin the files of a flush. One at a time. Raises StorageError."""
        return ImageWriter(self)

    def hold(self) -> tuple[Rdict, _Use]:
        """The database, which stays open for writing until the use is ended. Raises StorageError."""
        self.open_for_writing()
        use = self._use()
        return self._db, use

    def new_file(self, name: str) -> SstFileWriter:
        """Begin a sorted file in the image's directory. Raises StorageError."""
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
        """Forget the records of generations that the meta record does not name. Raises StorageError."""
        if not generations:
            return
        gone = {generation.to_bytes(4, "big") for generation in generations}
        self._split = {key: count for key, count in self._split.items() if key[:4] not in gone}
        self.open_for_writing()
        with self._use(), translated(f"cleaning the image {self.path}"):
            for generation in generations:
                for first in (generation, generation | 1 << 31):
                    # Behind the parts of the last generation there is only the meta record.
                    end = META_KEY if first == 0xFFFFFFFF else (first + 1).to_bytes(4, "big")
                    self._db.delete_range(first.to_bytes(4, "big"), end)
            self._db.flush()

    def checkpoint(self, destination: Path) -> None:
        """A copy by hard links, of the last ingested state."""
        self.open_for_writing()
        with self._use(), translated(f"copying the image {self.path}"):
            Checkpoint(self._db).create_checkpoint(str(destination))

    def size_bytes(self) -> int:
        """Bytes on disk."""
        return bytes_of_files(self.path)

    def close(self) -> None:
        """Close the files, whoever uses them."""
        with self._opened.lock:
            self._close_files()

    def _close_files(self) -> None:
        self._close_mirror()
        if self._is_writable:
            close_database(self._db, f"closing the image {self.path}")
        self._opened.on_closed(self)


class ImageWriter:
    """The files of a flush in the making: keys come in strictly ascending order."""

    def __init__(self, image: Image) -> None:
        self._image = image
        self._db, self._use = image.hold()
        self._writer = image.new_file(NEW_FILE)
        self._parts: SstFileWriter | None = None
        """The file of parts, once there is one."""
        self._split = image.split()

    def put(self, key: bytes, value: bytes) -> None:
        """Set a record. Raises StorageError."""
        if key in self._split:
            self._forget_parts(key, 0)
        self._set(key, value)

    def _set(self, key: bytes, value: bytes) -> None:
        try:
            self._writer[key] = value
        except Exception:
            with self._told():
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
            with self._told():
                raise

    def put_pieces(self, key: bytes, pieces: Iterable[bytes]) -> Iterator[None]:
        """Set a record to the pieces joined together; each step takes one piece. Raises StorageError."""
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
        self._forget_parts(key, count)
        self._split[key] = count
        self._set(key, SPLIT.pack(SPLIT_TAG, count))

    def _put_part(self, key: bytes, value: bytes) -> None:
        if self._parts is None:
            self._parts = self._image.new_file(NEW_PARTS_FILE)
        with self._told():
            self._parts[key] = value

    def _forget_parts(self, key: bytes, kept: int) -> None:
        """Remove the parts that a record has in the image from number `kept` on."""
        count = self._split.pop(key, 0)
        if kept < count and self._parts is None:
            self._parts = self._image.new_file(NEW_PARTS_FILE)
        with self._told():
            for number in range(kept, count):
                del self._parts[part_key(key, number)]  # type: ignore[union-attr]

    def delete(self, key: bytes) -> None:
        """Remove a record, whether it is there or not. Raises StorageError."""
        self._forget_parts(key, 0)
        with self._told():
            del self._writer[key]

    def finish(self, meta: ImageMeta) -> None:
        """Make all that was written, and `meta`, part of the image: durable and atomic. Slow. Raises StorageError."""
        meta = msgspec.structs.replace(meta, split=list(self._split.items()))
        writers = {NEW_FILE: self._writer}
        if self._parts is not None:
            writers[NEW_PARTS_FILE] = self._parts
        with self._told():
            # The last key of all, in the last file: files that are ingested together may not overlap.
            (self._parts or self._writer)[META_KEY] = msgspec.msgpack.encode(meta)
            for name, writer in writers.items():
                sync_file(self._image.path / name)
                writer.finish()
        self._image.ingest(list(writers), self._split)
        self._use.end()

    def abort(self) -> None:
        """Forget what was written, in the place of `finish`."""
        self._use.end()
        for name in (NEW_FILE, NEW_PARTS_FILE):
            (self._image.path / name).unlink(missing_ok=True)

    def _told(self) -> AbstractContextManager[None]:
        return translated(f"writing a flush of {self._image.path}")
