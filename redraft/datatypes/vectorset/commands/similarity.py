"""VSIM, which finds the elements of a vector set that are most similar to a vector."""

from __future__ import annotations

import math
from itertools import chain
from typing import Any

from redraft.commands import parse
from redraft.commands.command import Reply
from redraft.commands.context import Context
from redraft.commands.grammar import Found, Grammar, Option, bounded
from redraft.commands.snapshots import on_snapshots
from redraft.commands.unfinished import Steps, Unfinished, finished
from redraft.datatypes.vectorset.commands.arguments import (
    EF,
    measure_vector,
    parse_vector,
    vector_command,
    wrong_dimensions,
    wrong_input_dimensions,
)
from redraft.datatypes.vectorset.filters import parse_filter
from redraft.datatypes.vectorset.vector_set import VectorSet, attributes_in
from redraft.errors import CommandError
from redraft.resp.budget import ELEMENT_BYTES
from redraft.resp.reply import ByProtocol, Map

DEFAULT_COUNT = 10
RESULTS_PER_STEP = 128
_INVALID_EPSILON = "ERR invalid EPSILON"


def _epsilon(word: bytes) -> float:
    if (epsilon := parse.floating(word, _INVALID_EPSILON)) <= 0:
        raise CommandError(_INVALID_EPSILON)
    return epsilon


_OPTIONS = Grammar(
    Option(b"withscores withattribs truth nothread"),
    Option(b"count", bounded(1, "ERR invalid COUNT")),
    Option(b"epsilon", _epsilon),
    Option(b"filter", bytes),
    Option(b"filter-ef", bounded(1, "ERR invalid FILTER-EF")),
    EF,
    unknown="ERR syntax error in VSIM command",
)


def _query_row(value: VectorSet, argv: list[bytes]) -> tuple[bytes, int]:
    """The query as a row of the set, and the position of the options. Raises CommandError."""
    from redraft.datatypes.vectorset import projection, rows

    shape = value.shape
    if argv[2].lower() == b"ele":
        if (slot := value.maybe_slot(argv[3])) is None:
            raise CommandError("ERR element not found in set")
        return rows.encode(shape, rows.decode(shape, value.row(slot))), 4  # Redis also quantizes it again
    given, end = measure_vector(argv, 2)
    vector = rows.vector_of(parse_vector(argv, 2, end))
    if given == shape.dimensions:
        return rows.encode(shape, vector), end
    if given == shape.input_dimensions:
        return rows.encode(shape, projection.project(value, vector)), end
    raise wrong_input_dimensions(shape, given) if shape.input_dimensions else wrong_dimensions(shape, given)


def _search(context: Context, value: VectorSet, query_row: bytes, options: Found) -> Steps:
    from redraft.datatypes.vectorset.scan import nearest

    count, max_distance = options.get(b"count", DEFAULT_COUNT), 2 * options.get(b"epsilon", math.inf)
    slots, distances = yield from nearest(value, query_row, count, max_distance, options.get(b"filter"))
    has_scores, has_attributes = b"withscores" in options, b"withattribs" in options
    results: list[list[Any]] = []
    size = 0
    for slot, distance in zip(slots, distances, strict=True):
        name = value.names[slot]
        attributes = attributes_in(value.attributes[slot]) if has_attributes else None
        results.append([name, *[1 - distance / 2] * has_scores, *[attributes] * has_attributes])
        size += len(name) + len(attributes or b"") + ELEMENT_BYTES * len(results[-1])
        context.require_bytes(size)
        if len(results) % RESULTS_PER_STEP == 0:
            yield
    if has_scores and has_attributes:
        return ByProtocol(list(chain.from_iterable(results)), Map([(name, details) for name, *details in results]))
    if has_scores or has_attributes:
        return Map([(name, detail) for name, detail in results])
    return [name for (name,) in results]


@vector_command(
    "VSIM", -4, "readonly", summary="Find the elements of a vector set that are most similar to a vector",
    complexity="O(N*D) where N is the number of elements and D the number of dimensions.", access="RO access",
    syntax="key query=(ELE element|FP32 blob|VALUES {count value:double...}) [WITHSCORES] [WITHATTRIBS] [COUNT count] "
    "[EPSILON delta:double] [EF effort:integer] [FILTER expression] [FILTER-EF effort:integer] [TRUTH] [NOTHREAD]",
    traits="opaque_reply walks_values after_replies",
)  # fmt: skip
def vsim(context: Context, argv: list[bytes]) -> Reply:
    if (value := context.collection(argv[1], VectorSet)) is None:
        return []
    query_row, end = _query_row(value, argv)
    options = _OPTIONS.parse(argv, end)
    if b"filter" in options:  # only the last of several, since parsing is slow
        options[b"filter"] = parse_filter(options[b"filter"])
    if not context.continues_in:
        return finished(_search(context, value, query_row, options))
    return Unfinished(on_snapshots(context, [value], lambda copies: _search(context, copies[0], query_row, options)))
