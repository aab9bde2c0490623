"""A compaction rule in RDB files. The state of its open bucket has another layout for each aggregator."""

from __future__ import annotations

import math

from msgspec.structs import replace

from redraft.datatypes.timeseries.chunks import MAX_MS, canonical
from redraft.datatypes.timeseries.rules import EXTREMES, NO_TIME, SCALE, SPREADS, Aggregator, Rule, Summary
from redraft.rdb import module_items as items
from redraft.rdb.errors import PayloadError
from redraft.rdb.module_items import ItemReader

UNFLAGGED_VERSION = 7
"""From this version on, only `first` has a flag for whether its value is unset."""
HAS_VALUE_VERSION = 9
_MAX_COUNT = 1 << 53
_INVALID = "a compaction rule is invalid"


def rule_items(rule: Rule) -> bytes:
    """Encode a rule."""
    fields = [rule.duration_ms, rule.align_ms, rule.aggregator, rule.open_ms, rule.has_value(), *_state_of(rule)]
    return items.string(rule.destination) + b"".join(
        [items.double(field) if isinstance(field, float) else items.signed(field) for field in fields]
    )


def _state_of(rule: Rule) -> list[float | int]:
    summary = rule.summary
    aggregator = rule.aggregator
    if aggregator in EXTREMES:
        return [summary.maximum, summary.minimum]
    if aggregator in SPREADS:
        return [summary.total, summary.squares, summary.count]
    if aggregator is Aggregator.AVG:  # after an overflow, the state is the mean itself
        has_overflowed = not math.isfinite(summary.total)
        return [rule.value() if has_overflowed else summary.total, float(summary.count), has_overflowed]
    if aggregator is Aggregator.FIRST:
        return [summary.first, not summary.count]
    if aggregator is Aggregator.LAST:
        return [summary.last]
    if aggregator is not Aggregator.TWA:
        return [rule.value()]
    if summary.last_ms == NO_TIME:
        return [
            0.0,
            0,
            0.0,
            max(0, rule.open_ms),
            0 if rule.open_ms == NO_TIME else rule.end_of(rule.open_ms),
            0,
            0,
            1,
            0,
            0,
        ]
    is_first_bucket = summary.count > 0 and summary.area_from_ms != rule.open_ms
    return [
        summary.area, summary.last_ms, summary.last, rule.open_ms, rule.end_of(rule.open_ms), summary.area_from_ms,
        summary.last_ms if summary.count else 0, is_first_bucket, summary.count, 0,
    ]  # fmt: skip


def read_rule(source: ItemReader, version: int) -> Rule:
    """Decode a rule. Raises PayloadError."""
    destination = source.string()
    duration_ms, align_ms, number, open_ms = (source.signed() for _ in range(4))
    if duration_ms <= 0 or align_ms < 0 or open_ms < NO_TIME or not min(Aggregator) <= number <= max(Aggregator):
        raise PayloadError(_INVALID)
    has_value = bool(source.unsigned()) if version >= HAS_VALUE_VERSION else True
    rule = Rule(destination, Aggregator(number), duration_ms, align_ms, open_ms)
    summary = _read_state(source, rule.aggregator, version)
    if open_ms == NO_TIME:
        return rule
    if not has_value:
        summary = Summary(last=summary.last, last_ms=summary.last_ms)
    return replace(rule, summary=summary)


def _read_state(source: ItemReader, aggregator: Aggregator, version: int) -> Summary:
    """The summary of a bucket that has a value. Where the state has no count, it is 1."""

    def number() -> float:
        return canonical(source.double())

    if aggregator in EXTREMES:
        return Summary(count=1, maximum=number(), minimum=number())
    if aggregator in SPREADS:
        return Summary(total=number(), squares=number(), count=_count(source.unsigned()))
    if aggregator is Aggregator.AVG:
        value, count = number(), _count(number())
        if source.unsigned():
            return Summary(count=count, total=math.inf if count else 0.0, scaled_total=canonical(value * SCALE * count))
        return Summary(count=count, total=value, scaled_total=canonical(value * SCALE))
    if aggregator is Aggregator.TWA:
        return _read_weighted(source)
    value = number()
    if aggregator is Aggregator.FIRST or version < UNFLAGGED_VERSION:
        source.unsigned()
    if aggregator in (Aggregator.COUNT, Aggregator.COUNTALL):
        return Summary(count=_count(value))
    if aggregator is Aggregator.COUNTNAN:
        return Summary(nan_count=_count(value))
    return Summary(count=1, total=value, first=value, last=value)


def _read_weighted(source: ItemReader) -> Summary:
    area, last_ms, last = source.double(), source.unsigned(), source.double()
    _, _, area_from_ms, _, is_first_bucket, count, _ = (source.unsigned() for _ in range(7))
    if max(last_ms, area_from_ms) > MAX_MS:
        raise PayloadError(_INVALID)
    if is_first_bucket and not count:
        return Summary()
    return Summary(
        count=_count(count), last=canonical(last), last_ms=last_ms, area=canonical(area), area_from_ms=area_from_ms
    )


def _count(number: float) -> int:
    if not 0 <= number <= _MAX_COUNT:
        raise PayloadError(_INVALID)
    return int(number)
