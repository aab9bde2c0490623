"""What FT.SEARCH and FT.AGGREGATE return. Each reply must be the same on one shard and on four remote ones."""

from __future__ import annotations

import json
import struct

import pytest

from redraft.cli.importing.search_indexes import described_index
from support.search import CATALOG, Both, Caller, search_fleet

DOCUMENTS = [
    "FT.CREATE docs ON JSON PREFIX 1 doc: STOPWORDS 0 SCHEMA $.tags[*] AS tags TAG $.ok AS ok TAG $.sizes AS size "
    "NUMERIC SORTABLE $.v AS v VECTOR HNSW 8 TYPE FLOAT32 DIM 2 DISTANCE_METRIC L2 M 8",
    *[
        ("JSON.SET", f"doc:{n}", "$", json.dumps({"tags": ["x,y", f"t{n}"], "ok": n < 3, "sizes": [n, 9], "v": [n, 0]}))
        for n in range(1, 6)
    ],
]
NEAR_FOUR = "PARAMS", 2, "p", struct.pack("<2f", 4, 0)


@pytest.fixture(scope="module")
def call():
    both = Both()
    both(*CATALOG, *DOCUMENTS)
    return both


@pytest.mark.slow(quick_cases=10)
@pytest.mark.parametrize(
    ("query", "ids"),
    [
        ("*", "1234"), ("@tags:{sale}", "12"), ("@tags:{out door | sport}", "13"), ("@tags:{a\\-b}", "3"),
        ("@tags:{*al*}", "12"), ("ismissing(@tags)", "4"), ("-@tags:{sale}", "34"), ("@price:[25.5 60]", "124"),
        ("@price:[(25.5 +inf]", "13"), ("@price>=120", "3"), ("@at:[13.4 52.5 10 km]", "12"),
        ("@at:[13.4 52.5 1 km]", "1"), ("shoes", "12"), ("run", "13"), ("@name:red", "14"), ("red -shoe", "4"),
        ('"red running"', "1"), ('"running red"', ""), ("ra*", "3"), ("%cot%", "3"), ("w'h?t'", "4"),
        ("red ~hat", "124"), ("the", ""), ("(hat | coat) @price:[0 100]", "4"),
    ],
)  # fmt: skip
def test_filters(call, query, ids):
    assert "".join(sorted(call.ids(query))) == ids


@pytest.mark.parametrize(
    ("query", "options", "ids"),
    [
        ("red", "", "412"), ("red ~lace", "", "241"), ("*", "SORTBY price", "2413"), ("*", "SORTBY name DESC", "1432"),
        ("*", "SORTBY tags DESC LIMIT 2 5", "34"), ("shoes", "VERBATIM", "1"), ("red", "INFIELDS 1 about", "2"),
        ("*", "INKEYS 2 item:3 other:1", "3"), ("*", "FILTER price (25.5 inf GEOFILTER at 13 52 99 km", "1"),
        ("runs", "LANGUAGE german", "31"), ("runners", "LANGUAGE french", "1"),
    ],
)  # fmt: skip
def test_order_and_options(call, query, options, ids):
    assert call.ids(query, *options.split()) == ids


@pytest.mark.parametrize("scorer", ["BM25STD", "BM25", "TFIDF", "TFIDF.DOCNORM"])
def test_scores_descend(call, scorer):
    scores = list(map(float, call(f"FT.SEARCH shop red|shoe WITHSCORES NOCONTENT SCORER {scorer}")[2::2]))
    assert scores == sorted(scores, reverse=True) != scores[:1] * 3


def test_returned_fields(call):
    assert call("FT.SEARCH shop hat") == [1, b"item:4", [b"name", b"Red hat", b"price", b"25.5"]]
    assert call("FT.SEARCH shop hat RETURN 4 price AS p tags") == [1, b"item:4", [b"p", b"25.5"]]
    assert call("FT.SEARCH shop * LIMIT 0 0") == [4]
    assert call("FT.SEARCH docs @tags:{t2} RETURN 2 $.v ok")[2] == [b"$.v", b"[2,0]", b"ok", b"1"]
    assert json.loads(call("FT.SEARCH docs @tags:{t2}")[2][1])["sizes"] == [2, 9]


@pytest.mark.parametrize(
    ("query", "ids"),
    [
        ("@ok:{true}", "12"), ("@tags:{x\\,y}", "12345"), ("@size:[2 3]", "23"), ("*=>[KNN 3 @v $p]", "435"),
        ("@ok:{true}=>[KNN 9 @v $p EF_RUNTIME 5]", "21"), ("@v:[VECTOR_RANGE 1 $p]", "345"),
    ],
)  # fmt: skip
def test_documents_and_vectors(call, query, ids):
    assert call.ids(query, *NEAR_FOUR, index="docs") == ids


def test_distances_are_returned(call):
    query = "@v:[VECTOR_RANGE 4 $p]=>{$YIELD_DISTANCE_AS: d}"
    reply = call(("FT.SEARCH", "docs", query, "SORTBY", "d", "DESC", "RETURN", 1, "d", "LIMIT", 0, 1, *NEAR_FOUR))
    assert reply == [4, b"doc:2", [b"d", b"4"]]


def test_aggregation(call):
    steps = "APPLY 'floor(@price / 50)' AS band GROUPBY 1 @band REDUCE COUNT 0 AS n REDUCE SUM 1 @price AS sum"
    reply = call(f"FT.AGGREGATE shop * {steps} FILTER @band<2 SORTBY 2 @n DESC")
    assert reply == [2, [b"band", b"0", b"n", b"2", b"sum", b"51"], [b"band", b"1", b"n", b"1", b"sum", b"60"]]
    assert call("FT.AGGREGATE shop hat LOAD 4 @__key @name AS n")[1] == [b"__key", b"item:4", b"n", b"Red hat"]


def test_resp3():
    call = Caller(search_fleet("remote"))
    reply = call(*CATALOG, "HELLO 3", "FT.SEARCH shop hat RETURN 1 price")
    assert reply[b"results"] == [{b"id": b"item:4", b"extra_attributes": {b"price": b"25.5"}, b"values": []}]
    assert call("FT.AGGREGATE shop hat LOAD 1 price")[b"results"][0][b"extra_attributes"] == {b"price": b"25.5"}
    info = call("FT.INFO shop")
    assert (info[b"num_docs"], info[b"Index Errors"][b"last indexing error key"]) == (4, b"item:5")


@pytest.mark.parametrize(
    ("line", "error"),
    [
        ("FT.SEARCH none *", "No such index none"),
        ("FT.DROPINDEX none", "Unknown index name"),
        (CATALOG[0], "Index already exists"),
        ("FT.SEARCH shop (", "Syntax error"),
        ("FT.SEARCH shop @none:x DIALECT 2", "Unknown field `none`"),
        ("FT.SEARCH shop * WITHPAYLOADS", "WITHPAYLOADS is not supported"),
        ("FT.SEARCH shop 'a=>{$phonetic: 1}'", "$phonetic is not supported"),
        ("FT.SEARCH shop * LIMIT 99999 2", "at most 100000"),
        ("FT.SEARCH shop * SORTBY none", "not loaded nor in schema"),
        ("FT.SEARCH docs '*=>[KNN 1 @v $p]' PARAMS 2 p short", "2 finite numbers"),
        ("FT.AGGREGATE shop * GROUPBY 0 REDUCE HLL 1 @a", "HLL is not supported"),
        ("FT.CREATE i NOOFFSETS SCHEMA a TEXT", "NOOFFSETS is not supported"),
        ("FT.CREATE i SCHEMA a TEXT PHONETIC dm:en", "PHONETIC"),
        ("FT.CREATE i SCHEMA v VECTOR HNSW 2 M inf", "from 0 to"),
        (
            ("FT.AGGREGATE", "shop", "*", "FILTER", "strlen($p)", "PARAMS", 2, "p", "a" * 99999, "TIMEOUT", 1),
            "work limit",
        ),
        ("FT.CREATE i SCHEMA a GEOSHAPE", "GEOSHAPE is not supported"),
        ("FT.CREATE i SCHEMA a TAG a TEXT", "Duplicate field"),
        ("FT.SYNDUMP shop", "unsupported"),
    ],
    ids=lambda each: str(each)[:40],
)
def test_errors(call, line, error):
    assert error in str(call(line))
    assert call("FT._LIST") == [b"docs", b"shop"]


@pytest.mark.parametrize(
    ("schema", "names"),
    [
        ("a TEXT weight NUMERIC", "a weight"), ("a TEXT SORTABLE text TEXT", "a text"),
        ("a TAG sortable TAG SORTABLE", "a sortable"), ("text TEXT tag TAG", "text tag"),
        ("a TEXT WEIGHT 2 tag AS b TAG", "a b"), ("a AS tag TAG b AS text TEXT NOSTEM", "tag text"),
    ],
)  # fmt: skip
def test_a_field_may_be_named_like_a_keyword(client, schema, names):
    assert client(f"FT.CREATE i SCHEMA {schema}") == b"OK"
    assert [each[3].decode() for each in client("FT.INFO i")[7]] == names.split()


@pytest.mark.parametrize("creation", [CATALOG[0], DOCUMENTS[0]], ids=["hash", "json"])
def test_an_index_can_be_created_again_from_its_description(client, creation):
    name = creation.split()[1]
    described = client.pipeline(creation, f"FT.INFO {name}", f"FT.DROPINDEX {name}")[1]
    assert client(*described_index(described).commands[0]) == b"OK"
    assert client(f"FT.INFO {name}") == described


@pytest.mark.parametrize("query", ["(({} @ok:{{true}}) @size:[2 4]) | @size:[9]", "~{}"])
def test_every_match_within_a_range_has_its_distance(call, query):
    query = query.format("@v:[VECTOR_RANGE 9 $p]=>{$YIELD_DISTANCE_AS: d}")
    reply = call(("FT.SEARCH", "docs", query, "RETURN", 1, "d", "DIALECT", 2, *NEAR_FOUR))
    assert reply[2::2] == [[b"d", b"%d" % (n - 4) ** 2] for n in range(1, 6)]


@pytest.mark.parametrize("query", ["red=>{$weight: 1e308}", "(red=>{$weight: 1e60} ~hat)=>{$weight: 1e60}"])
def test_weights_cannot_overflow_a_score(call, query):
    assert "weight" in str(call(("FT.SEARCH", "shop", query, "WITHSCORES")))
    assert call.ids("red=>{$weight: 1e60} ~lace=>{$weight: 1e60}") == "241"


def test_infields_also_limits_words_with_a_field(call):
    assert call.ids("@name|about:red", "INFIELDS", 1, "about") == "2"


@pytest.mark.parametrize(
    ("line", "error"),
    [
        ("FT.SEARCH shop * SORTBY @", "not loaded nor in schema"),
        ("FT.SEARCH shop * INKEYS 1 item:1 INKEYS 1 item:2", "conflicting arguments for INKEYS"),
        ("FT.SEARCH shop red INFIELDS 1 name INFIELDS 1 about", "conflicting arguments for INFIELDS"),
        ("FT.CREATE i PREFIX 1 a PREFIX 1 b SCHEMA a TAG", "conflicting arguments for PREFIX"),
        ("FT.CREATE j STOPWORDS 1 a STOPWORDS 1 b SCHEMA a TAG", "conflicting arguments for STOPWORDS"),
    ],
)
def test_an_option_that_would_be_ignored_is_refused(call, line, error):
    assert error in str(call(line))


def test_returned_fields_add_up(call):
    assert call("FT.SEARCH shop hat RETURN 1 name RETURN 1 price")[2] == [b"name", b"Red hat", b"price", b"25.5"]


@pytest.mark.parametrize(
    ("stored", "returned"),
    [("7.0", "7"), ("-0.50", "-0.5"), ("1e3", "1000"), ("+INF", "inf"), ("9007199254740993", "9007199254740993"),
     ("0.1234567890123", "0.1234567890123"), ("1e-" + "9" * 30, "1e-" + "9" * 30)],
)  # fmt: skip
def test_return_normalizes_a_number_unless_that_changes_its_value(client, stored, returned):
    client.pipeline(CATALOG[0], f"HSET item:1 price {stored} name {stored}")
    assert client("FT.SEARCH shop * RETURN 2 price name")[2] == [b"price", returned.encode(), b"name", stored.encode()]
    assert client("FT.SEARCH shop *")[2][1] == stored.encode()


def test_the_sign_of_zero_does_not_depend_on_earlier_values(client):
    search = "FT.SEARCH shop * SORTBY price WITHSORTKEYS NOCONTENT"
    client.pipeline(CATALOG[0], "HSET item:1 price 0", search, "HSET item:1 price -0", "HSET item:2 price -0")
    assert client(search) == [2, b"item:1", b"#0", b"item:2", b"#0"]


@pytest.mark.slow
@pytest.mark.parametrize(("kind", "value", "query"), [("GEO", "1,1", "[50 1 1 km]"), ("NUMERIC", 1, "[1 2]")])
def test_each_value_of_a_document_counts_as_work(client, kind, value, query):
    client(f"FT.CREATE many ON JSON SCHEMA $[*] AS f {kind}")
    client("JSON.SET", "k", "$", json.dumps([9] * (kind == "NUMERIC") + [value] * 40_000))
    assert "work limit" in str(client("FT.SEARCH", "many", f"@f:{query}", "NOCONTENT", "TIMEOUT", "1"))
    assert client("FT.SEARCH", "many", f"@f:{query}", "NOCONTENT")[0] == (kind == "NUMERIC")


def test_a_star_after_a_count_is_the_name_of_a_field(client):
    client.pipeline(CATALOG[0], "HSET item:1 name hat * star")
    assert client("FT.AGGREGATE shop hat LOAD *") == [1, [b"name", b"hat", b"*", b"star"]]
    assert client("FT.AGGREGATE shop hat LOAD 1 *") == [1, [b"*", b"star"]]
