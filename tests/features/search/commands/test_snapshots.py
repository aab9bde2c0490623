"""A search runs on snapshots in time slices. It delays nobody, and sees only the instant at which it began."""

from __future__ import annotations

import sys
from contextlib import contextmanager
from random import Random
from unittest import mock

import pytest

from redraft.features.search.commands.shards import Shards
from redraft.features.search.engine.index import old_values
from redraft.features.search.runtime import snapshots, tasks
from redraft.features.search.runtime.cursors import scrambled
from redraft.levels import SEARCH_SNAPSHOTS
from redraft.values.paged.hash import PagedHash
from support.search import CATALOG, Caller, search_fleet
from support.search_samples import INDEXES, any_query, any_write, pages_of, small_sizes
from support.shards import finish_moves
from support.world import World

SEARCH = "FT.SEARCH shop red"
CURSOR = "FT.AGGREGATE shop * LOAD * WITHCURSOR COUNT 1"


@pytest.fixture(params=["one shard", "remote"])
def call(request):
    with small_sizes():
        caller = Caller(search_fleet(request.param))
        caller(*CATALOG)
        yield caller


@contextmanager
def suspended():
    """Searches take their snapshots, and continue only at the end."""
    with mock.patch.object(tasks.Tasks, "start", autospec=True) as start:
        yield
    for each in start.call_args_list:
        tasks.Tasks.start(*each.args)


def retained(fleet):
    """The numbers of snapshots and of old values."""
    nodes = [world.node for node, world in fleet.worlds.items() if node not in fleet.down]
    indexes = [each.shard.keyspace.indexes for node in nodes for each in node.shards]
    values = [len(index.old_values.by_key) for each in indexes for index in each.contents.values()]
    return sum(len(each.searches) for each in indexes), sum(values)


@pytest.mark.slow
@pytest.mark.parametrize("layout", ["one shard", "remote"])
def test_results_depend_on_neither_segments_nor_later_writes(layout):
    """The reference runs in a transaction that drops an index, and so uses no snapshot."""
    random, client = Random(layout), World().connect()
    rounds = [([any_query(random) for _ in range(6)], [any_write(random) for _ in range(20)]) for _ in range(12)]
    expected = []
    client.pipeline(*INDEXES)
    for queries, writes in rounds:
        for each in [("MULTI",), ("FT.DROPINDEX", "none"), *queries, *writes]:
            client(*each)
        expected.append([pages_of(client, *each) for each in zip(queries, client("EXEC")[1:], strict=False)])
    with small_sizes():
        (writer := Caller(fleet := search_fleet(layout), 1))(*INDEXES)
        callers = [Caller(fleet, 1 + each % 3) for each in range(6)]
        for (queries, writes), wanted in zip(rounds, expected, strict=True):
            with suspended():
                for caller, query in zip(callers, queries, strict=True):
                    caller.send(query)
                fleet.settle()
                writer(*writes)
            assert [
                pages_of(each, query, *each.replies()) for each, query in zip(callers, queries, strict=True)
            ] == wanted
    assert retained(fleet) == (0, 0)


def test_a_transaction_sees_its_writes_before_a_long_search_but_not_those_after(call):
    with mock.patch("redraft.features.search.commands.reading.SHORT_WORK", 1), suspended():
        call.send("MULTI", "HSET item:4 price 1", "FT.SEARCH shop hat RETURN 1 price", "DEL item:4", "EXEC")
        assert call.replies()[4:] == []
        assert Caller(call.fleet)("EXISTS item:4") == 0
    assert call.replies()[-1] == [0, [1, b"item:4", [b"price", b"1"]], 1]


def test_a_long_search_beside_a_script_runs_after_their_transaction(call):
    script = "EVAL", "return redis.call('HINCRBY', 'item:4', 'n', 1)", 0
    with mock.patch("redraft.features.search.commands.reading.SHORT_WORK", 1), suspended():
        call.send("MULTI", script, "FT.SEARCH shop hat RETURN 1 n", script, "EXEC")
        assert call.replies()[4:] == []
        assert Caller(call.fleet)("HGET item:4 n") == b"2"
    assert call.replies()[-1] == [1, [1, b"item:4", [b"n", b"1"]], 2]


@pytest.mark.slow(quick_cases=1)
@pytest.mark.parametrize("line", ["FLUSHALL", "FLUSHDB", "SWAPDB 0 1", "FT.DROPINDEX shop"])
def test_a_search_keeps_its_reply_if_a_script_in_its_transaction_drops_the_index(call, line):
    expected, script = call(SEARCH), ("EVAL", "return redis.call(unpack(ARGV))", 0, *line.split())
    with mock.patch("redraft.features.search.commands.reading.SHORT_WORK", 1):
        assert call("MULTI", SEARCH, script, "EXEC") == [expected, b"OK"]


def test_a_search_keeps_a_document_that_a_field_ttl_takes_out_of_the_index(call):
    for world in call.fleet.worlds.values():
        world.settings.active_expire = False
    call("FT.CREATE i FILTER exists(@live) SCHEMA x TAG", "HSET k x old live 1", "HPEXPIRE k 50 FIELDS 1 live")
    with suspended():
        call.send("FT.SEARCH i * RETURN 1 x")
        call.fleet.settle()
        call.fleet.pass_time(200)
        assert Caller(call.fleet)(("EVAL", "return redis.call('FT.SEARCH', 'i', '*')", 0)) == [0]
        Caller(call.fleet)("HSET k x new")
    assert call.replies() == [[1, b"k", [b"x", b"old"]]]


@pytest.mark.slow(quick_cases=1)
def test_a_search_outlasts_a_migration(call):
    expected = call(SEARCH)
    with mock.patch.object(snapshots, "IDLE_SWEEPS", 1000), suspended():
        call.send(SEARCH)
        call.fleet.settle()
        assert not isinstance(Caller(call.fleet)("REDRAFT SPLIT 1"), Exception)
        finish_moves(call.fleet)
        Caller(call.fleet)("HSET item:9 name red")
    assert call.replies() == [expected]


def test_a_search_starts_again_if_its_index_is_replaced(call):
    with suspended():
        call.send(f"{SEARCH} NOCONTENT")
        call.fleet.settle()
        Caller(call.fleet)("FT.DROPINDEX shop", "FT.CREATE shop PREFIX 1 other: SCHEMA name TEXT")
    assert (call.replies(), retained(call.fleet)) == ([[1, b"other:1"]], (0, 0))


@pytest.mark.slow
def test_a_search_starts_again_if_a_node_restarts():
    expected = (call := Caller(fleet := search_fleet("remote")))(*CATALOG, SEARCH)
    with suspended():
        call.send(SEARCH)
        fleet.settle()
        fleet.kill(1)
        fleet.start(1)
    fleet.pass_time(4000)
    assert (call.replies(), retained(fleet)) == ([expected], (0, 0))


@pytest.mark.slow
@pytest.mark.parametrize(("options", "price"), [("RETURN 1 price", b"25.5"), ("", b"2")])
def test_a_write_copies_a_large_value_only_in_part(call, options, price, monkeypatch):
    monkeypatch.setattr(old_values, "SMALL_BYTES", 0)
    with suspended():
        call.send(f"FT.SEARCH shop hat {options}")
        call.fleet.settle()
        Caller(call.fleet)("HSET item:4 price 2")
    assert call.replies()[0][2][-1] == price


@pytest.mark.parametrize(("max_bytes", "is_copied"), [(old_values.MAX_VALUE_BYTES, True), (5000, False)])
def test_a_write_copies_a_paged_value_for_a_cursor_only_up_to_a_limit(max_bytes, is_copied, monkeypatch):
    monkeypatch.setattr(old_values, "MAX_VALUE_BYTES", max_bytes)
    with small_sizes():
        call = Caller(search_fleet("one shard", paged_value_size=5000, page_size=512), 1)
        call(CATALOG[0], *[f"HSET item:a{n} price 1" for n in range(10, 70)])
        call(("HSET", "item:z", *range(4000)))
        call.fleet.pass_time(500)
        assert type(call.client.world.node.shards[0].shard.keyspace.databases[0].stored(b"item:z")) is PagedHash
        cursor = call(CURSOR)[1]
        reply = call("HSET item:z price 1", f"FT.CURSOR READ shop {cursor} COUNT 99")
    assert len(reply[0][-1]) == 4000 if is_copied else "lost its snapshot" in str(reply)


@pytest.mark.slow(quick_cases=1)
def test_a_cursor_keeps_a_position_and_only_the_old_values_ahead_of_it(call):
    cursor = call(*[f"HSET item:a{n} price 1" for n in range(10, 70)], CURSOR)[1]
    assert len(call.client.world.node.searches.cursors.open[cursor].rows) < 16
    call("DEL item:1 item:a69")
    assert retained(call.fleet)[1] == 1
    with mock.patch.object(snapshots, "IDLE_SWEEPS", 1):
        call.fleet.pass_time(3 * snapshots.SWEEP_MS)
    (total, *rows), cursor = call(f"FT.CURSOR READ shop {cursor} COUNT 99")
    assert (total, len(rows), rows[-1], cursor, retained(call.fleet)) == (64, 63, [b"price", b"1"], 0, (0, 0))


def test_a_cursor_that_retains_too_much_fails_rather_than_skip_rows(call, monkeypatch):
    monkeypatch.setattr(old_values, "MAX_BYTES", 100)
    cursor = call(*[f"HSET item:a{n} price 1" for n in range(10, 70)], CURSOR)[1]
    call("DEL item:a69")
    call.fleet.pass_time(snapshots.SWEEP_MS + 100)
    assert "lost its snapshot" in str(call(f"FT.CURSOR READ shop {cursor} COUNT 99"))
    assert retained(call.fleet) == (0, 0)


def test_the_snapshots_of_a_dead_coordinator_expire(monkeypatch):
    monkeypatch.setattr(snapshots, "IDLE_SWEEPS", 1)
    (call := Caller(fleet := search_fleet("remote")))(*CATALOG, CURSOR)
    fleet.kill(call.client.world.id)
    assert retained(fleet)[0] > 0
    fleet.pass_time(3 * snapshots.SWEEP_MS)
    assert retained(fleet) == (0, 0)


# Counts.

DOCUMENTS, MAX_TICK_CALLS = 6000, 20_000


@pytest.fixture(scope="module")
def large():
    client = World().connect()
    client("EVAL", f"for n = 1, {DOCUMENTS} do redis.call('HSET', n, 'n', n % 97, 'u', n, 't', 'x y w' .. n) end", 0)
    client.world.node.shards[0].flusher.run_to_end()  # the build ends with a flush, whose slices need a running clock
    assert longest_tick(client, "FT.CREATE i SCHEMA n NUMERIC u TAG t TEXT") < MAX_TICK_CALLS
    client.world.finish()
    assert (client.replies(), client("FT.SEARCH i x LIMIT 0 0")) == ([b"OK"], [DOCUMENTS])
    return client


def longest_tick(client, line):
    """The most calls, also of C functions, in one tick of a command and of the work that it causes."""

    def count(frame, event, argument):
        calls[-1] += event.endswith("call")

    calls = []
    client.ask(line)
    for _ in range(3):  # imports and parsing
        client.world.tick()
    while client.world.wants_tick():
        calls.append(0)
        sys.setprofile(count)
        try:
            client.world.tick()
        finally:
            sys.setprofile(None)
    return max(calls)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("line", "total"),
    [
        ("FT.SEARCH i w*|%%w1234%% LIMIT 0 9999", DOCUMENTS), ("FT.SEARCH i x SORTBY t DESC", DOCUMENTS),
        ("FT.AGGREGATE i * GROUPBY 1 @u REDUCE AVG 1 @n AS a SORTBY 1 @a MAX 9999", DOCUMENTS),
        ("FT.AGGREGATE i * APPLY @n%2 AS m GROUPBY 1 @m REDUCE QUANTILE 2 @n 0.5 REDUCE COUNT_DISTINCT 1 @t", 2),
    ],
)  # fmt: skip
def test_no_tick_does_more_than_a_slice(large, line, total):
    work = large.world.node.searches.tasks.work
    assert longest_tick(large, line) < MAX_TICK_CALLS / 2
    assert large.replies()[0][0] == total
    assert large.world.node.searches.tasks.work - work > 50 * tasks.SLICE_WORK


def test_the_builds_of_all_shards_share_one_slice():
    call = Caller(search_fleet("one node"))
    call(*[f"HSET {n} t 'x y w{n}'" for n in range(2000)])
    assert len(call.client.world.node.shards) >= 4
    assert longest_tick(call.client, "FT.CREATE i SCHEMA t TEXT") < MAX_TICK_CALLS
    assert (call.replies(), call("FT.SEARCH i x LIMIT 0 0")) == ([b"OK"], [2000])


def test_a_short_search_passes_a_crowd_of_long_ones_which_end_with_their_clients(large, monkeypatch):
    world, crowd = large.world, [large.world.connect() for _ in range(30)]
    for each in crowd:
        each.ask("FT.SEARCH i x SORTBY t")
    large.ask("FT.SEARCH i w7 NOCONTENT")
    for _ in range(200):
        world.tick()
    assert (large.replies(), [each.replies() for each in crowd]) == ([[1, b"7"]], [[]] * 30)
    for each in crowd:
        world.node.registry.disconnect(each.session)
    for _ in range(snapshots.SWEEP_MS // 50 + 10):
        world.advance(50)
    assert world.node.searches.tasks.count == 0


def test_a_sortable_tag_is_grouped_in_lower_case_unless_it_is_loaded(client):
    client.pipeline("FT.CREATE i SCHEMA c TAG SORTABLE", "HSET 1 c Rome", "HSET 2 c ROME")
    assert client("FT.AGGREGATE i * GROUPBY 1 @c") == [1, [b"c", b"rome"]]
    assert client("FT.AGGREGATE i * LOAD 1 @c GROUPBY 1 @c") == [2, [b"c", b"Rome"], [b"c", b"ROME"]]
    with mock.patch.object(Shards, "level", SEARCH_SNAPSHOTS - 1):  # as the shards of older nodes do
        assert client("FT.AGGREGATE i * GROUPBY 1 @c")[0] == 2


@pytest.mark.slow(quick_cases=1)
@pytest.mark.parametrize("kind", ["TAG", "TEXT"])
def test_json_is_sorted_in_lower_case_while_older_nodes_do_so(call, kind):
    call(f"FT.CREATE i ON JSON SCHEMA $.c AS c {kind} SORTABLE $.c AS raw {kind} SORTABLE UNF", "JSON.SET 0 $ {}")
    call(*[("JSON.SET", n, "$", f'{{"c":"{text}"}}') for n, text in enumerate(("b", "C", "B", "a", "C"), 1)])
    assert call.ids("*", "SORTBY", "c", index="i") == "325410"
    with mock.patch.object(Shards, "level", SEARCH_SNAPSHOTS - 1):
        assert call.ids("*", "SORTBY", "c", index="i") == "413250"
        assert call.ids("*", "SORTBY", "c", "DESC", "LIMIT", 0, 2, index="i") == "25"
        assert call.ids("*", "SORTBY", "raw", index="i") == "325410"


def test_a_transaction_leaves_the_sealing_of_a_large_draft_to_the_background(client):
    client("FT.CREATE i SCHEMA t TEXT")
    client("EVAL", "for n = 1, 900 do redis.call('HSET', n, 't', (('w# a# b# c# d#'):gsub('#', n))) end", 0)
    client.pipeline("MULTI", "SET k v", "FT.SEARCH i w7 NOCONTENT")
    assert client("EXEC") == [b"OK", [1, b"7"]]
    assert client.world.node.searches.tasks.work > 0


@pytest.mark.parametrize("timeout_ms", [1, 2])
def test_sealing_does_not_count_toward_the_timeout_of_a_script_s_search(client, timeout_ms):
    client("FT.CREATE i SCHEMA t TEXT")
    client("HSET", "k", "t", " ".join(f"w{n}" for n in range(18_000)))
    search = "FT.SEARCH", "i", "w7", "NOCONTENT", "TIMEOUT", timeout_ms
    assert client("EVAL", "return redis.call(unpack(ARGV))", 0, *search) == [1, b"k"]


def test_a_cursor_from_a_short_search_in_a_transaction_can_have_long_pages(client):
    client.pipeline("FT.CREATE i SCHEMA n NUMERIC", *[f"HSET {n} n {n}" for n in range(500)])
    client.pipeline("MULTI", "SET k v", "FT.AGGREGATE i * LOAD 1 @n WITHCURSOR COUNT 1")
    page, cursor = client("FT.CURSOR", "READ", "i", client("EXEC")[1][1], "COUNT", 1000)
    assert (len(page), cursor) == (500, 0)


@pytest.mark.parametrize("layout", ["one shard", "remote"])
def test_a_search_that_is_refused_keeps_no_snapshot(layout):
    call = Caller(fleet := search_fleet(layout))
    call(*CATALOG, "ACL SETUSER partial on >x +@all ~other:*")
    assert "NOPERM" in str(call("AUTH partial x", CURSOR))
    fleet.pass_time(100)
    assert retained(fleet) == (0, 0)


def test_the_searches_of_one_batch_have_distinct_tokens():
    seeds = [123456 + unit + (draw << 64) for unit in range(100) for draw in range(1, 20)]
    assert len({*map(scrambled, seeds)}) == len(seeds)
