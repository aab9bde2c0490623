"""When keys were used last, or how often: `maxmemory-policy` chooses by this which keys to evict (Redis: evict.c,
object.c).

Theory. Redis keeps 24 bits in each object. Here a string is a `bytes`, which has no room for them; so there are dicts
of *marks* beside the keys, and only under a policy that evicts: with `noeviction` nobody notes anything. A mark is an
integer that many keys share: the time of a tick in milliseconds, or the minute and the logarithmic counter of Redis's
LFU. So a key's mark takes some 50 bytes.

A dict cannot be drawn from, so the marked keys stand in a `row` as well. A key that is gone leaves both when it is
drawn, or when the row is swept: then nobody has to tell of keys that were deleted, expired or moved away.

This is one replica's own knowledge, and decides nothing by itself: the leader that evicts says so in the log. It hears
of the reads that others have answered, a few times a second.

Invariant (`check`): the row has exactly the marked keys, each once.

What this leaves out: which keys a command uses (`shard.used_keys`), and which are evicted (`node.replica.eviction`).
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Iterable
from random import Random

import msgspec

from redraft.keyspace.database import HASH_SHIFT, SEGMENT_MASK, SEGMENTS, Database

MINUTE_MS = 60_000
FIRST_FREQUENCY = 5
"""The counter of a new key, so that it is not the first to go (LFU_INIT_VAL)."""
MOST_FREQUENT = 255
GONE = -1
"""The mark of a key that was deleted: if it is created again, it counts as new."""
SPARE_KEYS = 1000
"""The row is swept when it has this many keys, and a quarter, more than the database."""
MOST_READ_KEYS = 10_000
"""About so many keys of a database are reported to the leader at once; the rest is left out."""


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
    """Redis's LFU: a counter that grows with the logarithm of uses, and falls with time.

    A mark is `minute << 8 | counter`. `log_factor` and `decay_minutes` are `lfu-log-factor` and `lfu-decay-time`.
    """

    def __init__(self, random: Random, log_factor: int, decay_minutes: int) -> None:
        self._random = random
        self.log_factor = log_factor
        self.decay_minutes = decay_minutes

    def now(self, mark: int, now_ms: int) -> int:
        """The counter, less what it has lost since."""
        if not self.decay_minutes:
            return mark & 255
        return max(0, (mark & 255) - (now_ms // MINUTE_MS - (mark >> 8)) // self.decay_minutes)

    def used(self, mark: int, now_ms: int) -> int:
        """The mark of a key that is used once more."""
        counter = self.now(mark, now_ms)
        beyond = max(0, counter - FIRST_FREQUENCY)
        if counter < MOST_FREQUENT and self._random.random() * (beyond * self.log_factor + 1) < 1:
            counter += 1
        return now_ms // MINUTE_MS << 8 | counter


class Uses:
    """Records when, or how often, the keys of one database were used."""

    __slots__ = ("_frequency", "_marks", "_swept", "_unmarked", "database", "recently_used", "row")

    def __init__(self, database: Database, frequency: Frequency | None) -> None:
        """With a `frequency`, count the uses of each key (LFU); without one, record the time of its last use (LRU)."""
        self.database = database
        self._frequency = frequency
        self._marks: list[dict[bytes, int]] = [{} for _ in range(SEGMENTS)]
        self.row: list[bytes] = []
        """The keys that can be drawn."""
        self._unmarked = list(range(SEGMENTS)) if database.size else []
        """Segments whose keys were there before, and have no marks yet."""
        self._swept = 0
        self.recently_used: dict[bytes, None] | None = None
        """Collects the keys that are used, while a migration needs to know them."""

    def note(self, keys: Iterable[bytes], now_ms: int) -> None:
        """Keys were used by a command that is executed: those that are there now were looked at, changed or made."""
        held, marks, row, frequency = self.database.segments, self._marks, self.row, self._frequency
        if self.recently_used is not None:
            keys = list(keys)
            self.recently_used.update({key: None for key in keys if self.database.peek(key) is not None})
        for key in keys:
            number = hash(key) >> HASH_SHIFT & SEGMENT_MASK
            segment = marks[number]
            mark = segment.get(key)
            if key not in held[number]:
                if mark is not None:
                    segment[key] = GONE
                continue
            if mark is None:
                row.append(key)
            if frequency is None:
                segment[key] = now_ms
            elif mark is None or mark == GONE:
                segment[key] = now_ms // MINUTE_MS << 8 | FIRST_FREQUENCY
            else:
                segment[key] = frequency.used(mark, now_ms)
        if len(row) > self.database.size * 5 // 4 + SPARE_KEYS:
            self._sweep(SPARE_KEYS)

    def set_order(self, key: bytes, order: int, now_ms: int) -> None:
        """Give an existing key the rank that `order` returned elsewhere."""
        segment = self._marks[hash(key) >> HASH_SHIFT & SEGMENT_MASK]
        if key not in segment:
            self.row.append(key)
        segment[key] = order if self._frequency is None else now_ms // MINUTE_MS << 8 | order

    def order(self, key: bytes, now_ms: int) -> int:
        """A key's rank for eviction: the lowest is evicted first. A key without a recorded use counts as new."""
        mark = self._marks[hash(key) >> HASH_SHIFT & SEGMENT_MASK].get(key, GONE)
        if mark == GONE:
            return now_ms if self._frequency is None else FIRST_FREQUENCY
        return mark if self._frequency is None else self._frequency.now(mark, now_ms)

    def orders(self, keys: list[bytes], now_ms: int) -> list[int]:
        """As `order`, for keys that are there; five times as fast per key."""
        marks, frequency = self._marks, self._frequency
        if frequency is not None:
            return [self.order(key, now_ms) for key in keys]
        found = [marks[hash(key) >> HASH_SHIFT & SEGMENT_MASK].get(key, now_ms) for key in keys]
        return [now_ms if mark == GONE else mark for mark in found] if GONE in found else found

    def draw(self, random: Random, count: int) -> list[bytes]:
        """Up to so many keys that are there, drawn from all, due ones included. O(count)."""
        row, held = self.row, self.database.segments
        drawn = []
        for _ in range(count):
            if not row:
                break
            place = int(random.random() * len(row))
            key = row[place]
            if key in held[hash(key) >> HASH_SHIFT & SEGMENT_MASK]:
                drawn.append(key)
            else:
                self._forget(place)
        return drawn

    def mark_some(self, now_ms: int) -> bool:
        """Mark a part of the keys that were there before uses were noted, as if they were used now; whether there are
        more. About a millisecond for a million keys in all."""
        if not self._unmarked:
            return False
        number = self._unmarked.pop()
        marks = self._marks[number]
        keys = [key for key in self.database.segments[number] if key not in marks]
        new = now_ms if self._frequency is None else now_ms // MINUTE_MS << 8 | FIRST_FREQUENCY
        marks.update(dict.fromkeys(keys, new))
        self.row += keys
        return bool(self._unmarked)

    def _forget(self, place: int) -> None:
        row = self.row
        key, last = row[place], row.pop()
        if place < len(row):
            row[place] = last
        del self._marks[hash(key) >> HASH_SHIFT & SEGMENT_MASK][key]

    def _sweep(self, keys: int) -> None:
        """Look at the next keys of the row, and forget those that are gone."""
        held, row = self.database.segments, self.row
        for _ in range(min(keys, len(row))):
            if self._swept >= len(row):
                self._swept = 0
                return
            key = row[self._swept]
            if key in held[hash(key) >> HASH_SHIFT & SEGMENT_MASK]:
                self._swept += 1
            else:
                self._forget(self._swept)

    def check(self) -> None:
        """Assert the invariant."""
        assert len(self.row) == len(set(self.row)) == sum(map(len, self._marks))
        assert all(key in self._marks[hash(key) >> HASH_SHIFT & SEGMENT_MASK] for key in self.row)


class KeyspaceUses:
    """Records the uses of keys in all databases of one replica.

    Times are the monotonic clock's, in milliseconds; whoever has a clock sets `now_ms`.
    """

    def __init__(self, frequency: Frequency | None, now_ms: int) -> None:
        self.frequency = frequency
        self.now_ms = now_ms
        self._of: dict[int, Uses] = {}
        """By the generation of the database."""
        self.tells = False
        """Whether another node wants to know what is read here."""
        self._read: dict[int, Counter[bytes]] = {}
        """By the number of the database: keys that were read since the leader was told."""

    def of(self, database: Database) -> Uses:
        """The recorded uses of one database's keys."""
        found = self._of.get(database.generation)
        if found is None or found.database is not database:
            found = self._of[database.generation] = Uses(database, self.frequency)
        return found

    def read(self, number: int, database: Database, keys: list[bytes]) -> None:
        """Keys were read here."""
        self.of(database).note(keys, self.now_ms)
        if self.tells:
            counter = self._read.setdefault(number, Counter())
            if len(counter) < MOST_READ_KEYS:
                counter.update(keys)

    def take_read(self) -> dict[int, Counter[bytes]]:
        """What was read since the last call, by the number of the database."""
        read, self._read = self._read, {}
        return read

    def keep(self, databases: Collection[Database]) -> None:
        """Forget all databases but these, and mark some of the keys that were there before."""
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
            if database.peek(key) is not None and (replaces or order > uses.order(key, now_ms)):
                uses.set_order(key, order, now_ms)

    def stop_tracking(self) -> None:
        """Stop collecting `Uses.recently_used`."""
        for uses in self._of.values():
            uses.recently_used = None

    def idle_s(self, database: Database, key: bytes) -> int:
        """Seconds since a key was used; without a frequency only."""
        return (self.now_ms - self.of(database).order(key, self.now_ms)) // 1000

    def frequency_of(self, database: Database, key: bytes) -> int:
        """A key's counter; with a frequency only."""
        return self.of(database).order(key, self.now_ms)

    def check(self) -> None:
        """Assert the invariants."""
        for uses in self._of.values():
            uses.check()
