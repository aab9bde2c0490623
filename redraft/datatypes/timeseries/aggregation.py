"""Aggregates blocks of samples into buckets, with numpy.

`summarize` turns a block into *rows*, one for each bucket that has a sample. The last row may continue in the next
block. `Aggregation` keeps the rows that are not final, and computes the aggregators' values from the others.

Samples are taken in the order of the query, as in Redis. So in a reversed query, `first` is the sample with the highest
timestamp. Times and bucket numbers are negated there, so that they always ascend.

Sums use `bincount`, which adds in order. `sum` and `reduceat` add pairwise, in groups that depend on the processor.
"""

from __future__ import annotations

from collections.abc import Iterator
from functools import lru_cache
from typing import Any

import numpy as np

from redraft.datatypes.timeseries.chunks import MAX_MS, Sample
from redraft.datatypes.timeseries.columns import Array, Block
from redraft.datatypes.timeseries.range_query import Buckets, RangeQuery
from redraft.datatypes.timeseries.rules import (
    DEVIATIONS,
    LARGEST,
    OF_SAMPLE,
    SCALE,
    SPREADS,
    Aggregator,
    interpolated,
    trapezoid,
    variance,
)

ROWS_PER_STEP = 8192

_FIELDS = {
    Aggregator.MIN: ("minimum",), Aggregator.MAX: ("maximum",), Aggregator.RANGE: ("minimum", "maximum"),
    Aggregator.SUM: ("total",), Aggregator.AVG: ("total", "scaled_total"), Aggregator.FIRST: ("first",),
    Aggregator.LAST: ("last",), Aggregator.TWA: ("first", "last", "first_ms", "last_ms", "area"),
    **dict.fromkeys(SPREADS, ("total", "squares")),
}  # fmt: skip
"""What a row needs for each aggregator, besides `bucket`, `size` (all samples) and `count` (those that are not NaN)."""
_INTEGERS = ("bucket", "size", "count", "first_ms", "last_ms")
_NOT_A_NUMBER = np.nan


@lru_cache(maxsize=256)
def _row_type(aggregators: tuple[Aggregator, ...]) -> np.dtype[Any]:
    names = ["bucket", "size", "count", *[name for each in aggregators for name in _FIELDS.get(each, ())]]
    return np.dtype([(name, np.int64 if name in _INTEGERS else np.float64) for name in dict.fromkeys(names)])


def summarize(buckets: Array, block: Block, row_type: np.dtype[Any], carried: Any = None) -> Array:
    """The rows of a block that is not empty, given each sample's bucket. `carried` is the row of the first bucket's
    earlier samples."""
    times, values = block
    starts = np.concatenate(([0], np.flatnonzero(buckets[1:] != buckets[:-1]) + 1, [len(times)]))
    rows = np.zeros(len(starts) - 1, row_type)
    rows["bucket"] = buckets[starts[:-1]]
    rows["size"] = counts = starts[1:] - starts[:-1]
    if (is_nan := np.isnan(values)).any():
        counts = counts - np.add.reduceat(is_nan, starts[:-1], dtype=np.int64)
        times, values = block.take(~is_nan)
    rows["count"] = counts
    earlier = np.zeros(1, row_type)[0] if carried is None else carried
    if len(values):
        _add_sums(rows, Block(times, values), earlier)
        _add_selections(rows, Block(times, values))
    if carried is not None:
        _continue_row(rows, carried)
    return rows


def _add_sums(rows: Array, numbers: Block, earlier: Any) -> None:
    """Fill in the sums, which continue those of an `earlier` row in the first one."""
    names = rows.dtype.names or ()
    if "total" not in names and "area" not in names:
        return
    times, values = numbers
    groups = np.repeat(np.arange(len(rows)), rows["count"])

    def add_up(name: str, terms: Array) -> None:
        if groups[0] == 0:
            terms[0] += earlier[name]
        rows[name] = np.bincount(groups, terms, len(rows))

    if "total" in names:
        add_up("total", values.copy())
    if "scaled_total" in names:
        if np.isfinite(rows["total"]).all():
            rows["scaled_total"] = rows["total"] * SCALE
        else:
            add_up("scaled_total", values * SCALE)
    if "squares" in names:
        add_up("squares", values * values)
    if "area" in names:
        areas = np.zeros(len(values))
        inner = trapezoid((times[:-1], values[:-1]), (times[1:], values[1:]))
        np.copyto(areas[1:], inner, where=groups[1:] == groups[:-1])
        if earlier["count"] and groups[0] == 0:
            areas[0] = trapezoid((earlier["last_ms"], earlier["last"]), (times[0], values[0]))
        add_up("area", areas)


def _add_selections(rows: Array, numbers: Block) -> None:
    """Fill in the fields that are those of one sample."""
    names = rows.dtype.names or ()
    times, values = numbers
    filled = np.flatnonzero(rows["count"])
    counts = rows["count"][filled]
    ends = np.cumsum(counts)
    starts = ends - counts
    for name, places in ("first", starts), ("last", ends - 1):
        if name in names:
            rows[name][filled] = values[places]
        if f"{name}_ms" in names:
            rows[f"{name}_ms"][filled] = times[places]
    for name, choose, limit in (("minimum", np.minimum, LARGEST), ("maximum", np.maximum, -LARGEST)):
        if name in names:
            extremes = choose(choose.reduceat(values, starts), limit)
            if (is_zero := extremes == 0).any():  # the choice between 0 and -0 depends on the processor
                zeros = np.flatnonzero(values == 0)
                extremes[is_zero] = values[zeros[zeros.searchsorted(starts[is_zero])]]
            rows[name][filled] = extremes


def _continue_row(rows: Array, earlier: Any) -> None:
    """Add what `_add_sums` has not taken from the earlier part of the first row."""
    names = rows.dtype.names or ()
    row = rows[0]
    size = row["size"] + earlier["size"]
    if not row["count"]:
        rows[0] = earlier
    elif earlier["count"]:
        row["count"] += earlier["count"]
        for name, choose in (("minimum", min), ("maximum", max), ("first", None), ("first_ms", None)):
            if name in names:
                row[name] = earlier[name] if choose is None else choose(earlier[name], row[name])
    row["size"] = size


def simple_values(aggregator: Aggregator, rows: Array) -> Array:
    """An aggregator's value for each row, unless it depends on other rows as TWA does. A row may have no sample."""
    count: Array = rows["count"]
    size: Array = rows["size"]
    match aggregator:
        case Aggregator.COUNT:
            return count
        case Aggregator.COUNTALL:
            return size
        case Aggregator.COUNTNAN:
            return size - count
        case Aggregator.SUM:
            return rows["total"]
        case Aggregator.AVG:
            values = np.where(np.isfinite(rows["total"]), rows["total"] / count, rows["scaled_total"] / count / SCALE)
        case Aggregator.RANGE:
            values = rows["maximum"] - rows["minimum"]
        case _ if aggregator in SPREADS:
            values = variance(count, rows["total"], rows["squares"])
            if aggregator in OF_SAMPLE:
                values = np.where(count > 1, values * count / (count - 1), 0.0)
            if aggregator in DEVIATIONS:
                values = np.sqrt(values)
        case _:
            values = rows[_FIELDS[aggregator][0]]
    return np.where(count > 0, values, _NOT_A_NUMBER)  # type: ignore[no-any-return]


def reduced(block: Block, reducer: Aggregator) -> Block:
    """Combine the values that have the same timestamp, which must be adjacent. NaN is the sum of no number here."""
    with np.errstate(all="ignore"):
        rows = summarize(block.times, block, _row_type((reducer,)))
        values = simple_values(reducer, rows).astype(np.float64)
    if reducer is Aggregator.SUM:
        values[rows["count"] == 0] = _NOT_A_NUMBER
    return Block(rows["bucket"], values[:, None])


class Aggregation:
    """The buckets of one query. Floating-point errors must be ignored while its methods run."""

    def __init__(self, query: RangeQuery, buckets: Buckets, before: Sample | None, after: Sample | None) -> None:
        """`before` and `after` are the nearest samples outside the range, which only TWA needs."""
        self._query = query
        self._buckets = buckets
        self._sign = -1 if query.is_reversed else 1
        self._offset_ms = buckets.align_ms % buckets.duration_ms
        self._is_weighted = Aggregator.TWA in buckets.aggregators
        self._row_type = _row_type(buckets.aggregators)
        self._pending = np.zeros(0, self._row_type)
        """The rows that are not final."""
        self._previous = self._pending
        """The last final row that has a number, if there is one."""
        outside = [sample and (self._sign * sample[0], sample[1]) for sample in (before, after)]
        self._leading, self._trailing = outside[:: self._sign]
        first_ms, last_ms = (query.from_ms, query.to_ms)[:: self._sign]
        self._last_bucket = self._bucket_of(last_ms)
        self._next_bucket = self._bucket_of(first_ms) if self._leading else None
        """The first bucket that is not reported yet, once that is known."""

    def _bucket_of(self, times: Any) -> Any:
        buckets = (times - self._offset_ms if self._offset_ms else times) // self._buckets.duration_ms
        return buckets if self._sign > 0 else -buckets

    def add(self, block: Block) -> Iterator[Block]:
        """Take the next samples, and yield the results that have become final."""
        if not len(block.times):
            return
        buckets = self._bucket_of(block.times)
        if self._is_weighted and self._sign < 0:
            block = Block(-block.times, block.values)
        pending = self._pending
        continues = len(pending) > 0 and pending["bucket"][-1] == buckets[0]
        rows = summarize(buckets, block, self._row_type, pending[-1] if continues else None)
        if len(pending) > continues:
            rows = np.concatenate((pending[: len(pending) - continues], rows))
        if self._next_bucket is None:
            self._next_bucket = int(rows["bucket"][0])
        final = len(rows) - 1
        if self._is_weighted:  # a row needs the first number that follows it
            final = int(np.flatnonzero(rows["count"]).max(initial=0))
        self._pending = rows[final:]
        yield from self._results(rows, final, int(rows["bucket"][final]) - 1)

    def finish(self) -> Iterator[Block]:
        """Yield the remaining results."""
        rows = self._pending
        if self._trailing or len(rows):
            yield from self._results(rows, len(rows), self._last_bucket if self._trailing else int(rows["bucket"][-1]))

    def _results(self, rows: Array, final: int, last_bucket: int) -> Iterator[Block]:
        """Yield the results up to a bucket, which include those of the first `final` rows."""
        first_bucket = self._next_bucket
        if first_bucket is None or first_bucket > last_bucket:
            return
        self._next_bucket = last_bucket + 1
        numbered = np.concatenate((self._previous, rows[rows["count"] > 0]))
        self._previous = numbered[: numbered["bucket"].searchsorted(last_bucket, "right")][-1:]
        if not self._buckets.reports_empty:
            reported = rows[:final][self._is_reported(rows[:final])]
            for start in range(0, len(reported), ROWS_PER_STEP):
                yield self._result(reported[start : start + ROWS_PER_STEP], numbered)
            return
        for start in range(first_bucket, last_bucket + 1, ROWS_PER_STEP):
            dense = np.zeros(min(ROWS_PER_STEP, last_bucket + 1 - start), self._row_type)
            dense["bucket"] = np.arange(len(dense)) + start
            present = rows[
                rows["bucket"].searchsorted(start) : rows["bucket"].searchsorted(dense["bucket"][-1], "right")
            ]
            dense[present["bucket"] - start] = present
            yield self._result(dense, numbered)

    def _is_reported(self, rows: Array) -> Array:
        """Whether each row has a sample that one of the aggregators considers."""
        aggregators = set(self._buckets.aggregators)
        considered: Array
        if Aggregator.COUNTALL in aggregators or {Aggregator.COUNTNAN} < aggregators:
            considered = rows["size"]
        else:
            considered = rows["size"] - rows["count"] if Aggregator.COUNTNAN in aggregators else rows["count"]
        return considered > 0

    def _result(self, rows: Array, numbered: Array) -> Block:
        """The result of some rows. `numbered` has those with a number among them, and the nearest on both sides."""
        buckets = self._buckets
        starts = self._sign * rows["bucket"] * buckets.duration_ms + self._offset_ms
        values = np.empty((len(rows), len(buckets.aggregators)))
        for column, aggregator in enumerate(buckets.aggregators):
            if aggregator is Aggregator.TWA:
                values[:, column] = self._weighted_averages(rows, starts, numbered)
            elif aggregator is Aggregator.LAST:
                lasts = np.concatenate(([_NOT_A_NUMBER], numbered["last"]))
                values[:, column] = lasts[numbered["bucket"].searchsorted(rows["bucket"], "right")]
            else:
                values[:, column] = simple_values(aggregator, rows)
        return Block(np.maximum(starts, 0) + buckets.shift_ms, values)

    def _weighted_averages(self, rows: Array, starts: Array, numbered: Array) -> Array:
        query = self._query
        duration_ms = self._buckets.duration_ms
        low = np.maximum(starts, query.from_ms)
        high = np.minimum(np.minimum(starts, MAX_MS - duration_ms) + duration_ms, query.to_ms)
        if self._sign < 0:
            low, high = -high, -low
        leading = self._leading or (0, _NOT_A_NUMBER)
        trailing = self._trailing or (0, _NOT_A_NUMBER)
        at = numbered["bucket"].searchsorted(rows["bucket"])
        before = np.append(leading[0], numbered["last_ms"])[at], np.append(leading[1], numbered["last"])[at]
        at = numbered["bucket"].searchsorted(rows["bucket"], "right")
        after = np.append(numbered["first_ms"], trailing[0])[at], np.append(numbered["first"], trailing[1])[at]
        first = rows["first_ms"], rows["first"]
        last = rows["last_ms"], rows["last"]
        has_before = ~np.isnan(before[1])
        has_after = ~np.isnan(after[1])
        area = rows["area"] + np.where(has_before, trapezoid((low, self._between(before, first, low)), first), 0.0)
        area += np.where(has_after, trapezoid(last, (high, self._between(last, after, high))), 0.0)
        span_ms = np.where(has_after, high, last[0]) - np.where(has_before, low, first[0])
        of_empty = (self._between(before, after, low) + self._between(before, after, high)) / 2
        return np.where(rows["count"] > 0, np.where(span_ms > 0, area / span_ms, last[1]), of_empty)

    def _between(self, before: tuple[Array, Array], after: tuple[Array, Array], times: Array) -> Any:
        """Interpolate from the older sample, so that the digits do not depend on the query's direction."""
        return interpolated(before, after, times) if self._sign > 0 else interpolated(after, before, times)
