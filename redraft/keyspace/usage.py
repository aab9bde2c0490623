"""LRU and LFU tracking, by which `maxmemory-policy` selects keys to evict (Redis: evict.c, object.c).

Redis stores 24 bits in each object. A `bytes` object has no room for that, so each used key has a *mark* in a separate
dict, except under `noeviction` (`idle_times`). A mark is the tick's time in milliseconds (LRU), or the minute and a
logarithmic counter (LFU). Marks and key objects are shared, so a key costs only its dict entry, about 40 bytes. A key
without a mark counts as created when tracking began. The marks of missing keys are swept incrementally, so expiry and
migration need no hooks. So are those of spilled keys, which then rank below all keys that were used since.

This state is local to a replica. See `commands.access_recorder` for the keys that a command accesses,
`memory.key_accesses` for reads at other replicas, and `node.replica.memory.eviction_candidates` for the choice of keys.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Collection, Iterable
from functools import lru_cache
from itertools import filterfalse
from random import Random

import msgspec

from redraft.keyspace.database import Database
from redraft.keyspace.footprint import is_sparse
from redraft.keyspace.segments import HASH_SHIFT, SEGMENT_MASK, SEGMENTS, segment_of, stored_key

MINUTE_MS = 60_000
INITIAL_FREQUENCY = 5
"""The initial LFU counter, which keeps new keys from being evicted first (LFU_INIT_VAL)."""
MAX_FREQUENCY = 255
SPARE_KEYS = 1000
"""A sweep starts when tracked keys exceed live keys by 25% plus this number."""
MAX_READ_KEYS = 10_000
"""The approximate maximum of keys per database in one read report. Further reads are dropped."""


class UsageHistory(msgspec.Struct, frozen=True, array_like=True):
    """The usage of some keys, in a form that does not depend on a node's clock."""

    database: int
    is_frequency: bool
    keys: list[bytes]
    values: list[int]
    """The LFU counter of each key, or its idle time in milliseconds."""


encode_history = msgspec.msgpack.Encoder().encode
decode_history = msgspec.msgpack.Decoder(UsageHistory).decode
_shared = lru_cache(maxsize=1024)(int)
"""Returns one object for equal LFU marks."""


class Frequency:
    """Redis's LFU counter, which grows logarithmically with accesses and decays over time.

    A mark is `minute << 8 | counter`. `log_factor` and `decay_minutes` are `lfu-log-factor` and `lfu-decay-time`.
    """

    def __init__(self, random: Random, log_factor: int, decay_minutes: int) -> None:
        self._random = random
        self.log_factor = log_factor
        self.decay_minutes = decay_minutes

    def now(self, mark: int, now_ms: int) -> int:
        """The current counter of a mark, after decay."""
        if not self.decay_minutes:
            return mark & 255
        return max(0, (mark & 255) - (now_ms // MINUTE_MS - (mark >> 8)) // self.decay_minutes)

    def used(self, mark: int, now_ms: int) -> int:
        """The new mark after one more access."""
        counter = self.now(mark, now_ms)
        beyond = max(0, counter - INITIAL_FREQUENCY)
        if counter < MAX_FREQUENCY and self._random.random() * (beyond * self.log_factor + 1) < 1:
            counter += 1
        new = now_ms // MINUTE_MS << 8 | counter
        return mark if new == mark else _shared(new)


class DatabaseUsage:
    """Records when, or how often, the keys of one database were used."""

    __slots__ = ("_frequency", "_initial_mark", "_marks", "_swept", "database", "marked", "recently_used")

    def __init__(self, database: Database, frequency: Frequency | None, now_ms: int) -> None:
        """With a `frequency`, count the uses of each key (LFU); without one, record the time of its last use (LRU)."""
        self.database = database
        self._frequency = frequency
        self._marks: list[dict[bytes, int]] = [{} for _ in range(SEGMENTS)]
        self._swept = 0
        self.marked = 0
        """The number of marks, including those of missing keys."""
        self._initial_mark = self._new_mark(now_ms)
        """Stands for the mark of a key that has none."""
        self.recently_used: dict[bytes, None] | None = None
        """Collects the keys that are used, while a migration needs to know them."""

    def _new_mark(self, now_ms: int) -> int:
        return now_ms if self._frequency is None else _shared(now_ms // MINUTE_MS << 8 | INITIAL_FREQUENCY)

    def note(self, keys: Iterable[bytes], now_ms: int, is_read: bool = False) -> None:
        """Record that a completed command accessed these keys. A write counts as creating the keys without a mark, and
        drops the marks of those that it deleted."""
        segments, all_marks, frequency = self.database.segments, self._marks, self._frequency
        if self.recently_used is not None:
            keys = list(keys)
            self.recently_used.update({key: None for key in keys if self.database.resident(key) is not None})
        for key in keys:
            number = hash(key) >> HASH_SHIFT & SEGMENT_MASK
            marks = all_marks[number]
            mark = marks.get(key)
            if key not in segments[number] and not (self.database.spilled and self.database.keep_if_found(key)):
                if mark is not None:
                    del marks[key]
                    self.marked -= 1
            elif mark is None:
                marks[stored_key(segments[number], key)] = self._first_mark(now_ms, is_read)
                self.marked += 1
            else:
                marks[key] = now_ms if frequency is None else frequency.used(mark, now_ms)
        if self.marked > self.database.size - self.database.spilled:
            self.sweep()

    def _first_mark(self, now_ms: int, is_read: bool) -> int:
        if self._frequency is None:
            return now_ms
        return self._frequency.used(self._initial_mark, now_ms) if is_read else self._new_mark(now_ms)

    def set_order(self, key: bytes, order: int, now_ms: int) -> None:
        """Give an existing key the rank that `order` returned elsewhere."""
        number = segment_of(key)
        mark = order if self._frequency is None else now_ms // MINUTE_MS << 8 | order
        self.marked += key not in self._marks[number]
        self._marks[number][stored_key(self.database.segments[number], key)] = _shared(mark)

    def order(self, key: bytes, now_ms: int) -> int:
        """A key's rank for eviction: the lowest is evicted first."""
        return self.orders([key], now_ms)[0]

    def orders(self, keys: list[bytes], now_ms: int) -> list[int]:
        """Batch version of `order`."""
        initial, frequency = self._initial_mark, self._frequency
        marks = [self._marks[hash(key) >> HASH_SHIFT & SEGMENT_MASK].get(key, initial) for key in keys]
        return marks if frequency is None else [frequency.now(mark, now_ms) for mark in marks]

    def draw(self, random: Random, count: int) -> list[bytes]:
        """Sample `count` existing keys, including expired ones; none if the database is empty."""
        return self.database.sample(random, count)

    def sweep(self) -> None:
        """Drop one segment's marks of missing keys, if there are too many. Takes about 3 ms per million keys."""
        if self.marked <= (self.database.size - self.database.spilled) * 5 // 4 + SPARE_KEYS:
            return
        number = self._swept = (self._swept + 1) % SEGMENTS
        marks = self._marks[number]
        missing = list(filterfalse(self.database.segments[number].__contains__, marks))
        for key in missing:
            del marks[key]
        self.marked -= len(missing)
        if is_sparse(marks):
            self._marks[number] = dict(marks)

    def check(self) -> None:
        """Assert that the count of marks is exact."""
        assert self.marked == sum(map(len, self._marks))


class KeyspaceUsage:
    """Tracks key accesses in all databases of one replica.

    Times are monotonic milliseconds. The owner keeps `now_ms` up to date.
    """

    def __init__(self, frequency: Frequency | None, now_ms: int) -> None:
        self.frequency = frequency
        self.now_ms = now_ms
        self._of: dict[int, DatabaseUsage] = {}
        """Trackers by database generation."""
        self.reports_reads = False
        """Whether to collect reads for reporting to the other replicas."""
        self._read: dict[int, Counter[bytes]] = defaultdict(Counter)
        """The keys read since the last report, by database number."""

    def of(self, database: Database) -> DatabaseUsage:
        """The tracker of a database, created on first use."""
        found = self._of.get(database.generation)
        if found is None or found.database is not database:
            found = self._of[database.generation] = DatabaseUsage(database, self.frequency, self.now_ms)
        return found

    def read(self, number: int, database: Database, keys: list[bytes]) -> None:
        """Record local reads of keys."""
        self.of(database).note(keys, self.now_ms, True)
        if self.reports_reads:
            counter = self._read[number]
            if len(counter) < MAX_READ_KEYS:
                counter.update(keys)

    def take_read(self) -> dict[int, Counter[bytes]]:
        """Return and reset the unreported reads, by database number."""
        read, self._read = self._read, defaultdict(Counter)
        return read

    def keep(self, databases: Collection[Database]) -> None:
        """Drop the trackers of all other databases, and some marks of missing keys."""
        for database in databases:
            if database.size:
                self.of(database).sweep()
        if len(self._of) > len(databases):
            kept = {database.generation for database in databases}
            self._of = {generation: uses for generation, uses in self._of.items() if generation in kept}

    def history(self, number: int, database: Database, keys: list[bytes]) -> UsageHistory:
        """Export the usage of some keys."""
        orders, is_frequency = self.of(database).orders(keys, self.now_ms), self.frequency is not None
        values = orders if is_frequency else [self.now_ms - order for order in orders]
        return UsageHistory(number, is_frequency, keys, values)

    def restore(self, database: Database, history: UsageHistory, *, replaces: bool) -> None:
        """Import usage that was recorded under the same kind of policy. Unless it `replaces`, ranks only rise."""
        if history.is_frequency != (self.frequency is not None):
            return
        uses, now_ms = self.of(database), self.now_ms
        for key, value in zip(history.keys, history.values, strict=True):
            order = value if history.is_frequency else now_ms - value
            if database.resident(key) is not None and (replaces or order > uses.order(key, now_ms)):
                uses.set_order(key, order, now_ms)

    def stop_tracking(self) -> None:
        """Stop collecting `DatabaseUsage.recently_used`."""
        for uses in self._of.values():
            uses.recently_used = None

    def idle_s(self, database: Database, key: bytes) -> int:
        """Seconds since the key was last accessed. Not valid under LFU."""
        return (self.now_ms - self.of(database).order(key, self.now_ms)) // 1000

    def frequency_of(self, database: Database, key: bytes) -> int:
        """The key's LFU counter. Valid only under LFU."""
        return self.of(database).order(key, self.now_ms)

    def check(self) -> None:
        """Assert the invariants."""
        for uses in self._of.values():
            uses.check()
