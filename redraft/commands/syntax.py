"""Parser for the notation that declares a command's arguments. It builds the tree that COMMAND DOCS reports.

    SET      key value [NX|XX] [GET] [EX seconds|PX milliseconds|KEEPTTL]
    GEOADD   key {longitude latitude member}...

* An upper-case word or a symbol is a literal token. It attaches to the following argument or group, if any.
* `[a b]` is an optional group, `{a b}` a required group, and `a|b` a choice.
* `...` repeats the preceding argument. After `[…]` it repeats the token too.
* An argument's type is inferred from its name (`count` is an integer) or given explicitly (`start:string`).

HELP omits these annotations:

* `name=` names a group. The default joins the names of its parts (`longitude_latitude_member`).
* `^6.2.0` is the version that added an argument, and `!2.8.12` the version that deprecated it.
* `key@1` selects a key specification. By default each key uses the next one.

The notation is only documentation. Handlers validate their own arguments.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator
from dataclasses import dataclass, replace
from functools import cache

_TYPES = {
    "key": "destination destkey dst key key1 key2 newkey source sourcekey src",
    "integer": "bit bits client-id cluster_bus_port config-epoch count cursor db decrement destination-db end end-slot "
    "entries_added entries_read frequency increment index index1 index2 len limit milliseconds ms num-matches numkeys "
    "numlocal numreplicas offset port protover rank seconds slot start start-slot stop ttl version weight",
    "double": "height latitude longitude radius score timeout width",
    "pattern": "pattern",
    "unix-time": "unix-time-milliseconds unix-time-seconds",
}
_TYPE_OF = {name: kind for kind, names in _TYPES.items() for name in names.split()}
"""An argument's type by its name; any other is a string."""
_WORD = re.compile(r"\.\.\.|[][{}()|=]|[^][{}()|=^!\s.]+(?:\.(?!\.\.)[^][{}()|=^!\s.]+)*|[\^!][0-9.]+|\S")
_TYPED = re.compile(r"(.+?)(?::(string|integer|double|key|pattern|unix-time))?(?:@(\d+))?")
_CLOSING = {"[": "]", "{": "}", "(": ")"}
_SIGNS = frozenset(("*", "=", "~", "$", '""'))


@dataclass(frozen=True, slots=True)
class Argument:
    """An argument or group of arguments, as reported by COMMAND DOCS."""

    name: str
    kind: str
    """`key`, `string` …, `pure-token`; `oneof` and `block` have `arguments`."""
    token: str | None = None
    since: str | None = None
    deprecated_since: str | None = None
    flags: tuple[str, ...] = ()
    """Any of `optional`, `multiple`, `multiple_token`, in this order."""
    key_spec: int | None = None
    arguments: tuple[Argument, ...] = ()


@cache
def parse(text: str) -> tuple[Argument, ...]:
    """Parse a syntax declaration. Raises ValueError if it is malformed."""
    reader = _Reader(text)
    found = tuple(reader.row(""))
    if not reader.is_at_end:
        raise ValueError(f"{text}: a choice needs brackets")
    return found


def walk(arguments: Iterable[Argument]) -> Iterator[Argument]:
    """Traverse an argument tree in pre-order."""
    for argument in arguments:
        yield argument
        yield from walk(argument.arguments)


def words(argument: Argument) -> list[str]:
    """An argument's display names: its token, the names of its choices, or its own name."""
    if argument.token:
        return [argument.token]
    if argument.kind == "oneof":
        return [word for choice in argument.arguments for word in words(choice)]
    return [argument.name]


def usage(text: str) -> str:
    """Format a syntax declaration for HELP.

    >>> usage("key [NX|XX] [EX seconds] {field value}... (ON|OFF) [event...]")
    '<key> [NX|XX] [EX <seconds>] <field> <value> [<field> <value> ...] (ON|OFF) [<event> ...]'
    """
    return " ".join(map(_usage, parse(text)))


def _usage(argument: Argument) -> str:
    is_optional = "optional" in argument.flags
    shown = ("|" if argument.kind == "oneof" else " ").join(map(_usage, argument.arguments))
    if argument.kind == "oneof" and (argument.token or not is_optional):
        shown = f"({shown})"
    elif not argument.arguments and argument.kind != "pure-token":
        shown = f"<{argument.name}>"
    if "multiple" in argument.flags:
        shown = f"{shown} ..." if is_optional else f"{shown} [{shown} ...]"
    if argument.token:
        shown = f"{argument.token} {shown}".rstrip()
    return f"[{shown}]" if is_optional else shown


class _Reader:
    """A recursive descent parser for one syntax declaration."""

    def __init__(self, text: str) -> None:
        self._text = text
        self._words = _WORD.findall(text)
        self._at = 0
        self._keys = 0
        """The number of key specifications used so far."""

    @property
    def is_at_end(self) -> bool:
        """Whether all input has been consumed."""
        return self._at == len(self._words)

    def _peek(self) -> str:
        return self._words[self._at] if self._at < len(self._words) else ""

    def _take(self) -> str:
        word = self._peek()
        self._at += 1
        return word

    def row(self, end: str) -> Iterator[Argument]:
        """Parse arguments up to a closing bracket, a `|` or the end of input."""
        while (word := self._peek()) not in (end, "|", ""):
            if word in (")", "]", "}", "..."):
                raise ValueError(f"{self._text}: unexpected {word}")
            yield self._item()

    def _item(self) -> Argument:
        name = ""
        if self._words[self._at + 1 : self._at + 2] == ["="] and self._peek() not in _CLOSING:
            name = self._take()
            self._take()
        optional = self._peek() == "["
        argument = self._group() if self._peek() in _CLOSING else self._word()
        if optional:
            argument = replace(argument, flags=("optional", *argument.flags))
        while (word := self._peek()) == "..." or word[:1] in ("^", "!"):
            self._take()
            if word == "...":
                again = ("multiple", "multiple_token") if optional and argument.token else ("multiple",)
                argument = replace(argument, flags=(*argument.flags, *again))
            elif word[0] == "^":
                argument = replace(argument, since=word[1:])
            else:
                argument = replace(argument, deprecated_since=word[1:])
        return replace(argument, name=name) if name else argument

    def _word(self) -> Argument:
        word = self._take()
        if word in _SIGNS or word.isupper():
            if self._peek() in ("{", "(") or (self._peek()[:1].islower() and not self._names_next()):
                operand = self._group() if self._peek() in _CLOSING else self._word()
                return replace(operand, token=word)
            return Argument(word.lower(), "pure-token", "" if word == '""' else word)
        match = _TYPED.fullmatch(word)
        assert match is not None
        name, kind, spec = match.groups()
        kind = kind or _TYPE_OF.get(name, "string")
        key_spec = None if spec is None else int(spec)
        if kind == "key" and key_spec is None:
            key_spec = self._keys
        if key_spec is not None:
            self._keys = max(self._keys, key_spec + 1)
        return Argument(name, kind, key_spec=key_spec)

    def _names_next(self) -> bool:
        return self._words[self._at + 1 : self._at + 2] == ["="]

    def _group(self) -> Argument:
        opening = self._take()
        choices = [list(self.row(_CLOSING[opening]))]
        while self._peek() == "|":
            self._take()
            choices.append(list(self.row(_CLOSING[opening])))
        if self._take() != _CLOSING[opening] or not all(choices):
            raise ValueError(f"{self._text}: {opening} is not closed, or empty")
        if len(choices) > 1:
            return _joined("oneof", [each[0] if len(each) == 1 else _joined("block", each) for each in choices])
        if opening == "{" or len(choices[0]) > 1:
            return _joined("block", choices[0])
        return choices[0][0]


def _joined(kind: str, arguments: list[Argument]) -> Argument:
    return Argument("_".join(argument.name for argument in arguments), kind, arguments=tuple(arguments))
