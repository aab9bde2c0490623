"""A small request cannot cause unbounded work or memory."""

from __future__ import annotations

import json

import pytest

from redraft.rdb import payload
from redraft.rdb.contents import JsonContent
from support.world import World


@pytest.mark.parametrize(("element", "reply"), [({}, "OOM"), ("abc" * 200, "OK")], ids=["objects", "strings"])
def test_a_document_is_restored_only_if_its_tree_fits(element, reply):
    text = json.dumps([element] * (1_200_000 // len(f"{element},"))).encode()
    assert reply in str(World(memory_capacity=64 << 20).connect()("RESTORE", "k", 0, payload.dump(JsonContent(text))))


def test_a_name_with_punctuation_counts_as_one_match():
    client = World(memory_capacity=64 << 20).connect()
    assert client("JSON.MSET", "k", "$", "{}", "k", "$.a:b", json.dumps([1] * 100)) == b"OK"


@pytest.mark.parametrize(
    ("kind", "value"),
    [("TEXT", "a" * 999), ("NUMERIC", 1), ("VECTOR FLAT 6 TYPE INT8 DIM 99 DISTANCE_METRIC L2", [1] * 99)],
    ids=["text", "numeric", "vector"],
)
def test_a_field_cannot_multiply_its_document(client, kind, value):
    client("JSON.SET", "k", "$", json.dumps([value]))
    for copies, found in ((2, 1), (50, 0)):
        client(f"FT.CREATE i{copies} ON JSON SCHEMA $[{','.join('0' * copies)}] AS f {kind}")
        assert client(f"FT.SEARCH i{copies} * LIMIT 0 0") == [found]
