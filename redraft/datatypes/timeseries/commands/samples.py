"""The commands that write samples.

Each is a function of a `SampleWrite`, which the command's handler and its step (`steps`) both call. Only a step may
change compactions.
"""

from __future__ import annotations

import math
from collections.abc import Callable
from functools import partial

from redraft.commands import parse
from redraft.commands.command import Reply
from redraft.commands.context import Context
from redraft.commands.effect_buffer import MODULES, TRANSLATION
from redraft.commands.effect_rules import Effect
from redraft.commands.errors import wrong_arity
from redraft.commands.growth import LINKS
from redraft.commands.links import NEEDS_LINKS, LinkedCalls, Links, needs_links
from redraft.common.integers import parse_int64
from redraft.datatypes.timeseries import compaction, linking
from redraft.datatypes.timeseries.chunks import RAW, Sample, canonical
from redraft.datatypes.timeseries.commands import arguments
from redraft.datatypes.timeseries.commands.access import create, existing, series_command
from redraft.datatypes.timeseries.commands.arguments import Options
from redraft.datatypes.timeseries.commands.definitions import LABELS, POLICIES, SETTINGS
from redraft.datatypes.timeseries.compaction import Changes
from redraft.datatypes.timeseries.errors import PREFIX, WRONG_TYPE, failure
from redraft.datatypes.timeseries.rules import NO_TIME
from redraft.datatypes.timeseries.series import Header, Policy, Series
from redraft.errors import CommandError

NOT_A_SERIES = PREFIX + "the key is not a TSDB key"
DUPLICATE = (
    PREFIX
    + "Error at upsert, update is not supported when DUPLICATE_POLICY is set to BLOCK mode, or either current or "
    "new value is NaN and DUPLICATE_POLICY is MAX/MIN/SUM"
)
TOO_EARLY = "TSDB: timestamp must be equal to or higher than the maximum existing timestamp"
BEYOND_RETENTION = (
    PREFIX
    + "When a series has compactions, deleting samples or compaction buckets beyond the series retention period is "
    "not possible"
)

SampleWrite = Callable[[Context, list[bytes], Changes | None], Reply]
"""Takes a call with one key, and the list for the changes of that key's compactions. Without a list, it raises
`NEEDS_LINKS` if there may be any."""


def _record(context: Context, call: list[bytes], changes: Changes | None) -> None:
    """Record a call whose timestamp is explicit, in the form in which it was executed."""
    if changes is None:
        context.add_effect(*call, needs=MODULES)
    else:
        context.add_effect(*linking.step(call[1], call[0].upper(), *call[2:]), needs=MODULES | TRANSLATION)


def record_inexact(context: Context, key: bytes) -> None:
    """Record that a Redis replica needs a full copy after the write that follows."""
    context.add_effect(*linking.step(key, linking.INEXACT), needs=MODULES | TRANSLATION)


def _before_rewrite(context: Context, key: bytes, header: Header, time_ms: int) -> None:
    """Call this before any write but an append, with the latest time that it affects. If that is a rule's first write
    to the latest bucket, Redis adds the bucket's samples to the next one."""
    if context.effects is None or (last := header.last()) is None:
        return
    if any(rule.open_ms == NO_TIME and time_ms >= rule.start_of(last[0]) for rule in header.rules):
        record_inexact(context, key)


def _store(
    context: Context, key: bytes, series: Series, sample: Sample, policy: Policy | None, changes: Changes | None
) -> int | None:
    """Add a sample by the series's settings, or with another duplicate policy. Returns the last timestamp if the
    sample is ignored, and otherwise None."""
    header = series.header
    time_ms, value = sample
    last = header.last()
    is_append = last is None or time_ms > last[0]
    if last is not None:
        policy = policy or header.policy
        if policy is Policy.LAST and _is_ignored(header, last, sample):
            return last[0]
        if not is_append:
            if header.retention_ms and time_ms < last[0] - header.retention_ms:
                raise failure("Timestamp is older than retention")
            if (old := series.maybe_value(time_ms)) is not None:
                value = _resolved(policy, old, value)
    if is_append and (not header.rules or compaction.stays_in_open_buckets(header, time_ms)):
        context.db.begin_change(key, series)
        series.append(raw := RAW.pack(time_ms, value))
        if header.rules:
            compaction.defer(header, raw)
        return None
    if header.rules and changes is None and compaction.changes_destinations(header, time_ms):
        raise CommandError(NEEDS_LINKS)
    context.db.begin_change(key, series)
    if not is_append:
        _before_rewrite(context, key, header, time_ms)
    series.put(time_ms, value)
    if header.rules:
        if is_append:
            found = compaction.on_appended(header, sample, is_first=last is None)
        else:
            found = compaction.on_upserted(series, time_ms)
        if changes is not None:
            changes += found
    return None


def _is_ignored(header: Header, last: Sample, sample: Sample) -> bool:
    is_soon = 0 <= sample[0] - last[0] <= header.ignored_ms
    return is_soon and abs(sample[1] - last[1]) <= header.ignored_difference


def _resolved(policy: Policy, old: float, new: float) -> float:
    """The value that a timestamp has after a second sample. Raises CommandError."""
    if policy is Policy.FIRST:
        return new if math.isnan(old) else old
    if policy is Policy.LAST:
        return old if math.isnan(new) else new
    if policy is Policy.BLOCK or math.isnan(old) != math.isnan(new):
        raise CommandError(DUPLICATE)
    if policy is Policy.SUM:
        return canonical(old + new)
    return min(new, old) if policy is Policy.MIN else max(new, old)


def _add(context: Context, argv: list[bytes], changes: Changes | None, *, creates: bool = True) -> Reply:
    key = argv[1]
    value = arguments.sample_value(argv[3])
    time_ms = arguments.sample_time(argv[2], context.now_ms)
    series = context.get(key)
    policy = None
    if series is None and creates:
        series = create(context, key, arguments.settings(Options(argv, 4), Header()))
    elif not isinstance(series, Series):
        raise CommandError(NOT_A_SERIES)
    elif len(argv) > 4 and b"on_duplicate" in (options := Options(argv, 4)):
        policy = arguments.policy(options, b"on_duplicate")
    if (last_ms := _store(context, key, series, (time_ms, value), policy, changes)) is not None:
        return last_ms
    if context.effects is not None:
        _record(context, [argv[0], key, b"%d" % time_ms, *argv[3:]], changes)
    return time_ms


def _increment(context: Context, argv: list[bytes], changes: Changes | None, *, sign: int) -> Reply:
    key = argv[1]
    options = Options(argv, 3)
    amount = parse.floating(argv[2], PREFIX + "invalid increase/decrease value")
    series = context.get(key)
    if not (series is None or isinstance(series, Series)):
        raise CommandError(WRONG_TYPE)
    header = arguments.settings(options, Header()) if series is None else series.header
    word = options.word(b"timestamp", failure("invalid timestamp")) if b"timestamp" in options else b"*"
    time_ms = arguments.sample_time(word, context.now_ms)
    last_ms, value = header.last() or (0, 0.0)
    if time_ms < last_ms:
        raise CommandError(TOO_EARLY)
    if math.isnan(value):
        raise failure("cannot increment/decrement NaN value")
    sample = time_ms, canonical(value + sign * amount)
    if _store(context, key, series or create(context, key, header), sample, Policy.LAST, changes) is not None:
        return last_ms
    if context.effects is not None:
        _record(context, [*argv[:3], b"TIMESTAMP", b"%d" % time_ms, *argv[3:]], changes)
    return time_ms


def _delete(context: Context, argv: list[bytes], changes: Changes | None) -> Reply:
    key = argv[1]
    from_ms, to_ms = arguments.time_range(argv[2], argv[3])
    series = existing(context, key)
    header = series.header
    if any(rule.start_of(from_ms) < header.retained_from_ms() for rule in header.rules):
        raise CommandError(NEEDS_LINKS if changes is None else BEYOND_RETENTION)
    if not header.tail or from_ms > to_ms:
        return 0
    if not header.rules and next(series.samples(from_ms, to_ms), None) is None:
        return 0
    if header.rules and changes is None:
        raise CommandError(NEEDS_LINKS)
    context.db.begin_change(key, series)
    _before_rewrite(context, key, header, to_ms)
    count = series.delete(from_ms, to_ms)
    if changes is not None:
        changes += compaction.on_deleted(series, from_ms, to_ms)
    _record(context, argv, changes)
    return count


WRITES: dict[bytes, SampleWrite] = {
    b"TS.ADD": _add,
    b"TS.MADD": partial(_add, creates=False),
    b"TS.INCRBY": partial(_increment, sign=1),
    b"TS.DECRBY": partial(_increment, sign=-1),
    b"TS.DEL": _delete,
}


def _has_rules(value: object) -> bool:
    return isinstance(value, Series) and bool(value.header.rules)


def _is_in_open_buckets(series: Series, argv: list[bytes]) -> bool:
    """The `is_contained` of TS.ADD. The time for which `*` stands is not known yet."""
    time_ms = parse_int64(argv[2])
    return time_ms is not None and compaction.is_in_open_buckets(series.header, time_ms)


def _check_triples(argv: list[bytes]) -> None:
    if len(argv) % 3 != 1:
        raise wrong_arity("ts.madd")


def _add_each(calls: LinkedCalls, argv: list[bytes]) -> Reply:
    _check_triples(argv)
    return linking.write_each(calls, argv)


@linking.follower
def _delete_linked(calls: LinkedCalls, argv: list[bytes]) -> Reply:
    """Execute TS.DEL, which only the rules that still count may refuse."""
    try:
        return linking.write_samples(calls, argv)
    except CommandError as error:
        if error.text != BEYOND_RETENTION or not linking.forget_ended_rules(calls, argv[1]):
            raise
    return linking.write_samples(calls, argv)


_sample_command = partial(
    series_command, keys=(1, 1, 1), effect=Effect.BY_HANDLER, growth=LINKS, traits="light",
    links=Links(follow=linking.write_samples, keys=slice(1, 2), concerns=_has_rules),
    complexity="O(M) where M is the number of rules. A sample before the newest also costs one bucket of each.",
)  # fmt: skip


@_sample_command(
    "TS.ADD", -4, "write denyoom", summary="Add a sample to a time series", access="RW insert", events="d ts.add",
    syntax=f"key timestamp:integer value:double {SETTINGS} [ON_DUPLICATE override={POLICIES}] {LABELS}",
    links=Links(follow=linking.write_samples, keys=slice(1, 2), concerns=_has_rules, is_contained=_is_in_open_buckets),
)  # fmt: skip
def add(context: Context, argv: list[bytes]) -> Reply:
    return _add(context, argv, None)


@_sample_command(
    "TS.MADD", -4, "write denyoom", summary="Add samples to existing time series", keys=(1, -1, 3), access="RW insert",
    syntax="{key timestamp:integer value:double}...", tips=("request_policy:multi_shard",),
    complexity="That of TS.ADD for each sample.",
    links=Links(follow=_add_each, keys=slice(1, None, 3), concerns=_has_rules),
)  # fmt: skip
def add_many(context: Context, argv: list[bytes]) -> Reply:
    _check_triples(argv)
    values = context.db.get_all(argv[1::3], context.now_ms)  # an unreadable value fails the call before any change
    if len(values) > 1 and any(map(_has_rules, values)):
        raise CommandError(NEEDS_LINKS)
    replies: list[Reply] = []
    for start in range(1, len(argv), 3):
        changes = context.db.changes
        try:
            replies.append(_add(context, [argv[0], *argv[start : start + 3]], None, creates=False))
        except CommandError as error:
            if needs_links(error):
                raise
            replies.append(error.as_reply())
        if context.db.changes != changes:
            context.emit("d ts.add", argv[start])
    return replies


@_sample_command(
    "TS.INCRBY", -3, "write denyoom", summary="Add a sample whose value exceeds the last one by some amount",
    access="RW access update", syntax=f"key addend:double [TIMESTAMP timestamp:integer] {SETTINGS} {LABELS}",
    events="d ts.incrby",
)  # fmt: skip
def increment(context: Context, argv: list[bytes]) -> Reply:
    return _increment(context, argv, None, sign=1)


@_sample_command(
    "TS.DECRBY", -3, "write denyoom", summary="Add a sample whose value is below the last one by some amount",
    access="RW access update", syntax=f"key subtrahend:double [TIMESTAMP timestamp:integer] {SETTINGS} {LABELS}",
    events="d ts.decrby",
)  # fmt: skip
def decrement(context: Context, argv: list[bytes]) -> Reply:
    return _increment(context, argv, None, sign=-1)


@_sample_command(
    "TS.DEL", 4, "write", summary="Delete the samples in a range of timestamps", access="RW delete",
    syntax="key from:integer to:integer", events="d ts.del", traits="",
    complexity="O(N) where N is the number of chunks in the range, and two buckets for each rule.",
    links=Links(follow=_delete_linked, keys=slice(1, 2), concerns=_has_rules),
)  # fmt: skip
def delete(context: Context, argv: list[bytes]) -> Reply:
    return _delete(context, argv, None)
