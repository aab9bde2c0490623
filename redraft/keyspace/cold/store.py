"""Reads the records of cold values from the image."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Protocol

import msgspec

from redraft.errors import CorruptDataError, StorageError, UncatchableError
from redraft.keyspace.cold.lost_values import RETRY, ReadFailures, is_loss_record, loss_message, loss_record
from redraft.keyspace.cold.marker import Cold, Stored
from redraft.keyspace.cold.read_ahead import RowsReadAhead
from redraft.keyspace.cold.read_latency import CALL_NS, ReadLatency
from redraft.keyspace.cold.stored_pages import StoredPages
from redraft.keyspace.image_keys import image_key, image_keys

RangeSource = Callable[[bytes, bytes, int], list[bytes]]
"""Returns the first so many image keys in a half-open range. Raises StorageError."""
NO_GENERATION = -1
"""Reported for unreadable data that is no key's own value."""


class ImageSource(Protocol):
    """The reads of an image. They raise StorageError."""

    def read(self, image_key: bytes) -> bytes | None:
        """A record, or None."""

    def read_all(self, image_keys: list[bytes]) -> list[bytes | None]:
        """Batch version of `read`, for any thread."""

    def list_keys(self, start: bytes, end: bytes, count: int) -> list[bytes]:
        """The first `count` image keys in [`start`, `end`)."""

    def read_ahead(self, start: bytes, end: bytes) -> bytes:
        """Read the beginning of [`start`, `end`) in any thread, so that `list_keys` does not wait for the disk. That
        holds for the listings which start below the returned key."""


class ColdReadError(UncatchableError):
    """A cold value is unreadable. Either it is lost (`lost_values`), or the replica has halted to be repaired."""

    def __init__(self, key: bytes, *, is_lost: bool) -> None:
        super().__init__(f"ERR {loss_message(key)}" if is_lost else RETRY)
        self.key, self.is_lost = key, is_lost


class ColdDatabase(Protocol):
    """The part of `Database` that locates a cold record."""

    generation: int
    cold_store: ColdStore

    def resident(self, key: bytes) -> Stored | None:
        """The key's value in its current state, or None unless the key is in memory."""

    def unknown_among(self, keys: Sequence[bytes]) -> list[bytes]:
        """Those of `keys` that may be spilled, and were not looked up recently."""


class ColdKey(msgspec.Struct, eq=False):
    """A key that is cold or may be spilled, and its record once that is staged."""

    database: ColdDatabase
    key: bytes
    size_bytes: int
    """The estimated cost of staging it."""
    is_read: bool = False
    record: bytes | None = None
    """None until it is read, and if it is unreadable. Empty if it is missing."""

    def is_staged(self) -> bool:
        """Whether a read of this key has completed, even if it failed."""
        staged = self.database.cold_store.staged.get((self.database.generation, self.key))
        return staged is not None and staged.is_read


class ColdRows(ColdKey):
    """The rows of the key index that a listing is about to read. Its `key` is the image key at which they start. It
    never counts as staged."""

    end: bytes = b""
    then: Callable[[], Sequence[ColdKey]] = tuple
    """Returns what else the listing needs, which is known only from these rows."""


class ColdStore:
    """Reads the records of one keyspace's cold keys."""

    __slots__ = (
        "batch_source", "failures", "has_slots", "image", "latency", "pages", "range_source", "rows_read_ahead",
        "source", "staged", "withdrawn",
    )  # fmt: skip

    def __init__(self) -> None:
        self.image: ImageSource | None = None
        self.source: Callable[[bytes], bytes | None] = lambda _: None
        """Returns the record under an image key. Raises StorageError."""
        self.batch_source: Callable[[list[bytes]], list[bytes | None]] | None = None
        self.range_source: RangeSource | None = None
        self.rows_read_ahead = RowsReadAhead()
        self.latency = ReadLatency()
        self.staged: dict[tuple[int, bytes], ColdKey] = {}
        """Records that were or are being read ahead, by generation and key (`cache.staging`)."""
        self.has_slots = False
        """Whether the image's keys included the slot after the last completed flush."""
        self.failures = ReadFailures()
        self.pages = StoredPages()
        self.withdrawn: dict[tuple[int, bytes], bool] = {}
        """The keys that had an unreadable page but are not lost. Their records must not be used: until the rollback if
        the flag is set, and otherwise until the halted replica is repaired."""

    def connect(self, image: ImageSource) -> None:
        """Read from this image."""
        self.image = image
        self.source = self.pages.store.source = image.read
        self.batch_source, self.range_source = image.read_all, image.list_keys

    def read_for_flush(self, generation: int, key: bytes, marker: Cold) -> bytes:
        """Like `read`, but returns a loss record for a lost value."""
        try:
            return self.read(generation, key)
        except ColdReadError as error:
            if not error.is_lost:
                raise
        if (generation, key) in self.failures.lost:
            self.failures.recorded.add((generation, key))
        return loss_record(marker)

    def read(self, generation: int, key: bytes) -> bytes:
        """The record of a cold key. Raises ColdReadError, StorageError."""
        failures = self.failures
        if failures.lost and (generation, key) in failures.lost:
            raise ColdReadError(key, is_lost=True)
        if self.withdrawn and (generation, key) in self.withdrawn:
            raise ColdReadError(key, is_lost=False)
        try:
            record = self._fetch(generation, key)
        except CorruptDataError as error:
            reason = str(error)  # only the text, because the traceback would keep the image open
        else:
            if is_loss_record(record):
                raise ColdReadError(key, is_lost=True)
            if failures.readable is not None:
                failures.readable.append((generation, key))
            return record
        raise ColdReadError(key, is_lost=failures.report(generation, key, reason))

    def _fetch(self, generation: int, key: bytes) -> bytes:
        """Raises CorruptDataError, StorageError."""
        if self.staged and (staged := self.staged.get((generation, key))) is not None and staged.record:
            return staged.record
        began = self.latency.mark()
        record = self.source(image_key(generation, key, has_slots=self.has_slots))
        if record is None and not self.has_slots:  # a flush is just converting the image
            record = self.source(image_key(generation, key, has_slots=True))
        if not record:
            raise CorruptDataError("the record of a cold value is missing")
        self.latency.record(self.latency.disk_ns(began), 1, len(record))
        return record

    def read_all(self, generation: int, keys: list[bytes]) -> list[bytes | None]:
        """Read the records of keys from the image, in any thread. A missing one is empty. An unreadable one is None;
        `read` or `find` tells why."""
        names = image_keys(generation, keys, has_slots=self.has_slots)
        try:
            records = map(self.source, names) if self.batch_source is None else self.batch_source(names)
            return [record or b"" for record in records]
        except StorageError:
            return [self.read_all(generation, [key])[0] for key in keys] if len(keys) > 1 else [None]

    def read_for_lookup(self, generation: int, keys: list[bytes]) -> list[tuple[bytes, bytes | None]]:
        """Like `read_all`, on the node's thread: uses staged records and measures latency."""
        if self.failures.lost or self.withdrawn or self.failures.readable is not None:
            return []  # during a repair, every lookup must go through `read`
        found: list[tuple[bytes, bytes | None]] = []
        if self.staged:
            staged = [self.staged.get((generation, key)) for key in keys]
            found = [(each.key, each.record) for each in staged if each is not None and each.is_read]
            keys = [key for key, each in zip(keys, staged, strict=True) if each is None or not each.is_read]
        if keys:
            began = self.latency.mark()
            records = self.read_all(generation, keys)
            self.latency.record(self.latency.disk_ns(began), len(keys), sum(map(len, filter(None, records))))
            found += zip(keys, records, strict=True)
        return found

    def drop_outdated(self) -> None:
        """Drop the staged records that a completed flush may have outdated."""
        staged = self.staged.items()
        self.staged = {name: each for name, each in staged if type(each.database.resident(each.key)) is Cold}

    # Spilled keys. These methods raise ColdReadError, StorageError.

    def find(self, generation: int, key: bytes) -> bytes:
        """The record of a key that may be spilled; empty if there is none."""
        if self.staged and (staged := self.staged.get((generation, key))) is not None and staged.record is not None:
            return staged.record
        began = self.latency.mark()
        record = self.read_row(image_key(generation, key, has_slots=True)) or b""
        self.latency.record(self.latency.disk_ns(began), 1, len(record))
        return record

    def read_row(self, name: bytes) -> bytes | None:
        """What the image has under an image key, or None."""
        try:
            return self.source(name)
        except CorruptDataError as error:
            reason = str(error)
        raise self.halt_replica(reason)

    def list_rows(self, start: bytes, end: bytes, count: int) -> list[bytes]:
        """The first `count` image keys in [`start`, `end`)."""
        assert self.range_source is not None
        began = self.latency.mark()
        try:
            rows = self.range_source(start, end, count) if start < end else []
        except CorruptDataError as error:
            reason = str(error)
        else:
            # Only waits count, or rows that were read ahead would make the disk seem fast.
            if (took_ns := self.latency.disk_ns(began, may_await_gil=True)) > CALL_NS:
                self.latency.record(took_ns, 1, 0)
            return rows
        raise self.halt_replica(reason)

    def read_ahead(self, rows: ColdRows) -> bytes:
        """`ImageSource.read_ahead`, which leaves errors to the listing."""
        assert self.image is not None
        try:
            return self.image.read_ahead(rows.key, rows.end)
        except StorageError:
            return rows.end

    def halt_replica(self, reason: str) -> ColdReadError:
        """Report that it is unknown which keys exist, and return the error for the command. Raises CorruptDataError at
        a shard's only voter, which stops the node."""
        self.failures.report(NO_GENERATION, b"", reason)
        return ColdReadError(b"", is_lost=False)
