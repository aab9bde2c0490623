"""Reads the index definitions that RediSearch 2.0 and later save, as the commands that create them."""

from __future__ import annotations

from collections.abc import Iterable
from typing import NamedTuple

from redraft.rdb.errors import PayloadError

TYPE_NAME, VALKEY_TYPE_NAME = "ft_index0", "Vk-Search"
VERSIONS = range(17, 28)
DEFAULT_EF_RUNTIME = 10
"""It is left out, so that the target uses its own default."""
DEFAULT_FIELDS = {b"LANGUAGE_FIELD": b"__language", b"PAYLOAD_FIELD": b"__payload"}
"""Old versions report these for every index."""
SYNONYMS, PHONETICS = "synonyms", "phonetic matching"

# The versions that changed the layout.
_PATHS, _BLOB_SIZE, _MULTIPLE, _COORDINATES, _INDEX_ALL, _NO_CAPACITY, _RERANK = 18, 20, 21, 23, 24, 25, 27

_HAS_STOPWORDS, _HAS_SYNONYMS = 0x8, 0x100
_OMITTED = {_HAS_SYNONYMS: SYNONYMS, 0x200: "TEMPORARY", 0x400: PHONETICS}
_KINDS = {1: b"TEXT", 2: b"NUMERIC", 4: b"GEO", 8: b"TAG", 16: b"VECTOR", 32: b"GEOSHAPE"}
_FLAGS = {
    0x2: b"NOSTEM", 0x40: b"WITHSUFFIXTRIE", 0x100: b"INDEXEMPTY", 0x200: b"INDEXMISSING", 0x4: b"NOINDEX",
    0x1: b"SORTABLE", 0x20: b"UNF",
}  # fmt: skip
_FLAT, _HNSW, _TIERED, _SVS = range(4)
_ALGORITHMS = {_FLAT: b"FLAT", _HNSW: b"HNSW", _SVS: b"SVS-VAMANA"}
_ELEMENTS = (b"FLOAT32", b"FLOAT64", b"BFLOAT16", b"FLOAT16", b"INT8", b"UINT8")
_METRICS = (b"L2", b"IP", b"COSINE")
_LANGUAGES = (
    b"english arabic basque catalan chinese danish dutch finnish french german greek hindi hungarian italian "
    b"indonesian irish lithuanian nepali norwegian portuguese romanian russian spanish swedish tamil turkish armenian "
    b"serbian yiddish tagalog malay"
)


class SourceIndex(NamedTuple):
    """An index of another server. An option that redraft lacks stays in its command, or is named in `omitted`."""

    name: bytes
    commands: list[list[bytes]]
    """FT.CREATE, and perhaps FT.ALTER."""
    aliases: list[bytes]
    omitted: list[str]


def maybe_indexes(version: int, items: Iterable[object]) -> list[SourceIndex] | None:
    """The indexes in the items of an auxiliary record, or None if its layout is unknown."""
    try:
        return _Parser(version, items).indexes() if version in VERSIONS else None
    except PayloadError, LookupError:
        return None


class _Parser:
    def __init__(self, version: int, items: Iterable[object]) -> None:
        self._version, self._items = version, iter(items)

    def _next[T](self, kind: type[T]) -> T:
        if not isinstance(item := next(self._items, None), kind):
            raise PayloadError("an unexpected item in an index definition")
        return item

    def _numbers(self, count: int) -> list[int]:
        return [self._next(int) for _ in range(count)]

    def _text(self) -> bytes:
        return self._next(bytes).removesuffix(b"\0")

    def _texts(self) -> list[bytes]:
        return [self._text() for _ in range(self._next(int))]

    def indexes(self) -> list[SourceIndex]:
        self._next(int)  # whether the record precedes the keys
        found = [self._index() for _ in range(self._next(int))]
        self._next(type(None))
        return sorted(found)

    def _index(self) -> SourceIndex:
        name, flags = self._text(), self._next(int)
        fields = [word for _ in range(self._next(int)) for word in self._field()]
        words = [b"FT.CREATE", name, b"ON", self._text(), b"PREFIX", *with_count(self._texts())]
        for option in (b"FILTER", b"LANGUAGE_FIELD", b"SCORE_FIELD", b"PAYLOAD_FIELD"):
            if self._next(int) and (value := self._text()) != DEFAULT_FIELDS.get(option):
                words += [option, value]
        words += [b"SCORE", b"%r" % self._next(float), b"LANGUAGE", _LANGUAGES.split()[self._next(int)]]
        self._numbers(self._version >= _INDEX_ALL)
        if flags & _HAS_STOPWORDS:
            words += [b"STOPWORDS", *with_count(self._texts())]
        for _ in range(self._next(int) if flags & _HAS_SYNONYMS else 0):
            self._text()
            self._texts()
        self._next(int)  # the timeout of TEMPORARY
        omitted = [each for bit, each in _OMITTED.items() if flags & bit]
        return SourceIndex(name, [[*words, b"SCHEMA", *fields]], self._texts(), omitted)

    def _field(self) -> list[bytes]:
        name = self._text()
        identifier = self._text() if self._version >= _PATHS and self._next(int) else name
        code, options, _ = self._numbers(3)
        words = [identifier, b"AS", name, kind := _KINDS[code]]
        if kind == b"TEXT":
            self._next(int)  # its number
            words += [b"WEIGHT", b"%r" % self._next(float)]
        elif kind == b"TAG":
            words += [b"CASESENSITIVE"] if self._next(int) & 1 else []
            words += [b"SEPARATOR", separator] if (separator := self._text()) else []
        elif kind == b"VECTOR":
            words += self._vector()
        elif kind == b"GEOSHAPE":
            self._numbers(self._version >= _COORDINATES)
        return words + [flag for bit, flag in _FLAGS.items() if options & bit]

    def _vector(self) -> list[bytes]:
        version = self._version
        self._numbers(version >= _BLOB_SIZE)
        if (algorithm := self._next(int)) == _TIERED:
            algorithm, _ = self._numbers(2)
        element, dimensions, metric = self._numbers(3)
        words = [b"TYPE", _ELEMENTS[element], b"DIM", b"%d" % dimensions, b"DISTANCE_METRIC", _METRICS[metric]]
        self._numbers((version >= _MULTIPLE) + (version < _NO_CAPACITY))
        if algorithm == _HNSW:
            links, construction, runtime = self._numbers(3)
            words += [b"M", b"%d" % links, b"EF_CONSTRUCTION", b"%d" % construction]
            words += [] if runtime == DEFAULT_EF_RUNTIME else [b"EF_RUNTIME", b"%d" % runtime]
        else:
            self._numbers(5 if algorithm == _SVS else version < _NO_CAPACITY)  # tuning parameters
        if algorithm != _FLAT and version >= _NO_CAPACITY:
            self._next(float)  # EPSILON
        self._numbers(algorithm == _HNSW and version >= _RERANK)
        return [_ALGORITHMS[algorithm], *with_count(words)]


def with_count(words: list[bytes]) -> list[bytes]:
    """Arguments after their number."""
    return [b"%d" % len(words), *words]
