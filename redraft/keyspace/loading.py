"""Loads an image's records into databases, keeping values resident only while they fit the cache budget.

Strings and small collections are not decoded. A large collection is, even if it stays cold, to measure its size.
"""

from __future__ import annotations

import struct
from collections.abc import Callable, Iterable
from itertools import chain

from redraft.keyspace.cold.lost_values import is_loss_record, lost_marker
from redraft.keyspace.cold.marker import Stored, marker_of, ttl_summary
from redraft.keyspace.database import Database
from redraft.keyspace.sizes import PACKED_BYTES, VALUE_BYTES, value_bytes
from redraft.values.codec import DEADLINE_BYTES, HAS_DEADLINE, TAG_EXPIRING_HASH, TAG_STRING, TYPE_MASK, deadline_of
from redraft.values.field_times import TtlSummary
from redraft.values.packed import HEAD_BYTES, MAX_BYTES, SMALL_HEADS, Packed, from_record, from_untrusted

_EXPIRING_STRING = TAG_STRING | HAS_DEADLINE
_deadline_of = struct.Struct(">xq").unpack_from


class ImageLoader:
    """One pass over the records of an image. See `Keyspace.load` for the arguments."""

    def __init__(
        self,
        records: Iterable[tuple[bytes, bytes]],
        progress: Callable[[int], None] | None,
        progress_keys: int,
        cache_bytes: int,
        *,
        has_slots: bool,
        validates: bool,
    ) -> None:
        self._records = iter(records)
        self._next = next(self._records, None)
        """The first record of the next generation."""
        self._progress, self._progress_keys = progress, progress_keys
        self._free_bytes = cache_bytes
        self._has_slots = has_slots
        self._validates = validates
        self._loaded = 0

    def next_prefix(self) -> bytes | None:
        """The image key prefix of the next generation, or None at the end."""
        return None if self._next is None else self._next[0][:4]

    def skip(self) -> None:
        """Skip the next generation."""
        prefix = self.next_prefix()
        self._next = next((item for item in self._records if item[0][:4] != prefix), None)

    def load(self, database: Database) -> None:
        """Load the next generation into an empty database. Raises CorruptDataError."""
        summaries: dict[int, TtlSummary] = {}
        keys, values, deadlines = self._columns(summaries)
        hashes = {keys[row]: summary for row, summary in summaries.items()}
        database.load(keys, values, deadlines, by_slot=self._has_slots)
        database.field_deadlines.load(hashes)

    def _columns(self, summaries: dict[int, TtlSummary]) -> tuple[list[bytes], list[Stored], list[int | None]]:
        """Read the keys, values and deadlines, and add field TTLs to `summaries` by row. The common cases of
        `from_record` are inlined for speed."""
        keys: list[bytes] = []
        values, deadlines = [], []
        first, self._next = self._next, None
        assert first is not None
        end = (int.from_bytes(first[0][:4], "big") + 1).to_bytes(4, "big")
        key_start = 6 if self._has_slots else 4
        decode, trusted_bytes = (from_untrusted, 0) if self._validates else (from_record, MAX_BYTES)
        free_bytes, loaded, progress_keys = self._free_bytes, self._loaded, self._progress_keys
        value: Stored
        for image_key, record in chain([first], self._records):
            if image_key >= end:
                self._next = image_key, record
                break
            size, deadline_ms = len(record), None
            tag = record[0] if size else -1
            if tag == TAG_STRING:
                value, size = record[1:], size - 1
            elif tag == _EXPIRING_STRING and size > DEADLINE_BYTES:
                value = record[1 + DEADLINE_BYTES :]
                size, deadline_ms = len(value), _deadline_of(record)[0]
            elif size <= trusted_bytes and record[:HEAD_BYTES] in SMALL_HEADS:
                value, size = Packed(record), size + PACKED_BYTES
            elif is_loss_record(record):
                value, size, deadline_ms = lost_marker(record), 0, deadline_of(record)
                if summary := ttl_summary(value):
                    summaries[len(keys)] = summary
            else:
                value, deadline_ms = decode(record)
                size = len(value) + PACKED_BYTES if type(value) is Packed else value_bytes(value)
                if tag & TYPE_MASK == TAG_EXPIRING_HASH and (summary := ttl_summary(value)):
                    summaries[len(keys)] = summary
            if size + VALUE_BYTES <= free_bytes:
                free_bytes -= size + VALUE_BYTES
            else:
                value = marker_of(value, size)
            keys.append(image_key[key_start:])
            values.append(value)
            deadlines.append(deadline_ms)
            loaded += 1
            if not loaded % progress_keys and self._progress is not None:
                self._progress(loaded)
        self._free_bytes, self._loaded = free_bytes, loaded
        return keys, values, deadlines
