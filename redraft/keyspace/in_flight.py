"""Remembers the keys of a running flush until it is durable, so that their values stay in memory.

The flush consumes the dirty sets, and copying them would pause the node for about 10 ms per 100,000 keys. Instead, it
marks each key in a table indexed by hash. A collision only keeps another value in memory until the flush ends.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable

MARKS_PER_KEY = 8
MIN_MARKS = 1 << 16


class InFlightKeys:
    """A superset of the keys that were dirty when a flush began."""

    __slots__ = ("_keys", "_marks", "_string_keys")

    def __init__(self, keys: Collection[bytes], string_keys: Collection[bytes]) -> None:
        """A key must be marked before it is removed from either collection."""
        self._keys, self._string_keys = keys, string_keys
        self._marks = bytearray(MIN_MARKS + MARKS_PER_KEY * (len(keys) + len(string_keys)))

    def __contains__(self, key: object) -> bool:
        return key in self._keys or key in self._string_keys or self._marks[hash(key) % len(self._marks)] > 0

    def mark(self, keys: Iterable[bytes]) -> None:
        """Remember keys independently of the collections."""
        marks, size = self._marks, len(self._marks)
        for key in keys:
            marks[hash(key) % size] = 1
