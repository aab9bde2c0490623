"""The module value `MBbloom--` in version 4, and the header chunk of a Bloom filter.

Both have the number of items, the number of layers, the flags and the expansion. Then come the fields of each layer,
in the orders that the code here shows. A layer's *exponent* is nonzero if its size was rounded to a power of 2.
"""

from __future__ import annotations

import math
from collections.abc import Iterator
from struct import Struct

from redraft.datatypes.probabilistic import blocks
from redraft.datatypes.probabilistic.bloom import (
    EXACT_SIZES,
    MAX_HASHES,
    NON_SCALING,
    WIDE_HASHES,
    BloomFilter,
    Header,
    Layer,
)
from redraft.datatypes.probabilistic.rdb_forms.chunks import ChunkedContent, Span
from redraft.datatypes.probabilistic.rdb_forms.content import require
from redraft.rdb.errors import PayloadError
from redraft.rdb.module_items import ItemReader, double, string, unsigned

MAX_LAYERS = MAX_HASHES
MAX_NUMBER = 1 << 48
"""Counts and capacities are below this, so that their sums fit in a reply."""
_CHUNK_HEAD, _CHUNK_LAYER = Struct("<QIII"), Struct("<QQQddIQB")


class BloomContent(ChunkedContent):
    __slots__ = ()

    value: BloomFilter
    value_class, version, load_command = BloomFilter, 4, b"BF.LOADCHUNK"

    @staticmethod
    def decode_items(items: ItemReader) -> BloomFilter:
        count, layer_count, flags, expansion = (items.unsigned() for _ in range(4))
        bloom = BloomFilter(_header(layer_count, flags, expansion))
        for _ in range(layer_count):
            capacity, error_rate, hash_count = items.unsigned(), items.double(), items.unsigned()
            layer = Layer(capacity, error_rate, items.double(), hash_count, items.unsigned())
            exponent, data, layer_items = items.unsigned(), items.string(), items.unsigned()
            _check(layer, exponent, len(data), layer_items)
            bloom.append_layer(layer, blocks.append(bloom.sequences[0], data))
            bloom.header.count += layer_items
        require(bloom.header.count == count, "number of items")
        require(bloom.size_bytes <= blocks.MAX_BYTES, f"size: {blocks.TOO_LARGE}")
        return bloom

    def encode_items(self) -> Iterator[bytes]:
        header = self.value.header
        yield from map(unsigned, (header.count, len(header.layers), header.flags, header.expansion))
        for layer, count in zip(header.layers, self.value.counts(), strict=True):
            yield unsigned(layer.capacity) + double(layer.error_rate) + unsigned(layer.hash_count)
            yield double(layer.bits_per_item) + unsigned(layer.bits) + unsigned(self._exponent(layer))
            yield string(blocks.read(self.value.sequences[0], layer.address, layer.size_bytes))
            yield unsigned(count)

    def _exponent(self, layer: Layer) -> int:
        is_rounded = not self.value.header.flags & EXACT_SIZES and layer.bits.bit_count() == 1
        return layer.bits.bit_length() - 1 if is_rounded else 0

    def header_chunk(self) -> bytes:
        header = self.value.header
        parts = [_CHUNK_HEAD.pack(header.count, len(header.layers), header.flags, header.expansion)]
        for layer, count in zip(header.layers, self.value.counts(), strict=True):
            sizes, rates = (layer.size_bytes, layer.bits, count), (layer.error_rate, layer.bits_per_item)
            parts.append(_CHUNK_LAYER.pack(*sizes, *rates, layer.hash_count, layer.capacity, self._exponent(layer)))
        return b"".join(parts)

    def arrays(self) -> list[Span]:
        return [Span(layer.address, layer.size_bytes) for layer in self.value.header.layers]


def read_header_chunk(chunk: bytes) -> tuple[Header, list[tuple[Layer, int]]]:
    """The header of an empty filter, and each layer with its number of items. Raises PayloadError."""
    require(len(chunk) >= _CHUNK_HEAD.size, "header")
    count, layer_count, flags, expansion = _CHUNK_HEAD.unpack_from(chunk)
    header, layers = _header(layer_count, flags, expansion), []
    require(len(chunk) == _CHUNK_HEAD.size + layer_count * _CHUNK_LAYER.size, "header")
    for fields in _CHUNK_LAYER.iter_unpack(chunk[_CHUNK_HEAD.size :]):
        size_bytes, bits, layer_items, error_rate, bits_per_item, hash_count, capacity, exponent = fields
        layer = Layer(capacity, error_rate, bits_per_item, hash_count, bits)
        _check(layer, exponent, size_bytes, layer_items)
        layers.append((layer, layer_items))
    require(sum([layer_items for _, layer_items in layers]) == count, "number of items")
    return header, layers


def _header(layer_count: int, flags: int, expansion: int) -> Header:
    require(1 <= layer_count <= MAX_LAYERS, "number of layers")
    require(not flags & ~(EXACT_SIZES | WIDE_HASHES | NON_SCALING), "flag")
    require(expansion < 1 << 32 and (expansion or flags & NON_SCALING), "expansion")
    if not flags & WIDE_HASHES:
        raise PayloadError("a Bloom filter has the 32-bit hashes of RedisBloom 1, which are not supported")
    return Header(flags, expansion)


def _check(layer: Layer, exponent: int, size_bytes: int, count: int) -> None:
    require(0 < layer.capacity < MAX_NUMBER and count < MAX_NUMBER, "capacity")
    require(0 < layer.error_rate < 1 and 0 < layer.bits_per_item < math.inf, "error rate")
    require(1 <= layer.hash_count <= MAX_HASHES, "number of hashes")
    require(0 < layer.bits == 8 * size_bytes, "size")
    require(not exponent or (exponent < 64 and layer.bits == 1 << exponent), "size")
