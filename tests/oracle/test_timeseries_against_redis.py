"""Time series give the replies of Redis's module, and pass between the two with their rules."""

from __future__ import annotations

import re
from contextlib import closing
from random import Random

import pytest

from oracle.comparing import TypedConnection, assert_alike, compare, connect
from oracle.modules import agree_with_recording, load_options, recording
from oracle.routes import lines
from oracle.test_import_against_redis import load
from oracle.timeseries_commands import ALLOWANCES, comparable_calls, without_sizes
from redraft.datatypes.timeseries.rules import BY_WORD
from support.command_line import redraft_json
from support.processes import RedisServer
from support.releases import server_program
from support.tries import tries


@pytest.fixture
def ours(each_server):
    return each_server.port


@pytest.mark.slow(quick_cases=1)
@pytest.mark.parametrize("in_order", [False, True], ids=["late", "in order"])
@pytest.mark.parametrize("protocol", [2, 3])
def test_random_commands_agree_with_a_recording(request, ours, protocol, in_order):
    name = f"series-{'in-order' if in_order else 'late'}-resp{protocol}"

    def calls():
        return comparable_calls(Random(name), 250, in_order=in_order)

    agree_with_recording(request, name, calls, ours, protocol, ALLOWANCES)


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(tries(12)))
def test_random_commands_agree_with_the_module(ours, redis_modules, seed):
    protocol = 2 + seed % 2
    with closing(connect(ours, protocol)) as mine, closing(connect(redis_modules.port, protocol)) as real:
        compare(mine, real, comparable_calls(Random(seed), 250, in_order=seed % 4 < 2), ALLOWANCES)


EDGES = """SET text 1; TS.CREATE a RETENTION; TS.CREATE a CHUNK_SIZE 7; TS.CREATE a ENCODING
    TS.CREATE a IGNORE 1; TS.CREATE a DUPLICATE_POLICY
    TS.CREATE a junk UNCOMPRESSED LABELS x 1 x 2 RETENTION 50 odd; TS.INFO a; TS.CREATE text
    TS.ADD text 1 1; TS.INCRBY text 1; TS.GET text; TS.DEL text 1 2; TS.MADD a 1 1 a; TS.GET a x
    TS.GET a LATEST x; TS.INFO a x y; TS.ADD b 01 1; TS.ADD b 1 1e400; TS.ADD b 1 +1; TS.ADD b 1 5.
    TS.ADD b 1 1e-400; TS.ADD b 2 -NaN
    TS.MADD b 3 0.1 b 4 1e15 b 5 4503599627370490 b 6 5e15 b 7 9999999999999998 b 8 1.5e300 b 9 5e-324 b 10 -0.00001234
    TS.INCRBY b 1e308 TIMESTAMP 11; TS.INCRBY b 1e308 TIMESTAMP 12; TS.ADD b 9223372036854775807 1
    TS.RANGE b - +; TS.RANGE b 11 12 AGGREGATION min,max,sum 1; TS.ADD c 1 1e308; TS.ADD c 2 1.5e308
    TS.RANGE c - + AGGREGATION avg,sum 9; TS.RANGE b - + COUNT; TS.RANGE b - + AGGREGATION
    TS.RANGE b - + ALIGN 5; TS.RANGE b - + EMPTY AGGREGATION avg 2
    TS.RANGE b - + AGGREGATION avg 2 BUCKETTIMESTAMP; TS.RANGE b - + BUCKETTIMESTAMP + AGGREGATION avg 2
    TS.RANGE b - + FILTER_BY_VALUE 1; TS.RANGE b - + FILTER_BY_TS x
    TS.RANGE b 1 4 AGGREGATION count 2 COUNT 2; TS.CREATERULE a a AGGREGATION avg 1
    TS.CREATERULE a b x avg 1; TS.CREATERULE a b AGGREGATION avg,min 1
    TS.CREATERULE a b AGGREGATION avg 1 -1; TS.QUERYINDEX x==1; TS.QUERYINDEX x=(); TS.QUERYINDEX x=(1,)
    TS.QUERYINDEX =; TS.QUERYINDEX x=1 x!=2; TS.MGET x y; TS.MGET WITHLABELS SELECTED_LABELS x FILTER x=2
    TS.MGET SELECTED_LABELS X FILTER x=2; TS.MRANGE - + x; TS.MRANGE - + FILTER
    TS.MRANGE - + GROUPBY x REDUCE max FILTER x=2; TS.MRANGE - + FILTER x=2 GROUPBY x
    TS.MRANGE - + SELECTED_LABELS FILTER x=2; TS.MRANGE - + FILTER x=2 GROUPBY x REDUCE count"""


@pytest.mark.parametrize("protocol", [2, 3])
def test_errors_and_notations_agree_with_a_recording(request, ours, protocol):
    exact = {b"ts.info": without_sizes}
    calls = lines(*re.split("[;\n]", EDGES))
    agree_with_recording(request, f"series-edges-resp{protocol}", lambda: calls, ours, protocol, exact)


GROUPED_BACKWARDS = [
    *lines("TS.CREATE a LABELS x 1", "TS.CREATE b LABELS x 1"),
    *lines("TS.MADD a 1 10 a 2 20 a 31 1 a 32 2 b 3 5 b 4 7 b 45 9"),
    *lines(*[
        f"TS.MREVRANGE - + {count} AGGREGATION {aggregator} 10 {empty} FILTER x=1 {grouping}"
        for aggregator in ("first", "last") for count in ("", "COUNT 2") for empty in ("", "EMPTY")
        for grouping in ("", "GROUPBY x REDUCE sum")
    ]),
]  # fmt: skip


def test_first_and_last_of_reversed_groups_agree_with_a_recording(request, ours):
    agree_with_recording(request, "series-grouped-backwards", lambda: GROUPED_BACKWARDS, ours, 2, {})


def added(key, samples):
    return (b"TS.MADD", *[word for time_ms, value in samples for word in (key, b"%d" % time_ms, b"%r" % value)])


def irregular(random, count, time_ms=0):
    """Samples whose intervals and values need every form of Redis's compression."""
    value = 1.0
    for _ in range(count):
        time_ms += random.choice([10, 10, 10, 11, 100, 900, 9000, 10**6, 10**10])
        value = random.choice([value, value, value + 1, -value, random.random(), float("nan"), 1e300])
        yield time_ms, value


def filled(count):
    random = Random(count)
    return [
        *lines("TS.CREATE empty", "TS.CREATE raw-empty UNCOMPRESSED", "TS.CREATE regular", "TS.ADD single 5 1.5"),
        *lines("TS.CREATE raw ENCODING UNCOMPRESSED CHUNK_SIZE 128 DUPLICATE_POLICY MAX IGNORE 3 0.5 LABELS a b c d"),
        *lines("TS.CREATE compressed CHUNK_SIZE 128 RETENTION 9000000000000000 LABELS a b"),
        added(b"raw", irregular(random, count)), added(b"compressed", irregular(random, count)),
        added(b"regular", [(7 * number, float(number // 50)) for number in range(count)]),
    ]  # fmt: skip


KEYS = b"empty", b"raw-empty", b"regular", b"single", b"raw", b"compressed"
USE = [
    call
    for key in map(bytes.decode, KEYS)
    for call in lines(f"TS.MADD {key} 8 2 {key} 999999999999999 3", f"TS.RANGE {key} - +", f"TS.INFO {key}")
] + lines("TS.QUERYINDEX a=b")


def test_the_payloads_of_redis_are_restored(request, shared_server):
    fill = filled(120)
    recorded = recording(request, "series-payloads", lambda: [*fill, *((b"DUMP", key) for key in KEYS), *USE])
    with closing(connect(shared_server.port, 2)) as mine:
        for call, reply in recorded[len(fill) :]:
            if call[0] == b"DUMP":
                assert mine("RESTORE", call[1], 0, reply) == ("+", b"OK")
            else:
                assert_alike(repr(call), call, mine(*call), reply, {b"ts.info": without_sizes})


@pytest.mark.slow
def test_redis_restores_our_payloads(shared_server, redis_modules):
    with closing(connect(shared_server.port, 2)) as mine, closing(connect(redis_modules.port, 2)) as real:
        mine.pipeline(filled(3000))
        for key in KEYS:
            assert real("RESTORE", key, 0, mine("DUMP", key)) == ("+", b"OK")
        compare(mine, real, USE, ALLOWANCES)


AGGREGATORS = [word.decode() for word in BY_WORD]
RULES = [
    *lines("TS.CREATE source", *[f"TS.CREATE to-{name}" for name in AGGREGATORS]),
    *lines(*[f"TS.CREATERULE source to-{name} AGGREGATION {name} 100 7" for name in AGGREGATORS]),
    added(b"source", [(110, 3.0), (120, 5.5), (220, 13.0), (230, -17.25), (240, 1.0)]),
    *lines("TS.ADD unused 1 1", "TS.CREATE idle", "TS.CREATERULE unused idle AGGREGATION twa 10"),
]
CONTINUE = [
    *lines("TS.MADD source 250 9 source 260 nan source 270 4 source 420 19 unused 5 1 unused 25 2"),
    *lines(*[f"TS.RANGE to-{name} - +" for name in AGGREGATORS], "TS.RANGE idle - +", "TS.INFO to-sum"),
    *lines("TS.RANGE large - + AGGREGATION sum,count,last 100000", "TS.GET to-large LATEST", "TS.INFO large"),
]


@pytest.mark.slow
def test_a_live_import_and_an_export_keep_samples_and_open_buckets(ours, tmp_path):
    random = Random(1)
    large = lines("TS.CREATE large", "TS.CREATE to-large", "TS.CREATERULE large to-large AGGREGATION avg 999999")
    large += [added(b"large", [(1000 * part + at, random.random()) for at in range(1000)]) for part in range(70)]
    options = "--repl-diskless-sync-delay", "0", *load_options()
    servers = [RedisServer(tmp_path / "source", *options, program=server_program("redis8"))]
    try:
        with closing(connect(ours, 2)) as mine, closing(connect(servers[0].port, 2)) as real:
            real.pipeline(filled(3000) + RULES + large)
            source, target = f"redis://127.0.0.1:{servers[0].port}", f"127.0.0.1:{ours}"
            assert redraft_json("import", source, "-a", target, "--cut-over", 100)["refused"] == 0
            real("CLIENT", "UNPAUSE")
            (tmp_path / "copy").mkdir()
            redraft_json("export", "--rdb", tmp_path / "copy" / "dump.rdb", "-a", target)
            servers.append(RedisServer(tmp_path / "copy", *options, program=server_program("redis8")))
            load(servers[1])
            with closing(TypedConnection(servers[1].port)) as copy:
                checks = USE + CONTINUE
                expected = real.pipeline(checks)
                for connection in mine, copy:
                    for call, *replies in zip(checks, connection.pipeline(checks), expected, strict=True):
                        assert_alike(repr(call[:2]), call, *replies, ALLOWANCES)
    finally:
        for server in servers:
            server.stop()
