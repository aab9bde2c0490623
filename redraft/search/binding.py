"""Turns a parsed query into the matchers for one index. Their structure depends only on the query and the schema."""

from __future__ import annotations

import math
from collections.abc import Callable, Collection, Sequence
from functools import partial
from typing import Any

from redraft.common import glob
from redraft.errors import CommandError
from redraft.search import matchers, query
from redraft.search.columns import GeoColumn, NumberColumn, TagColumn, TermColumn, TextColumn
from redraft.search.index import Index
from redraft.search.matchers import Among, Matcher, Term, WithinDistance
from redraft.search.messages import Search
from redraft.search.numbers import maybe_number, maybe_point
from redraft.search.query import Node, Pattern, Phrase, Word
from redraft.search.query_syntax import distance_name, substituted
from redraft.search.schema import GEO, NUMERIC, TAG, TEXT, VECTOR
from redraft.search.unicode import lowered
from redraft.search.words import unescaped, words_of
from redraft.search.work import Work

METERS = {b"m": 1.0, b"km": 1000.0, b"mi": 1609.34, b"ft": 0.3048}
VECTOR_ATTRIBUTES = (b"yield_distance_as", b"ef_runtime", b"epsilon", b"hybrid_policy", b"batch_size")
"""All but the first only tune an approximate search."""
MAX_PATTERN_BYTES = 1024
MAX_WEIGHT = 1e100
"""An overflow could make a score NaN, which has no order."""


class _NoFieldError(CommandError):
    """A query names no field of the right kind, which in dialect 1 matches nothing."""


def _shown(text: bytes) -> str:
    return text[:64].decode("latin-1")


def require_attributes(attributes: Collection[bytes], allowed: Collection[bytes]) -> None:
    """Raise CommandError for any other attribute."""
    for name in attributes:
        if name not in allowed:
            raise CommandError(f"ERR the attribute ${_shown(name)} is not supported here")


class Binding:
    """The matchers of one query."""

    def __init__(self, index: Index, search: Search, work: Work) -> None:
        self._index, self._search, self._work = index, search, work
        self._stopwords = () if search.keeps_stopwords else index.stopwords
        self._weight = 1.0
        """The product of the weights around the current node."""
        self.terms: list[Term] = []
        """By `Term.number`."""
        self.distances: dict[bytes, WithinDistance] = {}
        """The vector ranges that yield their distances, by name."""

    def bind(self, node: Node) -> Matcher:
        """The matcher of a query's filter. Raises CommandError."""
        matcher = self._bind(node, self._searched(self._index.text_columns)) or Among()
        ranges = [self._range(query.Range(*each), {}) for each in self._search.ranges]
        return matchers.AllOf([matcher, *ranges]) if ranges else matcher

    def _searched(self, columns: list[TextColumn]) -> list[TextColumn]:
        names = self._search.fields or self._index.columns
        return [each for each in columns if each.field.name in names and "NOINDEX" not in each.field.flags]

    def _bind(self, node: Node, scope: Sequence[TextColumn]) -> Matcher | None:
        """None stands for stopwords, which are left out."""
        try:
            return self._bind_node(node, scope)
        except _NoFieldError:
            if self._search.dialect > 1:
                raise
            return Among()

    def _bind_node(self, node: Node, scope: Sequence[TextColumn]) -> Matcher | None:
        match node:
            case query.Everything():
                return Matcher()
            case Word() | Pattern():
                return self._word(node, scope)
            case Phrase(text):
                return self._phrase(text, scope)
            case query.Tags(name, choices):
                return self._tags(self.column(name, TAG), choices)
            case query.Range():
                return self._range(node, {})
            case query.Missing(name):
                column = self.column(name)
                if "INDEXMISSING" not in column.field.flags:
                    raise CommandError(f"'ismissing' requires field '{_shown(name)}' to be defined with 'INDEXMISSING'")
                return matchers.Not(Among(column.present))
            case query.Scoped(names, child):
                named = [self.column(each, TEXT) for each in dict.fromkeys(names)]
                return self._bind(child, self._searched(named))
            case query.Attributed(child, attributes):
                return self._attributed(child, attributes, scope)
            case query.AllOf(children) | query.AnyOf(children):
                bound = [each for child in children if (each := self._bind(child, scope)) is not None]
                if len(bound) < 2:
                    return bound[0] if bound else None
                return matchers.AllOf(bound) if isinstance(node, query.AllOf) else matchers.AnyOf(bound)
            case query.Not(child) | query.Optional(child):
                inner = self._bind(child, scope)
                return inner and (matchers.Not(inner) if isinstance(node, query.Not) else matchers.Optional(inner))

    def column(self, name: bytes, *kinds: str) -> Any:
        """The column of a field, which must be of one of the kinds if any is given. Raises CommandError."""
        if (column := self._index.columns.get(name)) is None:
            raise _NoFieldError(f"Unknown field `{_shown(name)}`")
        if kinds and column.field.kind not in kinds:
            raise _NoFieldError(f"Expected a {' or '.join(kinds)} field, but `{_shown(name)}` is {column.field.kind}")
        return column

    def _value(self, text: bytes) -> bytes:
        self._work.charge(len(value := substituted(text, self._search.parameters)) / 50)
        return value

    def _literal(self, text: bytes) -> bytes:
        return self._value(text) if text.startswith(b"$") else unescaped(text)

    def _attributed(self, child: Node, attributes: dict[bytes, bytes], scope: Sequence[TextColumn]) -> Matcher | None:
        if isinstance(child, query.Range) and self.column(child.field).field.kind == VECTOR:
            require_attributes(attributes, (*VECTOR_ATTRIBUTES, b"weight"))
            return self._range(child, attributes)
        require_attributes(attributes, (b"weight",))
        outer, weight = self._weight, self._number(attributes.get(b"weight", b"1"))
        if not (weight >= 0 and outer * weight <= MAX_WEIGHT):
            raise CommandError(f"ERR a weight, multiplied by those around it, must be from 0 to {MAX_WEIGHT:g}")
        self._weight *= weight
        inner = self._bind(child, scope)
        self._weight = outer
        return inner and matchers.Weighted(inner, weight)

    # Words and tags.

    def _maybe_expansion(
        self, node: Word | Pattern, normalize: Callable[[bytes], bytes]
    ) -> Callable[[TermColumn], list[bytes]] | None:
        """A function that finds the terms for a pattern, or for a word with `*`."""
        text, work = node.text, self._work
        if isinstance(node, Pattern):
            if len(pattern := normalize(self._value(text)).replace(b"[", b"\\[")) > MAX_PATTERN_BYTES:
                raise CommandError(f"ERR a pattern may have at most {MAX_PATTERN_BYTES} bytes")
            work.charge(5 * len(pattern))
            return lambda column: column.postings.matching(glob.matcher(pattern), work, 1 + len(pattern) / 16)
        backslashes = len(text[:-1]) - len(text[:-1].rstrip(b"\\"))
        is_open_left, is_open_right = text.startswith(b"*"), text.endswith(b"*") and backslashes % 2 == 0
        if not (is_open_left or is_open_right):
            return None
        if not (part := normalize(self._literal(text[is_open_left : len(text) - is_open_right]))):
            raise CommandError("Syntax error: * needs a part of a word or tag")
        if not is_open_left:
            return lambda column: column.postings.starting_with(part, work)
        test = (lambda term: part in term) if is_open_right else (lambda term: term.endswith(part))
        return lambda column: column.postings.matching(test, work)

    def _word(self, node: Word | Pattern, scope: Sequence[TextColumn]) -> Matcher | None:
        if isinstance(node, Word) and node.text.startswith(b"%"):
            edits = len(node.text) - len(node.text.lstrip(b"%"))
            word = lowered(self._literal(node.text[edits:-edits]))
            return self._term(scope, lambda column: column.postings.similar_to(word, edits, self._work))
        if (expand := self._maybe_expansion(node, lowered)) is not None:
            return self._term(scope, expand)
        if not (word := lowered(self._literal(node.text))):
            return self._empty(scope)
        if word in self._stopwords:
            return None
        if self._search.is_verbatim:
            return self._term(scope, partial(_only, word))
        return self._term(scope, lambda column: column.variants_of(word, self._search.language))

    def _term(self, scope: Sequence[TextColumn], terms_of: Callable[[TextColumn], list[bytes]]) -> Term:
        self._work.charge(10 * len(scope))
        self.terms.append(Term(len(self.terms), [(each, terms_of(each)) for each in scope], self._work))
        return self.terms[-1]

    def _phrase(self, text: bytes, scope: Sequence[TextColumn]) -> Matcher | None:
        if not text:
            return self._empty(scope)
        words = [each for each in words_of(text) if each not in self._stopwords]
        terms = [self._term(scope, partial(_only, each)) for each in dict.fromkeys(words)]
        return matchers.Phrase(terms, words, scope) if len(words) > 1 else terms[0] if terms else None

    def _empty(self, columns: Sequence[TermColumn]) -> Matcher:
        if not any(each.indexes_empty for each in columns):
            raise CommandError("Use `INDEXEMPTY` in field creation in order to index and query for empty strings")
        return matchers.AnyOf([Among(each.postings.union((b"",), self._work)) for each in columns])

    def _tags(self, column: TagColumn, choices: list[Word | Phrase | Pattern]) -> Matcher:
        tags = []
        self._work.charge(3 * len(choices))
        for each in choices:
            if not isinstance(each, Phrase) and (expand := self._maybe_expansion(each, column.normalized)):
                tags += expand(column)
            elif tag := unescaped(each.text) if isinstance(each, Phrase) else self._literal(each.text):
                tags.append(column.normalized(tag))
            else:
                self._empty([column])
                tags.append(b"")
        return Among() if "NOINDEX" in column.field.flags else Among(column.postings.union(tags, self._work))

    # Ranges.

    def _number(self, word: bytes) -> float:
        sign = word[:1] if word[:2] in (b"-$", b"+$") else b""
        if (number := maybe_number(self._value(word[len(sign) :]))) is None:
            raise CommandError(f"Syntax error: expected a number, but found `{_shown(word)}`")
        return -number if sign == b"-" else number

    def _bound(self, word: bytes, inward: float) -> float:
        word = self._value(word)
        if not word.startswith(b"("):
            return self._number(word)
        return math.nan if (number := self._number(word[1:])) == inward else math.nextafter(number, inward)

    def _range(self, node: query.Range, attributes: dict[bytes, bytes]) -> Matcher:
        column, words = self.column(node.field, NUMERIC, GEO, VECTOR), node.words
        matcher: Matcher
        if isinstance(column, GeoColumn) and len(words) == 4:
            matcher = self._circle(column, words)
        elif type(column) is NumberColumn and len(words) in (1, 2):
            low, high = self._bound(words[0], math.inf), self._bound(words[-1], -math.inf)
            matcher = matchers.Between(column, low, high) if low <= high else Among()
        elif column.field.kind == VECTOR and len(words) == 3 and words[0].lower() == b"vector_range":
            if (radius := self._number(words[1])) < 0 and column.options.metric != "IP":
                raise CommandError("ERR the radius of a vector range must not be negative")
            matcher = WithinDistance(partial(column.within, self.vector(column, words[2]), radius))
            if b"yield_distance_as" in attributes:
                self.distances[distance_name(node.field, attributes, self._search.parameters)] = matcher
        else:
            raise CommandError(f"Syntax error in the range of the {column.field.kind} field `{_shown(node.field)}`")
        return Among() if "NOINDEX" in column.field.flags else matcher

    def _circle(self, column: GeoColumn, words: list[bytes]) -> Matcher:
        center = maybe_point(b"%b,%b" % (self._value(words[0]), self._value(words[1])))
        radius, meters = self._number(words[2]), METERS.get(self._value(words[3]).lower())
        if center is None or meters is None or not 0 <= radius < math.inf:
            raise CommandError(
                "Syntax error: a circle is a valid longitude and latitude, a radius, and m, km, mi or ft"
            )
        return matchers.Near(column, center, radius * meters)

    def vector(self, column: Any, word: bytes) -> Any:
        """The vector in a parameter, for a VECTOR field. Raises CommandError."""
        from redraft.search.vectors import maybe_vector

        if not word.startswith(b"$") or (vector := maybe_vector(column.options, self._value(word))) is None:
            size = f"{column.options.dimensions} finite numbers of the type {column.options.element_type}"
            raise CommandError(f"Error parsing vector similarity query: expected a parameter with {size}")
        return vector


def _only(word: bytes, column: TextColumn) -> list[bytes]:
    return [word]
