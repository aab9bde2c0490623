"""LRU and LFU tracking, by which `maxmemory-policy` selects keys to evict (Redis: evict.c, object.c).

Redis stores 24 bits in each object. A `bytes` object has no room for that, so each key has a *mark* in a separate dict,
and nothing is tracked under `noeviction`. A mark is an integer that many keys share: the tick's time in milliseconds
(LRU), or the minute and a logarithmic counter (LFU). Tracking costs about 50 bytes per key.

Dicts cannot be sampled, so tracked keys are also kept in the list `tracked_keys`. Stale keys are dropped when sampled
or swept, so deletion, expiry and migration need no hooks.

This state is local to a replica. The leader chooses the keys to evict and logs their deletion; followers report their
reads to it a few times per second.

Invariant (`check`): `tracked_keys` contains each marked key exactly once.

See `shard.used_keys` for the keys that a command accesses, and `node.ready_loop.eviction` for eviction itself.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Iterable
from random import Random

import msgspec

from redraft.keyspace.database import Database
from redraft.keyspace.segments import HASH_SHIFT, SEGMENT_MASK, SEGMENTS

MINUTE_MS = 60_000
INITIAL_FREQUENCY = 5
"""The initial LFU counter, which keeps new keys from being evicted first (LFU_INIT_VAL)."""
MAX_FREQUENCY = 255
DELETED = -1
"""The mark of a key that was deleted: if it is created again, it counts as new."""
SPARE_KEYS = 1000
"""A sweep starts when tracked keys exceed live keys by 25% plus this number."""
MAX_READ_KEYS = 10_000
"""The approximate maximum of keys per database in one read report to the leader. Further reads are dropped."""


class UsageHistory(msgspec.Struct, frozen=True, array_like=True):
    """The usage of some keys, in a form that does not depend on a node's clock."""

    database: int
    is_frequency: bool
    keys: list[bytes]
    values: list[int]
    """The LFU counter of each key, or its idle time in milliseconds."""


encode_history = msgspec.msgpack.Encoder().encode
decode_history = msgspec.msgpack.Decoder(UsageHistory).decode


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
        return now_ms // MINUTE_MS << 8 | counter


class DatabaseUsage:
    """Records when, or how often, the keys of one database were used."""

    __slots__ = ("_frequency", "_marks", "_swept", "_unmarked", "database", "recently_used", "tracked_keys")

    def __init__(self, database: Database, frequency: Frequency | None) -> None:
        """With a `frequency`, count the uses of each key (LFU); without one, record the time of its last use (LRU)."""
        self.database = database
        self._frequency = frequency
        self._marks: list[dict[bytes, int]] = [{} for _ in range(SEGMENTS)]
        self.tracked_keys: list[bytes] = []
        """The tracked keys, as a list for random sampling."""
        self._unmarked = list(range(SEGMENTS)) if database.size else []
        """Segments whose keys predate tracking and have no marks yet."""
        self._swept = 0
        self.recently_used: dict[bytes, None] | None = None
        """Collects the keys that are used, while a migration needs to know them."""

    def note(self, keys: Iterable[bytes], now_ms: int) -> None:
        """Record that a completed command accessed these keys. Keys that no longer exist are marked as deleted."""
        held, marks, tracked_keys, frequency = self.database.segments, self._marks, self.tracked_keys, self._frequency
        if self.recently_used is not None:
            keys = list(keys)
            self.recently_used.update({key: None for key in keys if key in self.database})
        for key in keys:
            number = hash(key) >> HASH_SHIFT & SEGMENT_MASK
            segment = marks[number]
            mark = segment.get(key)
            if key not in held[number]:
                if mark is not None:
                    segment[key] = DELETED
                continue
            if mark is None:
                tracked_keys.append(key)
            if frequency is None:
                segment[key] = now_ms
            elif mark is None or mark == DELETED:
                segment[key] = now_ms // MINUTE_MS << 8 | INITIAL_FREQUENCY
            else:
                segment[key] = frequency.used(mark, now_ms)
        if len(tracked_keys) > self.database.size * 5 // 4 + SPARE_KEYS:
            self._sweep(SPARE_KEYS)

    def set_order(self, key: bytes, order: int, now_ms: int) -> None:
        """Give an existing key the rank that `order` returned elsewhere."""
        segment = self._marks[hash(key) >> HASH_SHIFT & SEGMENT_MASK]
        if key not in segment:
            self.tracked_keys.append(key)
        segment[key] = order if self._frequency is None else now_ms // MINUTE_MS << 8 | order

    def order(self, key: bytes, now_ms: int) -> int:
        """A key's rank for eviction: the lowest is evicted first. A key without a recorded use counts as new."""
        mark = self._marks[hash(key) >> HASH_SHIFT & SEGMENT_MASK].get(key, DELETED)
        if mark == DELETED:
            return now_ms if self._frequency is None else INITIAL_FREQUENCY
        return mark if self._frequency is None else self._frequency.now(mark, now_ms)

    def orders(self, keys: list[bytes], now_ms: int) -> list[int]:
        """Batch version of `order` for existing keys, five times as fast per key."""
        marks, frequency = self._marks, self._frequency
        if frequency is not None:
            return [self.order(key, now_ms) for key in keys]
        found = [marks[hash(key) >> HASH_SHIFT & SEGMENT_MASK].get(key, now_ms) for key in keys]
        return [now_ms if mark == DELETED else mark for mark in found] if DELETED in found else found

    def draw(self, random: Random, count: int) -> list[bytes]:
        """Sample up to `count` existing keys, including expired ones. O(count)."""
        tracked_keys, held = self.tracked_keys, self.database.segments
        drawn = []
        for _ in range(count):
            if not tracked_keys:
                break
            index = int(random.random() * len(tracked_keys))
            key = tracked_keys[index]
            if key in held[hash(key) >> HASH_SHIFT & SEGMENT_MASK]:
                drawn.append(key)
            else:
                self._forget(index)
        return drawn

    def mark_some(self, now_ms: int) -> bool:
        """Mark one segment of keys that predate tracking as just accessed. Returns whether segments remain. Takes about
        1 ms in a database of a million keys."""
        if not self._unmarked:
            return False
        number = self._unmarked.pop()
        marks = self._marks[number]
        keys = [key for key in self.database.segments[number] if key not in marks]
        new = now_ms if self._frequency is None else now_ms // MINUTE_MS << 8 | INITIAL_FREQUENCY
        marks.update(dict.fromkeys(keys, new))
        self.tracked_keys += keys
        return bool(self._unmarked)

    def _forget(self, index: int) -> None:
        tracked_keys = self.tracked_keys
        key, last = tracked_keys[index], tracked_keys.pop()
        if index < len(tracked_keys):
            tracked_keys[index] = last
        del self._marks[hash(key) >> HASH_SHIFT & SEGMENT_MASK][key]

    def _sweep(self, keys: int) -> None:
        """Check the next `keys` tracked keys and drop those that no longer exist."""
        held, tracked_keys = self.database.segments, self.tracked_keys
        for _ in range(min(keys, len(tracked_keys))):
            if self._swept >= len(tracked_keys):
                self._swept = 0
                return
            key = tracked_keys[self._swept]
            if key in held[hash(key) >> HASH_SHIFT & SEGMENT_MASK]:
                self._swept += 1
            else:
                self._forget(self._swept)

    def check(self) -> None:
        """Assert the invariant."""
        assert len(self.tracked_keys) == len(set(self.tracked_keys)) == sum(map(len, self._marks))
        assert all(key in self._marks[hash(key) >> HASH_SHIFT & SEGMENT_MASK] for key in self.tracked_keys)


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
        """Whether to collect reads for reporting to the leader."""
        self._read: dict[int, Counter[bytes]] = {}
        """The keys read since the last report to the leader, by database number."""

    def of(self, database: Database) -> DatabaseUsage:
        """The tracker of a database, created on first use."""
        found = self._of.get(database.generation)
        if found is None or found.database is not database:
            found = self._of[database.generation] = DatabaseUsage(database, self.frequency)
        return found

    def read(self, number: int, database: Database, keys: list[bytes]) -> None:
        """Record local reads of keys."""
        self.of(database).note(keys, self.now_ms)
        if self.reports_reads:
            counter = self._read.setdefault(number, Counter())
            if len(counter) < MAX_READ_KEYS:
                counter.update(keys)

    def take_read(self) -> dict[int, Counter[bytes]]:
        """Return and reset the unreported reads, by database number."""
        read, self._read = self._read, {}
        return read

    def keep(self, databases: Collection[Database]) -> None:
        """Drop the trackers of all other databases, and mark some keys that predate tracking."""
        for database in databases:
            if database.size:
                self.of(database).mark_some(self.now_ms)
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
            if key in database and (replaces or order > uses.order(key, now_ms)):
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
