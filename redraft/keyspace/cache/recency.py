"""Approximate access history in a few bytes per resident value.

Both tables are indexed by a key's hash and hold no keys. A collision only makes a value seem more recently used.
"""

from __future__ import annotations

from array import array
from collections.abc import Iterable

STAMPS_PER_VALUE = 8
MIN_VALUES = 512
MISS_WAYS = 4
"""Fingerprints per bucket. With one, two keys that miss in turn would displace each other and never be cached."""
LAST_EPOCH = 255
DROPPED_EPOCHS = 128
_SHIFTED = bytes(max(0, stamp - DROPPED_EPOCHS) for stamp in range(256))


class Recency:
    """The epoch in which each key was last used, and the keys that recently missed the cache."""

    __slots__ = ("_misses", "cutoff", "epoch", "mask", "stamps")

    def __init__(self) -> None:
        self.stamps = bytearray(MIN_VALUES * STAMPS_PER_VALUE)
        """The epoch of the last use at `hash(key) & mask`; 0 if there is no recorded use."""
        self.mask = len(self.stamps) - 1
        self.epoch = 1
        self.cutoff = 0
        """Values last used in this epoch or earlier are unloaded first."""
        self._misses = array("H", bytes(2 * MIN_VALUES))
        """Fingerprints of missed keys, newest first in each bucket."""

    def reserve(self, values: int) -> None:
        """Grow the tables for a number of resident values. Repeating a table preserves its lookups."""
        while len(self._misses) < values:
            self.stamps *= 2
            self._misses *= 2
        self.mask = len(self.stamps) - 1

    def touch(self, keys: Iterable[bytes]) -> None:
        """Record a use of each key."""
        stamps, mask, epoch = self.stamps, self.mask, self.epoch
        for key in keys:
            stamps[hash(key) & mask] = epoch

    def record_miss(self, key: bytes) -> bool:
        """Record a cache miss, and return whether the key missed recently too."""
        number, misses = hash(key), self._misses
        first, fingerprint = number % len(misses) & -MISS_WAYS, number >> 40 & 0xFFFF
        bucket = misses[first : first + MISS_WAYS]
        if fingerprint in bucket:
            return True
        misses[first + 1 : first + MISS_WAYS] = bucket[:-1]
        misses[first] = fingerprint
        return False

    def advance(self) -> None:
        """Begin the next epoch."""
        if self.epoch == LAST_EPOCH:
            self.stamps[:] = self.stamps.translate(_SHIFTED)
            self.epoch, self.cutoff = _SHIFTED[self.epoch], _SHIFTED[self.cutoff]
        self.epoch += 1
