"""A search sees exactly the acknowledged writes, and holds up only the keys of its index."""

from __future__ import annotations

import subprocess
import sys
from unittest import mock

import pytest

from redraft.features.search.engine.execution import locked
from redraft.features.search.runtime import cursors
from redraft.features.search.runtime.indexer import AWAITED_MS, Indexer
from redraft.levels import JSON_AND_SEARCH
from redraft.sharding.transactions.commit.speculation import Speculation
from support.cross_shard import prepared
from support.search import ALL_LAYOUTS, CATALOG, Caller, search_fleet
from support.shards import finish_moves
from support.world import World, indexer_of

COUNT = "FT.SEARCH shop * LIMIT 0 0"
COUNT_IN_LUA = "redis.call('FT.SEARCH', 'shop', '*', 'LIMIT', 0, 0)[1]"


@pytest.fixture(params=ALL_LAYOUTS)
def call(request):
    caller = Caller(search_fleet(request.param))
    caller(*CATALOG)
    return caller


def script(text, name="EVAL"):
    return name, text, 0


@pytest.mark.slow(quick_cases=1)
def test_a_pipeline_a_transaction_and_a_script_see_their_own_writes(call):
    assert call("HSET item:6 price 1", COUNT) == [5]
    assert call("MULTI", COUNT, "DEL item:1 item:2", COUNT, "EXEC") == [[5], 2, [3]]
    text = f"local before = {COUNT_IN_LUA} redis.call('HSET', 'item:7', 'price', 1) return {{before, {COUNT_IN_LUA}}}"
    assert call(script(text)) == [3, 4]
    assert call(script(f"return {COUNT_IN_LUA}", "EVAL_RO")) == 4


@pytest.mark.slow(quick_cases=1)
def test_an_index_can_be_replaced_and_searched_in_one_transaction(call):
    replies = call("MULTI", "FT.DROPINDEX shop", "FT.CREATE shop PREFIX 1 other: SCHEMA name TEXT", COUNT, "EXEC")
    assert (replies, call.ids("red")) == ([b"OK", b"OK", [1]], "1")


def test_the_first_index_can_be_created_by_a_script(client, other):
    assert client(*script("return redis.call('FT.CREATE', 'a', 'SCHEMA', 'n', 'TAG')")) == b"OK"
    assert other("FT._LIST") == [b"a"]


def test_one_shard_with_redirects_still_accepts_any_keys_after_a_search():
    client = World(redirect="moved").connect()
    assert client.pipeline(CATALOG[0], "HSET item:1 price 1", COUNT)[-1] == [1]
    assert client.pipeline("MSET a 1 b 2", "SADD s a b", "SORT s BY * GET *", "DEL a b")[2:] == [[b"1", b"2"], 2]
    assert client(*script("return redis.call('SORT', 's', 'BY', 'nosort', 'GET', '*')")) == [None, None]
    assert client.pipeline("WATCH a b", "MULTI", "INCR a", "MGET a s", "EXEC")[-1] == [1, [b"1", None]]


def test_a_watch_survives_the_first_search(client):
    assert client.pipeline("WATCH k", "FT._LIST", "MULTI", "INCR k", "EXEC")[-1] == [1]


@pytest.mark.slow(quick_cases=1)
def test_expired_keys_and_fields_are_not_found(call):
    for world in call.fleet.worlds.values():
        world.settings.active_expire = False
    call("PEXPIRE item:1 100", "HPEXPIRE item:2 100 FIELDS 1 tags")
    assert call.ids("@tags:{sale}") == "12"
    call.fleet.pass_time(200)
    assert (call.ids("@tags:{sale}"), call.ids("ismissing(@tags)"), call(COUNT)) == ("", "24", [3])
    assert call("FT.SEARCH shop blue")[2] == call("HGETALL item:2")


@pytest.mark.slow(quick_cases=1)
def test_only_database_0_has_indexes(call):
    assert "db != 0" in str(call("SELECT 1", "HSET item:9 price 1", "FT.CREATE i SCHEMA a TAG"))
    assert call("SELECT 0", "SWAPDB 0 1", COUNT) == [1]
    assert call("SWAPDB 0 1", "SELECT 1", "FLUSHDB", "SELECT 0", COUNT) == [4]
    assert call("FLUSHDB", "FT._LIST") == call(CATALOG[0], script("redis.call('FLUSHALL')"), "FT._LIST") == []
    assert not any(each.shard.keyspace.indexes.contents for each in call.client.world.node.shards)


def test_dropping_with_dd_deletes_only_indexed_keys(call):
    assert sorted(call("SET item:s 1", "FT.DROPINDEX shop DD", "KEYS *")) == [b"item:5", b"item:s", b"other:1"]


@pytest.mark.slow
def test_a_search_waits_for_the_whole_index_without_locks(call, monkeypatch):
    monkeypatch.setattr(locked, "INLINE_KEYS", 0)
    with mock.patch.object(Indexer, "_behind", return_value=[]):
        call("FT.DROPINDEX shop", CATALOG[0])
        call.send(COUNT)
        assert (call.replies(), Caller(call.fleet)("HSET item:6 price 1")) == ([], 1)
        assert Caller(call.fleet)("HELLO 3", "FT.INFO shop")[b"indexing"] == 1
    for world in call.fleet.worlds.values():
        for shard_ctx in world.node.shards:
            indexer_of(shard_ctx).schedule()
    call.fleet.pass_time(400)
    assert call.replies() == [[5]]


def test_a_search_that_has_used_the_leader_s_index_stops_slowing_the_follower(monkeypatch):
    monkeypatch.setattr(locked, "INLINE_KEYS", 0)
    follower = (call := Caller(search_fleet("one shard"))).client.world.node.shards[0]
    with mock.patch.object(indexer_of(follower), "_behind", return_value=[]):
        call(*CATALOG[1:], CATALOG[0])
        call.fleet.pass_time(400)
        assert call(COUNT) == [4]
    [index] = follower.shard.keyspace.indexes.contents.values()
    assert index.is_awaited
    indexer_of(follower).schedule()
    call.fleet.pass_time(AWAITED_MS + 100)
    call("HSET item:6 price 1", "HGET item:6 price")
    assert not index.is_awaited


@pytest.mark.slow(quick_cases=1)
def test_a_search_holds_up_only_writes_to_its_prefixes(call):
    inside, outside, in_script = (Caller(call.fleet, node) for node in (1, 1, 1))
    with mock.patch.object(Speculation, "_has_applied_commits", return_value=False) as may_run:
        call.send(COUNT)
        assert call.replies() == []
        inside.send("HSET item:6 price 1")
        in_script.send(script("return redis.call('HSET', 'item:7', 'price', 1)"))
        assert outside("HGET item:1 price", "HSET other:2 price 1") == 1
        assert inside.replies() == in_script.replies() == []
    may_run.return_value = True
    call.fleet.pass_time(400)
    assert [each.replies() for each in (call, inside, in_script)] == [[[4]], [1], [1]]


@pytest.mark.parametrize("search", [COUNT, script(f"return {{{COUNT_IN_LUA}}}")], ids=["plain", "script"])
def test_a_search_waits_for_a_prepared_write_to_its_keys(search):
    call = Caller(search_fleet("remote"))
    call(*CATALOG)
    with prepared(call.fleet, "DEL item:1 item:2 item:3"):
        call.send(search)
        assert call.replies() == []
    assert call.replies() == [[1]]


@pytest.mark.parametrize(
    "lines",
    [
        ["FT.CREATE new PREFIX 1 item: SCHEMA name TEXT", "FT.DROPINDEX new DD"],
        [COUNT, "MSET a 1 b 1 c 1"],  # it finds item:1 alive, so nobody may see it expire first
    ],
)
def test_a_transaction_that_depends_on_its_prefixes_holds_up_their_readers(lines):
    call = Caller(search_fleet("remote"))
    call(*CATALOG, *["EXPIRE item:1 1000"] * (COUNT in lines))
    with prepared(call.fleet, "MULTI", *lines, "EXEC"):
        call.send("EXISTS item:1")
        assert call.replies() == []
    assert call.replies() == [int(COUNT in lines)]


def test_a_search_indexes_the_writes_of_its_own_tick(client):
    client.pipeline(CATALOG[0], COUNT)
    assert client.pipeline("MULTI", *[f"HSET item:{n} price 1" for n in range(600)], "EXEC", COUNT)[-1] == [600]


def test_a_backlog_of_expired_fields_is_indexed_in_the_background(world, client):
    world.settings.active_expire = False
    client.pipeline(CATALOG[0], *[f"HSETEX item:{n} PX 10 FIELDS 1 price 1" for n in range(200)])
    assert client.pipeline(*[f"HSET item:{n} name a" for n in range(200)], "FT.SEARCH shop @price:[1] LIMIT 0 0")[
        -1
    ] == [200]
    world.advance(100)
    client.ask("FT.SEARCH shop @price:[1]")
    for _ in range(20):
        world.advance(100)
    assert (client.replies(), client(COUNT)) == ([[0]], [200])


@pytest.mark.slow(quick_cases=1)
def test_the_cursors_of_one_transaction_count_toward_the_limit(call, monkeypatch):
    monkeypatch.setattr(cursors, "MAX_CURSORS", 2)
    replies = call("MULTI", *["FT.AGGREGATE shop * WITHCURSOR COUNT 1"] * 3, "EXEC")
    assert sorted(isinstance(each, Exception) for each in replies) == [False, False, True]


def test_a_document_whose_tree_does_not_fit_is_refused():
    client = World(memory_capacity=64 << 20).connect()
    assert str(client("JSON.SET", "k", "$", "[" + "{}," * 400_000 + "1]")).startswith("OOM")
    assert client("JSON.SET", "k", "$", '"' + "abc" * 400_000 + '"') == b"OK"


@pytest.mark.slow
def test_indexes_survive_a_failover_a_restart_and_a_split():
    call = Caller(fleet := search_fleet("one shard"))
    expected = call(*CATALOG, "BGSAVE", "DEL item:3", search := "FT.SEARCH shop red WITHSCORES")
    fleet.kill(1)
    fleet.pass_time(3000)
    assert call(search) == expected
    fleet.start(1)
    fleet.pass_time(1000)
    assert not isinstance(call("REDRAFT SPLIT 1"), Exception)
    finish_moves(fleet)
    assert len(fleet[1].node.shards) == 2
    assert Caller(fleet, 1)(search) == expected


@pytest.mark.slow(quick_cases=1)
def test_a_user_needs_all_prefixes(call):
    call("ACL SETUSER reader on nopass +@all %R~item:*", "ACL SETUSER partial on nopass +@all ~item:1*")
    call.fleet.pass_time(100)
    assert call("AUTH reader x", COUNT) == [4]
    assert "NOPERM" in str(call("FT.DROPINDEX shop DD"))
    for command in (COUNT, "FT.INFO shop", "FT.AGGREGATE shop *", script(f"return {COUNT_IN_LUA}"), CATALOG[0]):
        assert "NOPERM" in str(call("AUTH partial x", command))


@pytest.mark.slow(quick_cases=1)
def test_a_cursor_is_read_at_any_node_until_it_ends(call):
    (_, *rows), cursor = call("FT.AGGREGATE shop * LOAD 1 @__key WITHCURSOR COUNT 3")
    other = Caller(call.fleet, 3)
    (_, *rest), end = other("DEL item:4", f"FT.CURSOR READ shop {cursor}")
    assert ([row[1] for row in rows + rest], end) == ([b"item:%d" % each for each in range(1, 5)], 0)
    assert "Cursor not found" in str(other(f"FT.CURSOR READ shop {cursor}"))
    cursor = call("FT.AGGREGATE shop * WITHCURSOR COUNT 1 MAXIDLE 50")[1]
    call.fleet.pass_time(100)
    assert "does not exist" in str(call(f"FT.CURSOR DEL shop {cursor}"))


@pytest.mark.slow
def test_documents_span_shards_and_emit_events(call):
    listener = Caller(call.fleet)
    listener("CONFIG SET notify-keyspace-events Ed", "PSUBSCRIBE __keyevent@0__:*")
    call.fleet.pass_time(200)
    assert call("JSON.MSET a $ [1] b $ [2] c $ [3]", "JSON.MGET a b none c $[0]") == [b"[1]", b"[2]", None, b"[3]"]
    assert call(script("return redis.call('JSON.NUMINCRBY', 'b', '$[*]', 1)"), "JSON.DEL a", "JSON.GET b") == b"[3]"
    call.fleet.pass_time(200)
    events = sorted(each[2].partition(b":")[2] + b" " + each[3] for each in listener.replies())
    assert events == [b"json.del a", b"json.mset a", b"json.mset b", b"json.mset c", b"json.numincrby b"]


def test_indexes_count_as_memory(world, client):
    client.pipeline(*[f"HSET item:{number} name word{number}" for number in range(300)])
    before = (keyspace := world.node.shards[0].shard.keyspace).memory_bytes()
    assert [client(CATALOG[0]), client(COUNT)] == [b"OK", [300]]
    assert keyspace.memory_bytes() > before + 300 * 150
    client("FT.DROPINDEX shop")
    assert keyspace.memory_bytes() < before + 300 * 20


def test_eviction_frees_only_the_excess(world, client):
    client("FT.CREATE", "v", "SCHEMA", "n", "TEXT", "v", "VECTOR", "FLAT", 6, "TYPE", "INT8", "DIM", 512,
           "DISTANCE_METRIC", "L2")  # fmt: skip
    client.pipeline(*[f"HSET item:{number} n word{number} v {'x' * 512}" for number in range(1000)])
    assert client("FT.SEARCH v * LIMIT 0 0") == [1000]
    client("CONFIG SET maxmemory-policy allkeys-lru")
    client(f"CONFIG SET maxmemory {world.node.shards[0].shard.keyspace.memory_bytes() // 2}")
    for _ in range(20):
        world.advance(100)
    assert 440 < client("DBSIZE") == client("FT.SEARCH v * LIMIT 0 0")[0] < 510


def test_dropping_an_index_closes_its_cursors(call):
    cursor = call("FT.AGGREGATE shop * WITHCURSOR COUNT 1")[1]
    call("FT.DROPINDEX shop")
    assert "Cursor not found" in str(call(f"FT.CURSOR READ shop {cursor}"))


def test_scan_selects_documents_by_type(call):
    call("JSON.SET document $ 1")
    assert call("SCAN 0 TYPE ReJSON-RL COUNT 1000")[1] == [b"document"]
    text = "redis.call('JSON.SET', 'other', '$', 1) return redis.call('SCAN', 0, 'TYPE', 'rejson-rl', 'COUNT', 1000)[2]"
    assert sorted(call(script(text))) == [b"document", b"other"]


@pytest.mark.slow
def test_the_libraries_are_imported_on_first_use():
    code = "import sys, redraft.server.app; print({'lark', 'numpy', 're2', 'Stemmer'} & {*sys.modules})"
    assert subprocess.check_output([sys.executable, "-c", code]) == b"set()\n"


def test_cold_and_paged_values_are_indexed_and_returned_like_live_ones():
    call = Caller(search_fleet("one shard", value_cache_size=1, paged_value_size=5000, page_size=512), 1)
    call(f"HSET large {' '.join(f'f{n} {n}' for n in range(1500))}", f"JSON.SET doc $ [7{',1' * 999}]")
    call.fleet.pass_time(300)
    call("BGSAVE")
    call.client.world.finish()
    call.fleet.pass_time(300)
    database = call.client.world.node.shards[0].shard.keyspace.databases[0]
    assert [type(database.stored(each)).__name__ for each in (b"large", b"doc")] == ["PagedHash", "Cold"]
    call("FT.CREATE h SCHEMA f7 NUMERIC", "FT.CREATE j ON JSON SCHEMA $[0] AS n NUMERIC")
    assert call("FT.SEARCH j @n:[7]") == [1, b"doc", [b"$", call("JSON.GET doc")]]
    assert call("FT.SEARCH h @f7:[7]") == [1, b"large", call("HGETALL large")]


def test_a_write_invalidates_a_tracked_document(client, other):
    client.pipeline("HELLO 3", "JSON.SET k $ [1]", "CLIENT TRACKING ON", "JSON.GET k")
    other("JSON.ARRAPPEND k $ 2")
    assert client.replies() == [[b"invalidate", [b"k"]]]


def test_an_index_without_room_is_not_searched_until_it_is_built(world, client, monkeypatch):
    client.pipeline(*[f"HSET item:{n} price 1" for n in range(3000)])
    with monkeypatch.context() as patch:
        patch.setattr(indexer_of(world.node.shards[0]), "_lacks_memory", lambda: True)
        assert [client(CATALOG[0]), str(client(COUNT))] == [b"OK", locked.NO_MEMORY]
    world.node.limits_changed.emit()
    world.advance(100)
    client.ask(COUNT)
    for _ in range(100):
        world.advance(100)
    assert client.replies() == [[3000]]


def test_documents_and_indexes_need_their_feature_level():
    class OlderWorld(World):
        def _open(self):
            self.level = JSON_AND_SEARCH - 1
            super()._open()

    client = OlderWorld().connect()
    replies = client.pipeline("JSON.SET k $ 1", CATALOG[0], "FT._LIST")
    replies += [client(*script("return redis.call('JSON.SET', 'k', '$', 1)"))]
    assert all(isinstance(each, Exception) for each in replies)
    assert client.pipeline("MODULE LIST", "DBSIZE") == [[], 0]
