"""An encoded array taken apart into its elements, each as it stands: for whoever puts it together anew.

Only a node's own replies are taken apart here, so what is no reply is a `ValueError` and no more is said of it.
"""

from __future__ import annotations

import re

_LINES = frozenset(b"+-:#,(_")
_STRINGS = frozenset(b"$=!")
_AGGREGATES = {ord("*"): 1, ord("~"): 1, ord(">"): 1, ord("%"): 2}
"""For each kind of aggregate, how many elements follow for each one that its header counts."""
SHORT_BYTES = 200
"""Replies that are longer on average are found by their sizes, since a search would look at each of their bytes."""
_PLAIN_STRING = re.compile(rb"\$-1\r\n|_\r\n|\$[0-9]+\r\n(?![-+:#,(_$=!*~>%])[^\r]*\r\n")
"""A null, or a string that holds no line end and does not begin as a reply does. So no match reaches into the next
reply, and if the matches cover some replies and are as many, they are those replies."""


def is_array(data: bytes) -> bool:
    """Whether a reply is an array other than the null array."""
    return data[:1] == b"*" and not data.startswith(b"*-1")


def elements(data: bytes) -> list[bytes]:
    """The elements of an array; O(n), n with all that they hold. Raises ValueError."""
    if not is_array(data):
        raise ValueError("no array")
    line_end = data.index(b"\r\n")
    found = replies(data, line_end + 2)
    if len(found) != int(data[1:line_end]):
        raise ValueError("the array has not as many elements as it says")
    return found


def replies(data: bytes, at: int = 0) -> list[bytes]:
    """Replies that stand behind each other, from a place on; O(n), as above. Raises ValueError."""
    found = []
    while at < len(data):
        end = _end(data, at)
        found.append(data[at:end])
        at = end
    return found


def so_many(data: bytes, count: int) -> list[bytes]:
    """Split `data` into exactly `count` replies. Raises ValueError if it has more or fewer."""
    if data.count(b"\r\n") == count and data.endswith(b"\r\n") and len(lines := data.splitlines(True)) == count:
        return lines  # every reply has at least one line, so here each has just one
    found = replies(data)
    if len(found) != count:
        raise ValueError(f"{len(found)} replies in place of {count}")
    return found


def so_many_values(data: bytes, count: int) -> list[bytes]:
    """As `so_many`, and faster where the replies are short strings and nulls. Their sizes are not checked."""
    if 1 < count > len(data) // SHORT_BYTES:
        strings: list[bytes] = _PLAIN_STRING.findall(data)
        if len(strings) == count and sum(map(len, strings)) == len(data):
            return strings
    return so_many(data, count)


def array(parts: list[bytes]) -> bytes:
    """The array of encoded elements."""
    return b"*%d\r\n%b" % (len(parts), b"".join(parts))


def _end(data: bytes, at: int) -> int:
    """Where the reply ends that begins at a place."""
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
            raise ValueError(f"a reply that begins with {kind}")
    if at > len(data):
        raise ValueError("a reply that has no end")
    return at
