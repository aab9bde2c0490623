"""How words and tags are read, matched, scored and shown. Each reply must be the same on one shard and on four."""

from __future__ import annotations

import math
import re
import shlex
import tracemalloc
from itertools import product
from random import Random

import pytest

from redraft.errors import CommandError
from redraft.features.search.engine.execution.explanation import explanation
from redraft.features.search.engine.messages import Search
from redraft.features.search.engine.schema import TEXT, Field, Schema
from redraft.features.search.engine.work import finish
from redraft.levels import SEARCH_SNAPSHOTS
from support.search import Both, Caller, search_fleet
from support.search_samples import small_sizes
from support.world import World

FILLER = " ".join(f"x{n:04}" for n in range(12))
DOCUMENTS = [
    "FT.CREATE shop PREFIX 1 d: SCHEMA t TEXT u TEXT g TAG n AS size NUMERIC",
    "HSET d:1 t 'Small green Boats are sailing' u 'by boat' g 'sea:calm,big lake' n 3",
    r"HSET d:2 t 'green and small' u 'jean\-luc' g 'c:\dir,a-b' n 2",
    "HSET d:3 t 'small old slow green boat' u w g 'a|b:calm'",
    f"HSET d:4 u 'so green  {FILLER} kite {FILLER} green.'",
    "FT.CREATE docs ON JSON PREFIX 1 j: SCHEMA $.t AS t TEXT",
    """JSON.SET j:1 $ '{"t": ["one two", "three"]}'""",
]


@pytest.fixture(scope="module")
def call():
    (both := Both())(*DOCUMENTS)
    return both


def scores(call, query, *options):
    reply = call(("FT.SEARCH", "shop", query, "WITHSCORES", "NOCONTENT", *options))
    return {int(key[2:]): float(score) for key, score in zip(reply[1::2], reply[2::2], strict=True)}


@pytest.mark.slow(quick_cases=14)
@pytest.mark.parametrize(
    ("query", "options", "ids"),
    [
        ("(@t:'green small')", "DIALECT 1", "123"), ("(@t:'sail gre*')", "DIALECT 1", "1"), ("'green small'", "", "2"),
        ("(@u:'w') (@t:'old')", "DIALECT 1", "3"), ("w'sl?w'", "DIALECT 1", "3"), ("@t:@u:boat", "DIALECT 1", ""),
        ("small green", "SLOP 0", "12"), ("small green", "SLOP 1", "12"), ("small green", "SLOP 2", "123"),
        ("small green", "INORDER", "13"), ("small green @size:[0 9] -kite ~kite", "SLOP 0 INORDER", "1"),
        ("(small green)=>{$slop: 2; $inorder: true}", "SLOP 0", "13"), ("sm* (old|boat)", "SLOP 0", "3"),
        ("(@t:(small green))=>{$slop: $s}", "PARAMS 2 s 0", "12"), ("green (boat small)", "SLOP 0", "1"),
        ("green green", "SLOP 99", "4"), ('@g:{"sea:"*}', "", "1"), ('@g:{*":calm"}', "", "13"),
        ('@g:{*"|b"*}', "", "3"), ('"jean-"*', "", "2"), (r'@g:{"c:\dir"}', "", "2"), (r"old\slow", "", "3"),
        ("$p", r"PARAMS 2 p jean\-luc", "2"), ("@g:{$p}", r"PARAMS 2 p a\-b", "2"),
        ("@g:{$p $q}", "PARAMS 4 p big q lake", "1"), ("@g:{big $q}", "PARAMS 2 q lake", "1"),
        ("@t:(@u:boat)", "", "1"), ('"" | old', "", "3"), ("green-*low", "", "124"), ("green -*", "", ""),
    ],
)  # fmt: skip
def test_matches(call, query, options, ids):
    assert "".join(sorted(call.ids(query, *options.split()))) == ids


@pytest.mark.parametrize("dialect", [1, 2])
def test_a_number_is_one_word(dialect):
    call = Caller(search_fleet("one shard"))
    call(DOCUMENTS[0], r"HSET d:1 t '\-20 3\.5'", "HSET d:2 t '20 3.5'", "HSET d:3 t 2x")
    expected = {"-20": "1", "-2*": "1", "-(20)": "13", "-2x": "12", "3.5": "12"}
    assert {each: "".join(sorted(call.ids(each, "DIALECT", dialect))) for each in expected} == expected


@pytest.mark.slow(quick_cases=1)
@pytest.mark.parametrize("text", ["+49", ".5", "7.", "1e-5", "1.2e+3", '"$5"', '"only US$ 5"'])
def test_numbers_and_quoted_dollars_match_with_and_without_escapes(text):
    call, plain = Caller(search_fleet("one shard")), "x " + text.strip('"')
    call(DOCUMENTS[0], ("HSET", "d:1", "t", plain), ("HSET", "d:2", "t", re.sub(r"([-+.$])", r"\\\1", plain)))
    call("HSET d:3 t x")
    assert sorted(call.ids(f"x {text}")) == ["1", "2"]


def test_an_empty_parameter_matches_no_tag(call):
    assert call.ids("@g:{$p | sea*}", "PARAMS", 2, "p", "") == "1"


def test_a_radius_may_be_infinite(call):
    call("FT.CREATE places PREFIX 1 p: SCHEMA g GEO", "HSET p:1 g 180,0", "HSET p:2 g 3,4", "HSET p:3 n 1")
    assert call.ids("@g:[0 0 +inf km]", index="places") == "12"


def test_the_filter_of_an_index_does_not_order_words_and_numbers(call):
    call("FT.CREATE adults PREFIX 1 a: FILTER @age>17 SCHEMA t TAG", "HSET a:1 age 100", "HSET a:2 age unknown")
    assert call.ids("*", index="adults") == "1"


def test_a_description_has_the_implied_flags_in_the_order_of_redis():
    call = Caller(search_fleet("one shard"))
    call("FT.CREATE flags PREFIX 1 f: SCHEMA n NUMERIC NOINDEX SORTABLE t TEXT INDEXEMPTY NOSTEM SORTABLE")
    number, text = call("FT.INFO flags")[7]
    assert (number[6:], text[8:]) == ([b"SORTABLE", b"UNF", b"NOINDEX"], [b"SORTABLE", b"NOSTEM", b"INDEXEMPTY"])


def test_the_path_of_a_field_needs_no_point_after_its_root(call):
    call("FT.CREATE short ON JSON PREFIX 1 j: SCHEMA $t AS t TEXT")
    assert call.ids("two", index="short") == "1"


def test_the_elements_of_an_array_are_100_words_apart(call):
    assert [call.ids("two three", "SLOP", slop, index="docs") for slop in (98, 99)] == ["", "1"]


@pytest.mark.slow
def test_slop_agrees_with_trying_all_places(monkeypatch):
    monkeypatch.setattr("redraft.features.search.engine.execution.proximity.BATCH_WORDS", 20)
    random = Random(1)
    texts = {b"d:%d" % n: random.choices("pqrs", k=random.randrange(10)) for n in range(80)}
    with small_sizes():
        call = Caller(search_fleet("one shard"))
        call(DOCUMENTS[0], *[("HSET", key, "t", " ".join(w[:3]), "u", " ".join(w[3:])) for key, w in texts.items()])
        for query, slop, order in product(("p q", "r p q"), range(3), ("", "INORDER")):
            expected = {
                key
                for key, words in texts.items()
                for places in product(*[[at for at, w in enumerate(words) if w == each] for each in query.split()])
                if max(places) - min(places) - len(places) < slop and (not order or [*places] == sorted(places))
            }
            assert {*call(f"FT.SEARCH shop '{query}' NOCONTENT LIMIT 0 99 SLOP {slop} {order}")[1:]} == expected


@pytest.mark.slow(quick_cases=3)
@pytest.mark.parametrize(("scorer", "divisor"), [("TFIDF", 3), ("TFIDF.DOCNORM", 3), ("BM25", 3), ("BM25STD", 1)])
@pytest.mark.parametrize("query", ["small green", "small|kite|green"])
def test_the_older_scorers_divide_by_the_distance_of_the_words(call, scorer, divisor, query):
    both, one, other = (scores(call, each, "SCORER", scorer) for each in (query, "small", "green"))
    assert [both[1], both[3] * divisor] == pytest.approx([one[1] + other[1], one[3] + other[3]])
    assert scores(call, "sma*", "SCORER", scorer) == one


def test_a_derived_word_also_gets_the_score_of_its_stem(call):
    assert scores(call, "sailing")[1] == 2 * scores(call, "sailing", "VERBATIM")[1] == 2 * scores(call, "sails")[1]


def test_optional_words_count_separately_in_dialect_1(call):
    assert scores(call, "green ~kite ~old") == scores(call, "green ~kite ~old", "DIALECT", 2)


def test_tags_that_are_optional_or_have_a_weight_are_scored(call):
    assert {key for key, score in scores(call, "~@g:{big lake}").items() if score} == {1}
    assert [call.ids(f"@g:{{sea*}}=>{{$weight: {n}}} | @g:{{c*}}=>{{$weight: 3}}") for n in (1, 9)] == ["21", "12"]
    assert call.ids("small green ~@g:{sea*}", "SLOP", 0, "SCORER", "TFIDF") == "12"


@pytest.mark.parametrize(
    ("line", "fields"),
    [
        ("'boat sa*' RETURN 2 t u HIGHLIGHT", "t 'Small green <b>Boats</b> are <b>sailing</b>' u 'by <b>boat</b>'"),
        ("'%olt% w' RETURN 2 t u HIGHLIGHT FIELDS 1 u TAGS [ ]", "t 'small old slow green boat' u [w]"),
        ("'old|(slow kite)' RETURN 3 t AS x HIGHLIGHT TAGS [ ]", "x 'small [old] slow green boat'"),
        (r"'jean\-luc' RETURN 1 u HIGHLIGHT", r"u '<b>jean\-luc</b>'"),
        ("'green kite' SUMMARIZE FRAGS 1 LEN 4", "u 'x0011 kite x0000 x0001... '"),
        ("'green kite' SUMMARIZE LEN 0 SEPARATOR / HIGHLIGHT TAGS [ ]", "u [green]/[kite]/[green]/"),
        ("w RETURN 1 t SUMMARIZE FRAGS 1 LEN 1", "t 'small old'"),
        ("w RETURN 4 u __key AS id", "u w id d:3"),
        ("w RETURN 4 u AS t t", "t w"),
        ("@size==2 SORTBY size", r"size 2 t 'green and small' u 'jean\-luc' g 'c:\dir,a-b' n 2"),
    ],
)
def test_returned_fields(call, line, fields):
    reply = call(line := f"FT.SEARCH shop {line}")
    assert [each.decode() for each in reply[2]] == shlex.split(fields)
    assert call("MULTI", line, "EXEC") == [reply] == [call(f"EVAL 'return redis.call(unpack(ARGV))' 0 {line}")]


@pytest.mark.parametrize(
    ("query", "text"),
    [
        ("*", "<WILDCARD>"), ("the", "<empty>"), ("-ab* | ~%c%", "UNION { NOT{ PREFIX{ab*} } OPTIONAL{ FUZZY{c} } }"),
        ('"$p"', "UNION { EXACT { p } EXACT { $p } }"), ("@t:@u:7", "@u:7"), (r"w'o\'c*'", "WILDCARD{o'c*}"),
        ("@t:Boats", "@t:UNION { @t:boats @t:+boat(expanded) @t:boat(expanded) }"),
        ("@size>1 @g:{a|*b}", "INTERSECT { NUMERIC {1.000000 < @size <= inf} TAG:@g { a SUFFIX{*b} } }"),
        ('("p q" 7)=>{$slop: 1}', "INTERSECT { EXACT { p q } 7 } => { $slop: 1; $inorder: false; }"),
    ],
)  # fmt: skip
def test_explanations(call, query, text):
    reply = call(argv := ("FT.EXPLAIN", "shop", query, "DIALECT", 2))
    assert reply.decode().split() == text.split()
    assert call(("FT.EXPLAINCLI", *argv[1:])) == reply.split(b"\n")
    assert call("MULTI", argv, "EXEC") == [reply] == [call(("EVAL", "return redis.call(unpack(ARGV))", 0, *argv))]


@pytest.mark.parametrize("query", ["@x:(@size:[])", "@g:(@size:[1 2])", "@t|x:green"])
def test_the_scope_of_no_text_field_is_explained_as_matching_nothing(call, query):
    assert call(("FT.SEARCH", "shop", query)) == [0]
    assert call(("FT.EXPLAIN", "shop", query)) == b"<empty>\n"


def test_an_explanation_stops_at_the_reply_limit_before_it_builds_its_lines():
    field = Field(name := b"f" * 20_000, name, TEXT, (), b"", 1.0, None)
    search = Search(b'@%b:"%b"' % (name, b"x " * 2000), 2, {})
    next(steps := explanation(Schema(False, (field,), "english", 1.0, None), search, 1 << 20))
    tracemalloc.start()
    try:
        with pytest.raises(CommandError):
            finish(steps)
        assert tracemalloc.get_traced_memory()[1] < 4 << 20
    finally:
        tracemalloc.stop()


def test_infields_is_not_searched_again_for_each_field_of_a_query():
    class Names(list):
        __contains__ = None

    schema = Schema(False, (Field(b"t", b"t", TEXT, (), b"", 1.0, None),), "english", 1.0, None)
    assert finish(explanation(schema, Search(b"@t:7", 2, {}, fields=Names([b"x", b"t"])), 100)) == [b"@t:7"]


def test_aggregations_at_their_edges(call):
    assert call("FT.AGGREGATE shop w APPLY 1/0 APPLY -1/0 APPLY 0/0")[1][1::2] == [b"inf", b"-inf", b"nan"]
    assert math.isnan(float(call("FT.AGGREGATE shop w GROUPBY 0 REDUCE SUM 1 @size")[1][1]))
    assert call("FT.AGGREGATE shop * LIMIT 0 0 SORTBY 1 @size MAX 1") == [4]


@pytest.mark.parametrize(
    ("line", "error"),
    [
        ("SEARCH shop a SLOP x", "SLOP takes"), ("SEARCH shop 'p=>{$slop: 1.5}'", "$slop takes"),
        ("SEARCH shop 'p=>{$inorder: 2}'", "$inorder takes"), ("SEARCH docs one HIGHLIGHT", "not supported with JSON"),
        ("SEARCH shop p HIGHLIGHT FIELDS 1 x", "not in schema"), ("SEARCH shop p HIGHLIGHT TAGS a", "TAGS takes"),
        ("""SEARCH shop "@g:{w'a'*}" """, "inside the quotes"), ("EXPLAIN none *", "No such index"),
        ("EXPLAIN shop @x:p DIALECT 2", "Unknown field"), ("SEARCH shop @size:[(2]", "two bounds"),
        ("SEARCH shop jean-*", "needs a backslash"), ("SEARCH shop (jean-*) DIALECT 2", "needs a backslash"),
        ("AGGREGATE shop * GROUPBY 1 @g REDUCE COUNT 0 AS g", "more than once"),
    ],
)  # fmt: skip
def test_errors(call, line, error):
    assert error in str(call(f"FT.{line}"))


def test_nothing_that_older_nodes_would_read_differently_is_used_before_the_feature_level():
    class OlderWorld(World):
        def _open(self):
            self.level = SEARCH_SNAPSHOTS - 1
            super()._open()

    lines = [f"FT.SEARCH shop {each}" for each in ("p SLOP 1", "p INORDER", "p HIGHLIGHT", "p=>{$slop:1}", "'q,p'")]
    *refusals, phrase = OlderWorld().connect().pipeline(DOCUMENTS[0], "HSET d:1 t p,q", *lines)[2:]
    assert all(isinstance(each, Exception) for each in refusals)
    assert phrase == [0]
