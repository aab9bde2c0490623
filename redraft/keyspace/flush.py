"""Incremental flush: writes the keys changed since the previous flush to the image, sorted, as of one log index.

When the flush of index N starts, each database's dirty set becomes `waiting`. A command that is about to change one of
these keys first calls `save`, which preserves its state as of N. Unchanged keys are read from the live database. This
needs no fork and no pause, and copies only what changes during the flush.

Strings written by runs (SET, MSET, INCR and similar) skip copy-on-write: `strings` already holds their values as of N,
so neither the flush nor later writes need a lookup. With a million random keys and a flush every 100,000, this cuts the
combined cost of writing and flushing by a fifth.

Work is divided into small units (one sort, one record, one piece of a large collection) to fit a tick's time budget.
Sorting a million keys at once would take half a second, so keys are partitioned by slot and each slot is sorted just
before it is written. A very large slot, or an image without slot prefixes (`image_keys`), is partitioned further by
sampled pivots.

Whole slots are dirty after a migration or when the image is rebuilt. The flush *walks* these in scan order
(`scan_index`), adds their keys to `waiting` in batches, and writes each slot once the walk has passed it. A key that
changes ahead of the walk is saved too, and joins the next batch.

Strings, small collections and deletions are written in small batches. A batch with anything else is written key by key.
The record of a cold value is copied from the image, which does not change until the flush is ingested. A paged
value is frozen in constant time, and its pages follow all records (`page_flush`). The rows of a key index come
between the two (`spill.row_flush`).

Invariants: keys in `waiting` or `strings` are not written yet, and `waiting` takes precedence; a key in `saved` is in
`waiting` or joins the next batch; `saved` and `strings` never hold state newer than N.

The caller schedules the flush. The writer owns the files and makes them durable.
"""

from __future__ import annotations

from collections import defaultdict, deque
from collections.abc import Generator, Iterable, Iterator, Mapping
from functools import partial
from heapq import nlargest
from itertools import chain, islice
from typing import TYPE_CHECKING

from redraft.ids import SLOT_COUNT
from redraft.keyspace import database_memory
from redraft.keyspace.cache.staging import cold_among
from redraft.keyspace.cold.marker import ChangeSet, Cold, Stored
from redraft.keyspace.cold.store import ColdKey
from redraft.keyspace.database import ALL_SLOTS
from redraft.keyspace.image_keys import prefix_of
from redraft.keyspace.in_flight import InFlightKeys
from redraft.keyspace.page_flush import PageFlush
from redraft.keyspace.partition import MAX_BUCKET_KEYS, RUN_KEYS, RUN_UNITS, divide
from redraft.keyspace.record_writer import RecordWriter
from redraft.keyspace.scan_index import CRC_BITS, scan_position
from redraft.keyspace.spill.indexing import value_size
from redraft.keyspace.spill.row_flush import RowFlush
from redraft.slots import key_slot, ranges_in, slots_of
from redraft.values import codec
from redraft.values.btree.paged import Paged
from redraft.values.packed import Packed

if TYPE_CHECKING:
    from redraft.keyspace.database import Database
    from redraft.keyspace.lazy_free import LazyFreeQueue

FEW_SLOTS = 1024
"""Below this many dirty slots, sort their numbers instead of iterating over all slots."""
COLD_UNITS = 16
"""The cost of copying a cold record."""
BATCH_KEYS = 64
"""The number of short strings written per step."""
LONG_BYTES = 1 << 16
"""A longer string is written in a step of its own."""
SAMPLED_KEYS = 20_000


Saved = bytes | tuple[codec.FrozenRecord | Paged | Cold, int | None]
"""A key's encoded record, or its frozen, paged or cold value and deadline (Unix ms)."""
DELETED = b""
"""Stands for the record of a deleted key. A real record is never empty."""


class DatabaseFlush:
    """The flush of one database."""

    __slots__ = (
        "_changed_ahead",
        "_database",
        "_has_slots",
        "_in_flight",
        "_pages",
        "_slots",
        "_taken",
        "_taken_slots",
        "_walked_to",
        "keys",
        "prefix",
        "saved",
        "strings",
        "upcoming",
        "waiting",
    )

    def __init__(self, database: Database, pages: PageFlush, *, has_slots: bool) -> None:
        """`has_slots`: whether image keys include the slot (see `image_keys`)."""
        self._database = database
        self._pages = pages
        self._has_slots = has_slots
        self.prefix = prefix_of(database.generation, has_slots=has_slots)
        self._in_flight: InFlightKeys | None = None
        if database.cache.recency is None:  # the cache is far from full, so no value needs to be unloaded
            database.in_flight = ChangeSet((), (), ALL_SLOTS)
        else:
            self._in_flight = InFlightKeys(database.dirty, database.dirty_strings)
            database.in_flight = ChangeSet(self._in_flight, (), database.dirty_slots)
        self._taken: list[list[bytes] | set[bytes]] = []
        """With `waiting`, `strings` and `_taken_slots`, the keys that `undo` must mark as dirty."""
        if database.is_rewritten:
            self._taken.append(database.dirty)  # for the deleted ones
            database.is_rewritten = False
            database.dirty_all()
        self.waiting = database.dirty
        self.strings = database.dirty_strings
        self.saved: dict[bytes, Saved] = {}
        self.upcoming: list[ColdKey] = []
        """The cold keys whose records the next steps copy."""
        self._slots = self._taken_slots = database.dirty_slots
        """Bitmap of the slots to walk; 0 once the walk is complete."""
        self._walked_to = 0
        """The scan position at which the walk resumes."""
        self._changed_ahead: list[bytes] = []
        self.keys = len(self)
        """The total number of keys to write, as known so far."""
        database.dirty_slots = 0
        database.dirty = set()
        database.dirty_strings = {}
        database.flushing = self
        self._release_pages()

    def _release_pages(self) -> None:
        generation, waiting, strings, slots = self._database.generation, self.waiting, self.strings, self._slots
        if values := self._pages.count_values(generation):
            self._pages.release(
                generation,
                lambda key: key in waiting or key in strings or (slots and slots >> key_slot(key) & 1),
                None if slots or values < len(self) else chain(waiting, strings),
            )

    def __len__(self) -> int:
        """The number of unwritten keys, excluding those ahead of the walk. A key in both containers counts twice."""
        return len(self.waiting) + len(self.strings)

    def undo(self) -> None:
        """Return all keys to the database's dirty set, whether they were written or not."""
        database = self._database
        database.dirty.update(self.waiting, self.strings, *self._taken)
        database.dirty_slots |= self._taken_slots
        database.changes += self.keys
        database.flushing = database.in_flight = None

    def retire(self, lazy_free: LazyFreeQueue) -> None:
        """Free the keys that were kept for `undo` lazily. Half a million at once would take 30 to 50 ms."""
        taken, self._taken = self._taken, []
        lazy_free.retire_keys(taken)

    def save(self, key: bytes) -> None:
        """Save the key's current state if the flush still needs it. Called just before the key changes."""
        if key in self.waiting:
            if key not in self.saved:
                self.saved[key] = self._snapshot_key(key)
        elif self._slots and key not in self.saved and self._is_ahead(scan_position(key)):
            self.saved[key] = self._snapshot_key(key)
            self._changed_ahead.append(key)

    def _is_ahead(self, position: int) -> bool:
        return position >= self._walked_to and bool(self._slots >> (position >> CRC_BITS) & 1)

    def save_all(self, keys: Iterable[bytes]) -> None:
        """Batch version of `save`. Iteration order does not affect the result."""
        if self._slots:
            for key in keys:
                self.save(key)
            return
        if not self.waiting:
            return
        saved = self.saved
        for key in self.waiting.intersection(keys):
            if key not in saved:
                saved[key] = self._snapshot_key(key)

    def _snapshot_key(self, key: bytes) -> Saved:
        value, deadline_ms = self._database.resident(key), self._database.deadlines.get(key)
        if (record := self._maybe_record(key, value, deadline_ms)) is not None:
            return record
        assert value is not None
        if isinstance(value, Paged):
            return value.copy(), deadline_ms
        return value if isinstance(value, Cold) else codec.freeze(value), deadline_ms

    def _maybe_record(self, key: bytes, value: Stored | None, deadline_ms: int | None) -> bytes | None:
        """A key's record, or None if its value is large or cold."""
        if type(value) is bytes:
            return codec.encode(value, deadline_ms) if len(value) <= LONG_BYTES else None
        if value is None:
            return DELETED
        packed = value if type(value) is Packed else self._database.maybe_packed(key, value)
        return None if packed is None else codec.with_deadline(packed, deadline_ms)

    def work(self, writer: RecordWriter) -> Iterator[int]:
        """Run the flush in small steps, yielding the cost of each in units of about one written record."""
        by_slot = yield from self._partition()
        keys: list[bytes] = []
        image_keys: list[bytes] = []
        for slot in self._complete_slots(by_slot):
            if slot is None:
                yield RUN_UNITS
                continue
            head = self.prefix + slot.to_bytes(2, "big") if self._has_slots else self.prefix
            slot_keys = by_slot.pop(slot, [])
            for run in [slot_keys] if len(slot_keys) <= MAX_BUCKET_KEYS else (yield from divide(slot_keys)):
                run.sort()
                keys += run
                image_keys += [head + key for key in run]
                run.clear()
                if len(keys) >= RUN_KEYS:
                    yield RUN_UNITS
                    yield from self._write_all(keys, image_keys, writer)
                    keys, image_keys = [], []
        yield from self._write_all(keys, image_keys, writer)
        self._database.flushing = None

    def _complete_slots(self, by_slot: dict[int, list[bytes]]) -> Iterator[int | None]:
        """Yield slots in order once all their keys are collected, and None after each step of the walk."""
        first = 0
        for end in chain(self._walk(by_slot), [SLOT_COUNT]):
            # Sorting many slots would take 3 ms.
            yield from sorted(filter(end.__gt__, by_slot)) if len(by_slot) < FEW_SLOTS else range(first, end)
            first = end
            if end < SLOT_COUNT:
                yield None

    def _walk(self, by_slot: dict[int, list[bytes]]) -> Iterator[int]:
        """Collect the keys of the dirty slots in batches. After each batch, yield the first incomplete slot."""
        while self._slots and self._database.positions.prepare(RUN_KEYS):
            yield 0
        for first, last in ranges_in(self._slots):
            self._walked_to, end = first << CRC_BITS, last + 1 << CRC_BITS
            while self._walked_to < end:
                found, self._walked_to = self._database.next_batch(self._walked_to, end, RUN_KEYS)
                run = dict.fromkeys(found + self._changed_ahead)
                self._changed_ahead = []
                self._add_by_slot([key for key in run if key not in self.waiting and key not in self.strings], by_slot)
                self.keys -= len(self.waiting)
                self.waiting.update(run)
                self.keys += len(self.waiting)
                yield min(last, self._walked_to >> CRC_BITS) if self._has_slots else 0
        self._slots = 0

    def _write_all(self, all_keys: list[bytes], image_keys: list[bytes], writer: RecordWriter) -> Iterator[int]:
        """Write the records of keys under the given image keys."""
        self._taken.append(all_keys)
        for first in range(0, len(all_keys), BATCH_KEYS):
            keys = all_keys[first : first + BATCH_KEYS]
            records = self._take_records(keys) if self.waiting else self._take_strings(keys)
            if records is None:
                self.upcoming = cold_among(self._database, keys)
                if self.upcoming:
                    yield RUN_UNITS  # ends the step, so that the caller can prefetch them
                for key, image_key in zip(keys, image_keys[first : first + BATCH_KEYS], strict=True):
                    yield from self._write(key, image_key, writer)
                continue
            _write_records(image_keys[first : first + BATCH_KEYS], records, writer)
            yield len(keys)

    def _take_strings(self, keys: list[bytes]) -> list[bytes] | None:
        """Remove keys from `strings` and return their records. Does nothing and returns None if a value is long."""
        values = list(map(self.strings.pop, keys))
        if len(max(values, key=len)) <= LONG_BYTES:
            return [b"\0" + value for value in values]
        self.strings.update(zip(keys, values, strict=True))
        return None

    def _take_records(self, keys: list[bytes]) -> list[bytes] | None:
        """Mark keys as written and return their records. Does nothing and returns None unless all are short."""
        waiting, saved, strings = self.waiting, self.saved, self.strings
        records: list[bytes] = []
        record: Saved | None
        looked_up = list(filter(waiting.__contains__, keys)) if strings else keys
        database = self._database
        states = zip(database.resident_all(looked_up), database.deadlines.get_all(looked_up), strict=True)
        for key in keys:
            if strings and key not in waiting:
                record = self._maybe_record(key, strings[key], None)
            else:
                value, deadline_ms = next(states)
                record = saved[key] if key in saved else self._maybe_record(key, value, deadline_ms)
            if type(record) is not bytes:
                return None
            records.append(record)
        self._mark_written(keys)
        return records

    def _mark_written(self, keys: list[bytes]) -> None:
        """Mark keys as written."""
        # Avoid difference_update: after many removals it rebuilds the whole set at once.
        deque(map(self.waiting.discard, keys), maxlen=0)
        for held in (self.saved, self.strings):
            if held:
                for key in keys:
                    held.pop(key, None)

    def _write(self, key: bytes, image_key: bytes, writer: RecordWriter) -> Iterator[int]:
        """Write one key of any type, or its deletion."""
        if key not in self.waiting:
            record: Saved = codec.freeze(self.strings[key]), None
        else:
            record = self.saved[key] if key in self.saved else self._snapshot_key(key)
        self._mark_written([key])
        if isinstance(record, bytes):
            _write_record(image_key, record, writer)
        elif isinstance(record[0], Paged):
            header = yield from self._pages.record_of(self._database.generation, key, record[0], record[1])
            for _ in writer.put_pieces(image_key, codec.record_pieces(header)):
                yield 1
        elif isinstance(record[0], Cold):
            old = self._database.cold_store.read_for_flush(self._database.generation, key, record[0])
            for _ in writer.put_pieces(image_key, codec.record_pieces(codec.with_deadline(old, record[1]))):
                yield COLD_UNITS
        else:
            for _ in writer.put_pieces(image_key, codec.frozen_pieces(record[0], record[1])):
                yield 1
        yield 1

    def _partition(self) -> Generator[int, None, dict[int, list[bytes]]]:
        """Partition the dirty keys by slot. If the image has no slot prefixes, all go to slot 0."""
        waiting = self.waiting
        by_slot: dict[int, list[bytes]] = defaultdict(list)
        for keys, known in ((iter(waiting), None), (iter(self.strings), waiting)):
            while part := list(islice(keys, RUN_KEYS)):
                if known:
                    part = [key for key in part if key not in known]
                self._add_by_slot(part, by_slot)
                if self._in_flight is not None:
                    self._in_flight.mark(part)
                yield RUN_UNITS
        return by_slot

    def _add_by_slot(self, keys: list[bytes], by_slot: dict[int, list[bytes]]) -> None:
        if self._has_slots:
            # Appends each key to its slot's list, in two thirds of the time of a Python loop.
            deque(map(list.append, map(by_slot.__getitem__, slots_of(keys)), keys), maxlen=0)
        else:
            by_slot[0] += keys

    def check(self) -> None:
        """Assert the invariants."""
        assert set(self.saved) <= self.waiting.union(self._changed_ahead)


def _write_record(image_key: bytes, record: bytes, writer: RecordWriter) -> None:
    if record == DELETED:
        writer.delete(image_key)
    else:
        writer.put(image_key, record)


def _write_records(image_keys: list[bytes], records: list[bytes], writer: RecordWriter) -> None:
    if DELETED not in records:
        writer.put_all(image_keys, records)
        return
    for image_key, record in zip(image_keys, records, strict=True):
        _write_record(image_key, record, writer)


def large_unflushed_keys(databases: Mapping[int, Database], count: int) -> list[tuple[int, int, bytes]]:
    """The size, database and name of the largest changed keys, among the first `SAMPLED_KEYS`."""
    changed = ((number, key) for number, each in databases.items() for key in chain(each.dirty, each.dirty_strings))
    sample = {(number, key) for number, key in islice(changed, SAMPLED_KEYS) if key in databases[number]}
    return nlargest(
        count, ((database_memory.usage_bytes(databases[number], key), number, key) for number, key in sample)
    )


class Flush:
    """A flush of a whole keyspace, as of the moment this object is created.

    Databases are written in the order of their image key prefixes.
    """

    __slots__ = ("_pages", "_work", "parts", "rows")

    def __init__(
        self,
        databases: list[Database],
        writer: RecordWriter,
        pages: PageFlush,
        *,
        has_slots: bool,
        has_rows: bool = True,
    ) -> None:
        dirty = [each for each in databases if each.is_rewritten or each.has_unflushed_changes()]
        parts = [DatabaseFlush(database, pages, has_slots=has_slots) for database in dirty]
        self.parts = sorted(parts, key=lambda part: part.prefix)
        self._pages = pages
        self.rows = {
            prefix_of(database.generation, has_slots=True): RowFlush(
                database.generation, index, writer, partial(value_size, database)
            )
            for database in databases
            if has_rows and (index := database.stored_index) is not None
        }
        """The changes to the key index, by image key prefix."""
        self._work = chain(
            *[part.work(self.rows.get(part.prefix, writer)) for part in self.parts],
            *[self.rows[prefix].write_rows() for prefix in sorted(self.rows)],
            pages.work(writer),
        )

    def step(self, units: int) -> bool:
        """Write about `units` records or pieces of large records. Returns whether the flush is complete."""
        for cost in self._work:
            units -= cost
            if units <= 0:
                return False
        return True

    def undo(self) -> None:
        """End a flush that will not be ingested."""
        for part in self.parts:
            part.undo()
        self._pages.undo()

    def retire(self, lazy_free: LazyFreeQueue) -> None:
        """End a flush that is durable."""
        for part in self.parts:
            part.retire(lazy_free)
        for rows in self.rows.values():
            rows.retire(lazy_free)

    @property
    def keys(self) -> int:
        """The total number of keys to write. It grows while dirty slots are walked."""
        return sum(part.keys for part in self.parts)

    def take_upcoming(self) -> list[ColdKey]:
        """The cold keys whose records the next steps copy. Each is returned once."""
        keys: list[ColdKey] = []
        for part in self.parts:
            keys += part.upcoming
            part.upcoming.clear()
        return keys

    def remaining(self) -> int:
        """How many of `keys` are still to be written."""
        return sum(map(len, self.parts))
