"""A stream's deduplication state: for each producer, the entries that its recent idempotent ids have added.

A record expires `duration_s` after the time in its entry's id. Lookups ignore expired records, so expiry needs no log
entry. Later writes to the stream free them.

Each producer's records are copy-on-write, so a snapshot costs one pointer per producer.

Invariant (`check`): every producer has between 1 and `max_size` records, which add up to the length.
"""

from __future__ import annotations

import struct
from collections import OrderedDict
from collections.abc import Iterator
from itertools import islice, takewhile

from xxhash import xxh3_128_intdigest

from redraft.values.overlay import overlay
from redraft.values.sizes import string_bytes, strings_bytes
from redraft.values.stream_node import MASK64, Fields
from redraft.values.thresholds import DEFAULT_DURATION_S, DEFAULT_SIZE

RECLAIMED_PRODUCERS = 4
"""The maximum number of inactive producers that one write frees."""
PRODUCER_BYTES = 340
RECORD_BYTES = 70
EMPTY_BYTES = 448

Records = dict[bytes, int]
"""Entry ids by idempotent id, oldest first."""


def content_id(fields: Fields) -> bytes:
    """The idempotent id for IDMPAUTO, which ignores the order of the field-value pairs. It equals that of Redis, so
    imported and exported records stay effective."""
    low = high = mixed = 0
    for name, value in zip(fields[::2], fields[1::2], strict=True):
        digest = xxh3_128_intdigest(name + len(name).to_bytes(8, "little") + value)
        low, high, mixed = low + digest & MASK64, high + (digest >> 64) & MASK64, mixed ^ digest
    return struct.pack("<2Q", low ^ _rotated(mixed >> 64), high ^ _rotated(mixed & MASK64))


def _rotated(word: int) -> int:
    return (word << 1 & MASK64) | word >> 63


def first_unexpired(duration_s: int, now_ms: int) -> int:
    """The lowest entry id whose record has not expired."""
    return now_ms - duration_s * 1000 + 1 << 64


class Producers:
    """The settings, counters and records of idempotent XADD. Its length counts the records, expired ones included."""

    __slots__ = ("_records", "_size", "_strings_bytes", "_unshared", "added", "duplicates", "duration_s", "max_size")

    def __init__(
        self, duration_s: int = DEFAULT_DURATION_S, max_size: int = DEFAULT_SIZE, added: int = 0, duplicates: int = 0
    ) -> None:
        self.duration_s = duration_s
        self.max_size = max_size
        """The maximum number of records per producer."""
        self.added = added
        """Records ever added."""
        self.duplicates = duplicates
        """Duplicates ever detected."""
        self._records: OrderedDict[bytes, Records] = OrderedDict()
        """By producer, least recently active first."""
        self._unshared: set[bytes] = set()
        self._size = self._strings_bytes = 0

    def __len__(self) -> int:
        return self._size

    def __iter__(self) -> Iterator[tuple[bytes, Records]]:
        return iter(self._records.items())

    @property
    def producer_count(self) -> int:
        """The number of producers, expired ones included."""
        return len(self._records)

    @property
    def header(self) -> tuple[int, int, int, int]:
        """The settings and counters, in the constructor's order."""
        return self.duration_s, self.max_size, self.added, self.duplicates

    def _first_unexpired(self, now_ms: int) -> int:
        return first_unexpired(self.duration_s, now_ms)

    def maybe_entry_id(self, producer: bytes, idempotent_id: bytes, now_ms: int) -> int | None:
        """The id of the entry that was added for an idempotent id, unless the record has expired."""
        number = self._records.get(producer, {}).get(idempotent_id)
        return None if number is None or number < self._first_unexpired(now_ms) else number

    def unexpired(self, now_ms: int) -> Iterator[tuple[bytes, Records]]:
        """Each producer that has unexpired records, with those. Read-only."""
        first = self._first_unexpired(now_ms)
        for producer, records in self:
            if min(records.values()) >= first:
                yield producer, records
            elif kept := {each: number for each, number in records.items() if number >= first}:
                yield producer, kept

    def count_unexpired(self, now_ms: int) -> tuple[int, int]:
        """The number of producers that have unexpired records, and of those records."""
        lengths = [len(records) for _, records in self.unexpired(now_ms)]
        return len(lengths), sum(lengths)

    def record(self, producer: bytes, idempotent_id: bytes, number: int) -> None:
        """Add a record, evicting the producer's oldest one if it has too many."""
        if producer not in self._records:
            self._strings_bytes += string_bytes(producer)
        elif producer not in self._unshared:  # both containers then hold the same object for the name
            self._records[producer] = self._records.pop(producer)
        records = self._own(producer)
        self._records.move_to_end(producer)
        self._size -= len(records)
        if records.pop(idempotent_id, None) is None:
            self._strings_bytes += string_bytes(idempotent_id)
        records[idempotent_id] = number
        if len(records) > self.max_size:
            oldest = next(iter(records))
            del records[oldest]
            self._strings_bytes -= string_bytes(oldest)
        self._size += len(records)
        self.added += 1

    def reclaim(self, now_ms: int) -> None:
        """Free the expired records of the least recently active producers."""
        first = self._first_unexpired(now_ms)
        for producer, records in list(islice(self, RECLAIMED_PRODUCERS)):
            expired = list(takewhile(lambda item: item[1] < first, records.items()))
            self._size -= len(expired)
            for idempotent_id, _ in expired:
                self._strings_bytes -= string_bytes(idempotent_id)
            if len(expired) < len(records):
                for idempotent_id, _ in expired:
                    del self._own(producer)[idempotent_id]
                return
            del self._records[producer]
            self._strings_bytes -= string_bytes(producer)
            self._unshared.discard(producer)

    def _own(self, producer: bytes) -> Records:
        if producer not in self._unshared:
            self._unshared.add(producer)
            self._records[producer] = self._records.get(producer, {}).copy()
        return self._records[producer]

    def adopt(self, producer: bytes, records: Records) -> None:
        """Set a producer's records, which are treated as shared. An existing producer keeps its position."""
        self._uncount(producer)
        self._records[producer] = records
        self._size += len(records)
        self._strings_bytes += string_bytes(producer) + strings_bytes(records)

    def discard(self, producer: bytes) -> None:
        """Remove a producer, if it exists."""
        self._uncount(producer)
        self._records.pop(producer, None)

    def _uncount(self, producer: bytes) -> None:
        if records := self._records.get(producer):
            self._size -= len(records)
            self._strings_bytes -= string_bytes(producer) + strings_bytes(records)
            self._unshared.discard(producer)

    def copy(self) -> Producers:
        """Return an independent copy."""
        clone = Producers(*self.header)
        clone._records, clone._size, clone._strings_bytes = self._records.copy(), self._size, self._strings_bytes
        self._unshared.clear()
        return clone

    def fork(self) -> Producers:
        """See `Group.fork`."""
        clone = Producers(*self.header)
        clone._records, clone._size, clone._strings_bytes = overlay(self._records), self._size, self._strings_bytes
        return clone

    def portion(self, start: int, end: int) -> Producers:
        """An independent copy with the producers whose first record is at a position in [`start`, `end`)."""
        clone = Producers(*self.header)
        self._unshared.clear()
        position = 0
        for producer, records in self:
            if position >= end:
                break
            if position >= start:
                clone.adopt(producer, records)
            position += len(records)
        return clone

    def release(self, count: int) -> int:
        """Free about `count` records of a discarded stream and return the number freed."""
        freed = 0
        while self._records and freed < count:
            freed += len(self._records.popitem()[1])
        self._size -= freed
        return freed

    def memory_bytes(self) -> int:
        """Memory usage."""
        return EMPTY_BYTES + PRODUCER_BYTES * len(self._records) + RECORD_BYTES * self._size + self._strings_bytes

    def check(self) -> None:
        """Assert the invariants."""
        assert all(0 < len(records) <= self.max_size for _, records in self)
        assert self._size == sum(len(records) for _, records in self)
        assert self._strings_bytes == sum(string_bytes(name) + strings_bytes(records) for name, records in self)
        assert self._unshared <= self._records.keys()
