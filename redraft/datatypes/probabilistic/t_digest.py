"""A merging t-digest (Dunning and Ertl, 2019), which summarizes a distribution as *centroids*: means with weights.

New values are buffered. When the digest is at its capacity, all are sorted and merged into centroids that are small
near the extremes and large near the median. `distribution` answers questions from those.

In Redis a read merges the buffer too, which changes later answers. Here it merges a copy, since reads are not logged.
"""

from __future__ import annotations

import math
import sys
from collections.abc import Iterable, Sequence
from itertools import starmap
from operator import itemgetter
from struct import Struct
from typing import ClassVar

import msgspec

from redraft.common import portable_math
from redraft.datatypes.probabilistic import blocks
from redraft.values.composite import Composite, Items

CENTROID = Struct("<dd")
MAX_COMPRESSION = 100_000
"""A merge takes time in proportion to this, and cannot pause."""
MAX_BUFFERED = 8192
"""Every read merges a copy of the buffer. Only a compression above 1,000 lets it reach this."""
MAX_WEIGHT = 1 << 53
"""The total weight is exact in a double up to this."""

Centroid = tuple[float, float]
"""A mean and its weight, which is a whole number."""


class Header(msgspec.Struct, array_like=True):
    compression: int
    minimum: float = sys.float_info.max
    maximum: float = -sys.float_info.max
    merged_count: int = 0
    merged_weight: int = 0
    buffered_count: int = 0
    buffered_weight: int = 0
    merges: int = 0

    @property
    def capacity(self) -> int:
        """One more than the number of centroids and buffered values that the digest can hold."""
        return 6 * self.compression + 10

    @property
    def weight(self) -> int:
        """The number of observations."""
        return self.merged_weight + self.buffered_weight


class TDigest(Composite[Header]):
    """Its sequences are the blocks of the centroids, in ascending order, and those of the buffer."""

    __slots__ = ()

    type_name: ClassVar[bytes] = b"TDIS-TYPE"
    tag: ClassVar[int] = 15
    header_class = Header
    is_sorted = (False, False)

    def centroids(self) -> list[Centroid]:
        """The centroids after a merge of the buffer. The digest stays as it is."""
        merged, buffered = (list(CENTROID.iter_unpack(b"".join(items))) for items in self.sequences)
        if not buffered:
            return merged
        return _merged(sorted(merged + buffered, key=itemgetter(0)), self.header.compression, self.header.weight)

    def set_centroids(self, centroids: Sequence[Centroid]) -> None:
        """Replace all contents by ascending centroids."""
        header = self.header
        for items in self.sequences:
            items.delete(0, len(items))
        blocks.append(self.sequences[0], b"".join(starmap(CENTROID.pack, centroids)))
        header.merged_count, header.merged_weight = len(centroids), int(sum(map(itemgetter(1), centroids)))
        header.buffered_count = header.buffered_weight = 0

    def merge_buffer(self) -> None:
        """Merge the buffered values, if there are any."""
        if self.header.buffered_count:
            self.set_centroids(self.centroids())
            self.header.merges += 1

    def add(self, centroids: Iterable[Centroid]) -> None:
        """Add finite values with their weights. The total weight must stay within `MAX_WEIGHT`."""
        header, pending = self.header, list[bytes]()
        capacity = header.capacity
        for mean, weight in centroids:
            if header.merged_count + header.buffered_count >= capacity - 1 or header.buffered_count >= MAX_BUFFERED:
                _extend(self.sequences[1], b"".join(pending))
                pending.clear()
                self.merge_buffer()
            pending.append(CENTROID.pack(mean, weight))
            header.buffered_count += 1
            header.buffered_weight += int(weight)
            header.minimum, header.maximum = min(header.minimum, mean), max(header.maximum, mean)
        _extend(self.sequences[1], b"".join(pending))


def _extend(items: Items, data: bytes) -> None:
    """Append to the one array in a sequence of blocks."""
    if data and len(items) and (room := blocks.BLOCK_BYTES - len(last := items[len(items) - 1])):
        items[len(items) - 1] = last + data[:room]
        data = data[room:]
    if data:
        blocks.append(items, data)


def _merged(ascending: list[Centroid], compression: int, total: int) -> list[Centroid]:
    """Merge neighbors while a centroid's weight stays within a bound that is proportional to q * (1 - q) at both of its
    ends, where q is the quantile."""
    if total == 1:
        return ascending
    scale = compression / (2 * math.pi * total * portable_math.log(total))
    result = []
    (mean, weight), passed = ascending[0], 0.0
    for next_mean, next_weight in ascending[1:]:
        joint = weight + next_weight
        low, high = passed / total, (passed + joint) / total
        if joint * scale <= min(low * (1 - low), high * (1 - high)):
            moved = mean + (next_mean - mean) * next_weight / joint
            if not math.isfinite(moved):  # the difference or the product has overflowed
                moved = mean * (weight / joint) + next_mean * (next_weight / joint)
            mean, weight = min(max(moved, mean), next_mean), joint
        else:
            result.append((mean, weight))
            passed += weight
            mean, weight = next_mean, next_weight
    return [*result, (mean, weight)]
