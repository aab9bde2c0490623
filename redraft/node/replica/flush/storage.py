"""The disk operations that a replica needs. The server implements them on RocksDB, and the simulator in memory."""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable
from contextlib import AbstractContextManager
from typing import NamedTuple, Protocol

from redraft.ids import Index
from redraft.keyspace.cold.store import ImageSource
from redraft.keyspace.keyspace import Keyspace
from redraft.keyspace.record_writer import RecordWriter
from redraft.raft.messages import SnapshotMeta
from redraft.shard.shard import AppliedPoint, FlushPoint


class ImageWriter(RecordWriter, Protocol):
    """Writes the file of one flush; implemented by the storage layer."""

    def finish(self, point: FlushPoint) -> None:
        """Add the written records and `point` to the image, atomically and durably. Slow; may run in any thread."""

    def abort(self) -> None:
        """Discard the written records."""


class ImageDigest(NamedTuple):
    """A digest of an image's contents."""

    point: FlushPoint
    keys: int
    sha256: str
    """The hash of all keys and records in key order, with their lengths, and of the image's metadata."""


class DerivedFiles(Protocol):
    """A directory of files on which no data depends. Any thread may use them."""

    def names(self) -> list[str]:
        """The names of all files."""

    def read(self, name: str) -> bytes:
        """A file's contents. Raises OSError."""

    def write(self, name: str, pieces: Iterable[bytes]) -> None:
        """Replace a file atomically. Slow. Raises OSError."""

    def retain(self, names: Collection[str]) -> None:
        """Delete all other files. Slow. Raises OSError."""


class CheckpointContents(NamedTuple):
    """An open checkpoint."""

    point: FlushPoint
    items: Callable[[], Iterable[tuple[bytes, bytes]]]
    """Iterates over the records in key order."""
    read: Callable[[bytes], bytes | None]
    pause: Callable[[], None]
    """Lets the node's thread run."""


class Checkpoint(Protocol):
    """An immutable copy of an image. Its methods are slow, may run in any thread, and raise StorageError."""

    index: Index

    def verify(self) -> None:
        """Raise CorruptDataError unless all records and pages are intact."""

    def point(self) -> FlushPoint:
        """The checkpoint's log position and metadata."""

    def open(self) -> AbstractContextManager[CheckpointContents]:
        """Open it for reading."""

    def delete(self) -> None:
        """Free its space."""


class ShardStorage(ImageSource, Protocol):
    """A shard's disk operations other than Raft's own log access; implemented by the storage layer."""

    load_error: str
    """Why the replica started without its keys, because its image is known to be corrupt; empty if it did not."""
    loaded_stamp: str
    """`FlushPoint.stamp` of the image at the last `load`."""

    @property
    def index_files(self) -> DerivedFiles: ...

    @property
    def effect_files(self) -> DerivedFiles: ...

    def load(self, *, cache_bytes: int) -> tuple[Keyspace, AppliedPoint]:
        """The keyspace in the image, with at most `cache_bytes` of resident values, and the point in the log that it
        reflects. Raises CorruptDataError."""

    def writer(self) -> ImageWriter:
        """Return a writer for the next flush."""

    def new_image(self, source: ShardStorage | None = None) -> ImageWriter:
        """Start writing a complete image, which replaces the current one when finished. It shares files with the image
        of `source` where the records are identical. Raises CorruptDataError."""

    def link(self, name: str) -> Checkpoint:
        """Checkpoint the image under an unused name. Slow; may run in any thread. Raises StorageError."""

    def shared_files(self) -> set[tuple[int, int]]:
        """The device and inode of each of the image's files that has another hard link."""

    def log_bytes(self, after: int, last: int) -> int:
        """The payload bytes of the stored log entries in (`after`, `last`]."""

    def compact_log(self, index: Index) -> None:
        """Compact the log up to and including `index`."""

    def drop_log(self, first: Index) -> None:
        """Truncate the log from `first` on, because some of those entries are corrupt."""

    def digest(self) -> Callable[[], ImageDigest]:
        """Return a function that computes the digest of the current image. It is slow and may run in any thread."""

    def install(self, meta: SnapshotMeta) -> tuple[Keyspace, AppliedPoint]:
        """Install the prepared snapshot as the image and restart the log after it. Durable, and atomic across power
        failures. Returns the snapshot's contents."""

    def replace_image(self) -> tuple[Keyspace, AppliedPoint]:
        """Like `install`, but keep the log, which must include the snapshot's last entry."""

    def mark_corrupt(self) -> None:
        """Let a restart wait for a snapshot instead of refusing the current image."""

    def record_losses(self, records: dict[bytes, bytes]) -> None:
        """Durably note loss records by image key, in case the node crashes before the image is rebuilt."""

    def preserve_image(self) -> str:
        """Keep the image's files for manual recovery, and return their location."""

    def clear(self) -> None:
        """Delete the image and the log, durably and atomically."""
