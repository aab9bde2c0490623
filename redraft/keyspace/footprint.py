"""What the keys of one database take in memory.

Theory. `held_bytes` follows what keys and strings take with each change, which costs 20 ns a string. What a collection
takes costs some microseconds to find out, and it may change a thousand times before anybody asks: so the keys of
those that changed are gathered in `uncounted`, and looked at when somebody asks, a slice at a time. Until then each
counts as it did last. One that was never counted is taken to be small: keys are evicted by this figure, so a few large
values must not be taken for many.

What the containers take besides is known from their sizes, and what the allocator adds to strings from a sample
(`keyspace.sizes`).

Invariant (`check`): `held_bytes` is of all keys and of their values, but for those that were never counted.
"""

from __future__ import annotations

import sys
from collections.abc import Callable, Iterable
from typing import Any, Protocol

from redraft.keyspace.key_order import KeyOrder
from redraft.keyspace.scan_index import KeyPlaces
from redraft.keyspace.sizes import (
    ADDED_BYTES,
    COUNTED_AT_ONCE,
    DEADLINE_BYTES,
    KEY_BYTES,
    LIST_BYTES,
    PLACES_BYTES,
    added_bytes,
    value_bytes,
)
from redraft.values.value import AnyValue

SPARSE_BYTES = 120
"""A dict that takes more bytes than this per key still has the room of keys that are gone."""
GROWN_BYTES = 61
"""The most bytes per key that a dict takes if no key was deleted from it."""
SPARSE_KEYS = 64
TABLES_STEADY = 1024
"""While the number of keys has changed by less than one part in so many, their dicts are taken to be as large."""
LOOKED_AT_KEYS = 64
"""How many keys are sampled to find out what the allocator adds."""


class Keys(Protocol):
    """What a footprint needs to know about its database."""

    deadlines: dict[bytes, int]
    order: KeyOrder
    places: KeyPlaces
    segments: list[dict[bytes, AnyValue]]
    size: int

    def peek(self, key: bytes) -> AnyValue | None: ...


class Footprint:
    """What the keys of one database take. The database adds to `held_bytes` and `uncounted` itself."""

    __slots__ = (
        "_added_bytes",
        "_looked_at_size",
        "_outdated",
        "_tables_at_size",
        "_tables_bytes",
        "held_bytes",
        "uncounted",
    )

    def __init__(self) -> None:
        self.held_bytes = 0
        """Bytes of keys and values, without what every key costs besides."""
        self.uncounted: set[bytes] = set()
        """Keys whose values are to be counted: collections, and strings that are changed in place."""
        self._outdated: dict[bytes, int] = {}
        """For each uncounted key that was counted before, the old size that `held_bytes` still includes."""
        self._added_bytes: float = ADDED_BYTES
        """What the allocator adds to a key and its string, on average; sampled at `_looked_at_size` keys."""
        self._looked_at_size = 0
        self._tables_bytes = 0
        """What the dicts of the segments took when there were `_tables_at_size` keys."""
        self._tables_at_size = 0

    def on_change(self, key: bytes, value: AnyValue) -> None:
        """A value that was counted, and is no `bytes`, is about to change in place."""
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
        of_uncounted = 0
        if self.uncounted:
            sizes = self.count(COUNTED_AT_ONCE, keys.peek)
            of_uncounted = sorted(sizes)[len(sizes) // 4] * (len(self.uncounted) - len(self._outdated))
        size = keys.size
        if not self._looked_at_size // 2 < size < self._looked_at_size * 2:
            self._look_at_strings(keys)
        return self.held_bytes + of_uncounted + round((KEY_BYTES + self._added_bytes) * size) + self.places_bytes(keys)

    def places_bytes(self, keys: Keys) -> int:
        """The bytes that the indexes of keys take, without the keys and values themselves. Room in dicts that will be
        given back does not count."""
        size, timed = keys.size, len(keys.deadlines)
        if not size:
            return 0
        if abs(size - self._tables_at_size) > size // TABLES_STEADY:
            self._tables_bytes, self._tables_at_size = sum(map(sys.getsizeof, keys.segments)), size
        found = PLACES_BYTES * size + min(SPARSE_BYTES * size, self._tables_bytes)
        found += LIST_BYTES * keys.places.count_lists()
        return found + DEADLINE_BYTES * timed + min(SPARSE_BYTES * timed, sys.getsizeof(keys.deadlines))

    def _look_at_strings(self, keys: Keys) -> None:
        """Find out what the allocator adds to keys and strings."""
        items = [(key, value) for key in keys.order.some(LOOKED_AT_KEYS) if (value := keys.peek(key)) is not None]
        self._added_bytes = added_bytes(items) / len(items) if items else ADDED_BYTES
        self._looked_at_size = keys.size

    def count(self, most: int, peek: Callable[[bytes], AnyValue | None]) -> list[int]:
        """Measure up to `most` of the uncounted values, and return their sizes."""
        uncounted, sizes = self.uncounted, []
        for _ in range(min(most, len(uncounted))):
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
        """Dicts are about to be made anew, without the room of keys that are gone."""
        self._looked_at_size = self._tables_at_size = 0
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
    """Whether a dictionary takes far more room than its keys need."""
    return sys.getsizeof(held) > SPARSE_BYTES * (len(held) + SPARSE_KEYS)


def is_oversized(held: dict[bytes, Any]) -> bool:
    """Whether a copy of a dictionary would be smaller."""
    return sys.getsizeof(held) > GROWN_BYTES * (len(held) + 6)


def _as_counted(value: AnyValue) -> int:
    """What `count` has found that a value takes, which has not changed since."""
    return value_bytes(value) if isinstance(value, (bytes, bytearray)) else value.counted_bytes
