"""Finds a database's spilled keys in the image: singly by their records, and in order by the key index."""

from __future__ import annotations

from collections.abc import Container, Sequence
from itertools import compress
from typing import NamedTuple

from redraft.keyspace.cold.lost_values import is_loss_record, lost_marker
from redraft.keyspace.cold.marker import Cold, cold_marker
from redraft.keyspace.cold.store import ColdStore
from redraft.keyspace.segments import HASH_SHIFT, SEGMENT_MASK
from redraft.keyspace.sizes import PACKED_BYTES
from redraft.keyspace.spill.rows import KEY_OFFSETS, Order, position_entries, row_prefix, row_range
from redraft.keyspace.stored_index import StoredIndex
from redraft.values import codec
from redraft.values.codec import DEADLINE_BYTES, HAS_DEADLINE, TAG_STRING_RAW, TYPE_MASK
from redraft.values.packed import is_packable

MAX_FOUND_KEYS = 32_768
MAX_FOUND_BYTES = 4 << 20
"""Limits of the recent lookups that are remembered."""
MAX_BATCH_KEYS = 1024
"""The most records that are read in one call. Large values lower it."""


class Found(NamedTuple):
    """A spilled key."""

    marker: Cold
    deadline_ms: int | None
    record: bytes


class Page(NamedTuple):
    """Consecutive entries of one order."""

    entries: list[bytes]
    following: bytes | None
    """Where the next page starts; None if there is none."""


class StoredKeys:
    """The spilled keys of one database. Its methods raise ColdReadError, StorageError."""

    def __init__(
        self, generation: int, store: ColdStore, index: StoredIndex, segments: Sequence[Container[bytes]]
    ) -> None:
        """`segments` are the database's, and have the keys that are in memory."""
        self._generation = generation
        self._store = store
        self._index = index
        self._segments = segments
        self.found: dict[bytes, Found | None] = {}
        """Recent lookups, with None for a missing key. Valid for keys that are neither in memory nor toggled."""
        self._found_bytes = 0
        self._record_bytes = MAX_FOUND_BYTES // 16
        """The mean size of the records in the last batch that had any."""

    def forget(self) -> None:
        """Drop the remembered lookups. This must follow each flush."""
        self.found = {}
        self._found_bytes = 0

    def not_in_memory(self, keys: Sequence[bytes]) -> list[bytes]:
        """Those of `keys` that are spilled if the image has them."""
        segments = self._segments
        return self._index.untoggled(
            [key for key in keys if key not in segments[hash(key) >> HASH_SHIFT & SEGMENT_MASK]]
        )

    def unknown(self, keys: Sequence[bytes]) -> list[bytes]:
        """Those of `keys` whose lookup would read the image."""
        found = self.found
        return self.not_in_memory([key for key in keys if key not in found] if found else keys)

    # Lookups.

    def find(self, key: bytes) -> Found | None:
        """Look up a key that is not in memory."""
        index = self._index
        if key in index.changes.toggled or (index.frozen and index.is_toggled(key)):
            return None
        try:
            return self.found[key]
        except KeyError:
            self._make_room(1)
            record = self._store.find(self._generation, key)
            self._found_bytes += len(key) + len(record)
            found = self.found[key] = self._describe(key, record) if record else None
            return found

    def look_up(self, keys: Sequence[bytes]) -> None:
        """Prepare `find` for the leading keys, with fewer calls to the disk. Unreadable records are left to it."""
        unknown = self.unknown(keys[:MAX_FOUND_KEYS])
        self._make_room(len(unknown))
        first = 0
        while first < len(unknown) and self._found_bytes < MAX_FOUND_BYTES:
            count = min(MAX_BATCH_KEYS, 1 + MAX_FOUND_BYTES // (2 * self._record_bytes))
            self._remember(self._store.read_for_lookup(self._generation, unknown[first : first + count]))
            first += count

    def _make_room(self, keys: int) -> None:
        if keys and (len(self.found) + keys > MAX_FOUND_KEYS or self._found_bytes > MAX_FOUND_BYTES // 2):
            self.forget()

    def _remember(self, results: list[tuple[bytes, bytes | None]]) -> None:
        found, size_bytes = self.found, 0
        for key, record in results:
            size_bytes += len(key)
            if record:
                found[key] = self._describe(key, record)
                size_bytes += len(record)
            elif record is not None:
                found[key] = None
        self._found_bytes += size_bytes
        self._record_bytes = max(1, size_bytes // (len(results) or 1), self._record_bytes // 16)

    def _describe(self, key: bytes, record: bytes) -> Found:
        tag = record[0]
        deadline_ms = codec.deadline_of(record) if tag & HAS_DEADLINE else None
        bare_bytes = len(record) if deadline_ms is None else len(record) - DEADLINE_BYTES
        if tag & TYPE_MASK <= TAG_STRING_RAW:
            return Found(cold_marker(b"string", bare_bytes - 1), deadline_ms, record)
        if is_loss_record(record):
            return Found(lost_marker(record), deadline_ms, record)
        if (cls := codec.COLLECTIONS.get(tag & TYPE_MASK)) is None:
            raise self._store.halt_replica("the record of a spilled key has an unknown type")
        size = bare_bytes + PACKED_BYTES if is_packable(record) else self._stored_size(key) or bare_bytes
        return Found(cold_marker(cls.type_name, size), deadline_ms, record)

    def _stored_size(self, key: bytes) -> int:
        row = self._store.read_row(row_prefix(self._generation, Order.POSITION) + position_entries([key])[0])
        return int(row or 0)

    # Ranges.

    def rows(self, order: Order, start: bytes, end: bytes | None, count: int) -> Page:
        """The first `count` entries in [`start`, `end`), including those of keys in memory and of deleted keys."""
        first, last = row_range(self._generation, order, start, end)
        length = len(first) - len(start)
        entries = [row[length:] for row in self._store.list_rows(first, last, count)]
        return Page(entries, entries[-1] + b"\0" if len(entries) == count else None)

    def spilled(self, order: Order, start: bytes, end: bytes | None, count: int) -> Page:
        """The entries of spilled keys among `rows`."""
        entries, following = self.rows(order, start, end, count)
        offset = KEY_OFFSETS[order]
        if not offset:
            return Page(self.not_in_memory(entries), following)
        keys = [entry[offset:] for entry in entries]
        if len(spilled := self.not_in_memory(keys)) < len(keys):
            entries = list(compress(entries, map({*spilled}.__contains__, keys)))
        return Page(entries, following)
