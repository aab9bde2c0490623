"""The sort keys of a small sorted set, in a plain list.

It has the interface of `LargeOrder`, and is cheaper to create and to update.
"""

from __future__ import annotations

from bisect import bisect_left, insort

MAX_KEYS = 128
"""A larger sorted set uses a `LargeOrder`."""


class SmallOrder(list[bytes]):
    """Distinct keys in ascending order. The constructor's argument must be sorted."""

    __slots__ = ()

    def add(self, key: bytes) -> None:
        """Insert a new key."""
        insort(self, key)

    def remove(self, key: bytes) -> None:
        """Remove an existing key."""
        del self[bisect_left(self, key)]

    def rank(self, key: bytes) -> int:
        """The number of keys below `key`."""
        return bisect_left(self, key)

    def between(self, start: int, stop: int) -> list[bytes]:
        """The keys with the ranks [`start`, `stop`)."""
        return self[start:stop]

    def take(self, start: int, stop: int) -> list[bytes]:
        """Remove and return the keys with the ranks [`start`, `stop`)."""
        keys = self[start:stop]
        del self[start:stop]
        return keys

    def copy(self) -> SmallOrder:
        """Return an independent copy."""
        return SmallOrder(self)
