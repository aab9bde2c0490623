"""The commands of t-digests."""

from __future__ import annotations

import math
from collections.abc import Callable
from typing import Any

from redraft.commands import parse
from redraft.commands.command import Basis, Growth, RefusedWriteError, Reply
from redraft.commands.context import Context
from redraft.commands.effect_rules import Effect
from redraft.commands.growth import source_bytes
from redraft.datatypes.probabilistic.commands import access
from redraft.datatypes.probabilistic.commands.access import required, store, wrong_arity
from redraft.datatypes.probabilistic.distribution import Distribution
from redraft.datatypes.probabilistic.t_digest import CENTROID, MAX_COMPRESSION, MAX_WEIGHT, Header, TDigest
from redraft.errors import CommandError
from redraft.resp.reply import OK

DEFAULT_COMPRESSION = 100
REDIS_DIGEST_BYTES = 80
"""What Redis adds to the centroids in the size that it reports."""
_PREFIX = "ERR T-Digest: "
_MISSING, _WRONG_KEYWORD = f"{_PREFIX}key does not exist", f"{_PREFIX}wrong keyword"
_OVERFLOW = f"{_PREFIX}overflow detected"
_OF_COMPRESSION = "O(c*log(c)) where c is the compression."

_group = access.Group("tdigest", "tdigest")


def _compression(word: bytes) -> int:
    if (compression := parse.integer(word, f"{_PREFIX}error parsing compression parameter")) <= 0:
        raise CommandError(f"{_PREFIX}compression parameter needs to be a positive integer")
    if compression > MAX_COMPRESSION:
        raise RefusedWriteError(f"{_PREFIX}allocation failed: the maximum compression is {MAX_COMPRESSION}")
    return compression


def _created(argv: list[bytes]) -> Header:
    if len(argv) < 4:
        return Header(DEFAULT_COMPRESSION)
    if access.maybe_position(argv, b"compression", 2) is None:
        raise CommandError(_WRONG_KEYWORD)
    return Header(_compression(argv[3]))


@_group.write(
    "TDIGEST.CREATE", -2, "denyoom fast", summary="Create a t-digest", syntax="key [COMPRESSION compression:integer]",
    growth=access.creates(lambda argv: _created(argv).capacity * CENTROID.size),
)  # fmt: skip
def create(context: Context, argv: list[bytes]) -> Reply:
    if len(argv) not in (2, 4):
        raise wrong_arity(argv)
    if context.collection(argv[1], TDigest) is not None:
        raise CommandError(f"{_PREFIX}key already exists")
    store(context, argv[1], TDigest(_created(argv)))
    return OK


@_group.write("TDIGEST.RESET", 2, "denyoom fast", summary="Remove all observations from a t-digest", syntax="key")
def reset(context: Context, argv: list[bytes]) -> Reply:
    compression = required(context, argv[1], TDigest, _MISSING).header.compression
    context.db.put(argv[1], TDigest(Header(compression)), keeps_deadline=True)
    return OK


def _observation(word: bytes) -> float:
    if math.isinf(value := parse.floating(word, f"{_PREFIX}error parsing val parameter")):
        raise CommandError(f"{_PREFIX}val parameter needs to be a finite number")
    return value


@_group.write(
    "TDIGEST.ADD", -3, summary="Add observations to a t-digest", syntax="key value:double...",
    complexity="O(log(c)) for each value on average, where c is the compression.",
)  # fmt: skip
def add(context: Context, argv: list[bytes]) -> Reply:
    digest = required(context, argv[1], TDigest, _MISSING)
    centroids = [(_observation(word), 1.0) for word in argv[2:]]
    if digest.header.weight + len(centroids) > MAX_WEIGHT:
        raise CommandError(_OVERFLOW)
    context.db.begin_change(argv[1], digest)
    digest.add(centroids)
    return OK


def _merged(argv: list[bytes]) -> tuple[list[bytes], int | None, bool]:
    """The sources in a call of TDIGEST.MERGE, its compression, and whether it overrides the destination."""
    if (count := parse.integer(argv[2], f"{_PREFIX}error parsing numkeys")) <= 0:
        raise CommandError(f"{_PREFIX}numkeys needs to be a positive integer")
    if (end := 3 + count) > len(argv):
        raise wrong_arity(argv)
    at, overrides = access.maybe_position(argv, b"compression", end), access.maybe_position(argv, b"override", end)
    if at == len(argv) - 1:
        raise wrong_arity(argv)
    if end < len(argv) and at is None and overrides is None:
        raise CommandError(_WRONG_KEYWORD)
    return argv[3:end], None if at is None else _compression(argv[at + 1]), overrides is not None


def _merged_bytes(context: Context, argv: list[bytes]) -> int:
    return sum([source_bytes(context, key) for key in (argv[1], *_merged(argv)[0])])


@_group.write(
    "TDIGEST.MERGE", -4, "denyoom movablekeys", summary="Merge t-digests into one",
    complexity="O(N*log(N)) where N is the number of centroids in all digests.", find_keys=access.MERGED_KEYS,
    access="RW update; RO access", effect=Effect.FINAL_STATE, traits="walks_values",
    syntax="destination:key numkeys:integer source:key... [COMPRESSION compression:integer] [OVERRIDE]",
    growth=Growth(Basis.SOURCES, _merged_bytes),
)  # fmt: skip
def merge(context: Context, argv: list[bytes]) -> Reply:
    """As in Redis, the destination loses its TTL."""
    target = context.collection(argv[1], TDigest)
    keys, compression, overrides = _merged(argv)
    sources = [required(context, key, TDigest, _MISSING) for key in keys]
    kept = [] if target is None or overrides else [target]
    if sum([digest.header.weight for digest in kept + sources]) > MAX_WEIGHT:
        raise CommandError(_OVERFLOW)
    result = TDigest(Header(compression or max(digest.header.compression for digest in kept or sources)))
    for digest in kept + sources:
        result.merge_buffer()
        result.add(digest.centroids())
    context.db.delete_if_expired(argv[1], context.now_ms)
    context.db.put(argv[1], result, keeps_deadline=False)
    return OK


# Reads.


@_group.read("TDIGEST.INFO", 2, "fast", summary="Describe a t-digest", syntax="key")
def info(context: Context, argv: list[bytes]) -> Reply:
    header = required(context, argv[1], TDigest, _MISSING).header
    return access.fields(
        {
            b"Compression": header.compression,
            b"Capacity": header.capacity,
            b"Merged nodes": header.merged_count,
            b"Unmerged nodes": header.buffered_count,
            b"Merged weight": header.merged_weight,
            b"Unmerged weight": header.buffered_weight,
            b"Observations": header.weight,
            b"Total compressions": header.merges,
            b"Memory usage": REDIS_DIGEST_BYTES + header.capacity * CENTROID.size,
        }
    )


@_group.read("TDIGEST.MIN", 2, "fast", summary="Get the least observation of a t-digest", syntax="key")
def minimum(context: Context, argv: list[bytes]) -> Reply:
    header = required(context, argv[1], TDigest, _MISSING).header
    return header.minimum if header.weight else math.nan


@_group.read("TDIGEST.MAX", 2, "fast", summary="Get the greatest observation of a t-digest", syntax="key")
def maximum(context: Context, argv: list[bytes]) -> Reply:
    header = required(context, argv[1], TDigest, _MISSING).header
    return header.maximum if header.weight else math.nan


def _answers(
    context: Context,
    argv: list[bytes],
    convert: Callable[[bytes], Any],
    answer: Callable[[Distribution, Any], Reply],
    if_empty: Reply = math.nan,
) -> Reply:
    """Answer a question for each argument after the key."""
    digest = required(context, argv[1], TDigest, _MISSING)
    questions = list(map(convert, argv[2:]))
    if not digest.header.weight:
        return [if_empty] * len(questions)
    distribution = Distribution(digest)
    return [answer(distribution, question) for question in questions]


def _quantile(word: bytes) -> float:
    if not 0 <= (fraction := parse.floating(word, f"{_PREFIX}error parsing quantile")) <= 1:
        raise CommandError(f"{_PREFIX}quantile should be in [0,1]")
    return fraction


@_group.read(
    "TDIGEST.QUANTILE", -3, "fast", summary="Estimate the values at quantiles of a t-digest",
    complexity=_OF_COMPRESSION, syntax="key quantile:double...",
)  # fmt: skip
def quantiles(context: Context, argv: list[bytes]) -> Reply:
    return _answers(context, argv, _quantile, Distribution.quantile)


@_group.read(
    "TDIGEST.CDF", -3, "fast", summary="Estimate the fraction of a t-digest's observations below each value",
    complexity=_OF_COMPRESSION, syntax="key value:double...",
)  # fmt: skip
def fractions(context: Context, argv: list[bytes]) -> Reply:
    error = f"{_PREFIX}error parsing cdf"
    return _answers(context, argv, lambda word: parse.floating(word, error), Distribution.fraction_below)


def _ranked_value(word: bytes) -> float:
    return parse.floating(word, f"{_PREFIX}error parsing value")


def _rank_of(distribution: Distribution, value: float) -> int:
    if value < distribution.minimum:
        return -1
    return math.ceil(distribution.fraction_below(value) * distribution.total - 0.5)


def _reverse_rank_of(distribution: Distribution, value: float) -> int:
    if value > distribution.maximum:
        return -1
    return distribution.total - math.floor(distribution.fraction_below(value) * distribution.total + 0.5)


@_group.read(
    "TDIGEST.RANK", -3, "fast", summary="Estimate the number of a t-digest's observations below each value",
    complexity=_OF_COMPRESSION, syntax="key value:double...",
)  # fmt: skip
def ranks(context: Context, argv: list[bytes]) -> Reply:
    return _answers(context, argv, _ranked_value, _rank_of, if_empty=-2)


@_group.read(
    "TDIGEST.REVRANK", -3, "fast", summary="Estimate the number of a t-digest's observations above each value",
    complexity=_OF_COMPRESSION, syntax="key value:double...",
)  # fmt: skip
def reverse_ranks(context: Context, argv: list[bytes]) -> Reply:
    return _answers(context, argv, _ranked_value, _reverse_rank_of, if_empty=-2)


def _rank(word: bytes) -> int:
    if (rank := parse.integer(word, f"{_PREFIX}error parsing rank")) < 0:
        raise CommandError(f"{_PREFIX}rank needs to be non negative")
    return rank


def _value_at(distribution: Distribution, rank: int) -> float:
    if rank >= distribution.total:
        return math.inf
    return distribution.quantile(rank / distribution.total) if rank else distribution.minimum


def _value_at_reverse(distribution: Distribution, rank: int) -> float:
    if rank >= distribution.total:
        return -math.inf
    return distribution.quantile((distribution.total - rank - 1) / distribution.total) if rank else distribution.maximum


@_group.read(
    "TDIGEST.BYRANK", -3, "fast", summary="Estimate the values at ranks of a t-digest", complexity=_OF_COMPRESSION,
    syntax="key rank:integer...",
)  # fmt: skip
def values_by_rank(context: Context, argv: list[bytes]) -> Reply:
    return _answers(context, argv, _rank, _value_at)


@_group.read(
    "TDIGEST.BYREVRANK", -3, "fast", summary="Estimate the values at ranks of a t-digest, counted from the greatest",
    complexity=_OF_COMPRESSION, syntax="key reverse-rank:integer...",
)  # fmt: skip
def values_by_reverse_rank(context: Context, argv: list[bytes]) -> Reply:
    return _answers(context, argv, _rank, _value_at_reverse)


@_group.read(
    "TDIGEST.TRIMMED_MEAN", 4, summary="Estimate the mean of a t-digest's observations between two quantiles",
    complexity=_OF_COMPRESSION, syntax="key low-cut-quantile:double high-cut-quantile:double",
)  # fmt: skip
def trimmed_mean(context: Context, argv: list[bytes]) -> Reply:
    digest = required(context, argv[1], TDigest, _MISSING)
    low = parse.floating(argv[2], f"{_PREFIX}error parsing low_cut_percentile")
    high = parse.floating(argv[3], f"{_PREFIX}error parsing high_cut_percentile")
    if not (0 <= low <= 1 and 0 <= high <= 1):
        raise CommandError(f"{_PREFIX}low_cut_percentile and high_cut_percentile should be in [0,1]")
    if low >= high:
        raise CommandError(f"{_PREFIX}low_cut_percentile should be lower than high_cut_percentile")
    return Distribution(digest).trimmed_mean(low, high) if digest.header.weight else math.nan
