"""FT.HYBRID. The text query ranks 1 before 2, and the vector search ranks 3, 2, 1."""

from __future__ import annotations

import pytest

from support.search import Caller, search_fleet

START = "FT.HYBRID i SEARCH red SCORER TFIDF.DOCNORM YIELD_SCORE_AS text VSIM @v $p"


@pytest.fixture(scope="module", params=["one shard", "remote"])
def call(request):
    caller = Caller(search_fleet(request.param))
    caller("HELLO 3", "FT.CREATE i SCHEMA t TEXT n NUMERIC v VECTOR FLAT 6 TYPE INT8 DIM 1 DISTANCE_METRIC L2")
    caller("HSET 1 t red n 1 v d", "HSET 2 t 'red hat' n 1 v b", "HSET 3 t hat n 2 v a")
    return caller


def rows(call, options):
    reply = call(f"{START} {options} PARAMS 2 p a")
    return [{name.decode(): float(value) for name, value in each.items()} for each in reply[b"results"]]


@pytest.mark.slow(quick_cases=4)
@pytest.mark.parametrize(
    ("options", "scores"),
    [
        ("", {1: 1 / 61 + 1 / 63, 2: 2 / 62, 3: 1 / 61}),
        ("KNN 2 K 2 COMBINE RRF 2 CONSTANT 1", {2: 2 / 3, 1: 1 / 2, 3: 1 / 2}),
        ("RANGE 2 RADIUS 1 FILTER 3 @n:[1] POLICY ADHOC", {2: 1 / 61 + 1 / 62, 1: 1 / 61}),
        ("COMBINE LINEAR 2 WINDOW 1", {3: 0.7, 1: 0.3}),
        ("COMBINE LINEAR 4 ALPHA 1 BETA 2 LIMIT 1 2", {2: 1.5, 1: 1.2}),
        ("FILTER * FILTER @__score<0.02", {3: 1 / 61}),
    ],
)
def test_scores_are_fused(call, options, scores):
    assert [(each["__key"], pytest.approx(each["__score"])) for each in rows(call, options)] == [*scores.items()]


def test_steps_see_the_named_scores_and_loaded_fields(call):
    named = "YIELD_SCORE_AS near COMBINE LINEAR 6 ALPHA 1 BETA 1 YIELD_SCORE_AS all LOAD 1 @n"
    assert rows(call, f"{named} SORTBY 1 @near LIMIT 0 1") == [{"text": 1, "near": 0.1, "all": 1.1, "n": 1}]
    assert rows(call, f"{named} GROUPBY 1 @n REDUCE SUM 1 @near AS s") == [{"n": 1, "s": 0.6}, {"n": 2, "s": 1}]


def test_a_query_without_words_adds_no_score_and_a_name_replaces_the_default_one(call):
    fusion = "COMBINE LINEAR 6 ALPHA 1 BETA 1 YIELD_SCORE_AS all"
    reply = call(f"FT.HYBRID i SEARCH @n:[1] VSIM @v $p {fusion} LIMIT 0 2 PARAMS 2 p a")
    assert reply[b"results"] == [{b"all": b"1", b"__key": b"3"}, {b"all": b"0.5", b"__key": b"2"}]


def test_a_script_gets_the_reply_of_resp2(call):
    words, other = f"{START} LOAD 1 @n LIMIT 0 1 PARAMS 2 p a".split(), Caller(call.fleet)
    expected = [b"total_results", 3, b"results", [[b"text", b"1", b"n", b"1"]], b"warnings", [], b"execution_time"]
    assert other(words)[:-1] == other(("EVAL", "return redis.call(unpack(ARGV))", 0, *words))[:-1] == expected


@pytest.mark.parametrize(
    ("options", "error"),
    [
        ("KNN 2 EF_RUNTIME 5", "needs K"), ("KNN 2 K 0", "from 1"), ("KNN 2 K 1 RANGE 2 RADIUS 1", "one KNN"),
        ("COMBINE LINEAR 2 ALPHA 1", "together"), ("COMBINE MEAN 0", "MEAN"), ("COMBINE RRF 2 CONSTANT -1", "from 0"),
        ("NOSORT SORTBY 1 @n", "excludes"), ("DIALECT 3", "DIALECT"), ("WITHCURSOR", "WITHCURSOR"),
        ("FILTER a)|(b", "Syntax"), ("FILTER 0", "needs a query"), ("COMBINE RRF", "COMBINE"), ("KNN", "KNN"),
    ],
)  # fmt: skip
def test_bad_input_is_named(call, options, error):
    assert error in str(call(f"{START} {options}"))
