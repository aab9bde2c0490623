"""Scores documents by the words of a query, with the formulas of RediSearch but without its penalty for distant words.

A score is a sum in the order of the query, of terms that depend only on the document and the `Statistics`.
"""

from __future__ import annotations

import math
from collections import Counter
from collections.abc import Iterable, Sequence

from redraft.common import portable_math
from redraft.search.index import Index
from redraft.search.matchers import Scored
from redraft.search.messages import Statistics
from redraft.search.work import Work

K1, B = 1.2, 0.75


def scores_of(
    index: Index, scorer: str, statistics: Statistics, scored: Iterable[Scored], work: Work
) -> dict[int, float]:
    """The score of each document that has one."""
    weights = [column.field.weight for column in index.text_columns]
    total = statistics.documents
    lengths = [weight * each for weight, each in zip(weights, statistics.lengths, strict=True)]
    average = math.fsum(lengths) / (total or 1) or 1  # `sum` rounds differently from Python 3.12 on
    scores: dict[int, float] = {}
    for term, matches, weight in scored:
        work.charge(len(matches) * (1 + len(weights) / 4))
        documents, with_term = list(matches), statistics.frequencies[term.number] or 1
        frequencies = term.frequencies(documents, work)
        idf = float(math.frexp(1 + total / with_term)[1] - 1)  # the logarithm to base 2, rounded down
        if scorer == "BM25STD":
            idf = portable_math.log(1 + (total - with_term + 0.5) / (with_term + 0.5))
            norms = [K1 * (1 - B + B * each / average) for each in _lengths(index, documents)]
            parts = [(K1 + 1) * each / (each + norm) for each, norm in zip(frequencies, norms, strict=True)]
        elif scorer == "BM25":
            parts = [each / (each + K1 * (0.5 + 0.5 * average)) for each in frequencies]
        else:
            norms = _top_frequencies(index, documents, work) if scorer == "TFIDF" else _lengths(index, documents)
            parts = [each / (norm or 1) for each, norm in zip(frequencies, norms, strict=True)]
        factor = weight * idf * index.schema.score
        for number, part in zip(documents, parts, strict=True):
            scores[number] = scores.get(number, 0.0) + factor * part
    return scores


def _lengths(index: Index, documents: Sequence[int]) -> list[float]:
    totals = [0.0] * len(documents)
    for column in index.text_columns:
        weight, lengths = column.field.weight, column.lengths
        totals = [total + weight * lengths[each] for total, each in zip(totals, documents, strict=True)]
    return totals


def _top_frequencies(index: Index, documents: Sequence[int], work: Work) -> list[float]:
    """The weighted count of each document's most frequent word."""
    work.charge(sum([column.lengths[each] / 4 + 3 for column in index.text_columns for each in documents]))
    found = []
    for number in documents:
        weighted: dict[bytes, float] = {}
        for column in index.text_columns:
            for word, count in Counter(filter(None, column.text_of(number).split(b"\0"))).items():
                weighted[word] = weighted.get(word, 0.0) + column.field.weight * count
        found.append(max(weighted.values(), default=1.0))
    return found
