"""Memory accounting for one database.

`held_bytes` is updated on every change to a key or string, at 20 ns per string. Measuring a collection takes
microseconds, and it may change thousands of times between queries, so changed collections are queued in `uncounted` and
measured incrementally on demand. Until then they count at their previous size. A collection that was never measured is
assumed to be small: the estimate drives eviction, so it must not extrapolate from a few large values.

A small collection counts at its packed size, and a cold value keeps its size, so the total does not depend on the value
cache (`keyspace.cache`). A spilled key counts like one with a cold value, and its index entries are estimated.

Container overhead is computed from container sizes, and allocator overhead is sampled (`keyspace.sizes`).

Invariant (`check`): `held_bytes` covers all values that have been measured at least once.
"""

from __future__ import annotations

import sys
from collections.abc import Callable, Sequence
from typing import Any, Protocol, cast

from redraft.keyspace.catalog import LISTED_CLASSES, LISTED_TYPES, Catalog
from redraft.keyspace.cold.marker import Cold, Stored, type_name_of
from redraft.keyspace.deadlines import Deadlines
from redraft.keyspace.decoded import DecodedCharge
from redraft.keyspace.field_deadlines import FieldDeadlines
from redraft.keyspace.key_order import KeyOrder
from redraft.keyspace.scan_index import ScanIndex
from redraft.keyspace.sizes import (
    ADDED_BYTES,
    DEADLINE_BYTES,
    DICT_ENTRY_BYTES,
    INDEX_ENTRY_BYTES,
    KEY_BYTES,
    LIST_BYTES,
    MEASURED_PER_QUERY,
    PACKED_BYTES,
    SPARE_LIST_BYTES,
    VALUE_BYTES,
    added_bytes,
    counted_bytes,
    needs_other_form,
    value_bytes,
)
from redraft.values.btree.cache import PageCache
from redraft.values.btree.paged import Paged
from redraft.values.packed import MAX_BYTES, Packed, maybe_pack, unpack
from redraft.values.value import AnyValue

SPARSE_BYTES = 120
"""A dict that uses more bytes per key than this has excess capacity from deleted keys."""
GROWN_BYTES = 61
"""The maximum bytes per key of a dict that has had no deletions."""
SPARSE_KEYS = 64
REMEASURE_DIVISOR = 1024
"""Segment sizes are measured again once the key count changes by more than one part in this many."""
SAMPLED_KEYS = 64
"""The number of keys sampled to estimate allocator overhead."""


class Keys(Protocol):
    """What a footprint needs to know about its database."""

    deadlines: Deadlines
    field_deadlines: FieldDeadlines
    order: KeyOrder
    positions: ScanIndex
    segments: list[dict[bytes, Stored]]
    size: int
    spilled: int

    def resident(self, key: bytes) -> Stored | None: ...


class _TableSizes:
    """Caches the size of a list of segments."""

    __slots__ = ("_bytes", "at_size")

    def __init__(self) -> None:
        self._bytes = self.at_size = 0

    def measure(self, segments: list[dict[bytes, Any]], size: int) -> int:
        """The memory of segments with `size` keys, excluding capacity that shrinking will reclaim."""
        if abs(size - self.at_size) > size // REMEASURE_DIVISOR:
            self._bytes, self.at_size = sum(map(sys.getsizeof, segments)), size
        return min(SPARSE_BYTES * size, self._bytes)


class Footprint:
    """The memory usage of one database, which updates `held_bytes` and `uncounted` directly."""

    __slots__ = (
        "_added_bytes",
        "_deadline_tables",
        "_outdated",
        "_sampled_at_size",
        "_value_tables",
        "catalog",
        "cold_bytes",
        "cold_values",
        "decoded",
        "held_bytes",
        "key_bytes",
        "largest_cold_bytes",
        "packable",
        "paged",
        "paged_bytes",
        "pages",
        "records",
        "resized",
        "spilled_key_bytes",
        "spilled_value_bytes",
        "uncounted",
    )

    def __init__(self, pages: PageCache) -> None:
        self.pages = pages
        """Has the size at which values are paged."""
        self.catalog = Catalog()
        """It is kept here, because every value other than a string passes `add` and `forget`."""
        self.key_bytes = self.held_bytes = 0
        """Bytes of the keys, and of the values in any state, excluding per-key overhead."""
        self.cold_bytes = self.cold_values = 0
        """The part of `held_bytes` that is not in memory, and the number of those values."""
        self.spilled_key_bytes = self.spilled_value_bytes = 0
        """The parts of `key_bytes` and `cold_bytes` that belong to spilled keys."""
        self.largest_cold_bytes = 0
        """The size of the largest value that was cold when it was added, as from an image."""
        self.paged: dict[bytes, int] = {}
        """The counted size of each paged value. `pages` counts what is resident of them."""
        self.paged_bytes = 0
        self.resized: dict[bytes, None] = {}
        """Keys whose values may need another form (`cache.paging`)."""
        self.records: dict[bytes, Packed] = {}
        """The records of the live small collections that have not changed since they were decoded."""
        self.decoded: dict[bytes, DecodedCharge] = {}
        """Keys whose small collections stay live for now (`cache.packing`)."""
        self.packable: list[bytes] = []
        """Keys that may hold other live small collections."""
        self.uncounted: set[bytes] = set()
        """Keys whose values need measuring: collections, and strings modified in place."""
        self._outdated: dict[bytes, int] = {}
        """For each uncounted key that was counted before, the old size that `held_bytes` still includes."""
        self._added_bytes: float = ADDED_BYTES
        """Average allocator overhead of a key and its string, sampled when there were `_sampled_at_size` keys."""
        self._sampled_at_size = 0
        self._value_tables, self._deadline_tables = _TableSizes(), _TableSizes()

    def on_change(self, key: bytes, value: AnyValue) -> None:
        """Queue a measured, mutable value for measuring again. Called before it is modified in place."""
        self.uncounted.add(key)
        self._outdated[key] = counted_bytes(value)
        self.records.pop(key, None)

    def add(self, key: bytes, value: Stored) -> None:
        """Start counting a key's new value, which is not `bytes`."""
        if type(value) is Packed:
            self.held_bytes += len(value) + PACKED_BYTES
        elif type(value) is Cold:
            self.held_bytes += value.counted_bytes
            self.cold_bytes += value.counted_bytes
            self.cold_values += 1
            if value.counted_bytes > self.largest_cold_bytes:
                self.largest_cold_bytes = value.counted_bytes
            if value.type_name in LISTED_TYPES:
                self.catalog.on_added(key)
        else:
            self.uncounted.add(key)
            self.packable.append(key)
            if type(value) in LISTED_CLASSES:
                self.catalog.on_added(key)

    def load(self, keys: Sequence[bytes], values: Sequence[Stored]) -> None:
        """Start counting a batch of new keys and their values."""
        self.key_bytes += sum(map(len, keys))
        types = list(map(type, values))
        if {bytes, Packed}.issuperset(types):
            self.held_bytes += sum(map(len, cast("list[bytes]", values))) + PACKED_BYTES * types.count(Packed)
            return
        for key, value in zip(keys, values, strict=True):
            if type(value) is bytes:
                self.held_bytes += len(value)
            else:
                self.add(key, value)

    def forget(self, key: bytes, value: Stored) -> None:
        """Stop counting a key's former value, which is not `bytes`."""
        if key in self.catalog:
            self.catalog.on_removed(key)
        if self.paged:
            self.paged_bytes -= self.paged.pop(key, 0)
        if key in self.uncounted:
            self.uncounted.remove(key)
            self.held_bytes -= self._outdated.pop(key, 0)
            return
        self.held_bytes -= counted_bytes(value)
        if type(value) is Cold:
            self.cold_bytes -= value.counted_bytes
            self.cold_values -= 1
        else:
            self.records.pop(key, None)

    def on_unloaded(self, key: bytes, value: Stored, *, may_spill: bool) -> int:
        """Count a value as cold, and return its size."""
        if type(value) is bytes:
            size = len(value)
        else:
            size = self.measure(key, value) if key in self.uncounted else counted_bytes(value)
            self.records.pop(key, None)
            if may_spill and type(value) is bytearray:  # a spilled string counts without spare capacity
                self.held_bytes -= size - len(value)
                size = len(value)
        self.cold_bytes += size
        self.cold_values += 1
        return size

    def on_loaded(self, value: AnyValue | Packed, size: int, *, keeps_size: bool) -> None:
        """Count a value that was cold, at `size` bytes, as resident. It has lost any spare capacity, but `keeps_size`
        if the key index has that size, so that spilling it again does not change the total."""
        self.cold_bytes -= size
        self.cold_values -= 1
        if not isinstance(value, (bytes, bytearray)):
            value.counted_bytes = size if keeps_size else value_bytes(value)
        if type(value) is not bytes:
            self.held_bytes += counted_bytes(value) - size

    def add_spilled(self, keys: int, all_key_bytes: int, all_value_bytes: int) -> None:
        """Count the keys that a restart has not loaded, given the totals that include the others."""
        self.spilled_key_bytes = all_key_bytes - self.key_bytes
        self.spilled_value_bytes = max(0, all_value_bytes - self.held_bytes)
        self.key_bytes = all_key_bytes
        self.held_bytes += self.spilled_value_bytes
        self.cold_bytes += self.spilled_value_bytes
        self.cold_values += keys

    def on_admitted(self, key_bytes: int, value_bytes: int, *, is_last: bool) -> None:
        """Count a key that returns to memory. The total after a restart is an estimate, which this corrects if it
        proves wrong."""
        self.spilled_key_bytes -= key_bytes
        self.spilled_value_bytes -= value_bytes
        if is_last or self.spilled_value_bytes < 0:
            self.held_bytes -= self.spilled_value_bytes
            self.cold_bytes -= self.spilled_value_bytes
            self.spilled_value_bytes = 0

    def spilled_bytes(self, keys: Keys) -> int:
        """The part of `all_bytes` that the spilled keys would take apart from their values."""
        objects_bytes = round((KEY_BYTES + self._added_bytes - VALUE_BYTES) * keys.spilled)
        return self.spilled_key_bytes + objects_bytes + _spilled_index_bytes(keys)

    def all_bytes(self, keys: Keys) -> int:
        """Estimate the bytes that all keys and values take. Some changed collections are measured now; each that was
        never measured is assumed to be as large as the lower quartile of the small ones among these."""
        uncounted_bytes = 0
        if self.uncounted:
            sizes = self.count(MEASURED_PER_QUERY, keys.resident)
            small = sorted([size for size in sizes if size <= MAX_BYTES]) or [0]
            uncounted_bytes = small[len(small) // 4] * (len(self.uncounted) - len(self._outdated))
        size = keys.size
        if not self._sampled_at_size // 2 < size < self._sampled_at_size * 2:
            self._sample_overhead(keys)
        overhead_bytes = round((KEY_BYTES + self._added_bytes) * size) + self.index_bytes(keys)
        return self.key_bytes + self.held_bytes + uncounted_bytes + overhead_bytes

    def index_bytes(self, keys: Keys) -> int:
        """Memory used by key indexes, excluding dict capacity that shrinking will reclaim."""
        if not keys.size:
            return 0
        size, deadlines = keys.size - keys.spilled, keys.deadlines
        found = INDEX_ENTRY_BYTES * size + self._value_tables.measure(keys.segments, size)
        if keys.spilled:
            found += _spilled_index_bytes(keys)
        if timed := deadlines.size - deadlines.spilled:
            found += deadlines.index.memory_bytes(timed) + self._deadline_tables.measure(deadlines.segments, timed)
        if keys.field_deadlines.size:
            found += keys.field_deadlines.memory_bytes()
        buckets = keys.positions.count_buckets()
        return found + LIST_BYTES * buckets + SPARE_LIST_BYTES * min(size, buckets - 1)

    def _sample_overhead(self, keys: Keys) -> None:
        """Sample the allocator overhead of keys and strings."""
        items = [
            (key, value) for key in keys.order.sample_keys(SAMPLED_KEYS) if (value := keys.resident(key)) is not None
        ]
        self._added_bytes = added_bytes(items) / len(items) if items else ADDED_BYTES
        self._sampled_at_size = keys.size

    def count(self, max_count: int, stored: Callable[[bytes], Stored | None]) -> list[int]:
        """Measure up to `max_count` of the uncounted values, and return their sizes."""
        keys = [self.uncounted.pop() for _ in range(min(max_count, len(self.uncounted)))]
        return [self.measure(key, stored(key)) for key in keys]

    def count_large(self, stored: Callable[[bytes], Stored | None]) -> None:
        """Measure the uncounted values, but only a sample of those that were small when they were decoded."""
        for key in self.uncounted.difference(self.decoded):
            self.measure(key, stored(key))
        self.count(MEASURED_PER_QUERY, stored)

    def measure(self, key: bytes, value: Stored | None) -> int:
        """Measure an uncounted value, and return its size."""
        assert value is not None
        assert not isinstance(value, Cold)
        self.uncounted.discard(key)
        if (record := maybe_pack(value)) is None:
            size = value_bytes(value)
        else:
            size = len(record) + PACKED_BYTES  # do not keep the record: a running command may still change the value
            if key not in self.decoded:
                self.packable.append(key)
        if not isinstance(value, (bytes, bytearray)):
            value.counted_bytes = size
            if (charge := self.decoded.get(key)) is not None:
                charge.update(record, value)
        self.held_bytes += size - self._outdated.pop(key, 0)
        if isinstance(value, Paged):
            self.paged_bytes += size - self.paged.get(key, 0)
            self.paged[key] = size
        elif size <= self.pages.paged_value_bytes:
            return size
        if needs_other_form(value, size, self.pages):
            self.resized[key] = None
        return size

    def shrink(self) -> None:
        """Invalidate cached measurements because the dicts are being rebuilt."""
        self._sampled_at_size = self._value_tables.at_size = self._deadline_tables.at_size = 0
        if not self.uncounted:
            self.uncounted, self._outdated = set(), {}

        if not (self.records or self.decoded):
            self.records, self.decoded = {}, {}

    def parts(self) -> tuple[set[bytes], dict[bytes, int], dict[bytes, Packed]]:
        """The footprint's containers of existing keys."""
        return self.uncounted, self._outdated, self.records

    def check(self, held: dict[bytes, Stored], spilled: int) -> None:
        """Assert the invariants, for all keys in memory and their values, and the number of spilled keys."""
        uncounted, outdated = self.uncounted, self._outdated
        assert self.key_bytes - self.spilled_key_bytes == sum(map(len, held))
        assert self.held_bytes - self.spilled_value_bytes == sum(
            outdated.get(key, 0) if key in uncounted else counted_bytes(value) for key, value in held.items()
        )
        cold = [value.counted_bytes for value in held.values() if type(value) is Cold]
        assert (self.cold_bytes, self.cold_values) == (sum(cold) + self.spilled_value_bytes, len(cold) + spilled)
        assert self.catalog == {key for key, value in held.items() if type_name_of(value) in LISTED_TYPES}
        assert outdated.keys() <= uncounted
        assert self.paged_bytes == sum(self.paged.values())
        assert self.paged == {
            key: counted_bytes(value)
            for key, value in held.items()
            if issubclass(type(value), Paged) and (key in outdated or key not in uncounted)
        }
        assert uncounted.isdisjoint(self.records)
        for key in (*uncounted, *self.records):
            value = held[key]
            assert not isinstance(value, (bytes, Cold))
            assert key in uncounted or maybe_pack(value) == maybe_pack(unpack(self.records[key]))


def _spilled_index_bytes(keys: Keys) -> int:
    key_bytes = INDEX_ENTRY_BYTES + DICT_ENTRY_BYTES
    return key_bytes * keys.spilled + (DEADLINE_BYTES + DICT_ENTRY_BYTES) * keys.deadlines.spilled


def is_sparse(held: dict[bytes, Any]) -> bool:
    """Whether a dict is far larger than its keys require."""
    return sys.getsizeof(held) > SPARSE_BYTES * (len(held) + SPARSE_KEYS)


def is_oversized(held: dict[bytes, Any]) -> bool:
    """Whether a copy of a dictionary would be smaller."""
    return sys.getsizeof(held) > GROWN_BYTES * (len(held) + 6)
