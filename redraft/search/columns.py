"""The part of an index for one field, of each kind except VECTOR (`vectors`). Documents are numbered by their index.

A column keeps each document's values, so that removing and sorting never read a key.
"""

from __future__ import annotations

import math
from array import array
from collections.abc import Container, Iterable
from functools import cache
from itertools import filterfalse
from typing import Any

import Stemmer
from pyroaring import BitMap
from sortedcontainers import SortedList

from redraft.search.numbers import Point
from redraft.search.postings import Postings
from redraft.search.schema import Field
from redraft.search.unicode import is_letters, lowered
from redraft.search.words import words_of
from redraft.values.sizes import STRING_BYTES

SLOT_BYTES, ENTRY_BYTES, STEM_BYTES = 8, 130, 200
AFTER_ALL = math.inf


class Column:
    """The values of one field. A subclass chooses their stored form, and indexes it."""

    def __init__(self, field: Field) -> None:
        self.field = field
        self.stored: list[Any] = []
        """By document; None if it lacks the field."""
        self.present = BitMap()
        self._held_bytes = 0

    def memory_bytes(self) -> int:
        """Estimated memory usage."""
        return SLOT_BYTES * len(self.stored) + self._held_bytes

    def set(self, number: int, values: list[Any]) -> None:
        """Replace a document's values. The numbers of new documents are consecutive."""
        if number == len(self.stored):
            self.stored.append(None)
        old, new = self.stored[number], self._stored_form(values) if values else None
        if old == new:
            return
        self.stored[number] = new
        if old is not None:
            self._update(number, old, -1)
            self.present.remove(number)
        if new is not None:
            self._update(number, new, 1)
            self.present.add(number)

    def _stored_form(self, values: list[Any]) -> Any:
        return values[0] if len(values) == 1 else tuple(values)

    def _update(self, number: int, stored: Any, sign: int) -> None:
        """Index a stored form, or with a negative sign remove it."""
        raise NotImplementedError

    def values_of(self, number: int) -> tuple[Any, ...]:
        """A document's values, in the default stored form."""
        return _as_tuple(self.stored[number])

    def maybe_sort_values(self, numbers: Iterable[int]) -> list[Any] | None:
        """What these documents are sorted by, or None if that must be read from their keys."""
        return None

    def parts(self) -> list[object]:
        """The large containers, for lazy freeing."""
        return [self.stored]


def _as_tuple(stored: Any) -> tuple[Any, ...]:
    return stored if type(stored) is tuple else () if stored is None else (stored,)


def _firsts(stored: list[Any], numbers: Iterable[int]) -> list[Any]:
    return [each[0] if type(each) is tuple else each for each in map(stored.__getitem__, numbers)]


class NumberColumn(Column):
    """A NUMERIC field."""

    def __init__(self, field: Field) -> None:
        super().__init__(field)
        self._entries: SortedList[tuple[float, float]] = SortedList()
        """Each `_keys` of each document, with the document."""

    def _stored_form(self, values: list[Any]) -> Any:
        """Negative zero becomes zero. They are equal, so `set` would keep whichever came first."""
        return super()._stored_form([each or 0.0 for each in values] if 0.0 in values else values)

    def _keys(self, stored: Any) -> Iterable[float]:
        return _as_tuple(stored)

    def _update(self, number: int, stored: Any, sign: int) -> None:
        for key in self._keys(stored):
            (self._entries.add if sign > 0 else self._entries.remove)((key, number))
            self._held_bytes += sign * ENTRY_BYTES

    def positions_between(self, low: float, high: float) -> range:
        """The entries from `low` to `high`, inclusive."""
        return range(self._entries.bisect_left((low, -1)), self._entries.bisect_left((high, AFTER_ALL)))

    def documents_at(self, positions: range) -> BitMap:
        """The documents of some entries."""
        return BitMap([int(each[1]) for each in self._entries.islice(positions.start, positions.stop)])

    def count_values(self, documents: BitMap) -> int:
        """The values of some documents, but at least one for each."""
        if len(self._entries) == len(self.present):
            return len(documents)
        return sum([len(each) if type(each) is tuple else 1 for each in map(self.stored.__getitem__, documents)])

    @property
    def entry_count(self) -> int:
        return len(self._entries)

    def maybe_sort_values(self, numbers: Iterable[int]) -> list[Any] | None:
        return _firsts(self.stored, numbers)

    def parts(self) -> list[object]:
        return [self.stored, list(self._entries)]


class GeoColumn(NumberColumn):
    """A GEO field, whose entries are latitudes."""

    def _stored_form(self, values: list[Point]) -> Any:
        return tuple(values)

    def _keys(self, stored: Any) -> Iterable[float]:
        return [latitude for _, latitude in stored]

    def memory_bytes(self) -> int:
        return super().memory_bytes() + self._held_bytes

    def maybe_sort_values(self, numbers: Iterable[int]) -> None:
        return None


class TermColumn(Column):
    """A field with an inverted index."""

    def __init__(self, field: Field) -> None:
        super().__init__(field)
        self.postings = Postings()
        self.indexes_empty = "INDEXEMPTY" in field.flags
        self._lowers_for_sorting = "SORTABLE" in field.flags and not {"UNF", "CASESENSITIVE"} & {*field.flags}

    def memory_bytes(self) -> int:
        return super().memory_bytes() + self.postings.memory_bytes

    def parts(self) -> list[object]:
        return [self.stored, *self.postings.parts()]


class TagColumn(TermColumn):
    """A TAG field."""

    def normalized(self, tag: bytes) -> bytes:
        """A tag as it is indexed."""
        return tag if "CASESENSITIVE" in self.field.flags else lowered(tag)

    def _update(self, number: int, stored: Any, sign: int) -> None:
        values, separator = _as_tuple(stored), self.field.separator
        parts = [part for each in values for part in (each.split(separator) if separator else (each,))]
        tags = {self.normalized(each.strip()) for each in parts}
        if not self.indexes_empty:
            tags.discard(b"")
        (self.postings.add if sign > 0 else self.postings.remove)(number, tags)
        self._held_bytes += sign * (sum(map(len, values)) + (STRING_BYTES + SLOT_BYTES) * len(values))

    def maybe_sort_values(self, numbers: Iterable[int]) -> list[Any] | None:
        values = _firsts(self.stored, numbers)
        return [each and lowered(each) for each in values] if self._lowers_for_sorting else values


def delimited(words: Iterable[bytes]) -> bytes:
    """Words in a form in which a substring search finds a word or a phrase."""
    return b"\0%b\0" % b"\0\0".join(words)


@cache
def _stemmer(language: str) -> Any:
    return Stemmer.Stemmer(language, 0)


class TextColumn(TermColumn):
    """A TEXT field. It stores each document's `delimited` words, and before them a SORTABLE field's text."""

    def __init__(self, field: Field, language: str, stopwords: Container[bytes]) -> None:
        super().__init__(field)
        self._stopwords = stopwords
        self._language, self._has_stems = language, "NOSTEM" not in field.flags
        self._is_sortable = "SORTABLE" in field.flags
        self._by_stem: dict[bytes, set[bytes]] = {}
        """The terms that differ from their stem."""
        self.lengths = array("I")
        """The number of each document's words."""
        self.total_length = 0

    def set(self, number: int, values: list[Any]) -> None:
        if number == len(self.lengths):
            self.lengths.append(0)
        super().set(number, values)

    def _stored_form(self, values: list[bytes]) -> Any:
        # Further zero bytes keep a phrase from spanning two values.
        text = b"\0\0".join([delimited(filterfalse(self._stopwords.__contains__, words_of(each))) for each in values])
        first = lowered(values[0]) if self._lowers_for_sorting else values[0] if self._is_sortable else b""
        return (first, text, b"" in values) if self._is_sortable or self.indexes_empty else text

    def text_of(self, number: int) -> bytes:
        """A document's `delimited` words."""
        stored = self.stored[number]
        return stored[1] if type(stored) is tuple else stored or b""

    def _update(self, number: int, stored: Any, sign: int) -> None:
        first, text, has_empty = stored if type(stored) is tuple else (b"", stored, False)
        words = list(filter(None, text.split(b"\0")))
        terms = {*words, b""} if has_empty and self.indexes_empty else {*words}
        self.lengths[number] = len(words) if sign > 0 else 0
        self.total_length += sign * len(words)
        self._held_bytes += sign * (len(text) + STRING_BYTES + 4 + (len(first) + 100 if type(stored) is tuple else 0))
        for term in (self.postings.add if sign > 0 else self.postings.remove)(number, terms):
            if (stem := self._stem(term)) != term:
                self._held_bytes += sign * STEM_BYTES
                self._by_stem.setdefault(stem, set()).symmetric_difference_update((term,))
                if not self._by_stem[stem]:
                    del self._by_stem[stem]

    def _stem(self, word: bytes, language: str = "") -> bytes:
        if not self._has_stems or not is_letters(word):
            return word
        return str(_stemmer(language or self._language).stemWord(word.decode())).encode()

    def variants_of(self, word: bytes, language: str) -> list[bytes]:
        """A word, its stem in a language or else in the index's, and the terms that have that stem."""
        return [*{word, (stem := self._stem(word, language)), *self._by_stem.get(stem, ())}]

    def maybe_sort_values(self, numbers: Iterable[int]) -> list[Any] | None:
        return _firsts(self.stored, numbers) if self._is_sortable else None

    def parts(self) -> list[object]:
        return [*super().parts(), self._by_stem]
