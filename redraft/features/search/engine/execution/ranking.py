"""Turns the matches in one segment into ordered rows, a few at a time."""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Sequence
from itertools import repeat
from typing import Any

import numpy

from redraft.features.search.engine.documents import ABSENT
from redraft.features.search.engine.execution.loading import Loader
from redraft.features.search.engine.index.columns import Array
from redraft.features.search.engine.index.layouts import LOWERED, VALUES
from redraft.features.search.engine.index.segments import Table
from redraft.features.search.engine.index.snapshot import Snapshot
from redraft.features.search.engine.messages import Row
from redraft.features.search.engine.ordering import sorted_in_steps
from redraft.features.search.engine.schema import GEO, Field, is_normalized
from redraft.features.search.engine.unicode import lowered
from redraft.features.search.engine.work import Computation

BATCH_ROWS = 256


def first_of(values: Array, count: int) -> Array:
    """The indexes of the lowest values, in order. NaN is last, and ties keep their order."""
    if count >= len(values):
        return values.argsort(kind="stable")
    chosen = lowest(values, count)
    return chosen[values[chosen].argsort(kind="stable")]


def lowest(values: Array, count: int) -> Array:
    """Like `first_of`, but in the order of the indexes. There must be more values than `count`."""
    last = numpy.partition(values, count - 1)[count - 1]
    chosen, tied = (values < last, values == last) if last == last else (values == values, values != values)
    chosen[tied.nonzero()[0][: count - numpy.count_nonzero(chosen)]] = True
    return chosen.nonzero()[0]


class Ranked:
    """Some documents of a segment, with parallel arrays in which NaN stands for a missing value."""

    def __init__(self, table: Table, positions: Array, default_score: float, loader: Loader | None) -> None:
        self.table, self.positions, self._default_score, self._loader = table, positions, default_score, loader
        self.scores: Array | None = None
        self.distances: dict[bytes, Array] = {}
        self.sort_values: Array | None = None
        self._sort_texts: Sequence[bytes] | dict[int, bytes] = ()
        """If it is sorted by strings, `sort_values` are indexes of these."""
        self._ranks: Array | None = None
        self._unread: Array | None = None

    def mask(self) -> Array:
        """The mask of its documents."""
        (mask := numpy.zeros(len(self.table.keys), bool))[self.positions] = True
        return mask

    def read_sort_values(self, field: Field, snapshot: Snapshot, *, is_legacy: bool) -> Computation[None]:
        """Set `sort_values` from a field; see `Search.is_legacy`. Raises CommandError, ColdReadError."""
        columns = self.table.columns
        if field.kind != GEO and (column := columns.get((LOWERED, field.name)) or columns.get((VALUES, field.name))):
            self.sort_values, self._sort_texts = column.firsts(self.positions, numpy.nan), column.terms
            yield 10 + len(self.positions) / 300
            if is_legacy and snapshot.index.schema.is_json and is_normalized(field):
                yield from self._sort_in_lower_case(self.sort_values, column.terms)
            return
        texts = {}
        for at, position in enumerate(self.positions):
            text = (source := snapshot.source(self.table.keys[position])).get(field.identifier, as_array=False)
            if text is not None and text is not ABSENT:
                texts[at] = text
            yield 10 + source.take_work()
        self.sort_values = yield from self._rank_texts(texts, len(self.positions))

    def _sort_in_lower_case(self, codes: Array, terms: Sequence[bytes]) -> Computation[None]:
        """Older nodes sort JSON documents like this, and the coordinator merges the values of all shards."""
        distinct, places = numpy.unique(codes, return_inverse=True)
        yield 10 + len(codes) / 20
        texts = {}
        for at, code in enumerate(distinct.tolist()):
            if code == code:
                texts[at] = lowered(terms[int(code)])
                yield 1 + len(texts[at]) / 100
        self.sort_values = (yield from self._rank_texts(texts, len(distinct)))[places]

    def _rank_texts(self, texts: dict[int, bytes], size: int) -> Computation[Array]:
        """Move some texts to `_sort_texts`, and return an array with each one's rank at its former index."""
        ordered, values = (yield from sorted_in_steps([*texts.values()])), numpy.full(size, numpy.nan)
        self._sort_texts = by_rank = dict[int, bytes]()
        while texts:
            at, text = texts.popitem()
            values[at] = rank = bisect_left(ordered, text)
            by_rank[rank] = text
            yield 2
        return values

    def keep_first(self, ranks: Array | None, count: int) -> Computation[None]:
        """Order the documents by ascending ranks and then by key, and keep the first ones."""
        self._ranks, size = ranks, len(self.positions)
        if count < size:
            kept = numpy.arange(count) if ranks is None else lowest(ranks, count)
            self.positions, self.distances = self.positions[kept], {n: d[kept] for n, d in self.distances.items()}
            self.scores, self.sort_values, self._ranks = (
                None if each is None else each[kept] for each in (self.scores, self.sort_values, ranks)
            )
            if isinstance(texts := self._sort_texts, dict) and self.sort_values is not None:
                self._sort_texts = {each: texts[each] for each in self.sort_values.tolist() if each == each}
            yield 20 + (0 if ranks is None else size / 150)

    def take(self) -> Computation[list[Row]]:
        """The next rows, and finally none."""
        unread = numpy.arange(len(self.positions), dtype=numpy.uint16) if self._unread is None else self._unread
        if not len(unread):
            return []
        if self._ranks is None:
            chosen, self._unread = unread[:BATCH_ROWS], unread[BATCH_ROWS:]
        else:
            chosen = unread[first := first_of(self._ranks[unread], BATCH_ROWS)]
            self._unread = numpy.delete(unread, first) if len(first) < len(unread) else unread[:0]
            yield 10 + len(unread) / 100
        positions = self.positions[chosen]
        scores = repeat(self._default_score) if self.scores is None else self.scores[chosen].tolist()
        rows = [*map(Row, map(self.table.keys.__getitem__, positions.tolist()), scores, self._cells(chosen))]
        yield 10 + len(rows) / 2
        for name, distances in self.distances.items():
            for row, distance in zip(rows, distances[chosen].tolist(), strict=True):
                row.distances |= {name: distance} if distance == distance else {}
            yield len(rows) * (0.5 + len(name) / 50)
        if self._loader is not None:
            yield from self._loader.from_columns(self.table, positions, rows)
        return rows

    def _cells(self, chosen: Array) -> Any:
        if self.sort_values is None:
            return repeat(None)
        texts, values = self._sort_texts, self.sort_values[chosen].tolist()
        return [None if each != each else texts[int(each)] if texts else each for each in values]
