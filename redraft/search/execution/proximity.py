"""The distances between a query's words in a document: for SLOP and INORDER, and for the scorers that divide by them.

As in RediSearch, words are numbered through all TEXT fields, without the stopwords. A *place* is such a number, with
the document's index in its batch in the high bits, so that one binary search serves a whole batch.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import partial
from itertools import pairwise

import numpy

from redraft.search.execution.matchers import AllOf, AnyOf, Cost, Mask, Matcher, Optional, Weighted
from redraft.search.index.columns import NOTHING, Array, starts_of
from redraft.search.index.layouts import GAP, TERMS
from redraft.search.index.segments import Table
from redraft.search.schema import TEXT, Field
from redraft.search.work import Steps

BATCH_WORDS = 4096
VALUE_DISTANCE = 100
"""From the last word of a JSON array's element to the first of the next."""
_SHIFT = 40
ANY_SLOP = 1 << _SHIFT - 1
"""More than any distance within a document, and less than any between two."""
_END = 1 << 62

_Measure = Callable[[list[Array], int], Steps[Array]]
"""Given each operand's sorted places and the number of documents, returns a number for each document."""


def _numbered_words(table: Table, fields: Sequence[Field], positions: Array) -> Steps[dict[bytes, tuple[Array, Array]]]:
    """By field, the codes and places of all words of some documents."""
    found, last = {}, numpy.arange(len(positions)) << _SHIFT
    for field in fields:
        column = table.columns[TERMS, field.name]
        lengths = column.starts[positions + 1] - column.starts[positions]
        starts = starts_of(lengths)
        codes = column.values[numpy.arange(starts[-1]) + (column.starts[positions] - starts[:-1]).repeat(lengths)]
        gaps = ((lengths > 1) * (VALUE_DISTANCE - 1)).repeat(lengths)
        numbers = numpy.append(0, numpy.where(codes == column.code_of(GAP), gaps, 1).cumsum())
        found[field.name] = codes, numbers[1:] + (last - numbers[starts[:-1]]).repeat(lengths)
        last = last + numpy.diff(numbers[starts])
        yield 40 + len(codes) / 30
    return found


def _measured(
    table: Table, fields: Sequence[Field], operands: Sequence[Matcher], matches: Array, measure: _Measure
) -> Steps[Array]:
    """Apply a measure to some documents of a segment, in batches. The others get 0."""
    fields = [each for each in fields if "NOINDEX" not in each.flags]
    wanted, positions, results = [], matches.nonzero()[0], numpy.zeros(len(matches))
    for operand in operands:
        own = list[tuple[bytes, Array, Array]]()
        for term, documents, _ in (yield from AnyOf([operand]).scored(table, matches, 1.0)):
            own += [
                (field.name, codes, documents)
                for field, _, codes in (yield from term.codes(table))
                if field.kind == TEXT
            ]
        wanted.append(own)
    sizes = numpy.ones(len(positions), int)
    for field in fields:
        sizes += table.columns[TERMS, field.name].derived["lengths"][positions]
        yield 5 + len(positions) / 200
    cuts = numpy.diff(sizes.cumsum() // BATCH_WORDS, prepend=-1).nonzero()[0].tolist()
    for first, end in pairwise([*cuts, len(positions)]):
        words, places = (yield from _numbered_words(table, fields, batch := positions[first:end])), []
        for own in wanted:
            found = NOTHING
            for name, codes, documents in own:
                more = words[name][1][numpy.isin(words[name][0], codes)]
                found = _union(found, more[documents[batch[more >> _SHIFT]]])
                yield 40 + (len(words[name][0]) + len(codes)) / 100
            places.append(found)
        results[batch] = yield from measure(places, len(batch))
    return results


def _union(one: Array, other: Array) -> Array:
    if not len(one):
        return other
    (both := numpy.append(one, other)).sort(kind="stable")
    return both.compress(numpy.append(True, both[1:] != both[:-1]))


def _next(places: Array, starts: Array) -> Array:
    """The first place at or after each start."""
    return numpy.append(places, _END)[places.searchsorted(starts)]


def _owners(places: Array, documents: int) -> Array:
    (mask := numpy.zeros(documents, bool))[places >> _SHIFT] = True
    return mask


def _are_close(slop: int, in_order: bool, operands: list[Array], documents: int) -> Steps[Array]:
    """Try the shortest window from every place. An operand without words in a document does not count there."""
    starts, counts = NOTHING, numpy.zeros(documents, int)
    for places in operands:
        starts = _union(starts, places)
        yield 10 + len(starts) / 50
    ends, owners = starts, starts >> _SHIFT
    for places in operands:
        counts += (is_present := _owners(places, documents))
        ends = numpy.where(is_present[owners], numpy.maximum(ends, _next(places, ends if in_order else starts)), ends)
        yield 20 + len(starts) / 25
    if not in_order:  # one word cannot stand for all operands
        ends = numpy.maximum(ends, _next(starts, starts + 1))
    return _owners(starts[ends - starts - counts[owners] < slop], documents) | (counts < 2)


class Close(AllOf):
    """An intersection with at most `slop` other words between those of its operands."""

    def __init__(self, children: Sequence[Matcher], fields: Sequence[Field], slop: int, *, in_order: bool) -> None:
        super().__init__(children)
        self._fields, self._measure = fields, partial(_are_close, slop, in_order)
        self.cost, self.is_ordered = max(self.cost, Cost.PER_DOCUMENT), in_order

    def select(self, table: Table, within: Array) -> Steps[Mask]:
        if (candidates := (yield from super().select(table, within))) is None:
            return None
        found = (yield from _measured(table, self._fields, self.children, candidates, self._measure)) > 0
        return found if found.any() else None


def _squared_distances(operands: list[Array], documents: int) -> Steps[Array]:
    """The sum of the squared distances from each operand to the previous one that the document has."""
    sums, previous = numpy.zeros(documents), NOTHING
    for places in operands:
        nearest = numpy.full(documents, ANY_SLOP)
        for one, other in ((places, previous), (previous, places)):
            numpy.minimum.at(nearest, one >> _SHIFT, _next(other, one) - one)
        sums += numpy.square(numpy.where(nearest < ANY_SLOP, nearest, 0.0))
        previous = _union(previous[~_owners(places, documents)[previous >> _SHIFT]], places)
        yield 50 + len(previous) / 15
    return sums


def penalties(
    table: Table, fields: Sequence[Field], root: Matcher, matches: Array, frequencies: Sequence[int]
) -> Steps[Array]:
    """What TFIDF and BM25 divide each score by. RediSearch takes the operands of an intersection from the rarest on."""
    while isinstance(root, (Weighted, Optional)):
        root = root.children[0]
    operands, default = [each for each in root.children if each.terms()], 1
    if isinstance(root, AllOf):
        default = max(1, len(root.children) - 1)
        if not root.is_ordered:
            operands.sort(key=lambda each: sum([frequencies[term.number] for term in each.terms()]))
    if len(operands) < 2:
        return numpy.broadcast_to(default, len(matches))
    sums = yield from _measured(table, fields, operands, matches, _squared_distances)
    return numpy.where(sums, numpy.floor(numpy.sqrt(sums)), default)
