"""A count-min sketch (Cormode and Muthukrishnan, 2005): `depth` rows of `width` counters of 32 bits.

An item has one counter in each row. Other items may share it, so the least of them is the best estimate.
"""

from __future__ import annotations

from collections.abc import Sequence
from struct import Struct
from typing import ClassVar

import msgspec

from redraft.datatypes.probabilistic import blocks
from redraft.datatypes.probabilistic.blocks import BLOCK_BITS, OFFSET_MASK
from redraft.datatypes.probabilistic.hashing import MASK_32, MASK_64, row_seeds
from redraft.values.composite import Composite

COUNTER = Struct("<I")
MAX_COUNT = MASK_32
"""A counter stays at this value once it has reached it."""
MAX_DEPTH = 1000
"""Every call visits each row. 20 rows already make a wrong estimate as rare as one in a million."""


class Header(msgspec.Struct, array_like=True):
    width: int
    depth: int
    total: int = 0
    """The sum of all increments, modulo 2 ** 64."""


class CountMinSketch(Composite[Header]):
    """Its one sequence has the blocks of the counters, row by row."""

    __slots__ = ()

    type_name: ClassVar[bytes] = b"CMSk-TYPE"
    tag: ClassVar[int] = 13
    header_class = Header

    @property
    def size_bytes(self) -> int:
        """The size of the counters."""
        return self.header.width * self.header.depth * COUNTER.size

    def min_dump_bytes(self) -> int:
        return self.size_bytes

    def _addresses(self, item: bytes) -> list[int]:
        width, hashes = self.header.width, row_seeds(self.header.depth).hash_32(item)
        return [(row * width + number % width) * COUNTER.size for row, number in enumerate(hashes)]

    def _counter(self, address: int) -> int:
        count: int = COUNTER.unpack_from(self.sequences[0][address >> BLOCK_BITS], address & OFFSET_MASK)[0]
        return count

    def estimate(self, item: bytes) -> int:
        """At least the sum of an item's increments, or `MAX_COUNT`."""
        return min(map(self._counter, self._addresses(item)))

    def increment(self, item: bytes, amount: int) -> int:
        """Count an item, and return its new estimate."""
        least = MAX_COUNT
        for address in self._addresses(item):
            count = min(self._counter(address) + amount, MAX_COUNT)
            blocks.write(self.sequences[0], address, COUNTER.pack(count))
            least = min(least, count)
        self.header.total = self.header.total + amount & MASK_64
        return least


def maybe_weighted_sum(sketches: Sequence[CountMinSketch], weights: Sequence[int]) -> CountMinSketch | None:
    """The sum of sketches that have the same dimensions, or None if a counter would be out of range."""
    import numpy  # on first use, since it is large

    total = sum([sketch.header.total * weight for sketch, weight in zip(sketches, weights, strict=True)])
    if not 0 <= total < 1 << 63:
        return None
    result = CountMinSketch(msgspec.structs.replace(sketches[0].header, total=total))
    exact_type = numpy.int64 if sum(map(abs, weights)) < 1 << 31 else object
    for same_blocks in zip(*[sketch.sequences[0] for sketch in sketches], strict=True):
        terms = [numpy.frombuffer(block, "<u4").astype(exact_type) for block in same_blocks]
        counters = numpy.sum([term * weight for term, weight in zip(terms, weights, strict=True)], axis=0)
        if counters.min() < 0 or counters.max() > MAX_COUNT:
            return None
        result.sequences[0].extend([counters.astype("<u4").tobytes()])
    return result
