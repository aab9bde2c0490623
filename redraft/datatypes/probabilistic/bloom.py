"""A scalable Bloom filter (Almeida et al., 2007): a series of bit arrays, its *layers*.

Items go into the last layer. When that has reached its capacity, a larger one with half the error rate follows. The
positions of an item come from two hashes (Kirsch and Mitzenmacher, 2006).
"""

from __future__ import annotations

import math
from functools import lru_cache
from typing import ClassVar

import msgspec

from redraft.common import portable_math
from redraft.datatypes.probabilistic import blocks
from redraft.datatypes.probabilistic.blocks import BLOCK_BITS, OFFSET_MASK, ZEROS
from redraft.datatypes.probabilistic.hashing import MASK_64, MULTIPLIER_64, hash_64, mixed_words
from redraft.errors import CommandError
from redraft.values.composite import Composite

EXACT_SIZES, WIDE_HASHES, NON_SCALING = 1, 4, 8
"""The flags in Redis's encodings. Every filter that Redis has made since 2019 has the first two."""
MAX_ERROR_RATE = 0.25
"""A higher rate is lowered to this."""
TIGHTENING = 0.5
"""The ratio of a layer's error rate to that of the one before."""
STEEP_RATIO = 6
"""A filter grows steeply if its next layer is more than this many times as large as its last."""
MAX_HASHES = 1100
"""Each layer halves the error rate and so adds a hash. A double cannot be halved this often."""
LAYER_BYTES = 256
"""The memory of a `Layer`."""
_LN_2, _LN_2_SQUARED = 0.693147180559945, 0.480453013918201
"""With Redis's precision, since they decide the sizes."""

Hashes = tuple[int, int]


class Layer(msgspec.Struct, frozen=True, array_like=True):
    """The parameters of one bit array."""

    capacity: int
    error_rate: float
    bits_per_item: float
    hash_count: int
    bits: int
    """A multiple of 8."""
    first_count: int = 0
    """The filter's `count` when this layer was added."""
    address: int = 0
    """Where its array is (`blocks`)."""

    @property
    def size_bytes(self) -> int:
        return self.bits >> 3


class Header(msgspec.Struct, array_like=True):
    flags: int
    expansion: int
    """The ratio of a layer's capacity to that of the one before."""
    count: int = 0
    """The number of items that were new."""
    layers: tuple[Layer, ...] = ()


@lru_cache(maxsize=256)
def plan_layer(capacity: int, error_rate: float) -> Layer:
    """The smallest layer that has a positive error rate at a capacity."""
    bits_per_item = -portable_math.log(error_rate) / _LN_2_SQUARED
    bits = max(1, int(capacity * bits_per_item))
    return Layer(capacity, error_rate, bits_per_item, math.ceil(_LN_2 * bits_per_item), -(-bits // 64) * 64)


def hashes_of(item: bytes) -> Hashes:
    """The first position of an item, and the distance to each next one."""
    words, size = mixed_words(item), len(item)
    first = hash_64(words, size, MULTIPLIER_64)
    return first, hash_64(words, size, first)


def _with_bit(block: bytes, offset: int, mask: int) -> bytes:
    """A block in which one bit of the byte at an offset is set."""
    if block and block[offset] & mask:
        return block
    changed = bytearray(block or ZEROS)
    changed[offset] |= mask
    return bytes(changed)


class BloomFilter(Composite[Header]):
    """Its one sequence has the blocks of all layers."""

    __slots__ = ()

    type_name: ClassVar[bytes] = b"MBbloom--"
    tag: ClassVar[int] = 11
    header_class = Header
    max_new_blocks_per_item = MAX_HASHES

    def header_bytes(self) -> int:
        return LAYER_BYTES * len(self.header.layers)

    @property
    def size_bytes(self) -> int:
        """The size of all bit arrays."""
        return sum([layer.size_bytes for layer in self.header.layers])

    @property
    def blocks_per_item(self) -> int:
        """The number of blocks that adding an item may change."""
        return self.header.layers[-1].hash_count

    new_blocks_per_item = blocks_per_item

    def min_dump_bytes(self) -> int:
        return self.size_bytes

    @property
    def grows_steeply(self) -> bool:
        """Whether a new layer may be out of proportion to the filter and to the items that fill it."""
        layer = self._maybe_planned_layer()
        return layer is not None and layer.bits > STEEP_RATIO * self.header.layers[-1].bits

    def _maybe_planned_layer(self) -> Layer | None:
        """The layer that would follow the last, if any can."""
        header = self.header
        last = header.layers[-1]
        if header.flags & NON_SCALING or not (error_rate := last.error_rate * TIGHTENING):
            return None
        return plan_layer(last.capacity * header.expansion, error_rate)

    def growth_bytes(self, items: list[bytes], *, is_exact: bool) -> int:
        """About what some more items may allocate in new layers. Unless `is_exact`, other items may come first."""
        header, last = self.header, self.header.layers[-1]
        excess = header.count + len(items) - last.first_count - last.capacity
        if not is_exact and self.grows_steeply:
            excess = max(excess, len(items))
        if excess <= 0 or (layer := self._maybe_planned_layer()) is None:
            return 0
        excess = min(excess, len(items))  # a loaded layer may have more items than its capacity
        return min(layer.size_bytes * -(-excess // layer.capacity), excess * layer.hash_count * blocks.BLOCK_BYTES)

    def counts(self) -> list[int]:
        """The number of items in each layer."""
        layers = self.header.layers
        ends = [*(layer.first_count for layer in layers[1:]), self.header.count]
        return [end - layer.first_count for layer, end in zip(layers, ends, strict=True)]

    def append_layer(self, layer: Layer, address: int) -> None:
        """Add a layer whose array was just appended to the blocks."""
        self.header.layers += (msgspec.structs.replace(layer, first_count=self.header.count, address=address),)

    def contains(self, hashes: Hashes) -> bool:
        """Whether the filter may have an item."""
        items, step = self.sequences[0], hashes[1]
        for layer in self.header.layers[::-1]:
            number, bits, address = hashes[0], layer.bits, layer.address
            for _ in range(layer.hash_count):
                bit = number % bits
                at = address + (bit >> 3)
                if not (items[at >> BLOCK_BITS] or ZEROS)[at & OFFSET_MASK] >> (bit & 7) & 1:
                    break
                number = number + step & MASK_64
            else:
                return True
        return False

    def maybe_next_layer(self) -> Layer | None:
        """The layer that a new item needs, or None if the last has room. Raises CommandError if the filter is full."""
        header = self.header
        last = header.layers[-1]
        if header.count - last.first_count < last.capacity:
            return None
        if header.flags & NON_SCALING:
            raise CommandError("ERR non scaling filter is full")
        if (layer := self._maybe_planned_layer()) is None:
            raise CommandError("ERR problem inserting into filter: it has too many sub-filters")
        if self.size_bytes + layer.size_bytes > blocks.MAX_BYTES:
            raise CommandError(f"ERR problem inserting into filter: {blocks.TOO_LARGE}")
        return layer

    def add(self, hashes: Hashes, next_layer: Layer | None) -> None:
        """Add an item that the filter does not contain, given the result of `maybe_next_layer`."""
        items = self.sequences[0]
        if next_layer is not None:
            self.append_layer(next_layer, blocks.append_zeros(items, next_layer.size_bytes, is_allocated=False))
        layer = self.header.layers[-1]
        (number, step), bits, first_bit = hashes, layer.bits, 8 * layer.address
        for _ in range(layer.hash_count):
            bit = first_bit + number % bits
            items.modify(bit >> BLOCK_BITS + 3, _with_bit, bit >> 3 & OFFSET_MASK, 1 << (bit & 7))
            number = number + step & MASK_64
        self.header.count += 1
