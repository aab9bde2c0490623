"""The reads of one series.

TS.INFO and the option LATEST also read the other ends of its rules. Their handlers do that where one shard has all
keys. Otherwise the call goes to a coordinator, which runs the command's `follow` and locks only the keys that
it reads.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from functools import partial
from typing import Any

from redraft.commands.command import Handler, Reply
from redraft.commands.context import Context
from redraft.commands.errors import wrong_arity
from redraft.commands.links import LinkedReads, Links
from redraft.commands.scopes import Footprint
from redraft.commands.unfinished import Steps, Unfinished, finished
from redraft.datatypes.timeseries import compaction, errors, linking
from redraft.datatypes.timeseries.chunks import Sample
from redraft.datatypes.timeseries.commands import arguments, replies, shard_reads
from redraft.datatypes.timeseries.commands.access import existing, series_command
from redraft.datatypes.timeseries.commands.arguments import Options
from redraft.datatypes.timeseries.commands.description import describe, info_reply
from redraft.datatypes.timeseries.commands.shard_reads import Request
from redraft.datatypes.timeseries.range_query import RangeQuery
from redraft.datatypes.timeseries.series import Header, Series

RANGE_OPTIONS = (
    "[LATEST] [FILTER_BY_TS timestamp:integer...] [FILTER_BY_VALUE min:double max:double] {labels}[COUNT count] "
    "[[ALIGN alignment] AGGREGATION aggregators duration:integer [BUCKETTIMESTAMP position] [EMPTY]]"
)


def _has_latest(argv: list[bytes]) -> bool:
    return b"latest" in map(bytes.lower, argv[2:])


def _linked_read(
    name: str, arity: int, flags: str, follow: Callable[[LinkedReads, list[bytes]], Reply],
    follows: Callable[[list[bytes]], bool] = _has_latest, traits: str = "", **declared: Any,
) -> Callable[[Handler], Handler]:  # fmt: skip
    """Declare a read that may use any key of its database if a call `follows` links."""

    def footprint(named: Footprint, argv: list[bytes], database: int) -> Footprint:
        return Footprint([*named.reads, (database, None)]) if follows(argv) else named

    return series_command(
        name, arity, flags, keys=(1, 1, 1), access="RO access", may_cross_slots=follows, footprint=footprint,
        links=Links(follow=linking.follower(follow)), traits=f"opaque_reply {traits}", **declared,
    )  # fmt: skip


def _local_heads(context: Context, keys: Iterable[bytes]) -> dict[bytes, Header | str]:
    """Like `linking.heads`, in this shard."""
    is_series = {key: context.db.type_name(key, context.now_ms) == Series.type_name for key in keys}
    return {key: existing(context, key).header if is_series[key] else errors.NO_KEY for key in is_series}


def _local_latest(context: Context, key: bytes, header: Header) -> Sample | None:
    source = None if header.source is None else _local_heads(context, [header.source])[header.source]
    return compaction.latest_sample(source, key) if isinstance(source, Header) else None


def _check_optional_word(argv: list[bytes]) -> None:
    if len(argv) > 3:
        raise wrong_arity(argv[0].decode("latin-1").lower())


# TS.GET.


def _follow_get(calls: LinkedReads, argv: list[bytes]) -> Reply:
    _check_optional_word(argv)
    key = argv[1]
    header = linking.required(linking.heads(calls, [key])[key])
    return replies.sample_reply(shard_reads.latest_samples(calls, {key: header}).get(key) or header.last())


@_linked_read(
    "TS.GET", -2, "readonly fast", _follow_get, summary="Get the last sample of a time series", syntax="key [LATEST]"
)
def get(context: Context, argv: list[bytes]) -> Reply:
    _check_optional_word(argv)
    header = existing(context, argv[1]).header
    if len(argv) == 2:
        return replies.sample_reply(header.last())
    if not _has_latest(argv):
        raise errors.failure("wrong 3rd argument")
    return replies.sample_reply(_local_latest(context, argv[1], header) or header.last())


# TS.RANGE and TS.REVRANGE.


def _query_of(argv: list[bytes]) -> RangeQuery:
    return arguments.range_query(argv[2], argv[3], Options(argv, 4), is_reversed=argv[0].lower() == b"ts.revrange")


def _follow_range(calls: LinkedReads, argv: list[bytes]) -> Reply:
    key = argv[1]
    header = linking.required(linking.heads(calls, [key])[key])
    query = _query_of(argv)
    latest = shard_reads.latest_samples(calls, {key: header})
    answer = shard_reads.ask(calls, Request(key=key, needs_heads=True, query=query, latest=latest))

    def steps(protocol: int) -> Steps:
        result = (yield from answer.results())[key]
        if not protocol:
            shard_reads.require_room(calls, [result])
        return (yield from replies.range_reply(result, protocol))

    return calls.finish(steps)


_range_command = partial(
    _linked_read, arity=-4, flags="readonly", follow=_follow_range, traits="walks_values",
    syntax="key from:integer to:integer " + RANGE_OPTIONS.format(labels=""),
    complexity="O(log(N)+M) where N is the number of samples, and M the number of those in the range.",
)  # fmt: skip


@_range_command("TS.RANGE", summary="Get or aggregate the samples in a range of timestamps")
@_range_command("TS.REVRANGE", summary="Get or aggregate the samples in a range of timestamps, newest first")
def read_range(context: Context, argv: list[bytes]) -> Reply:
    series = existing(context, argv[1])
    query = _query_of(argv)
    latest = _local_latest(context, argv[1], series.header) if _has_latest(argv) else None
    may_continue = bool(context.continues_in)
    results = shard_reads.start_ranges(
        context, [series], query, [latest], may_continue=may_continue, is_structured=not may_continue
    )

    def steps(protocol: int) -> Steps:
        return (yield from replies.range_reply((yield from results)[0], protocol))

    return Unfinished(steps(context.continues_in)) if context.continues_in else finished(steps(0))


# TS.INFO.


def _lists_chunks(argv: list[bytes]) -> bool:
    _check_optional_word(argv)
    return b"debug" in map(bytes.lower, argv[2:])


def _follow_info(calls: LinkedReads, argv: list[bytes]) -> Reply:
    key = argv[1]
    request = Request(key=key, needs_heads=True, needs_description=True, lists_chunks=_lists_chunks(argv))
    answer = shard_reads.ask(calls, request)
    assert answer.description is not None
    header = answer.heads[key]
    links = linking.confirmed(key, header, linking.heads(calls, linking.linked_keys(header)))
    return info_reply(key, header, links, answer.description)


@_linked_read(
    "TS.INFO", -2, "readonly fast", _follow_info, lambda _: True, syntax="key [DEBUG]",
    summary="Get the size, settings, labels and rules of a time series",
    complexity="O(M) where M is the number of rules. With DEBUG, O(N) where N is the number of chunks.",
)  # fmt: skip
def info(context: Context, argv: list[bytes]) -> Reply:
    key = argv[1]
    lists_chunks = _lists_chunks(argv)
    series = existing(context, key)
    links = linking.confirmed(key, series.header, _local_heads(context, linking.linked_keys(series.header)))
    return info_reply(key, series.header, links, describe(series, lists_chunks=lists_chunks))
