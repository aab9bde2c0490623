"""Parses the expressions of APPLY and FILTER into functions of a row."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from functools import lru_cache
from typing import Any, NamedTuple

from redraft.common.text_parser import TextError, TextParser
from redraft.errors import CommandError
from redraft.features.search.engine.functions import FUNCTIONS, Value, calculate, compare, compare_strictly, is_true
from redraft.features.search.engine.query_syntax import substituted
from redraft.features.search.engine.words import unescaped
from redraft.features.search.engine.work import Work

MAX_EXPRESSION_BYTES, MAX_TOKENS = 16_384, 256

type Record = dict[bytes, Value]
"""A row of an aggregation."""

_GRAMMAR = r"""
start: either
?either: both | either "||" both
?both: test | both "&&" test
?test: sum | test COMPARISON sum -> comparison
?sum: product | sum ADDITION product -> arithmetic
?product: power | product MULTIPLICATION power -> arithmetic
?power: unary | unary POWER power -> arithmetic
?unary: atom | "!" unary -> negation | ADDITION unary -> signed
?atom: NUMBER -> number | STRING -> string | PROPERTY -> property | PARAMETER -> parameter | "NULL" -> null
    | NAME "(" (either ("," either)*)? ")" -> call | "(" either ")"
COMPARISON.2: "==" | "!=" | "<=" | ">=" | "<" | ">"
ADDITION: "+" | "-"
MULTIPLICATION: "*" | "/" | "%"
POWER: "^"
NUMBER.2: /(\d+\.?\d*|\.\d+)([eE][-+]?\d+)?|inf\b/
STRING: /"(?>\\[\s\S]|[^"\\])*+"|'(?>\\[\s\S]|[^'\\])*+'/
PROPERTY: /@(?>\w|[\x80-\xff]|\\[\s\S])++/
PARAMETER: /\$\w+/
NAME: /[A-Za-z_]\w*/
%ignore /\s+/
"""


class Scope(NamedTuple):
    """What all evaluations of an aggregation share."""

    parameters: Mapping[bytes, bytes]
    work: Work


class Expression(NamedTuple):
    """A parsed expression."""

    evaluate: Callable[[Record, Scope], Value]
    """Raises CommandError."""
    properties: tuple[bytes, ...] = ()
    size: int = 1
    """The number of its operations."""
    is_property: bool = False


def _combined(evaluate: Callable[[Record, Scope], Value], *operands: Expression) -> Expression:
    properties = tuple(name for each in operands for name in each.properties)
    return Expression(evaluate, properties, 1 + sum([each.size for each in operands]))


def _constant(value: Value) -> Expression:
    return Expression(lambda row, scope: _metered(value, scope))


def _metered(value: Value, scope: Scope) -> Value:
    if isinstance(value, bytes):
        scope.work.charge(len(value) / 50)
    elif isinstance(value, tuple):
        scope.work.charge(len(value) / 2 + sum([len(each) for each in value if isinstance(each, bytes)]) / 50)
    return value


class _Builder:
    """Has a method for each rule of the grammar."""

    def start(self, children: list[Expression]) -> Expression:
        return children[0]

    def either(self, operands: list[Expression]) -> Expression:
        left, right = (each.evaluate for each in operands)
        return _combined(lambda row, scope: float(is_true(left(row, scope)) or is_true(right(row, scope))), *operands)

    def both(self, operands: list[Expression]) -> Expression:
        left, right = (each.evaluate for each in operands)
        return _combined(lambda row, scope: float(is_true(left(row, scope)) and is_true(right(row, scope))), *operands)

    def comparison(self, children: list[Any]) -> Expression:
        return self._binary(compare, *children)

    def arithmetic(self, children: list[Any]) -> Expression:
        return self._binary(calculate, *children)

    def _binary(self, apply: Callable[..., Value], left: Expression, token: str, right: Expression) -> Expression:
        sign = str(token)
        return _combined(
            lambda row, scope: apply(sign, left.evaluate(row, scope), right.evaluate(row, scope)), left, right
        )

    def negation(self, children: list[Expression]) -> Expression:
        return _combined(lambda row, scope: float(not is_true(children[0].evaluate(row, scope))), *children)

    def signed(self, children: list[Any]) -> Expression:
        return self._binary(calculate, _constant(-1.0 if children[0] == "-" else 1.0), "*", children[1])

    def number(self, children: list[str]) -> Expression:
        return _constant(float(children[0]))

    def string(self, children: list[str]) -> Expression:
        return _constant(unescaped(children[0][1:-1].encode("latin-1")))

    def null(self, children: list[str]) -> Expression:
        return _constant(None)

    def parameter(self, children: list[str]) -> Expression:
        name = children[0].encode("latin-1")
        return Expression(lambda row, scope: _metered(substituted(name, scope.parameters), scope))

    def property(self, children: list[str]) -> Expression:
        name = unescaped(children[0][1:].encode("latin-1"))

        def evaluate(row: Record, scope: Scope) -> Value:
            if name not in row:
                advice = "consider using EXISTS if applicable"
                raise CommandError(f"Could not find the value for a parameter name, {advice} for {children[0][1:65]}")
            return _metered(row[name], scope)

        return Expression(evaluate, (name,), is_property=True)

    def call(self, children: list[Any]) -> Expression:
        name, arguments = children[0].lower(), children[1:]
        if name == "exists" and len(arguments) == 1 and arguments[0].is_property:
            return _combined(lambda row, scope: float(row.get(arguments[0].properties[0]) is not None), *arguments)
        if name == "case" and len(arguments) == 3:
            test, *choices = (each.evaluate for each in arguments)
            return _combined(lambda row, scope: choices[not is_true(test(row, scope))](row, scope), *arguments)
        function, least, most = FUNCTIONS.get(name, (None, 0, 0))
        if function is None and name not in ("exists", "case"):
            raise CommandError(f"ERR the function {name[:64]}() is not supported")
        if function is None or not least <= len(arguments) <= most:
            raise CommandError(f"ERR wrong arguments for the function {name}()")

        def evaluate(row: Record, scope: Scope) -> Value:
            scope.work.charge(3)
            return _metered(function(*[each.evaluate(row, scope) for each in arguments]), scope)

        return _combined(evaluate, *arguments)


class _ConditionBuilder(_Builder):
    """For the FILTER of an index, in which a missing property is false, and so is any comparison with it."""

    def either(self, operands: list[Expression]) -> Expression:
        return super().either([_false_without(each, each) for each in operands])

    def both(self, operands: list[Expression]) -> Expression:
        return super().both([_false_without(each, each) for each in operands])

    def comparison(self, children: list[Any]) -> Expression:
        return _false_without(self._binary(compare_strictly, *children), children[0], children[2])

    def parameter(self, children: list[str]) -> Expression:
        raise CommandError("ERR the FILTER of an index has no parameters")

    def call(self, children: list[Any]) -> Expression:
        if (name := children[0].lower()) in ("timefmt", "parsetime"):  # replicas may differ in their C libraries
            raise CommandError(f"ERR the function {name}() is not supported in the FILTER of an index")
        return super().call(children)


def _false_without(expression: Expression, *operands: Expression) -> Expression:
    names = {each.properties[0] for each in operands if each.is_property}
    return _combined(lambda row, scope: expression.evaluate(row, scope) if names <= row.keys() else 0.0, expression)


_PARSER = TextParser(_GRAMMAR, _Builder(), MAX_TOKENS)
_CONDITION_PARSER = TextParser(_GRAMMAR, _ConditionBuilder(), MAX_TOKENS)


@lru_cache(maxsize=64)
def parse_expression(text: bytes, *, is_condition: bool = False) -> Expression:
    """Parse an expression. Raises CommandError."""
    try:
        if len(text) > MAX_EXPRESSION_BYTES:
            raise TextError(f"it has more than {MAX_EXPRESSION_BYTES} bytes")
        return (_CONDITION_PARSER if is_condition else _PARSER).parse(text.decode("latin-1"))  # type: ignore[no-any-return]
    except TextError as error:
        raise CommandError(f"ERR invalid expression: {error}") from None
