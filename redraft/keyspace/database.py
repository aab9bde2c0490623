"""One numbered database: its keys and values, their expiry deadlines, and the dirty set for the next flush.

Values are stored in `keyspace.segments`, where they may be packed or cold (`keyspace.cache`). `get`, `peek` and
`mutable` make a value live, and raise ColdReadError if its record is unreadable. `in`, `stored` and `record` leave the
cache as it is. A separate sorted index (`keyspace.key_order`) lets a prefix scan visit only matching keys.

A key is expired once its deadline (`keyspace.deadlines`) is at or before `now_ms`, which is the log entry's timestamp
and never a clock reading. So is a hash whose fields have all expired (`keyspace.field_deadlines`). Reads ignore expired
keys and writes delete them.

A write that clients can observe signals the key's watchers and increments `changes`. Writes that Redis does not signal
(consumer group state) or that may be no-ops (setting a bit that is already set) are silent: use `put_silently` or call
`mutable` with `notify` false, then call `signal_change` if the value did change.

Flushing is copy-on-write. While log index N is being flushed, every mutating method first lets `flushing` save the
key's state as of N. A value may therefore be modified in place only between `mutable` or `begin_change` and the end of
the command handler.

Once keys spill to disk, the object becomes a `SpilledDatabase` (`keyspace.spill`). So other packages reach keys and
deadlines only through its methods, and never through its dicts and indexes. The exceptions are `deadlines.size` and
`expiry_index.floor_ms`, by which hot paths skip a call.

Batch operations and maintenance are in `keyspace.loading`, `keyspace.slot_transfer` and `keyspace.database_memory`.

Invariants (`check`): `order` has exactly the keys of the segments; `deadlines` has only live keys; `expiry_index`
mirrors `deadlines`; every changed key is in `dirty`, or in `dirty_strings` with its value, or exists in one of the
`dirty_slots`.
"""

from __future__ import annotations

from bisect import bisect_right
from collections import Counter
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence, Sized
from functools import partial
from heapq import nlargest
from itertools import chain, islice
from operator import getitem
from random import Random
from typing import Any, Protocol

from msgspec.structs import astuple

from redraft.ids import SLOT_COUNT
from redraft.keyspace.cache.value_cache import ValueCache
from redraft.keyspace.cold.marker import ChangeSet, Cold, Stored, ttl_summary, type_name_of
from redraft.keyspace.cold.store import ColdStore
from redraft.keyspace.deadlines import Deadlines
from redraft.keyspace.expiry_index import NEVER_MS, START, Position
from redraft.keyspace.field_deadlines import FieldDeadlines
from redraft.keyspace.footprint import Footprint
from redraft.keyspace.key_order import KeyOrder
from redraft.keyspace.lazy_free import LazyFreeQueue
from redraft.keyspace.scan_index import CRC_BITS, ScanIndex
from redraft.keyspace.segments import (
    DEADLINE_SEGMENTS,
    HASH_SHIFT,
    SEGMENT_MASK,
    SEGMENTS,
    UNUSED,
    allocate,
    segment_of,
)
from redraft.keyspace.sizes import VALUE_BYTES
from redraft.keyspace.slot_counts import SlotCounts
from redraft.keyspace.stored_index import StoredIndex
from redraft.slots import key_slot
from redraft.values import codec
from redraft.values.change_tracking import TrackedExpiringHash
from redraft.values.expiring_hash import ExpiringHash
from redraft.values.packed import Packed, maybe_pack
from redraft.values.paged.hash import PagedExpiringHash
from redraft.values.value import AnyValue

ALL_SLOTS = (1 << SLOT_COUNT) - 1
MAX_PACKABLE = 256
"""With more new collections than this, they are packed before the next command."""
FEW_RUNS = 2
_NOT_LIVE = frozenset({Packed, Cold})
_MAY_HAVE_FIELD_TTLS = _NOT_LIVE | {ExpiringHash, TrackedExpiringHash, PagedExpiringHash}


def _existing(segments: Sequence[Mapping[bytes, object]], keys: Iterable[bytes]) -> list[bytes]:
    return [key for key in keys if key in segments[hash(key) >> HASH_SHIFT & SEGMENT_MASK]]


def _size(segments: Sequence[Sized]) -> int:
    return sum(map(len, segments))


class PreWriteHook(Protocol):
    """Saves the old state of keys before they change. Implemented by `keyspace.flush` and `keyspace.undo_log`."""

    def save(self, key: bytes) -> None:
        """Called just before a key changes."""

    def save_all(self, keys: Sequence[bytes]) -> None:
        """Called just before several keys change."""


class Database:
    """The keys of one database.

    The image identifies a database by its `generation`, a number that is never reused. FLUSHDB replaces the object with
    one of a new generation and SWAPDB swaps two objects, so neither touches any key.
    """

    __slots__ = (
        "cache",
        "changes",
        "cold_store",
        "deadlines",
        "dirty",
        "dirty_slots",
        "dirty_strings",
        "expired",
        "expired_fields",
        "expiry_index",
        "field_deadlines",
        "flushing",
        "footprint",
        "generation",
        "in_flight",
        "is_rewritten",
        "lazy_free",
        "newest_key",
        "on_change",
        "on_expired",
        "order",
        "positions",
        "segments",
        "set_aside",
        "size",
        "slot_counts",
        "spill",
        "spilled",
        "stored_index",
    )

    spill: Any
    """Set only in a `SpilledDatabase`."""

    def __init__(
        self,
        generation: int,
        lazy_free: LazyFreeQueue | None = None,
        cache: ValueCache | None = None,
        cold_store: ColdStore | None = None,
    ) -> None:
        self.generation = generation
        self.cache = cache or ValueCache()
        self.cold_store = cold_store or ColdStore()
        self.lazy_free = LazyFreeQueue() if lazy_free is None else lazy_free
        """Frees large deleted values incrementally."""
        self.segments: list[dict[bytes, Stored]] = [UNUSED] * SEGMENTS
        """Values by key, partitioned by `segment_of`. Allocated with the first key, since many databases stay
        empty."""
        self.size = 0
        """The number of keys."""
        self.spilled = 0
        """How many of them are not in memory."""
        self.stored_index: StoredIndex | None = None
        """None unless the image has a key index."""
        self.slot_counts: SlotCounts | None = None
        self.positions = ScanIndex(partial(_existing, self.segments), partial(_size, self.segments))
        self.order = KeyOrder(on_run=self.positions.add_all)
        self.deadlines = Deadlines(self.segments)
        self.expiry_index = self.deadlines.index
        self.field_deadlines = FieldDeadlines(self.segments, self.expiry_index)
        self.newest_key = b""
        """The key object that `put` added last."""
        self.dirty: set[bytes] = set()
        """Changed keys. The next flush writes their state at the time it starts."""
        self.dirty_strings: dict[bytes, bytes] = {}
        """Keys that were set to a string without a TTL, with that string. The next flush writes it unless the key is
        also in `dirty`."""
        self.dirty_slots = 0
        """Bitmap (`slots.bits_of`) of the slots that the next flush writes in full."""
        self.is_rewritten = False
        """Whether the next flush writes all keys, although the current image stays readable until then."""
        self.in_flight: ChangeSet | None = None
        """The changes in the running flush, until it is durable."""
        self.set_aside: ChangeSet | None = None
        """During speculation, the changes from before it."""
        self.changes = 0
        """Changes since the last flush began."""
        self.footprint = Footprint(self.cache.pages)
        """Memory accounting for this database."""
        self.expired = self.expired_fields = 0
        """The number of keys, and of hash fields, deleted by expiry."""
        self.flushing: PreWriteHook | None = None
        self.on_change: Callable[[Database, bytes, bool], None] | None = None
        """Called before each write with the key and whether to signal its watchers. None unless there are observers or
        waiters."""
        self.on_expired: Callable[[Database, list[bytes]], None] | None = None
        """Called before expired keys are deleted or overwritten."""

    def __len__(self) -> int:
        return self.size

    def __contains__(self, key: bytes) -> bool:
        """Whether the key is present, even if it has expired."""
        return key in self.segments[hash(key) >> HASH_SHIFT & SEGMENT_MASK]

    # Reading.

    def get(self, key: bytes, now_ms: int) -> AnyValue | None:
        """The key's value, or None if it is missing or expired. Do not modify the value in place."""
        value = self.segments[hash(key) >> HASH_SHIFT & SEGMENT_MASK].get(key)
        if value is None or (self.expiry_index.floor_ms <= now_ms and self._is_expired(key, now_ms)):
            return None
        cache = self.cache
        cache.lookups += 1
        if cache.recency is not None or type(value) in _NOT_LIVE:
            return cache.make_live(self, key, value)
        return value  # type: ignore[return-value]

    def get_all(self, keys: list[bytes], now_ms: int) -> list[AnyValue | None]:
        """Batch version of `get`, three times as fast per key."""
        if self.footprint.cold_values:
            return self.cache.get_all(self, keys, now_ms)
        return self.get_resident(keys, now_ms)

    def get_resident(self, keys: list[bytes], now_ms: int) -> list[AnyValue | None]:
        """Like `get_all`, but any cold values are read one by one."""
        if not self.has_expired(now_ms):
            segments, cache = self.segments, self.cache
            values = [segments[hash(key) >> HASH_SHIFT & SEGMENT_MASK].get(key) for key in keys]
            if _NOT_LIVE.isdisjoint(map(type, values)):
                cache.lookups += len(keys) - (0 if all(values) else values.count(None))
                if cache.recency is not None:
                    cache.recency.touch(keys)
                return values  # type: ignore[return-value]
        return [self.get(key, now_ms) for key in keys]

    def peek(self, key: bytes) -> AnyValue | None:
        """The key's value even if it has expired, or None. Do not modify the value in place."""
        return self.get(key, -NEVER_MS)

    def stored(self, key: bytes) -> Stored | None:
        """The key's value in its current state, even if it has expired, or None."""
        return self.segments[hash(key) >> HASH_SHIFT & SEGMENT_MASK].get(key)

    def resident(self, key: bytes) -> Stored | None:
        """Like `stored`, but None for a spilled key."""
        return self.segments[hash(key) >> HASH_SHIFT & SEGMENT_MASK].get(key)

    def look_up(self, keys: Sequence[bytes]) -> None:
        """Announce that these keys are about to be used, so that any spilled ones are read together."""

    def in_batches(self, keys: Sequence[bytes]) -> Iterator[bytes]:
        """Iterate over many keys that are about to be used, with a `look_up` for each batch."""
        return iter(keys)

    def unknown_among(self, keys: Sequence[bytes]) -> list[bytes]:
        """Those of `keys` that may be spilled, and were not looked up recently."""
        return []

    def keep_if_found(self, key: bytes) -> bool:
        """Bring a spilled key back to memory if it was looked up recently. Returns whether it did."""
        return False

    def stored_all(self, keys: list[bytes]) -> list[Stored]:
        """Batch version of `stored`. All keys must exist."""
        return list(map(getitem, self.segments_of(keys), keys))

    def resident_all(self, keys: list[bytes]) -> list[Stored | None]:
        """Batch version of `resident`."""
        return list(map(dict.get, self.segments_of(keys), keys))

    def type_name(self, key: bytes, now_ms: int) -> bytes | None:
        """The type of the key's value, or None if it is missing or expired."""
        return type_name_of(self.segments[segment_of(key)][key]) if self.exists(key, now_ms) else None

    def record(self, key: bytes) -> bytes:
        """The record of an existing key, in the plain format. Packed and cold values are not decoded. Raises
        ColdReadError."""
        value, deadline_ms = self.segments[hash(key) >> HASH_SHIFT & SEGMENT_MASK][key], self.deadlines.get(key)
        if isinstance(value, Cold):
            return codec.with_deadline(self.cold_store.read(self.generation, key), deadline_ms)
        if type(value) is not bytes and (packed := self.maybe_packed(key, value)) is not None:
            return codec.with_deadline(packed, deadline_ms)
        return codec.encode(value, deadline_ms)

    def maybe_packed(self, key: bytes, value: Stored) -> Packed | None:
        """The packed form of a key's stored value, or None unless that is a resident small collection."""
        if type(value) is Packed:
            return value
        return None if isinstance(value, Cold) else self.footprint.records.get(key) or maybe_pack(value)

    def is_flushed(self, key: bytes) -> bool:
        """Whether the image has the key's current value."""
        return not (
            key in self.dirty
            or key in self.dirty_strings
            or (self.dirty_slots and self.dirty_slots >> key_slot(key) & 1)
            or (self.in_flight is not None and self.in_flight.includes(key))
            or (self.set_aside is not None and self.set_aside.includes(key))
        )

    def has_unflushed_changes(self) -> bool:
        """Whether `is_flushed` may be false for any key."""
        return bool(
            self.dirty
            or self.dirty_strings
            or self.dirty_slots
            or self.in_flight
            or (self.set_aside is not None and any(astuple(self.set_aside)))
        )

    def segments_of(self, keys: Iterable[bytes]) -> list[dict[bytes, Stored]]:
        """The segment of each key, so that lookups can run in a C loop where the CPU overlaps their cache misses."""
        segments = self.segments
        return [segments[number >> HASH_SHIFT & SEGMENT_MASK] for number in list(map(hash, keys))]

    def exists(self, key: bytes, now_ms: int) -> bool:
        """Whether the key exists at `now_ms`."""
        if key not in self.segments[hash(key) >> HASH_SHIFT & SEGMENT_MASK]:
            return False
        return now_ms < self.expiry_index.floor_ms or not self._is_expired(key, now_ms)

    def _is_expired(self, key: bytes, now_ms: int) -> bool:
        """Callers first compare `expiry_index.floor_ms`, which usually saves this lookup."""
        return self.deadlines.segments[hash(key) % DEADLINE_SEGMENTS].get(key, NEVER_MS) <= now_ms or (
            self.field_deadlines.size > 0 and self.field_deadlines.ends.get(key, NEVER_MS) <= now_ms
        )

    def existing(self, keys: list[bytes], now_ms: int) -> list[bytes]:
        """The keys that exist at `now_ms`."""
        keys = _existing(self.segments, keys)
        return [key for key in keys if not self._is_expired(key, now_ms)] if self.has_expired(now_ms) else keys

    def unexpired(self, keys: list[bytes], now_ms: int) -> list[bytes]:
        """Like `existing`, for keys that were just listed."""
        return self.existing(keys, now_ms)

    def deadline(self, key: bytes) -> int | None:
        """The key's deadline in Unix ms, or None."""
        deadlines = self.deadlines
        return deadlines.segments[hash(key) % DEADLINE_SEGMENTS].get(key) if deadlines.size else None

    def volatile_among(self, keys: list[bytes]) -> list[bytes]:
        """Those of `keys` that have a deadline."""
        return self.deadlines.among(keys)

    # Listing and sampling keys, including expired ones.

    def all_keys(self) -> Iterator[bytes]:
        """Iterate over the keys in any order. Any change invalidates the iterator."""
        return chain.from_iterable(self.segments)

    def keys_from(self, start: bytes, *, after: bool = False) -> Iterator[bytes]:
        """Iterate over keys in sorted order from `start` (exclusive if `after`), including expired ones."""
        return self.order.keys_from(start, after=after)

    def keys_matching(self, start: bytes, end: bytes | None, matches: Callable[[bytes], object]) -> list[bytes]:
        """The sorted matching keys in [`start`, `end`). An `end` of None is unbounded."""
        return self.order.matching(start, end, matches)

    def maybe_keys_in_range(self, start: bytes, end: bytes | None, limit: int) -> list[bytes] | None:
        """The sorted keys in [`start`, `end`), or None if finding them could take more than `limit` steps."""
        return self.order.maybe_range(start, end, limit)

    def prepare_order(self, keys: int) -> bool:
        """Sort about `keys` new keys if so many are unsorted that `keys_from` would be slow. Returns whether it did."""
        if len(self.order.runs) <= FEW_RUNS:
            return False
        self.order.index_pending(keys)
        return True

    def keys_by_position(self, position: int, count: int) -> tuple[list[bytes], int]:
        """Return about `count` keys from a scan position, including expired ones, and the next cursor."""
        self.order.close_run()
        return self.positions.keys_from(position, count)

    def keys_in_slot(self, slot: int, now_ms: int = -NEVER_MS) -> Iterator[bytes]:
        """Iterate over the keys of a slot that exist at `now_ms`. Any change invalidates the iterator."""
        for _, keys in self.keys_between(slot << CRC_BITS, slot + 1 << CRC_BITS):
            yield from self.unexpired(keys, now_ms)

    def count_in_slot(self, slot: int, now_ms: int) -> int:
        """The number of `keys_in_slot`."""
        return sum(1 for _ in self.keys_in_slot(slot, now_ms))

    def next_batch(self, first: int, end: int, count: int) -> tuple[list[bytes], int]:
        """About `count` keys from the scan position `first` on, and where to resume; `end` after the last."""
        found: list[bytes] = []
        for positions, keys in self.keys_between(first, end):
            found += keys
            if len(found) >= count:
                return found, positions[-1] + 1
        return found, end

    def keys_between(self, first: int, end: int) -> Iterator[tuple[list[int], list[bytes]]]:
        """Iterate over a range of scan positions (see `ScanIndex.keys_between`), including expired keys."""
        self.order.close_run()
        return self.positions.keys_between(first, end)

    def first_keys_between(self, first: int, end: int, limit: int) -> list[bytes]:
        """The first `limit` keys in a range of scan positions, ordered by position and name, for deleting them."""
        found: list[tuple[int, bytes]] = []
        for positions, keys in self._batches_to_delete(first, end, limit):
            count = bisect_right(positions, positions[min(len(positions), limit - len(found)) - 1])
            found += zip(positions[:count], keys[:count], strict=True)
            if len(found) >= limit:
                break
        return [key for _, key in sorted(found)[:limit]]

    def _batches_to_delete(self, first: int, end: int, limit: int) -> Iterator[tuple[list[int], list[bytes]]]:
        return self.keys_between(first, end)

    def count_slots(self, keys: int) -> bool:
        """Precompute `count_by_slot` for about `keys` more keys. Returns whether work remains."""
        if self.slot_counts is None:
            self.slot_counts = SlotCounts(self.segments, segment_of)
        return self.slot_counts.count(keys)

    def count_by_slot(self) -> Mapping[int, int]:
        """A live view of the key count of each non-empty slot, including expired keys. The first call is O(n) unless
        `count_slots` has finished."""
        if not self.size:
            return {}
        self.count_slots(self.size + 1)
        assert self.slot_counts is not None
        return self.slot_counts.by_slot

    def random_key(self, random: Random) -> bytes | None:
        """A uniformly random key, which may be expired, or None if the database is empty."""
        return self.order.random(random) if self.size else None

    def large_keys(self, count: int) -> list[bytes]:
        """The keys of the `count` largest paged values, and of up to as many that are about to be paged."""
        footprint = self.footprint
        footprint.count_large(self.resident)
        largest = nlargest(count, footprint.paged, key=footprint.paged.__getitem__)
        return [*dict.fromkeys([*largest, *islice(footprint.resized, count)])]

    def prepare_repeatable_draws(self) -> None:
        """Make `random_key` independent of the order of earlier changes, which a rollback does not restore."""
        self.order.close_run()
        self.order.index_pending(sum(map(len, self.order.runs)))

    def sample(self, random: Random, count: int) -> list[bytes]:
        """Draw about `count` keys almost uniformly, with replacement; none if the database is empty."""
        return self.order.draw(random, count)

    def independent_sample(self, random: Random, count: int) -> list[bytes]:
        """Like `sample`, but the keys of two calls are unrelated, as estimates need. This may wait for the disk."""
        return self.sample(random, count)

    def skip_samples(self, random: Random, slots: Collection[int]) -> bool:
        """Let the next sample's spilled keys begin outside these slots, and return whether that skips any.

        Samples of spilled keys follow each other in scan order, so many in a row could lie in these slots. Keys in
        memory are still drawn from all slots, so a caller that discards these gets a larger share of spilled keys.
        """
        return False

    def sample_volatile(self, random: Random, count: int) -> list[bytes]:
        """Like `sample`, among the keys that have a deadline."""
        return self.expiry_index.sample(random, count)

    # Writing. Each method first saves the old state if a running flush needs it.

    def put(self, key: bytes, value: Stored, keeps_deadline: bool = True) -> None:
        """Set a key's value, and either keep its TTL (APPEND) or clear it (SET)."""
        if self.flushing is not None:
            self.flushing.save(key)
        if self.on_change is not None:
            self.on_change(self, key, True)
        self.changes += 1
        self.dirty.add(key)
        if not self.size:
            allocate(self.segments)
        footprint = self.footprint
        segment = self.segments[hash(key) >> HASH_SHIFT & SEGMENT_MASK]
        old = segment.get(key)
        segment[key] = value
        if old is None:
            self.order.add(key)
            self.newest_key = key
            self.size += 1
            footprint.key_bytes += len(key)
            if self.slot_counts is not None:
                self.slot_counts.add(key, 1)
            if self.stored_index is not None:
                self.stored_index.changes.toggled.add(key)
        elif type(old) is bytes:
            footprint.held_bytes -= len(old)
        else:
            self._release_old(key, old, value)
        if type(value) is bytes:
            footprint.held_bytes += (length := len(value))
            if length > footprint.pages.paged_value_bytes:
                footprint.resized[key] = None
        else:
            footprint.add(key, value)
            if type(value) in _MAY_HAVE_FIELD_TTLS and (summary := ttl_summary(value)):
                self.field_deadlines.set(key, summary)
            if len(footprint.packable) > MAX_PACKABLE:
                self.cache.changed[self], self.cache.is_urgent = None, True
                self.cache.request_trim()
        if self.cache.recency is not None:
            self.cache.recency.touch((key,))
        if not keeps_deadline and self.deadlines.size:
            self.deadlines.discard(key)

    def put_silently(self, key: bytes, value: AnyValue) -> None:
        """Like `put`, but without signaling watchers or counting a change. Call `signal_change` if the value did
        change."""
        on_change, self.on_change = self.on_change, None
        if on_change is not None:
            on_change(self, key, False)
        self.put(key, value)
        self.on_change = on_change
        self.changes -= 1

    def signal_change(self, key: bytes) -> None:
        """Count an earlier silent write as a change and signal the key's watchers."""
        self.changes += 1
        self.touch(key)

    def touch(self, key: bytes) -> None:
        """Signal a key's watchers without changing its value or counting a change. Speculation sees a write, so a
        script's call is logged."""
        self._before_change(key, notify=True)

    def replace_all(self, keys: Sequence[bytes], values: Sequence[bytes]) -> None:
        """Set keys to strings in order and clear their TTLs. Twice as fast per key as `put`."""
        if self.flushing is not None:
            self.flushing.save_all(keys)
        if self.on_change is not None:
            for key in keys:
                self.on_change(self, key, True)
        self.changes += len(keys)
        self.dirty_strings.update(zip(keys, values, strict=True))
        if not self.size:
            allocate(self.segments)
        segments = self.segments
        new: list[bytes] = []
        replaced: list[bytes] = []
        for key, value in zip(keys, values, strict=True):
            segment = segments[hash(key) >> HASH_SHIFT & SEGMENT_MASK]
            old = segment.get(key)
            segment[key] = value
            if old is None:
                new.append(key)
            elif type(old) is bytes:
                replaced.append(old)
            else:
                self._release_old(key, old, value)
        footprint = self.footprint
        footprint.held_bytes += (added_bytes := sum(map(len, values))) - sum(map(len, replaced))
        if added_bytes > (large_bytes := footprint.pages.paged_value_bytes):
            footprint.resized |= {
                key: None for key, value in zip(keys, values, strict=True) if len(value) > large_bytes
            }
        if self.cache.recency is not None:
            self.cache.recency.touch(keys)
        if new:
            self.footprint.key_bytes += sum(map(len, new))
            self.size += len(new)
            if self.slot_counts is not None:
                self.slot_counts.add_all(new, 1)
            if self.stored_index is not None:
                self.stored_index.changes.toggled.update(new)
            self.order.add_all(new)
        if self.deadlines.size:
            for key in self.deadlines.among(keys):
                self.deadlines.discard(key)

    def delete(self, key: bytes, *, keep_in_index: bool = False) -> bool:
        """Delete a key, expired or not, and return whether it existed. With `keep_in_index` the caller updates
        `expiry_index`."""
        value = self.take(key, keep_in_index=keep_in_index)
        if value is None:
            return False
        if type(value) is not bytes:
            self.lazy_free.retire(value)
        return True

    def take(self, key: bytes, *, keep_in_index: bool = False) -> Stored | None:
        """Remove a key, expired or not, and return its value without freeing it. Returns None if it is missing."""
        segment = self.segments[hash(key) >> HASH_SHIFT & SEGMENT_MASK]
        if key not in segment:
            return None
        if self.flushing is not None or self.on_change is not None:
            self._before_change(key)
        self.changes += 1
        self.dirty.add(key)
        if self.dirty_strings:
            self.dirty_strings.pop(key, None)  # or evicted values would stay in memory until the next flush
        value = segment.pop(key)
        self.size -= 1
        self.footprint.key_bytes -= len(key)
        if type(value) is bytes:
            self.footprint.held_bytes -= len(value)
        else:
            self.footprint.forget(key, value)
            if self.field_deadlines.size:
                self.field_deadlines.set(key, None)
        self.order.discard(key)
        self.positions.discard(self.size - self.spilled)
        if self.slot_counts is not None:
            self.slot_counts.add(key, -1)
        if self.stored_index is not None:
            self.stored_index.changes.toggled.add(key)
        if self.deadlines.size:
            self.deadlines.discard(key, keep_in_index)
        return value

    def set_deadline(self, key: bytes, deadline_ms: int | None) -> None:
        """Set or clear the deadline (Unix ms) of an existing key."""
        if self.flushing is not None or self.on_change is not None:
            self._before_change(key)
        self.changes += 1
        self.dirty.add(key)
        if deadline_ms is None:
            self.deadlines.discard(key)
        else:
            is_newest = key == self.newest_key  # a script passes a new object in each call
            self.deadlines.set(self.newest_key if is_newest else key, deadline_ms, is_newest)

    def mutable(self, key: bytes, now_ms: int, *, notify: bool = True) -> AnyValue | None:
        """The key's value for in-place modification by the current command, or None if it is missing.

        An expired key is deleted first, and a running flush gets a frozen copy. With `notify`, the call counts as a
        change and signals watchers.
        """
        if self.expiry_index.floor_ms <= now_ms and self._is_expired(key, now_ms):
            self.delete_if_expired(key, now_ms)
            return None
        value = self.segments[hash(key) >> HASH_SHIFT & SEGMENT_MASK].get(key)
        if value is None:
            return None
        if isinstance(value, (Packed, Cold)):
            self.cache.lookups += 1
            value = self.cache.make_live(self, key, value)
        self.begin_change(key, value, notify)
        return value

    def begin_change(self, key: bytes, value: AnyValue, notify: bool = True) -> None:
        """Like `mutable`, for a value that the current command has already looked up."""
        if self.flushing is not None or self.on_change is not None:
            self._before_change(key, notify=notify)
        self.changes += notify
        self.dirty.add(key)
        if type(value) is not bytes and key not in self.footprint.uncounted:
            self.footprint.on_change(key, value)

    def measure_again(self, key: bytes, value: AnyValue) -> None:
        """Call this before a live value changes its form, but not its contents."""
        if key not in self.footprint.uncounted:
            self.footprint.on_change(key, value)
        self.cache.changed[self] = None
        self.cache.request_trim()

    def _release_old(self, key: bytes, old: Stored, new: Stored) -> None:
        """Account for the replacement of a value that is not `bytes`, and free it unless it is also the new value."""
        self.footprint.forget(key, old)
        if self.field_deadlines.size:
            self.field_deadlines.set(key, None)
        if old is not new:
            self.lazy_free.retire(old)

    def delete_if_expired(self, key: bytes, now_ms: int) -> bool:
        """Delete the key if it has expired, and return whether it had. Writes call this for the keys they access."""
        if self.expiry_index.floor_ms <= now_ms and self.count_if_expired(key, now_ms):
            self.changes -= 1  # clients already saw the key as deleted
            return self.delete(key)
        return False

    def count_if_expired(self, key: bytes, now_ms: int) -> bool:
        """Count the expiry of a key that is about to be deleted or overwritten, and return whether it had expired."""
        if self.expiry_index.floor_ms > now_ms or not self._is_expired(key, now_ms):
            return False
        if self.deadlines.get(key, NEVER_MS) <= now_ms:
            self.expired += 1
        elif summary := ttl_summary(self.stored(key)):
            self.expired_fields += summary.fields
        if self.on_expired is not None:
            self.on_expired(self, [key])
        return True

    def has_expired(self, now_ms: int) -> bool:
        """Whether any key has expired."""
        index = self.expiry_index
        return index.floor_ms <= now_ms and min(index.first_ms(), self.field_deadlines.ends.index.first_ms()) <= now_ms

    def needs_expiry(self, now_ms: int) -> bool:
        """Whether any key or hash field has expired."""
        return self.has_expired(now_ms) or (self.field_deadlines.size > 0 and self.field_deadlines.has_expired(now_ms))

    def first_deadline_ms(self) -> int:
        """A lower bound of the keys' deadlines, or `NEVER_MS`."""
        return self.expiry_index.first_ms()

    def mean_deadline_ms(self) -> int:
        """An estimate of the mean deadline; 0 if no key has one."""
        return self.expiry_index.mean_ms()

    def due(self, now_ms: int, start: Position = START) -> Iterator[bytes]:
        """Iterate in (deadline, key) order, from `start`, over the keys whose deadline is at or before `now_ms`. Any
        change invalidates the iterator."""
        return self.expiry_index.due(now_ms, start)

    def by_deadline(self, start: Position = START) -> Iterator[Position]:
        """Like `due` for all deadlines, with each key's deadline."""
        return self.deadlines.in_order(start)

    def maybe_copy_deadlines(self) -> list[dict[bytes, int]] | None:
        """A copy of all deadlines, in parts; None unless all are in memory."""
        return [*map(dict.copy, filter(None, self.deadlines.segments))]

    def count_expired(self, now_ms: int) -> int:
        """The number of expired keys."""
        return self.expiry_index.count_due(now_ms)

    def expires_between(self, after_ms: int, by_ms: int) -> bool:
        """Whether any key expires in the interval (`after_ms`, `by_ms`], or any hash field may."""
        if self.field_deadlines.size and after_ms < by_ms and self.field_deadlines.has_expired(by_ms):
            return True
        return self.expiry_index.floor_ms <= by_ms and self.expiry_index.has_between(after_ms, by_ms)

    def delete_expired(self, now_ms: int, limit: int) -> int:
        """Delete up to `limit` expired keys in (deadline, key) order, as every version must. Returns the count."""
        keys = list(islice(self.expiry_index.due(now_ms), limit))
        if self.on_expired is not None:
            self.on_expired(self, keys)
        for key in keys:
            self.delete(key, keep_in_index=True)
        deleted = len(keys)
        self.expiry_index.remove_first(deleted)
        self.expired += deleted
        self.changes -= deleted
        return deleted

    # Memory.

    def memory_bytes(self) -> int:
        """Estimated memory usage of the database (see `keyspace.footprint`)."""
        return self.footprint.all_bytes(self)

    def resident_bytes(self) -> int:
        """The part of `memory_bytes` that counts against `value-cache-size`, without paged values."""
        footprint = self.footprint
        values = self.size - footprint.cold_values - len(footprint.paged)
        return footprint.held_bytes - footprint.cold_bytes - footprint.paged_bytes + VALUE_BYTES * values

    def cold_bytes(self) -> int:
        """The part of `memory_bytes` that is not in memory, without paged values."""
        found = self.footprint.cold_bytes + VALUE_BYTES * self.footprint.cold_values
        return found + self.footprint.spilled_bytes(self) if self.spilled else found

    def index_bytes(self) -> int:
        """The part of `memory_bytes` used by key indexes."""
        return self.footprint.index_bytes(self)

    # The whole database.

    def dirty_all(self) -> None:
        """Mark every key dirty, to replace an image that is corrupt. O(1)."""
        self.dirty, self.dirty_strings = set(), {}
        self.dirty_slots = ALL_SLOTS if self.size else 0

    def on_flushed(self) -> None:
        """Record that the running flush is durable."""
        self.in_flight = None
        if self.stored_index is not None:
            self.stored_index.frozen = []

    def drop_values(self) -> None:
        """Free the values of a scratch database at once. It is unusable afterwards."""
        self.segments.clear()

    def abandon(self) -> None:
        """Queue the database's contents for lazy freeing.

        The containers are replaced because emptied dicts never shrink: a lingering reference to the database, such as
        the last write's, would keep their memory alive.
        """
        parts = (self.order, self.positions, *self.deadlines.parts(), self.dirty, self.dirty_strings)
        self.lazy_free.retire_database(self.segments, *parts, *self.footprint.parts(), *self.field_deadlines.parts())
        self.segments, self.size, self.footprint = [UNUSED] * SEGMENTS, 0, Footprint(self.cache.pages)
        self.positions = ScanIndex(partial(_existing, self.segments), partial(_size, self.segments))
        self.order = KeyOrder(on_run=self.positions.add_all)
        self.deadlines = Deadlines(self.segments)
        self.expiry_index = self.deadlines.index
        self.field_deadlines = FieldDeadlines(self.segments, self.expiry_index)
        self.dirty, self.dirty_strings, self.dirty_slots, self.slot_counts = set(), {}, 0, None
        self.spilled, self.stored_index = 0, None
        self.in_flight = self.cache.changed[self] = None
        self.cache.request_trim()

    def _before_change(self, key: bytes, *, notify: bool = True) -> None:
        if self.flushing is not None:
            self.flushing.save(key)
        if self.on_change is not None:
            self.on_change(self, key, notify)

    def check(self) -> None:
        """Assert the invariants; O(n log n)."""
        assert not UNUSED
        if not self.size:
            assert not any(
                (self.footprint.held_bytes, *self.footprint.parts(), self.deadlines, self.expiry_index, self.order)
            )
            assert not self.field_deadlines.size
            assert self.segments[0] is UNUSED or not any(self.segments)
            return
        used = [(number, segment) for number, segment in enumerate(self.segments) if segment]
        held = [(key, value) for _, segment in used for key, value in segment.items()]
        self.footprint.check(dict(held), self.spilled)
        live = {key for key, _ in held}
        assert all(segment_of(key) == number for number, segment in used for key in segment)
        assert self.size - self.spilled == len(live)
        self.deadlines.check()
        self.field_deadlines.check(dict(held))
        assert len(self.order) == len(live)
        assert list(self.order.keys_from(b"")) == sorted(live)
        self.order.check()
        self.positions.check(live)
        if (counts := self.slot_counts) is not None:
            counted = [key for key in live if segment_of(key) < counts.counted_segments]
            assert all(counts.by_slot.values())
            assert counts.by_slot >= Counter(map(key_slot, counted))
            assert counts.by_slot.total() == len(counted) + self.spilled
        for _, value in held:
            if not isinstance(value, (bytes, bytearray, Cold)):
                value.check()
