"""Updates a source's rules after a write, and works out what that changes in their destinations.

Nothing here touches a destination. The changes are calls for `linking`, each of which names one.
"""

from __future__ import annotations

from msgspec.structs import replace

from redraft.datatypes.timeseries import linking
from redraft.datatypes.timeseries.chunks import MAX_MS, RAW, Sample
from redraft.datatypes.timeseries.rules import NO_TIME, Aggregator, Rule
from redraft.datatypes.timeseries.series import Header, Series

Changes = list[list[bytes]]

MAX_DEFERRED_BYTES = 64 * RAW.size

_ZERO_IF_EMPTY = (Aggregator.SUM, Aggregator.COUNT, Aggregator.COUNTNAN)


def stays_in_open_buckets(header: Header, time_ms: int) -> bool:
    """Whether a sample that follows all others opens no bucket."""
    for rule in header.rules:  # noqa: SIM110 - a generator would cost more than the test
        if rule.open_ms == NO_TIME or time_ms >= rule.end_of(rule.open_ms):
            return False
    return True


def is_in_open_buckets(header: Header, time_ms: int) -> bool:
    """Whether every rule's open bucket has both a timestamp and the last sample. A sample with that timestamp then
    changes no destination. It opens no bucket, so the answer for other timestamps stays the same."""
    last = header.last()
    if last is None:
        return False
    for rule in header.rules:  # noqa: SIM110 - a generator would cost more than the test
        if not rule.open_ms == rule.start_of(time_ms) == rule.start_of(last[0]):
            return False
    return True


def defer(header: Header, raw: bytes) -> None:
    """Account for an appended sample that `stays_in_open_buckets`. Summarizing many at once costs much less."""
    header.deferred += raw
    if len(header.deferred) >= MAX_DEFERRED_BYTES:
        header.update_rules()


def changes_destinations(header: Header, time_ms: int) -> bool:
    """Whether a sample with a timestamp may close a bucket, or change a closed one."""
    last = header.last()
    if last is not None and time_ms <= last[0]:
        return any(time_ms < rule.start_of(last[0]) for rule in header.rules)
    return any(NO_TIME < rule.open_ms < rule.start_of(time_ms) for rule in header.rules)


def on_appended(header: Header, sample: Sample, *, is_first: bool) -> Changes:
    """Account for a sample that follows all others, or `is_first` of its series."""
    header.update_rules()
    changes = []
    rules = []
    for old in header.rules:
        rule = old
        is_complete = old.before_last is not None
        if (start_ms := old.start_of(sample[0])) > old.open_ms:
            if old.has_value():
                changes.append(linking.put_call(linking.CLOSE, old, header.key, old.value(sample)))
            summary = old.summary
            rule = old.opened(start_ms, None if summary.last_ms == NO_TIME else (summary.last_ms, summary.last))
            is_complete = is_first or old.open_ms != NO_TIME
        rules.append(rule.with_last(sample) if is_complete else rule.extended([sample[0]], [sample[1]]))
    header.rules = tuple(rules)
    return changes


def on_upserted(series: Series, time_ms: int) -> Changes:
    """Account for a sample that was inserted before the last one, or has replaced one."""
    header = series.header
    header.update_rules()
    last = header.last()
    assert last is not None
    changes = []
    rules = []
    for rule in header.rules:
        open_ms = rule.start_of(last[0])
        if time_ms < open_ms:
            rules.append(_after_earlier_change(rule))
            bucket = _recomputed(series, rule, time_ms)
            changes += [_update(series, bucket)] if bucket.has_value() else []
        elif time_ms == last[0] and rule.before_last and rule.open_ms == open_ms >= header.retained_from_ms():
            rules.append(replace(rule, summary=rule.before_last).with_last(last))
        else:
            rules.append(_reopened(series, rule, last))
    header.rules = tuple(rules)
    return changes


def on_deleted(series: Series, from_ms: int, to_ms: int) -> Changes:
    """Account for the deletion of a range. If that has emptied the open bucket, an earlier one is opened again.
    A destination loses only that bucket and those of the range: it may have others that the source no longer has."""
    header = series.header
    header.update_rules()
    last = header.last()
    changes = []
    rules = []
    for rule in header.rules:
        first_ms = rule.start_of(from_ms)
        final_ms = rule.start_of(to_ms)
        changes.append(linking.erase_call(rule, header.key, first_ms, final_ms))
        if last is None:
            rules.append(rule.opened(NO_TIME, None))
            continue
        open_ms = rule.start_of(last[0])
        rules.append(_reopened(series, rule, last) if to_ms >= open_ms else _after_earlier_change(rule))
        if open_ms < min(first_ms, rule.open_ms):
            changes.append(linking.erase_call(rule, header.key, open_ms, open_ms))
        buckets = [_recomputed(series, rule, start) for start in sorted({first_ms, final_ms}) if start < open_ms]
        changes += [_update(series, bucket) for bucket in buckets if bucket.has_value()]
    header.rules = tuple(rules)
    return changes


def _after_earlier_change(rule: Rule) -> Rule:
    """A rule after a change before its open bucket. TWA depends on the sample that precedes a bucket."""
    return replace(rule, before_last=None) if rule.aggregator is Aggregator.TWA else rule


def _reopened(series: Series, rule: Rule, last: Sample) -> Rule:
    """A rule whose open bucket is computed again, and is that of the series's last sample."""
    return _recomputed(series, rule, last[0], last[0] - 1).with_last(last)


def _recomputed(series: Series, rule: Rule, time_ms: int, to_ms: int = MAX_MS) -> Rule:
    """A rule whose open bucket is that of a timestamp, with its samples up to `to_ms` that the series retains."""
    start_ms = rule.start_of(time_ms)
    bucket = rule.opened(start_ms, series.number_before(start_ms) if rule.aggregator is Aggregator.TWA else None)
    for times, values in series.samples(
        max(start_ms, series.header.retained_from_ms()), min(to_ms, rule.end_of(time_ms) - 1)
    ):
        bucket = bucket.extended(times, values)
    return bucket


def _update(series: Series, bucket: Rule) -> list[bytes]:
    is_weighted = bucket.aggregator is Aggregator.TWA
    following = series.number_after(bucket.end_of(bucket.open_ms) - 1) if is_weighted else None
    return linking.put_call(linking.UPDATE, bucket, series.header.key, bucket.value(following))


def latest_sample(source: Header, destination: bytes) -> Sample | None:
    """What the open bucket of a source's rule would add to its destination now."""
    rule = source.rule_for(destination)
    if rule is None or rule.open_ms == NO_TIME:
        return None
    rule = source.current(rule)
    return (rule.open_ms, rule.value()) if rule.has_value() or rule.aggregator in _ZERO_IF_EMPTY else None
