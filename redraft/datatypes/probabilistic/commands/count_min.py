"""The commands of count-min sketches."""

from __future__ import annotations

import math
import struct
from collections.abc import Callable

from redraft.commands import parse
from redraft.commands.command import Basis, Growth, Reply
from redraft.commands.context import Context
from redraft.commands.effect_buffer import MODULES, TRANSLATION
from redraft.commands.effect_rules import Effect
from redraft.commands.growth import source_bytes
from redraft.common import portable_math
from redraft.common.integers import INT64_MAX
from redraft.datatypes.probabilistic import blocks
from redraft.datatypes.probabilistic.commands import access
from redraft.datatypes.probabilistic.commands.access import required, store, wrong_arity
from redraft.datatypes.probabilistic.count_min import (
    COUNTER,
    MAX_COUNT,
    MAX_DEPTH,
    CountMinSketch,
    Header,
    maybe_weighted_sum,
)
from redraft.errors import CommandError
from redraft.resp.reply import OK

_MISSING, _INVALID_SIZE = "CMS: key does not exist", "CMS: invalid init arguments"
_PER_ITEM = "O(d) for each item, where d is the depth."
_OF_SIZE = "O(N) where N is the size of the sketch."
_LN_10 = 2.302585092994046

_group = access.Group("cms", "cms")


def _by_dimensions(argv: list[bytes]) -> Header:
    width = parse.integer_in(argv[2], 1, INT64_MAX, "CMS: invalid width")
    return Header(width, parse.integer_in(argv[3], 1, INT64_MAX, "CMS: invalid depth"))


def _by_probability(argv: list[bytes]) -> Header:
    """Redis computes the depth with floats of 32 bits, which decides the result near a power of 2."""
    error = _fraction(argv[2], "CMS: invalid overestimation value")
    probability = _single(_fraction(argv[3], "CMS: invalid prob value"))
    if not (0 < probability < 1 and 2 / error < INT64_MAX):
        raise CommandError(_INVALID_SIZE)
    logarithm, of_half = (_single(portable_math.log(number) / _LN_10) for number in (probability, 0.5))
    return Header(math.ceil(2 / error), math.ceil(_single(logarithm / of_half)))


def _fraction(word: bytes, error: str) -> float:
    if not 0 < (number := parse.floating(word, error)) < 1:
        raise CommandError(error)
    return number


def _single(number: float) -> float:
    return float(struct.unpack("<f", struct.pack("<f", number))[0])


def _size_bytes(header: Header) -> int:
    """Raises CommandError if the sketch is too large."""
    if (size_bytes := header.width * header.depth * COUNTER.size) >= 1 << 64:
        raise CommandError(_INVALID_SIZE)
    if header.depth > MAX_DEPTH:
        raise CommandError(f"CMS: invalid depth: the maximum is {MAX_DEPTH}")
    return access.limited(size_bytes, "CMS: Insufficient memory to create the key")


def _create(context: Context, argv: list[bytes], header_of: Callable[[list[bytes]], Header]) -> Reply:
    if context.exists(argv[1]):
        raise CommandError("CMS: key already exists")
    sketch = CountMinSketch(header_of(argv))
    blocks.append_zeros(sketch.sequences[0], _size_bytes(sketch.header))
    store(context, argv[1], sketch)
    return OK


@_group.write(
    "CMS.INITBYDIM", 4, "denyoom fast", summary="Create a count-min sketch with a width and a depth",
    complexity=_OF_SIZE, syntax="key width:integer depth:integer",
    growth=access.creates(lambda argv: _size_bytes(_by_dimensions(argv))),
)  # fmt: skip
def create_by_dimensions(context: Context, argv: list[bytes]) -> Reply:
    return _create(context, argv, _by_dimensions)


@_group.write(
    "CMS.INITBYPROB", 4, "denyoom fast", summary="Create a count-min sketch for an error and its probability",
    complexity=_OF_SIZE, syntax="key error:double probability:double",
    growth=access.creates(lambda argv: _size_bytes(_by_probability(argv))),
)  # fmt: skip
def create_by_probability(context: Context, argv: list[bytes]) -> Reply:
    return _create(context, argv, _by_probability)


def _amount(word: bytes) -> int:
    if (amount := parse.integer(word, "CMS: Cannot parse number")) < 0:
        raise CommandError("CMS: Number cannot be negative")
    return amount


def _record_counted(context: Context, argv: list[bytes], reply: Reply) -> None:
    """A call that overflows changes the sketch too. It is converted for a Redis replica, which may stop at an error."""
    has_overflowed = any(isinstance(count, CommandError) for count in reply)
    context.add_effect(b"CMS.INCRBY", *argv[1:], needs=MODULES | TRANSLATION if has_overflowed else MODULES)


@_group.write(
    "CMS.INCRBY", -4, summary="Count items in a count-min sketch", complexity=_PER_ITEM,
    syntax="key {item increment}...", effect=_record_counted,
    page_growth=access.changes_blocks(lambda sketch: sketch.header.depth, CountMinSketch),
)  # fmt: skip
def increment(context: Context, argv: list[bytes]) -> Reply:
    if len(argv) % 2:
        raise wrong_arity(argv)
    sketch = required(context, argv[1], CountMinSketch, _MISSING)
    amounts = list(map(_amount, argv[3::2]))
    context.db.begin_change(argv[1], sketch)
    counts = map(sketch.increment, argv[2::2], amounts)
    return [CommandError("CMS: INCRBY overflow") if count == MAX_COUNT else count for count in counts]


@_group.read(
    "CMS.QUERY", -3, summary="Estimate the counts of items in a count-min sketch", complexity=_PER_ITEM,
    syntax="key item...",
)  # fmt: skip
def query(context: Context, argv: list[bytes]) -> Reply:
    return list(map(required(context, argv[1], CountMinSketch, _MISSING).estimate, argv[2:]))


@_group.read("CMS.INFO", 2, "fast", summary="Describe a count-min sketch", syntax="key")
def info(context: Context, argv: list[bytes]) -> Reply:
    header = required(context, argv[1], CountMinSketch, _MISSING).header
    signed_total = header.total - (header.total >> 63 << 64)
    return access.fields({b"width": header.width, b"depth": header.depth, b"count": signed_total})


def _weight_words(argv: list[bytes]) -> list[bytes]:
    """The weight of each source in a call of CMS.MERGE."""
    if (count := parse.integer(argv[2], "CMS: invalid numkeys")) <= 0:
        raise CommandError("CMS: Number of keys must be positive")
    if (at := access.maybe_position(argv, b"weights", 3)) is None:
        if len(argv) != 3 + count:
            raise CommandError("CMS: wrong number of keys")
        return [b"1"] * count
    if at != 3 + count or len(argv) != at + 1 + count:
        raise CommandError("CMS: wrong number of keys/weights")
    return argv[at + 1 :]


@_group.write(
    "CMS.MERGE", -4, "denyoom movablekeys", summary="Set a count-min sketch to a weighted sum of sketches",
    complexity="O(N) where N is the total size of the sources.", find_keys=access.MERGED_KEYS,
    access="RW update; RO access", syntax="destination:key numkeys:integer source:key... [WEIGHTS weight:integer...]",
    effect=Effect.FINAL_STATE, traits="walks_values",
    growth=Growth(Basis.SOURCES, lambda context, argv: source_bytes(context, argv[1])),
)  # fmt: skip
def merge(context: Context, argv: list[bytes]) -> Reply:
    target = required(context, argv[1], CountMinSketch, _MISSING).header
    sources, weights = [], []
    for key, word in zip(argv[3:], _weight_words(argv), strict=False):
        weights.append(parse.integer(word, "CMS: invalid weight value"))
        sources.append(source := required(context, key, CountMinSketch, _MISSING))
        if (source.header.width, source.header.depth) != (target.width, target.depth):
            raise CommandError("CMS: width/depth is not equal")
    if (merged := maybe_weighted_sum(sources, weights)) is None:
        raise CommandError("CMS: MERGE overflow")
    context.db.put(argv[1], merged, keeps_deadline=True)
    return OK
