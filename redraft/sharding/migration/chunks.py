"""Splits migrating keys into chunks that take each end a few milliseconds at most.

All keys are first sent in scan order (`InitialCopy`), then those that changed behind the cursor (`record_chunks`). A
large value is sent in portions of one record each; idempotency records are never split. If a value changes between
portions, the rest is skipped and the migration task (`task`) resends it, unless it is paged (`paged_copies`).
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Generator, Iterable, Iterator
from itertools import islice
from typing import Any

from msgspec import structs

from redraft.commands.slot_patches import PATCH_SUFFIX
from redraft.keyspace import bulk
from redraft.keyspace.bulk import IDEMPOTENCY_DB, Bulk, Portion, Recipe, Span
from redraft.keyspace.cache.staging import RECORD_OVERHEAD_BYTES, cold_among
from redraft.keyspace.cold.marker import Cold
from redraft.keyspace.cold.store import ColdKey
from redraft.keyspace.database import Database
from redraft.keyspace.keyspace import Keyspace
from redraft.keyspace.scan_index import CRC_BITS, POSITIONS, scan_position
from redraft.keyspace.spill import listing_reads
from redraft.sharding.migration.paged_copies import NamedKey, PagedCopies
from redraft.slots import SlotRanges
from redraft.values import codec
from redraft.values.btree.paged import Paged
from redraft.values.expiring_hash import with_backdated_fields
from redraft.values.packed import Packed
from redraft.values.value import AnyValue

CHUNK_KEYS = 250
CHUNK_BYTES = 128 * 1024
"""Approximate chunk size. Client latency on both shards grows in proportion."""
QUIET_FACTOR = 4
"""Chunk size multiplier on a lightly loaded node, since each entry costs every replica an fsync."""
READ_AHEAD_FACTOR = 2
"""Prefetching goes by resident sizes, which exceed those of the records in a chunk."""
NEVER_LARGE = 1 << 62
BACKDATE_MS = 24 * 3600 * 1000
"""An expired key or field that the source has not removed is sent with a deadline this long ago. So the destination
reports its expiry, and does not serve it even if its clock is behind."""


class InitialCopy:
    """Iterates over all keys in the given slots, reading each chunk on demand."""

    def __init__(
        self, keyspace: Keyspace, slots: SlotRanges, changed: Collection[NamedKey], paged: PagedCopies, *,
        is_quiet: Callable[[], bool],
    ) -> None:  # fmt: skip
        """`slots` must be ascending, since one cursor covers them all. `changed` holds the keys to be resent."""
        self._ranges = [(first << CRC_BITS, last + 1 << CRC_BITS) for first, last in slots]
        self._changed = changed
        self._paged = paged
        self._is_quiet = is_quiet
        numbered = keyspace.by_label().items()
        self._sized = [(number, database, database.size) for number, database in numbered if database.size]
        self._cursors = {number: 0 for number, *_ in self._sized}
        """The copy cursor of each database."""

    def is_ahead(self, number: bytes, key: bytes) -> bool:
        """Whether a key is ahead of the cursor, so that its changes need no tracking."""
        cursor = self._cursors.get(number, POSITIONS)
        return cursor < POSITIONS and scan_position(key) >= cursor

    def percent(self) -> int:
        """Estimate the percentage copied, assuming that keys are evenly distributed over the slots."""
        positions = sum(end - first for first, end in self._ranges)
        done = sum(
            size * sum(max(0, min(end, self._cursors[number]) - first) for first, end in self._ranges)
            for number, _, size in self._sized
        )
        return 100 * done // (positions * sum(size for *_, size in self._sized) or 1)

    def cold_keys_ahead(self) -> Iterator[ColdKey]:
        """The cold keys of the next chunk and somewhat beyond, for prefetching."""
        for database, first, _ in islice(self._ranges_ahead(), 1):
            yield from listing_reads.by_position(database, first, lambda: [*self._records_ahead()])

    def _records_ahead(self) -> Iterator[ColdKey]:
        factor = QUIET_FACTOR if self._is_quiet() else 1
        bytes_left = READ_AHEAD_FACTOR * factor * CHUNK_BYTES
        for database, key in islice(self._keys_ahead(), factor * CHUNK_KEYS):
            cold = cold_among(database, [key])
            yield from cold
            is_spilled = cold and database.resident(key) is None
            bytes_left -= (
                cold[0].size_bytes - RECORD_OVERHEAD_BYTES if is_spilled else bulk.estimated_bytes(database, key)
            )
            if bytes_left <= 0:
                return

    def _keys_ahead(self) -> Iterator[tuple[Database, bytes]]:
        for database, first, end in self._ranges_ahead():
            for _, keys in database.keys_between(first, end):
                yield from ((database, key) for key in keys)

    def _ranges_ahead(self) -> Iterator[tuple[Database, int, int]]:
        for number, database, _ in self._sized:
            cursor = self._cursors[number]
            yield from ((database, max(first, cursor), end) for first, end in self._ranges if cursor < end)

    def __iter__(self) -> Iterator[tuple[Recipe, Bulk]]:
        for number, database, _ in self._sized:
            for first, end in self._ranges:
                yield from self._of_range(number, database, first, end)
            self._cursors[number] = POSITIONS

    def _of_range(self, number: bytes, database: Database, first: int, end: int) -> Iterator[tuple[Recipe, Bulk]]:
        large_bytes = CHUNK_BYTES if number != IDEMPOTENCY_DB else NEVER_LARGE
        while first < end:
            factor = QUIET_FACTOR if self._is_quiet() else 1
            span = Span(number, first, end, factor * CHUNK_KEYS, factor * CHUNK_BYTES, large_bytes)
            found, large, first = bulk.gather(database, span)
            self._cursors[number] = first
            if found.string_keys or found.keys:
                yield structs.replace(span, skipped=large), found
            for key in large:
                if (number, key) not in self._changed:
                    yield from _portions(database, (number, key), self._changed, self._paged)


def cold_keys(keyspace: Keyspace, keys: Iterable[NamedKey]) -> Iterator[ColdKey]:
    """Those of `keys` whose values are cold."""
    for number, key in keys:
        yield from cold_among(_database(keyspace, number), [key])


def _database(keyspace: Keyspace, number: bytes) -> Database:
    return keyspace.idempotency_records if number == IDEMPOTENCY_DB else keyspace.database(int(number))


def record_chunks(
    keyspace: Keyspace, keys: Iterable[NamedKey], changed: Collection[NamedKey], paged: PagedCopies, now_ms: int, *,
    is_quiet: Callable[[], bool],
) -> Iterator[list[bytes]]:  # fmt: skip
    """Yield chunks of flattened (database, key, record) triples, read on demand. See `InitialCopy` for the other
    arguments."""
    chunk: list[bytes] = []
    size = 0
    factor = 1
    for named in keys:
        for number, key, record in _records(keyspace, named, changed, paged, now_ms):
            chunk += number, key, record
            size += len(key) + len(record)
            if size >= factor * CHUNK_BYTES or len(chunk) >= 3 * factor * CHUNK_KEYS or number != named[0]:
                yield chunk
                chunk = []
                size = 0
                factor = QUIET_FACTOR if is_quiet() else 1
    if chunk:
        yield chunk


def _records(
    keyspace: Keyspace, named: NamedKey, changed: Collection[NamedKey], paged: PagedCopies, now_ms: int
) -> Iterator[tuple[bytes, bytes, bytes]]:
    number, key = named
    database = _database(keyspace, number)
    past_ms = max(1, now_ms - BACKDATE_MS)
    stored: object = database.stored(key)
    deadline_ms = database.deadline(key)
    is_expired = deadline_ms is not None and deadline_ms <= now_ms
    if isinstance(stored, Paged) and not is_expired and paged.can_patch(named, stored):
        patches = paged.patches(named, stored, deadline_ms, (now_ms, past_ms), (CHUNK_KEYS, CHUNK_BYTES))
        yield from ((number + PATCH_SUFFIX, key, patch) for patch in patches)
        return
    paged.forget(named)
    if stored is None:
        yield number, key, b""
    elif is_expired:
        yield number, key, codec.encode(b"", past_ms)
    elif number == IDEMPOTENCY_DB or bulk.estimated_bytes(database, key) <= CHUNK_BYTES:
        yield number, key, with_backdated_fields(database.record(key), now_ms, past_ms)
    else:
        for _, portion in _portions(database, named, changed, paged):
            yield portion.database, key, with_backdated_fields(portion.records[0], now_ms, past_ms)


def _portions(
    database: Database, named: NamedKey, changed: Collection[NamedKey], paged: PagedCopies
) -> Iterator[tuple[Portion, Bulk]]:
    """Yield a large value in portions, stopping if it changes. A cold value is read once, bypassing the cache.

    All portions must come from one object, since a reloaded value can have its members at other positions. So if the
    value is unloaded midway, the transfer starts again from a private copy.
    """
    stored: Any = database.stored(named[1])
    if isinstance(stored, (Cold, Packed)):
        yield from _portions_of_copy(database, named, changed)
    elif isinstance(stored, Paged):
        yield from paged.portions(database, named, stored, CHUNK_KEYS, CHUNK_BYTES)
    elif stored is not None and (yield from _split(database, named, changed, stored, is_shared=True)):
        is_paged = issubclass(type(database.stored(named[1])), Paged)
        yield from (
            _portions(database, named, changed, paged) if is_paged else _portions_of_copy(database, named, changed)
        )


def _portions_of_copy(
    database: Database, named: NamedKey, changed: Collection[NamedKey]
) -> Iterator[tuple[Portion, Bulk]]:
    copy = codec.decode(database.record(named[1]))[0]
    yield from _split(database, named, changed, copy, is_shared=False)
    database.lazy_free.retire(copy, objects=0)


def _split(
    database: Database, named: NamedKey, changed: Collection[NamedKey], value: AnyValue, *, is_shared: bool
) -> Generator[tuple[Portion, Bulk], None, bool]:
    """Yield the portions of one object. Returns whether it stopped because the database has replaced a shared one."""
    key, length = named[1], len(value)
    for portion, found in bulk.portions(*named, value, database.deadline(key), CHUNK_KEYS, CHUNK_BYTES):
        yield portion, found
        if portion.end >= length or key not in database or named in changed:
            break
        if is_shared and database.stored(key) is not value:
            return True
    return False
