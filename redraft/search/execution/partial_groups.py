"""Does a GROUPBY on the columns of one segment. The coordinator combines these partial groups (`reducers`)."""

from __future__ import annotations

import math

import numpy

from redraft.search.execution.loading import Loader
from redraft.search.execution.ranking import BATCH_ROWS
from redraft.search.index.columns import Array, Column
from redraft.search.index.segments import Table
from redraft.search.messages import Grouping, Row
from redraft.search.work import Steps, spans

MAX_SUMMED = 1e290
"""Larger numbers could overflow, so the coordinator adds them."""
MAX_DENSE_GROUPS = 1 << 16
SORTED_ROWS = 4096
"""Groups that can only be found by sorting are formed from this many documents at a time."""


def can_group(table: Table, grouping: Grouping, loader: Loader) -> bool:
    """Whether a segment has suitable columns."""
    reduced = [name for function, name in grouping.reducers if function != b"count"]
    if not loader.columns.keys() >= {*grouping.keys, *reduced}:
        return False
    ranges = [table.columns[loader.columns[name]].derived.get("range") for name in reduced]
    return all(each is not None and each[0] > -MAX_SUMMED and each[1] < MAX_SUMMED for each in ranges)


class PartialGroups:
    """A row for each group among some documents, with the key and the fields of its first one."""

    def __init__(self, table: Table, mask: Array, grouping: Grouping, loader: Loader) -> None:
        self._table, self._mask, self._grouping, self._loader = table, mask, grouping, loader
        self._keys = [table.columns[loader.columns[each]] for each in grouping.keys]
        sizes = [len(each.terms) + 1 if each.terms else math.inf for each in self._keys]
        self._is_dense = math.prod(map(float, sizes)) <= MAX_DENSE_GROUPS
        self._spans = spans(len(mask), len(mask) if self._is_dense else SORTED_ROWS)
        self._groups: list[tuple[Array, list[Array]]] = []
        """Batches of first documents, and of each reducer's partial results."""

    def take(self) -> Steps[list[Row]]:
        """The next rows, and finally none."""
        while not self._groups:
            if (span := next(self._spans, None)) is None:
                return []
            if len(positions := self._mask[span].nonzero()[0]):
                yield from self._reduce(positions + span.start if span.start else positions)
        firsts, partials = self._groups.pop()
        rows = [Row(self._table.keys[each], partials=[]) for each in firsts.tolist()]
        for results in partials:
            for row, result in zip(rows, results.tolist(), strict=True):
                row.partials.append(result)  # type: ignore[union-attr]
            yield len(rows) / 2
        yield from self._loader.from_columns(self._table, firsts, rows)
        return rows

    def _reduce(self, positions: Array) -> Steps[None]:
        groups = numpy.zeros(len(positions), numpy.intp)
        for column in self._keys:
            if self._is_dense:
                groups *= len(column.terms) + 1
                groups += _firsts(column, positions, len(column.terms))
            else:
                codes = numpy.unique(column.firsts(positions, numpy.nan), return_inverse=True)[1]
                groups = numpy.unique(groups * len(positions) + codes, return_inverse=True)[1]
            yield 10 + len(positions) / (200 if self._is_dense else 15)
        counts = numpy.bincount(groups)
        numpy.minimum.at(firsts := numpy.full(len(counts), len(self._mask)), groups, positions)
        yield 10 + len(positions) / 200
        used, partials = counts.nonzero()[0], []
        for function, name in self._grouping.reducers:
            if function == b"count":
                results = [counts]
            else:
                column = self._table.columns[self._loader.columns[name]]
                results = yield from _reduced(function, column, positions, groups, counts)
            partials.append(numpy.array([each[used] for each in results], float).T)
        self._groups = [(firsts[used[at]], [each[at] for each in partials]) for at in spans(len(used), BATCH_ROWS)]


def _firsts(column: Column, positions: Array, missing: float) -> Array:
    """The result must not be changed."""
    is_whole = column.is_single and len(positions) == len(column.values)
    return column.values if is_whole else column.firsts(positions, missing)


def _reduced(function: bytes, column: Column, positions: Array, groups: Array, counts: Array) -> Steps[list[Array]]:
    """For each group its extreme, or the count of its numbers and then terms whose exact sum is theirs."""
    numbers = _firsts(column, positions, numpy.nan)
    if not column.is_single:
        groups, numbers = groups[numbers == numbers], numbers[numbers == numbers]
        counts = numpy.bincount(groups, minlength=len(counts))
    yield 10 + len(positions) / 300
    if function in (b"min", b"max"):
        extremes = numpy.full(len(counts), numpy.inf if function == b"min" else -numpy.inf)
        (numpy.minimum if function == b"min" else numpy.maximum).at(extremes, groups, numbers)
        return [extremes]
    results = [counts]
    while largest := max(numbers.max(initial=0), -numbers.min(initial=0)):
        # Adding this rounds the numbers to so few bits that 2**16 of them add up exactly.
        shift = math.ldexp(1, math.frexp(largest)[1] + 17)
        leading = numbers + shift
        leading -= shift
        results.append(numpy.bincount(groups, leading, len(counts)))
        numbers = numpy.subtract(numbers, leading, out=leading)
        yield 20 + len(numbers) / 200
    return results
