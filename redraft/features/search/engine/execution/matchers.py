"""The conditions of a query, bound to a schema (`binding`).

A condition selects among the documents of one segment, which are given as a mask. An intersection starts with its
cheapest operands, and ends as soon as nothing is left.
"""

from __future__ import annotations

import enum
import math
from bisect import bisect_left
from collections.abc import Sequence
from operator import attrgetter
from typing import Any, NamedTuple

import numpy

from redraft.features.search.engine.execution.expansions import Expansion
from redraft.features.search.engine.execution.neighbours import Distances
from redraft.features.search.engine.index.columns import Array, Column
from redraft.features.search.engine.index.layouts import GAP, TERMS, VALUES, Name
from redraft.features.search.engine.index.postings import document_count, postings_of, postings_of_one
from redraft.features.search.engine.index.segments import MAX_DOCUMENTS, Table
from redraft.features.search.engine.numbers import Point
from redraft.features.search.engine.schema import TEXT, Field
from redraft.features.search.engine.work import Computation, batches, spans
from redraft.values.geohash import EARTH_RADIUS_M, is_within

type Mask = Array | None
"""None stands for no documents. A mask that was passed or returned must not be changed."""


class Cost(enum.IntEnum):
    """The order of an intersection's operands."""

    POSTINGS, SCAN, PER_DOCUMENT, VECTORS = range(4)


class Scored(NamedTuple):
    """Documents that get a term's score, if they have it."""

    term: Term
    documents: Array
    weight: float


def _unless_empty(mask: Array) -> Mask:
    return mask if numpy.count_nonzero(mask) else None


class Matcher:
    """Matches every document."""

    cost = Cost.POSTINGS
    children: Sequence[Matcher] = ()

    def may_match(self, table: Table) -> Computation[bool]:
        """A cheap test that rules out most segments for a selective query."""
        yield 0
        return True

    def select(self, table: Table, within: Array) -> Computation[Mask]:
        """The matches among some documents."""
        yield 0
        return within

    def mark(self, table: Table, within: Array, found: Array) -> Computation[None]:
        """Add the matches among some documents to a mask. It may add other matches too."""
        if (own := (yield from self.select(table, within))) is not None:
            found |= own

    def _marked(self, table: Table, within: Array) -> Computation[Mask]:
        yield from self.mark(table, within, found := numpy.zeros(len(within), bool))
        yield 5
        return _unless_empty(within & found)

    def scored(self, table: Table, matches: Array, weight: float) -> Computation[list[Scored]]:
        """The terms that count for some of this condition's matches, in the order of the query."""
        found = []
        for child in self.children:
            found += yield from child.scored(table, matches, weight)
        return found

    def terms(self) -> list[Term]:
        """The words that its matches may have."""
        return [term for child in self.children for term in child.terms()]


class Present(Matcher):
    """Matches the documents that have a field."""

    def __init__(self, column: Name) -> None:
        self._column = column

    def select(self, table: Table, within: Array) -> Computation[Mask]:
        yield 5 + len(within) / 2000
        return _unless_empty(within & table.columns[self._column].present())


class Keys(Matcher):
    """INKEYS."""

    def __init__(self, keys: list[bytes]) -> None:
        self._keys = keys

    def select(self, table: Table, within: Array) -> Computation[Mask]:
        found, keys = numpy.zeros(len(within), bool), table.keys
        for batch in batches(self._keys, 128):
            found[[at for key in batch if (at := bisect_left(keys, key)) < len(keys) and keys[at] == key]] = True
            yield 5 + len(batch)
        return _unless_empty(within & found)


class HasTerm(Matcher):
    """Matches the documents that have any of some terms."""

    def __init__(self, expansions: Sequence[tuple[Field, Expansion]]) -> None:
        self._expansions = expansions
        self._codes: dict[int, list[tuple[Field, Column, Array]]] = {}

    def codes(self, table: Table) -> Computation[list[tuple[Field, Column, Array]]]:
        """The terms that a segment has."""
        if (found := self._codes.get(id(table))) is None:
            found = []
            for field, expand in self._expansions:
                codes = yield from expand(column := table.columns[TERMS, field.name])
                if field.kind == TEXT and GAP in column.terms[:2]:
                    codes = codes[codes != column.code_of(GAP)]
                found += [(field, column, codes)] if len(codes) else []
            if sum([len(each[2]) for each in found]) <= 1024:
                self._codes[id(table)] = found
        return found

    def may_match(self, table: Table) -> Computation[bool]:
        return bool((yield from self.codes(table)))

    def select(self, table: Table, within: Array) -> Computation[Mask]:
        return self._marked(table, within)

    def mark(self, table: Table, within: Array, found: Array) -> Computation[None]:
        for _, column, codes in (yield from self.codes(table)):
            for positions, _ in postings_of(column, codes):
                found[positions] = True
                yield 5 + len(positions) / 200


class Term(HasTerm):
    """A word of the query, with the terms that it stands for in each TEXT field. They are scored as one."""

    def __init__(self, number: int, expansions: Sequence[tuple[Field, Expansion]]) -> None:
        super().__init__(expansions)
        self.number = number

    def scored(self, table: Table, matches: Array, weight: float) -> Computation[list[Scored]]:
        return [Scored(self, matches, weight)] if (yield from self.codes(table)) else []

    def terms(self) -> list[Term]:
        return [self]

    def count(self, table: Table, within: Array, *, is_whole: bool) -> Computation[int]:
        """The number of its matches in a mask, which `is_whole` if it has all documents."""
        if not (found := (yield from self.codes(table))):
            return 0
        if is_whole and len(found) == len(codes := found[0][2]) == 1:
            return document_count(found[0][1], int(codes[0]))
        return 0 if (mask := (yield from self.select(table, within))) is None else int(numpy.count_nonzero(mask))

    def frequencies(self, table: Table) -> Computation[tuple[Array, Array, float]]:
        """The documents that have the word, how often, and a factor that weights those numbers by field."""
        found = [(f, c, codes if c.terms[0] else codes[codes > 0]) for f, c, codes in (yield from self.codes(table))]
        if len(found) == 1 and len(found[0][2]) == 1:
            field, column, codes = found[0]
            return *postings_of_one(column, codes.item()), field.weight
        size = len(table.keys)
        totals = numpy.zeros(size)
        for field, column, codes in found:
            counts = numpy.zeros(size)
            for positions, frequencies in postings_of(column, codes):
                numpy.add.at(counts, positions, frequencies.astype(float))
                yield 10 + len(positions) / 100
            totals += field.weight * counts
            yield 5 + size / 500
        positions = (totals > 0).nonzero()[0]
        return positions, totals[positions], 1.0


class AllOf(Matcher):
    """An intersection."""

    is_ordered = False

    def __init__(self, children: Sequence[Matcher]) -> None:
        self.children, self._ordered = children, sorted(children, key=attrgetter("cost"))
        self.cost = self._ordered[-1].cost

    def may_match(self, table: Table) -> Computation[bool]:
        for child in self._ordered:
            if not (yield from child.may_match(table)):
                return False
        return True

    def select(self, table: Table, within: Array) -> Computation[Mask]:
        for child in self._ordered:
            if (found := (yield from child.select(table, within))) is None:
                return None
            within = found
        return within


class Phrase(AllOf):
    """Consecutive words in one field."""

    is_ordered = True

    def __init__(self, terms: Sequence[Term], words: list[bytes], fields: Sequence[Field]) -> None:
        super().__init__(terms)
        self._words, self._fields, self.cost = words, fields, Cost.PER_DOCUMENT

    def select(self, table: Table, within: Array) -> Computation[Mask]:
        if (candidates := (yield from super().select(table, within))) is None:
            return None
        positions, found, last = candidates.nonzero()[0], numpy.zeros(len(within), bool), len(self._words) - 1
        for column in [table.columns[TERMS, each.name] for each in self._fields]:
            codes = [*map(column.code_of, self._words)]
            yield len(codes)
            for rows, owners in column.divided_rows_of(positions) if -1 not in codes else ():
                starts = (column.values[rows] == codes[0]).nonzero()[0]
                starts = starts[rows[starts] + last < column.starts[positions[owners[starts]] + 1]]
                for offset in range(1, len(codes)):
                    if not len(starts := starts[column.values[rows[starts] + offset] == codes[offset]]):
                        break
                    yield 3 + len(starts) / 200
                found[positions[owners[starts]]] = True
                yield 30 + len(rows) / 60
        return _unless_empty(found)


class AnyOf(Matcher):
    """A union. Without children it matches nothing."""

    def __init__(self, children: Sequence[Matcher] = ()) -> None:
        self.children, self.cost = children, max([each.cost for each in children], default=Cost.POSTINGS)
        self._with_terms = [each for each in children if each.terms()]

    def select(self, table: Table, within: Array) -> Computation[Mask]:
        return self._marked(table, within)

    def mark(self, table: Table, within: Array, found: Array) -> Computation[None]:
        for child in self.children:
            yield from child.mark(table, within, found)

    def scored(self, table: Table, matches: Array, weight: float) -> Computation[list[Scored]]:
        found = []
        for child in self._with_terms:
            if (
                own := matches if isinstance(child, (Term, AnyTerm)) else (yield from child.select(table, matches))
            ) is not None:
                found += yield from child.scored(table, own, weight)
        return found


class AnyTerm(AnyOf):
    """A union of `Term`s, such as the forms of a word."""

    def may_match(self, table: Table) -> Computation[bool]:
        for child in self.children:
            if (yield from child.may_match(table)):
                return True
        return False


class Optional(AnyOf):
    """Matches every document, and scores those that match its child."""

    select, mark = Matcher.select, Matcher.mark


class Not(Matcher):
    """A complement."""

    def __init__(self, child: Matcher) -> None:
        self._child, self.cost = child, child.cost

    def select(self, table: Table, within: Array) -> Computation[Mask]:
        found = yield from self._child.select(table, within)
        return within if found is None else _unless_empty(within ^ found)


class Weighted(AllOf):
    """Multiplies its child's scores."""

    def __init__(self, child: Matcher, weight: float) -> None:
        super().__init__([child])
        self._weight = weight

    def scored(self, table: Table, matches: Array, weight: float) -> Computation[list[Scored]]:
        return super().scored(table, matches, weight * self._weight)


class Between(Matcher):
    """A numeric range, inclusive."""

    cost = Cost.SCAN

    def __init__(self, field: Field, low: float, high: float) -> None:
        self._column, self._low, self._high = (VALUES, field.name), low, high

    def may_match(self, table: Table) -> Computation[bool]:
        lowest, highest = table.columns[self._column].derived["range"].tolist()
        yield 1
        return bool(self._low <= highest and lowest <= self._high)

    def select(self, table: Table, within: Array) -> Computation[Mask]:
        column, found = table.columns[self._column], numpy.zeros(len(within), bool)
        for span in spans(len(column.values), MAX_DOCUMENTS if column.is_single else MAX_DOCUMENTS // 8):
            inside = (self._low <= column.values[span]) & (column.values[span] <= self._high)
            if column.is_single:
                found[span] = inside
            else:
                found[column.owners(inside.nonzero()[0] + span.start)] = True
            yield 10 + len(inside) / (1000 if column.is_single else 30)
        return _unless_empty(within & found)


class Near(Matcher):
    """A circle on the earth. numpy's trigonometry decides only the points that are clearly inside or outside."""

    cost = Cost.PER_DOCUMENT

    def __init__(self, field: Field, center: Point, radius_m: float) -> None:
        self._column, self._center, self._radius_m = (VALUES, field.name), center, radius_m

    def select(self, table: Table, within: Array) -> Computation[Mask]:
        column, found = table.columns[self._column], numpy.zeros(len(within), bool)
        angle, (longitude, latitude) = min(math.pi, self._radius_m / EARTH_RADIUS_M), self._center
        limit = numpy.sin(angle / 2)
        for span in spans(len(column.values), 4096):
            rows = (abs(column.values[span, 1] - latitude) <= math.degrees(angle) + 1e-9).nonzero()[0] + span.start
            rows = rows[within[column.owners(rows)]]
            points, positions = column.values[rows], column.owners(rows)
            across, along = numpy.sin(numpy.radians(points - (longitude, latitude)) / 2).T ** 2
            sines = numpy.sqrt(
                along + across * numpy.cos(numpy.radians(points[:, 1])) * numpy.cos(math.radians(latitude))
            )
            found[positions[sines < limit - 1e-12]] = True
            yield 40 + len(rows) / 15
            for at in (abs(sines - limit) <= 2e-12).nonzero()[0]:
                point: Any = tuple(points[at].tolist())
                found[positions[at]] |= is_within(self._center, point, self._radius_m)
                yield 10
        return _unless_empty(found)


class WithinDistance(Matcher):
    """A vector range."""

    cost = Cost.VECTORS

    def __init__(self, field: Field, distances: Distances, radius: float) -> None:
        self._column, self._distances, self._radius = (VALUES, field.name), distances, radius

    def measure(self, table: Table, within: Array) -> Computation[Array]:
        """The distances of the matches among some documents; NaN for all others."""
        return self._distances.within(table.columns[self._column], within, self._radius)

    def select(self, table: Table, within: Array) -> Computation[Mask]:
        return _unless_empty(~numpy.isnan((yield from self.measure(table, within))))
