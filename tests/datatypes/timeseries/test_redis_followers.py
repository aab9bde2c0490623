"""A Redis replica gets the rules of a sharded cluster, and an import warns of what it cannot replay."""

from __future__ import annotations

from contextlib import ExitStack, closing

import msgspec
import pytest

from oracle.modules import load_options
from redraft import testing
from redraft.datatypes.timeseries import linking
from redraft.datatypes.timeseries.replica_order import arranged
from redraft.shard.entry import pack
from support.command_line import redraft
from support.processes import Connection, RedisServer
from support.releases import server_program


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
