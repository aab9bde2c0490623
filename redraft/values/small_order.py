"""The sort keys of a small sorted set, in a plain list.

It has the part of `SortedList`'s interface that sorted sets use, and is much cheaper to create and to update.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right, insort
from collections.abc import Iterable

MAX_KEYS = 128
"""A larger sorted set uses a `SortedList`."""


class SmallOrder(list[bytes]):
    """Distinct keys in ascending order. The constructor's argument must be sorted."""

    __slots__ = ()

    def add(self, key: bytes) -> None:
        """Insert a new key."""
        insort(self, key)

    def remove(self, key: bytes) -> None:
        """Remove an existing key."""
        del self[bisect_left(self, key)]

    def bisect_left(self, key: bytes) -> int:
        """The number of keys below `key`."""
        return bisect_left(self, key)

    def bisect_right(self, key: bytes) -> int:
        """The number of keys up to and including `key`."""
        return bisect_right(self, key)

    def islice(self, start: int, stop: int, reverse: bool = False) -> Iterable[bytes]:
        """The keys at the indexes [`start`, `stop`)."""
        return reversed(self[start:stop]) if reverse else self[start:stop]

    def irange(self, low: bytes, high: bytes, inclusive: tuple[bool, bool]) -> Iterable[bytes]:
        """The keys between two bounds."""
        start = (bisect_left if inclusive[0] else bisect_right)(self, low)
        return self[start : (bisect_right if inclusive[1] else bisect_left)(self, high)]

    def copy(self) -> SmallOrder:
        """Return an independent copy."""
        return SmallOrder(self)
