"""Last access times for OBJECT IDLETIME while no eviction policy needs the exact marks of `keyspace.usage`.

This runs by default, so an access is one store, and deleted keys need no hook. A small database has exact times, in a
dict by key hash. A larger one has an `AccessSketch` of 4 to 8 bytes per key, which can understate an idle time.

Accesses beyond the node's `IdleBudget` are not recorded. All keys then count as accessed, so no time is overstated.

The state is local to a replica. Times are monotonic milliseconds.
"""

from __future__ import annotations

from collections.abc import Collection
from itertools import chain

from redraft.keyspace.access_sketch import EPOCH_MS, AccessSketch
from redraft.keyspace.database import Database
from redraft.keyspace.idle_budget import IdleBudget

EXACT_KEYS = 1024
"""Databases up to this size have exact times."""
MAX_SPILLED_KEYS = 500_000
"""A sketch has room for at most this many keys that are not in memory."""
MAX_REPORTED_KEY_BYTES = 1024
AGE_BITS = 4
"""The significant bits that exact ages keep when they enter a sketch, which bounds the number of epochs."""


class AccessTimes:
    """The access times of one database."""

    def __init__(self, database: Database, since_ms: int) -> None:
        """Keys without a recorded access count as accessed at `since_ms`."""
        self.database = database
        self._since_ms = self._now_ms = since_ms
        self.floor_ms: int | None = None
        """When another replica last skipped reads, which may have been of any key."""
        self._exact: dict[int, int] = {}
        self._sketch: AccessSketch | None = None
        # In either form, an access stores `_stamp` at `_cells[hash & _mask]`.
        self._cells: dict[int, int] | bytearray = self._exact
        self._mask = -1
        self._stamp = since_ms
        self._backdated: dict[int, tuple[int, int]] = {}
        """By hash: a time that overrides the sketch, and the start of the epoch from which an access cancels it."""
        self._unreported: dict[bytes, None] = {}
        self._report_room = 0

    def advance(self, now_ms: int, report_room: int) -> None:
        """Set the time of the following accesses, and how many reads to collect for `take_reads`."""
        self._now_ms, self._report_room = now_ms, report_room
        if (sketch := self._sketch) is None:
            self._cells, self._mask, self._stamp = self._exact, -1, now_ms
        else:
            if now_ms - sketch.epoch_start_ms >= EPOCH_MS:
                sketch.begin_epoch(now_ms)
            self._cells, self._mask, self._stamp = sketch.cells, len(sketch.cells) - 1, sketch.code

    def touch(self, key: bytes, is_read: bool) -> None:
        """Record an access."""
        self._cells[hash(key) & self._mask] = self._stamp
        if is_read and self._report_room and len(self._unreported) < self._report_room:
            self._unreported[key] = None

    def touch_all(self, keys: list[bytes], is_read: bool) -> None:
        """Batch version of `touch`."""
        cells, mask, stamp = self._cells, self._mask, self._stamp
        for key in keys:
            cells[hash(key) & mask] = stamp
        if is_read and len(self._unreported) < self._report_room:
            self._unreported.update(dict.fromkeys(keys[: self._report_room]))

    def touch_first_keys(self, argvs: list[list[bytes]], is_read: bool) -> None:
        """Like `touch_all` for the first argument of each call. Listing the keys first would cost a third more."""
        cells, mask, stamp = self._cells, self._mask, self._stamp
        for argv in argvs:
            cells[hash(argv[1]) & mask] = stamp
        if is_read and self._report_room and len(self._unreported) < self._report_room:
            for argv in argvs:
                self._unreported[argv[1]] = None

    def has_reads(self) -> bool:
        """Whether reads are waiting for `take_reads`."""
        return bool(self._unreported)

    def take_reads(self) -> list[bytes]:
        """The keys that were read since the last call."""
        keys, self._unreported = self._unreported, {}
        self._report_room = max(0, self._report_room - len(keys))
        return [key for key in keys if len(key) <= MAX_REPORTED_KEY_BYTES]

    def time_ms(self, key: bytes) -> int:
        """When a key was last accessed."""
        if self._sketch is None:
            time_ms = self._exact.get(hash(key), self._since_ms)
        else:
            time_ms = self._sketch.time_ms(hash(key))
            backdated_ms, cancel_ms = self._backdated.get(hash(key), (0, time_ms))
            time_ms = backdated_ms if time_ms < cancel_ms else time_ms
        return time_ms if self.floor_ms is None else max(time_ms, self.floor_ms)

    def backdate(self, key: bytes, time_ms: int) -> None:
        """Set a key's access time. A sketch cannot lower a shared cell, so it keeps the latest such times aside."""
        if self.floor_ms is not None:
            # The floor would hide the new time. Starting over instead can only understate the other keys' idle times.
            self._since_ms, self._exact, self._sketch, self._backdated = self._now_ms, {}, None, {}
            self.floor_ms = None
            self.advance(self._now_ms, self._report_room)
        key_hash, sketch = hash(key), self._sketch
        if sketch is None:
            self._exact[key_hash] = time_ms
            return
        if sketch.time_ms(key_hash) == sketch.epoch_start_ms < self._now_ms:
            sketch.begin_epoch(self._now_ms)
            self._stamp = sketch.code
        self._backdated[key_hash] = time_ms, sketch.epoch_start_ms
        if len(self._backdated) > EXACT_KEYS:
            oldest = next(iter(self._backdated))
            del self._backdated[oldest]
            self._cells[oldest & self._mask] = self._stamp

    def _tracked_keys(self) -> int:
        return self.database.size - max(0, self.database.spilled - MAX_SPILLED_KEYS)

    def resize(self) -> None:
        """Adapt to the size of the database. `advance` must precede the next access."""
        size = self.database.size
        if self._sketch is not None:
            if size <= EXACT_KEYS // 2:
                self._rebuild_exact()
            else:
                self._sketch.reserve(self._tracked_keys())
        elif size > EXACT_KEYS:
            self._build_sketch()
        elif len(self._exact) > 4 * EXACT_KEYS:
            self._rebuild_exact()

    def _rebuild_exact(self) -> None:
        """Keep exact times for just the existing keys."""
        self._exact = {hash(key): self.time_ms(key) for key in chain.from_iterable(self.database.segments)}
        self._sketch, self._backdated, self._cells = None, {}, self._exact

    def _build_sketch(self) -> None:
        sketch = self._sketch = AccessSketch(self._since_ms)
        sketch.reserve(self._tracked_keys())
        for key_hash in sorted(self._exact, key=self._exact.__getitem__):
            age_ms = self._now_ms - self._exact[key_hash]
            dropped_bits = max(0, age_ms.bit_length() - AGE_BITS)
            time_ms = self._now_ms - (age_ms >> dropped_bits << dropped_bits)
            if time_ms - sketch.epoch_start_ms >= EPOCH_MS:
                sketch.begin_epoch(time_ms)
            sketch.cells[key_hash % len(sketch.cells)] = sketch.code
        self._exact.clear()


class IdleTimes(dict[Database, AccessTimes]):
    """The access times of all databases of one replica.

    Index it with any database. It holds those used since the last `advance`, so that only the first access pays for
    their upkeep.
    """

    __slots__ = ("_by_database", "_since_ms", "budget", "has_skipped_reads", "now_ms", "reports_reads")

    def __init__(self, now_ms: int, budget: IdleBudget | None = None) -> None:
        super().__init__()
        self.budget = budget or IdleBudget()
        self.has_skipped_reads = False
        """Whether the other replicas have yet to be told to `reset`."""
        self.now_ms = self._since_ms = now_ms
        self.reports_reads = False
        self._by_database: dict[Database, AccessTimes] = {}

    def __missing__(self, database: Database) -> AccessTimes:
        times = self._by_database.get(database)
        if times is None:
            times = self._by_database[database] = AccessTimes(database, self._since_ms)
        times.advance(self.now_ms, self.budget.reports_left if self.reports_reads else 0)
        self[database] = times
        return times

    def admit(self, database: Database, count: int, is_read: bool) -> AccessTimes | None:
        """Where to record `count` accesses, or None if they exceed the budget."""
        budget = self.budget
        budget.accesses += count
        if budget.accesses <= budget.access_limit or budget.is_required:
            return self[database]
        if self._by_database:
            is_read = is_read or any(times.has_reads() for times in self._by_database.values())
            self._by_database.clear()
            self.clear()
        self._since_ms = self.now_ms
        self.has_skipped_reads |= is_read
        return None

    def reset(self) -> None:
        """Count all keys as accessed now."""
        self._since_ms = self.now_ms
        for times in self._by_database.values():
            times.floor_ms = self.now_ms

    def advance(self, now_ms: int, databases: Collection[Database]) -> None:
        """Set the time. Once per epoch, forget all but these databases."""
        for times in self.values():
            times.resize()
        self.clear()
        if now_ms // EPOCH_MS != self.now_ms // EPOCH_MS:
            self._by_database = {each: self._by_database[each] for each in databases if each in self._by_database}
        self.now_ms = now_ms
        self.budget.advance(now_ms)

    def take_reads(self, database: Database) -> list[bytes]:
        """The keys of a database that were read since the last call."""
        times = self._by_database.get(database)
        if times is None or not times.has_reads():
            return []
        keys = times.take_reads()
        self.budget.reports_left = max(0, self.budget.reports_left - len(keys))
        return keys
