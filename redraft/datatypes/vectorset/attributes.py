r"""Reads the top-level fields of an element's attributes for a filter.

Attributes are stored without validation, and Redis reads them leniently: it stops at the wanted field, takes the first
of repeated names, compares names without unescaping them, and reads `\u0041` as `u0041`. This module does the same, so
that a filter selects the same elements. A JSON library would differ in each of these points.
"""

from __future__ import annotations

import re

from redraft.commands import parse

type Term = float | bytes | tuple[Term, ...] | None
"""A value in a filter. A boolean is 1 or 0, and None is JSON's null."""

MAX_ARRAY_DEPTH = 32

_TEXT = rb'[^"\\]*+(?>\\.[^"\\]*+)*+'
_SCALAR = rb'"%b"|[0-9+-][0-9.eE+-]*+|(?:true|false|null)(?![^\s,\]}])' % _TEXT
_SPACE = re.compile(rb"\s*")
_NAME = re.compile(rb'\s*"(%b)"\s*:\s*' % _TEXT, re.DOTALL)
_VALUE = re.compile(_SCALAR, re.DOTALL)
_BRACKET = re.compile(rb'(?>[^"\[\]{}]++|"%b")*+([\[\]{}])' % _TEXT, re.DOTALL)
_OTHER_FIELD = rb'\s*(?!"NAME")"%b"\s*:\s*(?:%b)\s*,' % (_TEXT, _SCALAR)
_START = re.compile(rb'\s*\{(?>%b)*+(?:\s*"NAME"\s*:\s*(%b))?' % (_OTHER_FIELD, _SCALAR), re.DOTALL)
"""Passes the leading fields that have other names than NAME and scalar values, and captures that field's own scalar."""
_SEPARATOR = re.compile(rb"\s*([,\]])\s*")
_ESCAPE = re.compile(rb"\\(.)", re.DOTALL)
_ESCAPED = {b"n": b"\n", b"r": b"\r", b"t": b"\t"}
_WORDS: dict[bytes, Term] = {b"true": 1.0, b"false": 0.0, b"null": None}


class NoFieldError(Exception):
    """The attributes lack a field, are malformed before its end, or have an object in it."""


class Field:
    """Finds one field."""

    def __init__(self, name: bytes) -> None:
        self._name = name
        self._match_start = re.compile(_START.pattern.replace(b"NAME", re.escape(name)), re.DOTALL).match

    def scalar_texts(self, texts: list[bytes]) -> list[bytes | None]:
        """For the attributes of some elements, the text of its value, or None where only `read` can tell."""
        return [start and start[1] for start in map(self._match_start, texts)]

    def read(self, text: bytes) -> Term:
        """Its value in an element's attributes. Raises NoFieldError."""
        start = self._match_start(text)
        if start is None:
            raise NoFieldError
        if start[1] is not None:
            return _scalar(start[1])
        at = start.end()
        while (name := _match(_NAME, text, at))[1] != self._name:
            separator = _match(_SEPARATOR, text, _end_of_value(text, name.end()))
            if separator[1] != b",":
                raise NoFieldError
            at = separator.end()
        return _value(text, name.end(), 0)[0]


def _match(pattern: re.Pattern[bytes], text: bytes, at: int) -> re.Match[bytes]:
    if (found := pattern.match(text, at)) is None:
        raise NoFieldError
    return found


def _end_of_value(text: bytes, at: int) -> int:
    if not text.startswith((b"[", b"{"), at):
        return _match(_VALUE, text, at).end()
    depth = 0
    while True:
        bracket = _match(_BRACKET, text, at)
        depth += 1 if bracket[1] in b"[{" else -1
        at = bracket.end()
        if not depth:
            return at


def _scalar(token: bytes) -> Term:
    if token.startswith(b'"'):
        string = token[1:-1]
        return _ESCAPE.sub(lambda escape: _ESCAPED.get(escape[1], escape[1]), string) if b"\\" in string else string
    if token in _WORDS:
        return _WORDS[token]
    if (number := parse.maybe_strtod(token)) is None:
        raise NoFieldError
    return number


def _value(text: bytes, at: int, depth: int) -> tuple[Term, int]:
    """The scalar or array at a position, and its end."""
    if not text.startswith(b"[", at):
        token = _match(_VALUE, text, at)
        return _scalar(token[0]), token.end()
    if depth == MAX_ARRAY_DEPTH:
        raise NoFieldError
    at = _match(_SPACE, text, at + 1).end()
    if text.startswith(b"]", at):
        return (), at + 1
    members = []
    while True:
        member, at = _value(text, at, depth + 1)
        members.append(member)
        separator = _match(_SEPARATOR, text, at)
        at = separator.end()
        if separator[1] == b"]":
            return tuple(members), at
