"""Parses and evaluates the FILTER expressions of VSIM, such as `.year >= 1980 and .genre in ["action", "drama"]`.

An operator converts its operands as Redis does. For arithmetic and ordering, a string is the number that it spells, and
any other operand that is no number is 0. Equality compares two strings as such, and null equals only null. An element
is rejected if it lacks any field that the expression names, even where the result would not depend on that field.
"""

from __future__ import annotations

import math
import operator
from collections.abc import Callable
from functools import lru_cache, partial
from typing import NamedTuple

from redraft.commands import errors, parse
from redraft.common import portable_math
from redraft.common.text_parser import TextError, TextParser
from redraft.datatypes.vectorset.attributes import Field, NoFieldError, Term
from redraft.errors import CommandError

MAX_BYTES = 1 << 20
MAX_TOKENS = 20_000
MAX_FIELDS = 64
MAX_FIELD_BYTES = 256
_MAX_NUMBER_BYTES = 255
_MAX_CACHED_BYTES = 1024
_MAX_SHARED_RESULTS = 4096
_FIELD_COST, _POWER_COST = 4, 100

_GRAMMAR = r"""
start: either
?either: both | either ("or" | "||") both -> either
?both: comparison | both ("and" | "&&") comparison -> both
?comparison: sum | comparison COMPARISON sum -> binary
?sum: product | sum SIGN product -> binary
?product: power | product FACTOR power -> binary
?power: negation | negation POWER power -> binary
?negation: atom | ("not" | "!") atom -> negation
?atom: literal -> constant | "null" -> null | FIELD -> field | "[" members "]" -> constant | "(" either ")"
members: (literal ",")* literal?
literal: NUMBER -> number | STRING -> string

COMPARISON: /[=!<>]=|[<>]|in/
SIGN: /[+-]/
FACTOR: /\*(?!\*)|[\/%]/
POWER: "**"
NUMBER: /-?[0-9]+(\.[0-9]*)?([eE][0-9]+)?(?![0-9.eE])/
FIELD: /\.[A-Za-z0-9_-]*/
STRING: /"(?>[^"\\]|\\.)*+"|'(?>[^'\\]|\\.)*+'/s
%ignore /\s+/
"""


def _number(term: Term) -> float:
    if type(term) is float:
        return term
    if type(term) is not bytes or len(term) > _MAX_NUMBER_BYTES:
        return 0.0
    text = term.lstrip()
    return math.nan if text.lower() in (b"nan", b"-nan", b"+nan") else parse.maybe_strtod(text) or 0.0


def _is_true(term: Term) -> bool:
    return bool(term) or term == ()


def _equals(left: Term, right: Term) -> bool:
    if left is None or right is None or (type(left) is type(right) is not tuple):
        return left == right
    return _number(left) == _number(right)


def _contains(member: Term, container: Term) -> bool:
    if type(container) is tuple:
        return any(_equals(member, other) for other in container)
    return type(member) is bytes and type(container) is bytes and member in container


def _divide(left: float, right: float) -> float:
    return left / right if right else left * math.copysign(math.inf, right)


def _remainder(left: float, right: float) -> float:
    return math.fmod(left, right) if right and not math.isinf(left) else math.nan


def _power(base: float, exponent: float) -> float:
    """C's `pow`, which has results where Python's has exceptions."""
    if exponent == 2:
        return base * base
    try:
        return portable_math.power(base, exponent)
    except (OverflowError, ValueError) as error:
        if base and isinstance(error, ValueError):
            return math.nan
        return math.copysign(math.inf, base) if exponent % 2 == 1 else math.inf


def _on_numbers(function: Callable[[float, float], float], left: Term, right: Term) -> float:
    return float(function(_number(left), _number(right)))


_ARITHMETIC: dict[str, Callable[[float, float], float]] = {
    "+": operator.add, "-": operator.sub, "*": operator.mul, "/": _divide, "%": _remainder, "**": _power,
    "<": operator.lt, "<=": operator.le, ">": operator.gt, ">=": operator.ge,
}  # fmt: skip
_OPERATORS: dict[str, Callable[[Term, Term], float]] = {
    **{sign: partial(_on_numbers, function) for sign, function in _ARITHMETIC.items()},
    "==": lambda left, right: float(_equals(left, right)),
    "!=": lambda left, right: float(not _equals(left, right)),
    "in": lambda left, right: float(_contains(left, right)),
    "and": lambda left, right: float(_is_true(left) and _is_true(right)),
    "or": lambda left, right: float(_is_true(left) or _is_true(right)),
    "not": lambda operand, _: float(not _is_true(operand)),
}


class _Instruction(NamedTuple):
    """A step of an expression in postfix order, which needs no recursion however long the expression is."""

    operator: str = ""
    """If given, it replaces the last two terms with its result."""
    field: bytes | None = None
    """Otherwise the field whose value is the next term, if that is not `constant`."""
    constant: Term = None


_Program = list[_Instruction]


def _joined(left: _Program, sign: str, right: _Program) -> _Program:
    left += [*right, _Instruction(sign)]
    return left


class _Builder:
    """Has a method for each rule of the grammar."""

    def start(self, children: list[_Program]) -> _Program:
        return children[0]

    def either(self, children: list[_Program]) -> _Program:
        return _joined(children[0], "or", children[1])

    def both(self, children: list[_Program]) -> _Program:
        return _joined(children[0], "and", children[1])

    def binary(self, children: tuple[_Program, str, _Program]) -> _Program:
        left, sign, right = children
        return _joined(left, str(sign), right)

    def negation(self, children: list[_Program]) -> _Program:
        return _joined(children[0], "not", [_Instruction()])

    def constant(self, children: list[Term]) -> _Program:
        return [_Instruction(constant=children[0])]

    def null(self, children: list[str]) -> _Program:
        return [_Instruction()]

    def field(self, children: list[str]) -> _Program:
        return [_Instruction(field=children[0][1:].encode())]

    def members(self, children: list[Term]) -> Term:
        return tuple(children)

    def number(self, children: list[str]) -> Term:
        return float(children[0])

    def string(self, children: list[str]) -> Term:
        """A backslash keeps a quote from ending the string, but it stays in the string, as in Redis."""
        return children[0][1:-1].encode("latin-1")


_PARSER = TextParser(_GRAMMAR, _Builder(), MAX_TOKENS)
_field_named = lru_cache(maxsize=256)(Field)


class Filter:
    """A parsed expression."""

    def __init__(self, program: _Program) -> None:
        """Raises TextError if it exceeds a limit."""
        names = list(dict.fromkeys(step.field for step in program if step.field is not None))
        if len(names) > MAX_FIELDS or any(len(name) > MAX_FIELD_BYTES for name in names):
            raise TextError(f"it has more than {MAX_FIELDS} fields, or a name of more than {MAX_FIELD_BYTES} bytes")
        self.fields = [_field_named(name) for name in names]
        self._steps = [
            (_OPERATORS.get(step.operator), None if step.field is None else names.index(step.field), step.constant)
            for step in program
        ]
        self.cost = _FIELD_COST * len(names) + sum(map(_cost, program))
        """The work of one evaluation, in units of a simple term."""

    def accepts(self, attributes: bytes) -> bool:
        """Whether the expression is true for an element with these attributes."""
        try:
            values = [field.read(attributes) for field in self.fields]
        except NoFieldError:
            return False
        terms: list[Term] = []
        for operate, field, constant in self._steps:
            if operate is None:
                terms.append(constant if field is None else values[field])
            else:
                right = terms.pop()
                terms[-1] = operate(terms[-1], right)
        return _is_true(terms[0])


class Selector:
    """Applies a filter during one search. Elements whose fields have the same texts share an evaluation."""

    def __init__(self, condition: Filter) -> None:
        self._condition = condition
        self._results: dict[tuple[bytes | None, ...], bool] = {}

    def mask(self, items: list[bytes]) -> list[bool]:
        """Whether each element passes, given its stored attributes."""
        condition, results = self._condition, self._results
        if not condition.fields:
            is_true = condition.accepts(b"")
            return [is_true and bool(item) for item in items]
        if len(results) > _MAX_SHARED_RESULTS:
            results.clear()
        mask = []
        columns = [field.scalar_texts(items) for field in condition.fields]
        for item, texts in zip(items, zip(*columns, strict=True), strict=True):
            if (result := results.get(texts)) is None:
                result = condition.accepts(item)
                if None not in texts:
                    results[texts] = result
            mask.append(result)
        return mask


def _cost(step: _Instruction) -> int:
    if step.operator == "**":
        return _POWER_COST
    return 1 + len(step.constant) if type(step.constant) is tuple else 1


def _parse(text: bytes) -> Filter:
    if len(text) > MAX_BYTES:
        raise CommandError(f"ERR the FILTER expression is too large: it has more than {MAX_BYTES} bytes")
    try:
        return Filter(_PARSER.parse(text.decode("latin-1")))
    except TextError as error:
        if str(error).startswith("Syntax error"):
            raise CommandError(f"ERR syntax error in FILTER expression near: {errors.printable(text, 128)}") from None
        raise CommandError(f"ERR the FILTER expression is too large: {error}") from None


_parse_short = lru_cache(maxsize=256)(_parse)


def parse_filter(text: bytes) -> Filter:
    """Parse an expression. Raises CommandError."""
    return _parse_short(text) if len(text) <= _MAX_CACHED_BYTES else _parse(text)
