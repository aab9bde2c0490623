"""A consumer group's pending entries list (PEL): delivered but unacknowledged entries, sorted by id.

Entries are stored in copy-on-write chunks of adjacent ids. A chunk's `epoch` identifies the map that owns it. Freezing
or copying a map gives it a new epoch, so it copies a shared chunk before modifying it. Freezing a million entries thus
copies a few thousand pointers, whereas copying a dict would take 24 ms, or 100 ms in newly mapped memory.

There is no index by delivery time. Instead, each chunk caches its oldest delivery once XREADGROUP CLAIM asks for it.

Invariants (`check`): ids ascend within and across chunks; no chunk is empty; a chunk's ids are at or above its bound in
`_bounds` and below the next bound.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections.abc import Iterator, Sized
from heapq import heapify, heappop, heapreplace
from itertools import accumulate, chain, pairwise
from operator import itemgetter
from typing import NamedTuple, Self

from redraft.common.integers import INT64_MAX, INT64_MIN
from redraft.values.stream_node import MAX_ID

CHUNK_ENTRIES = 256
CHUNK_BYTES = 256
PENDING_ENTRY_BYTES = 205
"""The memory of an entry that was read from disk. Until then it may share its id and its state with others."""


class Pending(NamedTuple):
    """An entry that was delivered and not yet acknowledged."""

    consumer: bytes | None
    """None if XNACK has released the entry."""
    delivered_ms: int
    """The time of the last delivery; 0 for a released entry."""
    deliveries: int
    order: int = 0
    """Orders the deliveries of one millisecond. Remaining ties are broken by id."""

    def next_delivery_count(self, *, saturates: bool = False) -> int:
        """The delivery count plus one, which wraps in Redis 7.0 and saturates in Redis 8.8."""
        if self.deliveries < INT64_MAX:
            return self.deliveries + 1
        return INT64_MAX if saturates else INT64_MIN


_delivery = itemgetter(1, 3)
"""The sort key of a `Pending` by delivery: (delivered_ms, order)."""


class Chunk:
    """Pending entries with neighbouring ids."""

    __slots__ = ("epoch", "ids", "oldest", "states")

    def __init__(self, epoch: object, ids: list[int], states: list[Pending]) -> None:
        self.epoch = epoch
        self.ids = ids
        self.states = states
        self.oldest: tuple[int, int] | None = None
        """The cached minimum of the delivery sort keys."""

    def __len__(self) -> int:
        return len(self.ids)

    def items(self) -> Iterator[tuple[int, Pending]]:
        """Ids and states, in order."""
        return zip(self.ids, self.states, strict=True)


def within[Run: Sized](runs: list[Run], start: int, end: int) -> list[Run]:
    """The runs whose start offset in the concatenation of all runs lies in [`start`, `end`).

    >>> within([b"abc", b"de", b"f"], 1, 5)
    [b'de']
    """
    begins = list(accumulate(map(len, runs), initial=0))
    return runs[bisect_left(begins, start, hi=len(runs)) : bisect_left(begins, end, hi=len(runs))]


class PendingEntries:
    """A map from ids to their states, in order of the ids.

    >>> entries = PendingEntries()
    >>> entries.put(7, Pending(b"worker", 0, 1))
    >>> list(entries), entries.get(8), entries.pop(7).consumer
    ([7], None, b'worker')
    """

    __slots__ = ("_bounds", "_chunks", "_epoch", "_size")

    def __init__(self) -> None:
        self._epoch = object()
        self._chunks: list[Chunk] = []
        self._bounds: list[int] = []
        """The lower bound of the ids in each chunk."""
        self._size = 0

    def __len__(self) -> int:
        return self._size

    def __iter__(self) -> Iterator[int]:
        return self.irange(0, MAX_ID)

    def __contains__(self, number: int) -> bool:
        return self._find(number)[1] >= 0

    def __getitem__(self, number: int) -> Pending:
        index, position = self._find(number)
        if position < 0:
            raise KeyError(number)
        return self._chunks[index].states[position]

    def get(self, number: int) -> Pending | None:
        """An entry's state, if it is pending."""
        index, position = self._find(number)
        return self._chunks[index].states[position] if position >= 0 else None

    def items(self) -> Iterator[tuple[int, Pending]]:
        """Ids and states, in order."""
        return chain.from_iterable(chunk.items() for chunk in self._chunks)

    def irange(self, minimum: int, maximum: int = MAX_ID) -> Iterator[int]:
        """Iterate over the ids from `minimum` to `maximum` inclusive. Any change invalidates the iterator."""
        for index in range(max(bisect_right(self._bounds, minimum) - 1, 0), len(self._chunks)):
            ids = self._chunks[index].ids
            if ids[0] > maximum:
                return
            yield from ids[bisect_left(ids, minimum) : bisect_right(ids, maximum)]

    def delivered_by(self, time_ms: int, min_id: int) -> Iterator[int]:
        """Iterate over the ids last delivered at or before `time_ms`, oldest delivery first. Chunks are sorted only as
        the iteration reaches them, and skipped if they end below `min_id`. Any change invalidates the iterator."""
        heap = []
        for index, chunk in enumerate(self._chunks):
            if chunk.oldest is None:
                chunk.oldest = min(map(_delivery, chunk.states))
            if chunk.oldest[0] <= time_ms and chunk.ids[-1] >= min_id:
                heap.append((chunk.oldest, index))
        heapify(heap)
        remaining: dict[int, list[tuple[tuple[int, int], int]]] = {}
        while heap and heap[0][0][0] <= time_ms:
            index = heap[0][1]
            if index not in remaining:
                chunk = self._chunks[index]
                remaining[index] = sorted(zip(map(_delivery, chunk.states), chunk.ids, strict=True), reverse=True)
            rest = remaining[index]
            yield rest.pop()[1]
            if rest:
                heapreplace(heap, (rest[-1][0], index))
            else:
                heappop(heap)

    @property
    def ends(self) -> tuple[int, int]:
        """The first and last id. The map must not be empty."""
        return self._chunks[0].ids[0], self._chunks[-1].ids[-1]

    def put(self, number: int, state: Pending) -> None:
        """Insert or update an entry."""
        index, position = self._find(number)
        if position >= 0:
            self._own(index).states[position] = state
            return
        self._size += 1
        last = len(self._chunks) - 1
        if index < 0 and last >= 0:
            index = 0
            self._bounds[0] = number
        if index < 0 or (index == last and len(self._chunks[last]) >= CHUNK_ENTRIES and number > self.ends[1]):
            self._insert(index + 1, [number], [state])
            return
        chunk = self._own(index)
        position = bisect_left(chunk.ids, number)
        chunk.ids.insert(position, number)
        chunk.states.insert(position, state)
        if len(chunk) > CHUNK_ENTRIES:
            half = len(chunk) // 2
            self._insert(index + 1, chunk.ids[half:], chunk.states[half:])
            del chunk.ids[half:], chunk.states[half:]

    def pop(self, number: int) -> Pending | None:
        """Remove an id. Returns its state, or None if it was not pending."""
        index, position = self._find(number)
        if position < 0:
            return None
        self._size -= 1
        chunk = self._own(index)
        del chunk.ids[position]
        if len(chunk.states) == 1:
            del self._chunks[index], self._bounds[index]
        return chunk.states.pop(position)

    def remove_all_of(self, consumer: bytes) -> None:
        """Remove all entries of a consumer. This looks at every chunk."""
        chunks = []
        for chunk in self._chunks:
            kept = [(number, state) for number, state in chunk.items() if state.consumer != consumer]
            if len(kept) == len(chunk):
                chunks.append(chunk)
            elif kept:
                chunks.append(Chunk(self._epoch, [number for number, _ in kept], [state for _, state in kept]))
        self._chunks = chunks
        self._bounds = [chunk.ids[0] for chunk in chunks]
        self._size = sum(map(len, chunks))

    def release(self, count: int) -> int:
        """Free about `count` entries of a discarded map, in whole chunks, and return the number freed."""
        released = 0
        while self._chunks and released < count:
            released += len(self._chunks.pop())
        self._size -= released
        return released

    def share(self) -> list[Chunk]:
        """Return a snapshot of the chunks, which become copy-on-write."""
        self._epoch = object()
        return self._chunks.copy()

    def portion(self, start: int, end: int) -> Self:
        """An independent map of the chunks that begin at positions from `start` up to but not including `end`."""
        clone = type(self)()
        clone._chunks = within(self.share(), start, end)
        clone._bounds = [chunk.ids[0] for chunk in clone._chunks]
        clone._size = sum(map(len, clone._chunks))
        return clone

    def copy(self) -> Self:
        """Return an independent copy. Chunks are shared copy-on-write."""
        clone = type(self)()
        clone._chunks, clone._bounds, clone._size = self.share(), self._bounds.copy(), self._size
        return clone

    def _find(self, number: int) -> tuple[int, int]:
        """Return an id's chunk index (-1 if it precedes all chunks) and its offset there (-1 if it is absent)."""
        index = bisect_right(self._bounds, number) - 1
        if index < 0:
            return -1, -1
        ids = self._chunks[index].ids
        position = bisect_left(ids, number)
        return index, position if position < len(ids) and ids[position] == number else -1

    def _own(self, index: int) -> Chunk:
        chunk = self._chunks[index]
        if chunk.epoch is not self._epoch:
            chunk = self._chunks[index] = Chunk(self._epoch, chunk.ids.copy(), chunk.states.copy())
        chunk.oldest = None
        return chunk

    def _insert(self, index: int, ids: list[int], states: list[Pending]) -> None:
        self._chunks.insert(index, Chunk(self._epoch, ids, states))
        self._bounds.insert(index, ids[0])

    def memory_bytes(self) -> int:
        """Memory usage, excluding the names of the consumers."""
        return PENDING_ENTRY_BYTES * self._size + CHUNK_BYTES * len(self._chunks)

    def check(self) -> None:
        """Assert the invariants."""
        ids = [number for chunk in self._chunks for number in chunk.ids]
        assert all(low < high for low, high in pairwise(ids))
        assert len(ids) == self._size == sum(len(chunk.states) for chunk in self._chunks)
        assert all(chunk.ids for chunk in self._chunks)
        assert all(chunk.oldest in (None, min(map(_delivery, chunk.states))) for chunk in self._chunks)
        assert all(bound <= chunk.ids[0] for bound, chunk in zip(self._bounds, self._chunks, strict=True))
        assert all(chunk.ids[-1] < bound for chunk, bound in zip(self._chunks, self._bounds[1:], strict=False))
