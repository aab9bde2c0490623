"""Encodes lengths and strings (see `rdb.reader`). Strings are never compressed; Redis does not require it."""

from __future__ import annotations

from redraft.common.integers import parse_int64

_INTEGER_TEXT_MAX = 11
_INT32_MAX = (1 << 31) - 1
_SHORT = [bytes((size,)) for size in range(1 << 6)]
"""Lengths that take one byte."""


def length(number: int) -> bytes:
    """Length-encode an unsigned 64-bit integer."""
    if number < 1 << 6:
        return bytes((number,))
    if number < 1 << 14:
        return bytes((0x40 | number >> 8, number & 0xFF))
    if number < 1 << 32:
        return b"\x80" + number.to_bytes(4, "big")
    return b"\x81" + number.to_bytes(8, "big")


def timestamp(time_ms: int) -> bytes:
    """Encode a signed time in milliseconds."""
    return time_ms.to_bytes(8, "little", signed=True)


def string(data: bytes) -> bytes:
    """Encode a string, using the integer encoding if it is a 32-bit integer."""
    size = len(data)
    if 0 < size <= _INTEGER_TEXT_MAX and data[0] < 0x3A:
        number = parse_int64(data)
        if number is not None:
            bits = number if number >= 0 else ~number
            if bits < 1 << 7:
                return b"\xc0" + number.to_bytes(1, "little", signed=True)
            if bits < 1 << 15:
                return b"\xc1" + number.to_bytes(2, "little", signed=True)
            if bits <= _INT32_MAX:
                return b"\xc2" + number.to_bytes(4, "little", signed=True)
    return (_SHORT[size] if size < len(_SHORT) else length(size)) + data
