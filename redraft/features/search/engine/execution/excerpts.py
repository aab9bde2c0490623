"""HIGHLIGHT and SUMMARIZE. As in RediSearch, a word by which a document matched counts in all its TEXT fields."""

from __future__ import annotations

import re
from collections.abc import Container, Sequence
from dataclasses import dataclass, field

import numpy

from redraft.errors import CommandError
from redraft.features.search.engine.execution.matchers import Keys, Matcher
from redraft.features.search.engine.execution.scoring import rounded_idf
from redraft.features.search.engine.index.snapshot import Snapshot
from redraft.features.search.engine.messages import Excerpts, Load, Row, Summary
from redraft.features.search.engine.ordering import sorted_in_steps
from redraft.features.search.engine.schema import TEXT
from redraft.features.search.engine.unicode import lowered
from redraft.features.search.engine.words import WORD_BYTE, unescaped
from redraft.features.search.engine.work import Computation, spans
from redraft.resp.budget import TOO_LARGE

MAX_DISTANCE = 8
"""A match that is more words than this after the previous one begins a new fragment."""
WORD_BYTES = 6
"""Converts LEN to bytes."""
_WORDS = re.compile(f"{WORD_BYTE}++".encode()).finditer
_SEPARATORS = b" \t!\"#$%&'()*+,-./:;<=>?@[]^`{|}~"
_LETTERS = bytes(each for each in range(256) if each not in _SEPARATORS)
_SPACES = re.compile(rb"\s+")

type _Words = dict[bytes, float]
"""The words by which a document matched. A rarer one has a higher score."""


@dataclass(slots=True)
class _Fragment:
    start: int
    end: int = 0
    other_words: int = 0
    scores: _Words = field(default_factory=dict)
    text: bytearray = field(default_factory=bytearray)
    """With the tags."""


class Excerpter:
    """Rewrites the fields of the rows of one `Fetch`."""

    def __init__(self, snapshot: Snapshot, excerpts: Excerpts, load: Load) -> None:
        self._snapshot, self._excerpts, schema = snapshot, excerpts, snapshot.index.schema
        self._stopwords, self._words = schema.stopword_set(), dict[bytes, _Words]()
        self._identifiers = {name: identifier for identifier, name in load.fields}
        self._names = {
            name: each.name
            for each in schema.text_fields()
            for name in (each.identifier, each.name)
            if "NOINDEX" not in each.flags
        }

    def find_words(self, matcher: Matcher, keys: list[bytes]) -> Computation[None]:
        """Prepare for the rows with these keys."""
        statistics = self._excerpts.statistics
        for table, visible, _ in self._snapshot.views:
            if (matches := (yield from Keys(keys).select(table, visible))) is None:
                continue
            for term, documents, _ in (yield from matcher.scored(table, matches, 1.0)):
                score, positions = rounded_idf(statistics, term.number) if statistics else 1.0, documents.nonzero()[0]
                for searched, column, codes in (yield from term.codes(table)):
                    for rows, owners in column.divided_rows_of(positions) if searched.kind == TEXT else ():
                        found = numpy.isin(column.values[rows], codes).nonzero()[0]
                        yield 40 + (len(rows) + len(codes)) / 100
                        for at in found:
                            words = self._words.setdefault(table.keys[positions[owners[at]]], {})
                            words.setdefault(column.terms[column.values[rows[at]]], score)
                            yield 2

    def rewrite(self, row: Row, max_bytes: int) -> Computation[None]:
        """Raises CommandError."""
        words, excerpts = self._words.pop(row.key, {}), self._excerpts
        for name, text in row.fields.items():
            indexed = self._names.get(self._identifiers.get(name, name))
            tags = excerpts.tags.get(name) or excerpts.tags.get(indexed) or excerpts.tags.get(None)
            summary = excerpts.summaries.get(name) or excerpts.summaries.get(indexed) or excerpts.summaries.get(None)
            yield 2
            if not isinstance(text, bytes) or not (tags or summary):
                continue
            fragments = []
            if words and indexed is not None:
                fragments = yield from _fragments(text, words, self._stopwords, tags or (b"", b""), max_bytes)
            if fragments:
                text = yield from _summary(text, fragments, summary, max_bytes) if summary else _whole(text, fragments)
            elif summary and not tags:
                text = yield from _beginning(text, summary)
            row.fields[name], max_bytes = text, max_bytes - len(text)


def _fragments(
    text: bytes, words: _Words, stopwords: Container[bytes], tags: tuple[bytes, bytes], max_bytes: int
) -> Computation[list[_Fragment]]:
    fragments, skipped = list[_Fragment](), MAX_DISTANCE
    for found in _WORDS(text):
        yield 2
        if (word := unescaped(lowered(found[0]))) not in words:
            skipped += word not in stopwords
            continue
        if skipped >= MAX_DISTANCE:
            fragments.append(last := _Fragment(found.start()))
        else:
            last.text += text[last.end : found.start()]
            last.other_words += skipped
        last.text += (marked := found[0].join(tags))
        last.end, last.scores[word], skipped = found.end(), words[word], 0
        if (max_bytes := max_bytes - len(marked)) < 0:
            raise CommandError(TOO_LARGE)
        yield 2 + len(marked) / 1000
    return fragments


def _whole(text: bytes, fragments: Sequence[_Fragment]) -> Computation[bytes]:
    result, end = bytearray(), 0
    for each in fragments:
        result += text[end : each.start] + each.text
        end = each.end
        yield 1 + len(each.text) / 1000
    return bytes(result) + text[end:]


def _summary(text: bytes, fragments: Sequence[_Fragment], summary: Summary, max_bytes: int) -> Computation[bytes]:
    """The best fragments in their original order, each with the whole words around it that fit."""
    ranks, result = [], bytearray()
    for at, each in enumerate(fragments):
        ranks.append((-sum(each.scores.values()), at))
        yield 1
    worst, best = (yield from sorted_in_steps([*ranks]))[min(summary.fragments, len(ranks)) - 1], []
    for rank, each in zip(ranks, fragments, strict=True):
        best += [each] if summary.fragments and rank <= worst else []
        yield 1
    for at, each in enumerate(best):
        before = after = b""
        if summary.words > each.other_words:
            reach = (summary.words - each.other_words) // 2 * WORD_BYTES
            start = max(each.start - reach, best[at - 1].end if at else 0)
            end = min(each.end + reach, best[at + 1].start if at + 1 < len(best) else len(text))
            before = text[start : each.start].lstrip(_LETTERS).lstrip(_SEPARATORS)
            after = text[each.end : end + 1].rstrip(_LETTERS).rstrip(_SEPARATORS) or text[each.end : each.end + 1]
        result += (yield from _single_spaced(before + each.text + after)) + summary.separator
        if len(result) > max_bytes:
            raise CommandError(TOO_LARGE)
    return bytes(result)


def _beginning(text: bytes, summary: Summary) -> Computation[bytes]:
    """The summary of a field without matches."""
    head = yield from _single_spaced(text[: (size := WORD_BYTES * (summary.words * summary.fragments + 1))])
    return (head if len(text) <= size else head.rstrip(_LETTERS)).rstrip()


def _single_spaced(text: bytes) -> Computation[bytes]:
    result = bytearray()
    for span in spans(len(text), 4096):
        result[-1:] = _SPACES.sub(b" ", result[-1:] + text[span])
        yield 5 + (span.stop - span.start) / 20
    return bytes(result)
