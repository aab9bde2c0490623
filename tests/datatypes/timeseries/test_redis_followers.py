"""A Redis replica gets the rules of a sharded cluster, and an import warns of what it cannot replay."""

from __future__ import annotations

from contextlib import ExitStack, closing

import msgspec
import pytest

from oracle.modules import load_options
from redraft import testing
from redraft.datatypes.timeseries import chunks, linking
from redraft.datatypes.timeseries.replica_order import arranged
from redraft.rdb.formats import REDIS_8_8
from redraft.resp.parser import unpack_calls
from redraft.shard.entry import pack, pack_all
from redraft.shard.redis_effects import for_redis
from support.command_line import redraft
from support.effects import drain, record
from support.processes import Connection, RedisServer
from support.releases import server_program
from support.world import World


def calls(text):
    return [line.replace("STEP", "REDRAFT SERIES").encode().split() for line in text.split("; ")]


@pytest.mark.parametrize(
    ("recorded", "expected"),
    [
        (
            "TS.CREATE s; STEP s ADD-RULE d sum 1 0; TS.ADD s 1 1; SET x 1; TS.CREATE d; STEP d SET-SOURCE s; DEL d",
            "TS.CREATE s; SET x 1; TS.CREATE d; STEP s ADD-RULE d sum 1 0; STEP d SET-SOURCE s; TS.ADD s 1 1; DEL d",
        ),
        (
            "STEP d SET-SOURCE; DEL d; TS.ADD s 1 1; STEP s DROP-RULE d",
            "TS.ADD s 1 1; STEP d SET-SOURCE; STEP s DROP-RULE d; DEL d",
        ),
        (
            "SELECT 1; STEP s ADD-RULE d sum 1 0; SELECT 2; DEL s; SELECT 1; STEP d SET-SOURCE s; SELECT 3",
            "SELECT 1; SELECT 2; SELECT 1; STEP s ADD-RULE d sum 1 0; STEP d SET-SOURCE s; SELECT 2; DEL s; SELECT 3",
        ),
        ("TS.CREATE d; TS.ADD s 1 1", "TS.CREATE d; TS.ADD s 1 1"),
    ],
)
def test_the_two_steps_of_a_rule_come_together_after_what_preceded_either(recorded, expected):
    assert arranged(calls(recorded), pytest.fail) == calls(expected)


CLOSE = "STEP d CLOSE s 0 5"
CLOSING = f"STEP s TS.ADD 11 1; STEP s CAUSED {linking.fingerprint(calls(CLOSE)[0])}"


@pytest.mark.parametrize(
    ("recorded", "expected"),
    [
        (f"{CLOSE}; TS.DEL d 0 0; {CLOSING}", f"{CLOSE}; {CLOSING}; TS.DEL d 0 0"),
        (f"{CLOSING}; DEL s; TS.DEL d 0 0; {CLOSE}", f"TS.DEL d 0 0; {CLOSING}; {CLOSE}; DEL s"),
        (f"{CLOSING}; {CLOSE}; TS.DEL d 0 0; {CLOSING}; {CLOSE}",) * 2,
        (f"{CLOSING}; DEL d",) * 2,
    ],
)
def test_a_write_that_changes_a_compaction_takes_the_place_of_that_change(recorded, expected):
    assert arranged(calls(recorded), pytest.fail) == calls(expected)


@pytest.mark.parametrize(
    ("key", "write", "is_exact"),
    [
        ("s", "RESTORE", False),
        ("d", "RESTORE", False),
        ("x", "RESTORE", True),
        ("s", "LOAD", False),
        ("d", "LOAD", True),
    ],
)
def test_a_linked_series_that_is_restored_or_loaded_needs_a_full_copy(key, write, is_exact):
    world, reasons = World(), []
    client = world.connect()
    client.pipeline("TS.CREATE s", "TS.CREATE d", "TS.CREATERULE s d AGGREGATION sum 10")
    recorded = record(world)
    if write == "LOAD":
        assert client("REDRAFT", "LOAD-SERIES", key, chunks.pack_raw([1], [1.0])) == 1
    else:
        assert client("RESTORE", key, 0, client("DUMP", key.replace("x", "s")), "REPLACE") == b"OK"
    arranged(unpack_calls(drain(recorded)), reasons.append)
    assert (not reasons) == is_exact


@pytest.mark.parametrize("line", ["TS.INCRBY s 2 TIMESTAMP 5", "TS.ADD s 1 1", "TS.DEL s 1 2"])
@pytest.mark.parametrize("is_first", [False, True])
def test_a_change_of_old_samples_needs_a_full_copy_only_as_the_first_write_of_a_rule(line, is_first):
    world, reasons = World(), []
    client = world.connect()
    client.pipeline("TS.ADD s 4 1", "TS.CREATE d", "TS.CREATERULE s d AGGREGATION sum 10")
    client.pipeline(
        *(
            ["TS.DELETERULE s d", "TS.ADD s 5 1", "TS.CREATERULE s d AGGREGATION sum 10"]
            if is_first
            else ["TS.ADD s 5 1"]
        )
    )
    recorded = record(world)
    assert isinstance(client(line), int)
    arranged(unpack_calls(drain(recorded)), reasons.append)
    assert bool(reasons) == is_first


@pytest.mark.parametrize(
    ("before", "lines"),
    [
        ([], ["TS.ADD s 1 1", "TS.ADD s 20 1", "TS.DEL s 500 600"]),
        (["TS.ADD s 1001 1", "DEL d", "TS.CREATE d"], ["TS.ADD s 1020 1", "TS.CREATERULE s d AGGREGATION sum 10"]),
    ],
)
def test_a_backfill_and_a_recreated_rule_need_no_full_copy(before, lines):
    world, reasons = World(), []
    client = world.connect()
    client.pipeline("TS.ADD s 1000 1", "TS.CREATE d", "TS.CREATERULE s d AGGREGATION sum 10", *before)
    recorded = record(world)
    assert not any(isinstance(reply, Exception) for reply in client.pipeline(*lines))
    arranged(unpack_calls(drain(recorded)), reasons.append)
    assert not reasons


@pytest.mark.parametrize(("text", "is_exact"), [("DEL d; FORGET", True), ("FORGET; DEL d", False)])
def test_a_rule_that_is_forgotten_before_its_end_needs_a_full_copy(text, is_exact):
    reasons = []
    arranged(calls(text.replace("FORGET", "STEP s FORGET-RULE d")), reasons.append)
    assert (not reasons) == is_exact


def test_other_types_keep_their_place_behind_a_delayed_write():
    effects = pack_all(calls(f"{CLOSING}; DEL s; CMS.INITBYDIM s 10 2; CMS.INCRBY s a 1; {CLOSE}"))
    names = [argv[0] for argv in unpack_calls(for_redis(effects, REDIS_8_8))]
    assert names == [b"TS.ADD", b"DEL", b"CMS.INITBYDIM", b"EVAL"]


def test_an_expired_source_is_deleted_before_its_compaction_gets_another():
    world = World(active_expire="no")
    client = world.connect()
    client.pipeline("TS.CREATE s", "TS.CREATE t", "TS.CREATE d", "TS.CREATERULE s d AGGREGATION sum 10", "PEXPIRE s 1")
    recorded = record(world)
    world.clock.ns += 5_000_000
    assert client("TS.CREATERULE t d AGGREGATION sum 10") == b"OK"
    effects = [argv for argv in unpack_calls(drain(recorded)) if argv[0] != b"SELECT"]
    assert effects[:2] == calls("DEL s; STEP t ADD-RULE d sum 10 0")


def test_only_a_series_that_moves_with_its_links_needs_a_full_copy():
    reasons, linked = [], linking.step(b"new", linking.SET_LINKS, msgspec.msgpack.encode((b"source", ())))
    arranged([*calls("RENAME old new"), linked], reasons.append)
    arranged([*calls("REDRAFT STORE new record"), linking.unlink_call(b"new")], reasons.append)
    assert not reasons
    arranged([*calls("REDRAFT STORE new record"), linked], reasons.append)
    assert len(reasons) == 1


@pytest.mark.parametrize(
    ("text", "is_exact"), [("DEL s; RULE; TS.CREATE s", True), ("RULE; DEL s", False), ("RULE; DEL x", True)]
)
def test_a_new_source_needs_a_full_copy_if_the_former_one_may_end_later(text, is_exact):
    reasons = []
    arranged(calls(text.replace("RULE", "STEP t ADD-RULE d sum 1 0; STEP d SET-SOURCE t s")), reasons.append)
    assert (not reasons) == is_exact


@pytest.mark.slow
def test_a_replica_of_several_shards_keeps_the_rules_of_transactions_and_renamed_keys(tmp_path):
    with ExitStack() as stack:
        server = RedisServer(tmp_path, *load_options(), program=server_program("redis8"))
        stack.callback(server.stop)
        node = stack.enter_context(testing.node(initial_shards=4, repl_modules=True))
        ours, replica = (stack.enter_context(closing(Connection(each.port))) for each in (node, server))

        def assert_equal(keys):
            count = b"%d" % ours("INCR", "count")
            testing.wait_until(lambda: b"loading:0" in replica("INFO") and replica("GET", "count") == count)
            for key in keys:
                assert replica("TS.RANGE", key, "-", "+") == ours("TS.RANGE", key, "-", "+") != []

        replica("REPLICAOF", "127.0.0.1", node.port)
        assert_equal([])
        ours("MULTI")
        for number in range(20):
            for line in ["CREATE s#", "CREATE d#", "CREATERULE s# d# AGGREGATION sum 10", "ADD s# 1 1", "ADD s# 11 2"]:
                ours(*f"TS.{line}".replace("#", str(number)).split())
        ours("EXEC")
        assert_equal([f"d{number}" for number in range(20)])
        assert b"unexpected_error_replies:0" in replica("INFO", "stats")
        for number in range(12, 20):
            lines = [
                "ADD s# 21 3",
                "DEL d# 10 10",
                "DEL d# 20 20",
                "ADD s# 31 4",
                "ADD s# 41 5",
                "INCRBY d# 1 TIMESTAMP 30",
            ]
            for line in "MULTI", *(f"TS.{line}" for line in lines), "EXEC":
                ours(*line.replace("#", str(number)).split())
        assert_equal([f"d{number}" for number in range(12, 20)])
        for number, aggregator in enumerate(["sum", "avg", "max", "count", "last"], 20):  # a backfill for a new rule
            lines = ["ADD s# 1000 1", "CREATE d#", f"CREATERULE s# d# AGGREGATION {aggregator} 10", "ADD s# 1 2"]
            for line in *lines, "ADD s# 20 3", "DEL s# 500 600", "ADD s# 1001 4", "ADD s# 1011 5", "ADD s# 1021 6":
                ours(*f"TS.{line}".replace("#", str(number)).split())
        assert_equal([f"d{number}" for number in range(20, 25)])
        assert b"sync_full:1\r" in ours("INFO", "stats")
        for key in "s12", "d13":
            ours("RESTORE", key, 0, ours("DUMP", key), "REPLACE")
        ours("REDRAFT", "LOAD-SERIES", "s14", chunks.pack_raw([51, 61], [1.0, 1.0]))
        ours("TS.MADD", "s12", 71, 1, "s13", 71, 1, "s14", 71, 1)
        assert_equal(["d12", "d13", "d14"])
        for number in range(4, 12):  # each deletion ends a rule that would forbid the new one
            ours("TS.CREATE", f"x{number}")
            gone, source, destination = ("s#", "d#", "x#") if number % 2 else ("d#", "x#", "s#")
            lines = ["MULTI", f"DEL {gone}", f"TS.CREATERULE {source} {destination} AGGREGATION sum 10", "EXEC"]
            for line in *lines, f"TS.ADD {source} 101 1", f"TS.ADD {source} 111 1":
                ours(*line.replace("#", str(number)).split())
            assert_equal([destination.replace("#", str(number))])
        for number in range(4):
            ours("RENAME", f"s{number}", f"source{number}")
            ours("RENAME", f"d{number}", f"destination{number}")
            ours("TS.ADD", f"source{number}", 21, 3)
        assert_equal([f"destination{number}" for number in range(4)])


@pytest.mark.slow(quick_cases=2)
@pytest.mark.parametrize(
    ("line", "options", "warning"),
    [
        ("TS.INCRBY k 1", [], "have no TIMESTAMP"),
        ("TS.DECRBY k 1 TIMESTAMP *", [], "have no TIMESTAMP"),
        ("TS.INCRBY k 1 TIMESTAMP 5", [], None),
        ("TS.ADD k 1 1", ["--exclude", "k"], "leaves out writes to a time series"),
        ("TS.ADD k 1 1", ["--exclude-type", "TSDB-TYPE"], None),
    ],
)
def test_an_import_warns_once_of_writes_that_it_cannot_replay_exactly(server, tmp_path, line, options, warning):
    path = tmp_path / "appendonly.aof"
    path.write_bytes(pack((b"SET", b"other", b"1")) + pack(tuple(line.encode().split())) * 2)
    status, output = redraft("import", path, "-a", f"127.0.0.1:{server.port}", *options)
    assert (status, output.count("warning: ")) == (0, warning is not None), output
    assert warning is None or warning in output
