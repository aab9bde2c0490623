"""Vector sets answer as in Redis 8.8 on every route, and travel between the two servers."""

from __future__ import annotations

import struct
import subprocess
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from random import Random

import pytest

from oracle import vector_set_commands
from oracle.commands import Command, slipping
from oracle.comparing import TypedConnection, compare, connect
from oracle.drawing import draw
from oracle.routes import DIRECT_ROUTES, LAYOUTS, SCRIPT_ROUTES, alone, cluster, lines, observe_fleet, observe_redis
from oracle.vector_set_commands import ALLOWANCES, SHAPES, as_doubles
from redraft.cli.importing.replay import Replay
from support.command_line import redraft, redraft_json
from support.processes import Connection, RedisServer, ReplyError, Server, as_bytes
from support.releases import server_program
from support.tries import tries

Pair = tuple[TypedConnection, TypedConnection]
KINDS = {"q8": "Q8", "f32": "NOQUANT M 5", "bin": "BIN"}


@pytest.fixture
def pair(server: Server, redis8: RedisServer) -> Iterator[Pair]:
    with closing(connect(server.port, 2)) as ours, closing(connect(redis8.port, 2)) as theirs:
        yield ours, theirs


def drawn(seed: object, count: int) -> list[Command]:
    random, strategy = Random(repr(seed)), slipping(vector_set_commands.command)
    return [(b"SET", b"text", b"1"), *[tuple(map(as_bytes, draw(strategy, random))) for _ in range(count)]]


def blob(random: Random, dimensions: int) -> bytes:
    return struct.pack(f"<{dimensions}f", *[random.gauss(0, 3) for _ in range(dimensions)])


def additions(key: str, count: int, dimensions: int, options: str, reduced: int = 0) -> list[Command]:
    random, reduction = Random(key), ("REDUCE", reduced) if reduced else ()
    calls = [
        ("VADD", key, *reduction, "FP32", blob(random, dimensions), f"e{number}", *options.split())
        + ("SETATTR", f'{{"n":{number}}}') * (number % 2)
        for number in range(count)
    ]
    return [tuple(map(as_bytes, call)) for call in calls]


def contents(connection: TypedConnection, key: bytes | str) -> list[object]:
    key = as_bytes(key)
    names = connection("VRANGE", key, "-", "+")[1]
    calls = [call for name in names for call in ((b"VEMB", key, name, b"RAW"), (b"VGETATTR", key, name))]
    return [names, ALLOWANCES[b"vinfo"](connection("VINFO", key)), as_doubles(connection.pipeline(calls))]


def scores(connection: TypedConnection, key: str, *query: bytes | str | int) -> dict[bytes, float]:
    flat = connection("VSIM", key, *query, "WITHSCORES")[1]
    return dict(zip(flat[::2], map(float, flat[1::2]), strict=True))


@pytest.mark.slow(quick_cases=1)
@pytest.mark.parametrize("seed", range(tries(2)))
@pytest.mark.parametrize("protocol", [2, 3])
def test_random_commands_agree(each_server: Server, redis8: RedisServer, protocol: int, seed: int) -> None:
    with closing(connect(each_server.port, protocol)) as ours, closing(connect(redis8.port, protocol)) as theirs:
        calls = drawn((seed, protocol), 600)
        for start in range(0, len(calls), 100):
            compare(ours, theirs, calls[start : start + 100], ALLOWANCES)
        assert [contents(ours, key) for key in SHAPES] == [contents(theirs, key) for key in SHAPES]


def test_mismatches_and_unusual_vectors_agree(pair: Pair) -> None:
    calls = """VADD a VALUES 3 1 2 3 x | VADD a VALUES 2 1 2 x | VADD a VALUES 2 1 2 x M 5
        | VADD a VALUES 2 1 2 x M 5 BIN
        | VADD a VALUES 3 1 2 3 x BIN Q8 | VADD a REDUCE 2 VALUES 3 1 2 3 x | VADD a REDUCE 3 VALUES 4 1 2 3 4 x
        | VADD r REDUCE 4 VALUES 3 1 2 3 x | VADD r REDUCE 0 VALUES 3 1 2 3 x | VADD r REDUCE 2 VALUES 3 1 2 3 x
        | VADD r VALUES 3 1 2 3 y | VADD r VALUES 2 1 2 y | VADD r REDUCE 2 VALUES 4 1 2 3 4 y | VADD r REDUCE 2 FP32
        | VADD r REDUCE 1 VALUES 3 1 2 3 y | VINFO r | VDIM r | VSIM r VALUES 2 1 2 | VSIM r VALUES 4 1 2 3 4
        | VADD n VALUES 2 inf 1 x | VEMB n x RAW | VEMB n x | VADD n VALUES 2 0 0 z | VEMB n z RAW
        | VSIM n ELE z WITHSCORES
        | VADD n VALUES 2 0x10 1e-400 y | VADD n VALUES 2 0x10 1e-30 y | VEMB n y RAW | VADD n VALUES 2 254 1 h
        | VEMB n h RAW | VADD f VALUES 2 1e-30 1e-30 t NOQUANT | VEMB f t RAW | VADD f VALUES 2 1e30 1 t NOQUANT
        | VEMB f t RAW | VSIM a ELE x COUNT 0 | VSIM a ELE x EF 1000001 | VSIM a ELE x FILTER (1 | VSIM none x y z"""
    compare(*pair, lines(*calls.split("|")), ALLOWANCES)


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(tries(1)))
def test_random_filters_select_the_same_elements(pair: Pair, seed: int) -> None:
    random = Random(seed)
    texts = [draw(vector_set_commands.attributes, random) for _ in range(40)]
    calls = [(b"VADD", b"k", b"VALUES", b"1", b"1", b"e%d" % at, b"SETATTR", text) for at, text in enumerate(texts)]
    for _ in range(1000):
        condition = draw(vector_set_commands.expression, random)
        calls.append((*b"VSIM k ELE e0 TRUTH COUNT 99 FILTER".split(), condition))
    compare(*pair, calls, ALLOWANCES)


@pytest.mark.slow(quick_cases=1)
@pytest.mark.parametrize("reduced", [0, 37])
@pytest.mark.parametrize("kind", KINDS)
def test_the_nearest_of_many_are_those_of_a_linear_scan_in_redis(pair: Pair, kind: str, reduced: int) -> None:
    (ours, theirs), random = pair, Random(1)
    compare(ours, theirs, additions("k", 400, 301, KINDS[kind], reduced), ALLOWANCES)
    assert reduced or contents(ours, "k") == contents(theirs, "k")
    for query in ("FP32", blob(random, 301)), ("ELE", "e7"), ("ELE", "e8", "FILTER", ".n % 3 == 0"):
        mine, real = scores(ours, "k", *query, "COUNT", 15), scores(theirs, "k", *query, "TRUTH", "COUNT", 400)
        assert [*mine.values()] == pytest.approx([*real.values()][:15], abs=1e-6)
        assert mine == pytest.approx({name: real[name] for name in mine}, abs=1e-6)


@pytest.mark.slow(quick_cases=1)
@pytest.mark.parametrize("route", DIRECT_ROUTES + SCRIPT_ROUTES)
@pytest.mark.parametrize("layout", LAYOUTS)
def test_a_call_means_the_same_on_every_route(redis8: RedisServer, layout: str, route) -> None:
    """Redis has no events for these commands, so the events are compared with those of single calls."""
    calls = drawn(route.__name__, 72)
    groups = [calls[start : start + 12] for start in range(0, len(calls), 12)]
    singles = observe_fleet(*cluster("1 shard, leader"), alone, groups)
    observed = observe_fleet(*cluster(layout), route, groups), observe_redis(redis8.port, route, groups), singles
    for group, ours, theirs, single in zip(groups, *observed, strict=True):
        assert (ours.events, ours.lookups) == (single.events, single.lookups), group
        assert ours.counts == {name.lower() if " " in name else name: count for name, count in theirs.counts.items()}
        for call, mine, real in zip(group, ours.replies, theirs.replies, strict=True):
            allow = ALLOWANCES.get(call[0].lower(), lambda reply: reply)
            assert allow(mine) == allow(real), call


def test_a_payload_of_redis_is_restored_and_redis_refuses_ours(pair: Pair, redis8: RedisServer) -> None:
    ours, theirs = pair
    for key, options in KINDS.items():
        theirs.pipeline(additions(key, 80, 70, options, reduced=20 * (key == "f32")))
        theirs("VREM", key, "e3")
        assert ours("RESTORE", key, 0, theirs("DUMP", key)) == ("+", b"OK")
        assert contents(ours, key) == contents(theirs, key)
        assert theirs("RESTORE", "back", 0, ours("DUMP", key)) == ReplyError("ERR Bad data format")
    assert "Bad data format" in str(ours("MIGRATE", "127.0.0.1", redis8.port, "q8", 1, 5000))
    assert ours("VCARD", "q8") == 79


@pytest.mark.slow
@pytest.mark.parametrize("how", ["file", "--scan", "--cut-over"])
def test_small_and_large_sets_are_imported(each_server: Server, tmp_path: Path, monkeypatch, how: str) -> None:
    source = RedisServer(tmp_path, "--repl-diskless-sync-delay", "0", program=server_program("redis8"))
    try:
        ours, theirs = connect(each_server.port, 2), connect(source.port, 2)
        theirs.pipeline([*additions("large", 500, 200, "NOQUANT EF 20"), *additions("reduced", 9, 70, "BIN", 33)])
        theirs.pipeline(lines("EXPIRE large 9000", "SAVE"))
        catch_up = Replay.catch_up

        def write_first(replay, is_aborting):
            for call in drawn(how, 300):
                if call[0].upper() == b"VADD":  # Redis does not replicate a replacement
                    theirs.pipeline([(b"VREM", call[1], name) for name in {*call[2:]}])
                theirs(*call)
            catch_up(replay, is_aborting)

        monkeypatch.setattr(Replay, "catch_up", write_first)
        words = [tmp_path / "dump.rdb"] if how == "file" else [f"redis://127.0.0.1:{source.port}", how]
        ours("CONFIG", "RESETSTAT")
        status, output = redraft("import", *words, "-a", f"127.0.0.1:{each_server.port}")
        assert (status, "does not replicate a VADD" in output) == (0, how == "--cut-over")
        for key in "large", "reduced", *SHAPES:
            assert contents(ours, key) == contents(theirs, key)
        assert ours("TTL", "large") > 8000
        assert b"cmdstat_vload" in ours("INFO", "commandstats")
    finally:
        source.stop()


@pytest.mark.slow
def test_an_export_for_redis_has_the_sets_as_commands(each_server: Server, tmp_path: Path) -> None:
    ours, path = connect(each_server.port, 2), tmp_path / "dump.rdb"
    address = "-a", f"127.0.0.1:{each_server.port}"
    ours.pipeline(lines("SET plain 1 EX 9000", "RPUSH list a", "SELECT 2", "SET other 2"))
    shapes = [(f"{kind}{reduced}", options, reduced) for kind, options in KINDS.items() for reduced in (0, 45)]
    for key, options, reduced in shapes:
        ours.pipeline([*additions(key, 60, 50, options, reduced), *lines(f"EXPIRE {key} 9000")])
    assert "Only redraft loads this file" in redraft("export", "--rdb", path, *address)[1]
    assert f"redis-cli --pipe < {path}.resp" in redraft("export", "--rdb", path, "--for", "redis-8.8", *address)[1]
    report = redraft_json("export", "--rdb", path, "--for", "redis-8.8", *address)
    assert (report["commands-file"], report["keys-in-commands"]) == (f"{path}.resp", len(shapes))
    real = RedisServer(tmp_path, program=server_program("redis8"))
    try:
        with Path(report["commands-file"]).open("rb") as commands:
            subprocess.run(["redis-cli", "-p", str(real.port), "--pipe"], stdin=commands, check=True, timeout=100)
        assert Connection(real.port).pipeline(lines("DBSIZE", "SELECT 2", "DBSIZE"))[::2] == [2, 1 + len(shapes)]
        (theirs := TypedConnection(real.port))("SELECT", 2)
        for key, _, _ in shapes:
            query = "FP32", blob(Random(1), 50), "COUNT", 60, "FILTER", ".n > 9"
            assert scores(theirs, key, *query) == pytest.approx(scores(ours, key, *query), abs=0.002)
            assert (contents(theirs, key)[:2], theirs("TTL", key) > 8000) == (contents(ours, key)[:2], True)
    finally:
        real.stop()
    assert redraft_json("export", "--rdb", path, *address)["only-for-redraft"]
    assert not Path(report["commands-file"]).exists()


@pytest.mark.slow
def test_a_live_import_warns_of_a_set_that_is_created_later(shared_server: Server, tmp_path: Path, monkeypatch) -> None:
    source = RedisServer(tmp_path, "--repl-diskless-sync-delay", "0", program=server_program("redis8"))
    begin = Replay.__init__

    def add_and_begin(*arguments, **options):
        Connection(source.port)("VADD", "later", "VALUES", 2, 1, 0, "a")
        begin(*arguments, **options)

    monkeypatch.setattr(Replay, "__init__", add_and_begin)
    try:
        ours, address = connect(shared_server.port, 2), f"127.0.0.1:{shared_server.port}"
        report = redraft_json("import", f"redis://127.0.0.1:{source.port}", "-a", address, "--cut-over", 100)
        assert ["does not replicate a VADD" in warning for warning in report["warnings"]] == [True]
        assert ours("VCARD", "later") == 1
    finally:
        source.stop()
