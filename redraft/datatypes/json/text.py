"""Converts between JSON text and trees of built-in objects.

Members keep their order. An integer beyond 64 bits becomes a double. The *canonical* text is what `encode` writes.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from itertools import accumulate
from typing import Any, NamedTuple

import msgspec

from redraft.errors import CommandError
from redraft.values.overlay import Overlay

type Json = Any
"""None, a bool, int, float or str, or a list or dict of these."""

MAX_DEPTH = 128
MAX_DOCUMENT_BYTES = 64 << 20
LARGE_BYTES = 256 << 10
"""A write that builds one tree from a smaller text needs no estimate of its memory."""
TOO_DEEP = f"ERR recursion limit exceeded: a JSON document may be nested {MAX_DEPTH} levels deep"
TOO_LARGE = f"ERR a JSON document may have at most {MAX_DOCUMENT_BYTES >> 20} MiB"
TYPE_NAMES = {
    type(None): b"null", bool: b"boolean", int: b"integer", float: b"number", str: b"string", list: b"array",
    dict: b"object", Overlay: b"object",
}  # fmt: skip
OBJECTS = (dict, Overlay)
"""Speculation removes members from an overlay, since a dict could not put them back in their places."""
CONTAINERS = (list, *OBJECTS)
NUMBERS = (int, float)
"""Compare the exact type with these, since a bool is an int."""

encode = msgspec.json.Encoder(enc_hook=Overlay.copy).encode
decode = msgspec.json.Decoder().decode
"""Only for text that `parse` has accepted."""
_decode_raw = msgspec.json.Decoder(msgspec.Raw).decode
_split_object = msgspec.json.Decoder(dict[str, msgspec.Raw]).decode
_split_array = msgspec.json.Decoder(list[msgspec.Raw]).decode

_SHAPES = bytes(48 if 48 <= byte <= 57 else byte if byte == 46 else 91 if byte in b"[{" else 32 for byte in range(256))
_STEPS = bytes.maketrans(b"[{]}", b"\x01\x01\xff\xff")
_PLAIN = bytes({*range(256)} - {*b'[{]}"'})
_LONG_DIGITS = b"0" * 19


class Parsed(NamedTuple):
    """A valid value."""

    text: bytes
    """Its canonical text."""
    max_depth: int
    """At least the number of its nested containers; exact if it is above half of the limit."""


def parse(text: bytes) -> Parsed:
    """Validate a client's text. Raises CommandError."""
    if len(text) > 2 * MAX_DOCUMENT_BYTES:
        raise CommandError(TOO_LARGE)
    shape = text.translate(_SHAPES)
    # The decoder's own limit depends on the caller's stack, and so differs between replicas.
    if (depth := shape.count(b"[")) > MAX_DEPTH // 2 and (depth := depth_of(text)) > MAX_DEPTH:
        raise CommandError(TOO_DEEP)
    try:
        tree = decode(text)
    except (msgspec.DecodeError, UnicodeError) as error:
        raise CommandError(f"ERR invalid JSON: {str(error).removeprefix('JSON is malformed: ')}") from None
    if _LONG_DIGITS in shape and shape.count(_LONG_DIGITS) > shape.count(b"." + _LONG_DIGITS):
        tree = _with_doubles(tree)
    if len(canonical := encode(tree)) > MAX_DOCUMENT_BYTES:
        raise CommandError(TOO_LARGE)
    return Parsed(canonical, depth)


def is_well_formed(text: bytes | memoryview) -> bool:
    """Check the syntax without building a tree."""
    try:
        _decode_raw(text)
    except msgspec.DecodeError, UnicodeError, RecursionError:
        return False
    return True


def extract(canonical: bytes, keys: Iterable[str | int]) -> bytes | None:
    """The text that member names and indexes lead to, if any. The other values are skipped, not decoded."""
    part: bytes | msgspec.Raw = canonical
    try:
        for key in keys:
            part = _split_object(part)[key] if isinstance(key, str) else _split_array(part)[key]
    except LookupError, msgspec.ValidationError:
        return None
    return bytes(part)


def depth_of(text: bytes) -> int:
    """The number of nested containers in a text, which may be malformed."""
    marks = text.replace(b"\\\\", b"").replace(b'\\"', b"").translate(_STEPS, _PLAIN)
    return max(accumulate(memoryview(b"".join(marks.replace(b'""', b"").split(b'"')[::2])).cast("b")), default=0)


def tree_bytes(text: bytes) -> int:
    """Estimate the memory of a text's tree. The estimates of parts add up."""
    return len(text) + 48 * text.count(b",") + 72 * text.count(b":") + 64 * text.translate(_SHAPES).count(b"[")


def fit_number(number: int | float) -> int | float:
    """A number as a document holds it. Raises CommandError if it is too large even for a double."""
    if type(number) is int and -(1 << 63) <= number < 1 << 64:
        return number
    if not abs(number) <= 1.7976931348623157e308:
        raise CommandError("ERR result is not a number: it is out of range")
    return float(number)


def _with_doubles(tree: Json) -> Json:
    if type(tree) in OBJECTS:
        return {name: _with_doubles(child) for name, child in tree.items()}
    if type(tree) is list:
        return list(map(_with_doubles, tree))
    return fit_number(tree) if type(tree) is int else tree


def are_equal(one: Json, other: Json, *, mixes_numbers: bool) -> bool:
    """Compare two values. `true` never equals `1`, and `1.0` does only with `mixes_numbers`."""
    if type(one) is not type(other) and not (type(one) in OBJECTS and type(other) in OBJECTS):
        return mixes_numbers and type(one) in NUMBERS and type(other) in NUMBERS and one == other
    if one != other or type(one) not in CONTAINERS:
        return bool(one == other)
    keys = one if type(one) in OBJECTS else range(len(one))
    return all(are_equal(one[key], other[key], mixes_numbers=mixes_numbers) for key in keys)


class Layout(NamedTuple):
    """The whitespace of formatted text."""

    indent: bytes = b""
    newline: bytes = b""
    space: bytes = b""


def formatted(tree: Json, layout: Layout, level: int = 0) -> Iterator[bytes]:
    """Yield a value's text in pieces. Without whitespace, none is larger than a value two levels down."""
    if type(tree) not in CONTAINERS or not tree or (level >= 2 and not any(layout)):
        yield encode(tree)
        return
    is_object, before = type(tree) in OBJECTS, layout.newline + layout.indent * (level + 1)
    for position, child in enumerate(tree):
        yield (b"," if position else b"{" if is_object else b"[") + before
        if is_object:
            yield encode(child) + b":" + layout.space
        yield from formatted(tree[child] if is_object else child, layout, level + 1)
    yield layout.newline + layout.indent * level + (b"}" if is_object else b"]")
