r"""Redis glob patterns: matching, and extracting the literal prefix.

Matching is bytewise, as in Redis (util.c, stringmatchlen): `*` matches any sequence, `?` one byte, `[abc]`, `[^abc]`
and `[a-z]` (in either order) a class, and `\x` the byte x. An unclosed class extends to the end of the pattern; a
trailing backslash is literal.

Stars split a pattern into fixed-length segments. The first is anchored at the start and the last at the end. Every
other segment takes its leftmost match without backtracking, which suffices because the next star absorbs the rest.
Matching is therefore O(pattern length × text length), with no exponential search (CVE-2022-36021 in Redis) and no
recursion (CVE-2024-31228).

An ordinary pattern compiles to a cached regular expression with atomic groups. A very long one would take seconds to
compile, so its segments are searched one at a time, and only in texts long enough to match.
"""

from __future__ import annotations

import re
from collections.abc import Callable
from functools import cached_property, lru_cache

Matcher = Callable[[bytes], object]
"""A predicate that is truthy if the pattern matches the entire byte string."""

MAX_CACHED_BYTES = 1024
"""Maximum length of a pattern that is compiled and cached. The cache holds `CACHE_SIZE` patterns."""
CACHE_SIZE = 512

_CLASS = rb"\[\^?(?>\\.|[^\]]-.|[^\]])*+\]?"
_TOKEN = re.compile(rb"\*+|\?|%b|\\.|[^*?\[\\]+|\\$" % _CLASS, re.DOTALL)
_ONE_BYTE = re.compile(rb"\\.|%b" % _CLASS, re.DOTALL)
"""Multi-byte tokens that match a single byte: escapes and classes."""
_MEMBERS = re.compile(rb"\\.|.-.|[^\\\]-]+(?!-)|.", re.DOTALL)
"""Tokens inside a class: an escape, a range, literal bytes, or the closing bracket."""
_LITERAL = re.compile(rb"(?>[^*?\[\\]++|(?>\\.)++|\\$)*+", re.DOTALL)
_ESCAPED = re.compile(rb"\\(.)", re.DOTALL)


def matcher(pattern: bytes) -> Matcher:
    """Return a matcher for `pattern`."""
    return _cached_matcher(pattern) if len(pattern) <= MAX_CACHED_BYTES else _LongPattern(pattern)


@lru_cache(maxsize=CACHE_SIZE)
def _cached_matcher(pattern: bytes) -> Matcher:
    if pattern == b"*":
        return lambda _: True
    segments = [b"".join(map(_as_expression, segment)) for segment in _segments(pattern)]
    if len(segments) == 1:
        expression = segments[0]
    else:
        middle = b"".join(b"(?>.*?%b)" % segment for segment in segments[1:-1])
        expression = segments[0] + middle + b".*" + segments[-1]
    return re.compile(expression, re.DOTALL).fullmatch


def prefix(pattern: bytes) -> bytes:
    """Return the literal prefix shared by all matches of `pattern`. An ordered scan can start there."""
    literal = _LITERAL.match(pattern)
    assert literal is not None
    return _ESCAPED.sub(rb"\1", literal[0]) if b"\\" in literal[0] else literal[0]


Element = bytes | frozenset[int] | None
"""One element of a segment: a literal, a set of allowed bytes, or None for any byte."""


def _segments(pattern: bytes) -> list[list[Element]]:
    """Split a pattern at its stars. Empty segments are dropped, except for the first and the last."""
    segments: list[list[Element]] = [[]]
    for text in _TOKEN.findall(pattern):
        first = text[:1]
        if first == b"*":
            if segments[-1] or len(segments) == 1:
                segments.append([])
        elif text == b"?":
            segments[-1].append(None)
        elif first == b"[":
            segments[-1].append(_class(text))
        else:
            segments[-1].append(text[1:] if first == b"\\" and len(text) > 1 else text)
    return segments


def _class(text: bytes) -> frozenset[int]:
    """Return the bytes that a bracketed character class matches."""
    negated = text[1:2] == b"^"
    members: set[int] = set()
    for part in set(_MEMBERS.findall(text, 2 if negated else 1)):
        if part[1:2] == b"-" and len(part) == 3:
            low, high = sorted((part[0], part[2]))
            members.update(range(low, high + 1))
        elif part[:1] == b"\\":
            members.add(part[-1])
        elif part != b"]":
            members.update(part)
    return frozenset(range(256)) - members if negated else frozenset(members)


def _as_expression(element: Element) -> bytes:
    if element is None:
        return b"."
    if isinstance(element, bytes):
        return re.escape(element)
    return b"[" + b"".join(b"\\x%02x" % member for member in sorted(element)) + b"]" if element else b"(?!)"


def _length(segment: list[Element]) -> int:
    return sum(len(element) if isinstance(element, bytes) else 1 for element in segment)


class _LongPattern:
    """Matcher for a long pattern. Parsing is deferred until a text is long enough to match."""

    def __init__(self, pattern: bytes) -> None:
        self._pattern = pattern
        self._min_length = len(_ONE_BYTE.sub(b"?", pattern).replace(b"*", b""))

    def __call__(self, text: bytes) -> bool:
        return len(text) >= self._min_length and self._matches(text)

    @cached_property
    def _split(self) -> list[tuple[list[Element], int]]:
        """The pattern's segments and their lengths."""
        return [(segment, _length(segment)) for segment in map(_merge_literals, _segments(self._pattern))]

    def _matches(self, text: bytes) -> bool:
        segments = self._split
        first, position = segments[0]
        if len(segments) == 1:
            return len(text) == position and _matches_at(first, text, 0)
        last, last_length = segments[-1]
        end = len(text) - last_length
        if not _matches_at(first, text, 0) or not _matches_at(last, text, end):
            return False
        for segment, length in segments[1:-1]:
            found = _find(segment, text, position, end - length)
            if found < 0:
                return False
            position = found + length
        return True


def _merge_literals(segment: list[Element]) -> list[Element]:
    """Merge the adjacent literals of a segment."""
    joined: list[Element] = []
    literal: list[bytes] = []
    for element in [*segment, None]:
        if isinstance(element, bytes):
            literal.append(element)
            continue
        if literal:
            joined.append(b"".join(literal))
            literal = []
        joined.append(element)
    joined.pop()
    return joined


def _matches_at(segment: list[Element], text: bytes, position: int) -> bool:
    for element in segment:
        if isinstance(element, bytes):
            if not text.startswith(element, position):
                return False
            position += len(element)
            continue
        if element is not None and text[position] not in element:
            return False
        position += 1
    return True


def _find(segment: list[Element], text: bytes, position: int, last: int) -> int:
    """Return the first offset from `position` to `last` at which a segment matches, or -1."""
    head = segment[0]
    while position <= last:
        if isinstance(head, bytes):
            position = text.find(head, position, last + len(head))
            if position < 0:
                return -1
        if _matches_at(segment, text, position):
            return position
        position += 1
    return -1
