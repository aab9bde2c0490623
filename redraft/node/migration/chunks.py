"""Splits migrating keys into chunks that take each end a few milliseconds at most.

All keys are first sent in scan order (`Copy`), then those that changed behind the cursor (`parts`). A large value is
sent in portions of one record each; idempotency records are never split. If a value changes between portions, the rest
is skipped and the migration task (`task`) resends it.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Iterator

from redraft.keyspace import bulk
from redraft.keyspace.bulk import RECEIPTS, Bulk, Portion, Recipe, Span
from redraft.keyspace.database import Database
from redraft.keyspace.keyspace import Keyspace
from redraft.keyspace.scan_index import CRC_BITS, PLACES, place_of
from redraft.keyspace.sizes import value_bytes
from redraft.slots import SlotRanges
from redraft.values import codec

PART_KEYS = 250
PART_BYTES = 128 * 1024
"""Approximate chunk size. Client latency on both shards grows in proportion."""
QUIET_FACTOR = 4
"""Chunk size multiplier on a lightly loaded node, since each entry costs every replica an fsync."""
NEVER_LARGE = 1 << 62

NamedKey = tuple[bytes, bytes]
"""A database number and a key."""


class Copy:
    """Iterates over all keys in the given slots, reading each chunk on demand."""

    def __init__(
        self, keyspace: Keyspace, slots: SlotRanges, changed: Collection[NamedKey], *, divides: bool,
        is_quiet: Callable[[], bool],
    ) -> None:  # fmt: skip
        """`slots` must be ascending, since one cursor covers them all. `changed` holds the keys to be resent. `divides`
        says whether the destination accepts values in portions."""
        self._ranges = [(first << CRC_BITS, last + 1 << CRC_BITS) for first, last in slots]
        self._changed, self._divides, self._is_quiet = changed, divides, is_quiet
        numbered = keyspace.by_word().items()
        self._sized = [(number, database, database.size) for number, database in numbered if database.size]
        self._next_places = {number: 0 for number, *_ in self._sized}
        """The copy cursor of each database."""

    def is_ahead(self, number: bytes, key: bytes) -> bool:
        """Whether a key is ahead of the cursor, so that its changes need no tracking."""
        next_place = self._next_places.get(number, PLACES)
        return next_place < PLACES and place_of(key) >= next_place

    def percent(self) -> int:
        """Estimate the percentage copied, assuming that keys are evenly distributed over the slots."""
        places = sum(end - first for first, end in self._ranges)
        done = sum(
            size * sum(max(0, min(end, self._next_places[number]) - first) for first, end in self._ranges)
            for number, _, size in self._sized
        )
        return 100 * done // (places * sum(size for *_, size in self._sized) or 1)

    def __iter__(self) -> Iterator[tuple[Recipe, Bulk]]:
        for number, database, _ in self._sized:
            for first, end in self._ranges:
                yield from self._of_range(number, database, first, end)
            self._next_places[number] = PLACES

    def _of_range(self, number: bytes, database: Database, first: int, end: int) -> Iterator[tuple[Recipe, Bulk]]:
        large_bytes = PART_BYTES if self._divides and number != RECEIPTS else NEVER_LARGE
        while first < end:
            factor = QUIET_FACTOR if self._is_quiet() else 1
            span = Span(number, first, end, factor * PART_KEYS, factor * PART_BYTES, large_bytes)
            found, large, first = bulk.gather(database, span)
            self._next_places[number] = first
            if found.string_keys or found.keys:
                yield span, found
            for key in large:
                if (number, key) not in self._changed:
                    yield from _portions(database, (number, key), self._changed)


def parts(
    keyspace: Keyspace, keys: Iterable[NamedKey], changed: Collection[NamedKey], now_ms: int, *, divides: bool,
    is_quiet: Callable[[], bool],
) -> Iterator[list[bytes]]:  # fmt: skip
    """Yield chunks of flattened (database, key, record) triples, read on demand. See `Copy` for the other arguments."""
    part: list[bytes] = []
    size, factor = 0, 1
    for named in keys:
        for number, key, record in _records(keyspace, named, changed, now_ms, divides):
            part += number, key, record
            size += len(key) + len(record)
            if size >= factor * PART_BYTES or len(part) >= 3 * factor * PART_KEYS or number != named[0]:
                yield part
                part, size, factor = [], 0, QUIET_FACTOR if is_quiet() else 1
    if part:
        yield part


def _records(
    keyspace: Keyspace, named: NamedKey, changed: Collection[NamedKey], now_ms: int, divides: bool
) -> Iterator[tuple[bytes, bytes, bytes]]:
    number, key = named
    database = keyspace.receipts if number == RECEIPTS else keyspace.database(int(number))
    value, deadline_ms = database.peek(key), database.deadlines.get(key)
    is_whole = not divides or number == RECEIPTS
    if value is None or (deadline_ms is not None and deadline_ms <= now_ms):
        yield number, key, b""
    elif is_whole or (len(value) if type(value) is bytes else value_bytes(value)) <= PART_BYTES:
        yield number, key, codec.encode(value, deadline_ms)
    else:
        for _, each in _portions(database, named, changed):
            yield each.database, key, each.records[0]


def _portions(database: Database, named: NamedKey, changed: Collection[NamedKey]) -> Iterator[tuple[Portion, Bulk]]:
    """Yield a large value in portions, stopping if it changes."""
    value = database.peek(named[1])
    for portion in () if value is None else bulk.portions(*named, value, PART_KEYS, PART_BYTES):
        found = None if portion.start and named in changed else bulk.maybe_portion(database, portion)
        if found is None:
            return
        yield portion, found
