"""A shard's keyspace: its numbered databases and their metadata in the image.

FLUSHDB, FLUSHALL and SWAPDB are O(1) in memory and on disk, because image keys are prefixed with a database's
*generation* instead of its number (`image_keys`). Emptying a database creates a new object with the next generation,
and the old object is freed incrementally. The image's meta record maps numbers to generations; records of any other
generation are garbage and are dropped later.

Every database has a generation from the start, but its object is created on first use (`database`), since most clients
use only database 0. Reads create it too, so replicas may differ in which empty databases exist. Replicated state must
not depend on that.

Invariants: generations are unique, increasing, and identical on all replicas because they derive from the log. A
database without an object is empty and has no keys in the image.
"""

from __future__ import annotations

import sys
from collections.abc import Callable, Iterable
from enum import Enum, auto
from functools import partial
from typing import Protocol

import msgspec

from redraft.errors import CorruptDataError
from redraft.keyspace import database_memory, idempotency, library, slot_transfer
from redraft.keyspace.bulk import IDEMPOTENCY_DB, BulkCache
from redraft.keyspace.cache.interfaces import CachedDatabase
from redraft.keyspace.cache.lost_pages import on_uncopied
from redraft.keyspace.cache.value_cache import NO_LIMIT, ValueCache
from redraft.keyspace.cold.store import ColdReadError, ColdStore
from redraft.keyspace.database import Database
from redraft.keyspace.flush import DatabaseFlush, Flush
from redraft.keyspace.image_keys import in_image, prefix_of
from redraft.keyspace.indexes import Contents, Definition, Indexes
from redraft.keyspace.lazy_free import LazyFreeQueue
from redraft.keyspace.library import Library, LibrarySnapshot
from redraft.keyspace.loading import ImageLoader
from redraft.keyspace.migration_ledger import MigrationLedger
from redraft.keyspace.ownership import Ownership
from redraft.keyspace.page_flush import PageFlush
from redraft.keyspace.record_writer import RecordWriter
from redraft.keyspace.reply_cache import NO_REPLIES, ReplyCache, ReplySnapshot
from redraft.keyspace.scan_index import CRC_BITS
from redraft.keyspace.segments import LOADED_KEYS
from redraft.keyspace.sizes import MEASURED_PER_QUERY
from redraft.keyspace.slot_counts import COUNTED_KEYS
from redraft.keyspace.spill import indexing
from redraft.keyspace.stored_index import Summaries, is_complete
from redraft.keyspace.transactions import EMPTY_LEDGER, Ledger
from redraft.keyspace.waiters import DbKey, Waiter, Waiters
from redraft.slots import SlotRanges
from redraft.values import thresholds
from redraft.values.btree.store import PAGE_PREFIX
from redraft.values.thresholds import Thresholds

INITIAL_DATABASES = 16
"""The database count before any log entry is applied. All replicas must agree on it."""


class KeyspaceMeta(msgspec.Struct, frozen=True, array_like=True):
    """Keyspace metadata stored in the image."""

    generations: list[int]
    """The generation of each database, by number."""
    next_generation: int
    limit: int
    """The number of databases that commands can access."""
    waiters: list[Waiter] = []
    """The blocked commands, in order of arrival."""
    thresholds: Thresholds = thresholds.DEFAULT
    library: LibrarySnapshot = library.EMPTY
    has_slots: bool = False
    """Whether image keys include the slot (see `image_keys`). Not replicated."""
    ownership: Ownership | None = None
    ledger: Ledger = EMPTY_LEDGER
    replies: ReplySnapshot = NO_REPLIES
    """May differ between replicas."""
    has_pages: bool = False
    """Whether values may be stored in pages. Not replicated."""
    key_index: Summaries | None = None
    """None unless the image has a key index (`keyspace.spill`). Not replicated."""

    def without_key_index(self) -> KeyspaceMeta:
        """The metadata for an image that has no rows."""
        return msgspec.structs.replace(self, key_index=None)

    def image_generations(self) -> set[int]:
        """The on-disk generation numbers of all databases, including the idempotency database."""
        return {in_image(each, has_slots=self.has_slots) for each in (*self.generations, idempotency.GENERATION)}

    def numbers(self) -> dict[bytes, int]:
        """Database numbers by image key prefix."""
        return {prefix_of(each, has_slots=self.has_slots): number for number, each in enumerate(self.generations)}

    def prefixes(self) -> set[bytes]:
        """The key prefixes of the image's live records."""
        return {generation.to_bytes(4, "big") for generation in self.image_generations()}


class KeyIndexState(Enum):
    """How far a shard's key index has come (`spill.indexing`)."""

    NONE = auto()
    BUILDING = auto()
    COMPLETE = auto()
    """The image has the rows of all its keys."""


class Observer(Protocol):
    """Receives a callback before each change to the keyspace."""

    def on_write(self, database: Database, key: bytes, notify: bool) -> None:
        """Called before a key is written. `notify` says whether to signal its watchers (see `Database.on_change`)."""

    def on_replace(self, number: int) -> None:
        """Called before a database is emptied or swapped."""


class UndoLog(Protocol):
    """The undo log of a speculative execution (`keyspace.undo_log`)."""

    touches: int
    """The number of changes so far."""

    def track(self, database: Database) -> None:
        """Record a database's changes from now on."""

    def save_layout(self) -> None:
        """Called before databases are added, replaced or swapped."""

    def keeps_index(self, definition: Definition, database: Database) -> bool:
        """Whether an index on a database will exist after the rollback."""

    def keeps_value(self, generation: int, key: bytes, value: object) -> bool:
        """Whether a key's current value, or an earlier state of it, will be under that key after the rollback."""

    def save_waiters(self) -> None:
        """Record the changes of the waiters from now on."""


class Keyspace:
    """The databases of one shard.

    `limit` is the number of databases that commands can access. It is replicated state and changes through the log
    (`set_limit`), because MOVE must give the same result when the log is replayed under a different configuration.
    """

    __slots__ = (
        "_abandoned",
        "_key_index_after_flush",
        "_next_generation",
        "_on_change",
        "_on_expired",
        "_page_flush",
        "bulk_cache",
        "cache",
        "cold_store",
        "databases",
        "generations",
        "has_slots",
        "idempotency_records",
        "imported_bytes",
        "indexes",
        "key_index_state",
        "lazy_free",
        "ledger",
        "library",
        "limit",
        "migrations",
        "observers",
        "on_empty_flush",
        "ownership",
        "replies",
        "thresholds",
        "undo_log",
        "waiters",
    )  # fmt: skip

    def __init__(self, database_count: int = INITIAL_DATABASES) -> None:
        self.lazy_free = LazyFreeQueue()
        """Large discarded objects, freed incrementally by `free_some`."""
        self.cache = ValueCache()
        """An unlimited cache, until the node's own takes over (`ValueCache.add`)."""
        self.cold_store = ColdStore()
        self.cold_store.pages.store.cache = self.cache.pages
        self._page_flush: PageFlush | None = None
        self.key_index_state = KeyIndexState.NONE
        self._key_index_after_flush: KeyIndexState | None = None
        """The state that the running flush leads to, if it changes it."""
        self._abandoned: list[Database] = []
        """Databases to be freed once their flush has written them."""
        self.generations = list(range(database_count))
        """The generation of each database by number, including databases not created yet."""
        self.databases = {0: Database(0, self.lazy_free, self.cache, self.cold_store)}
        """The databases created so far, sorted by number; `database` creates others. Database 0 always exists, because
        every context starts with it selected."""
        self.idempotency_records = Database(idempotency.GENERATION, self.lazy_free, self.cache, self.cold_store)
        """The internal database of idempotency records (see `keyspace.idempotency`)."""
        self.limit = database_count
        self.thresholds = thresholds.DEFAULT
        """The replicated size limits of the compact collection encodings."""
        self._next_generation = database_count
        self.library = Library()
        """The replicated scripts, functions and index definitions."""
        self.indexes = Indexes()
        self.has_slots = False
        """Whether image keys include the slot."""
        self.ownership: Ownership | None = None
        """Slot ownership. None until the shard's first migration, while it still owns its initial slots."""
        self.replies = ReplyCache()
        self.ledger = EMPTY_LEDGER
        """The state of cross-shard transactions."""
        self.bulk_cache = BulkCache()
        """Migration payloads built from another shard on this node, for upcoming log entries. Not replicated."""
        self.imported_bytes = 0
        """Bytes imported by unfinished migrations since the last flush started. They do not trigger a flush."""
        self.migrations = MigrationLedger()
        self.waiters = Waiters()
        self.observers: list[Observer] = []
        """The observers called before each change (see `observe`)."""
        self.on_empty_flush: Callable[[int], None] | None = None
        """Called when an empty database is flushed, which is no change for `observers`."""
        self.undo_log: UndoLog | None = None
        """The undo log of the running speculation. While it is set, observers are not called but may unregister."""
        self._on_change: Callable[[Database, bytes, bool], None] | None = None
        """The pre-write hook of every database. It notifies the observers and any `waiters`."""
        self._on_expired: Callable[[Database, list[bytes]], None] | None = None

    # Change notification.

    def observe_expiry(self, on_expired: Callable[[Database, list[bytes]], None] | None) -> None:
        """Set `Database.on_expired` for all numbered databases."""
        self._on_expired = on_expired
        for database in self.databases.values():
            database.on_expired = on_expired

    def observe(self, observer: Observer) -> None:
        """Register an observer."""
        self.observers.append(observer)
        self._install_hooks()

    def stop_observing(self, observer: Observer) -> None:
        """Unregister an observer."""
        self.observers.remove(observer)
        self._install_hooks()

    def add_waiter(self, waiter: Waiter) -> None:
        """Queue a blocked command."""
        if self.undo_log is not None:
            self.undo_log.save_waiters()
        self.waiters.add(waiter)
        if len(self.waiters) == 1:
            self._install_hooks()

    def remove_waiter(self, token: int) -> Waiter | None:
        """Remove and return a waiter, or None if it is no longer waiting."""
        waiter = self.waiters.remove(token)
        if not self.waiters:
            self._install_hooks()
        return waiter

    def adopt_waiters(self, waiters: Waiters) -> None:
        """Replace all waiters after a reload from disk, or just the hooks at the start or end of a speculation."""
        self.waiters = waiters
        if waiters.by_token or self.observers or self._on_change is not None:
            self._install_hooks()

    def _install_hooks(self) -> None:
        observers = [] if self.undo_log is not None else [observer.on_write for observer in self.observers]
        if self.waiters:
            observers.append(self._touch)
        if self.indexes.contents:
            observers.append(self.indexes.on_write)

        def notify_all(database: Database, key: bytes, notify: bool) -> None:
            for observer in observers:
                observer(database, key, notify)

        self._on_change = notify_all if len(observers) > 1 else next(iter(observers), None)
        for database in self.databases.values():
            database.on_change = self._on_change

    def _touch(self, database: Database, key: bytes, notify: bool) -> None:
        self.waiters.touch(self.number_of(database), key)

    # Search indexes.

    def define_indexes(self, definitions: dict[bytes, Definition]) -> None:
        """Replace all definitions."""
        self.library.indexes = definitions
        if self.undo_log is not None:
            self.undo_log.touches += 1
        self.prune_indexes()

    def add_index_contents(self, contents: Contents) -> None:
        """Start marking the changed keys of an index."""
        self.indexes.add(contents)
        self._install_hooks()

    def update_hidden_slots(self) -> None:
        """Tell the indexes which slots are hidden now."""
        if self.library.indexes:
            self.indexes.hide(self.hidden())

    def prune_indexes(self) -> None:
        """Free the contents of the indexes that no longer exist, unless a rollback may need them."""
        if self.indexes.contents and self.undo_log is None:
            self.indexes.retain(self.library.indexes, self.databases[0], self.lazy_free)
            self._install_hooks()

    # Whole databases.

    def attach(self, cache: ValueCache) -> None:
        """Use `cache` for all current and future databases."""
        self.cache = cache
        self.cold_store.pages.store.cache = cache.pages
        for database in self.parts():
            database.cache, database.footprint.pages = cache, cache.pages

    def remeasure(self, database: CachedDatabase) -> None:
        """Have the cache measure a database again."""
        self.cache.changed[database] = None
        self.cache.request_trim()

    def is_speculative(self, generation: int, key: bytes, value: object) -> bool:
        """Whether a value is under this key only until the running speculation is rolled back."""
        return self.undo_log is not None and not self.undo_log.keeps_value(generation, key, value)

    def parts(self) -> list[Database]:
        """All created databases, plus the idempotency database."""
        return [*self.databases.values(), self.idempotency_records]

    def by_label(self) -> dict[bytes, Database]:
        """The same databases as `parts`, keyed by their labels in migration commands."""
        return {b"%d" % number: database for number, database in self.databases.items()} | {
            IDEMPOTENCY_DB: self.idempotency_records
        }

    def records_for_write(self) -> Database:
        """`idempotency_records`, for adding one. An undo log ignores that database while it is empty."""
        if self.undo_log is not None:
            self.undo_log.track(self.idempotency_records)
        return self.idempotency_records

    def database(self, number: int) -> Database:
        """Get a database by number, creating it on first use. Raises IndexError if the number has no generation."""
        database = self.databases.get(number)
        if database is None:
            database = self._new_database(self.generations[number])
            if self.undo_log is not None:
                self.undo_log.save_layout()
                self.undo_log.track(database)
            # Build a new dict, since a caller may be iterating over the old one.
            self.databases = dict(sorted([*self.databases.items(), (number, database)]))
        return database

    def maybe_database(self, number: int) -> Database | None:
        """Like `database`, but None if the number is out of range. The node's settings may allow more than the log."""
        return self.database(number) if 0 <= number < len(self.generations) else None

    def ensure_database(self, number: int) -> Database:
        """Like `database`, for a logged write to any number. It does not change how many databases clients may name."""
        if number >= len(self.generations):
            limit = self.limit
            self.set_limit(number + 1)
            self.limit = limit
        return self.database(number)

    def is_staged(self, number: int) -> bool:
        """Whether a database belongs to a standby's incomplete copy, which clients must not see."""
        return 0 < self.library.replication.staging <= number

    def visible_databases(self) -> dict[int, Database]:
        """`databases` without the staged ones."""
        if not self.library.replication.staging:
            return self.databases
        return {number: each for number, each in self.databases.items() if not self.is_staged(number)}

    def existing(self, keys: set[DbKey]) -> set[DbKey]:
        """The keys that exist, even if they have expired. If a record is corrupt, the replica halts and all keys are
        assumed to exist."""
        try:
            return {(number, key) for number, key in keys if key in self.databases.get(number, ())}
        except ColdReadError:
            return {*keys}

    def has_any(self, keys: set[DbKey]) -> bool:
        """Whether `existing` would return a key. The lookups stop at the first one."""
        return any(self.existing({key}) for key in keys)

    def number_of(self, database: Database) -> int:
        """A database's current number."""
        return self.generations.index(database.generation)

    def _new_database(self, generation: int) -> Database:
        database = Database(generation, self.lazy_free, self.cache, self.cold_store)
        database.on_change, database.on_expired = self._on_change, self._on_expired
        if self.key_index_state is not KeyIndexState.NONE:
            indexing.begin(database, is_usable=self.key_index_state is KeyIndexState.COMPLETE)
        return database

    def set_limit(self, limit: int) -> None:
        """Set the number of accessible databases. Those beyond it keep their data in case the limit is raised again."""
        if self.undo_log is not None:
            self.undo_log.save_layout()
        while len(self.generations) < limit:
            self.generations.append(self._next_generation)
            self._next_generation += 1
        self.limit = limit

    def flush_database(self, number: int) -> None:
        """Empty a database (FLUSHDB) in O(1). An empty database keeps its generation even if this replica has unflushed
        deletions, because generations must depend only on the log."""
        if not number and self.library.indexes:
            self.define_indexes({})
        old = self.databases.get(number)
        if old is None or not old.size:
            if self.on_empty_flush is not None and self.undo_log is None:
                self.on_empty_flush(number)
            return
        self._notify_replaced(number)
        if self.ownership is not None:
            self.ownership = self.ownership.after_flush()
        self._begin_generation(number, self._next_generation)

    def _begin_generation(self, number: int, generation: int) -> None:
        """Replace a database with an empty one of an unused generation."""
        if self.undo_log is not None:
            self.undo_log.save_layout()
        old, fresh = self.database(number), self._new_database(generation)
        fresh.expired, fresh.expired_fields = old.expired, old.expired_fields
        fresh.changes = old.changes + old.size
        self._next_generation = max(self._next_generation, generation + 1)
        self.databases[number], self.generations[number] = fresh, fresh.generation
        if old.flushing is None:
            old.abandon()
        else:
            self._abandoned.append(old)
        self.prune_indexes()

    def adopt_generations(self, generations: list[int]) -> None:
        """Adopt another shard's generations, so that its keys keep the same image keys here. Does nothing unless all
        databases are empty, and never reuses a dropped generation."""
        if any(database.size for database in self.databases.values()):
            return
        first_unused = self._next_generation
        for number, generation in enumerate(generations[: len(self.generations)]):
            if generation not in self.generations:
                if generation >= first_unused:
                    self._begin_generation(number, generation)
            elif self.generations[number] != generation:
                self.swap(number, self.generations.index(generation))

    def flush_all(self) -> None:
        """Empty every database (FLUSHALL)."""
        for number in self.databases:
            self.flush_database(number)

    def swap(self, first: int, second: int) -> None:
        """Swap two databases (SWAPDB). O(1) apart from watched keys."""
        if self.undo_log is not None:
            self.undo_log.save_layout()
        one, other = self.database(first), self.database(second)
        one.changes += 1
        if first == second:
            return
        self._notify_replaced(first)
        self._notify_replaced(second)
        self.databases[first], self.generations[first] = other, other.generation
        self.databases[second], self.generations[second] = one, one.generation
        self.prune_indexes()

    def _notify_replaced(self, number: int) -> None:
        for observer in [] if self.undo_log is not None else self.observers:
            observer.on_replace(number)
        self.waiters.touch_database(number)

    # Flushing and loading.

    def begin_flush(self, writer: RecordWriter, *, is_new_image: bool = False) -> Flush:
        """Start a flush of the current state. The caller must capture `meta()` at the same moment. A new image gets no
        key index, and all keys must be in memory and dirty."""
        parts, self.imported_bytes = self.parts(), 0
        self.cold_store.failures.readable = None  # these keys may have changed, which the dirty sets will not show
        for database in parts:
            database.changes = 0
            indexing.freeze(database)
        self._key_index_after_flush = None
        if self.key_index_state is not KeyIndexState.NONE and is_new_image:
            self._set_key_index_state(KeyIndexState.BUILDING)
            self._key_index_after_flush = KeyIndexState.NONE
        elif self.key_index_state is KeyIndexState.BUILDING and not any(map(indexing.has_old_keys, parts)):
            self._key_index_after_flush = KeyIndexState.COMPLETE
        self._undo_page_flush()
        on_lost = partial(on_uncopied, self) if is_new_image else None
        self._page_flush = PageFlush(self.cold_store.pages, self.generations, on_lost)
        return Flush(parts, writer, self._page_flush, has_slots=self.has_slots, has_rows=not is_new_image)

    def _undo_page_flush(self) -> None:
        if self._page_flush is not None:
            self._page_flush.undo()
            self._page_flush = None

    def enable_slot_prefixes(self, *, is_empty: bool) -> None:
        """Switch to slot-prefixed image keys at the next flush, which rewrites all keys unless the image is empty."""
        if self.has_slots:
            return
        self.has_slots = True
        if not is_empty:
            self.rewrite_all()

    def on_flushed(self) -> None:
        """Record that the running flush is durable."""
        self.cold_store.has_slots = self.has_slots
        for database in self.parts():
            database.on_flushed()
        if self.cold_store.staged:
            self.cold_store.drop_outdated()
        if self._key_index_after_flush is not None:
            self._set_key_index_state(self._key_index_after_flush)
            self._key_index_after_flush = None
        if self._page_flush is not None:
            self._page_flush.on_durable()
            self._page_flush = None
        self.cache.on_flushed()

    def begin_key_index(self) -> None:
        """Have the following flushes build a key index. The image must have slot prefixes."""
        self._set_key_index_state(KeyIndexState.BUILDING)

    def _set_key_index_state(self, state: KeyIndexState) -> None:
        self.key_index_state = state
        for database in self.parts():
            if state is KeyIndexState.NONE:
                indexing.end(database)
            elif database.stored_index is None:
                indexing.begin(database)
            else:
                database.stored_index.is_usable = state is KeyIndexState.COMPLETE
            self.remeasure(database)

    def has_spilled_keys(self) -> bool:
        """Whether any key is only in the image, which therefore cannot be rebuilt."""
        return self.key_index_state is not KeyIndexState.NONE and any(database.spilled for database in self.parts())

    def rewrite_all(self) -> None:
        """Make the next flush write every key."""
        for database in self.parts():
            database.is_rewritten = True

    def dirty_all(self) -> None:
        """Mark every key dirty, to replace an image that is corrupt."""
        for database in self.parts():
            database.dirty_all()
        self.cache.pages.retain(self.cold_store.pages.store)

    def changes(self) -> int:
        """Changes since the last flush began (INFO's rdb_changes_since_last_save)."""
        return sum(database.changes for database in self.databases.values())

    def dirty_keys(self) -> int:
        """Keys changed since the last flush began."""
        return sum(len(database.dirty) + len(database.dirty_strings) for database in self.parts())

    def max_dirty_keys(self, setting: int) -> int:
        """How many changed keys make a flush due, given `flush-dirty-keys`."""
        return setting if self.key_index_state is KeyIndexState.NONE else min(setting, self.cache.keys.max_dirty_keys)

    def meta(self, *, has_key_index: bool = True) -> KeyspaceMeta:
        """The metadata to store in the image, which may be a new one without a key index."""
        has_summaries = has_key_index and self.key_index_state is not KeyIndexState.NONE
        generations = self.generations.copy()
        waiters = self.waiters.replicated()
        return KeyspaceMeta(
            generations, self._next_generation, self.limit, waiters, self.thresholds, self.library.snapshot(),
            self.has_slots, self.ownership, self.ledger, self.replies.snapshot(), self.cold_store.pages.is_used,
            indexing.summarize_all(self.parts()) if has_summaries else None,
        )  # fmt: skip

    @classmethod
    def load(
        cls,
        meta: KeyspaceMeta,
        records: Iterable[tuple[bytes, bytes]],
        progress: Callable[[int], None] | None = None,
        progress_keys: int = LOADED_KEYS,
        cache_bytes: int = NO_LIMIT,
        *,
        validates: bool = False,
    ) -> Keyspace:
        """Load a keyspace from an image's records, which must be sorted by key.

        `progress` receives the running key count at least every `progress_keys` keys or megabyte, and while deadlines
        are indexed. Generations not listed in `meta` are skipped. Values beyond the first `cache_bytes` stay cold.
        `validates` also checks the contents of small collections, for an image from another node. Raises
        CorruptDataError.

        If the key index is complete, the pinned records suffice (`indexing.pinned_records`). The rest is spilled.
        """
        keyspace = cls(len(meta.generations))
        keyspace._next_generation = meta.next_generation
        keyspace.limit = meta.limit
        keyspace.thresholds = meta.thresholds
        keyspace.library = Library(meta.library)
        keyspace.has_slots = keyspace.cold_store.has_slots = meta.has_slots
        keyspace.cold_store.pages.is_used, keyspace.cold_store.pages.knows_garbage = meta.has_pages, not meta.has_pages
        keyspace.ownership = meta.ownership
        keyspace.ledger = meta.ledger
        keyspace.replies = ReplyCache(meta.replies)
        keyspace.generations = meta.generations.copy()
        keyspace.databases = {0: keyspace._new_database(meta.generations[0])}
        numbers, idempotency_prefix = meta.numbers(), prefix_of(idempotency.GENERATION, has_slots=meta.has_slots)
        if len(numbers) < len(meta.generations) or idempotency_prefix in numbers:
            raise CorruptDataError("two databases in the image have the same generation")
        for waiter in meta.waiters:
            keyspace.waiters.add(waiter)
        pinned: list[bytes] = []
        if meta.key_index is not None:
            records = indexing.noting_pinned(records, pinned)
        loader = ImageLoader(
            records, progress, progress_keys, cache_bytes, has_slots=meta.has_slots, validates=validates
        )
        while (prefix := loader.next_prefix()) is not None and prefix != PAGE_PREFIX:
            if prefix in numbers:
                loader.load(keyspace.database(numbers[prefix]))
            elif prefix == idempotency_prefix:
                loader.load(keyspace.idempotency_records)
            else:
                loader.skip()
        if meta.key_index is not None:
            keyspace._load_key_index(meta.key_index, pinned)
        keyspace._install_hooks()
        return keyspace

    def _load_key_index(self, summaries: Summaries, pinned: list[bytes]) -> None:
        """Continue with an image's key index. `pinned` are image keys."""
        for number, generation in enumerate(self.generations):
            if generation in summaries:
                self.database(number)
        is_usable = is_complete(summaries)
        self.key_index_state = KeyIndexState.COMPLETE if is_usable else KeyIndexState.BUILDING
        for database in self.parts():
            indexing.resume(database, summaries.get(database.generation), pinned, is_usable=is_usable)

    # Slot migration (see `keyspace.ownership`).

    def hidden(self) -> frozenset[int]:
        """The slots that this shard stores keys for but does not own."""
        return frozenset() if self.ownership is None else self.ownership.hidden

    def count_visible(self, database: Database, *, is_exact: bool = True) -> int:
        """The number of keys outside hidden slots, including expired ones.

        Without `is_exact`, hidden keys are included as long as counting them would stall the node, for example after a
        restart during a migration.
        """
        hidden = self.hidden()
        if not (hidden and database.size) or (not is_exact and database.count_slots(COUNTED_KEYS)):
            return database.size
        counts = database.count_by_slot()
        return database.size - sum(map(counts.__getitem__, counts.keys() & hidden))

    def delete_slots(self, slots: SlotRanges, limit: int) -> int:
        """Delete the first `limit` keys of `slots`, in a deterministic order. Returns the count."""
        deleted = 0
        for first, last in slots:
            for database in self.parts():
                if database.size:
                    deleted += slot_transfer.delete_first(
                        database, first << CRC_BITS, last + 1 << CRC_BITS, limit - deleted
                    )
                if deleted >= limit:
                    return deleted
        return deleted

    # Freeing.

    def end_flush(self) -> None:
        """Cancel the running flush."""
        for database in (*self.parts(), *self._abandoned):
            database.flushing = None
        self._undo_page_flush()

    def inherit(self, old: Keyspace) -> None:
        """Take over the statistics of the keyspace that this one replaces, and queue its data for lazy freeing."""
        self.databases[0].expired += old.statistics()["expired"]
        self.databases[0].expired_fields += old.expired_fields()
        for database in (*old.parts(), *old._abandoned):
            database.abandon()
        old.define_indexes({})
        self.lazy_free.inherit(old.lazy_free)
        old.cold_store.pages.rewrites += 1

    def free_some(self, members: int) -> None:
        """Free about `members` elements of discarded objects."""
        if self._abandoned:
            for database in self._abandoned:
                if database.flushing is None:
                    database.abandon()
            self._abandoned = [database for database in self._abandoned if database.flushing is not None]
        self.lazy_free.free_some(members)

    # Index maintenance.

    def has_index_backlog(self) -> bool:
        """Whether `maintain_indexes` has work: keys to index, or more unmeasured values than one memory query
        measures."""
        for database in self.databases.values():  # called twice per tick; a generator would double the cost
            if database.order.runs or len(database.footprint.uncounted) > MEASURED_PER_QUERY:
                return True
        return bool(self.idempotency_records.order.runs)

    def maintain_indexes(self, keys: int) -> None:
        """Do background work for about `keys` keys: first the scan index, which is much cheaper, then the sorted index,
        then measuring changed values."""
        for database in self.parts():
            if database.order.runs:
                if not database.positions.index_pending(keys):
                    database.order.index_pending(keys)
                return
        for database in self.databases.values():
            if len(database.footprint.uncounted) > MEASURED_PER_QUERY:
                database.footprint.count(keys, database.resident)
                return

    def prepare_slots(self, keys: int) -> bool:
        """Index about `keys` keys ahead of lookups by slot; a million at once would take half a second. Returns whether
        work remains."""
        return any(database.positions.prepare(keys) for database in self.parts() if database.size)

    def count_slots(self, keys: int) -> bool:
        """Precompute the per-slot counts for about `keys` more keys. Returns whether work remains."""
        return any(database.count_slots(keys) for database in self.databases.values() if database.size)

    # Memory.

    def memory_bytes(self) -> int:
        """Estimated memory usage of all databases (see `keyspace.sizes`)."""
        found = self.idempotency_records.memory_bytes() if self.idempotency_records.size else 0
        for database in self.databases.values():  # called twice per tick; a generator would double the cost
            if database.size:
                found += database.memory_bytes()
        return found + self.indexes.memory_bytes() if self.indexes.contents else found

    def resident_bytes(self) -> int:
        """The part of `memory_bytes` that counts against `value-cache-size`."""
        return sum(database.resident_bytes() for database in self.parts()) + self.cold_store.pages.store.resident_bytes

    def cold_bytes(self) -> int:
        """The part of `memory_bytes` that is not in memory. Live pages can make it negative."""
        found = sum([database.cold_bytes() + database.footprint.paged_bytes for database in self.parts()])
        return found - self.cold_store.pages.store.resident_bytes

    def index_bytes(self) -> int:
        """The part of `memory_bytes` used by key indexes."""
        return sum(database.index_bytes() for database in self.databases.values() if database.size)

    def slot_counts_bytes(self) -> int:
        """Memory used by the per-slot counts, which `memory_bytes` excludes."""
        return sum(database_memory.slot_counts_bytes(database) for database in self.databases.values())

    def unwritten_bytes(self) -> int:
        """Memory used by the dirty sets, including those of a running flush; 0 if they are empty."""
        databases = self.parts()
        flushes = [database.flushing for database in databases]
        held = [(database.dirty, database.dirty_strings) for database in databases]
        held += [(each.waiting, each.strings) for each in flushes if isinstance(each, DatabaseFlush)]
        return sum(sys.getsizeof(each) for both in held for each in both if each)

    def shrink(self) -> None:
        """Reclaim container capacity left by deleted keys."""
        for database in self.parts():
            database_memory.shrink(database)

    def statistics(self) -> dict[str, int]:
        """Counts for INFO."""
        return {
            "keys": sum(len(database) for database in self.visible_databases().values()),
            "expires": sum(len(database.deadlines) for database in self.visible_databases().values()),
            "expired": sum(database.expired for database in self.databases.values()),
            "dirty_keys": self.dirty_keys(),
            "graveyard": len(self.lazy_free),
        }

    def expired_fields(self) -> int:
        """The number of hash fields deleted by expiry."""
        return sum(database.expired_fields for database in self.databases.values())

    def reset_statistics(self) -> None:
        """Reset the counters of expired keys and lazily freed objects."""
        self.lazy_free.freed_objects = 0
        for database in self.databases.values():
            database.expired = database.expired_fields = 0

    def check(self) -> None:
        """Assert the invariants of every database."""
        generations = self.generations
        assert next(iter(self.databases)) == 0
        assert list(self.databases) == sorted(self.databases)
        assert all(database.generation == generations[number] for number, database in self.databases.items())
        assert len(set(generations)) == len(generations)
        assert max(generations) < self._next_generation
        for database in self.parts():
            if database.size or database.changes:
                database.check()
        self.waiters.check()
        if self.ownership is not None:
            self.ownership.check()
