"""How a read that needs several shards asks them, and how a shard answers.

The coordinator has locked all shards for a request with a filter, and otherwise the request's key.

A replica at the coordinator's node returns its ranges unfinished, on snapshots, so that they are computed in time
slices. Any other replica computes its ranges at once, and sends only their results.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from itertools import chain
from typing import TYPE_CHECKING, Any, NamedTuple

import msgspec
from msgspec.structs import replace

import redraft.commands.internal  # noqa: F401 - declares the container
from redraft.commands import parse
from redraft.commands.command import Reply
from redraft.commands.context import Context
from redraft.commands.links import LinkedReads
from redraft.commands.snapshots import on_snapshots
from redraft.commands.unfinished import Steps, Unfinished, finished
from redraft.datatypes.timeseries import compaction, labels, linking
from redraft.datatypes.timeseries.chunks import Sample
from redraft.datatypes.timeseries.commands.access import existing, internal_command
from redraft.datatypes.timeseries.commands.description import Description, describe
from redraft.datatypes.timeseries.commands.steps import head_of
from redraft.datatypes.timeseries.labels import Matcher
from redraft.datatypes.timeseries.range_query import RangeQuery
from redraft.datatypes.timeseries.series import Header, Series

if TYPE_CHECKING:
    from redraft.datatypes.timeseries.ranges import Result


class Request(msgspec.Struct, frozen=True, array_like=True):
    """Selects series by a filter or by a key, and says what is needed of them besides their keys."""

    matchers: list[Matcher] = []
    key: bytes | None = None
    needs_heads: bool = False
    needs_description: bool = False
    lists_chunks: bool = False
    query: RangeQuery | None = None
    latest: dict[bytes, Sample] = {}
    """The open buckets of the compactions among them, for the query."""
    may_continue: bool = False


class _Found(msgspec.Struct, frozen=True, array_like=True):
    """A shard's answer without its ranges."""

    keys: list[bytes] = []
    heads: list[Header] = []
    description: Description | None = None
    is_behind: bool = False


_encode = msgspec.msgpack.encode
_decode_request = msgspec.msgpack.Decoder(Request).decode
_decode_found = msgspec.msgpack.Decoder(_Found).decode


@internal_command("REDRAFT SERIES-QUERY", 3, "readonly admin", summary="Read the time series that match: <request>")
def answer_request(context: Context, argv: list[bytes]) -> Reply:
    """Replies with the fingerprint, what it has found, and the result of each series or the steps to them."""
    request = parse.packed(argv[2], _decode_request)
    keys = labels.maybe_matching_keys(context, request.matchers) if request.key is None else [request.key]
    if keys is None:
        return [linking.fingerprint(argv), _encode(_Found(is_behind=True)), []]
    series = [existing(context, key) for key in keys] if request.needs_heads else []
    description = describe(series[0], lists_chunks=request.lists_chunks) if request.needs_description else None
    results: Any = []
    if request.query is not None and series:
        from redraft.datatypes.timeseries import ranges

        steps = start_ranges(
            context, series, request.query, [*map(request.latest.get, keys)], may_continue=request.may_continue
        )
        results = Unfinished(steps) if request.may_continue else [*map(ranges.encode_result, finished(steps))]
    return [linking.fingerprint(argv), _encode(_Found(keys, [*map(head_of, series)], description)), results]


def start_ranges(
    context: Context, series: list[Series], query: RangeQuery, latest: list[Sample | None], *, may_continue: bool,
    is_structured: bool = False,
) -> Steps:  # fmt: skip
    """Return the steps that compute a list of the results of some series. If they `may_continue` later, they use
    snapshots that are taken now. `is_structured` says that the results will become a reply that is not encoded."""
    from redraft.datatypes.timeseries import ranges

    allowance = ranges.Allowance(context.replies.exceeds_limit, is_structured=is_structured)

    def steps(values: Sequence[Series]) -> Steps:
        results: list[Result] = []
        for value, sample in zip(values, latest, strict=True):
            if results:
                yield
            results.append((yield from ranges.run(value, query, sample, allowance)))
        return results

    return on_snapshots(context, series, steps) if may_continue else steps(series)


def require_room(calls: LinkedReads, results: Iterable[Result]) -> None:
    """Raise CommandError unless some results fit in a reply that is not encoded."""
    from redraft.datatypes.timeseries import ranges

    allowance = ranges.Allowance(calls.exceeds_reply_limit, is_structured=True)
    for block in chain.from_iterable(results):
        allowance.charge(block)


class Answer(NamedTuple):
    """What all shards have answered."""

    keys: list[bytes]
    """In order."""
    heads: dict[bytes, Header]
    description: Description | None
    results: Callable[[], Steps]
    """Returns the steps that compute a dict of each key's `Result`."""


def ask(calls: LinkedReads, request: Request) -> Answer:
    """Send a request to the shards that it concerns. Raises CommandError. The caller must be a `linking.follower`."""
    argvs = {
        may_continue: [b"REDRAFT", b"SERIES-QUERY", _encode(replace(request, may_continue=may_continue))]
        for may_continue in (False, True)
    }
    fingerprints = [*map(linking.fingerprint, argvs.values())]
    replies = [
        linking.contents(calls, reply, fingerprints) for reply in calls.call_shards(argvs.__getitem__, request.key)
    ]
    answers = [(_decode_found(data), results) for data, results in replies]
    if any(found.is_behind for found, _ in answers):
        calls.postpone()

    def results() -> Steps:
        from redraft.datatypes.timeseries import ranges

        assert request.query is not None
        by_key: dict[bytes, Result] = {}
        for found, own in answers:
            if isinstance(own, Unfinished):
                by_key.update(zip(found.keys, (yield from own.steps), strict=True))
            else:
                for key, pieces in zip(found.keys, own, strict=True):
                    by_key[key] = ranges.decode_result(pieces, request.query)
                    yield
        return by_key

    heads = {key: head for found, _ in answers for key, head in zip(found.keys, found.heads, strict=False)}
    keys = sorted([key for found, _ in answers for key in found.keys])
    return Answer(keys, heads, answers[0][0].description, results)


def latest_samples(calls: LinkedReads, heads: dict[bytes, Header]) -> dict[bytes, Sample]:
    """The open buckets of the compactions among some series, by their keys."""
    sources = {key: head.source for key, head in heads.items() if head.source is not None}
    others = linking.heads(calls, sources.values())
    samples = {
        key: compaction.latest_sample(other, key)
        for key, source in sources.items()
        if isinstance(other := others[source], Header)
    }
    return {key: sample for key, sample in samples.items() if sample is not None}
