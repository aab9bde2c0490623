"""The module value `MBbloomCF` in version 4, and the header chunk of a cuckoo filter.

Both give the number of buckets in the first layer. The value repeats each layer's number before its table.
"""

from __future__ import annotations

from collections.abc import Iterator
from struct import Struct

from redraft.datatypes.probabilistic import blocks
from redraft.datatypes.probabilistic.cuckoo import MAX_LAYERS, CuckooFilter, Header, Layer
from redraft.datatypes.probabilistic.rdb_forms.chunks import ChunkedContent, Span
from redraft.datatypes.probabilistic.rdb_forms.content import require
from redraft.rdb.module_items import ItemReader, string, unsigned

MAX_NUMBER = 1 << 48
"""The numbers of items and of deletions are below this."""
_CHUNK = Struct("<QQQQHHH")


class CuckooContent(ChunkedContent):
    __slots__ = ()

    value: CuckooFilter
    value_class, version, load_command = CuckooFilter, 4, b"CF.LOADCHUNK"

    @staticmethod
    def decode_items(items: ItemReader) -> CuckooFilter:
        layer_count, first_buckets, count, deletions, *settings = (items.unsigned() for _ in range(7))
        cuckoo = CuckooFilter(Header(settings[0], settings[1], settings[2], count, deletions))
        for bucket_count in _bucket_counts(cuckoo.header, first_buckets, layer_count):
            require(items.unsigned() == bucket_count, "number of buckets")
            require(len(table := items.string()) == bucket_count * cuckoo.header.bucket_size, "size")
            cuckoo.header.layers += (Layer(bucket_count, blocks.append(cuckoo.sequences[0], table)),)
        require(cuckoo.size_bytes <= blocks.MAX_BYTES, f"size: {blocks.TOO_LARGE}")
        return cuckoo

    def _settings(self) -> tuple[int, int, int]:
        header = self.value.header
        return header.bucket_size, header.max_iterations, header.expansion

    def encode_items(self) -> Iterator[bytes]:
        header = self.value.header
        sizes = len(header.layers), header.layers[0].bucket_count, header.count, header.deletions
        yield from map(unsigned, (*sizes, *self._settings()))
        for layer, array in zip(header.layers, self.arrays(), strict=True):
            yield unsigned(layer.bucket_count)
            yield string(blocks.read(self.value.sequences[0], *array))

    def header_chunk(self) -> bytes:
        header = self.value.header
        sizes = header.count, header.layers[0].bucket_count, header.deletions, len(header.layers)
        return _CHUNK.pack(*sizes, *self._settings())

    def arrays(self) -> list[Span]:
        return [Span(layer.address, self.value.layer_bytes(layer)) for layer in self.value.header.layers]


def read_header_chunk(chunk: bytes) -> tuple[Header, list[int]]:
    """A header without layers, and the number of buckets of each layer. Raises PayloadError."""
    require(len(chunk) == _CHUNK.size, "header")
    count, first_buckets, deletions, layer_count, bucket_size, max_iterations, expansion = _CHUNK.unpack(chunk)
    header = Header(bucket_size, max_iterations, expansion, count, deletions)
    return header, _bucket_counts(header, first_buckets, layer_count)


def _bucket_counts(header: Header, first_buckets: int, layer_count: int) -> list[int]:
    """Validate a header, and return the size of each layer."""
    require(1 <= header.bucket_size <= 255 and 1 <= header.max_iterations < 1 << 16, "setting")
    require(header.expansion < 1 << 16 and header.expansion.bit_count() <= 1, "expansion")
    require(header.count < MAX_NUMBER and header.deletions < MAX_NUMBER, "number of items")
    require(1 <= layer_count <= (MAX_LAYERS if header.expansion else 1), "number of layers")
    require(first_buckets.bit_count() == 1, "number of buckets")
    return [first_buckets * header.expansion**position for position in range(layer_count)]
