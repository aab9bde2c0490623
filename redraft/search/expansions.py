"""Finds the terms of a segment that a word, tag or pattern of a query stands for."""

from __future__ import annotations

import re
from bisect import bisect_left
from collections.abc import Callable, Sequence
from functools import lru_cache, partial
from itertools import compress, count, pairwise
from typing import TypeAlias

import numpy

from redraft.search.index.columns import Array, Column
from redraft.search.index.layouts import terms_with_stem
from redraft.search.unicode import characters
from redraft.search.words import is_within
from redraft.search.work import STEP_WORK, Steps, batches, spans

Expansion: TypeAlias = Callable[[Column], Steps[Array]]
"""Returns the distinct codes of the terms."""


def equal_to(terms: Sequence[bytes], column: Column) -> Steps[Array]:
    """Some distinct terms."""
    codes = []
    for batch in batches(terms, 128):
        codes += [code for each in batch if (code := column.code_of(each)) >= 0]
        yield 2 + 2 * len(batch)
    return numpy.array(codes, numpy.intp)


def variants_of(word: bytes, stem: bytes, language: str, column: Column) -> Steps[Array]:
    """A word, its stem, and the terms that have that stem in the index's language."""
    codes = {column.code_of(word), column.code_of(stem), *terms_with_stem(column, stem, language)} - {-1}
    yield 15 + len(column.terms) / 1000
    return numpy.array([*codes], numpy.intp)


def starting_with(prefix: bytes, column: Column) -> Steps[Array]:
    """The terms with a prefix."""
    first = bisect_left(column.terms, prefix)
    end = bisect_left(column.terms, True, first, key=lambda term: not term.startswith(prefix))
    yield 10 + (end - first) / 2000
    return numpy.arange(first, end)


def matching(matches: Callable[[bytes], object], cost: float, column: Column) -> Steps[Array]:
    """The terms that pass a test, whose `cost` is that for a short one."""
    codes, cost = list[int](), cost * (1 + column.term_bytes / 100 / (len(column.terms) or 1))
    for span in spans(len(column.terms), 1 + int(STEP_WORK / cost)):
        codes += compress(count(span.start), map(matches, column.terms[span]))
        yield cost * (span.stop - span.start)
    return numpy.array(codes, numpy.intp)


def similar_to(word: bytes, max_edits: int) -> Expansion:
    """The terms within a Levenshtein distance. Each has one of `max_edits` + 1 parts of the word unchanged."""
    letters = characters(word)
    ends = [len(letters) * part // (max_edits + 1) for part in range(max_edits + 2)]
    parts = [letters[start:end][:64].encode(errors="surrogateescape") for start, end in pairwise(ends)]
    has_part = re.compile(b"|".join(map(re.escape, parts))).search
    is_similar = lru_cache(1 << 14)(partial(is_within, letters, max_edits=max_edits))  # segments share most terms

    def expand(column: Column) -> Steps[Array]:
        codes, work = [], 0.0
        for code in (yield from matching(has_part, 0.4, column)).tolist():
            if abs(len(term := characters(column.terms[code])) - len(letters)) <= max_edits:
                work += len(letters) * (max_edits + 1)
                codes += [code] * is_similar(term)
            if (work := work + 1) >= STEP_WORK:
                yield work
                work = 0
        yield work
        return numpy.array(codes, numpy.intp)

    return expand
