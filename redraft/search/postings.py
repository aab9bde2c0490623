"""An inverted index: the documents of each term."""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable
from itertools import pairwise, takewhile

from pyroaring import BitMap
from sortedcontainers import SortedList

from redraft.search.unicode import characters
from redraft.search.words import is_within
from redraft.search.work import Work

TERM_BYTES, BITMAP_BYTES, POSTING_BYTES = 130, 250, 2
NO_DOCUMENTS = BitMap()


class Postings:
    """Most terms are in one document, which is then held without a bitmap."""

    __slots__ = ("documents", "memory_bytes", "term_bytes", "terms")

    def __init__(self) -> None:
        self.documents: dict[bytes, int | BitMap] = {}
        self.terms: SortedList[bytes] = SortedList()
        self.memory_bytes = self.term_bytes = 0

    def add(self, number: int, terms: Iterable[bytes]) -> list[bytes]:
        """Add a document to distinct terms. Returns those that are new."""
        documents, new = self.documents, []
        for term in terms:
            found = documents.get(term)
            if found is None:
                documents[term] = number
                new.append(term)
                self.memory_bytes += TERM_BYTES + len(term)
            elif isinstance(found, int):
                documents[term] = BitMap((found, number))
                self.memory_bytes += BITMAP_BYTES + POSTING_BYTES
            else:
                found.add(number)
                self.memory_bytes += POSTING_BYTES
        for term in new:
            self.terms.add(term)
            self.term_bytes += len(term)
        return new

    def remove(self, number: int, terms: Iterable[bytes]) -> list[bytes]:
        """The reverse of `add`. Returns the terms that are gone."""
        documents, gone = self.documents, []
        for term in terms:
            found = documents[term]
            if isinstance(found, int):
                del documents[term]
                self.terms.remove(term)
                gone.append(term)
                self.term_bytes -= len(term)
                self.memory_bytes -= TERM_BYTES + len(term)
                continue
            found.remove(number)
            self.memory_bytes -= POSTING_BYTES
            if len(found) == 1:
                documents[term] = found[0]
                self.memory_bytes -= BITMAP_BYTES
        return gone

    def union(self, terms: Iterable[bytes], work: Work) -> BitMap:
        """The documents with any of the terms. The result must not be changed."""
        found = [each for each in map(self.documents.get, terms) if each is not None]
        bitmaps = [each for each in found if not isinstance(each, int)]
        if len(bitmaps) < len(found):
            bitmaps.append(BitMap([each for each in found if isinstance(each, int)]))
        if len(bitmaps) < 2:
            return bitmaps[0] if bitmaps else NO_DOCUMENTS
        work.charge(len(found) + sum(map(len, bitmaps)) / 200)
        return BitMap.union(*bitmaps)

    def starting_with(self, prefix: bytes, work: Work) -> list[bytes]:
        """The terms with a prefix."""
        terms = list(takewhile(lambda term: term.startswith(prefix), self.terms.irange(prefix)))
        work.charge(len(terms) / 4)
        return terms

    def matching(self, matches: Callable[[bytes], object], work: Work, cost: float = 0.2) -> list[bytes]:
        """The terms that pass a test."""
        work.charge(cost * (len(self.documents) + self.term_bytes / 100))
        return list(filter(matches, self.documents))

    def similar_to(self, word: bytes, max_edits: int, work: Work) -> list[bytes]:
        """The terms within a Levenshtein distance. Each has one of `max_edits` + 1 parts of the word unchanged."""
        work.charge(2 * len(word))
        letters = characters(word)
        ends = [len(letters) * part // (max_edits + 1) for part in range(max_edits + 2)]
        parts = [letters[start:end].encode(errors="surrogateescape") for start, end in pairwise(ends)]
        candidates = self.matching(re.compile(b"|".join(map(re.escape, parts))).search, work, 0.4)
        work.charge(len(candidates))
        candidates = [each for each in candidates if abs(len(characters(each)) - len(letters)) <= max_edits]
        work.charge(len(candidates) * len(letters) ** 2 / 6)
        return [each for each in candidates if is_within(letters, characters(each), max_edits)]

    def parts(self) -> list[object]:
        """The large containers, for lazy freeing."""
        return [self.documents, list(self.terms)]
