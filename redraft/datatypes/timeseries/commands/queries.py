"""The reads that select series by their labels. They run at a coordinator, even with one shard (`shard_reads`)."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial

from msgspec.structs import replace

from redraft.commands.command import Reply
from redraft.commands.errors import printable
from redraft.commands.links import LinkedReads, Links
from redraft.commands.unfinished import Steps
from redraft.datatypes.timeseries import linking
from redraft.datatypes.timeseries.commands import arguments, replies, shard_reads
from redraft.datatypes.timeseries.commands.access import series_command
from redraft.datatypes.timeseries.commands.arguments import LabelQuery, Options
from redraft.datatypes.timeseries.commands.reads import RANGE_OPTIONS
from redraft.datatypes.timeseries.commands.replies import Entry
from redraft.datatypes.timeseries.commands.shard_reads import Answer, Request
from redraft.datatypes.timeseries.labels import parse_filter
from redraft.datatypes.timeseries.range_query import RangeQuery
from redraft.datatypes.timeseries.rules import Aggregator
from redraft.datatypes.timeseries.series import Labels
from redraft.errors import CommandError
from redraft.resp.reply import ByProtocol, Map, PairMap, SetReply

NOT_PERMITTED = (
    "NOPERM TSDB: current user doesn't have read permission to one or more keys that match the specified filter"
)
_REPORTED = "[WITHLABELS|SELECTED_LABELS label...] "
_FILTER = "FILTER expression..."
_BY_POSITION = frozenset({Aggregator.FIRST, Aggregator.LAST})

Follow = Callable[[LinkedReads, list[bytes]], Reply]


def _outside_coordinator(_context: object, argv: list[bytes]) -> Reply:
    raise CommandError(f"ERR {printable(argv[0], 32).upper()} cannot be used here")


def _query_command(name: str, arity: int, *, summary: str, syntax: str, complexity: str) -> Callable[[Follow], Follow]:
    """Declare the decorated function as the `follow` of a coordinated read."""

    def declare(follow: Follow) -> Follow:
        series_command(
            name, arity, "readonly", summary=summary, syntax=syntax, complexity=complexity,
            traits="coordinated in_one_shard", links=Links(follow=linking.follower(follow)),
        )(_outside_coordinator)  # fmt: skip
        return follow

    return declare


def _readable(calls: LinkedReads, request: Request) -> Answer:
    """Ask the shards. Raises CommandError unless the user may read every series that matches."""
    answer = shard_reads.ask(calls, request)
    if not all(map(calls.may_read, answer.keys)):
        raise CommandError(NOT_PERMITTED)
    return answer


def _labels_reply(labels: Labels, query: LabelQuery) -> PairMap:
    """The labels that a query reports. As in Redis, SELECTED_LABELS ignores the case of names."""
    if not query.selected_labels:
        return PairMap(labels if query.with_labels else ())
    by_name = {label[0].lower(): label for label in reversed(labels)}
    return PairMap([by_name.get(name.lower(), (name, None)) for name in query.selected_labels])


@_query_command(
    "TS.QUERYINDEX", -2, summary="List the time series whose labels match a filter", syntax="expression...",
    complexity="O(N*log(N)) where N is the number of series that match the most selective expression.",
)  # fmt: skip
def query_index(calls: LinkedReads, argv: list[bytes]) -> Reply:
    return SetReply(filter(calls.may_read, shard_reads.ask(calls, Request(parse_filter(argv[1:]))).keys))


@_query_command(
    "TS.MGET", -3, summary="Get the last sample of each time series that matches a filter",
    syntax=f"[LATEST] {_REPORTED}{_FILTER}", complexity="That of TS.QUERYINDEX.",
)  # fmt: skip
def get_many(calls: LinkedReads, argv: list[bytes]) -> Reply:
    query = arguments.last_samples_query(Options(argv, 1))
    answer = _readable(calls, Request(query.matchers, needs_heads=True))
    latest = shard_reads.latest_samples(calls, answer.heads) if query.is_latest else {}
    heads = answer.heads
    entries = (
        (key, _labels_reply(heads[key].labels, query), latest.get(key) or heads[key].last()) for key in answer.keys
    )
    return calls.finish(partial(replies.last_samples_reply, len(answer.keys), entries))


_ranges_command = partial(
    _query_command, arity=-4, complexity="That of TS.QUERYINDEX, and that of TS.RANGE for each series.",
    syntax=f"from:integer to:integer {RANGE_OPTIONS.format(labels=_REPORTED)} {_FILTER} "
    "[grouping=(GROUPBY label REDUCE reducer)]",
)  # fmt: skip


@_ranges_command("TS.MRANGE", summary="Query a range of each time series that matches a filter")
@_ranges_command("TS.MREVRANGE", summary="Query a range of each time series that matches a filter, newest first")
def read_ranges(calls: LinkedReads, argv: list[bytes]) -> Reply:
    options = Options(argv, 3)
    query = arguments.range_query(argv[1], argv[2], options, is_reversed=argv[0].lower() == b"ts.mrevrange")
    selection = arguments.ranges_query(options, query)
    request = Request(selection.matchers, needs_heads=True)
    latest = shard_reads.latest_samples(calls, _readable(calls, request).heads) if selection.is_latest else {}
    answer = _readable(calls, replace(request, query=_series_query(query, selection), latest=latest))

    def steps(protocol: int) -> Steps:
        entries_of = _series_entries if selection.group_by is None else _group_entries
        entries = yield from entries_of(answer, query, selection)
        if not protocol:
            shard_reads.require_room(calls, [result for *_, result in entries])
        return (yield from replies.ranges_reply(entries, protocol))

    return calls.finish(steps)


def _series_query(query: RangeQuery, selection: LabelQuery) -> RangeQuery:
    """The query for each series. As in Redis, `first` and `last` follow the timestamps if the series are grouped."""
    aggregators = () if query.buckets is None else query.buckets.aggregators
    if selection.group_by is not None and query.is_reversed and not _BY_POSITION.isdisjoint(aggregators):
        return replace(query, is_reversed=False, count=None)
    return query


def _series_entries(answer: Answer, query: RangeQuery, selection: LabelQuery) -> Steps:
    results = yield from answer.results()
    aggregators = [] if query.buckets is None else [aggregator.word for aggregator in query.buckets.aggregators]
    details = [Map([(b"aggregators", aggregators)])]
    entries: list[Entry] = []
    for key in answer.keys:
        entries.append((key, _labels_reply(answer.heads[key].labels, selection), details, results[key]))
        yield
    return entries


def _group_entries(answer: Answer, query: RangeQuery, selection: LabelQuery) -> Steps:
    from redraft.datatypes.timeseries import ranges

    assert selection.group_by is not None
    label, reducer = selection.group_by
    results = yield from answer.results()
    if _series_query(query, selection).is_reversed != query.is_reversed:
        results = {key: ranges.reversed_result(result) for key, result in results.items()}
    groups: dict[bytes, list[bytes]] = {}
    for key in answer.keys:
        if (value := next((value for name, value in answer.heads[key].labels if name == label), None)) is not None:
            groups.setdefault(value, []).append(key)
        yield
    entries: list[Entry] = []
    for value, keys in sorted(groups.items()):
        labels = (label, value), (b"__reducer__", reducer.word), (b"__source__", b",".join(keys))
        reported = ByProtocol(
            _labels_reply(labels, selection),
            _labels_reply(labels if selection.selected_labels else labels[:1], selection),
        )
        details = [Map([(b"reducers", [reducer.word])]), Map([(b"sources", keys)])]
        result = yield from ranges.merged([results[key] for key in keys], reducer, query)
        entries.append((b"%b=%b" % (label, value), reported, details, result))
        yield
    return entries
