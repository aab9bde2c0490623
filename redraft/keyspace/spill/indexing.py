"""Builds an image's key index in the background, and keeps each database's part of it in step with the flushes.

From `begin` on, every flush maintains the rows of the keys that it writes. `index_old_keys` walks the other keys in
scan order, and leaves their rows to the next flush. The meta record has the position of that walk, so a restart
continues it. Until the index is complete, no key spills and a restart loads all keys.

A flush into a new image writes no rows. Indexing then begins again.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator

from redraft.errors import CorruptDataError
from redraft.keyspace.cold.marker import Cold
from redraft.keyspace.cold.store import RangeSource
from redraft.keyspace.database import Database
from redraft.keyspace.image_keys import image_key, key_of, prefix_of
from redraft.keyspace.scan_index import POSITIONS
from redraft.keyspace.sizes import counted_bytes
from redraft.keyspace.slot_counts import COUNTED_KEYS
from redraft.keyspace.spill.residency import add_unloaded
from redraft.keyspace.spill.rows import MAX_MS, Order, pinned_tags, row_prefix, rows_end
from redraft.keyspace.spill.spilled_database import SpilledDatabase
from redraft.keyspace.stored_index import OldKey, StoredIndex, Summaries, Summary
from redraft.values.btree.paged import Paged

STEP_KEYS = 256
"""The number of keys that one step walks."""
PINNED_PAGE = 4096
ROW_BYTES = 24
"""The size of a row without its key, including RocksDB's sequence number."""


def begin(database: Database, *, is_usable: bool = False) -> StoredIndex:
    """Start tracking the changes that affect a database's rows."""
    index = database.stored_index = StoredIndex(0 if database.size else POSITIONS, is_usable=is_usable)
    database.deadlines.outdated = index.changes.outdated
    if not database.size:
        database.count_slots(1)
    return index


def resume(database: Database, summary: Summary | None, pinned: list[bytes], *, is_usable: bool) -> None:
    """Like `begin`, for a database that was just loaded. `pinned` has the image keys of all loaded pinned records."""
    index = begin(database, is_usable=is_usable)
    prefix = prefix_of(database.generation, has_slots=True)
    index.pinned = {key_of(name, has_slots=True) for name in pinned if name.startswith(prefix)}
    if summary is not None:
        index.indexed_to = summary.indexed_to
        if summary.indexed_to == POSITIONS:
            add_unloaded(database, summary)


def noting_pinned(records: Iterable[tuple[bytes, bytes]], pinned: list[bytes]) -> Iterator[tuple[bytes, bytes]]:
    """Pass on an image's records, and append the image keys of the pinned ones to a list."""
    tags = pinned_tags()
    for key, record in records:
        if record and record[0] in tags:
            pinned.append(key)
        yield key, record


def has_old_keys(database: Database) -> bool:
    """Whether `index_old_keys` has work."""
    return database.stored_index is not None and database.stored_index.indexed_to < POSITIONS


def end(database: Database) -> None:
    """Forget the rows of an image that was replaced."""
    assert not database.spilled
    if isinstance(database, SpilledDatabase):
        database.settle()
    database.stored_index = database.deadlines.outdated = None


def freeze(database: Database) -> None:
    """Set a database's changes aside for a flush that begins now."""
    if (index := database.stored_index) is not None:
        index.freeze()
        database.deadlines.outdated = index.changes.outdated


def count_unwritten(database: Database) -> int:
    """The number of old keys whose rows wait for the next flush."""
    return 0 if database.stored_index is None else len(database.stored_index.changes.old_keys)


def index_old_keys(database: Database) -> None:
    """Take a step toward the counts and rows of the keys that are older than the index."""
    index = database.stored_index
    assert index is not None
    if database.count_slots(COUNTED_KEYS) or database.positions.prepare(COUNTED_KEYS):
        return
    keys, index.indexed_to = database.next_batch(index.indexed_to, POSITIONS, STEP_KEYS)
    for key in keys:
        state = index.changes.old_keys[key] = _state_of(database, key)
        if state.is_pinned:
            index.pinned.add(key)


def _state_of(database: Database, key: bytes) -> OldKey:
    value: object = database.resident(key)
    is_string = isinstance(value, (bytes, bytearray)) or (type(value) is Cold and value.type_name == b"string")
    is_pinned = isinstance(value, Paged) or key in database.field_deadlines or key in database.footprint.catalog
    return OldKey(database.deadlines.get(key), None if is_string else value_size(database, key), is_pinned)


def value_size(database: Database, key: bytes) -> int:
    """The counted size of a key's value; 0 if the key is not in memory."""
    value, footprint = database.resident(key), database.footprint
    if value is None:
        return 0
    return footprint.measure(key, value) if key in footprint.uncounted else counted_bytes(value)


def rows_bytes(database: Database) -> int:
    """Estimate the uncompressed size of a database's rows."""
    if database.stored_index is None or not database.size:
        return 0
    rows = 2 * database.size + database.deadlines.size
    return rows * (ROW_BYTES + database.footprint.key_bytes // database.size)


def summarize_all(databases: Iterable[Database]) -> Summaries:
    """The totals for a flush that begins now."""
    return {database.generation: _summarize(database) for database in databases if database.size}


def _summarize(database: Database) -> Summary:
    index, footprint, deadlines = database.stored_index, database.footprint, database.deadlines
    assert index is not None
    if index.indexed_to < POSITIONS:
        return Summary(index.indexed_to)
    footprint.count_large(database.resident)
    return Summary(
        POSITIONS, database.size, footprint.key_bytes, footprint.held_bytes, deadlines.size,
        min(database.first_deadline_ms(), MAX_MS), database.mean_deadline_ms(), dict(database.count_by_slot()),
    )  # fmt: skip


def pinned_records(
    summaries: Summaries, read: Callable[[bytes], bytes | None], list_rows: RangeSource
) -> Iterator[tuple[bytes, bytes]]:
    """The records of an image's pinned keys, in order. Raises CorruptDataError, StorageError."""
    for generation in sorted(summaries, key=lambda number: row_prefix(number, Order.PINNED)):
        prefix = start = row_prefix(generation, Order.PINNED)
        image_keys: list[bytes] = []
        while rows := list_rows(start, rows_end(generation, Order.PINNED), PINNED_PAGE):
            image_keys += [image_key(generation, row[len(prefix) :], has_slots=True) for row in rows]
            start = rows[-1] + b"\0"
        image_keys.sort(reverse=True)
        while image_keys:
            if (record := read(key := image_keys.pop())) is None:
                raise CorruptDataError("the record of a pinned key is missing")
            yield key, record
