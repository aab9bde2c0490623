"""The conditions of a query, bound to an index (`binding`).

A condition selects among given candidates. An intersection starts with its smallest operand, so that a query costs
about as much as its most selective part.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Iterator, Sequence
from functools import cached_property
from operator import attrgetter
from typing import NamedTuple

from pyroaring import BitMap

from redraft.search.columns import GeoColumn, NumberColumn, TextColumn, delimited
from redraft.search.numbers import Point
from redraft.search.postings import NO_DOCUMENTS
from redraft.search.work import Work
from redraft.values.geohash import EARTH_RADIUS_M, is_within

UNKNOWN = 1 << 62
"""The estimate of a condition that is best checked last."""
FEW_TERMS = 4


class Scored(NamedTuple):
    """Documents that get a term's score."""

    term: Term
    documents: BitMap
    weight: float


class Matcher:
    """Matches every document."""

    estimate = UNKNOWN
    """At least about the number of matches."""

    def select(self, within: BitMap, work: Work) -> BitMap:
        """The matches among some documents. Neither set may be changed."""
        return within

    def scored(self, matches: BitMap, weight: float, work: Work) -> Iterator[Scored]:
        """The terms that count for some of this condition's matches, in the order of the query."""
        return iter(())


class Among(Matcher):
    """Matches known documents."""

    def __init__(self, documents: BitMap = NO_DOCUMENTS) -> None:
        self.documents, self.estimate = documents, len(documents)

    def select(self, within: BitMap, work: Work) -> BitMap:
        work.charge(1 + min(len(within), self.estimate) / 2000)
        return within & self.documents


class Term(Among):
    """A word of the query, with the terms that it stands for in each TEXT field. They are scored as one."""

    def __init__(self, number: int, terms: Sequence[tuple[TextColumn, list[bytes]]], work: Work) -> None:
        self.number, self._terms = number, terms
        found = [each for column, own in terms if (each := column.postings.union(own, work))]
        super().__init__(BitMap.union(*found) if len(found) > 1 else found[0] if found else NO_DOCUMENTS)

    def scored(self, matches: BitMap, weight: float, work: Work) -> Iterator[Scored]:
        yield Scored(self, matches, weight)

    def frequencies(self, documents: Sequence[int], work: Work) -> list[float]:
        """How often each document has the word, weighted by field."""
        found = [0.0] * len(documents)
        for column, terms in self._terms:
            terms = [each for each in terms if each and each in column.postings.documents]
            texts = list(map(column.text_of, documents)) if terms else []
            work.charge(min(len(terms), 4 * FEW_TERMS) * (len(texts) / 4 + sum(map(len, texts)) / 500))
            if len(terms) > FEW_TERMS:
                wanted = {*terms}.__contains__
                counts = [sum(map(wanted, each.split(b"\0"))) for each in texts]
            else:
                by_term = [[each.count(needle) for each in texts] for needle in [delimited((term,)) for term in terms]]
                counts = list(map(sum, zip(*by_term, strict=True)))
            if terms:
                found = [total + column.field.weight * each for total, each in zip(found, counts, strict=True)]
        return found


class AllOf(Matcher):
    """An intersection."""

    def __init__(self, children: Sequence[Matcher]) -> None:
        self._children, self.estimate = children, min([each.estimate for each in children])

    def select(self, within: BitMap, work: Work) -> BitMap:
        for child in sorted(self._children, key=attrgetter("estimate")):
            within = within and child.select(within, work)
        return within

    def scored(self, matches: BitMap, weight: float, work: Work) -> Iterator[Scored]:
        for child in self._children:
            yield from child.scored(matches, weight, work)


class Phrase(AllOf):
    """Consecutive words in one field."""

    def __init__(self, terms: Sequence[Term], words: list[bytes], columns: Sequence[TextColumn]) -> None:
        super().__init__(terms)
        self._needle, self._columns = delimited(words), columns

    def select(self, within: BitMap, work: Work) -> BitMap:
        candidates, found = super().select(within, work), BitMap()
        for column in self._columns:
            work.charge(len(candidates) / 2 + sum(map(column.lengths.__getitem__, candidates)) / 100)
            found.update([each for each in candidates if self._needle in column.text_of(each)])
        return found


class AnyOf(Matcher):
    """A union."""

    def __init__(self, children: Sequence[Matcher]) -> None:
        self._children, self.estimate = children, min(UNKNOWN, sum([each.estimate for each in children]))
        self._selected: list[BitMap] = []

    def select(self, within: BitMap, work: Work) -> BitMap:
        self._selected = [child.select(within, work) for child in self._children]
        return BitMap.union(NO_DOCUMENTS, *self._selected)

    def scored(self, matches: BitMap, weight: float, work: Work) -> Iterator[Scored]:
        for child, selected in zip(self._children, self._selected, strict=False):
            yield from child.scored(matches & selected, weight, work)


class Not(Matcher):
    """A complement."""

    def __init__(self, child: Matcher) -> None:
        self._child = child

    def select(self, within: BitMap, work: Work) -> BitMap:
        return within - self._child.select(within, work)


class Optional(Matcher):
    """Matches every document, and scores those that match its child."""

    def __init__(self, child: Matcher) -> None:
        self._child = child

    def scored(self, matches: BitMap, weight: float, work: Work) -> Iterator[Scored]:
        return self._child.scored(self._child.select(matches, work), weight, work)


class Weighted(Matcher):
    """Multiplies its child's scores."""

    def __init__(self, child: Matcher, weight: float) -> None:
        self._child, self._weight, self.estimate = child, weight, child.estimate

    def select(self, within: BitMap, work: Work) -> BitMap:
        return self._child.select(within, work)

    def scored(self, matches: BitMap, weight: float, work: Work) -> Iterator[Scored]:
        return self._child.scored(matches, weight * self._weight, work)


class Between(Matcher):
    """A numeric range, inclusive."""

    def __init__(self, column: NumberColumn, low: float, high: float) -> None:
        self._column, self._low, self._high = column, low, high
        self._positions = column.positions_between(low, high)
        self.estimate = len(self._positions)

    def select(self, within: BitMap, work: Work) -> BitMap:
        if self.estimate == self._column.entry_count:
            return within & self._column.present
        if self.estimate > 4 * len(within):
            return self._checked(within, work)
        work.charge(self.estimate / 5)
        return within & self._column.documents_at(self._positions)

    def _checked(self, within: BitMap, work: Work) -> BitMap:
        work.charge(self._column.count_values(within) / 2)
        low, high, stored, found = self._low, self._high, self._column.stored, []
        for each in within:
            value = stored[each]
            if low <= value <= high if type(value) is float else value and any(low <= one <= high for one in value):
                found.append(each)
        return BitMap(found)


class Near(Between):
    """A circle on the earth. Its candidates are in a band of latitudes."""

    def __init__(self, column: GeoColumn, center: Point, radius_m: float) -> None:
        degrees = math.degrees(radius_m / EARTH_RADIUS_M) + 1e-9
        super().__init__(column, center[1] - degrees, center[1] + degrees)
        self._center, self._radius_m = center, radius_m

    def select(self, within: BitMap, work: Work) -> BitMap:
        if self.estimate < 8 * len(within):
            work.charge(self.estimate / 5)
            within = within & self._column.documents_at(self._positions)
        work.charge(2 * self._column.count_values(within))
        center, radius_m, points_of = self._center, self._radius_m, self._column.values_of
        return BitMap([each for each in within if any(is_within(center, at, radius_m) for at in points_of(each))])


class WithinDistance(Matcher):
    """A vector range."""

    estimate = UNKNOWN + 1

    def __init__(self, measure: Callable[[BitMap, Work], dict[int, float]]) -> None:
        self._measure = measure

    @cached_property
    def distances(self) -> dict[int, float]:
        """Those of the documents selected so far."""
        return {}

    def select(self, within: BitMap, work: Work) -> BitMap:
        self.distances.update(found := self._measure(within, work))
        return BitMap(found)
