"""A node's value cache: the budget that its shards share, and the entry points for the keyspace and the event loop.

Accesses are tracked only once half of the budget is in use, so a data set that fits pays nothing for the policy.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from functools import partial
from typing import Protocol

from redraft.errors import CorruptDataError
from redraft.keyspace import idempotency
from redraft.keyspace.cache.interfaces import CachedDatabase, CachedKeyspace
from redraft.keyspace.cache.key_totals import KeyTotals
from redraft.keyspace.cache.lost_pages import on_unreadable
from redraft.keyspace.cache.packing import TICK_BYTES, DecodedCollections, pack_new
from redraft.keyspace.cache.paging import convert_resized
from redraft.keyspace.cache.recency import Recency
from redraft.keyspace.cache.replacement import PROBATION_DIVISOR, Replacement
from redraft.keyspace.cold.lost_values import is_loss_record
from redraft.keyspace.cold.marker import Cold, Stored
from redraft.keyspace.cold.read_latency import ReadLatency
from redraft.keyspace.cold.store import ImageSource
from redraft.keyspace.segments import HASH_SHIFT, SEGMENT_MASK
from redraft.keyspace.sizes import VALUE_BYTES
from redraft.values.btree.cache import MAX_LIVE_BYTES, PageCache
from redraft.values.btree.cache import NO_LIMIT as NO_LIMIT
from redraft.values.btree.store import as_corruption
from redraft.values.packed import Packed, from_record
from redraft.values.paged.string import PagedString
from redraft.values.value import AnyValue

AUTO_DIVISOR = 3
"""`value-cache-size auto` is this fraction of the node's memory. The rest is for keys, requests and the page cache."""
MAX_DECODED_BYTES = 64 << 20
DECODED_DIVISOR = 8
"""Decoded small collections may take this fraction of the budget, up to `MAX_DECODED_BYTES`."""
SLACK_DIVISOR = 64
"""Within a tick, values read from disk may exceed the budget by this fraction."""
REMEASURE_DIVISOR = 256
"""Changed collections are measured after this fraction of the budget was logged."""
LOGGED_BYTES_PER_VALUE, MEASURED_PER_STEP = 1024, 64
"""One changed value is measured for this many logged bytes, in steps of at least this many values. This bounds the
uncounted growth when a few of many changed collections receive large members."""
MEASURED_PER_TICK = 16
"""The changed values of a database that each Raft tick measures, since a short command can grow a value a lot."""
PAGE_STEP_BYTES = 4 << 20
PACKED_PAGES_PER_TICK = 8
STEP_BYTES, STEP_KEYS = 256 << 10, 2048
"""The bytes unloaded and the keys examined by one `trim`, beyond what the growth since the last one requires."""


def budget_bytes(setting_bytes: int, capacity_bytes: int) -> int:
    """The budget for a `value-cache-size` setting, in which 0 stands for `auto`."""
    return setting_bytes or capacity_bytes // AUTO_DIVISOR


class AttachableKeyspace(CachedKeyspace, Protocol):
    """A keyspace that can be added to a cache."""

    def attach(self, cache: ValueCache) -> None:
        """Use `cache` for all current and future databases."""


class ValueCache:
    """Keeps the resident values of a node's keyspaces within `limit_bytes`."""

    def __init__(self) -> None:
        self.limit_bytes = NO_LIMIT
        self.request_trim: Callable[[], None] = lambda: None
        """Schedules `trim`; set by the node. Must follow whatever makes `needs_trim` true."""
        self.request_tick: Callable[[], None] = lambda: None
        self.recency: Recency | None = None
        """Where lookups and writes record their keys; None while accesses are not tracked."""
        self.changed: dict[CachedDatabase, None] = {}
        """The databases that the next `trim` must measure. Always the same object."""
        self.cold_databases: set[CachedDatabase] = set()
        """The databases that had cold values at the last `trim`. Always the same object."""
        self.pages = PageCache()
        self.keys = KeyTotals()
        self.converts = False
        """Whether values may be converted to and from pages. Until then, those that need it are only noted."""
        self.latency = ReadLatency()
        self.is_urgent = False
        """Whether `trim` must run before the next command instead of at the end of the tick."""
        self.lookups = self.misses = self.unloads = 0
        self._keyspaces: dict[CachedKeyspace, Callable[[], None]] = {}
        self._replacement: Replacement | None = None
        self._decoded = DecodedCollections(self.changed)
        self._decoded_limit_bytes = MAX_DECODED_BYTES
        self._sizes: dict[CachedDatabase, tuple[int, int]] = {}
        """The bytes and the number of each database's resident values, as last measured."""
        self._bytes = self._values = 0
        """The sums of `_sizes`."""
        self._paged: dict[CachedDatabase, int] = {}
        self._estimated: dict[CachedDatabase, None] = {}
        """The databases whose `_sizes` count some changed values at their previous size."""
        self._trimmed_bytes = 0
        """`resident_bytes` after the last `trim`."""
        self._loaded_bytes = self._logged_bytes = self._unmeasured_bytes = 0

    # Configuration.

    def add(self, keyspace: AttachableKeyspace, image: ImageSource, flush: Callable[[], None]) -> None:
        """Manage a keyspace. `flush` requests a flush to its image."""
        self.request_trim()
        self._keyspaces[keyspace] = flush
        keyspace.attach(self)
        keyspace.cold_store.connect(image)
        keyspace.cold_store.latency = self.latency
        keyspace.cold_store.pages.store.on_unreadable = partial(on_unreadable, keyspace)
        for database in keyspace.parts():
            if database.footprint.cold_values:
                self.cold_databases.add(database)
            if database.spilled:
                self.keys.measure(database)
            self.changed[database] = None

    def replace(self, old: CachedKeyspace, new: AttachableKeyspace) -> None:
        """Manage a keyspace that was loaded from disk instead of `old`, if that was managed."""
        self.request_trim()
        if (flush := self._keyspaces.pop(old, None)) is not None:
            assert old.cold_store.image is not None
            self.add(new, old.cold_store.image, flush)
            old.cold_store.pages.store.on_unreadable = as_corruption  # ends a reference cycle
        if self._replacement is not None:
            self._replacement.restart()

    def set_limit(self, limit_bytes: int) -> None:
        """Change the budget. A surplus is unloaded over the following ticks."""
        self.request_trim()
        self.changed.update(self._estimated)
        self.limit_bytes = limit_bytes
        self._decoded_limit_bytes = min(MAX_DECODED_BYTES, limit_bytes // DECODED_DIVISOR)
        self.pages.max_live_bytes = min(MAX_LIVE_BYTES, limit_bytes // DECODED_DIVISOR)
        self._limit_pages()
        if self.resident_bytes <= limit_bytes // 2:
            self.recency = self._replacement = None

    def begin_converting(self) -> None:
        """Set `converts`."""
        self.request_trim()
        self.converts = True
        self.changed.update(dict.fromkeys(each for keyspace in self._keyspaces for each in keyspace.parts()))

    def _limit_pages(self) -> None:
        pages, slack_bytes = self.pages, self.limit_bytes // SLACK_DIVISOR
        pages.share_bytes = pages.size_bytes + self.limit_bytes - self.resident_bytes - slack_bytes
        pages.ceiling_bytes = max(pages.size_bytes, pages.share_bytes + slack_bytes) + slack_bytes

    # Lookups.

    def make_live(self, database: CachedDatabase, key: bytes, stored: Stored) -> AnyValue:
        """Return a value as an object, reading and decoding it as needed. Raises ColdReadError, StorageError."""
        if (recency := self.recency) is not None:
            recency.stamps[hash(key) & recency.mask] = recency.epoch
        if isinstance(stored, Cold):
            stored = self._load(database, key, stored.counted_bytes)
        if type(stored) is Packed:
            stored = self._decoded.decode(database, key, stored)
            self.request_trim()
            self.changed[database] = None
            if self._decoded.size_bytes > self._decoded_limit_bytes * 65 // 64:
                self.is_urgent = True
        return stored

    def _load(self, database: CachedDatabase, key: bytes, size: int) -> AnyValue | Packed:
        value = from_record(database.cold_store.read(database.generation, key))[0]
        return self._install(database, key, value, size)

    def load_record(self, database: CachedDatabase, key: bytes, record: bytes, size: int) -> None:
        """Make a cold value of `size` bytes resident from a record that was just read, unless it is lost."""
        if not is_loss_record(record):
            self._install(database, key, from_record(record)[0], size)

    def bypasses(self, key: bytes) -> bool:
        """Whether a string that was read with its spilled key stays on disk, in which case the lookup is counted. As in
        `_load_all`, a full cache takes it only at its second miss."""
        if self.recency is None or self.keys.fits or self.recency.record_miss(key):
            return False
        self.lookups += 1
        self.misses += 1
        return True

    def get_all(self, database: CachedDatabase, keys: list[bytes], now_ms: int) -> list[AnyValue | None]:
        """`Database.get_all` for a database with cold values, which are read with one call."""
        segments = database.segments
        sizes = {
            key: stored.counted_bytes
            for key in (database.existing(keys, now_ms) if database.has_expired(now_ms) else keys)
            if type(stored := segments[hash(key) >> HASH_SHIFT & SEGMENT_MASK].get(key)) is Cold
        }
        if not sizes or not (uncached := self._load_all(database, sizes)):
            return database.get_resident(keys, now_ms)
        others = database.get_resident([key for key in keys if key not in uncached], now_ms)
        self.lookups += len(keys) - len(others)
        self.misses += len(uncached)
        others.reverse()
        return [uncached[key] if key in uncached else others.pop() for key in keys]

    def _load_all(self, database: CachedDatabase, sizes: dict[bytes, int]) -> dict[bytes, bytes]:
        """Load cold values. An unreadable one stays cold, for its lookup to report.

        A full cache takes a string only at its second miss, since loading and unloading it costs more than the read.
        Returns the strings that it did not take.
        """
        recency = self.recency if self._is_full(0) else None
        uncached = {}
        for key, record in database.cold_store.read_for_lookup(database.generation, list(sizes)):
            if not record:
                continue
            try:
                value = from_record(record)[0] if record[0] else record[1:]
            except CorruptDataError:
                continue
            if recency is not None and type(value) is bytes and not recency.record_miss(key):
                uncached[key] = value
            else:
                self._install(database, key, value, sizes[key])
        return uncached

    def _is_full(self, added_bytes: int) -> bool:
        return self._trimmed_bytes + added_bytes > self.limit_bytes - self.limit_bytes // PROBATION_DIVISOR

    def _install(self, database: CachedDatabase, key: bytes, value: AnyValue | Packed, size: int) -> AnyValue | Packed:
        self.request_trim()
        database.segments[hash(key) >> HASH_SHIFT & SEGMENT_MASK][key] = value
        database.footprint.on_loaded(value, size, keeps_size=database.stored_index is not None)
        if size > self.pages.paged_value_bytes:
            database.footprint.resized[key] = None
        self.misses += 1
        self.changed[database] = None
        self._loaded_bytes += size + VALUE_BYTES
        limit = self.limit_bytes
        if self._loaded_bytes > limit // SLACK_DIVISOR:
            self.is_urgent = True
        if self._replacement is not None and self._is_full(size):
            self._replacement.admit(database, key, size + VALUE_BYTES)
        return value

    # Maintenance.

    def on_applied(self, keyspace: CachedKeyspace, entry_bytes: int, has_grown: bool = False) -> None:
        """Note that a log entry has changed a keyspace. With `has_grown`, it may have added far more than its size."""
        self._logged_bytes += entry_bytes
        is_due = has_grown or self._logged_bytes > self.limit_bytes // REMEASURE_DIVISOR
        for database in keyspace.databases.values():
            if (
                is_due
                or self.recency is not None
                or self._paged
                or database.footprint.packable
                or database.footprint.resized
            ):
                self.changed[database] = None
            else:  # with half of the budget to spare, the next Raft tick is soon enough
                self._estimated[database] = None
        if keyspace.idempotency_records.changes or keyspace.idempotency_records.dirty:  # expiry counts as no change
            self.changed[keyspace.idempotency_records] = None
        (self.request_trim if self.changed else self.request_tick)()
        self._unmeasured_bytes += entry_bytes
        if self._unmeasured_bytes >= LOGGED_BYTES_PER_VALUE * MEASURED_PER_STEP:
            count, self._unmeasured_bytes = divmod(self._unmeasured_bytes, LOGGED_BYTES_PER_VALUE)
            for database in keyspace.databases.values():
                database.footprint.count(count, database.resident)
        if is_due:
            self._logged_bytes = 0
            self.changed.update(self._estimated)
            for database in [*self._sizes, *self.changed]:
                if database.footprint.uncounted:
                    database.footprint.count_large(database.resident)
                    self.changed[database] = None
            self.trim()

    def on_flushed(self) -> None:
        """Note that a flush has completed, so that its values can be unloaded."""
        self.request_trim()
        if self._replacement is not None:
            self._replacement.on_changed()
            self._replacement.awaits_flush = False

    def tick(self) -> bool:
        """Pack some decoded collections, so that none stays live for long without use. Called in the Raft tick after a
        `trim`, and in the next one if it returns True."""
        self._decoded.tick()
        self.pages.pack_oldest(PACKED_PAGES_PER_TICK)
        while self._estimated:
            database, _ = self._estimated.popitem()
            if database.footprint.uncounted:
                database.footprint.count(MEASURED_PER_TICK, database.resident)
            self.changed[database] = None
        if self.needs_trim():
            self.request_trim()
        return bool(self._decoded.size_bytes or self.pages.live_bytes)

    def needs_ticks(self) -> bool:
        """Whether `tick` has enough work that an idle node should not sleep."""
        return self._decoded.needs_ticks() or self.pages.live_bytes > TICK_BYTES

    def needs_trim(self) -> bool:
        """Whether anything has changed since the last `trim`, or it has work left."""
        return bool(self.changed) or self.pages.has_grown or self.has_work()

    def has_work(self) -> bool:
        """Whether `trim` can reduce a surplus."""
        if self._trimmed_bytes <= self.limit_bytes:
            return False
        return self._replacement is None or self.pages.can_unload or not self._replacement.is_stuck

    def trim(self) -> None:
        """Pack and unload values as the budget requires. Must not be called while a handler holds a value."""
        self.is_urgent, self._loaded_bytes = False, 0
        changed = list(self.changed)
        self.changed.clear()
        for database in changed:
            if database.footprint.packable:
                pack_new(database)
            if database.footprint.resized:
                self._convert(database)
        if (decoded_bytes := self._decoded.size_bytes) > self._decoded_limit_bytes:
            self._decoded.pack_oldest(max(self._decoded_limit_bytes, decoded_bytes * 15 // 16 - STEP_BYTES))
        self._measure(changed)
        if changed and self._replacement is not None:
            self._replacement.on_changed()
        if self._replacement is not None or self.resident_bytes > self.limit_bytes // 2:
            self._unload_surplus()
        self._trimmed_bytes = self.resident_bytes
        if self._paged or self.pages.size_bytes:
            self._limit_pages()
        self.pages.has_grown = False

    def _convert(self, database: CachedDatabase) -> None:
        footprint = database.footprint
        if database.generation == idempotency.GENERATION:
            footprint.resized.clear()
        elif self.converts:
            if database.flushing is None:
                convert_resized(database)
            if footprint.resized:
                self._estimated[database] = None

    def _unload_surplus(self) -> None:
        replacement = self._replacement = self._replacement or Replacement(self._keyspaces)
        self.recency = replacement.recency
        self.recency.reserve(self._values)
        limit, resident = self.limit_bytes, self.resident_bytes
        growth = max(0, resident - self._trimmed_bytes)
        replacement.on_growth(growth, limit)
        if resident > limit and self.pages.can_unload:
            # Pages and whole values may each keep half of the budget, and more if the others do not need theirs.
            share_bytes = limit - min(resident - self.pages.size_bytes, limit if replacement.is_stuck else limit // 2)
            self.pages.unload(min(resident - limit, growth + PAGE_STEP_BYTES, self.pages.size_bytes - share_bytes))
            resident = self.resident_bytes
        if resident > limit:
            wanted, values = min(resident - limit, growth + STEP_BYTES), self._values
            max_keys = STEP_KEYS + (growth if resident - limit > limit // PROBATION_DIVISOR else growth // 16)
            self._measure(dict.fromkeys(replacement.free(wanted, limit, max_keys)))
            self.unloads += max(0, values - self._values)

    def _measure(self, databases: Iterable[CachedDatabase]) -> None:
        for database in databases:
            old_bytes, old_values = self._sizes.pop(database, (0, 0))
            footprint = database.footprint
            size, values = database.resident_bytes(), database.size - footprint.cold_values
            if values:
                self._sizes[database] = size, values
            if footprint.uncounted:
                self._estimated[database] = None
            if footprint.paged_bytes:
                self._paged[database] = footprint.paged_bytes
            elif self._paged:
                self._paged.pop(database, None)
            (self.cold_databases.add if values < database.size else self.cold_databases.discard)(database)
            self._bytes += size - old_bytes
            self._values += values - old_values
            if footprint.key_bytes + footprint.held_bytes >= self.keys.counted_bytes:
                self.keys.measure(database)
            elif self.keys.sizes or database.spilled:
                self.keys.measure_small(database)

    # Inspection.

    @property
    def resident_bytes(self) -> int:
        """The memory of the values that are not cold, as of the last `trim`."""
        return self._bytes + self._decoded.size_bytes + self.pages.size_bytes

    def limit_for_spilling(self) -> int:
        """The highest budget at which enough values are cold for the keys to stay within their limit."""
        return self.keys.value_limit_bytes(self._bytes, self._values) + self.resident_bytes - self._bytes

    @property
    def paged_bytes(self) -> int:
        """The size of the paged values, resident or not, as of the last `trim`."""
        return sum(self._paged.values())

    def has_paged_string(self, min_bytes: int) -> bool:
        """Whether any paged string is larger than this."""
        return any(
            size > min_bytes and issubclass(type(database.resident(key)), PagedString)
            for database in self._paged
            for key, size in database.footprint.paged.items()
        )

    @property
    def awaits_flush(self) -> bool:
        """Whether the values are over budget and none can be unloaded until a flush completes."""
        is_blocked = self._replacement is not None and self._replacement.awaits_flush and not self.pages.can_unload
        return is_blocked and self._trimmed_bytes > self.limit_bytes
