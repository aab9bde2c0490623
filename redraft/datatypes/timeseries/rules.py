"""Compaction rules, and the running summary of a bucket from which each aggregator takes its value.

`aggregation` computes the same values for whole arrays of buckets.
"""

from __future__ import annotations

import enum
import math
import sys
from collections.abc import Iterable, Sequence
from functools import reduce
from itertools import compress, repeat
from operator import add, eq, mul
from typing import Any

import msgspec
from msgspec.structs import replace

from redraft.datatypes.timeseries.chunks import Sample, canonical

LARGEST = sys.float_info.max
SCALE = 1 / (1 << 64)
"""No sum of finite values overflows once they are multiplied by this."""
NO_TIME = -1


class Aggregator(enum.IntEnum):
    """The numbers are those of RDB files."""

    MIN = 1
    MAX = 2
    SUM = 3
    AVG = 4
    COUNT = 5
    FIRST = 6
    LAST = 7
    RANGE = 8
    STD_P = 9
    STD_S = 10
    VAR_P = 11
    VAR_S = 12
    TWA = 13
    COUNTNAN = 14
    COUNTALL = 15

    @property
    def word(self) -> bytes:
        """Its name in commands, in lower case."""
        return self.name.lower().replace("_", ".").encode()


BY_WORD = {aggregator.word: aggregator for aggregator in Aggregator}
SPREADS = frozenset({Aggregator.STD_P, Aggregator.STD_S, Aggregator.VAR_P, Aggregator.VAR_S})
OF_SAMPLE = frozenset({Aggregator.STD_S, Aggregator.VAR_S})
DEVIATIONS = frozenset({Aggregator.STD_P, Aggregator.STD_S})
EXTREMES = frozenset({Aggregator.MIN, Aggregator.MAX, Aggregator.RANGE})
_TOTALS = SPREADS | {Aggregator.SUM, Aggregator.AVG}


def _added(total: float, values: Iterable[float]) -> float:
    """A total with further values, which are added in order. `sum` rounds differently from Python 3.12 on."""
    return canonical(reduce(add, values, total))


def variance(count: Any, total: Any, squares: Any) -> Any:
    """The population variance, for numbers or arrays. This order of operations gives Redis's last digits."""
    mean = total / count
    return (squares - 2 * total * total / count + mean * mean * count) / count


def interpolated(before: tuple[Any, Any], after: tuple[Any, Any], time_ms: Any) -> Any:
    """The value at a time on the line through two samples, for numbers or arrays."""
    return before[1] + (time_ms - before[0]) * (after[1] - before[1]) / (after[0] - before[0])


def trapezoid(before: tuple[Any, Any], after: tuple[Any, Any]) -> Any:
    """The area under the line between two samples, for numbers or arrays."""
    return (before[1] + after[1]) * (after[0] - before[0]) / 2


class Summary(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """What is known of a bucket's samples. Only `nan_count` covers those that are NaN. Only the fields that its rule's
    aggregator needs are valid."""

    count: int = 0
    nan_count: int = 0
    total: float = 0.0
    scaled_total: float = 0.0
    squares: float = 0.0
    minimum: float = LARGEST
    maximum: float = -LARGEST
    first: float = 0.0
    last: float = math.nan
    last_ms: int = NO_TIME
    """While `count` is 0, this and `last` are those of the sample before the bucket, if one is known."""
    area: float = 0.0
    area_from_ms: int = 0
    """For TWA, `area` is the integral from this time to `last_ms`."""


class Rule(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """A rule of a source series."""

    destination: bytes
    aggregator: Aggregator
    duration_ms: int
    align_ms: int
    open_ms: int = NO_TIME
    """The start of the open bucket, which is not in the destination yet."""
    summary: Summary = Summary()
    """That of the open bucket."""
    before_last: Summary | None = None
    """The summary without the source's last sample, by which that can be replaced. None unless the summary is known to
    cover all the source's samples in the bucket."""

    def start_of(self, time_ms: int) -> int:
        """The start of the bucket of a timestamp. A bucket that would start before 0 starts at 0."""
        return max(0, time_ms - (time_ms - self.align_ms) % self.duration_ms)

    def end_of(self, time_ms: int) -> int:
        """The start of the next bucket."""
        return time_ms - (time_ms - self.align_ms) % self.duration_ms + self.duration_ms

    def opened(self, start_ms: int, previous: Sample | None) -> Rule:
        """The rule with an empty open bucket, which follows a sample."""
        summary = Summary() if previous is None else Summary(last_ms=previous[0], last=previous[1])
        return replace(self, open_ms=start_ms, summary=summary, before_last=None)

    def extended(self, times: Sequence[int], values: Sequence[float]) -> Rule:
        """The rule with further samples in its open bucket."""
        old = self.summary
        nan_count = old.nan_count + len(values)
        if math.isnan(sum(values)):  # the fastest test that no NaN escapes
            is_number = list(map(eq, values, values))
            times = list(compress(times, is_number))
            values = list(compress(values, is_number))
        nan_count -= len(values)
        if not values:
            return replace(self, summary=replace(old, nan_count=nan_count))
        summary = replace(
            old,
            count=old.count + len(values),
            nan_count=nan_count,
            first=old.first if old.count else values[0],
            last=values[-1],
            last_ms=times[-1],
            **self._accumulated(times, values),
        )
        return replace(self, summary=summary)

    def _accumulated(self, times: Sequence[int], values: Sequence[float]) -> dict[str, Any]:
        """The fields of the summary that the aggregator computes from every value, with further numbers."""
        old = self.summary
        aggregator = self.aggregator
        if aggregator in EXTREMES:
            return {"minimum": min(old.minimum, min(values)), "maximum": max(old.maximum, max(values))}
        if aggregator is Aggregator.TWA:
            area, area_from_ms = self._area_with(times, values)
            return {"area": canonical(area), "area_from_ms": area_from_ms}
        fields = {}
        if aggregator in _TOTALS:
            fields["total"] = _added(old.total, values)
        if aggregator is Aggregator.AVG:
            fields["scaled_total"] = _added(old.scaled_total, map(mul, values, repeat(SCALE)))
        elif aggregator in SPREADS:
            fields["squares"] = _added(old.squares, map(mul, values, values))
        return fields

    def with_last(self, sample: Sample) -> Rule:
        """Like `extended` for the source's last sample, if the summary covers all earlier ones of the bucket."""
        return replace(self.extended([sample[0]], [sample[1]]), before_last=self.summary)

    def appended(self, times: Sequence[int], values: Sequence[float]) -> Rule:
        """Like `extended` for the source's newest samples, of which there must be at least one."""
        if self.before_last is None:
            return self.extended(times, values)
        return self.extended(times[:-1], values[:-1]).with_last((times[-1], values[-1]))

    def _area_with(self, times: Sequence[int], values: Sequence[float]) -> tuple[float, int]:
        old = self.summary
        samples = list(zip(times, values, strict=True))
        if old.count:
            samples.insert(0, (old.last_ms, old.last))
        elif NO_TIME < old.last_ms < self.open_ms <= times[0]:  # a restored rule may disagree with its samples
            samples.insert(0, (self.open_ms, interpolated((old.last_ms, old.last), samples[0], self.open_ms)))
        return reduce(add, map(trapezoid, samples, samples[1:]), old.area), (
            old.area_from_ms if old.count else samples[0][0]
        )

    def has_value(self) -> bool:
        """Whether the open bucket has any sample that its aggregator considers."""
        if self.aggregator is Aggregator.COUNTNAN:
            return self.summary.nan_count > 0
        return self.summary.count > 0 or (self.aggregator is Aggregator.COUNTALL and self.summary.nan_count > 0)

    def value(self, following: Sample | None = None) -> float:
        """The value of the open bucket, which must `has_value` unless it is a sum or a count. Only TWA uses the sample
        that follows the bucket."""
        summary = self.summary
        match self.aggregator:
            case Aggregator.MIN:
                value = summary.minimum
            case Aggregator.MAX:
                value = summary.maximum
            case Aggregator.RANGE:
                value = summary.maximum - summary.minimum
            case Aggregator.SUM:
                value = summary.total
            case Aggregator.AVG if math.isfinite(summary.total):
                value = summary.total / summary.count
            case Aggregator.AVG:
                value = summary.scaled_total / summary.count / SCALE
            case Aggregator.FIRST:
                value = summary.first
            case Aggregator.LAST:
                value = summary.last
            case Aggregator.COUNT:
                value = summary.count
            case Aggregator.COUNTNAN:
                value = summary.nan_count
            case Aggregator.COUNTALL:
                value = summary.count + summary.nan_count
            case Aggregator.TWA:
                value = self._weighted_average(following)
            case _:
                value = self._spread()
        return canonical(float(value))

    def _spread(self) -> float:
        count = self.summary.count
        value: float = variance(count, self.summary.total, self.summary.squares)
        if self.aggregator in OF_SAMPLE:
            value = value * count / (count - 1) if count > 1 else 0.0
        if self.aggregator in DEVIATIONS:
            return math.sqrt(value) if value >= 0 else math.nan
        return value

    def _weighted_average(self, following: Sample | None) -> float:
        summary = self.summary
        last = summary.last_ms, summary.last
        area = summary.area
        until_ms = summary.last_ms
        if following is not None and following[0] > summary.last_ms and not math.isnan(following[1]):
            until_ms = self.end_of(self.open_ms)
            area += trapezoid(last, (until_ms, interpolated(last, following, until_ms)))
        return area / (until_ms - summary.area_from_ms) if until_ms > summary.area_from_ms else summary.last
