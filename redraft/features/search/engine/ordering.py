"""Sorts and merges in steps. Results are ordered by a value, with missing values last, and then by key."""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Callable, Iterator, Sequence
from heapq import heappop, heappush, heapreplace
from itertools import chain
from typing import Any

from redraft.features.search.engine.functions import Value, sort_key
from redraft.features.search.engine.messages import Row, row_bytes
from redraft.features.search.engine.state import State
from redraft.features.search.engine.work import Computation, batches

SORTED_ITEMS, MERGED_RUNS = 512, 8
_LAST = (9, 0)
_COMPLEMENT = bytes(range(255, -1, -1))

type Order = Callable[[Row], Any]
type RowSource = Callable[[], Computation[list[Row]]]
"""Returns its next rows, and finally none."""


def order_key(value: Value, descending: bool) -> tuple[int, Any]:
    """A key whose ascending order is the wanted order of values."""
    return _LAST if value is None else _reversed_key(value) if descending else sort_key(value)


def _reversed_key(value: Value) -> tuple[int, Any]:
    if isinstance(value, tuple):
        return -3, (*map(_reversed_key, value), _LAST)
    rank, key = sort_key(value)
    return -rank, (key.replace(b"\0", b"\0\1") + b"\0\0").translate(_COMPLEMENT) if isinstance(key, bytes) else -key


def row_order(sort_by: bytes | None, descending: bool) -> Order:
    """The order by a field, or else by score."""
    if sort_by is None:
        return lambda row: (-row.score, row.key)
    return lambda row: (*order_key(row.sort_value, descending), row.key)


def distance_order(name: bytes) -> Order:
    """The order of nearest neighbours."""
    return lambda row: (row.distances[name], row.key)


def aligned_parts(runs: Sequence[Sequence[Any]]) -> Iterator[list[Sequence[Any]]]:
    """Cut sorted runs at common values. Each result has a short part of every run, and precedes the next result."""
    starts, size = [0] * len(runs), max(1, SORTED_ITEMS // (len(runs) or 1))
    while lasts := [run[min(len(run), at + size) - 1] for run, at in zip(runs, starts, strict=True) if at < len(run)]:
        last = min(lasts)
        ends = [bisect_right(run, last, at, min(len(run), at + size)) for run, at in zip(runs, starts, strict=True)]
        yield [run[start:end] for run, start, end in zip(runs, starts, ends, strict=True)]
        starts = ends


def sorted_in_steps(items: Sequence[Any]) -> Computation[list[Any]]:
    """Like `sorted`."""
    runs = []
    for batch in batches(items, SORTED_ITEMS):
        runs.append(sorted(batch))
        yield len(batch) / 2
    while len(runs) > 1:
        merged: list[Any] = []
        for parts in aligned_parts(runs[:MERGED_RUNS]):
            merged += (batch := sorted(chain.from_iterable(parts)))
            yield 10 + len(batch) / 3
        for run in runs[:MERGED_RUNS]:
            yield from truncate(run)
        runs = [*runs[MERGED_RUNS:], merged]
    return runs[0] if runs else []


def truncate(items: list[Any], length: int = 0) -> Computation[None]:
    """Free the items of a list beyond a length."""
    while (count := min(SORTED_ITEMS, len(items) - length)) > 0:
        del items[-count:]
        yield count / 10


def sorted_rows(rows: Sequence[Row], order: Order) -> Computation[list[Row]]:
    """Sort rows with distinct keys."""
    pairs, found = [], []
    for batch in batches(rows, SORTED_ITEMS):
        pairs += [(order(each), each) for each in batch]
        yield len(batch) / 2
    for sorted_batch in batches((yield from sorted_in_steps(pairs)), SORTED_ITEMS):
        found += [each for _, each in sorted_batch]
        yield len(sorted_batch) / 10
    yield from truncate(pairs)
    return found


class Merge:
    """The first rows of several ordered sources, or without an order those of one source after another."""

    BATCH_ROWS = 128

    def __init__(self, sources: list[RowSource], order: Order | None, count: int) -> None:
        self._sources, self._order, self._left = sources, order, count
        self._buffers: list[list[Row]] = [[] for _ in sources]
        """In reverse order."""
        self._unread = [*range(len(sources))]
        self._heap: list[tuple[Any, int]] = []

    def take(self) -> Computation[list[Row]]:
        """The next rows, and finally none."""
        heap, order, buffers, rows = self._heap, self._order, self._buffers, list[Row]()
        while self._left and self._unread and (order or not heap):
            number = self._unread.pop()
            if batch := (yield from self._sources[number]()):
                buffers[number] = batch[::-1]
                heappush(heap, (order(batch[0]) if order else None, number))
        count = min(self._left, self.BATCH_ROWS)
        while heap and len(rows) < count:
            buffer = buffers[number := heap[0][1]]
            if len(heap) == 1:
                rows, buffer[-count:] = buffer[: -count - 1 : -1], []
            else:
                rows.append(buffer.pop())
            if not buffer:
                self._unread.append(heappop(heap)[1])
                break
            if order:
                heapreplace(heap, (order(buffer[-1]), number))
        self._left -= len(rows)
        yield 1 + len(rows) * (1.5 if len(heap) > 1 else 0.1)
        return rows


def collect(source: RowSource, state: State) -> Computation[list[Row]]:
    """All remaining rows. Raises CommandError."""
    rows = state.keep(list[Row]())
    while batch := (yield from source()):
        state.grow(sum(map(row_bytes, batch)))
        rows += batch
        yield len(batch)
    return rows
