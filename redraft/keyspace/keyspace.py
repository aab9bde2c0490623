"""A shard's whole keyspace: its numbered databases and what the image must know about them.

Theory: FLUSHDB, FLUSHALL and SWAPDB must not walk millions of keys, neither in memory nor on disk. A database is an
object with a *generation*, and the image's keys begin with that generation (`image_keys`). Emptying a database makes a
new object with the next generation; the image's meta record names the generation of each number, and records of any
other generation are garbage that is dropped later. The old object is freed a slice a tick. (The design has the
database's number as the first byte; the generation makes the two commands O(1).)

Every number has its generation from the start, but the object is made when a command first uses it (`database`): most
clients use database 0 only. A read makes it too, so replicas may differ in which empty databases they have made, and
nothing that is replicated may depend on that.

Invariants: generations are unique and only grow; every replica gives the same ones, since they come from the log. A
database that is not made is empty, and the image has no key of its generation.

The file is long because whatever concerns all databases of a shard at once is here, each in a few lines.
"""

from __future__ import annotations

import sys
from collections.abc import Callable, Iterable, Iterator
from itertools import groupby
from typing import Protocol

import msgspec

from redraft.errors import DamagedDataError
from redraft.keyspace import idempotency, library
from redraft.keyspace.bulk import RECEIPTS, AtHand
from redraft.keyspace.database import Database
from redraft.keyspace.flush import DatabaseFlush, Flush, RecordWriter
from redraft.keyspace.image_keys import in_image, prefix_of
from redraft.keyspace.lazy_free import Graveyard
from redraft.keyspace.library import Library, LibrarySnapshot
from redraft.keyspace.migration_ledger import MigrationLedger
from redraft.keyspace.ownership import Ownership
from redraft.keyspace.scan_index import CRC_BITS
from redraft.keyspace.sizes import COUNTED_AT_ONCE
from redraft.keyspace.slot_counts import COUNTED_KEYS
from redraft.keyspace.waiters import Waiter, Waiters
from redraft.slots import SlotRanges
from redraft.values import codec, thresholds
from redraft.values.thresholds import Thresholds
from redraft.values.value import AnyValue

FIRST_LIMIT = 16
"""Databases of a keyspace to which no log entry has been applied; part of what every replica must agree on."""


class KeyspaceMeta(msgspec.Struct, frozen=True, array_like=True):
    """What the image records about the keyspace beside its keys."""

    generations: list[int]
    """The generation of each database, by number."""
    next_generation: int
    limit: int
    """Databases that commands may name."""
    waiters: list[Waiter] = []
    """The blocked commands, in order of arrival."""
    thresholds: Thresholds = thresholds.DEFAULT
    library: LibrarySnapshot = library.EMPTY
    has_slots: bool = False
    """Whether the image's keys have their slots before them (see `image_keys`). This is not replicated."""
    ownership: Ownership | None = None

    def image_generations(self) -> set[int]:
        """The numbers that the image has for the generations of the databases, and for that of the receipts."""
        return {in_image(each, has_slots=self.has_slots) for each in (*self.generations, idempotency.GENERATION)}

    def numbers(self) -> dict[bytes, int]:
        """The number of each database, by what its keys begin with in the image."""
        return {prefix_of(each, has_slots=self.has_slots): number for number, each in enumerate(self.generations)}

    def prefixes(self) -> set[bytes]:
        """What the image's keys begin with, but for garbage."""
        return {generation.to_bytes(4, "big") for generation in self.image_generations()}


class Observer(Protocol):
    """An observer is told of what is about to change."""

    def on_write(self, database: Database, key: bytes, told: bool) -> None:
        """A key is about to be written; `told`: clients that watch it are to see that (see `Database.on_change`)."""

    def on_replace(self, number: int) -> None:
        """A database is about to lose all its keys, or to get another's."""


class Trial(Protocol):
    """A trial puts back all that changes while it lasts (`keyspace.undo_log`)."""

    def on_made(self, database: Database) -> None:
        """The keyspace has made a database for its first use."""


class Keyspace:
    """The databases of one shard.

    `limit` is how many of them commands may name. It belongs to the replicated state and is changed through the log
    (`set_limit`), because MOVE must end the same way when the log is replayed under another configuration.
    """

    __slots__ = (
        "_abandoned", "_next_generation", "_on_change", "at_hand", "brought_bytes", "databases", "generations",
        "graveyard", "has_slots", "library", "limit", "migrations", "observers", "ownership", "receipts", "thresholds",
        "trial", "waiters",
    )  # fmt: skip

    def __init__(self, database_count: int = FIRST_LIMIT) -> None:
        self.graveyard = Graveyard()
        """Large things that nothing refers to any more, to be freed by `bury`."""
        self._abandoned: list[Database] = []
        """Databases to be freed once their flush has written them."""
        self.generations = list(range(database_count))
        """The generation of each database, made or not, by number."""
        self.databases = {0: Database(0, self.graveyard)}
        """The databases that are made, by number and in that order; `database` finds any. Database 0 is always among
        them, since every context begins with it selected."""
        self.receipts = Database(idempotency.GENERATION, self.graveyard)
        """The answers that named writes were given (see `keyspace.idempotency`); no client can select it."""
        self.limit = database_count
        self.thresholds = thresholds.DEFAULT
        """Where the larger encodings of collections begin, as the log says."""
        self._next_generation = database_count
        self.library = Library()
        """The scripts and functions that every replica knows."""
        self.has_slots = False
        """Whether the image's keys have their slots before them."""
        self.ownership: Ownership | None = None
        """Which slots are here; None where the shard has taken part in no move, and has those that it began with."""
        self.at_hand = AtHand()
        """Keys that the log is about to bring, and that this node has in another shard. This is not replicated."""
        self.brought_bytes = 0
        """Bytes that a move which is not over has brought since the last flush began. They make no flush due."""
        self.migrations = MigrationLedger()
        self.waiters = Waiters()
        self.observers: list[Observer] = []
        """Who is called before each change (see `observe`)."""
        self.trial: Trial | None = None
        """The trial under way: meanwhile no observer is called, but one may stop observing."""
        self._on_change: Callable[[Database, bytes, bool], None] | None = None
        """What every database calls just before each write: all observers, and `waiters` while there are any."""

    # Who is told of changes.

    def observe(self, observer: Observer) -> None:
        """Have an observer called from now on."""
        self.observers.append(observer)
        self._follow_changes()

    def stop_observing(self, observer: Observer) -> None:
        """Stop calling an observer."""
        self.observers.remove(observer)
        self._follow_changes()

    def add_waiter(self, waiter: Waiter) -> None:
        """Have a blocked command wait behind all others."""
        self.waiters.add(waiter)
        if len(self.waiters) == 1:
            self._follow_changes()

    def remove_waiter(self, token: int) -> Waiter | None:
        """End a wait; None when it has ended already."""
        waiter = self.waiters.remove(token)
        if not self.waiters:
            self._follow_changes()
        return waiter

    def adopt_waiters(self, waiters: Waiters) -> None:
        """Replace all waiters with these (the keyspace was read anew from disk, or a trial begins or ends)."""
        self.waiters = waiters
        self._follow_changes()

    def _follow_changes(self) -> None:
        observers = [] if self.trial is not None else [observer.on_write for observer in self.observers]
        if self.waiters:
            observers.append(self._touch)

        def tell_all(database: Database, key: bytes, told: bool) -> None:
            for observer in observers:
                observer(database, key, told)

        self._on_change = tell_all if len(observers) > 1 else next(iter(observers), None)
        for database in self.databases.values():
            database.on_change = self._on_change

    def _touch(self, database: Database, key: bytes, told: bool) -> None:
        self.waiters.touch(self.number_of(database), key)

    # Whole databases.

    def parts(self) -> list[Database]:
        """All that the image holds: the databases that are made, and the receipts."""
        return [*self.databases.values(), self.receipts]

    def by_word(self) -> dict[bytes, Database]:
        """The same, by what a move calls them."""
        return {b"%d" % number: database for number, database in self.databases.items()} | {RECEIPTS: self.receipts}

    def database(self, number: int) -> Database:
        """The database of that number, which is made now if this is its first use. Raises IndexError where the log
        has given the number no generation."""
        database = self.databases.get(number)
        if database is None:
            database = self._new_database(self.generations[number])
            # A new dict, since a caller may be walking the old one.
            self.databases = dict(sorted([*self.databases.items(), (number, database)]))
            if self.trial is not None:
                self.trial.on_made(database)
        return database

    def maybe_database(self, number: int) -> Database | None:
        """As `database`; None where the log has not allowed the number, which a node's settings may not know."""
        return self.database(number) if 0 <= number < len(self.generations) else None

    def number_of(self, database: Database) -> int:
        """The number that a database has now."""
        return self.generations.index(database.generation)

    def _new_database(self, generation: int) -> Database:
        database = Database(generation, self.graveyard)
        database.on_change = self._on_change
        return database

    def set_limit(self, limit: int) -> None:
        """Let commands name `limit` databases. Those beyond keep what they hold, for the day when they may be named."""
        while len(self.generations) < limit:
            self.generations.append(self._next_generation)
            self._next_generation += 1
        self.limit = limit

    def flush_database(self, number: int) -> None:
        """Empty a database (FLUSHDB); O(1). One that is empty already keeps its generation, even if this replica has
        deletions still to flush: a generation may depend on the log only."""
        old = self.databases.get(number)
        if old is None or not old.size:
            return
        self._tell_of_all(number)
        if self.ownership is not None:
            self.ownership = self.ownership.after_flush()
        self._begin_generation(number, self._next_generation)

    def _begin_generation(self, number: int, generation: int) -> None:
        """Put an empty database of a generation that was never used in the place of another."""
        old, fresh = self.database(number), self._new_database(generation)
        fresh.expired = old.expired
        fresh.changes = old.changes + old.size
        self._next_generation = max(self._next_generation, generation + 1)
        self.databases[number], self.generations[number] = fresh, fresh.generation
        if old.flushing is None:
            old.abandon()
        else:
            self._abandoned.append(old)

    def take_generations(self, generations: list[int]) -> None:
        """Give the databases the generations that those of another shard have, so that keys from there keep their names
        in the image. Nothing changes if any key is here, and no generation that was dropped is used again."""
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
        """Exchange two databases (SWAPDB); O(1) but for watched keys."""
        one, other = self.database(first), self.database(second)
        one.changes += 1
        if first == second:
            return
        self._tell_of_all(first)
        self._tell_of_all(second)
        self.databases[first], self.generations[first] = other, other.generation
        self.databases[second], self.generations[second] = one, one.generation

    def _tell_of_all(self, number: int) -> None:
        for observer in [] if self.trial is not None else self.observers:
            observer.on_replace(number)
        self.waiters.touch_database(number)

    # Memory to image, and back.

    def begin_flush(self, writer: RecordWriter) -> Flush:
        """Start a flush of the keyspace as it is now; the meta to record with it is `meta()` of the same moment."""
        parts, self.brought_bytes = self.parts(), 0
        for database in parts:
            database.changes = 0
        return Flush(parts, writer, has_slots=self.has_slots)

    def put_slots_into_image(self, *, is_empty: bool) -> None:
        """Have the image's keys begin with their slots from the next flush on. It writes all keys if the image has some
        without."""
        if self.has_slots:
            return
        self.has_slots = True
        if not is_empty:
            self.dirty_all()

    def dirty_all(self) -> None:
        """Have the next flush write all keys, for an image that has none of the earlier records."""
        for database in self.parts():
            database.dirty_all()

    def changes(self) -> int:
        """Changes since the last flush began (INFO's rdb_changes_since_last_save)."""
        return sum(database.changes for database in self.databases.values())

    def dirty_keys(self) -> int:
        """Keys changed since the last flush began."""
        return sum(len(database.dirty) + len(database.dirty_strings) for database in self.parts())

    def meta(self) -> KeyspaceMeta:
        """What the image must record beside the keys."""
        generations = self.generations.copy()
        waiters = self.waiters.replicated()
        return KeyspaceMeta(
            generations, self._next_generation, self.limit, waiters, self.thresholds, self.library.snapshot(),
            self.has_slots, self.ownership,
        )  # fmt: skip

    @classmethod
    def load(
        cls,
        meta: KeyspaceMeta,
        records: Iterable[tuple[bytes, bytes]],
        progress: Callable[[int], None] | None = None,
        progress_keys: int = 100_000,
        on_garbage: Callable[[int], None] | None = None,
    ) -> Keyspace:
        """The keyspace of an image's records, which come in the order of their keys.

        `progress(keys so far)` is called every `progress_keys` keys. Records of generations that `meta` does not name
        are passed by, and `on_garbage` is told each such generation. Raises DamagedDataError.
        """
        keyspace = cls(len(meta.generations))
        keyspace._next_generation = meta.next_generation
        keyspace.limit = meta.limit
        keyspace.thresholds = meta.thresholds
        keyspace.library = Library(meta.library)
        keyspace.has_slots = meta.has_slots
        keyspace.ownership = meta.ownership
        keyspace.generations = meta.generations.copy()
        keyspace.databases = {0: Database(meta.generations[0], keyspace.graveyard)}
        numbers, of_receipts = meta.numbers(), prefix_of(idempotency.GENERATION, has_slots=meta.has_slots)
        if len(numbers) < len(meta.generations) or of_receipts in numbers:
            raise DamagedDataError("two databases of the image have one generation")
        for waiter in meta.waiters:
            keyspace.waiters.add(waiter)
        loaded = 0

        def decoded(records: Iterable[tuple[bytes, bytes]]) -> Iterator[tuple[bytes, AnyValue, int | None]]:
            nonlocal loaded
            decode = codec.decode
            start = 6 if meta.has_slots else 4
            for image_key, record in records:
                if record[:1] == b"\x00":  # a string without a deadline
                    yield image_key[start:], record[1:], None
                else:
                    yield image_key[start:], *decode(record)
                loaded += 1
                if progress is not None and loaded % progress_keys == 0:
                    progress(loaded)

        for prefix, group in groupby(records, key=lambda record: record[0][:4]):
            if prefix in numbers:
                keyspace.database(numbers[prefix]).load(decoded(group), by_slot=meta.has_slots)
            elif prefix == of_receipts:
                keyspace.receipts.load(decoded(group), by_slot=meta.has_slots)
            elif on_garbage is not None:
                on_garbage(int.from_bytes(prefix, "big"))
        keyspace._follow_changes()
        return keyspace

    # Slots that come and go (see `keyspace.ownership`).

    def hidden(self) -> frozenset[int]:
        """Slots whose keys are here, and are not this shard's."""
        return frozenset() if self.ownership is None else self.ownership.hidden

    def count_visible(self, database: Database, *, is_exact: bool = True) -> int:
        """How many keys of a database are not hidden, due ones included. Unless it `is_exact`, the answer includes the
        hidden ones while it would hold the node up to count them, as after a start in the middle of a move."""
        hidden = self.hidden()
        if not (hidden and database.size) or (not is_exact and database.count_slots(COUNTED_KEYS)):
            return database.size
        counts = database.count_by_slot()
        return database.size - sum(map(counts.__getitem__, counts.keys() & hidden))

    def delete_slots(self, slots: SlotRanges, limit: int) -> int:
        """Delete the first `limit` keys of some slots, the same on every replica; how many there were."""
        deleted = 0
        for first, last in slots:
            for database in self.parts():
                if database.size:
                    deleted += database.delete_first(first << CRC_BITS, last + 1 << CRC_BITS, limit - deleted)
                if deleted >= limit:
                    return deleted
        return deleted

    # Freeing.

    def end_flush(self) -> None:
        """The flush under way is not wanted any more."""
        for database in (*self.parts(), *self._abandoned):
            database.flushing = None

    def inherit(self, old: Keyspace) -> None:
        """Free the keyspace that this one has replaced, in slices, and go on with what was counted there."""
        self.databases[0].expired += old.statistics()["expired"]
        for database in (*old.parts(), *old._abandoned):
            database.abandon()
        self.graveyard.inherit(old.graveyard)

    def bury(self, members: int) -> None:
        """Free about `members` members of what nobody needs any more."""
        if self._abandoned:
            for database in self._abandoned:
                if database.flushing is None:
                    database.abandon()
            self._abandoned = [database for database in self._abandoned if database.flushing is not None]
        self.graveyard.bury(members)

    # Order.

    def has_unsettled(self) -> bool:
        """Whether there are keys whose place in the order is still to be found (see `keyspace.key_order`), or more
        values to be counted than are counted at once."""
        for database in self.databases.values():  # asked twice a tick; a generator would cost twice as much
            if database.order.runs or len(database.footprint.uncounted) > COUNTED_AT_ONCE:
                return True
        return bool(self.receipts.order.runs)

    def settle(self, keys: int) -> None:
        """Put about so many keys in order: by place first, which is far less work, then by name. When all keys are in
        order, measure uncounted values."""
        for database in self.parts():
            if database.order.runs:
                if not database.places.settle(keys):
                    database.order.settle(keys)
                return
        for database in self.databases.values():
            if len(database.footprint.uncounted) > COUNTED_AT_ONCE:
                database.footprint.count(keys, database.peek)
                return

    def prepare_slots(self, keys: int) -> bool:
        """Find the places of about so many keys before the keys of slots are asked for: a million at once would take
        half a second. Return whether more are left."""
        return any(database.places.prepare(keys) for database in self.parts() if database.size)

    def count_slots(self, keys: int) -> bool:
        """Count about so many keys by slot before that is needed. Return whether more are left."""
        return any(database.count_slots(keys) for database in self.databases.values() if database.size)

    # Memory.

    def memory_bytes(self) -> int:
        """Bytes that the keys take, estimated (see `keyspace.sizes`)."""
        found = self.receipts.memory_bytes() if self.receipts.size else 0
        for database in self.databases.values():  # asked twice a tick; a generator would cost twice as much
            if database.size:
                found += database.memory_bytes()
        return found

    def places_bytes(self) -> int:
        """The part of `memory_bytes` that the indexes of keys take, without the keys and values themselves."""
        return sum(database.places_bytes() for database in self.databases.values() if database.size)

    def slot_counts_bytes(self) -> int:
        """What the counts of keys by slot take, besides `memory_bytes`."""
        return sum(database.slot_counts_bytes() for database in self.databases.values())

    def unwritten_bytes(self) -> int:
        """The memory that the sets of unflushed keys take, those of a flush under way included; 0 without such keys."""
        databases = self.parts()
        flushes = [database.flushing for database in databases]
        held = [(database.dirty, database.dirty_strings) for database in databases]
        held += [(each.waiting, each.strings) for each in flushes if isinstance(each, DatabaseFlush)]
        return sum(sys.getsizeof(each) for both in held for each in both if each)

    def shrink(self) -> None:
        """Give back what containers have kept for keys that are gone."""
        for database in self.parts():
            database.shrink()

    def statistics(self) -> dict[str, int]:
        """Counts for INFO."""
        return {
            "keys": sum(len(database) for database in self.databases.values()),
            "expires": sum(len(database.deadlines) for database in self.databases.values()),
            "expired": sum(database.expired for database in self.databases.values()),
            "dirty_keys": self.dirty_keys(),
            "graveyard": len(self.graveyard),
        }

    def reset_statistics(self) -> None:
        """Count anew what has expired and what was freed."""
        self.graveyard.freed_objects = 0
        for database in self.databases.values():
            database.expired = 0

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
