"""The sort keys of a large sorted set, with lookup by rank.

Keys are held in sorted blocks. The size of each block and of each group of blocks is stored, so an update changes two
counters, and a rank is the sum of about a hundred numbers at a million keys. `sortedcontainers.SortedList` walks a tree
in Python for both. The groups are counted again when a block is added or dropped.

Invariants (`check`): a block's keys are at or above the bound before it and below the bound after it; the counters are
exact; a block is empty only if it is the only one.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right, insort
from collections.abc import Iterator
from itertools import accumulate, chain

BLOCK_KEYS = 512
"""A block is split at twice this size, and merged with a neighbor below a quarter of it."""
GROUP_BLOCKS = 64


class LargeOrder:
    """Distinct keys in ascending order.

    >>> order = LargeOrder([b"a", b"c"])
    >>> order.add(b"b")
    >>> order.rank(b"c"), order.take(0, 2), list(order)
    (2, [b'a', b'b'], [b'c'])
    """

    __slots__ = ("_blocks", "_bounds", "_group_sizes", "_size", "_sizes")

    def __init__(self, keys: list[bytes]) -> None:
        """`keys` must be sorted."""
        self._blocks: list[list[bytes]] = []
        self._bounds: list[bytes] = []
        """The separator after each block but the last."""
        self._sizes: list[int] = []
        self._group_sizes: list[int] = []
        self._size = 0
        self._replace(0, 0, keys)

    def __len__(self) -> int:
        return self._size

    def __iter__(self) -> Iterator[bytes]:
        return chain.from_iterable(self._blocks)

    def __getitem__(self, rank: int) -> bytes:
        number, offset = self._locate(rank)
        return self._blocks[number][offset]

    def add(self, key: bytes) -> None:
        """Insert a new key."""
        number = bisect_right(self._bounds, key)
        insort(self._blocks[number], key)
        self._on_resized(number, 1)

    def remove(self, key: bytes) -> None:
        """Remove an existing key."""
        number = bisect_right(self._bounds, key)
        block = self._blocks[number]
        del block[bisect_left(block, key)]
        self._on_resized(number, -1)

    def rank(self, key: bytes) -> int:
        """The number of keys below `key`."""
        number = bisect_right(self._bounds, key)
        group = number // GROUP_BLOCKS
        rank = sum(self._sizes[group * GROUP_BLOCKS : number]) + bisect_left(self._blocks[number], key)
        return rank + sum(self._group_sizes[:group]) if group else rank

    def between(self, start: int, stop: int) -> list[bytes]:
        """The keys with the ranks [`start`, `stop`)."""
        number, offset = self._locate(start)
        blocks, count = self._blocks, stop - start
        keys = blocks[number][offset : offset + count]
        while len(keys) < count and (number := number + 1) < len(blocks):
            keys += blocks[number][: count - len(keys)]
        return keys

    def take(self, start: int, stop: int) -> list[bytes]:
        """Remove and return the keys with the ranks [`start`, `stop`)."""
        (first, offset), (last, end) = self._locate(start), self._locate(stop)
        block = self._blocks[first]
        if first == last:
            keys = block[offset:end]
            del block[offset:end]
            self._on_resized(first, -len(keys))
        else:
            keys = self.between(start, stop)
            self._replace(first, last, block[:offset] + self._blocks[last][end:])
            self._on_resized(first, 0)
        return keys

    def copy(self) -> LargeOrder:
        """Return an independent copy."""
        return LargeOrder(list(self))

    def _locate(self, rank: int) -> tuple[int, int]:
        """The block of a rank and the offset in it. A rank beyond the end belongs to the last block."""
        sizes = self._sizes
        if rank < sizes[0]:
            return 0, rank
        if (offset := rank - self._size + sizes[-1]) >= 0:
            return len(sizes) - 1, offset
        group, offset = _find(self._group_sizes, rank)
        first = group * GROUP_BLOCKS
        number, offset = _find(sizes[first : first + GROUP_BLOCKS], offset)
        return first + number, offset

    def _on_resized(self, number: int, change: int) -> None:
        """Count the change of a block's size, and split or merge the block if needed."""
        self._size += change
        self._group_sizes[number // GROUP_BLOCKS] += change
        size = self._sizes[number] = self._sizes[number] + change
        if size >= 2 * BLOCK_KEYS:
            self._replace(number, number, self._blocks[number])
        elif 4 * size < BLOCK_KEYS and self._bounds:
            first = max(0, number - 1)
            self._replace(first, first + 1, self._blocks[first] + self._blocks[first + 1])

    def _replace(self, first: int, last: int, keys: list[bytes]) -> None:
        """Replace the blocks from `first` to `last` inclusive with one or more equal blocks of `keys`."""
        count, sizes = max(1, len(keys) // BLOCK_KEYS), self._sizes
        blocks = [keys[len(keys) * part // count : len(keys) * (part + 1) // count] for part in range(count)]
        self._blocks[first : last + 1] = blocks
        self._bounds[first:last] = [block[0] for block in blocks[1:]]
        sizes[first : last + 1] = map(len, blocks)
        group = first // GROUP_BLOCKS
        self._group_sizes[group:] = _sum_groups(sizes[group * GROUP_BLOCKS :])
        self._size = sum(self._group_sizes)

    def check(self) -> None:
        """Assert the invariants."""
        blocks = self._blocks
        assert self._sizes == list(map(len, blocks))
        assert self._group_sizes == _sum_groups(self._sizes)
        assert self._size == sum(self._sizes)
        for before, bound, after in zip(blocks[:-1], self._bounds, blocks[1:], strict=True):
            assert before[-1] < bound <= after[0]


def _sum_groups(sizes: list[int]) -> list[int]:
    return [sum(sizes[first : first + GROUP_BLOCKS]) for first in range(0, len(sizes), GROUP_BLOCKS)]


def _find(sizes: list[int], rank: int) -> tuple[int, int]:
    """The part that a rank falls in, given the size of each part, and the offset in it."""
    ends = list(accumulate(sizes))
    number = bisect_right(ends, rank)
    return number, rank - ends[number] + sizes[number]
