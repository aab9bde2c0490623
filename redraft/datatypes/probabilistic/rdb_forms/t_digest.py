"""The module value `TDIS-TYPE`: the fields of the header, then the means and the weights of the centroids.

The form has no place for buffered values, so they are merged first. Redis does not merge a single observation, and so
leaves it out. It is then the minimum.
"""

from __future__ import annotations

import math
from collections.abc import Iterator
from itertools import pairwise

from redraft.datatypes.probabilistic.rdb_forms.content import ValueContent, require
from redraft.datatypes.probabilistic.t_digest import MAX_COMPRESSION, MAX_WEIGHT, Header, TDigest
from redraft.rdb.module_items import ItemReader, double, signed


class TDigestContent(ValueContent):
    __slots__ = ()

    value: TDigest
    value_class, version = TDigest, 0

    @staticmethod
    def decode_items(items: ItemReader) -> TDigest:
        compression, minimum, maximum = items.double(), items.double(), items.double()
        _, merged_count, buffered_count, merges = (items.signed() for _ in range(4))
        items.double(), items.double()  # the merged and the buffered weight follow from the rest
        require(1 <= compression <= MAX_COMPRESSION and 0 <= merges < MAX_WEIGHT, "compression")
        digest = TDigest(Header(int(compression), merges=merges))
        require(0 <= merged_count < digest.header.capacity, "number of centroids")
        means = [items.double() for _ in range(merged_count)]
        weights = [items.double() for _ in range(merged_count)]
        if buffered_count:
            require(buffered_count == 1 and not means and minimum == maximum, "buffer")
            means, weights = [minimum], [1.0]
        if means:
            require(math.isfinite(minimum) and math.isfinite(maximum) and minimum <= maximum, "range")
            require(all(map(math.isfinite, means)) and all(low <= high for low, high in pairwise(means)), "mean")
            require(all(1 <= weight <= MAX_WEIGHT and weight.is_integer() for weight in weights), "weight")
            require(sum(map(int, weights)) <= MAX_WEIGHT, "weight")
            digest.header.minimum, digest.header.maximum = min(minimum, means[0]), max(maximum, means[-1])
            digest.set_centroids(list(zip(means, weights, strict=True)))
        return digest

    def encode_items(self) -> Iterator[bytes]:
        header, centroids = self.value.header, self.value.centroids()
        merges = header.merges + bool(header.buffered_count)
        yield from map(double, (header.compression, header.minimum, header.maximum))
        yield from map(signed, (header.capacity, len(centroids), 0, merges))
        yield double(header.weight) + double(0)
        yield from (double(mean) for mean, _ in centroids)
        yield from (double(weight) for _, weight in centroids)
