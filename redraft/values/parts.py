"""Framing for collection payloads: a sequence of msgpack objects, each prefixed with a 4-byte little-endian length."""

from __future__ import annotations

import struct
from collections.abc import Iterator, Mapping
from itertools import islice
from typing import Any

import msgspec

from redraft.errors import CorruptDataError
from redraft.values.value import Payload

PIECE_PAIRS = 256
_LENGTH = struct.Struct("<I")
_encode = msgspec.msgpack.Encoder().encode


def part(value: Any) -> bytes:
    """Encode a value as one length-prefixed part."""
    body = _encode(value)
    return _LENGTH.pack(len(body)) + body


def part_pieces(fields: list[Any]) -> Iterator[bytes]:
    """The bytes of `part` for up to 15 fields. Mappings are read twice, in slices, instead of being held in memory."""
    yield _LENGTH.pack(sum(map(len, _body_pieces(fields))))
    yield from _body_pieces(fields)


def _body_pieces(fields: list[Any]) -> Iterator[bytes]:
    yield bytes([0x90 + len(fields)])
    for field in fields:
        if not isinstance(field, Mapping):
            yield _encode(field)
            continue
        yield _map_header(len(field))
        pairs = iter(field.items())
        while some := dict(islice(pairs, PIECE_PAIRS)):
            yield _encode(some)[len(_map_header(len(some))) :]


def _map_header(length: int) -> bytes:
    if length < 16:
        return bytes([0x80 + length])
    return b"\xde" + length.to_bytes(2) if length < 1 << 16 else b"\xdf" + length.to_bytes(4)


def parts(payload: Payload, start: int) -> Iterator[memoryview]:
    """Yield the msgpack body of each part from offset `start`. Raises CorruptDataError."""
    view = memoryview(payload)
    while start < len(view):
        if start + _LENGTH.size > len(view):
            raise CorruptDataError("a collection has a truncated length prefix")
        (length,) = _LENGTH.unpack_from(view, start)
        start += _LENGTH.size
        if start + length > len(view):
            raise CorruptDataError("a collection has a truncated part")
        yield view[start : start + length]
        start += length
