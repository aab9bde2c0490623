"""Framing for collection payloads: a sequence of msgpack objects, each prefixed with a 4-byte little-endian length."""

from __future__ import annotations

import struct
from collections.abc import Iterator
from typing import Any

import msgspec

from redraft.errors import CorruptDataError
from redraft.values.value import Payload

_LENGTH = struct.Struct("<I")
_encode = msgspec.msgpack.Encoder().encode


def part(value: Any) -> bytes:
    """Encode a value as one length-prefixed part."""
    body = _encode(value)
    return _LENGTH.pack(len(body)) + body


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
