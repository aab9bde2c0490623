"""The syntax, semantics and limits of FILTER expressions."""

from __future__ import annotations

from contextlib import suppress
from random import Random

import pytest

from oracle import vector_set_commands
from oracle.drawing import draw
from redraft.datatypes.vectorset.filters import MAX_FIELDS, MAX_TOKENS, parse_filter
from redraft.errors import CommandError
from support.tries import tries

ATTRIBUTES = (
    rb'{"n":5, "s":"abc", "digits":"12", "yes":true, "none":null, "object":{"n":"}"}, "list":[1,"a",[2]], "empty":[],'
    rb' "a-b":1, "escaped":"a\n\u0041", "n":6}'
)
TRUE = r""".n == 5; .n -1 == 4; .a-b; .digits + 1 == 13; .s == 0; .yes == 1; .none == null; .empty; "b" in .s
    ; 1 in .list; "1" in .list; "u0041" in .escaped; 2 ** 3 ** 2 == 512; -2 ** 2 == 4; -7 % 4 == -3
    ; 1 / 0 > 1e308; 0 / 0 != 0 / 0
    ; 0 ** -1 > 1e308; -9 ** 999 < -1e308; 1 or 0 and 0; not 0 + 1 == 2; !.none && 1; 1 in [0, 1,]; 'a"' in 'ba"'"""
FALSE = r""".n == 6; .n-1; 1 or .missing; not .missing; not .object; .digits == "12.0"; "b" > "a"; null == 0; ""
    ; 1 in .digits; 2 in .list; 3 > 2 > 1; 'a\'' == "a'" """
INVALID = "; 1 +; (1; 1 2; 1 2 +; true; -.n; .a.b; 1e-2; 1 = 1; 1 AND 1; 'a; 1 in [[1]]; 1 in [.n]; 1 not in [2]; \xe9"


@pytest.mark.parametrize(("texts", "expected"), [(TRUE, True), (FALSE, False)], ids=["true", "false"])
def test_expressions_have_the_results_of_redis(texts, expected):
    assert [text for text in texts.split(";") if parse_filter(text.encode()).accepts(ATTRIBUTES) != expected] == []


@pytest.mark.parametrize("text", INVALID.split(";"))
def test_a_malformed_expression_is_a_syntax_error(text):
    with pytest.raises(CommandError, match="syntax error in FILTER expression near"):
        parse_filter(text.encode())


def test_a_field_is_read_unless_the_text_before_its_end_is_malformed():
    accepts = parse_filter(b".a").accepts
    assert all(map(accepts, [b'{"a":1', b'{"a":1,junk', b' { "b" : [{"a":"]"}] , "a" : +1 }', b'{"a":"\xff"}']))
    deep = b'{"a":' + b"[" * 100_000
    assert not any(map(accepts, [b"", b"[1]", b'{"b":junk,"a":1}', b'{"b":1 "a":1}', b'{"a":[1,]}', b'{"a":-}', deep]))


@pytest.mark.parametrize(
    "text",
    ["(" * 33 + "1" + ")" * 33, "1+" * MAX_TOKENS + "1", "+".join(f".f{each}" for each in range(MAX_FIELDS + 1))],
    ids=["nesting", "tokens", "fields"],
)
def test_an_expression_beyond_a_limit_is_refused(text):
    with pytest.raises(CommandError, match="too large"):
        parse_filter(text.encode())


@pytest.mark.parametrize("sign", ["+", " or ", "**"])
def test_a_long_expression_needs_no_recursion(sign):
    assert parse_filter(sign.join([".n"] + ["1"] * 2000).encode()).accepts(ATTRIBUTES)


def mutated(text: bytes, random: Random) -> bytes:
    at = random.randrange(len(text) + 1)
    inserted = bytes(random.choices(b"\"'\\[]{}(),:.-+*e19 \0\xff", k=random.randrange(3)))
    return text[:at] + inserted + text[at + random.randrange(3) :]


@pytest.mark.parametrize("seed", range(tries(1)))
def test_mutated_expressions_and_attributes_raise_only_command_errors(seed):
    random, results = Random(seed), set()
    for _ in range(2000):
        text = draw(vector_set_commands.expression, random)
        attributes = random.choice([ATTRIBUTES, draw(vector_set_commands.attributes, random)])
        with suppress(CommandError):
            results.add(parse_filter(mutated(text, random)).accepts(mutated(attributes, random)))
    assert results == {False, True}
