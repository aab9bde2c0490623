"""Imports from Redis 8.8 that leave out types, and their dry runs."""

from __future__ import annotations

import json
import random
from contextlib import closing

import pytest

from oracle.test_replication_forms import read_value
from redraft.cli.importing.replay import Replay
from redraft.shard.entry import pack
from support.command_line import redraft, redraft_json
from support.processes import Connection, RedisServer, Server
from support.releases import server_program

pytestmark = pytest.mark.slow

NAMES = "abcdef"
WRITES = [
    "SET A v", "APPEND A v", "RPUSH A x y", "LPOP A", "LMOVE A B LEFT LEFT", "SADD A x", "SUNIONSTORE A B",
    "ZADD A 1 x", "ZRANGESTORE A B 0 -1", "GEOADD A 1 1 x", "HSET A f v", "HSETEX A EX 9000 FIELDS 1 g v",
    "XADD A * f v", "ARSET A 0 x", "VADD A VALUES 2 1 0 x", "SETBIT A 3 1", "MSET A 1 B 2", "RENAME A B",
    "RENAMENX A B", "COPY A B", "COPY A B REPLACE", "COPY A B DB 1 REPLACE", "MOVE A 1", "EXPIRE A 9000", "PERSIST A",
    "DEL A", "DEL A", "SWAPDB 0 1", "DELEX A", "SINTERSTORE A B", "SDIFFSTORE A B", "BITOP NOT A B", "GETDEL A",
    "GEOSEARCHSTORE A B FROMLONLAT 1 1 BYRADIUS 9 km",
]  # fmt: skip


@pytest.fixture
def source(tmp_path):
    real = RedisServer(tmp_path / "source", "--repl-diskless-sync-delay", "0", program=server_program("redis8"))
    with closing(Connection(real.port)) as connection:
        yield connection, f"redis://127.0.0.1:{real.port}"
    real.stop()


@pytest.fixture
def target(server):
    with closing(Connection(server.port)) as connection:
        assert connection("FLUSHALL") == b"OK"
        yield connection, ("-a", f"127.0.0.1:{server.port}")


def write_randomly(connection, draw, count):
    for _ in range(count):
        first, second = draw.sample(NAMES, 2)
        if draw.random() < 0.1 and (dumped := connection("DUMP", first)):
            connection("RESTORE", second, "0", dumped, "REPLACE")
        connection(*({"A": first, "B": second}.get(word, word) for word in draw.choice(WRITES).split()))


def contents(connection, excluded=()):
    found = {}
    for database in ("1", "0"):
        connection("SELECT", database)
        for key in connection("KEYS", "*"):
            if connection("TYPE", key).decode() not in excluded:
                found[database, key] = read_value(connection, key), connection("PEXPIRETIME", key)
    return found


@pytest.fixture(scope="module")
def sharded_server(tmp_path_factory):
    server = Server(tmp_path_factory.mktemp("sharded"), "--initial-shards", "4").wait_ready()
    yield server
    server.kill()


@pytest.fixture
def sharded_target(sharded_server):
    with closing(Connection(sharded_server.port)) as connection:
        assert connection("FLUSHALL") == b"OK"
        yield connection, ("-a", f"127.0.0.1:{sharded_server.port}")


@pytest.mark.parametrize("other", ["string", "list", "set", "zset", "hash", "stream"])
@pytest.mark.parametrize(("seed", "kind"), [(0, "target"), (1, "target"), (2, "target"), (3, "sharded_target")])
def test_a_live_import_has_exactly_the_keys_of_the_other_types(source, request, monkeypatch, other, seed, kind):
    (theirs, url), (ours, address), draw = source, request.getfixturevalue(kind), random.Random(f"{other} {seed}")
    excluded = ("array", "vectorset", other)
    write_randomly(theirs, draw, 50)
    catch_up = Replay.catch_up

    def write_first(replay, is_aborting):
        write_randomly(theirs, draw, 300)
        catch_up(replay, is_aborting)

    monkeypatch.setattr(Replay, "catch_up", write_first)
    flags = [word for name in excluded for word in ("--exclude-type", name)]
    assert redraft_json("import", url, *address, "--cut-over", "60", *flags)["cut-over"]
    assert contents(ours) == contents(theirs, excluded)


@pytest.mark.parametrize("kind", ["target", "sharded_target"])
def test_the_bulk_moves_of_a_redis_8_10_source_are_replayed(tmp_path, request, kind):
    ours, address = request.getfixturevalue(kind)
    lines = "RPUSH a 1 2 3 4", "LMOVEM a b left left EXACTLY 3 OBO", "LMOVEM b c RIGHT LEFT"
    (tmp_path / "log.aof").write_bytes(b"".join(pack(tuple(line.encode().split())) for line in lines))
    assert redraft("import", tmp_path / "log.aof", *address)[0] == 0
    assert [b"".join(ours("LRANGE", key, 0, -1)) for key in "abc"] == [b"4", b"32", b"1"]


def test_a_live_import_names_what_it_cannot_apply(source, target, monkeypatch):
    (theirs, url), (_, address) = source, target
    theirs("SADD", "set", "1")
    catch_up = Replay.catch_up

    def write_first(replay, is_aborting):
        for line in ("ARSET array 0 x", "ZUNIONSTORE sum 1 set", "SORT set STORE sorted"):
            theirs(*line.split())
        catch_up(replay, is_aborting)

    monkeypatch.setattr(Replay, "catch_up", write_first)
    status, output = redraft("import", url, *address, "--cut-over", "60", "--exclude-type", "set")
    assert status == 4
    for name in ("ARSET", "ZUNIONSTORE", "SORT"):
        assert output.count(f'warning: cannot apply "{name}"') == 1


@pytest.mark.parametrize("flags", [(), ("--scan",)])
def test_a_dry_run_reads_a_running_server(source, target, flags):
    (theirs, url), (ours, address) = source, target
    for line in ("SET text v", "ARSET a 0 x", "ARSET b 0 x", "VADD v VALUES 2 1 0 x"):
        theirs(*line.split())
    status, output = redraft("import", url, *address, "--dry-run", "--json", *flags)
    report = json.loads(output.splitlines()[0])
    obstacles = {each["subject"]: each["count"] for each in report["obstacles"]}
    assert (status, report["keys"], obstacles, ours("DBSIZE")) == (1, 2, {"array": 2}, 0)
    excluded = ("--exclude-type", "array", "--exclude-type", "vectorset")
    assert redraft_json("import", url, "--dry-run", *excluded, *flags)["obstacles"] == []
    assert redraft_json("import", url, *address, *excluded, *(flags or ("--cut-over", "1")))["unselected"] == 3
    assert ours("KEYS", "*") == [b"text"]
    for extra in ((), ("--dry-run",)):  # the target's database has a key, although no key of the source is selected
        assert redraft("import", url, *address, "--match", "none", *flags, *extra)[0] == 2


def test_elements_with_a_short_back_length_travel_in_both_directions(source, target):
    (theirs, url), (ours, address), text = source, target, b"x" * (2**14 - 6)
    theirs("RPUSH", "list", "head", text, "tail")
    theirs("XADD", "stream", "1", "f", text, "g", "1")
    assert ours("RESTORE", "list", "0", theirs("DUMP", "list")) == b"OK"
    assert ours("RESTORE", "stream", "0", theirs("DUMP", "stream")[:-8] + bytes(8)) == b"OK"
    assert theirs("RESTORE", "list", "0", ours("DUMP", "list"), "REPLACE") == b"OK"
    assert theirs("LRANGE", "list", "0", "-1") == [b"head", text, b"tail"]
    redraft_json("import", url, *address, "--cut-over", "1", "--existing", "replace")
    assert contents(ours) == contents(theirs)
