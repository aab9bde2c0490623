"""The most frequent items of a stream, by the HeavyKeeper algorithm (Gong et al., 2018).

Each of `depth` rows has `width` buckets, with a fingerprint and a count. An item adds to those of its buckets that it
owns. In the others, it lowers the count with the probability `decay ** count`, and takes over a bucket that reaches 0.
A min-heap keeps the `k` items with the highest counts.

The random numbers come from a seed in the value, and not from the log entry. A standby that repeats a call thus gets
the same result.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Iterator
from functools import lru_cache
from struct import Struct
from typing import ClassVar, NamedTuple

import msgspec

from redraft.datatypes.probabilistic import blocks
from redraft.datatypes.probabilistic.blocks import BLOCK_BITS, BLOCK_BYTES, OFFSET_MASK
from redraft.datatypes.probabilistic.hashing import MASK_32, MASK_64, row_seeds
from redraft.values.composite import Composite

BUCKET = Struct("<II")
"""A fingerprint and a count. The heap's entries have this form too."""
FINGERPRINT_BYTES = 4
FINGERPRINT_SEED = 1919
MAX_K = 1_000_000
VACANT, OCCUPIED = b"", b"+"
"""The name of a vacant entry of the heap, and what precedes the item in that of any other."""
SINGLE_TRIALS = 32
"""Up to this many trials to lower a count are made one by one."""
RUN_TOLERANCE = 0.05
"""The chance of success changes by about this fraction during a run of successes."""


class Header(msgspec.Struct, array_like=True):
    k: int
    width: int
    depth: int
    decay: float
    seed: int = 0
    """The state of the random generator."""


class Entry(NamedTuple):
    """An entry of the heap."""

    fingerprint: int
    occurrences: int
    name: bytes

    @property
    def maybe_item(self) -> bytes | None:
        return None if self.name == VACANT else self.name[len(OCCUPIED) :]


class TopK(Composite[Header]):
    """Its sequences are the blocks of the buckets, the blocks of the heap, and the name of each entry of the heap."""

    __slots__ = ()

    type_name: ClassVar[bytes] = b"TopK-TYPE"
    tag: ClassVar[int] = 14
    header_class = Header
    is_sorted = (False, False, False)

    @classmethod
    def empty(cls, header: Header) -> TopK:
        """A sketch without items."""
        sketch = cls(header)
        buckets, heap, names = sketch.sequences
        blocks.append_zeros(buckets, header.width * header.depth * BUCKET.size)
        blocks.append_zeros(heap, header.k * BUCKET.size)
        names.extend([VACANT] * header.k)
        return sketch

    def min_dump_bytes(self) -> int:
        return self.header.width * self.header.depth * BUCKET.size

    # The buckets.

    def _locate(self, item: bytes) -> tuple[int, list[int]]:
        """The fingerprint of an item, and the addresses of its buckets."""
        width = self.header.width
        *hashes, fingerprint = row_seeds(self.header.depth, FINGERPRINT_SEED).hash_32(item)
        return fingerprint, [(row * width + number % width) * BUCKET.size for row, number in enumerate(hashes)]

    def _bucket(self, address: int) -> tuple[int, int]:
        return BUCKET.unpack_from(self.sequences[0][address >> BLOCK_BITS], address & OFFSET_MASK)

    def estimate(self, item: bytes) -> int:
        """About how often an item has occurred."""
        fingerprint, addresses = self._locate(item)
        least = 0 if self._maybe_position(item, fingerprint) is None else self._entry(0).occurrences
        counts = [count for owner, count in map(self._bucket, addresses) if owner == fingerprint and count >= least]
        return max(counts, default=0)

    def _draw(self) -> float:
        """A random number in (0, 1], from the high bits of Knuth's linear congruential generator."""
        seed = self.header.seed = self.header.seed * 6364136223846793005 + 1442695040888963407 & MASK_64
        return ((seed >> 11) + 1) / (1 << 53)

    def add(self, item: bytes, amount: int) -> bytes | None:
        """Count an item, and return the one that it expels from the top k."""
        fingerprint, addresses = self._locate(item)
        highest = 0
        for address in addresses:
            before = owner, count = self._bucket(address)
            if owner == fingerprint or not count:
                owner, count = fingerprint, min(count + amount, MASK_32)
            else:
                count, unused = _decayed(count, amount, self.header.decay, self._draw)
                if not count:
                    owner, count = fingerprint, unused + 1
            if owner == fingerprint:
                highest = max(highest, count)
            if (owner, count) != before:
                blocks.write(self.sequences[0], address, BUCKET.pack(owner, count))
        if highest < (least := self._entry(0)).occurrences:
            return None
        position = self._maybe_position(item, fingerprint)
        self._sift_down(position or 0, Entry(fingerprint, highest, OCCUPIED + item))
        return least.maybe_item if position is None else None

    # The heap.

    def _entry(self, position: int) -> Entry:
        _, heap, names = self.sequences
        address = position * BUCKET.size
        fingerprint, count = BUCKET.unpack_from(heap[address >> BLOCK_BITS], address & OFFSET_MASK)
        return Entry(fingerprint, count, names[position])

    def _put(self, position: int, entry: Entry) -> None:
        _, heap, names = self.sequences
        blocks.write(heap, position * BUCKET.size, BUCKET.pack(entry.fingerprint, entry.occurrences))
        if names[position] != entry.name:
            names[position] = entry.name

    def entries(self) -> Iterator[Entry]:
        """The entries in the order of the heap."""
        _, heap, names = self.sequences
        for (fingerprint, count), name in zip(BUCKET.iter_unpack(b"".join(heap)), names, strict=True):
            yield Entry(fingerprint, count, name)

    def contains(self, item: bytes) -> bool:
        """Whether an item is among the top k."""
        return self._maybe_position(item, self._locate(item)[0]) is not None

    def _maybe_position(self, item: bytes, fingerprint: int) -> int | None:
        _, heap, names = self.sequences
        wanted = fingerprint.to_bytes(FINGERPRINT_BYTES, "little")
        for number, block in enumerate(heap):
            offset = -1
            while (offset := block.find(wanted, offset + 1)) >= 0:
                position, misalignment = divmod(number * BLOCK_BYTES + offset, BUCKET.size)
                if not misalignment and names[position] == OCCUPIED + item:
                    return position
        return None

    def _sift_down(self, start: int, entry: Entry) -> None:
        """Replace an entry, and move it below lower ones. As in Redis, its first step may also pass an equal one."""
        position, k = start, self.header.k
        while (below := 2 * position + 1) < k:
            child = self._entry(below)
            if below + 1 < k and (sibling := self._entry(below + 1)).occurrences < child.occurrences:
                below, child = below + 1, sibling
            if child.occurrences > entry.occurrences or (child.occurrences == entry.occurrences and position != start):
                break
            self._put(position, child)
            position = below
        self._put(position, entry)


def _decayed(count: int, trials: int, decay: float, draw: Callable[[], float]) -> tuple[int, int]:
    """Try to lower a count a number of times, or until it is 0. Returns it and the number of unused trials.

    Many trials are not made one by one. Each run of successes then takes the average number of them.
    """
    max_run = count if decay == 1 else max(1, int(RUN_TOLERANCE / (1 - decay)))
    while count and trials:
        run = 1 if trials <= SINGLE_TRIALS else min(count, max_run)
        chance = _power(decay, count - run // 2)
        if trials <= SINGLE_TRIALS:
            trials -= 1
            count -= draw() <= chance
        elif run <= trials * chance:
            trials -= min(trials, math.ceil(run / chance))
            count -= run
        else:
            return count - int(trials * chance + 1 - draw()), 0
    return count, trials


@lru_cache(maxsize=4096)
def _power(base: float, exponent: int) -> float:
    """By multiplication, which gives the same result on every machine."""
    if not exponent:
        return 1.0
    root = _power(base, exponent >> 1)
    return root * root * base if exponent & 1 else root * root
