"""Every write command runs at a real source. Whatever form it is replicated in, the target gets the same contents."""

from __future__ import annotations

import shlex
from collections.abc import Iterator
from contextlib import closing
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest

from redraft.assembly.commands import TABLE
from redraft.cli.importing.loader import Loader
from redraft.levels import REDIS_8
from redraft.rdb import payload
from support.command_line import redraft, redraft_json
from support.processes import Connection, RedisServer, ReplyError, Server
from support.releases import RELEASES, server_program

LIBRARY = "#!lua name={0}\nredis.register_function('{0}', function(keys) return redis.call('INCR', keys[1]) end)"
OPTIONS = (
    "--appendonly", "yes", "--appendfsync", "always", "--repl-diskless-sync", "no", "--stream-node-max-entries", "2",
)  # fmt: skip


@pytest.fixture(params=RELEASES)
def release(request: pytest.FixtureRequest) -> str:
    return request.param


@pytest.fixture
def source(release: str, tmp_path: Path) -> Iterator[RedisServer]:
    real = RedisServer(tmp_path, *OPTIONS, program=server_program(release))
    yield real
    real.stop()


@pytest.fixture(scope="module")
def sharded(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Server]:
    node = Server(tmp_path_factory.mktemp("sharded"), "--initial-shards", "8")
    yield node.wait_ready()
    node.kill()


def commands_for(release: str) -> Iterator[list[str]]:
    applies = False
    for number, line in enumerate(Path(__file__).with_name("write_commands.txt").read_text().splitlines(), 1):
        if line.startswith("["):
            applies = release in line
        elif applies and line:
            for command in line.replace("@", f"{{line-{number}}}").split(" ; "):
                words = shlex.split(command)
                yield [LIBRARY.format(word[9:-1]) if word.startswith("<library") else word for word in words]


def run_commands(source: RedisServer, commands: list[list[str]]) -> None:
    reply = None
    with closing(Connection(source.port)) as connection:
        for words in commands:
            reply = connection(*(reply if word == "$" else word for word in words))
            assert not isinstance(reply, ReplyError), words


def as_dict(flat: list[Any]) -> dict[bytes, Any]:
    return dict(zip(flat[::2], flat[1::2], strict=True))


def read_stream(connection: Connection, key: bytes) -> list[Any]:
    stream = as_dict(connection("XINFO", "STREAM", key, "FULL", "COUNT", 0))
    groups = [
        (group[b"name"], group[b"last-delivered-id"], group[b"pending"], [each[1] for each in group[b"consumers"]])
        for group in map(as_dict, stream[b"groups"])
    ]
    return [stream[b"entries"], stream[b"last-generated-id"], groups]


def read_value(connection: Connection, key: bytes) -> Any:
    match connection("TYPE", key):
        case b"string":
            value = connection("GET", key)
            return value[:8] + value[16:] if value.startswith(b"HYLL") else value  # without the cached cardinality
        case b"hash":
            return as_dict(connection("HGETALL", key))
        case b"list":
            return connection("LRANGE", key, 0, -1)
        case b"set":
            return set(connection("SMEMBERS", key))
        case b"zset":
            scores = as_dict(connection("ZRANGE", key, 0, -1, "WITHSCORES"))
            return {member: float(score) for member, score in scores.items()}
    return read_stream(connection, key)


def read_newer_state(connection: Connection, key: bytes, release: str) -> Any:
    """What a release stores with a key and Redis 7.0 does not."""
    match connection("TYPE", key), release:
        case b"hash", "redis8" | "valkey9":
            fields = sorted(connection("HKEYS", key))
            return connection("HPEXPIRETIME", key, "FIELDS", len(fields), *fields)
        case b"stream", "redis8":
            stream = payload.load(connection("DUMP", key))
            return replace(stream.producers, duplicates=0), [[*group.released.items()] for group in stream.groups]
    return None


def assert_same_contents(source: RedisServer, target: Server, release: str) -> None:
    with closing(Connection(source.port)) as theirs, closing(Connection(target.port)) as ours:
        for database in range(3):
            theirs("SELECT", database)
            ours("SELECT", database)
            keys = sorted(theirs("KEYS", "*"))
            assert sorted(ours("KEYS", "*")) == keys
            for key in keys:
                assert read_value(ours, key) == read_value(theirs, key), key
                assert read_newer_state(ours, key, release) == read_newer_state(theirs, key, release), key
                if release == "redis6":  # it replicates relative TTLs
                    assert ours("TTL", key) == pytest.approx(theirs("TTL", key), rel=0.1), key
                else:
                    assert ours("PEXPIRETIME", key) == theirs("PEXPIRETIME", key), key
        if release != "redis6":
            assert [each[1] for each in ours("FUNCTION", "LIST")] == [b"kept"]


def emptied(target: Server) -> tuple[str, str]:
    """Empty the target, and return the option that names it."""
    with closing(Connection(target.port)) as connection:
        assert [connection("FLUSHALL"), connection("FUNCTION", "FLUSH")] == [b"OK", b"OK"]
    return "-a", f"127.0.0.1:{target.port}"


def test_the_scenarios_cover_every_write_command(redis_server: RedisServer) -> None:
    used = {name.lower() for words in commands_for("redis7") for name in (words[0], "|".join(words[:2]))}
    with closing(Connection(redis_server.port)) as connection:
        writes = {name.decode() for name in connection("ACL", "CAT", "write")}
    assert writes - used == {"migrate", "swapdb"}  # which the next test adds


def test_the_scenarios_cover_the_newer_write_commands() -> None:
    used = {words[0].lower() for release in RELEASES for words in commands_for(release)}
    newer = {
        each.name.lower() for each in TABLE if each.level == REDIS_8 and "write" in each.flags and not each.internal
    }
    assert "hsetex" in newer
    assert not newer - used


@pytest.mark.slow
@pytest.mark.parametrize(("release", "shards"), [*((each, 8) for each in RELEASES), ("redis8", 1), ("valkey9", 1)])
def test_every_write_command_is_imported(
    release: str,
    shards: int,
    source: RedisServer,
    server: Server,
    sharded: Server,
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    live_target = sharded if shards > 1 else server
    url, load = f"redis://127.0.0.1:{source.port}", Loader.load

    def load_then_write(loading: Loader, records: Any) -> None:
        load(loading, records)
        run_commands(source, [*commands_for(release)])
        peer = RedisServer(tmp_path / "peer", program=server_program(release))
        try:
            run_commands(source, [["MIGRATE", "127.0.0.1", str(peer.port), "third", "0", "60000"]])
        finally:
            peer.stop()

    with monkeypatch.context() as patch:
        patch.setattr(Loader, "load", load_then_write)
        report = redraft_json("import", url, *emptied(live_target), "--cut-over", 600)
    assert (report["keys"], report["cut-over"]) == (0, True)
    assert_same_contents(source, live_target, release)

    run_commands(source, [["CLIENT", "UNPAUSE"], ["SWAPDB", "0", "2"], ["SAVE"]])
    aof = tmp_path / ("appendonly.aof" if release == "redis6" else "appendonlydir")
    if shards == 1:  # every value arrives in parts
        monkeypatch.setattr("redraft.rdb.file.LARGE_BYTES", 0)
        monkeypatch.setattr("redraft.cli.importing.scan_source.LARGE_BYTES", 0)
        monkeypatch.setattr("redraft.cli.importing.large_stream.MAX_RESTORED_PENDING", 2)
    for words in ([aof], [tmp_path / "dump.rdb"], [url, "--scan"], [url, "--cut-over"]):
        redraft_json("import", *words, *emptied(server))
        assert_same_contents(source, server, release)


@pytest.mark.parametrize("release", ["redis8"])
def test_unsupported_types_can_be_left_out(source: RedisServer, server: Server, tmp_path: Path) -> None:
    lines = (
        "ARSET new:array 0 a 5 1.5 a-longer-string", "ARINSERT new:array b",
        "SET plain 1", "SELECT 1", "ARSET other 0 a", "SAVE",
    )  # fmt: skip
    run_commands(source, [line.split() for line in lines])
    url = f"redis://127.0.0.1:{source.port}"
    for words in ([tmp_path / "dump.rdb"], [tmp_path / "appendonlydir"], [url, "--scan"]):
        status, output = redraft("import", *words, *emptied(server))
        assert status in (1, 4)
        assert '"new:' in output
        redraft_json("import", *words, *emptied(server), "--exclude", "new:*", "--db", 0)
        assert server.client().keys() == [b"plain"]


@pytest.mark.slow
@pytest.mark.parametrize("release", ["redis8", "valkey9"])
def test_an_older_target_loses_field_ttls_only_on_request(
    source: RedisServer, server: Server, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("redraft.cli.importing.target_features._has_level", lambda *_: False)
    lines = "HSETEX h EX 9000 FIELDS 2 f 1 g 1", "HINCRBY h f 1", "HINCRBYFLOAT h g 0.5", "HPERSIST h FIELDS 1 f"
    run_commands(source, [line.split() for line in lines])
    for words in ([tmp_path / "appendonlydir"], [f"redis://127.0.0.1:{source.port}", "--cut-over"]):
        status, output = redraft("import", *words, *emptied(server))
        assert (status, "--drop-field-ttls" in output) == (4, True)
        redraft_json("import", *words, *emptied(server), "--drop-field-ttls")
        assert server.client().hgetall("h") == {b"f": b"2", b"g": b"1.5"}
        assert server.client().execute_command("HTTL", "h", "FIELDS", 2, "f", "g") == [-1, -1]
