"""Parses the arguments of the TS commands.

As in Redis, an option is found wherever its name first occurs after the fixed arguments, and unknown words are ignored.
A `Grammar` would refuse calls that Redis accepts, and that a live import therefore has to apply.
"""

from __future__ import annotations

import math
import re
from typing import NamedTuple

from redraft.commands import parse
from redraft.commands.errors import wrong_arity
from redraft.common.integers import parse_int64
from redraft.datatypes.timeseries.chunks import MAX_MS
from redraft.datatypes.timeseries.errors import PREFIX, failure
from redraft.datatypes.timeseries.labels import Matcher, parse_filter
from redraft.datatypes.timeseries.range_query import Buckets, RangeQuery
from redraft.datatypes.timeseries.rules import BY_WORD, Aggregator
from redraft.datatypes.timeseries.series import MAX_CHUNK_BYTES, MIN_CHUNK_BYTES, Header, Labels, Policy
from redraft.errors import CommandError

MAX_AGGREGATORS = 16
MAX_TIMESTAMPS = 128
MAX_SELECTED_LABELS = 50

_NUMBER = re.compile(rb"-?(?:0|[1-9][0-9]*)(?:\.[0-9]+)?(?:[eE][-+]?[0-9]+)?").fullmatch
_NAN = (b"nan", b"-nan", b"+nan")
_POLICIES = {policy.name.lower().encode(): policy for policy in Policy}
_END_SELECTED_LABELS = frozenset(
    b"withlabels aggregation limit groupby reduce filter filter_by_value filter_by_ts count".split()
)
_NOT_REDUCERS = (Aggregator.FIRST, Aggregator.LAST, Aggregator.TWA)


class Options:
    """The arguments of a call from some position on."""

    def __init__(self, argv: list[bytes], start: int) -> None:
        self._name = argv[0]
        self.words = argv[start:]
        self.lower = [word.lower() for word in self.words]

    def __contains__(self, name: bytes) -> bool:
        return name in self.lower

    def position(self, name: bytes) -> int:
        """The position of an option that is present."""
        return self.lower.index(name)

    def after(self, name: bytes) -> list[bytes]:
        """All words after an option that is present."""
        return self.words[self.position(name) + 1 :]

    def word(self, name: bytes, error: CommandError, offset: int = 0) -> bytes:
        """An argument of an option that is present. Raises `error` if it is missing."""
        at = self.position(name) + 1 + offset
        if at >= len(self.words):
            raise error
        return self.words[at]

    def integer(self, name: bytes, text: str, offset: int = 0) -> int:
        """Like `word`, for an integer."""
        return parse.integer(self.word(name, failure(text), offset), PREFIX + text)

    def wrong_arity(self) -> CommandError:
        return wrong_arity(self._name.decode("latin-1").lower())


# Writes.


def sample_value(word: bytes) -> float:
    """Parse a finite JSON number, or NaN. Raises CommandError."""
    if _NUMBER(word) and math.isfinite(value := float(word)):
        return value
    if word.lower() in _NAN:
        return math.nan
    raise failure("invalid value")


def sample_time(word: bytes, now_ms: int) -> int:
    """Parse a timestamp, or `*` for the current time. Raises CommandError."""
    time_ms = now_ms if word == b"*" else parse_int64(word)
    if time_ms is None:
        raise failure("invalid timestamp")
    if time_ms < 0:
        raise failure("invalid timestamp, must be a nonnegative integer")
    return time_ms


def policy(options: Options, name: bytes) -> Policy:
    """Parse the argument of an option that is present. Raises CommandError."""
    found = _POLICIES.get(options.word(name, failure("Couldn't parse DUPLICATE_POLICY")).lower())
    if found is None:
        raise failure("Unknown DUPLICATE_POLICY")
    return found


def settings(options: Options, header: Header) -> Header:
    """Assign the settings that are given, and return the header. Raises CommandError, possibly after a change."""
    if b"labels" in options:
        header.labels = _labels(options.after(b"labels"))
    if b"retention" in options:
        header.retention_ms = options.integer(b"retention", "Couldn't parse RETENTION")
        if header.retention_ms < 0:
            raise CommandError("TSDB: Couldn't parse RETENTION")
    if b"chunk_size" in options:
        header.chunk_bytes = options.integer(b"chunk_size", "Couldn't parse CHUNK_SIZE")
        if header.chunk_bytes % 8 or not MIN_CHUNK_BYTES <= header.chunk_bytes <= MAX_CHUNK_BYTES:
            raise failure(
                f"CHUNK_SIZE value must be a multiple of 8 in the range [{MIN_CHUNK_BYTES} .. {MAX_CHUNK_BYTES}]"
            )
    if b"encoding" in options:
        encoding = options.word(b"encoding", options.wrong_arity()).lower()
        if encoding not in (b"compressed", b"uncompressed"):
            raise failure("unknown ENCODING parameter")
        header.is_compressed = encoding == b"compressed"
    elif b"uncompressed" in options and b"compressed" not in options:
        header.is_compressed = False
    if b"duplicate_policy" in options:
        header.policy = policy(options, b"duplicate_policy")
    if b"ignore" in options:
        invalid = "Couldn't parse IGNORE"
        header.ignored_ms = options.integer(b"ignore", invalid)
        header.ignored_difference = parse.floating(options.word(b"ignore", failure(invalid), 1), PREFIX + invalid)
        if header.ignored_ms < 0 or header.ignored_difference < 0:
            raise failure("IGNORE arguments cannot be negative")
    return header


def _labels(words: list[bytes]) -> Labels:
    labels = tuple(zip(words[::2], words[1::2], strict=False))
    if not all(name and value and not re.search(rb"[(),]", value) for name, value in labels):
        raise failure("Couldn't parse LABELS")
    return labels


def aggregation(options: Options) -> tuple[tuple[Aggregator, ...], int]:
    """Parse the aggregators and the duration of AGGREGATION, which is present. Raises CommandError."""
    duration_ms = options.integer(b"aggregation", "Couldn't parse AGGREGATION", 1)
    aggregators: list[Aggregator] = []
    for word in options.after(b"aggregation")[0].lower().split(b",", MAX_AGGREGATORS):
        if not word:
            raise failure("Empty aggregation type in list")
        if len(aggregators) == MAX_AGGREGATORS:
            raise failure("Too many aggregation types")
        if word not in BY_WORD:
            raise failure("Unknown aggregation type")
        aggregators.append(BY_WORD[word])
    if duration_ms <= 0:
        raise failure("bucketDuration must be greater than zero")
    return tuple(aggregators), duration_ms


# Ranges.


def time_range(start: bytes, end: bytes) -> tuple[int, int]:
    """Parse the ends of a range. Raises CommandError."""
    from_ms = 0 if start == b"-" else parse.integer_in(start, 0, MAX_MS, PREFIX + "wrong fromTimestamp")
    return from_ms, MAX_MS if end == b"+" else parse.integer_in(end, 0, MAX_MS, PREFIX + "wrong toTimestamp")


def range_query(start: bytes, end: bytes, options: Options, *, is_reversed: bool) -> RangeQuery:
    """Parse what all range commands share. Raises CommandError."""
    from_ms, to_ms = time_range(start, end)
    count = None
    if b"count" in options and (at := _count_position(options)) is not None:
        if at + 1 == len(options.words):
            raise failure("COUNT argument is missing")
        count = parse.integer(options.words[at + 1], PREFIX + "Couldn't parse COUNT")
        if count < 1:
            raise failure("Invalid COUNT value")
    buckets = _buckets(options, start, end) if b"aggregation" in options else None
    if buckets is None and b"align" in options:
        _alignment(options, b"0", b"0")
        raise failure("ALIGN parameter can only be used with AGGREGATION")
    value_range = _value_range(options) if b"filter_by_value" in options else None
    timestamps = _timestamps(options) if b"filter_by_ts" in options else None
    return RangeQuery(from_ms, to_ms, is_reversed, count, timestamps, value_range, buckets)


def _count_position(options: Options) -> int | None:
    """The position of the option COUNT. That word may also name an aggregator or a reducer."""
    for at, (before, word) in enumerate(zip([b"", *options.lower], options.lower, strict=False)):
        if word == b"count" and before not in (b"aggregation", b"reduce"):
            return at
    return None


def _buckets(options: Options, start: bytes, end: bytes) -> Buckets:
    aggregators, duration_ms = aggregation(options)
    at = options.position(b"aggregation")
    if b"empty" in options and options.position(b"empty") - at not in (3, 5):
        raise failure("EMPTY flag should be the 3rd or 5th flag after AGGREGATION flag")
    shift_ms = 0
    if b"buckettimestamp" in options:
        if options.position(b"buckettimestamp") - at not in (3, 4):
            raise failure("BUCKETTIMESTAMP flag should be the 3rd or 4th flag after AGGREGATION flag")
        word = options.word(b"buckettimestamp", options.wrong_arity()).lower()
        halves = {b"-": 0, b"start": 0, b"~": 1, b"mid": 1, b"+": 2, b"end": 2}.get(word)
        if halves is None:
            raise failure("unknown BUCKETTIMESTAMP parameter")
        shift_ms = duration_ms * halves // 2
    align_ms = _alignment(options, start, end) if b"align" in options else 0
    return Buckets(aggregators, duration_ms, align_ms, b"empty" in options, shift_ms)


def _alignment(options: Options, start: bytes, end: bytes) -> int:
    word = options.word(b"align", options.wrong_arity()).lower()
    if word in (b"start", b"-"):
        return parse.integer(start, PREFIX + "start alignment can only be used with explicit start timestamp")
    if word in (b"end", b"+"):
        return parse.integer(end, PREFIX + "end alignment can only be used with explicit end timestamp")
    return parse.integer_in(word, 0, MAX_MS, PREFIX + "unknown ALIGN parameter")


def _value_range(options: Options) -> tuple[float, float]:
    words = options.after(b"filter_by_value")
    if len(words) < 2:
        raise failure("FILTER_BY_VALUE one or more arguments are missing")
    return parse.floating(words[0], PREFIX + "Couldn't parse MIN"), parse.floating(
        words[1], PREFIX + "Couldn't parse MAX"
    )


def _timestamps(options: Options) -> tuple[int, ...]:
    found = set()
    for time_ms in map(parse_int64, options.after(b"filter_by_ts")[:MAX_TIMESTAMPS]):
        if time_ms is None or time_ms < 0:
            break
        found.add(time_ms)
    if not found:
        raise failure("FILTER_BY_TS one or more arguments are missing")
    return tuple(sorted(found))


# Label queries.


class LabelQuery(NamedTuple):
    """Which series a command asks for, and which of their labels."""

    matchers: list[Matcher]
    with_labels: bool
    selected_labels: list[bytes]
    is_latest: bool
    group_by: tuple[bytes, Aggregator] | None = None
    """The label and the reducer."""


def _reported_labels(options: Options) -> tuple[bool, list[bytes]]:
    selected: list[bytes] = []
    if b"selected_labels" in options:
        for word in options.after(b"selected_labels"):
            if word.lower() in _END_SELECTED_LABELS:
                break
            if len(selected) == MAX_SELECTED_LABELS:
                raise failure("reached max size for SELECT_LABELS")
            selected.append(word)
        if b"withlabels" in options:
            raise failure("cannot accept WITHLABELS and SELECT_LABELS together")
        if not selected:
            raise failure("SELECT_LABELS should have at least 1 parameter")
    return b"withlabels" in options, selected


def last_samples_query(options: Options) -> LabelQuery:
    """Parse TS.MGET. Raises CommandError."""
    if b"filter" not in options:
        raise options.wrong_arity()
    reported = _reported_labels(options)
    return LabelQuery(parse_filter(options.after(b"filter")), *reported, b"latest" in options)


def ranges_query(options: Options, query: RangeQuery) -> LabelQuery:
    """Parse what TS.MRANGE has beyond TS.RANGE. Raises CommandError."""
    if b"filter" not in options:
        raise failure("missing FILTER argument")
    reported = _reported_labels(options)
    start = options.position(b"filter") + 1
    end = options.position(b"groupby") if b"groupby" in options else len(options.words)
    if end < start:
        raise failure("GROUPBY should always come after filter")
    if end == start:
        raise failure("missing labels for filter argument")
    matchers = parse_filter(options.words[start:end])
    group_by = _grouping(options, query) if b"groupby" in options else None
    return LabelQuery(matchers, *reported, b"latest" in options, group_by)


def _grouping(options: Options, query: RangeQuery) -> tuple[bytes, Aggregator]:
    words = options.after(b"groupby")
    if len(words) != 3 or words[1].lower() != b"reduce":
        raise options.wrong_arity()
    reducer = BY_WORD.get(words[2].lower())
    if reducer is None or reducer in _NOT_REDUCERS:
        raise failure("Invalid reducer type")
    if query.buckets is not None and len(query.buckets.aggregators) > 1:
        raise failure("GROUPBY is not allowed when multiple aggregators are specified")
    return words[0], reducer
