"""Label queries find exactly the series that exist, in all shards, without reading other keys."""

from __future__ import annotations

import msgspec
import pytest

from redraft.commands.slot_patches import apply_patch, patches_of
from redraft.datatypes.timeseries import labels
from redraft.keyspace.cold.marker import Cold
from redraft.values.paged.edits import SetState
from support.cross_shard import LAYOUTS, A, B, C, D, run, sharded_fleet
from support.fleet import say
from support.pages import PagedShell
from support.shards import FourShardWorld
from support.world import World


@pytest.mark.slow(quick_cases=3)
@pytest.mark.parametrize(
    ("change", "expected"),
    [
        ("DEL a", "b"),
        ("SET a 1", "b"),
        ("PEXPIRE a 1", "b"),
        ("TS.ALTER a LABELS x 2", "b"),
        ("TS.ALTER other LABELS x 1", "a b other"),
        ("RENAME a c", "b c"),
        ("RENAME other a", "b"),
        ("COPY a c", "a b c"),
        ("MOVE a 1", "b"),
        ("TS.INCRBY c 1 LABELS x 1", "a b c"),
        ("SWAPDB 0 1", "elsewhere"),
        ("FLUSHDB", ""),
    ],
)
def test_the_index_follows_every_change_of_a_key(change, expected):
    world = World()
    client = world.connect()
    client.pipeline("SELECT 1", "TS.CREATE elsewhere LABELS x 1", "SELECT 0", "TS.CREATE other LABELS y 1")
    assert client.pipeline("TS.CREATE a LABELS x 1", "TS.CREATE b LABELS x 1", "TS.QUERYINDEX x=1")[-1] == [b"a", b"b"]
    client(change)
    world.advance(5)
    assert client("TS.QUERYINDEX x=1") == expected.encode().split()
    world.restart()
    assert world.connect()("TS.QUERYINDEX x=1") == expected.encode().split()


def test_a_transaction_finds_its_own_series_and_a_rollback_removes_them(monkeypatch):
    monkeypatch.setattr(labels, "MIN_INDEXED_KEYS", 1)
    client = World().connect()
    creations = [f"TS.CREATE {key} LABELS x 1" for key in "abc"]
    replies = client.pipeline("MULTI", *creations, "TS.QUERYINDEX x=1", "TS.ALTER b LABELS x 2", "DEL c", "EXEC")
    assert replies[-1][3] == [b"a", b"b", b"c"]
    monkeypatch.undo()
    assert client("TS.QUERYINDEX x=1") == [b"a"]


def test_cold_series_are_indexed_in_steps_and_other_values_stay_cold(monkeypatch):
    monkeypatch.setattr(labels, "MIN_INDEXED_KEYS", 4)
    world = World(value_cache_size=1)
    client = world.connect()
    client.pipeline(*[f"TS.ADD s{number} 1 1 LABELS x {number % 2}" for number in range(10)], "HSET h f v", "SAVE")
    while world.jobs or world.wants_tick():
        world.run_jobs()
    client.replies()
    database = world.node.first_shard.shard.keyspace.database(0)
    assert isinstance(database.stored(b"s1"), Cold)
    client.ask("TS.QUERYINDEX x=1")
    world.settle()
    assert len(database.footprint.catalog.index.labels) < 10
    for _ in range(10):
        world.advance(100)
        world.settle()
    assert client.replies() == [[b"s1", b"s3", b"s5", b"s7", b"s9"]]
    assert isinstance(database.stored(b"h"), Cold)


def test_series_that_come_and_go_leave_nothing_in_the_index():
    world = World()
    client = world.connect()
    client("TS.QUERYINDEX x=1")
    client.pipeline(*[line for number in range(1500) for line in (f"TS.CREATE s{number} LABELS x 1", f"DEL s{number}")])
    assert len(world.node.first_shard.shard.keyspace.database(0).footprint.catalog.changed) <= 1000


@pytest.mark.parametrize("layout", LAYOUTS)
def test_queries_cover_all_shards_and_respect_key_patterns(layout):
    fleet = sharded_fleet(layout)
    keys = sorted([A, B, C, D])
    run(fleet, *[f"TS.ADD {key} 1 {number} LABELS all 1 name {key}" for number, key in enumerate(keys)])
    found, last, grouped = run(
        fleet, "TS.QUERYINDEX all=1", "TS.MGET FILTER all=1", "TS.MRANGE - + FILTER all=1 GROUPBY all REDUCE sum"
    )
    assert found == [entry[0] for entry in last] == [key.encode() for key in keys]
    assert float(grouped[0][2][0][1]) == 6
    client = fleet[1].connect()
    say(fleet, client, f"ACL SETUSER reader on nopass +@timeseries ~{A} %W~{B}")
    say(fleet, client, "AUTH reader x")
    assert say(fleet, client, "TS.QUERYINDEX all=1") == [[A.encode()]]
    for query in "TS.MGET FILTER", "TS.MRANGE - + FILTER":
        allowed, denied = say(fleet, client, f"{query} name={A}", f"{query} name=({A},{B})")
        assert allowed[0][0] == A.encode()
        assert str(denied).startswith("NOPERM TSDB: current user doesn't have read permission")


def test_a_cluster_aware_client_can_follow_a_rule_to_another_shard():
    fleet = sharded_fleet("one node")
    run(fleet, f"TS.CREATE {A}", f"TS.CREATE {B}", f"TS.CREATERULE {A} {B} AGGREGATION sum 10")
    replies = run(
        fleet,
        "CLIENT REDIRECT MOVED",
        f"TS.ADD {A} 1 5",
        f"TS.ADD {A} 11 2",
        f"TS.RANGE {B} - + LATEST",
        f"TS.INFO {B}",
    )
    assert [(time_ms, float(value)) for time_ms, value in replies[3]] == [(0, 5), (10, 2)]
    assert A.encode() in replies[4]


def attempts(world, between=lambda _: None):
    """The reply of a query, and the number of times that it was still unanswered after 5 ms."""
    client = world.connect()
    client.ask("TS.QUERYINDEX n=1")
    for count in range(30):
        world.settle()
        if replies := client.replies():
            return replies[0], count
        between(count)
        world.advance(5)
    pytest.fail("the query is not answered")


def test_the_first_query_does_not_wait_longer_and_longer_between_its_steps(monkeypatch):
    monkeypatch.setattr(labels, "MIN_INDEXED_KEYS", 4)
    world = World()
    world.connect().pipeline(*[f"TS.CREATE s{number} LABELS n {number}" for number in range(80)])
    assert attempts(world) == ([b"s1"], 19)


@pytest.mark.slow(quick_cases=1)
@pytest.mark.parametrize("layout", [World, FourShardWorld])
@pytest.mark.parametrize("write", ["TS.ADD s{0} {1} 1", "TS.ALTER s{0} LABELS n {0} round {1}"])
def test_steady_writes_do_not_starve_a_query(monkeypatch, layout, write):
    monkeypatch.setattr(labels, "MIN_INDEXED_KEYS", 1)
    world = layout()
    client = world.connect()
    for number in range(40):
        client.pipeline(
            f"TS.CREATE s{number} LABELS n {number}",
            f"TS.CREATE {{s{number}}}d",
            f"TS.CREATERULE s{number} {{s{number}}}d AGGREGATION sum 999",
        )
    reply, _ = attempts(world, lambda count: client.pipeline(*[write.format(number, count) for number in range(40)]))
    assert reply == [b"s1"]


def test_the_index_follows_a_patch_of_a_migration():
    shell = PagedShell()
    shell.run("TS.CREATE k CHUNK_SIZE 48 LABELS a old")
    shell("TS.MADD", *[word for time_ms in range(200) for word in ("k", time_ms, 1)])
    shell.image.settle()

    def found():
        return [labels.maybe_matching_keys(shell.context, labels.parse_filter([each])) for each in (b"a=old", b"a=new")]

    assert found() == [[b"k"], []]
    header = msgspec.structs.replace(shell.stored(b"k").header, labels=((b"a", b"new"),))
    for patch in patches_of([SetState(msgspec.msgpack.encode(header))], None, 9, 9999):
        apply_patch(shell.context, shell.context.db, b"k", patch, 0)
    assert found() == [[], [b"k"]]
