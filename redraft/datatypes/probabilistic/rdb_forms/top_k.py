"""The module value `TopK-TYPE`: k, the width, the depth, the decay, the buckets, the heap, and each entry's item.

The heap is a copy of Redis's memory, with the length and the address of each item. An item ends with a NUL.
"""

from __future__ import annotations

from collections.abc import Iterator
from struct import Struct

from redraft.datatypes.probabilistic import blocks
from redraft.datatypes.probabilistic.count_min import MAX_DEPTH
from redraft.datatypes.probabilistic.rdb_forms.content import ValueContent, require
from redraft.datatypes.probabilistic.top_k import BUCKET, MAX_K, OCCUPIED, VACANT, Header, TopK
from redraft.rdb.module_items import ItemReader, double, string, unsigned

_ENTRY = Struct("<II8xI4x")
"""The fingerprint, the length of the item, and the count."""


class TopKContent(ValueContent):
    __slots__ = ()

    value: TopK
    value_class, version = TopK, 0

    @staticmethod
    def decode_items(items: ItemReader) -> TopK:
        header = Header(items.unsigned(), items.unsigned(), items.unsigned(), items.double())
        require(1 <= header.k <= MAX_K and 0 < header.decay <= 1, "k or decay")
        size_bytes = header.width * header.depth * BUCKET.size
        require(header.depth <= MAX_DEPTH and 0 < size_bytes <= blocks.MAX_BYTES, "width or depth")
        require(len(buckets := items.string()) == size_bytes, "size")
        require(len(entries := items.string()) == header.k * _ENTRY.size, "heap")
        heap, names = [], []
        for fingerprint, _, count in _ENTRY.iter_unpack(entries):
            require((item := items.string()).endswith(b"\0"), "item")
            heap.append(BUCKET.pack(fingerprint, count))
            names.append(OCCUPIED + item[:-1] if len(item) > 1 or count or fingerprint else VACANT)
        sketch = TopK(header)
        blocks.append(sketch.sequences[0], buckets)
        blocks.append(sketch.sequences[1], b"".join(heap))
        sketch.sequences[2].extend(names)
        return sketch

    def encode_items(self) -> Iterator[bytes]:
        header = self.value.header
        yield from map(unsigned, (header.k, header.width, header.depth))
        yield double(header.decay)
        yield string(b"".join(self.value.sequences[0]))
        entries = [(entry.fingerprint, entry.maybe_item or b"", entry.occurrences) for entry in self.value.entries()]
        yield string(b"".join([_ENTRY.pack(fingerprint, len(item), count) for fingerprint, item, count in entries]))
        yield from (string(item + b"\0") for _, item, _ in entries)
