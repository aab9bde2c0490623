"""The module value `CMSk-TYPE`: the width, the depth, the total, and the counters as one string."""

from __future__ import annotations

from collections.abc import Iterator

from redraft.datatypes.probabilistic import blocks
from redraft.datatypes.probabilistic.count_min import MAX_DEPTH, CountMinSketch, Header
from redraft.datatypes.probabilistic.rdb_forms.content import ValueContent, require
from redraft.rdb.module_items import ItemReader, string, unsigned

_INCREMENTS = b"for at = 1, #ARGV, 2 do redis.call('CMS.INCRBY', KEYS[1], ARGV[at], ARGV[at + 1]) end"


def silent_increments(argv: list[bytes]) -> list[list[bytes]]:
    """Convert CMS.INCRBY to a script that discards the replies, so that an overflow is no error at a Redis replica."""
    return [[b"EVAL", _INCREMENTS, b"1", *argv[1:]]]


class CountMinContent(ValueContent):
    __slots__ = ()

    value: CountMinSketch
    value_class, version = CountMinSketch, 0

    @staticmethod
    def decode_items(items: ItemReader) -> CountMinSketch:
        sketch = CountMinSketch(Header(items.unsigned(), items.unsigned(), items.unsigned()))
        require(sketch.header.depth <= MAX_DEPTH and 0 < sketch.size_bytes <= blocks.MAX_BYTES, "width or depth")
        require(len(counters := items.string()) == sketch.size_bytes, "size")
        blocks.append(sketch.sequences[0], counters)
        return sketch

    def encode_items(self) -> Iterator[bytes]:
        header = self.value.header
        yield from map(unsigned, (header.width, header.depth, header.total))
        yield string(b"".join(self.value.sequences[0]))
