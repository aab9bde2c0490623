"""The inverted index of a column of strings: for each term, its documents and how often each has it."""

from __future__ import annotations

from collections.abc import Iterator
from itertools import repeat

import numpy

from redraft.search.index.columns import STEP_VALUES, Array, Column, expand, starts_of
from redraft.search.work import Steps

FEW_TERMS = 8


def _runs(values: Array) -> tuple[Array, Array, Array]:
    """The distinct values of a sorted array, where each begins, and how often it occurs."""
    is_edge = numpy.ones(len(values) + 1, bool)
    is_edge[1:-1] = values[1:] != values[:-1]
    edges = is_edge.nonzero()[0]
    return values[edges[:-1]], edges[:-1], edges[1:] - edges[:-1]


def invert(column: Column) -> Steps[dict[str, Array]]:
    """Build the postings, by a counting sort."""
    totals, parts, highest = numpy.zeros(len(column.terms), numpy.int32), [], 1
    for rows, positions in column.rows_of(numpy.arange(len(column.starts) - 1)):
        (pairs := column.values[rows].astype(numpy.int64) << 16 | positions).sort()
        yield 20 + len(rows) / 40
        pairs, _, counts = _runs(pairs)
        codes, firsts, lengths = _runs(pairs >> 16)
        ranks: Array = numpy.arange(len(pairs)) + (totals[codes] - firsts).repeat(lengths)
        totals[codes] += lengths
        highest = max(highest, int(counts.max()))
        parts.append((pairs, ranks.astype(numpy.uint16), counts.astype(numpy.min_scalar_type(highest))))
        yield 30 + len(rows) / 40
    starts = starts_of(totals)
    documents, frequencies = (
        numpy.empty(starts[-1], numpy.uint16),
        numpy.empty(starts[-1], numpy.min_scalar_type(highest)),
    )
    while parts:
        pairs, ranks, counts = parts.pop()
        places = starts[pairs >> 16] + ranks
        documents[places], frequencies[places] = pairs & 0xFFFF, counts
        yield 10 + len(pairs) / 50
    return {"starts": starts, "documents": documents, "frequencies": frequencies}


def document_count(column: Column, code: int) -> int:
    """The number of documents with a term."""
    starts = column.derived["starts"]
    return int(starts[code + 1] - starts[code])


def postings_of_one(column: Column, code: int) -> tuple[Array, Array]:
    """The documents that have a term, with their frequencies."""
    derived = column.derived
    first, end = derived["starts"].item(code), derived["starts"].item(code + 1)
    return derived["documents"][first:end].astype(numpy.intp), derived["frequencies"][first:end]


def postings_of(column: Column, codes: Array) -> Iterator[tuple[Array, Array]]:
    """Batches of the documents that have some terms, with their frequencies."""
    if len(codes) <= FEW_TERMS:
        return map(postings_of_one, repeat(column), codes.tolist())
    starts, documents, frequencies = map(column.derived.__getitem__, ("starts", "documents", "frequencies"))
    return ((documents[rows].astype(numpy.intp), frequencies[rows]) for rows, _ in expand(starts, codes, STEP_VALUES))
