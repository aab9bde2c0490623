"""Field TTLs and the newer stream state travel between redraft, Redis 7.0, Redis 8.8 and Valkey 9."""

from __future__ import annotations

import subprocess
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing
from pathlib import Path
from typing import Any

import pytest

from oracle.test_replication_forms import as_dict, emptied, read_newer_state, read_value
from redraft.cli.importing import agreement
from redraft.cli.importing.selection import Selection
from redraft.rdb import payload
from redraft.rdb.errors import PayloadError
from redraft.shard.entry import pack
from redraft.testing import wait_until
from support.command_line import redraft, redraft_json
from support.processes import Connection, RedisServer, ReplyError, Server
from support.releases import server_program

GROUP = "XADD @ 1 f 1; XADD @ 2 f 1; XADD @ 3 f 1; XGROUP CREATE @ g 0; XREADGROUP GROUP g c STREAMS @ >"
HASH = "HSET @ a 1 b 2 c {}; HEXPIRE @ 9000 FIELDS 1 b; HEXPIRE @ 8000 FIELDS 1 c"
VALUES = {
    "persisted": (10, "HSETEX @ EX 9000 FIELDS 1 f 1; HPERSIST @ FIELDS 1 f"),
    "inactive": (10, f"{GROUP}; XGROUP CREATECONSUMER @ g never"),
    "listpack": (12, HASH.format(3)),
    "table": (12, HASH.format("v" * 100)),
    "idempotent": (13, f"{GROUP}; XCFGSET @ IDMP-DURATION 9000; XADD @ IDMP p 1 * f 1; XADD @ IDMPAUTO q * f 1"),
    "released": (14, f"{GROUP}; XNACK @ g FAIL IDS 2 3 1; XGROUP CREATECONSUMER @ g never"),
}
"""The oldest RDB version that holds each key, and the commands that create it."""
Start = Callable[[str], Connection]


def create(connection: Connection, key: str, lines: str = "") -> None:
    for line in (lines or VALUES[key][1]).replace("@", key).split(";"):
        assert not isinstance(connection(*line.split()), ReplyError), line


def state(connection: Connection, key: str, release: str = "redis8") -> list[Any]:
    return [read_value(connection, key.encode()), read_newer_state(connection, key.encode(), release)]


def consumer_times(connection: Connection, key: str) -> list[tuple[int, int]]:
    (group,) = map(as_dict, as_dict(connection("XINFO", "STREAM", key, "FULL"))[b"groups"])
    return [(each[b"seen-time"], each[b"active-time"]) for each in map(as_dict, group[b"consumers"])]


@pytest.fixture
def start(tmp_path: Path) -> Iterator[Start]:
    """Starts a release, which loads the test's dump.rdb if there is one."""
    with ExitStack() as stack:

        def connect(release: str) -> Connection:
            real = RedisServer(tmp_path, "--sanitize-dump-payload", "yes", program=server_program(release))
            stack.callback(real.stop)
            return stack.enter_context(closing(Connection(real.port)))

        yield connect


@pytest.fixture
def ours(server: Server) -> Iterator[Connection]:
    emptied(server)
    with closing(Connection(server.port)) as connection:
        yield connection
    emptied(server)


@pytest.mark.slow(quick_cases=1)
@pytest.mark.parametrize(("release", "newest"), [("redis7", 10), ("valkey9", 12), ("redis8", 14)])
def test_migrate_moves_what_the_other_server_can_hold(
    ours: Connection, server: Server, start: Start, release: str, newest: int
) -> None:
    theirs = start(release)
    port = theirs("CONFIG", "GET", "port")[1]
    for key, (version, _) in VALUES.items():
        create(ours, key)
        before = state(ours, key)
        assert payload.version_of(ours("DUMP", key)) == version
        reply = ours("MIGRATE", "127.0.0.1", port, key, 0, 60_000)
        if version <= newest:
            assert (reply, ours("EXISTS", key)) == (b"OK", 0)
            assert theirs("MIGRATE", "127.0.0.1", server.port, key, 0, 60_000) == b"OK"
        else:
            assert "DUMP payload version" in str(reply)
        assert state(ours, key) == before


def test_active_times_survive_restore_and_a_dump_in_the_old_format(ours: Connection, start: Start) -> None:
    theirs = start("redis8")
    create(theirs, "inactive")
    assert ours("RESTORE", "first", 0, theirs("DUMP", "inactive")) == b"OK"
    assert ours("RESTORE", "second", 0, ours("DUMP", "first")) == b"OK"
    assert consumer_times(ours, "second") == consumer_times(theirs, "inactive")


def test_restore_names_unsupported_types(ours: Connection, start: Start) -> None:
    theirs = start("redis8")
    create(theirs, "array", "ARSET @ 0 a")
    ours("SET", "key", "kept")
    assert "the type array is not supported" in str(ours("RESTORE", "key", 0, theirs("DUMP", "array"), "REPLACE"))
    assert ours("GET", "key") == b"kept"


def test_a_stream_whose_last_id_was_lowered_is_restored(ours: Connection, start: Start) -> None:
    theirs = start("redis7")
    for lines in ("XADD @ 1 f 1; XADD @ 9 f 1; XDEL @ 9; XSETID @ 2", "XADD @ 3 f 1", "XADD @ 4 f " + "v" * 5000):
        create(theirs, "stream", lines)
        dumped = theirs("DUMP", "stream")
        assert ours("RESTORE", "stream", 0, dumped, "REPLACE") == b"OK"
        assert theirs("RESTORE", "copy", 0, ours("DUMP", "stream"), "REPLACE") == b"OK"
        assert read_value(ours, b"stream") == read_value(theirs, b"stream") == read_value(theirs, b"copy")
        with pytest.raises(PayloadError):
            payload.load_redis_7_0(dumped)


@pytest.mark.slow
def test_export_and_sync_choose_the_oldest_format(
    ours: Connection, server: Server, start: Start, tmp_path: Path
) -> None:
    exported, synced = tmp_path / "dump.rdb", tmp_path / "synced.rdb"
    for key, (version, _) in VALUES.items():
        create(ours, key)
        status, output = redraft("export", "--rdb", exported, "-a", f"127.0.0.1:{server.port}")
        subprocess.run(["redis-cli", "-p", str(server.port), "--rdb", synced], check=True, capture_output=True)
        assert (status, exported.read_bytes()[:9], synced.read_bytes()[:9]) == (0, *[b"REDIS%04d" % version] * 2)
    assert "Redis 8.8 or later loads this file" in output
    assert not [line for line in server.output.splitlines() if "export to" in line and "failed" in line]
    assert "needs a current redraft export" in str(ours("REDRAFT", "EXPORT", 1))
    theirs = start("redis8")
    assert [state(theirs, key) for key in VALUES] == [state(ours, key) for key in VALUES]
    assert consumer_times(theirs, "inactive") == consumer_times(ours, "inactive")


@pytest.mark.parametrize(
    ("release", "name", "omitted"),
    [("valkey9", "valkey-9", {}), ("redis7", "redis-7.0", {"active-times": 2, "field-ttls": 2})],
)
def test_an_export_for_an_older_release_states_its_loss(
    ours: Connection, server: Server, start: Start, tmp_path: Path, release: str, name: str, omitted: dict[str, int]
) -> None:
    for key in VALUES:
        create(ours, key)
    report = redraft_json("export", "--rdb", tmp_path / "dump.rdb", "-a", f"127.0.0.1:{server.port}", "--for", name)
    assert (report["format"], report["omitted"]) == (name, omitted | {"idempotency": 1, "released-entries": 1})
    theirs = start(release)
    for key in VALUES.keys() - {"released"}:
        assert state(theirs, key, release) == state(ours, key, release)
    assert theirs("XAUTOCLAIM", "released", "g", "d", 9_000_000, 0, "JUSTID")[1] == [b"1-0", b"3-0"]


@pytest.mark.slow(quick_cases=1)
@pytest.mark.parametrize(("release", "name"), [("redis8", "redis-8.8"), ("redis7", "redis-7.0")])
def test_an_export_has_the_back_lengths_that_its_release_reads(
    ours: Connection, server: Server, start: Start, tmp_path: Path, release: str, name: str
) -> None:
    sizes = {"small": 2**14 - 6, "paged": 2**21 - 6}
    for key, size in sizes.items():
        ours("XADD", key, 1, "f", b"x" * size, "g", 1)
        ours("XADD", key, 2, b"n" * size, 2)
    redraft_json("export", "--rdb", tmp_path / "dump.rdb", "-a", f"127.0.0.1:{server.port}", "--for", name)
    theirs = start(release)
    wait_until(lambda: theirs("PING") == b"PONG")
    for key in sizes:
        assert theirs("XRANGE", key, "-", "+") == ours("XRANGE", key, "-", "+")
        assert theirs("XREVRANGE", key, "+", "-") == ours("XREVRANGE", key, "+", "-")


def write_aof(path: Path, lines: str) -> Path:
    path.write_bytes(b"".join(pack(tuple(line.encode().split())) for line in lines.split(";")))
    return path


def test_an_aof_can_renew_a_field_whose_first_deadline_has_passed(
    ours: Connection, server: Server, tmp_path: Path
) -> None:
    lines = "HSETEX h PXAT 1000 FIELDS 2 f 1 gone 1; HINCRBY h f 1; HPEXPIREAT h {} FIELDS 1 f"
    aof, dump = write_aof(tmp_path / "a.aof", lines.format(4_000_000_000_000)), tmp_path / "dump.rdb"
    redraft_json("import", aof, *emptied(server))
    assert state(ours, "h") == [{b"f": b"2"}, [4_000_000_000_000]]
    redraft_json("export", "--rdb", dump, "-a", f"127.0.0.1:{server.port}")
    assert agreement.difference(Selection((), ()), lambda _: None, [aof], dump) == ""
    write_aof(aof, lines.format(4_000_000_000_001))
    assert 'differ in the key "h"' in agreement.difference(Selection((), ()), lambda _: None, [aof], dump)
