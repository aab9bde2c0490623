"""The key index of an image that is held in a dict (`keyspace.spill`)."""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping
from functools import partial

from redraft.keyspace import idempotency
from redraft.keyspace.cache.value_cache import NO_LIMIT
from redraft.keyspace.database import Database
from redraft.keyspace.image_keys import key_of, prefix_of
from redraft.keyspace.keyspace import Keyspace, KeyspaceMeta
from redraft.keyspace.scan_index import POSITIONS, scan_position
from redraft.keyspace.spill.indexing import pinned_records
from redraft.keyspace.spill.rows import ROWS_PREFIX, Order, deadline_entry, position_entry, row_prefix
from redraft.keyspace.stored_index import is_complete
from redraft.slots import key_slot
from redraft.values import codec
from redraft.values.paged import header

READ_AHEAD_ROWS = 20


def list_keys(records: Mapping[bytes, bytes], start: bytes, end: bytes, count: int) -> list[bytes]:
    """Implements `ShardStorage.list_keys`."""
    return sorted([key for key in records if start <= key < end])[:count]


def read_ahead(records: Mapping[bytes, bytes], start: bytes, end: bytes) -> bytes:
    """Implements `ShardStorage.read_ahead`, with a window of few rows."""
    return [*list_keys(records, start, end, READ_AHEAD_ROWS + 1)[READ_AHEAD_ROWS:], end][0]


class RecordsImage:
    """Implements `ImageSource` for the dict `records`."""

    def __init__(self, records: dict[bytes, bytes]) -> None:
        self.records = records

    def read(self, image_key: bytes) -> bytes | None:
        return self.records.get(image_key)

    def read_all(self, image_keys: list[bytes]) -> list[bytes | None]:
        return list(map(self.read, image_keys))

    def list_keys(self, start: bytes, end: bytes, count: int) -> list[bytes]:
        return list_keys(self.records, start, end, count)

    def read_ahead(self, start: bytes, end: bytes) -> bytes:
        return read_ahead(self.records, start, end)


def load_image(meta: KeyspaceMeta, records: Mapping[bytes, bytes], cache_bytes: int = NO_LIMIT) -> Keyspace:
    """Load an image as a server does: only the pinned keys if it has a complete key index."""
    if meta.key_index is None or not is_complete(meta.key_index):
        return Keyspace.load(meta, sorted(records.items()), cache_bytes=cache_bytes)
    pinned = pinned_records(meta.key_index, records.get, partial(list_keys, records))
    return Keyspace.load(meta, pinned, cache_bytes=cache_bytes)


def is_live(image_key: bytes, prefixes: set[bytes]) -> bool:
    """Whether a record or a row belongs to a generation with one of these prefixes."""
    return image_key.removeprefix(ROWS_PREFIX)[:4] in prefixes


def records_in(records: Mapping[bytes, bytes], generation: int) -> dict[bytes, bytes]:
    """One database's records, by key."""
    prefix = prefix_of(generation, has_slots=True)
    return {key_of(key, has_slots=True): record for key, record in records.items() if key.startswith(prefix)}


def spilled_records(records: Mapping[bytes, bytes], database: Database) -> dict[bytes, bytes]:
    """The records of a database's spilled keys, found without its own lookups."""
    if not database.spilled or (index := database.stored_index) is None:
        return {}
    stored = records_in(records, database.generation).items()
    return {key: record for key, record in stored if database.resident(key) is None and not index.is_toggled(key)}


def check_spilled(records: Mapping[bytes, bytes], database: Database) -> None:
    """Assert that a database's counts and bounds agree with the keys that are only in the image."""
    if (index := database.stored_index) is None or not index.is_usable:
        assert not database.spilled, "keys have spilled without a complete key index"
        return
    stored = records_in(records, database.generation)
    spilled = {
        key: each for key, each in stored.items() if database.resident(key) is None and not index.is_toggled(key)
    }
    assert len(spilled) == database.spilled, f"{database.spilled} keys count as spilled, but these are: {[*spilled]}"
    assert sum(map(len, spilled)) == database.footprint.spilled_key_bytes, "the size of the spilled keys is wrong"
    deadlines = [each for each in map(codec.deadline_of, spilled.values()) if each is not None]
    assert len(deadlines) == database.deadlines.spilled, "the count of spilled deadlines is wrong"
    assert all(database.expiry_index.floor_ms <= each for each in deadlines), "a spilled deadline would be missed"
    keys = [*spilled, *[key for segment in database.segments for key in segment]]
    assert database.count_by_slot() == Counter(map(key_slot, keys)), "the counts by slot are wrong"


def check_rows(meta: KeyspaceMeta, records: Mapping[bytes, bytes]) -> None:
    """Assert that an image's rows and summaries agree with its records."""
    rows = {key for key in records if key.startswith(ROWS_PREFIX)}
    if meta.key_index is None:
        assert not rows, "an image without a key index has rows"
        return
    for generation in (*meta.generations, idempotency.GENERATION):
        stored, summary = records_in(records, generation), meta.key_index.get(generation)
        assert (summary is None) == (not stored), "a summary is missing or superfluous"
        for key, record in stored.items():
            assert summary is not None
            own = {row_prefix(generation, Order.NAME) + key}
            own.add(row_prefix(generation, Order.POSITION) + position_entry(scan_position(key), key))
            if (deadline_ms := codec.deadline_of(record)) is not None:
                own.add(row_prefix(generation, Order.DEADLINE) + deadline_entry(deadline_ms, key))
            pinned = row_prefix(generation, Order.PINNED) + key
            if header.is_header(record):
                own.add(pinned)
            assert scan_position(key) >= summary.indexed_to or own <= rows, f"{key!r} lacks the rows {own - rows}"
            rows -= {*own, pinned}
        if summary is not None and summary.indexed_to == POSITIONS:
            deadlines = [each for each in map(codec.deadline_of, stored.values()) if each is not None]
            found = len(stored), sum(map(len, stored)), len(deadlines), Counter(map(key_slot, stored))
            expected = summary.keys, summary.key_bytes, summary.deadlines, summary.keys_by_slot
            assert found == expected, "a summary does not match its records"
            assert all(summary.first_deadline_ms <= each for each in deadlines), "a summary's first deadline is late"
    assert not rows, f"these rows have no record: {sorted(rows)}"
