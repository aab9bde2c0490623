"""Importing the files of a real redis-server preserves keys, values and TTLs."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest

from oracle.comparing import TypedConnection, state
from redraft.rdb import file_writer
from redraft.shard.entry import pack
from support.command_line import redraft, redraft_json
from support.processes import RedisServer, ReplyError, Server

FIXTURES: list[tuple[bytes | str | int, ...]] = [
    ("SET", "text", "value"),
    ("SET", "long", "x" * 5000),
    ("SET", b"\xff\x00 name", b"\x00\xff"),
    ("SET", "number", 12),
    ("SET", "timed", 1, "PX", 100_000_000),
    ("SET", "for ever", 1, "PXAT", (1 << 62)),
    ("HSET", "hash", "f", "v", "n", -5),
    ("HSET", "large-hash", *(word for number in range(3000) for word in (f"field{number}", "v" * 20))),
    ("RPUSH", "list", *range(5)),
    ("RPUSH", "large-list", *(f"{number}" * 10 for number in range(3000))),
    ("SADD", "set", "a", "b", 3),
    ("SADD", "intset", *range(100)),
    ("SADD", "large-set", *(f"member{number}" for number in range(3000))),
    ("ZADD", "zset", "-inf", "a", 1.5, "b"),
    ("ZADD", "large-zset", *(word for number in range(3000) for word in (number / 7, f"member{number}"))),
    ("EXPIRE", "large-zset", 100_000),
    *(("XADD", "large-stream", f"{number}-1", "field", "v" * 20, "n", number) for number in range(1, 1500)),
    ("XDEL", "large-stream", "7-1", "1499-1"),
    ("XGROUP", "CREATE", "large-stream", "g", 0),
    ("XGROUP", "CREATE", "large-stream", "idle", "$"),
    ("XREADGROUP", "GROUP", "g", "c1", "COUNT", 1200, "STREAMS", "large-stream", ">"),
    ("XREADGROUP", "GROUP", "g", "c2", "COUNT", 10, "STREAMS", "large-stream", ">"),
    ("XACK", "large-stream", "g", "2-1", "3-1"),
    ("XADD", "stream", "5-5", "a", "b"),
    ("XGROUP", "CREATE", "stream", "g", 0),
    ("XREADGROUP", "GROUP", "g", "c", "STREAMS", "stream", ">"),
    ("SELECT", 3),
    ("SET", "elsewhere", 1),
    ("FUNCTION", "LOAD", "REPLACE", "#!lua name=lib\nredis.register_function('f', function() return 7 end)"),
]


@pytest.fixture(params=[256 * 1024, 1000], ids=["small values whole", "nearly all in parts"])
def large(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> None:
    """Size of a value that is imported in chunks."""
    monkeypatch.setattr("redraft.rdb.file.LARGE_BYTES", request.param)


def values(connection: TypedConnection) -> list[Any]:
    """Return a database's contents, ignoring encodings."""
    return [(key, kind, content, timed) for key, kind, content, _, timed in state(connection)]


def everything(port: int) -> list[Any]:
    """Return a server's contents, including stream metadata."""
    connection = TypedConnection(port)
    found: list[Any] = []
    for database in (0, 3):
        connection("SELECT", database)
        found.append(values(connection))
    connection("SELECT", 0)
    found.append([connection("PEXPIRETIME", key) for key in ("timed", "for ever", "large-zset", "text")])
    for stream in ("stream", "large-stream"):
        found += [connection("XINFO", "STREAM", stream)[1][index] for index in (1, 7, 9, 11, 13)]
        found += [connection("XINFO", "GROUPS", stream), connection("XPENDING", stream, "g")]
        pending = connection("XPENDING", stream, "g", "-", "+", 2000)[1]
        found.append([(number, consumer, deliveries) for _, (number, consumer, _, deliveries) in pending])
    found.append(connection("FCALL", "f", 0))
    connection.close()
    return found


def fill(port: int) -> None:
    """Reset the server to one key of each kind."""
    connection = TypedConnection(port)
    connection("FLUSHALL")
    for command in FIXTURES:
        connection(*command)
    connection("SAVE")
    connection.close()


def load(real: RedisServer) -> None:
    """Wait until Redis has loaded its data."""
    connection = TypedConnection(real.port)
    while isinstance(answer := connection("DBSIZE"), ReplyError):
        assert "LOADING" in str(answer)
    connection.close()


def dump_of(redis_server: RedisServer) -> Path:
    """The file that a Redis saves to."""
    connection = TypedConnection(redis_server.port)
    directory = connection("CONFIG", "GET", "dir")[1][1]
    connection.close()
    return Path(directory.decode()) / "dump.rdb"


@pytest.mark.slow
@pytest.mark.usefixtures("large")
def test_an_rdb_file_is_imported_completely(server: Server, redis_server: RedisServer) -> None:
    fill(redis_server.port)
    TypedConnection(server.port)("FLUSHALL")
    report = redraft_json("import", dump_of(redis_server), "-a", f"127.0.0.1:{server.port}")
    assert (report["brought"], report["refused"], report["databases"]["3"]) == (report["keys"], 0, 1)
    mine, real = everything(server.port), everything(redis_server.port)
    for ours, theirs in zip(mine, real, strict=True):
        assert ours == theirs, (str(ours)[:300], str(theirs)[:300])


@pytest.mark.slow
def test_a_non_empty_target_is_written_only_on_request(server: Server, redis_server: RedisServer) -> None:
    fill(redis_server.port)
    ours = TypedConnection(server.port)
    ours("FLUSHALL")
    ours("SET", "hash", "mine")
    ours("SET", "text", "mine")
    command = ("import", dump_of(redis_server), "-a", f"127.0.0.1:{server.port}")
    status, output = redraft(*command)
    assert status == 2
    assert "nothing was written: the target has 2 keys in database 0" in output
    assert "--existing keep" in output
    assert ours("DBSIZE") == 2
    report = redraft_json(*command, "--existing", "keep")
    assert (report["kept"], report["brought"]) == (2, report["keys"] - 2)
    assert [ours("GET", key) for key in ("hash", "text", "number")] == [b"mine", b"mine", b"12"]
    report = redraft_json(*command, "--existing", "replace")
    assert (report["kept"], report["brought"]) == (0, report["keys"])
    assert everything(server.port) == everything(redis_server.port)


@pytest.mark.slow
def test_databases_and_keys_can_be_filtered_and_remapped(server: Server, redis_server: RedisServer) -> None:
    fill(redis_server.port)
    ours = TypedConnection(server.port)
    ours("FLUSHALL")
    command = ("import", dump_of(redis_server), "-a", f"127.0.0.1:{server.port}")
    assert redraft_json(*command, "--db", "3:5", "--dry-run")["databases"] == {"5": 1}
    assert redraft_json(*command, "--db", "3:5", "--db", "0", "--match", "text", "--match", "e*")["brought"] == 2
    assert ours("DBSIZE") == 1
    ours("SELECT", 5)
    assert ours("GET", "elsewhere") == b"1"
    status, output = redraft(*command, "--db", "3:99", "--existing", "replace")
    assert status == 2
    assert "the target has no database 99" in output


# Append-only files.

CHANGES: list[tuple[str | int, ...]] = [
    ("INCR", "number"),
    ("RPUSH", "list", "last"),
    ("LPOP", "list"),
    ("MULTI",),
    ("INCR", "number"),
    ("SELECT", 3),
    ("APPEND", "elsewhere", "more"),
    ("SELECT", 0),
    ("EXEC",),
    ("EVAL", "redis.call('INCR', KEYS[1]); return redis.call('SADD', KEYS[2], 'x')", 2, "number", "set"),
    ("PUBLISH", "channel", "message"),
    ("RENAME", "text", "renamed"),
    ("SPOP", "intset", 3),
    ("SET", "text", "for a while", "EX", 100_000),
    ("XADD", "stream", "6-6", "c", "d"),
    ("XREADGROUP", "GROUP", "g", "c", "STREAMS", "stream", ">"),
]


@pytest.fixture(params=["yes", "no"], ids=["begins as RDB", "commands only"])
def writing_redis(request: pytest.FixtureRequest, tmp_path: Path, redis_server: RedisServer) -> Iterator[RedisServer]:
    """A Redis that writes append-only files."""
    more = ("--appendfsync", "always", "--aof-timestamp-enabled", "yes")
    real = RedisServer(tmp_path / "real", "--appendonly", "yes", "--aof-use-rdb-preamble", request.param, *more)
    yield real
    real.stop()


def change(port: int) -> None:
    """Create keys of every kind and then modify them."""
    fill(port)
    connection = TypedConnection(port)
    connection("BGREWRITEAOF")
    while b"aof_rewrite_in_progress:0" not in connection("INFO", "persistence"):
        pass
    for command in CHANGES:
        assert not isinstance(connection(*command), ReplyError), command
    connection.close()


@pytest.mark.slow
def test_append_only_files_are_imported_completely(server: Server, writing_redis: RedisServer, tmp_path: Path) -> None:
    change(writing_redis.port)
    TypedConnection(server.port)("FLUSHALL")
    report = redraft_json("import", tmp_path / "real" / "appendonlydir", "-a", f"127.0.0.1:{server.port}")
    assert (report["undone"], report["refused"], report["left-out-bytes"]) == (0, 0, 0)
    assert TypedConnection(writing_redis.port)("DEBUG", "LOADAOF") == ("+", b"OK")  # this loses entries-read
    assert everything(server.port) == everything(writing_redis.port)


@pytest.mark.parametrize(
    ("cut", "last"),
    [
        (lambda data: data[:-3], b"2"),
        (lambda data: data + b"*1\r\n$5\r\nMULTI\r\n*2\r\n$4\r\nINCR\r\n$1\r\nn\r\n", b"3"),
    ],
    ids=["inside a command", "inside a transaction"],
)
def test_the_incomplete_tail_of_a_crashed_redis_is_skipped(
    server: Server, redis_server: RedisServer, tmp_path: Path, cut: Callable[[bytes], bytes], last: bytes
) -> None:
    real = RedisServer(tmp_path / "real", "--appendonly", "yes", "--appendfsync", "always")
    connection = TypedConnection(real.port)
    for _ in range(3):
        connection("INCR", "n")
    real.stop()
    (log,) = (tmp_path / "real" / "appendonlydir").glob("*.incr.aof")
    log.write_bytes(cut(log.read_bytes()))
    ours = TypedConnection(server.port)
    ours("FLUSHALL")
    report = redraft_json("import", tmp_path / "real", "-a", f"127.0.0.1:{server.port}")
    assert report["left-out-bytes"] > 0
    assert ours("GET", "n") == last
    again = RedisServer(tmp_path / "real", "--appendonly", "yes")
    load(again)
    found = TypedConnection(again.port)("GET", "n")
    again.stop()
    assert found == last


def test_commands_that_only_redis_7_0_accepts_are_replayed(each_server: Server, tmp_path: Path) -> None:
    commands = [
        ("RPUSH", "l", "a", "b", "c", "a"), ("MSET", "wa", " 2", "wb", "", "wc", "-1"),
        ("SORT", "l", "BY", "w*", "STORE", "sorted"), ("LREM", "l", str(-(2**63)), "a"),
    ]  # fmt: skip
    path = tmp_path / "appendonly.aof"
    path.write_text("".join(f"*{len(c)}\r\n" + "".join(f"${len(w)}\r\n{w}\r\n" for w in c) for c in commands))
    with closing(TypedConnection(each_server.port)) as ours:
        ours("FLUSHALL")
        status, output = redraft("import", path, "-a", f"127.0.0.1:{each_server.port}")
        assert status == 0, output
        assert [b"".join(ours("LRANGE", key, 0, -1)[1]) for key in ("sorted", "l")] == [b"cbaa", b"bc"]
        assert all(isinstance(ours(*command), ReplyError) for command in commands[2:])


@pytest.mark.slow(quick_cases=1)
@pytest.mark.parametrize(
    ("server_name", "version", "cart"),
    [
        (b"redis-ver", b"7.4.2", b"{}"), (b"valkey-ver", b"9.0.0", b"{}"), (b"redis-ver", b"8.0.0", b'{"pears":2}'),
        (b"unknown", b"", b'{"pears":2}'),
    ],
)  # fmt: skip
def test_an_emptied_document_is_kept_only_if_the_source_keeps_it(
    server: Server, tmp_path: Path, server_name: bytes, version: bytes, cart: bytes
) -> None:
    lines = b'JSON.SET cart $ {"apples":1}', b"JSON.DEL cart $.apples", b'JSON.SET cart $ {"pears":2} NX'
    with (path := tmp_path / "appendonly.aof").open("wb") as file:
        writer = file_writer.FileWriter(file.write)
        writer.add(file_writer.note(server_name, version))
        writer.end()
        file.writelines(pack(tuple(each.split())) for each in lines)
    with closing(TypedConnection(server.port)) as ours:
        ours("FLUSHALL")
        status, output = redraft("import", path, "-a", f"127.0.0.1:{server.port}")
        assert (status, ours("JSON.GET", "cart")) == (0, cart), output
