"""Finds the terms of a segment that a word, tag or pattern of a query stands for."""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections.abc import Callable, Sequence
from functools import partial
from itertools import compress, count

import numpy
from rapidfuzz.distance.Levenshtein import distance

from redraft.features.search.engine.index.columns import Array, Column
from redraft.features.search.engine.index.layouts import terms_with_stem
from redraft.features.search.engine.unicode import characters
from redraft.features.search.engine.work import STEP_WORK, Computation, batches, spans

type Expansion = Callable[[Column], Computation[Array]]
"""Returns the distinct codes of the terms."""


def equal_to(terms: Sequence[bytes], column: Column) -> Computation[Array]:
    """Some distinct terms."""
    codes = []
    for batch in batches(terms, 128):
        codes += [code for each in batch if (code := column.code_of(each)) >= 0]
        yield 2 + 2 * len(batch)
    return numpy.array(codes, numpy.intp)


def variants_of(word: bytes, stem: bytes, language: str, column: Column) -> Computation[Array]:
    """A word, its stem, and the terms that have that stem in the index's language."""
    codes = {column.code_of(word), column.code_of(stem), *terms_with_stem(column, stem, language)} - {-1}
    yield 15 + 2 * len(codes)
    return numpy.array([*codes], numpy.intp)


def derived_from(stem: bytes, excluded: Sequence[bytes], language: str, column: Column) -> Computation[Array]:
    """The terms that have a stem in the index's language, except for some."""
    codes = [each for each in terms_with_stem(column, stem, language) if column.terms[each] not in excluded]
    yield 10 + 2 * len(codes)
    return numpy.array(codes, numpy.intp)


def starting_with(prefixes: Sequence[bytes], column: Column) -> Computation[Array]:
    """The terms with one of a few distinct prefixes of the same length."""
    size, ranges = len(prefixes[0]), []
    for prefix in prefixes:
        first = bisect_left(column.terms, prefix)
        end = bisect_right(column.terms, prefix, first, key=lambda term: term[:size])
        ranges.append(numpy.arange(first, end))
        yield 10 + (end - first) / 2000
    return numpy.concatenate(ranges)


def matching(matches: Callable[[bytes], object], cost: float, column: Column) -> Computation[Array]:
    """The terms that pass a test, whose `cost` is that for a short one."""
    codes, cost = list[int](), cost * (1 + column.term_bytes / 100 / (len(column.terms) or 1))
    for span in spans(len(column.terms), 1 + int(STEP_WORK / cost)):
        codes += compress(count(span.start), map(matches, column.terms[span]))
        yield cost * (span.stop - span.start)
    return numpy.array(codes, numpy.intp)


def similar_to(word: bytes, max_edits: int) -> Expansion:
    """The terms within a Levenshtein distance."""
    letters = characters(word)
    return partial(matching, lambda term: distance(letters, characters(term), score_cutoff=max_edits) <= max_edits, 0.7)
