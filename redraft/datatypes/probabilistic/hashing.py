"""Austin Appleby's MurmurHash2, in 32 and 64 bits. These types hash each item with several seeds, so the functions here
do the work that does not depend on the seed only once."""

from __future__ import annotations

from functools import lru_cache
from struct import Struct

MASK_32, MASK_64 = (1 << 32) - 1, (1 << 64) - 1
MULTIPLIER_32, MULTIPLIER_64 = 0x5BD1E995, 0xC6A4A7935BD1E995


@lru_cache(maxsize=256)
def _words(code: str, count: int) -> Struct:
    return Struct(f"<{count}{code}")


def mixed_words(data: bytes) -> list[int]:
    """The part of MurmurHash64A that `hash_64` needs for any seed."""
    size = len(data)
    words = []
    if size >= 8:
        for word in _words("Q", size >> 3).unpack_from(data):
            word = word * MULTIPLIER_64 & MASK_64
            words.append((word ^ word >> 47) * MULTIPLIER_64 & MASK_64)
    if size & 7:
        words.append(int.from_bytes(data[size & -8 :], "little"))
    return words


def hash_64(words: list[int], size: int, seed: int) -> int:
    """MurmurHash64A of the `size` bytes that have these `mixed_words`."""
    result = seed ^ size * MULTIPLIER_64 & MASK_64
    for word in words:
        result = (result ^ word) * MULTIPLIER_64 & MASK_64
    result = (result ^ result >> 47) * MULTIPLIER_64 & MASK_64
    return result ^ result >> 47


class Seeds:
    """Computes the 32-bit hash for several seeds at once, in the 64-bit lanes of one integer."""

    __slots__ = ("_lanes", "_mask", "_ones", "_seeds")

    def __init__(self, *seeds: int) -> None:
        self._lanes = Struct(f"<{len(seeds)}Q")
        self._seeds = int.from_bytes(self._lanes.pack(*seeds), "little")
        self._ones = int.from_bytes(self._lanes.pack(*[1] * len(seeds)), "little")
        self._mask = self._ones * MASK_32

    def hash_32(self, data: bytes) -> tuple[int, ...]:
        """MurmurHash2 of the data, for each seed."""
        size, ones, mask = len(data), self._ones, self._mask
        result = self._seeds ^ size * ones
        for word in _words("I", size >> 2).unpack_from(data):
            word = word * MULTIPLIER_32 & MASK_32
            word = (word ^ word >> 24) * MULTIPLIER_32 & MASK_32
            result = result * MULTIPLIER_32 & mask ^ word * ones
        if size & 3:
            result = (result ^ int.from_bytes(data[size & -4 :], "little") * ones) * MULTIPLIER_32 & mask
        result = (result ^ result >> 13 & mask) * MULTIPLIER_32 & mask
        result ^= result >> 15 & mask
        return self._lanes.unpack(result.to_bytes(self._lanes.size, "little"))


@lru_cache(maxsize=64)
def row_seeds(depth: int, *others: int) -> Seeds:
    """The seeds of a sketch's rows, which are their numbers, and then some others."""
    return Seeds(*range(depth), *others)
