"""A declarative parser for a command's options: case-insensitive keywords, in any order, each with its arguments.

>>> grammar = Grammar(Option(b"asc desc", into=b"order"), Option(b"limit", parse.integer, parse.integer))
>>> grammar.parse(b"SORT key ASC LIMIT 0 10 DESC".split(), 2)
{b'order': b'desc', b'limit': (0, 10)}

As in Redis, each option is validated when it is reached, so the leftmost error is reported, and a repeated option
replaces its earlier value. A keyword that lacks arguments or conflicts with an earlier option counts as an unknown
word, unless it declares an error for that case.
"""

from __future__ import annotations

from collections.abc import Callable
from operator import call
from typing import Any

from redraft.commands import errors, parse
from redraft.common.integers import INT64_MAX
from redraft.errors import CommandError

Found = dict[bytes, Any]
"""The values of the options that a call has, by name."""
Converter = Callable[[bytes], Any]
"""Parses one argument, or raises CommandError. `bytes` accepts any."""
Reader = Callable[[list[bytes], int, Any], tuple[Any, int]]
"""Given `argv`, the position after a keyword and the caller's state, returns a value and the position after it."""


class Option:
    """One or more lower-case keywords, separated by spaces, and a converter for each of their arguments.

    The value is the keyword if there is no argument, the converted argument if there is one, and otherwise a tuple.

    * `read` parses a variable number of arguments instead, of which there must be at least `needs`.
    * `finish(value, state)` validates and replaces the value, using the state that the caller passed to the parser.
    * `into` names the value; the default is the keyword. With `repeats`, all values of that name form a list.
    * `excludes` has the names that must not precede the option, and `once` adds its own.
    * `conflict` and `missing` are the errors for an excluded option and for too few arguments.
    """

    def __init__(
        self, keywords: bytes, *converters: Converter, read: Reader | None = None, needs: int = 1,
        finish: Callable[[Any, Any], Any] | None = None, into: bytes = b"", repeats: bool = False,
        excludes: bytes = b"", once: bool = False, conflict: str = "", missing: str = "",
    ) -> None:  # fmt: skip
        self.keywords, self.converters, self.read, self.finish = keywords.split(), converters, read, finish
        self.needs = needs if read else len(converters)
        self.into, self.repeats = into, repeats
        self.excludes, self.once = frozenset(excludes.split()), once
        self.conflict, self.missing = conflict, missing


class Grammar:
    """The options of a command. `unknown` is the error for any other word: a text in which `{}` stands for the word,
    or a function of `argv`. Raises ValueError for inconsistent options."""

    def __init__(self, *options: Option, unknown: str | Callable[[list[bytes]], CommandError] = errors.SYNTAX) -> None:
        self._unknown = unknown
        self._rules: dict[bytes, tuple[Option, bytes, frozenset[bytes]]] = {}
        """Each keyword's option, name and excluded names."""
        names = {option.into or keyword for option in options for keyword in option.keywords}
        for option in options:
            for keyword in option.keywords:
                if keyword in self._rules or keyword != keyword.lower() or not option.excludes <= names:
                    raise ValueError(f"the option {keyword!r} is repeated, not lower-case, or excludes an unknown name")
                name = option.into or keyword
                self._rules[keyword] = option, name, option.excludes | {name} if option.once else option.excludes

    def has_keyword(self, word: bytes) -> bool:
        """Whether a word names an option."""
        return word.lower() in self._rules

    def parse(self, argv: list[bytes], at: int, state: Any = None) -> Found:
        """Parse all of `argv[at:]`. Raises CommandError."""
        if at == len(argv):
            return {}
        found, at = self.parse_prefix(argv, at, state)
        if at >= len(argv):
            return found
        if isinstance(self._unknown, str):
            raise CommandError(self._unknown.format(errors.printable(argv[at])))
        raise self._unknown(argv)

    def parse_prefix(self, argv: list[bytes], at: int, state: Any = None) -> tuple[Found, int]:
        """Parse up to the first unknown word, and also return its position. This is a `Reader`, so grammars nest.
        Raises CommandError."""
        found: Found = {}
        value: Any
        rules, size = self._rules, len(argv)
        while at < size and (value := argv[at].lower()) in rules:
            option, name, excluded = rules[value]
            last = at + option.needs
            if last >= size or (excluded and not excluded.isdisjoint(found)):
                error = option.missing if excluded.isdisjoint(found) else option.conflict
                if error and (last < size or option.missing):
                    raise CommandError(error)
                break
            if option.read:
                value, at = option.read(argv, at + 1, state)
            else:
                if option.needs == 1:
                    value = option.converters[0](argv[last])
                elif option.needs:
                    value = tuple(map(call, option.converters, argv[at + 1 : last + 1]))
                at = last + 1
            if option.finish:
                value = option.finish(value, state)
            if option.repeats:
                found.setdefault(name, []).append(value)
            else:
                found[name] = value
        return found, at


def bounded(low: int, error: str, *, high: int = INT64_MAX, invalid: str = "") -> Converter:
    """An integer from `low` to `high` inclusive. Other input raises `error`, or `invalid` if that is given and the
    input is not an integer."""

    def convert(word: bytes) -> int:
        if low <= (number := parse.integer(word, invalid or error)) <= high:
            return number
        raise CommandError(error)

    return convert


def choice(*words: bytes, error: str = errors.SYNTAX) -> Converter:
    """One of these lower-case words, in any case."""

    def convert(word: bytes) -> bytes:
        if (word := word.lower()) in words:
            return word
        raise CommandError(error)

    return convert


def counted(count: Converter, too_few: str, *, width: int = 1) -> Reader:
    """A count, then that many items of `width` words each, which are returned as one list. `count` must reject
    negative numbers."""

    def read(argv: list[bytes], at: int, state: Any) -> tuple[list[bytes], int]:
        end = at + 1 + width * count(argv[at])
        if end > len(argv):
            raise CommandError(too_few)
        return argv[at + 1 : end], end

    return read
