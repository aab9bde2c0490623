"""The values with which FT.AGGREGATE calculates, and the rows that its limits keep."""

from __future__ import annotations

import json

import pytest

from support.search import Caller, search_fleet

NUMBERS = range(1, 14)


@pytest.fixture(scope="module", params=["one shard", "remote"])
def call(request):
    caller = Caller(search_fleet(request.param))
    caller("FT.CREATE i ON JSON SCHEMA $.n AS n NUMERIC $.m[*] AS m NUMERIC $.m AS whole NUMERIC $.t AS t TAG")
    for n in NUMBERS:
        document = {"n": n, "m": [n, 99][: 1 + n % 2], "t": "ab"[n > 2], "s": str(n), "ok": n == 5, "z": None, "e": []}
        caller(("JSON.SET", n, "$", json.dumps(document)))
    return caller


def keys(call, steps: str) -> list[int]:
    return [int(row[1]) for row in call(f"FT.AGGREGATE i * LOAD 1 @__key {steps}")[1:]]


@pytest.mark.slow(quick_cases=5)
@pytest.mark.parametrize("dialect", [2, 3])
@pytest.mark.parametrize("field", ["@n", "@m", "@whole", "$.n"])
def test_a_json_number_is_a_number(call, field, dialect):
    load = f"DIALECT {dialect} LOAD 3 {field} AS x"
    assert keys(call, f"{load} SORTBY 1 @x MAX 20") == [*NUMBERS]
    assert keys(call, f"{load} FILTER @x*2==22") == [11]
    reply = call(f"FT.AGGREGATE i * {load} GROUPBY 0 REDUCE SUM 1 @x AS sum REDUCE MAX 1 @x AS max")
    assert reply == [1, [b"sum", b"91", b"max", b"13"]]


@pytest.mark.parametrize("dialect", [2, 3])
@pytest.mark.parametrize(
    ("steps", "found"),
    [
        ("LOAD 3 $.s AS s SORTBY 1 @s MAX 3", [1, 10, 11]),
        ("LOAD 3 $.ok AS ok FILTER @ok", [5]),
        ("LOAD 3 $.z AS z FILTER exists(@z)", []),
        ("LOAD 3 $.e AS e SORTBY 1 @e MAX 1", [1]),
        ("FILTER '@t==\"a\"'", [1, 2]),
    ],
)
def test_other_json_values_keep_their_types(call, steps, found, dialect):
    assert keys(call, f"{steps} DIALECT {dialect}") == found


def test_dialect_3_shows_all_matches_of_a_property_that_a_step_reads(call):
    query = "FT.AGGREGATE i @n:[1] DIALECT 3 APPLY @m+1 AS next APPLY to_str(@t) AS text"
    assert call(query) == [1, [b"m", b"[1,99]", b"t", b'["a"]', b"next", b"2", b"text", b"a"]]


@pytest.mark.parametrize(
    ("steps", "found"),
    [
        ("SORTBY 1 @n APPLY 1 AS x", range(1, 11)),
        ("SORTBY 1 @n APPLY 1 AS x LIMIT 0 50", NUMBERS),
        ("SORTBY 1 @n APPLY 1 AS x LIMIT 10 2", [11, 12]),
        ("SORTBY 1 @n FILTER @n>10 LIMIT 0 50", [11, 12, 13]),
        ("SORTBY 1 @n MAX 2 APPLY 1 AS x LIMIT 0 50", [1, 2]),
    ],
)
def test_a_later_limit_replaces_the_default_of_sortby(call, steps, found):
    assert keys(call, steps) == [*found]
