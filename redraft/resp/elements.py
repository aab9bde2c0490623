"""Splits encoded replies without decoding them, so that they can be recombined.

The input always comes from a redraft node, so malformed data simply raises `ValueError`.
"""

from __future__ import annotations

import re

import hiredis

_LINES = frozenset(b"+-:#,(_")
_STRINGS = frozenset(b"$=!")
_AGGREGATES = {ord("*"): 1, ord("~"): 1, ord(">"): 1, ord("%"): 2}
"""Elements per unit of the header count, by aggregate type."""
SHORT_BYTES = 200
"""Above this average size, replies are split by their length headers, since a regex would scan every byte."""
_PLAIN_STRING = re.compile(rb"\$-1\r\n|_\r\n|\$[0-9]+\r\n(?![-+:#,(_$=!*~>%])[^\r]*\r\n")
"""Matches a null, or a bulk string that has no CR and does not start with a RESP type byte. No match can extend into
the next reply, so if n matches cover n replies, they are exactly those replies."""


def is_array(data: bytes) -> bool:
    """Whether a reply is an array other than the null array."""
    return data[:1] == b"*" and not data.startswith(b"*-1")


def elements(data: bytes) -> list[bytes]:
    """Split an encoded array into its elements, in time linear in their nested size. Raises ValueError."""
    if not is_array(data):
        raise ValueError("reply is not an array")
    line_end = data.index(b"\r\n")
    found = replies(data, line_end + 2)
    if len(found) != int(data[1:line_end]):
        raise ValueError("array length does not match its header")
    return found


def replies(data: bytes, at: int = 0) -> list[bytes]:
    """Split concatenated replies, starting at offset `at`, in linear time. Raises ValueError."""
    found = []
    while at < len(data):
        end = _end(data, at)
        found.append(data[at:end])
        at = end
    return found


def count_replies(data: bytes) -> int:
    """The number of concatenated replies."""
    reader = hiredis.Reader(notEnoughData=...)
    reader.feed(data)
    try:
        return len([*iter(reader.gets, ...)])
    except hiredis.ProtocolError, TypeError:  # a script's reply, such as a map whose keys are arrays
        return len(replies(data))


def split_replies(data: bytes, count: int) -> list[bytes]:
    """Split `data` into exactly `count` replies. Raises ValueError if it has more or fewer."""
    if data.count(b"\r\n") == count and data.endswith(b"\r\n") and len(lines := data.splitlines(True)) == count:
        return lines  # every reply has at least one line, so here each has just one
    found = replies(data)
    if len(found) != count:
        raise ValueError(f"got {len(found)} replies, expected {count}")
    return found


def split_string_replies(data: bytes, count: int) -> list[bytes]:
    """Like `split_replies`, but faster for short strings and nulls, whose length headers it does not check."""
    if 1 < count > len(data) // SHORT_BYTES:
        strings: list[bytes] = _PLAIN_STRING.findall(data)
        if len(strings) == count and sum(map(len, strings)) == len(data):
            return strings
    return split_replies(data, count)


def array(parts: list[bytes]) -> bytes:
    """Build an array reply from encoded elements."""
    return b"*%d\r\n%b" % (len(parts), b"".join(parts))


def _end(data: bytes, at: int) -> int:
    """Return the end offset of the reply that starts at `at`."""
    left = 1
    while left:
        line_end = data.index(b"\r\n", at)
        kind = data[at]
        left -= 1
        if kind in _STRINGS:
            size = int(data[at + 1 : line_end])
            at = line_end + 2 + (size + 2 if size >= 0 else 0)
        elif kind in _AGGREGATES:
            left += max(0, int(data[at + 1 : line_end])) * _AGGREGATES[kind]
            at = line_end + 2
        elif kind in _LINES:
            at = line_end + 2
        else:
            raise ValueError(f"invalid reply type byte {kind}")
    if at > len(data):
        raise ValueError("truncated reply")
    return at
