"""Reads the fields of a hash or a JSON document, without disturbing the value cache.

FT.DROPINDEX DD deletes the keys that `Source.field_values` accepts, so its rules are part of the log format.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from contextlib import suppress
from typing import Any, cast

from redraft.datatypes.json.document import Document
from redraft.datatypes.json.path import Walk, select
from redraft.datatypes.json.path_syntax import ROOTS, parse_path
from redraft.datatypes.json.text import NUMBERS, TYPE_NAMES, Json, encode
from redraft.errors import CommandError
from redraft.features.search.engine.numbers import maybe_number, maybe_point
from redraft.features.search.engine.schema import GEO, NUMERIC, TAG, TEXT, VECTOR, Field, Schema
from redraft.keyspace.cold.marker import Cold, type_name_of
from redraft.keyspace.database import Database
from redraft.values.hash import Hash
from redraft.values.hash_view import visible
from redraft.values.packed import Packed, from_record, maybe_fields, unpack

Cell = float | bytes | None
"""A field's value in a result."""
MAX_REPEATS = 2
"""The matches of a path may be this multiple of their document."""
MAX_SCORE = 1e38
"""An overflow could make a score NaN, which has no order."""
ABSENT = cast(bytes, object())
_STRINGS = (TAG, TEXT)


class InvalidDocumentError(Exception):
    """A value does not fit its field, so that the whole key is left out of the index."""


class Source:
    """A key's value."""

    _work = 0.0
    irregular: tuple[bytes, ...] = ()
    """After `field_values`: the fields for which an aggregation loads something else than their first value."""

    def deadlines(self, identifiers: Iterable[bytes]) -> list[int]:
        """The deadlines of some fields, including past ones."""
        return []

    def take_work(self) -> float:
        """The work (`engine.work`) of decoding and of paths since the last call."""
        work, self._work = self._work, 0
        return work

    def field_values(self, schema: Schema) -> list[list[Any]]:
        """The values for each field: strings, numbers, points or vectors. Raises InvalidDocumentError."""
        if not schema.added:
            return self._values_of(schema.fields)
        values = self._values_of(schema.original_fields())
        for field in schema.fields[len(values) :]:
            try:
                values += self._values_of((field,))
            except InvalidDocumentError:
                values.append([])
        return values

    def _values_of(self, fields: tuple[Field, ...]) -> list[list[Any]]:
        raise NotImplementedError

    def score(self, identifier: bytes, default: float) -> float:
        """The number in a SCORE_FIELD, if it has one."""
        number = self._maybe_number(identifier)
        return default if number is None or abs(number) > MAX_SCORE else number + 0.0

    def _maybe_number(self, identifier: bytes) -> float | None:
        raise NotImplementedError

    def get(self, identifier: bytes, *, as_array: bool) -> bytes | None:
        """The text of a field or a path's first match, or with `as_array` that of all matches; ABSENT if there is
        none. Raises CommandError."""
        raise NotImplementedError

    def operand(self, path: bytes) -> Cell:
        """The first match of a JSON path that has one, or the first element of that array. Raises CommandError."""
        raise NotImplementedError

    def everything(self, *, as_array: bool) -> Iterator[tuple[bytes, bytes]]:
        """All of the value, as names and texts."""
        raise NotImplementedError


def _converted(field: Field, value: Any) -> Any:
    if field.vector is not None:
        from redraft.features.search.engine.vectors import maybe_vector

        result: Any = maybe_vector(field.vector, value)
    elif field.kind == NUMERIC:
        result = maybe_number(value) if type(value) is bytes else float(value)
    else:
        result = maybe_point(value) if field.kind == GEO else value
    if result is None:
        raise InvalidDocumentError(f"invalid {field.kind} value in the field {field.name.decode('latin-1')}")
    return result


class _Fields(Source):
    def __init__(self, value: Any) -> None:
        self._value = value

    def _maybe_number(self, identifier: bytes) -> float | None:
        return maybe_number(self._value.get(identifier) or b"")

    def _values_of(self, fields: tuple[Field, ...]) -> list[list[Any]]:
        get = self._value.get
        return [
            []
            if (found := get(each.identifier)) is None
            else [found if each.kind in _STRINGS else _converted(each, found)]
            for each in fields
        ]

    def get(self, identifier: bytes, *, as_array: bool) -> bytes | None:
        return ABSENT if (found := self._value.get(identifier)) is None else found

    def everything(self, *, as_array: bool) -> Iterator[tuple[bytes, bytes]]:
        return iter(self._value.items())  # type: ignore[no-any-return]


class _HashSource(_Fields):
    def __init__(self, value: Hash, now_ms: int) -> None:
        self._stored, self._value = value, visible(value, now_ms)

    def deadlines(self, identifiers: Iterable[bytes]) -> list[int]:
        return [found for each in identifiers if (found := self._stored.deadline(each)) is not None]

    def everything(self, *, as_array: bool) -> Iterator[tuple[bytes, bytes]]:
        pairs = zip(self._stored.members, self._stored.values, strict=True)  # a paged hash may not fit in memory
        return pairs if self._value is self._stored else (each for each in pairs if each[0] in self._value)


class _JsonSource(Source):
    def __init__(self, document: Document) -> None:
        self._document, self._work = document, document.text_bytes / 200
        self._root: Json = ABSENT

    def _matches(self, path: bytes) -> list[Json]:
        if self._root is ABSENT:
            self._root = self._document.root()
        walk = Walk(self._root, self._document.text_bytes)
        matches = select(walk, parse_path(path).segments, self._root)
        self._work += walk.steps
        return [match[0] for match in matches]

    def _maybe_number(self, identifier: bytes) -> float | None:
        with suppress(CommandError):
            first: Any = next(iter(self._matches(identifier)), None)
            return float(first) if type(first) in NUMBERS else None
        return None

    def _values_of(self, fields: tuple[Field, ...]) -> list[list[Any]]:
        return [[_converted(field, each) for each in self._raw_values(field)] for field in fields]

    def _raw_values(self, field: Field) -> list[Any]:
        try:
            matches = self._matches(field.identifier)
        except CommandError as error:
            raise InvalidDocumentError(error.text) from None
        is_string = bool(matches) and type(matches[0]) is str
        has_match = bool(matches)
        if field.kind == VECTOR and len(matches) == 1 and type(matches[0]) is list:
            is_nested = bool(matches[0]) and type(matches[0][0]) is list
            matches = matches[0] if is_nested else matches
        elif len(matches) == 1 and type(matches[0]) is list:
            matches = matches[0]
        if len(matches) > 1 and sum(map(_length, matches)) > MAX_REPEATS * self._document.text_bytes:
            raise InvalidDocumentError(f"the path of the field {field.name.decode('latin-1')} repeats too many values")
        values = [_scalar(field, each) for each in matches if each is not None]
        if has_match and (len(values) != 1 if field.kind == NUMERIC else field.kind in _STRINGS and not is_string):
            self.irregular += (field.name,)
        return values

    def get(self, identifier: bytes, *, as_array: bool) -> bytes | None:
        if identifier in ROOTS:
            return next(self.everything(as_array=as_array))[1]
        if not identifier.startswith(b"$") or not (matches := self._matches(identifier)):
            return ABSENT
        if as_array:
            return b"[%b]" % b",".join(_bounded(map(encode, matches), MAX_REPEATS * self._document.text_bytes))
        return _text(matches[0])

    def operand(self, path: bytes) -> Cell:
        if type(value := self._matches(path)[0]) is list:
            value = value[0] if value else None
        return float(value) if isinstance(value, (int, float)) else _text(value)

    def everything(self, *, as_array: bool) -> Iterator[tuple[bytes, bytes]]:
        yield b"$", b"[%b]" % self._document.text() if as_array else self._document.text()


def _text(value: Json) -> bytes | None:
    if isinstance(value, str):
        return value.encode()
    return None if value is None else encode(int(value) if type(value) is bool else value)


def _length(value: Json) -> int:
    """At most the length of a value's text."""
    return 1 + len(value) if type(value) in (str, list) else 1


def _bounded(texts: Iterator[bytes], max_bytes: int) -> Iterator[bytes]:
    size = 0
    for each in texts:
        if (size := size + len(each)) > max(max_bytes, 1 << 20):
            raise CommandError("ERR the matches of a path are too large to be returned")
        yield each


def _scalar(field: Field, value: Json) -> Any:
    if field.kind == VECTOR:
        is_valid = type(value) is list
    elif field.kind == NUMERIC:
        is_valid = type(value) in NUMBERS
    elif type(value) is str or (type(value) is bool and field.kind == TAG):
        return value.encode() if type(value) is str else encode(value)
    else:
        is_valid = False
    if not is_valid:
        name = field.name.decode("latin-1")
        raise InvalidDocumentError(f"a JSON {TYPE_NAMES[type(value)].decode()} in the {field.kind} field {name}")
    return value


def maybe_source(database: Database, key: bytes, schema: Schema, now_ms: int) -> Source | None:
    """A key's value, if it has the schema's type. Fields that have expired by `now_ms` are hidden; the key's own
    deadline is ignored. Raises ColdReadError."""
    value: Any = database.stored(key)
    type_name = (Document if schema.is_json else Hash).type_name
    if type(value) is Cold and value.type_name == type_name:
        value = from_record(database.record(key))[0]
    if type(value) is Packed and not schema.is_json and (fields := maybe_fields(value)) is not None:
        return _Fields(fields)
    if value is None or type_name_of(value) != type_name:
        return None
    return source_of(unpack(value) if type(value) is Packed else value, now_ms)


def source_of(value: Any, now_ms: int) -> Source:
    """A live hash or JSON document."""
    return _JsonSource(value) if isinstance(value, Document) else _HashSource(value, now_ms)
