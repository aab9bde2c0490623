"""A database some of whose keys are only in the image.

A spilled key counts as a key with a cold value, in `footprint` as in the results of the methods. Asking about it leaves
it on disk. Changing it, or using its value again, first brings it back; `Database` then does the rest.

Any method that takes a key or lists keys may read the image, and so may raise ColdReadError or StorageError. The
methods that only predict or prepare never raise ColdReadError.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterator, Sequence
from contextlib import suppress
from itertools import chain, islice
from random import Random
from typing import cast

from redraft.keyspace.cold.lost_values import is_loss_record
from redraft.keyspace.cold.marker import Stored, type_name_of
from redraft.keyspace.cold.store import ColdReadError
from redraft.keyspace.database import Database
from redraft.keyspace.expiry_index import NEVER_MS, START, Position
from redraft.keyspace.scan_index import CRC_BITS, INDEXED_PER_CALL, PAGE_ALIGNMENT, POSITIONS
from redraft.keyspace.segments import HASH_SHIFT, SEGMENT_MASK, allocate
from redraft.keyspace.spill.merged_orders import MergedOrders
from redraft.keyspace.spill.rows import MAX_MS, Order
from redraft.keyspace.spill.stored_keys import MAX_BATCH_KEYS, Found, StoredKeys
from redraft.values.codec import DEADLINE_BYTES, HAS_DEADLINE, TAG_STRING
from redraft.values.value import AnyValue

COUNTED_DUE_KEYS = 2048
"""If more spilled keys than this have expired, `count_expired` assumes that all have."""
DRAWN_NEIGHBORS = 16
"""A random key is one of this many that follow a random position, which evens out the gaps between positions."""


class Spill:
    """What a database has only while some keys are spilled."""

    __slots__ = ("deadline_sum_ms", "is_pass_empty", "keys", "orders", "warmed_to")

    def __init__(self, database: Database) -> None:
        assert database.stored_index is not None
        self.keys = StoredKeys(database.generation, database.cold_store, database.stored_index, database.segments)
        self.orders = MergedOrders(database, self.keys)
        self.deadline_sum_ms = 0
        """The sum of the spilled keys' deadlines; an estimate after a restart."""
        self.warmed_to = b""
        """The position entry from which the warm-up continues."""
        self.is_pass_empty = False
        """Whether no key was found by the warm-up, and none has spilled, since it last began at the first row."""


def as_spilled(database: Database) -> SpilledDatabase:
    """Turn an indexed database into one whose keys may spill, unless it is one."""
    if not isinstance(database, SpilledDatabase):
        allocate(database.segments)
        database.spill = Spill(database)
        database.__class__ = SpilledDatabase
    return cast(SpilledDatabase, database)


class SpilledDatabase(Database):
    """Has the methods of `Database`, which documents them."""

    __slots__ = ()
    spill: Spill

    def _maybe_spilled(self, key: bytes) -> Found | None:
        if key in self.segments[hash(key) >> HASH_SHIFT & SEGMENT_MASK] or not self.spilled:
            return None
        return self.spill.keys.find(key)

    def in_batches(self, keys: Sequence[bytes]) -> Iterator[bytes]:
        for first in range(0, len(keys), MAX_BATCH_KEYS):
            self.look_up(some := keys[first : first + MAX_BATCH_KEYS])
            yield from some

    def look_up(self, keys: Sequence[bytes]) -> None:
        if self.spilled and len(keys) > 1:
            with suppress(ColdReadError):
                self.spill.keys.look_up(keys)

    def unknown_among(self, keys: Sequence[bytes]) -> list[bytes]:
        return self.spill.keys.unknown(keys) if self.spilled else []

    def on_flushed(self) -> None:
        Database.on_flushed(self)
        self.spill.keys.forget()
        self.spill.orders.on_flushed()

    # Returning to memory.

    def admit(self, key: bytes, found: Found, *, with_value: bool) -> None:
        """Bring a spilled key back."""
        marker, deadline_ms, record = found
        self.spill.keys.found.pop(key, None)
        self.segments[hash(key) >> HASH_SHIFT & SEGMENT_MASK][key] = marker
        self.order.add(key)
        self.spilled -= 1
        self.footprint.on_admitted(len(key), marker.counted_bytes, is_last=not self.spilled)
        if deadline_ms is not None:
            self.deadlines.admit(key, deadline_ms)
            self.spill.deadline_sum_ms = self.spill.deadline_sum_ms - deadline_ms if self.deadlines.spilled else 0
        self.cache.changed[self] = None
        self.cache.request_trim()
        if with_value:
            self.cache.load_record(self, key, record, marker.counted_bytes)

    def _bring_back(self, key: bytes, *, with_value: bool = False) -> None:
        if key not in self.segments[hash(key) >> HASH_SHIFT & SEGMENT_MASK] and self.spilled:
            found = self.spill.keys.find(key)
            if found is not None:
                self.admit(key, found, with_value=with_value)

    def keep_if_found(self, key: bytes) -> bool:
        if not self.spilled or self.spill.keys.found.get(key) is None:
            return False
        self._bring_back(key, with_value=True)
        return self.resident(key) is not None

    # Reading.

    def __contains__(self, key: bytes) -> bool:
        return key in self.segments[hash(key) >> HASH_SHIFT & SEGMENT_MASK] or self._maybe_spilled(key) is not None

    def get(self, key: bytes, now_ms: int) -> AnyValue | None:
        found = self._maybe_spilled(key)
        if found is None:
            return Database.get(self, key, now_ms)
        _, deadline_ms, record = found
        if deadline_ms is not None and deadline_ms <= now_ms:
            return None
        if record[0] & ~HAS_DEADLINE == TAG_STRING and self.cache.bypasses(key):
            return record[1:] if deadline_ms is None else record[1 + DEADLINE_BYTES :]
        self.admit(key, found, with_value=True)
        return Database.get(self, key, now_ms)

    def get_all(self, keys: list[bytes], now_ms: int) -> list[AnyValue | None]:
        values: list[AnyValue | None] = []
        for first in range(0, len(keys), MAX_BATCH_KEYS):
            self.look_up(some := keys[first : first + MAX_BATCH_KEYS])
            values += self.cache.get_all(self, some, now_ms)
        return values

    def get_resident(self, keys: list[bytes], now_ms: int) -> list[AnyValue | None]:
        return [self.get(key, now_ms) for key in keys]

    def stored(self, key: bytes) -> Stored | None:
        found = self._maybe_spilled(key)
        return self.resident(key) if found is None else found.marker

    def stored_all(self, keys: list[bytes]) -> list[Stored]:
        return cast("list[Stored]", list(map(self.stored, self.in_batches(keys))))

    def type_name(self, key: bytes, now_ms: int) -> bytes | None:
        stored = self.stored(key)
        return type_name_of(stored) if stored is not None and self.exists(key, now_ms) else None

    def record(self, key: bytes) -> bytes:
        found = self._maybe_spilled(key)
        if found is None:
            return Database.record(self, key)
        if is_loss_record(found.record):
            raise ColdReadError(key, is_lost=True)
        return found.record

    def exists(self, key: bytes, now_ms: int) -> bool:
        found = self._maybe_spilled(key)
        if found is None:
            return Database.exists(self, key, now_ms)
        return found.deadline_ms is None or now_ms < found.deadline_ms

    def existing(self, keys: list[bytes], now_ms: int) -> list[bytes]:
        return [key for key in self.in_batches(keys) if self.exists(key, now_ms)]

    def unexpired(self, keys: list[bytes], now_ms: int) -> list[bytes]:
        return self.existing(keys, now_ms) if self.has_expired(now_ms) else keys

    def deadline(self, key: bytes) -> int | None:
        found = self._maybe_spilled(key) if self.deadlines.spilled else None
        return self.deadlines.get(key) if found is None else found.deadline_ms

    def volatile_among(self, keys: list[bytes]) -> list[bytes]:
        if not self.deadlines.spilled:
            return self.deadlines.among(keys)
        return [key for key in self.in_batches(keys) if self.deadline(key) is not None]

    # Listing and sampling keys.

    def all_keys(self) -> Iterator[bytes]:
        return self.keys_from(b"")

    def keys_from(self, start: bytes, *, after: bool = False) -> Iterator[bytes]:
        return chain.from_iterable(self.spill.orders.by_name(start + b"\0" if after else start))

    def keys_matching(self, start: bytes, end: bytes | None, matches: Callable[[bytes], object]) -> list[bytes]:
        return list(filter(matches, chain.from_iterable(self.spill.orders.by_name(start, end))))

    def maybe_keys_in_range(self, start: bytes, end: bytes | None, limit: int) -> list[bytes] | None:
        if (in_memory := Database.maybe_keys_in_range(self, start, end, limit)) is None:
            return None
        spilled, following = self.spill.keys.spilled(Order.NAME, start, end, limit + 1)
        return sorted(in_memory + spilled) if following is None and len(in_memory + spilled) <= limit else None

    def keys_by_position(self, position: int, count: int) -> tuple[list[bytes], int]:
        self.order.close_run()
        if self.positions.prepare(INDEXED_PER_CALL):
            return [], max(position, 1)
        found: list[bytes] = []
        end = POSITIONS
        for positions, keys in self.keys_between(position, POSITIONS):
            for at, key in zip(positions, keys, strict=True):
                if at >= end:
                    return found, end
                found.append(key)
                if len(found) == count:
                    end = (at // PAGE_ALIGNMENT + 1) * PAGE_ALIGNMENT
        return found, 0

    def keys_between(self, first: int, end: int) -> Iterator[tuple[list[int], list[bytes]]]:
        return self.spill.orders.by_position(first, end)

    def count_in_slot(self, slot: int, now_ms: int) -> int:
        if self.has_expired(now_ms):
            return Database.count_in_slot(self, slot, now_ms)
        return self.count_by_slot().get(slot, 0)

    def _batches_to_delete(self, first: int, end: int, limit: int) -> Iterator[tuple[list[int], list[bytes]]]:
        return self.spill.orders.by_position(first, end, keys_to_delete=limit)

    def random_key(self, random: Random) -> bytes | None:
        """The result depends only on `random` and the data, and not on which keys are in memory."""
        return random.choice(self._neighbors(random, DRAWN_NEIGHBORS)) if self.size else None

    def prepare_repeatable_draws(self) -> None:
        """There is nothing to prepare."""

    def sample(self, random: Random, count: int) -> list[bytes]:
        on_disk = random.binomialvariate(count, self.spilled / self.size) if self.size else 0
        return self.order.draw(random, count - on_disk) + (
            self.spill.orders.sample_spilled(random, on_disk) if on_disk else []
        )

    def independent_sample(self, random: Random, count: int) -> list[bytes]:
        return self._neighbors(random, count) if self.size else []

    def skip_samples(self, random: Random, slots: Collection[int]) -> bool:
        return bool(self.spilled) and self.spill.orders.skip_samples(random, slots)

    def _neighbors(self, random: Random, count: int) -> list[bytes]:
        """Up to `count` keys from a random position on. Positions are hashes, so these are a fair sample."""
        position = self.spill.orders.random_position(random)
        slot = position >> CRC_BITS
        slot_start, slot_end = slot << CRC_BITS, slot + 1 << CRC_BITS
        ranges = (position, slot_end), (slot_start, position), (slot_end, POSITIONS), (0, slot_start)
        return list(islice((key for ends in ranges for _, keys in self.keys_between(*ends) for key in keys), count))

    def sample_volatile(self, random: Random, count: int) -> list[bytes]:
        if not self.deadlines.spilled:
            return self.expiry_index.sample(random, count)
        keys = self.volatile_among(self.sample(random, count))
        keys += self.expiry_index.sample(random, count - len(keys))
        return keys or list(islice(self.due(NEVER_MS - 1), count))

    # Writing.

    def put(self, key: bytes, value: Stored, keeps_deadline: bool = True) -> None:
        self._bring_back(key)
        Database.put(self, key, value, keeps_deadline)

    def touch(self, key: bytes) -> None:
        self._bring_back(key)
        Database.touch(self, key)

    def replace_all(self, keys: Sequence[bytes], values: Sequence[bytes]) -> None:
        for key in self.in_batches(keys):
            self._bring_back(key)
        Database.replace_all(self, keys, values)

    def take(self, key: bytes, *, keep_in_index: bool = False) -> Stored | None:
        self._bring_back(key)
        return Database.take(self, key, keep_in_index=keep_in_index)

    def set_deadline(self, key: bytes, deadline_ms: int | None) -> None:
        self._bring_back(key, with_value=True)
        Database.set_deadline(self, key, deadline_ms)

    def mutable(self, key: bytes, now_ms: int, *, notify: bool = True) -> AnyValue | None:
        self._bring_back(key, with_value=True)
        return Database.mutable(self, key, now_ms, notify=notify)

    def begin_change(self, key: bytes, value: AnyValue, notify: bool = True) -> None:
        self._bring_back(key, with_value=True)
        Database.begin_change(self, key, value, notify)

    # Expiry.

    def count_if_expired(self, key: bytes, now_ms: int) -> bool:
        if self.expiry_index.floor_ms > now_ms:
            return False
        self._bring_back(key)
        return Database.count_if_expired(self, key, now_ms)

    def has_expired(self, now_ms: int) -> bool:
        """It may err toward yes."""
        try:
            return Database.has_expired(self, now_ms) or self.spill.orders.may_have_due(now_ms)
        except ColdReadError:
            return True

    def first_deadline_ms(self) -> int:
        return min(self.expiry_index.first_ms(), self.spill.orders.first_deadline_ms)

    def mean_deadline_ms(self) -> int:
        deadlines, mean_ms = self.deadlines, self.expiry_index.mean_ms()
        if not deadlines.spilled:
            return mean_ms
        sum_ms = mean_ms * (deadlines.size - deadlines.spilled) + self.spill.deadline_sum_ms
        return min(max(sum_ms // deadlines.size, self.first_deadline_ms()), MAX_MS)

    def due(self, now_ms: int, start: Position = START) -> Iterator[bytes]:
        return (key for _, key in self.spill.orders.by_deadline(start, now_ms))

    def by_deadline(self, start: Position = START) -> Iterator[Position]:
        return self.spill.orders.by_deadline(start, NEVER_MS - 1)

    def maybe_copy_deadlines(self) -> list[dict[bytes, int]] | None:
        return None if self.deadlines.spilled else Database.maybe_copy_deadlines(self)

    def count_expired(self, now_ms: int) -> int:
        """It may be too high."""
        try:
            spilled = self.spill.orders.count_due(now_ms, COUNTED_DUE_KEYS)
        except ColdReadError:
            spilled = COUNTED_DUE_KEYS
        return self.expiry_index.count_due(now_ms) + (spilled if spilled < COUNTED_DUE_KEYS else self.deadlines.spilled)

    def expires_between(self, after_ms: int, by_ms: int) -> bool:
        """It may err toward yes."""
        try:
            return Database.expires_between(self, after_ms, by_ms) or self.spill.orders.may_have_between(
                after_ms, by_ms
            )
        except ColdReadError:
            return True

    def delete_expired(self, now_ms: int, limit: int) -> int:
        for key in self.in_batches(list(islice(self.due(now_ms), limit))):
            self._bring_back(key)
        return Database.delete_expired(self, now_ms, limit)

    # The whole database.

    def settle(self) -> None:
        """Turn back into a `Database` if no key is spilled. No caller may be using one of its methods."""
        if not self.spilled:
            self._become_plain()

    def abandon(self) -> None:
        self._become_plain()
        Database.abandon(self)

    def _become_plain(self) -> None:
        self.expiry_index.set_spilled_floor(NEVER_MS)
        self.__class__ = Database  # type: ignore[assignment]
        del self.spill
