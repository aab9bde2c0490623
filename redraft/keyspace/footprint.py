"""Memory accounting for one database.

`held_bytes` is updated on every change to a key or string, at 20 ns per string. Measuring a collection takes
microseconds, and it may change thousands of times between queries, so changed collections are queued in `uncounted` and
measured incrementally on demand. Until then they count at their previous size. A collection that was never measured is
assumed to be small: the estimate drives eviction, so it must not extrapolate from a few large values.

Container overhead is computed from container sizes, and allocator overhead is sampled (`keyspace.sizes`).

Invariant (`check`): `held_bytes` covers all keys, and all values that have been measured at least once.
"""

from __future__ import annotations

import sys
from collections.abc import Callable, Iterable
from typing import Any, Protocol

from redraft.keyspace.key_order import KeyOrder
from redraft.keyspace.scan_index import ScanIndex
from redraft.keyspace.sizes import (
    ADDED_BYTES,
    DEADLINE_BYTES,
    INDEX_ENTRY_BYTES,
    KEY_BYTES,
    LIST_BYTES,
    MEASURED_PER_QUERY,
    added_bytes,
    value_bytes,
)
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

    deadlines: dict[bytes, int]
    order: KeyOrder
    positions: ScanIndex
    segments: list[dict[bytes, AnyValue]]
    size: int

    def peek(self, key: bytes) -> AnyValue | None: ...


class Footprint:
    """The memory usage of one database, which updates `held_bytes` and `uncounted` directly."""

    __slots__ = (
        "_added_bytes",
        "_outdated",
        "_sampled_at_size",
        "_tables_at_size",
        "_tables_bytes",
        "held_bytes",
        "uncounted",
    )

    def __init__(self) -> None:
        self.held_bytes = 0
        """Bytes of keys and values, excluding per-key overhead."""
        self.uncounted: set[bytes] = set()
        """Keys whose values need measuring: collections, and strings modified in place."""
        self._outdated: dict[bytes, int] = {}
        """For each uncounted key that was counted before, the old size that `held_bytes` still includes."""
        self._added_bytes: float = ADDED_BYTES
        """Average allocator overhead of a key and its string, sampled when there were `_sampled_at_size` keys."""
        self._sampled_at_size = 0
        self._tables_bytes = 0
        """The size of the segment dicts when there were `_tables_at_size` keys."""
        self._tables_at_size = 0

    def on_change(self, key: bytes, value: AnyValue) -> None:
        """Queue a measured, mutable value for measuring again. Called before it is modified in place."""
        self.uncounted.add(key)
        self._outdated[key] = _as_counted(value)

    def forget(self, key: bytes, value: AnyValue) -> None:
        """Stop counting a key's former value, which is not `bytes`."""
        if key in self.uncounted:
            self.uncounted.remove(key)
            self.held_bytes -= self._outdated.pop(key, 0)
        else:
            self.held_bytes -= _as_counted(value)

    def all_bytes(self, keys: Keys) -> int:
        """Estimate the bytes that all keys and values take. Some changed collections are measured now; each that was
        never measured is assumed to be as large as the lower quartile of these."""
        uncounted_bytes = 0
        if self.uncounted:
            sizes = self.count(MEASURED_PER_QUERY, keys.peek)
            uncounted_bytes = sorted(sizes)[len(sizes) // 4] * (len(self.uncounted) - len(self._outdated))
        size = keys.size
        if not self._sampled_at_size // 2 < size < self._sampled_at_size * 2:
            self._sample_overhead(keys)
        return (
            self.held_bytes + uncounted_bytes + round((KEY_BYTES + self._added_bytes) * size) + self.index_bytes(keys)
        )

    def index_bytes(self, keys: Keys) -> int:
        """Memory used by key indexes, excluding dict capacity that shrinking will reclaim."""
        size, timed = keys.size, len(keys.deadlines)
        if not size:
            return 0
        if abs(size - self._tables_at_size) > size // REMEASURE_DIVISOR:
            self._tables_bytes, self._tables_at_size = sum(map(sys.getsizeof, keys.segments)), size
        found = INDEX_ENTRY_BYTES * size + min(SPARSE_BYTES * size, self._tables_bytes)
        found += LIST_BYTES * keys.positions.count_buckets()
        return found + DEADLINE_BYTES * timed + min(SPARSE_BYTES * timed, sys.getsizeof(keys.deadlines))

    def _sample_overhead(self, keys: Keys) -> None:
        """Sample the allocator overhead of keys and strings."""
        items = [(key, value) for key in keys.order.sample_keys(SAMPLED_KEYS) if (value := keys.peek(key)) is not None]
        self._added_bytes = added_bytes(items) / len(items) if items else ADDED_BYTES
        self._sampled_at_size = keys.size

    def count(self, max_count: int, peek: Callable[[bytes], AnyValue | None]) -> list[int]:
        """Measure up to `max_count` of the uncounted values, and return their sizes."""
        uncounted, sizes = self.uncounted, []
        for _ in range(min(max_count, len(uncounted))):
            key = uncounted.pop()
            value = peek(key)
            assert value is not None
            size = value_bytes(value)
            if not isinstance(value, (bytes, bytearray)):
                value.counted_bytes = size
            self.held_bytes += size - self._outdated.pop(key, 0)
            sizes.append(size)
        return sizes

    def shrink(self) -> None:
        """Invalidate cached measurements because the dicts are being rebuilt."""
        self._sampled_at_size = self._tables_at_size = 0
        if not self.uncounted:
            self.uncounted, self._outdated = set(), {}

    def parts(self) -> tuple[set[bytes], dict[bytes, int]]:
        """The footprint's own containers."""
        return self.uncounted, self._outdated

    def check(self, held: Iterable[tuple[bytes, AnyValue]]) -> None:
        """Assert the invariant, for all keys and their values."""
        uncounted, outdated = self.uncounted, self._outdated
        assert self.held_bytes == sum(
            len(key) + (outdated.get(key, 0) if key in uncounted else _as_counted(value)) for key, value in held
        )
        assert outdated.keys() <= uncounted


def is_sparse(held: dict[bytes, Any]) -> bool:
    """Whether a dict is far larger than its keys require."""
    return sys.getsizeof(held) > SPARSE_BYTES * (len(held) + SPARSE_KEYS)


def is_oversized(held: dict[bytes, Any]) -> bool:
    """Whether a copy of a dictionary would be smaller."""
    return sys.getsizeof(held) > GROWN_BYTES * (len(held) + 6)


def _as_counted(value: AnyValue) -> int:
    """The size that `count` recorded for a value that has not changed since."""
    return value_bytes(value) if isinstance(value, (bytes, bytearray)) else value.counted_bytes
