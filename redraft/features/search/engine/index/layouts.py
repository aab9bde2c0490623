"""The columns that a schema needs. Each is named by its role and its field."""

from __future__ import annotations

import re
from array import array
from collections.abc import Container, Iterator
from functools import cache, lru_cache, partial
from itertools import filterfalse
from typing import Any

import numpy
from xxhash import xxh32_intdigest as hash_of

from redraft.features.search.engine.index.columns import STRINGS, Array, Column, Layout
from redraft.features.search.engine.index.postings import invert, postings_of
from redraft.features.search.engine.index.quantization import derive_from_vectors
from redraft.features.search.engine.schema import GEO, NUMERIC, TAG, TEXT, Field, Schema
from redraft.features.search.engine.unicode import folded, lowered
from redraft.features.search.engine.vectors import type_code_of
from redraft.features.search.engine.words import breaks_in, stem_of, words_of
from redraft.features.search.engine.work import Computation

type Name = tuple[str, bytes]

VALUES = "values"
"""A field's numbers, points or vectors, or its first string."""
TERMS = "terms"
"""Its words or tags, with postings."""
LOWERED = "lowered"
"""Its first string, case-folded, if it is sorted by that."""
DEADLINE, FAILURE, IRREGULAR, FINGERPRINT = (
    ("deadline", b""),
    ("failure", b""),
    ("irregular", b""),
    ("fingerprint", b""),
)
"""These follow a document's fields: when its key expires, why it is left out, `Source.irregular`, and a hash of the
rest."""
SCORE = ("score", b"")
"""With SCORE_FIELD, this precedes the fingerprint."""

SKETCH_SIZE, MAX_CACHED_BYTES = 512, 32
PIECE_BYTES = 2048
"""A large value is converted about this much at a time."""
_CHARACTER_START = re.compile(rb"[^\x80-\xbf]")
GAP = b"\0"
"""In a TEXT field's words, this separates values, and stands for a value without words."""
EMPTY = b""
"""The term of an empty value, with INDEXEMPTY."""


def layouts_of(schema: Schema) -> dict[Name, Layout]:
    """The columns of a schema."""
    found: dict[Name, Layout] = {}
    for source, field in enumerate(schema.fields):
        found |= {(role, field.name): each for role, each in _field_layouts(schema, field, source).items()}
    scores = [] if schema.score_field is None else [(SCORE, "d")]
    for at, (name, type_code) in enumerate(
        ((DEADLINE, "q"), (FAILURE, STRINGS), (IRREGULAR, STRINGS), *scores, (FINGERPRINT, "Q"))
    ):
        found[name] = Layout(len(schema.fields) + at, type_code)
    return found


def _field_layouts(schema: Schema, field: Field, source: int) -> dict[str, Layout]:
    if (options := field.vector) is not None:
        derive = partial(derive_from_vectors, options)
        return {VALUES: Layout(source, type_code_of(options), width=options.dimensions, derive=derive)}
    if field.kind == NUMERIC:
        return {VALUES: Layout(source, "d", derive=_derive_from_numbers)}
    if field.kind == GEO:
        return {VALUES: Layout(source, "d", lambda *points: [array("d", each) for each in points], width=2)}
    if field.kind == TEXT:
        words = partial(_words, schema.stopword_set(), "INDEXEMPTY" in field.flags)
        in_pieces = partial(_words_in_pieces, *words.args)
        hash_term = _term_hasher("" if "NOSTEM" in field.flags else schema.language)
        found = {
            TERMS: Layout(source, STRINGS, words, hash_term=hash_term, derive=_derive_from_words, in_pieces=in_pieces)
        }
    else:
        tags, in_pieces = partial(_tags, field), partial(_tags_in_pieces, field)
        found = {TERMS: Layout(source, STRINGS, tags, derive=invert, repeats=True, in_pieces=in_pieces)}
    if schema.lowers(field):
        found[LOWERED] = Layout(source, STRINGS, _folded, repeats=field.kind == TAG, in_pieces=_folded_in_pieces)
    if field.kind == TAG or ("SORTABLE" in field.flags and LOWERED not in found):
        found[VALUES] = Layout(source, STRINGS, (lambda *values: values[:1]) if schema.is_json else None)
    return found


def normalized_tag(field: Field, tag: bytes) -> bytes:
    """A tag as it is indexed."""
    return tag if "CASESENSITIVE" in field.flags else lowered(tag)


def _tags(field: Field, *values: bytes) -> list[bytes]:
    parts = field.separator.join(values).split(field.separator) if field.separator and values else values
    tags = [normalized_tag(field, each.strip()) for each in parts]
    return tags if EMPTY not in tags or "INDEXEMPTY" in field.flags else [*filter(None, tags)]


def _words(stopwords: Container[bytes], indexes_empty: bool, *values: bytes) -> list[bytes]:
    words: list[bytes] = []
    for value in values:
        if words:
            words.append(GAP)
        words += filterfalse(stopwords.__contains__, words_of(value)) if value else [EMPTY] * indexes_empty
    return words or [GAP] * bool(values)


def _folded(*values: bytes) -> list[bytes]:
    return [*map(folded, values[:1])]


def _pieces(text: bytes, breaks: re.Pattern[bytes]) -> Iterator[bytes]:
    """Divide a text before some matches of a pattern."""
    start = 0
    while found := breaks.search(text, start + PIECE_BYTES):
        yield text[start : found.start()]
        start = found.start()
    yield text[start:]


def _tags_in_pieces(field: Field, values: list[bytes]) -> Iterator[tuple[list[bytes], int]]:
    breaks = re.compile(re.escape(field.separator))
    for value in values:
        for at, piece in enumerate(_pieces(value, breaks) if field.separator else [value]):
            yield _tags(field, piece.removeprefix(field.separator) if at else piece), len(piece)


def _words_in_pieces(
    stopwords: Container[bytes], indexes_empty: bool, values: list[bytes]
) -> Iterator[tuple[list[bytes], int]]:
    has_words = False
    for value in values:
        yield [GAP] * has_words, 0
        for piece in _pieces(value, breaks_in(value)):
            words = _words(stopwords, indexes_empty, piece)
            has_words |= words != [GAP]
            yield [] if words == [GAP] else words, len(piece)
    yield [GAP] * (not has_words), 0


def _folded_in_pieces(values: list[bytes]) -> Iterator[tuple[list[bytes], int]]:
    parts = []
    for piece in _pieces(values[0], _CHARACTER_START):
        parts.append(folded(piece))
        yield [], len(piece)
    yield [b"".join(parts)], 0


@cache
def _term_hasher(language: str) -> Any:
    """The high half of a term's hash comes from the term, and the low half from its stem."""

    def hashed(term: bytes) -> int:
        return hash_of(term) << 32 | hash_of(stem_of(term, language) if language else term)

    cached = lru_cache(1 << 16)(hashed)
    return lambda term: cached(term) if len(term) <= MAX_CACHED_BYTES else hashed(term)


def terms_with_stem(column: Column, stem: bytes, language: str) -> list[int]:
    """The codes of the words that have a stem, and differ from it."""
    stemmed, lowest = column.derived["stemmed"], hash_of(stem) << 31
    if (first := stemmed.searchsorted(lowest)) == len(stemmed) or stemmed.item(first) >= lowest + (1 << 31):
        return []
    codes = (stemmed[first : stemmed.searchsorted(lowest + (1 << 31) - 1)] - lowest).tolist()
    return [each for each in codes if stem_of(column.terms[each], language) == stem]


def _derive_from_words(column: Column) -> Computation[dict[str, Array]]:
    """The postings; the number of each document's words; the codes of the words that differ from their stems, each
    below that stem's hash; and the lowest hashes, from which the distinct words of several segments are estimated."""
    column.derived = yield from invert(column)
    lengths = numpy.diff(column.starts)
    markers = numpy.array([code for each in (GAP, EMPTY) if (code := column.code_of(each)) >= 0], numpy.intp)
    for positions, frequencies in postings_of(column, markers):
        lengths[positions] -= frequencies
    hashes = column.hashes
    assert hashes is not None
    stems, sketch = hashes & 0xFFFF_FFFF, hashes >> 32
    codes = (stems != sketch).nonzero()[0]
    yield 20 + len(hashes) / 200
    (stemmed := stems[codes].astype(numpy.int64) << 31 | codes).sort()
    yield 10 + len(codes) / 50
    sketch = numpy.partition(sketch, SKETCH_SIZE)[:SKETCH_SIZE].copy() if len(sketch) > SKETCH_SIZE else sketch
    total = lengths.sum(keepdims=True)
    return column.derived | {"lengths": lengths, "total_length": total, "stemmed": stemmed, "sketch": sketch}


def _derive_from_numbers(column: Column) -> Computation[dict[str, Array]]:
    """The lowest and the highest number. Negative zero becomes zero."""
    column.values += 0.0
    yield 10 + len(column.values) / 500
    return {"range": numpy.array([column.values.min(initial=numpy.inf), column.values.max(initial=-numpy.inf)])}
