"""Aliases, FT.ALTER, FILTER, SCORE_FIELD and FT.TAGVALS."""

from __future__ import annotations

import shlex
from contextlib import contextmanager
from hashlib import sha256
from unittest import mock

import msgspec
import pytest

from redraft.features.search.engine.documents import Source
from redraft.features.search.engine.index.contents import Index
from redraft.keyspace.cold.store import ColdReadError
from redraft.levels import SEARCH_SNAPSHOTS
from redraft.server.persistence.image_state import EMPTY_LEDGER, digest_of
from redraft.shard.shard import FlushPoint
from support.search import CATALOG, Caller, search_fleet
from support.search_samples import small_sizes
from support.shards import finish_moves
from support.world import World

OTHER = "FT.CREATE other PREFIX 1 other: SCHEMA name TEXT"


@pytest.fixture(params=["one shard", "remote"])
def call(request):
    with small_sizes():
        (caller := Caller(search_fleet(request.param)))(*CATALOG, OTHER, "FT.ALIASADD live shop")
        yield caller


@pytest.fixture
def ask(client):
    return lambda *lines: [client(*shlex.split(each)) for each in lines][-1]


def contents(fleet):
    shards = [each.shard for world in fleet.worlds.values() for each in world.node.shards]
    return [index for each in shards for index in each.keyspace.indexes.contents.values()]


def script(*lines):
    calls = [f"redis.call({', '.join(map(repr, each.split()))})" for each in lines]
    return "EVAL", " ".join([*calls[:-1], "return", calls[-1]]), 0


@pytest.mark.slow(quick_cases=1)
def test_an_alias_stands_for_its_index_and_moves_without_a_rebuild(call):
    before, cursor = contents(call.fleet), call("FT.AGGREGATE live * LOAD 1 @price WITHCURSOR COUNT 1")[1]
    assert (call("FT.INFO live")[1], call("FT._LIST")) == (b"shop", [b"other", b"shop"])
    assert call("FT.SEARCH live red") == call("FT.SEARCH shop red")
    assert call("FT.ALIASUPDATE live other", "FT.SEARCH live red NOCONTENT") == [1, b"other:1"]
    assert [call(f"FT.CURSOR READ {name} {cursor}")[1] for name in ("live", "shop")] == [cursor] * 2
    assert "No such index" in str(call("FT.ALIASDEL live", "FT.SEARCH live red"))
    assert contents(call.fleet) == before


def test_an_alias_moves_within_a_transaction_or_script_and_ends_with_its_index(call):
    assert call(script("FT.ALIASUPDATE live other", "FT.SEARCH live red NOCONTENT")) == [1, b"other:1"]
    assert call("MULTI", "FT.ALIASUPDATE live shop", "FT.DROPINDEX live DD", "EXEC") == [b"OK", b"OK"]
    assert (call("DBSIZE"), call("FT._LIST"), call("FT.ALIASADD live other")) == (2, [b"other"], b"OK")


@pytest.mark.slow
def test_aliases_and_added_fields_follow_a_split_and_a_restart(call):
    call("HSET item:2 size 9", "FT.ALTER live SCHEMA ADD size NUMERIC", "REDRAFT SPLIT 1")
    finish_moves(call.fleet)
    call.fleet.kill(1)
    call.fleet.start(1)
    call.fleet.pass_time(4000)
    assert call.ids("@size:[9 9]", index="live") == "2"


def test_a_search_by_an_alias_waits_for_a_transaction_on_its_keys():
    (call := Caller(fleet := search_fleet("remote")))(*CATALOG, "FT.ALIASADD live shop")
    keys = [f"item:n{n}" for n in range(9)]
    call.send("MULTI", *[f"HSET {key} name new" for key in keys], "EXEC")
    readers = []
    while len(readers) < 12:
        readers.append(Caller(fleet, 1 + len(readers) % 3))
        readers[-1].send("FT.SEARCH live new LIMIT 0 0")
        fleet.tick_all()
    assert {each.replies()[0][0] for each in readers} <= {0, 9}


def test_a_user_needs_access_to_every_index_that_a_name_stands_for(ask):
    ask(*CATALOG, OTHER, "FT.ALIASADD live shop", "ACL SETUSER u on >p +@all ~other:*", "AUTH u p")
    lines = "SEARCH live *|TAGVALS live tags|ALIASDEL live|ALIASUPDATE live other|ALIASADD a shop|DROPINDEX live"
    for line in (*lines.split("|"), "ALTER live SCHEMA ADD a TAG"):
        assert str(ask(f"FT.{line}")).startswith("NOPERM"), line
    assert ask("FT.ALIASADD own other") == b"OK"


def test_errors(ask):
    ask(*CATALOG, "FT.ALIASADD live shop")
    for line, error in {
        "ALIASADD live shop": "already exists", "ALIASADD a live": "an alias itself", "ALIASADD a none": "Unknown",
        "ALIASUPDATE shop shop": "conflicts", "ALIASDEL shop": "does not exist", "CREATE live SCHEMA a TAG": "alias",
        f"ALIASADD {'a' * 513} shop": "512 bytes", "ALTER shop SCHEMA ADD name TAG": "Duplicate",
        "ALTER shop SCHEMA DROP name": "DROP is not", "ALTER none SCHEMA ADD a TAG": "Unknown",
        "TAGVALS shop name": "Not a tag", "TAGVALS shop none": "No such field",
        "CREATE i FILTER @a> SCHEMA a TAG": "invalid expression", "CREATE i FILTER $a SCHEMA a TAG": "no parameters",
        "CREATE i FILTER timefmt(1) SCHEMA a TAG": "timefmt", "INFO none": "Unknown index name: index not found",
    }.items():  # fmt: skip
        assert error in str(ask(f"FT.{line}")), line


def test_the_new_options_need_their_feature_level():
    class OlderWorld(World):
        def _open(self):
            self.level = SEARCH_SNAPSHOTS - 1
            super()._open()

    replies = OlderWorld().connect().pipeline(
        OTHER, "FT.ALIASADD a other", "FT.ALTER other SCHEMA ADD a TAG", "FT.CREATE i FILTER 1 SCHEMA a TAG",
        "FT.CREATE i SCORE_FIELD s SCHEMA a TAG",
    )  # fmt: skip
    assert [isinstance(each, Exception) for each in replies] == [False, True, True, True, True]


@contextmanager
def no_builds():
    has_work, catch_up = Index.has_work.fget, Index.catch_up
    with (
        mock.patch.object(Index, "has_work", property(lambda self: self.is_built and has_work(self))),
        mock.patch.object(Index, "catch_up", lambda self, *limits: self.is_built and catch_up(self, *limits)),
    ):
        yield


@pytest.mark.slow
@pytest.mark.parametrize(
    ("kind", "answered", "waiting"),
    [
        ("NUMERIC", ["SEARCH live red WITHSCORES", "SEARCH live * RETURN 1 size", "AGGREGATE live * GROUPBY 1 @price"],
         ["SEARCH live -(@size>8) DIALECT 2", "SEARCH live * SORTBY size", "AGGREGATE live * GROUPBY 1 @size"]),
        ("TEXT", ["SEARCH live @name:red SORTBY price", "SEARCH live @tags:{sale}", "TAGVALS live tags"],
         ["SEARCH live big SORTBY price", "SEARCH live @name:red WITHSCORES", "SEARCH live * SUMMARIZE"]),
    ],
)  # fmt: skip
def test_only_queries_that_depend_on_added_fields_wait_for_them(call, kind, answered, waiting):
    call("FT.ALTER live SCHEMA ADD v VECTOR FLAT 6 TYPE INT8 DIM 1 DISTANCE_METRIC L2", "HSET item:2 v b")
    answered = [*answered, "HYBRID live SEARCH @tags:{sale} VSIM @v $v PARAMS 2 v a"]
    count, waiters = len(contents(call.fleet)), [Caller(call.fleet) for _ in waiting]
    with no_builds():
        call(f"FT.ALTER live SCHEMA ADD size {kind}")
        call("FT.ALTER shop SCHEMA ADD more TAG")
        call("HSET item:1 size big", "HSET item:6 name red size 9 tags sale")
        for waiter, line in zip(waiters, waiting, strict=True):
            waiter.send(f"FT.{line}")
            assert waiter.replies() == []
        replies = [call(f"FT.{each}") for each in answered]
        assert [call(script(f"FT.{each}")) for each in answered] == replies
        assert (info := call("FT.INFO live"))[info.index(b"indexing") + 1] == 1
    call("FT.ALIASADD wake shop")
    call.fleet.pass_time(1000)
    replies += [each.replies()[0] for each in waiters]
    assert replies == [call(f"FT.{each}") for each in answered + waiting]
    assert len(contents(call.fleet)) == count


@pytest.mark.slow(quick_cases=1)
def test_a_cursor_outlasts_an_alteration(call):
    call(*[f"HSET item:a{n} price 1" for n in range(60)])
    count, cursor = len(contents(call.fleet)), call("FT.AGGREGATE shop * LOAD * WITHCURSOR COUNT 1")[1]
    altered = call("MULTI", "FT.ALTER shop SCHEMA ADD price AS p TAG", "FT.TAGVALS shop p", "DEL item:a9", "EXEC")
    assert altered[1] == [b"1", b"120", b"25.5", b"60"]
    assert len(call(f"FT.CURSOR READ shop {cursor} COUNT 99")[0]) == 64
    assert len(contents(call.fleet)) == count


@pytest.mark.slow(quick_cases=1)
@pytest.mark.parametrize(
    ("condition", "keys"),
    [
        ("@age>9", "b"), ("@age!=9", "b"), ("!(@age==9)", "bc"), ("@age<10 || @kind=='x'", "ac"), ("@age+1", "ab"),
        ("!exists(@age)", "c"), ("startswith(@__key, 'b')", "b"), ("@kind || @age>9", "bc"),
    ],
)  # fmt: skip
def test_a_filter_selects_the_keys_to_index_and_to_delete(ask, condition, keys):
    hashes = "HSET a n 9", "HSET b n 10", "HSET c kind x"
    documents = """JSON.MSET a $ '{"n":9}' b $ '{"n":10}' c $ '{"kind":"x"}'"""
    for kind, fields, writes in (("HASH", "", hashes), ("JSON", ".kind AS kind TAG", [documents])):
        ask("FLUSHALL", *writes, f'FT.CREATE i ON {kind} FILTER "{condition}" SCHEMA n AS age NUMERIC {fields}')
        assert b"".join(ask("FT.SEARCH i * NOCONTENT")[1:]).decode() == keys
        assert {each.decode() for each in ask("FT.DROPINDEX i DD", "KEYS *")} == {*"abc"} - {*keys}


def test_filters_and_scores_follow_writes_and_field_expiry(ask, client):
    ask("FT.CREATE i FILTER !exists(@hide) SCORE_FIELD s SCHEMA t TAG", "HSET a s 0.5 t x", "HSET b t x")
    assert ask("FT.SEARCH i * NOCONTENT") == [2, b"b", b"a"]
    ask("HSET b hide 1", "HPEXPIRE b 5 FIELDS 1 hide", "HPEXPIRE a 5 FIELDS 1 s")
    assert ask("FT.SEARCH i * NOCONTENT") == [1, b"a"]
    client.world.advance(6)
    assert ask("FT.SEARCH i * NOCONTENT") == [2, b"a", b"b"]


@pytest.mark.slow(quick_cases=1)
@pytest.mark.parametrize("write", ["HSET s:{} t x s {}", """JSON.SET s:{} $ '{{"t":"x","s":{}}}'"""])
def test_a_score_field_scales_each_score(call, write):
    call(f"FT.CREATE i ON {'JSON' if '$' in write else 'HASH'} PREFIX 1 s: SCORE 0.5 SCORE_FIELD s SCHEMA t TEXT")
    call(*[write.format(*each) for each in enumerate((0.25, "true", 1, 1e300))])
    for query in ("*", "x", "x SCORER DOCSCORE", "x SCORER TFIDF"):
        reply = call(f"FT.SEARCH i {query} NOCONTENT WITHSCORES")
        assert reply[1::2] == [b"s:2", b"s:1", b"s:3", b"s:0"]
        assert [float(each) / float(reply[2]) for each in reply[2::2]] == [1, 0.5, 0.5, 0.25]
    assert call("FT.AGGREGATE i * ADDSCORES LIMIT 0 1")[1] == [b"__score", b"1"]
    assert call("FT.AGGREGATE i * LOAD 1 @__key LIMIT 0 1")[1] == [b"__key", b"s:0"]


def test_a_document_whose_score_field_is_lost_counts_as_a_failure(ask):
    """The field may be on another page of a hash than those of the schema."""
    ask("FT.CREATE i SCORE_FIELD s SCHEMA t TAG", "HSET a t x s 1", "FT.SEARCH i *")
    with mock.patch.object(Source, "score", side_effect=ColdReadError(b"b", is_lost=True)):
        assert ask("HSET b t x s 1", "FT.SEARCH i * NOCONTENT") == [1, b"a"]
    assert int(ask("HELLO 3", "FT.INFO i")[b"hash_indexing_failures"]) == 1


def test_tag_values_are_those_of_the_current_documents(call):
    call(*[f"HSET item:a{n} tags t{n % 30}" for n in range(60)], "HSET item:5 tags invalid", "DEL item:1")
    expected = sorted([b"a-b", b"out door", b"sale", *[b"t%d" % n for n in range(30)]])
    assert call("FT.TAGVALS live tags") == call(script("FT.TAGVALS live tags")) == expected
    assert sorted(call("HELLO 3", "FT.TAGVALS live tags")) == expected


def test_an_image_without_aliases_has_the_digest_that_older_versions_compute(ask, client):
    ask(OTHER)
    shard = client.world.node.shards[0].shard
    meta = msgspec.structs.replace(shard.keyspace.meta(), ledger=EMPTY_LEDGER)
    point, astuple = FlushPoint(shard.applied, meta), msgspec.structs.astuple
    library = *astuple(meta.library)[:4], {b"other": astuple(meta.library.indexes[b"other"])[:2]}
    fields = astuple(msgspec.structs.replace(meta, library=library))[:8]
    older = msgspec.msgpack.encode((shard.applied, fields))
    assert digest_of(point, iter(()), {}.get)[-1] == sha256(older).hexdigest()


@pytest.mark.slow(quick_cases=1)
def test_valkey_glide_gets_the_replies_of_valkey_search(call):
    call(
        "FT.CREATE i ON JSON SCHEMA v VECTOR FLAT 6 TYPE INT8 DIM 1 DISTANCE_METRIC L2", """JSON.SET k $ '{"v":[96]}'"""
    )
    lines = "FT.SEARCH shop red WITHSCORES", "FT.AGGREGATE shop * LOAD *", "FT.INFO none"
    expected = str([call(each) for each in lines])
    call("HELLO 3", "CLIENT SETINFO LIB-NAME GlidePy")
    assert str([call(each) for each in lines]) == str(call("MULTI", "DEL x", *lines, "EXEC")[1:]) == expected
    assert call("FT.INFO i")[:2] == [b"index_name", b"i"]
    assert [call(f"FT.SEARCH shop '-hat red' LIMIT 0 0 {each}") for each in ("", "DIALECT 1")] == [[2], [3]]
    nearest = "FT.SEARCH i '*=>[KNN 1 @v $v]' PARAMS 2 v a RETURN 3 __v_score AS s"
    assert call(nearest) == [1, b"k", [b"s", b"1", b"__v_score", b"1"]]
