"""Listpacks: a sequence of strings, each followed by a back-length for reverse iteration (Redis: listpack.c).

```
4 bytes     total size, little endian
2 bytes     count of elements; 65535: unknown
elements    a header with type and length, the data, and the back-length of both (`_backlen`)
1 byte      0xff
```

A string that is the decimal form of a 64-bit integer is stored as an integer, and decodes to the same string.

| header | type | data |
|---|---|---|
| `0xxxxxxx` | an integer from 0 to 127 | |
| `110xxxxx` | a 13-bit integer | 1 byte: its low bits |
| `f1` `f2` `f3` `f4` | an integer | 2, 3, 4, 8 bytes, little endian |
| `10xxxxxx` | a string of up to 63 bytes | the string |
| `1110xxxx` | a string of up to 4095 bytes | 1 byte: low bits of the length; the string |
| `f0` | a string | 4 bytes: the length, little endian; the string |

At three sizes of an element, Redis 8.8 and 8.10 write a back-length that is one byte shorter than that of all other
releases, and they misread the usual one. Both forms are read here. Writers avoid such elements where the format allows
(`is_portable`). Elsewhere they write the usual form, unless the data is for those releases (`shortened`).
"""

from __future__ import annotations

import struct
from collections.abc import Iterable

from redraft.common.integers import parse_int64
from redraft.rdb.errors import PayloadError

END = b"\xff"
HEADER_BYTES = 6
COUNT_UNKNOWN = 0xFFFF

_AMBIGUOUS_SIZES = (2**14 - 1, 2**21 - 1, 2**28 - 1)
"""The sizes of an element, with its header, that have two forms of back-length."""
_AMBIGUOUS_BY_ENCODED_SIZE = {size + tail_bytes: size for tail_bytes, size in enumerate(_AMBIGUOUS_SIZES, 3)}
_LONG_HEADER_BYTES = 5
_AMBIGUOUS_STRING_SIZES = frozenset(size - _LONG_HEADER_BYTES for size in _AMBIGUOUS_SIZES)

_HEADER = struct.Struct("<IH")
_INTEGER_BYTES = {0xF1: 2, 0xF2: 3, 0xF3: 4, 0xF4: 8}
_INTEGER_TEXT_MAX = 20
_SMALL = [b"%d" % number for number in range(128)]
_SHORT = [(bytes((0x80 | size,)), bytes((size + 1,))) for size in range(64)]
"""Header and back-length of a short string, indexed by its length."""
_NARROW = [bytes((number, 1)) for number in range(128)]
_NARROW += [bytes((0xC0 | number >> 8 & 0x1F, number & 0xFF, 2)) for number in (*range(128, 4096), *range(-4096, 0))]
"""Encoded 7-bit and 13-bit integers, indexed by value. Negative values index from the end."""
_WIDE = [
    (1 << 8 * width - 1, (1 << 8 * width) - 1, head | width + 1 << 8 * (width + 1), width + 2)
    for head, width in _INTEGER_BYTES.items()
]
"""For each wider integer: its limit, its mask, the element without its data as a number, and the element's size."""


def read(data: bytes, *, is_legacy: bool = False) -> list[bytes]:
    """Decode a listpack into its elements. `is_legacy` refuses the short form of a back-length. Raises PayloadError."""
    end = len(data) - 1
    if end < HEADER_BYTES or data[end] != 0xFF:
        raise PayloadError("listpack terminator is missing")
    size, count = _HEADER.unpack_from(data)
    if size != len(data):
        raise PayloadError("listpack size does not match its header")
    elements: list[bytes] = []
    append = elements.append
    at = HEADER_BYTES
    try:
        while at < end:
            head = data[at]
            if head < 0x80:
                append(_SMALL[head])
                following = at + 1
            elif head < 0xC0:
                following = at + 1 + (head & 0x3F)
                append(data[at + 1 : following])
            elif head < 0xE0:
                number = (head & 0x1F) << 8 | data[at + 1]
                append(b"%d" % (number if number < 1 << 12 else number - (1 << 13)))
                following = at + 2
            elif head < 0xF0:
                following = at + 2 + ((head & 0x0F) << 8 | data[at + 1])
                append(data[at + 2 : following])
            elif head == 0xF0:
                following = at + 5 + int.from_bytes(data[at + 1 : at + 5], "little")
                append(data[at + 5 : following])
            elif head in _INTEGER_BYTES:
                following = at + 1 + _INTEGER_BYTES[head]
                append(b"%d" % int.from_bytes(data[at + 1 : following], "little", signed=True))
            else:
                raise PayloadError("unknown listpack element type")
            length = following - at
            if length < 128:
                if data[following] != length:
                    raise PayloadError("invalid listpack back-length")
                at = following + 1
            else:
                tail = _backlen(length)
                if length in _AMBIGUOUS_SIZES and data[following] and not is_legacy:
                    tail = b"\x7f" + tail[2:]
                at = following + len(tail)
                if data[following:at] != tail:
                    raise PayloadError("invalid listpack back-length")
    except IndexError:
        raise PayloadError("truncated listpack element") from None
    if at != end or count not in (len(elements), COUNT_UNKNOWN):
        raise PayloadError("listpack element count does not match its header")
    return elements


def is_portable(strings: Iterable[bytes]) -> bool:
    """Whether every release of Redis can read a listpack of these strings."""
    return _AMBIGUOUS_STRING_SIZES.isdisjoint(map(len, strings))


def element(data: bytes) -> bytes:
    """Encode a string as a listpack element."""
    size = len(data)
    if 0 < size <= _INTEGER_TEXT_MAX and data[0] < 0x3A:
        number = parse_int64(data)
        if number is not None:
            return integer(number)
    if size < 64:
        head, tail = _SHORT[size]
        return head + data + tail
    if size < 4096:
        return bytes((0xE0 | size >> 8, size & 0xFF)) + data + _backlen(size + 2)
    return b"\xf0" + size.to_bytes(4, "little") + data + _backlen(size + 5)


def shortened(encoded: bytes) -> bytes:
    """An encoded element with the back-length that Redis 8.8 and 8.10 expect."""
    size = _AMBIGUOUS_BY_ENCODED_SIZE.get(len(encoded))
    return encoded if size is None else encoded[:size] + b"\x7f" + encoded[size + 2 :]


def integer(number: int) -> bytes:
    """Encode a 64-bit integer as a listpack element."""
    if -4096 <= number < 4096:
        return _NARROW[number]
    for limit, mask, frame, size in _WIDE:
        if -limit <= number < limit:
            return ((number & mask) << 8 | frame).to_bytes(size, "little")
    raise OverflowError(f"{number} does not fit in 64 bits")


def write(elements: Iterable[bytes]) -> bytes:
    """Encode strings as a listpack."""
    return join(list(map(element, elements)))


def join(parts: list[bytes]) -> bytes:
    """Build a listpack from the results of `element` and `integer`."""
    body = b"".join(parts)
    size = HEADER_BYTES + len(body) + len(END)
    return _HEADER.pack(size, min(len(parts), COUNT_UNKNOWN)) + body + END


def _backlen(length: int) -> bytes:
    """Encode an element's back-length: 7 bits per byte, most significant first, with the top bit set in all but the
    first byte."""
    if length < 128:
        return bytes((length,))
    count = 2 if length < 16383 else 3 if length < 2097151 else 4 if length < 268435455 else 5
    groups = [length >> 7 * number & 0x7F for number in reversed(range(count))]
    return bytes((groups[0], *(0x80 | group for group in groups[1:])))
