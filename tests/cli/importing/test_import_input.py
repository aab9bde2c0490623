"""`redraft import` refuses input that is empty, stale, partial or ambiguous, and flags that it cannot honour."""

from __future__ import annotations

import gzip
import os
import signal
import subprocess
import sys
from pathlib import Path

import pytest

from redraft.cli.importing.translation import translate
from redraft.rdb import payload
from redraft.rdb.contents import HashContent
from redraft.shard.entry import pack
from support.command_line import redraft, redraft_json
from support.processes import Server, free_port

EMPTY_RDB = b"REDIS0010\xff" + bytes(8)


def aof(*lines: str) -> bytes:
    return b"".join(pack(tuple(line.encode().split())) for line in lines)


@pytest.fixture
def directory(tmp_path: Path) -> Path:
    """A server's directory with a dump and a multi-part AOF, whose last write was at time 2000."""
    parts = tmp_path / "appendonlydir"
    parts.mkdir()
    (tmp_path / "dump.rdb").write_bytes(EMPTY_RDB)
    for name, data, modified in (
        ("a.aof.manifest", b"file a.aof.1.base.rdb seq 1 type b\nfile a.aof.1.incr.aof seq 1 type i\n", 1000),
        ("a.aof.1.base.rdb", EMPTY_RDB, 1000),
        ("a.aof.1.incr.aof", aof("SET k old"), 2000),
    ):
        (parts / name).write_bytes(data)
        os.utime(parts / name, (modified, modified))
    return tmp_path


@pytest.mark.slow(quick_cases=1)
@pytest.mark.parametrize(
    ("dumped_at", "name", "expected", "message"),
    [
        (3000, "", 1, "dump.rdb is at least as new"),
        (2000, "", 1, "dump.rdb is at least as new"),
        (1500, "", 0, "not the older"),
        (3000, "appendonlydir", 0, "dump.rdb is newer"),
        (1500, "dump.rdb", 0, "a.aof.manifest is newer"),
        (1500, "appendonlydir/a.aof.1.base.rdb", 1, "only one part"),
        (1500, "appendonlydir/a.aof.1.incr.aof", 1, "only one part"),
    ],
)
def test_a_stale_or_partial_source_is_named(
    directory: Path, dumped_at: int, name: str, expected: int, message: str
) -> None:
    os.utime(directory / "dump.rdb", (dumped_at, dumped_at))
    status, output = redraft("import", directory / name, "--dry-run")
    assert (status, message in output) == (expected, True), output


def test_a_missing_part_is_named(directory: Path) -> None:
    (directory / "appendonlydir" / "a.aof.1.incr.aof").unlink()
    status, output = redraft("import", directory / "appendonlydir", "--dry-run")
    assert (status, "a.aof.1.incr.aof: No such file" in output) == (1, True)


UNUSABLE = {
    "is empty": b"",
    "decompress it": gzip.compress(EMPTY_RDB),
    "neither RDB data nor a complete command": b"# redis.conf\nport 6379\n",
    "other commands follow an incomplete one": aof("SET a 1", "SET b long", "SET c 3").replace(b"$4", b"$400"),
    "declared length": aof("SET a 1")[:-2] + b"23",
}


@pytest.mark.parametrize("message", UNUSABLE)
def test_an_unusable_file_is_refused(tmp_path: Path, message: str) -> None:
    (tmp_path / "file").write_bytes(UNUSABLE[message])
    status, output = redraft("import", tmp_path / "file", "--dry-run")
    assert (status, message in output) == (1, True), output


def test_a_pipe_is_refused(tmp_path: Path) -> None:
    os.mkfifo(tmp_path / "pipe")
    status, output = redraft("import", tmp_path / "pipe", "--dry-run")
    assert (status, "not a regular file" in output) == (1, True)


@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        ("dump.rdb --cut-over", "needs a running server"),
        ("dump.rdb --source-password s3cret", "needs a running server"),
        ("dump.rdb --db=-1", "not a database number"),
        ("dump.rdb --db 0 --db 0:1", "two destinations"),
        ("dump.rdb --db 0 --db 1:0", "may collide"),
        ("redis://{} --cut-over 0", "number of seconds"),
        ("redis://{} --cut-over --scan", "cannot be combined"),
        ("redis://{} --source-cacert ca.pem", "needs a rediss://"),
        ("redis://{} --source-user importer", "needs a password"),
        ("redis://:s3cret@{}/1 --db 2", "selects another"),
        ("redis://:s3cret@{}x", "HOST[:PORT]"),
        ("http://user:s3cret@{}", "scheme"),
    ],
)
def test_a_flag_that_cannot_be_honoured_is_a_usage_error(arguments: str, message: str) -> None:
    unused = f"127.0.0.1:{free_port()}"
    status, output = redraft("import", *arguments.format(unused).split(), "-a", unused)
    assert (status, message in output.splitlines()[-1], "s3cret" in output) == (2, True, False), output


@pytest.mark.slow
def test_an_aof_replaces_its_own_keys_and_no_others(server: Server, tmp_path: Path) -> None:
    client, path = server.client(), tmp_path / "a.aof"
    words = "import", path, "-a", f"127.0.0.1:{server.port}", "--existing", "replace"
    client.set("unrelated", 1)
    path.write_bytes(aof("RPUSH list a", "INCR n"))
    for _ in range(2):
        redraft_json(*words)
        assert (client.lrange("list", 0, -1), client.get("n")) == ([b"a"], b"1")
    for command in ("FLUSHALL", "FLUSHDB", "SWAPDB 0 1"):
        path.write_bytes(aof(command))
        assert (redraft(*words)[0], client.get("unrelated")) == (4, b"1")


@pytest.mark.slow
def test_an_import_that_the_target_evicts_is_incomplete(server: Server, tmp_path: Path) -> None:
    client, path = server.client(), tmp_path / "a.aof"
    client.config_set("maxmemory-policy", "allkeys-random")
    client.config_set("maxmemory", client.info("memory")["used_memory"] + 2_000_000)
    path.write_bytes(aof(*(f"SET {number} {'x' * 20_000}" for number in range(300))))
    status, output = redraft("import", path, "-a", f"127.0.0.1:{server.port}")
    assert (status, "evicted keys" in output) == (4, True), output


@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGHUP])
def test_a_terminated_import_warns_of_its_ttls(
    server: Server, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, number: signal.Signals
) -> None:
    (tmp_path / "a.aof").write_bytes(aof("SET k v EX 9000"))
    monkeypatch.setattr("redraft.cli.importing.deadlines.Deadlines.restore", lambda *_: signal.raise_signal(number))
    before = signal.signal(number, signal.SIG_DFL)
    try:
        status, output = redraft("import", tmp_path, "-a", f"127.0.0.1:{server.port}", "--existing", "replace")
    finally:
        signal.signal(number, before)
    assert (status, "if it is killed" in output, "will never expire" in output) == (130, True, True), output


@pytest.mark.slow
def test_a_closed_pipe_does_not_hide_a_failure(server: Server, tmp_path: Path) -> None:
    (tmp_path / "a.aof").write_bytes(aof("ARSET k 1 1"))
    reader, writer = os.pipe()
    os.close(reader)
    words = "import", tmp_path, "-a", f"127.0.0.1:{server.port}", "--existing", "replace"
    with os.fdopen(writer, "wb") as pipe:
        assert subprocess.call([sys.executable, "-m", "redraft", *words], stdout=pipe) == 4


ONE_KEY_RDB = b"REDIS0010\x00\x01k\x01v\xff" + bytes(8)
END_MARKER = b"0123456789abcdef" * 2 + b"01234567"


@pytest.mark.parametrize("tail", [END_MARKER, b"\n", bytes(512)], ids=["marker", "newline", "padding"])
def test_bytes_after_a_dump_are_reported_and_ignored(tmp_path: Path, tail: bytes) -> None:
    (tmp_path / "file").write_bytes(ONE_KEY_RDB + tail)
    report = redraft_json("import", tmp_path / "file", "--dry-run")
    assert (report["keys"], report["trailing-bytes"]) == (1, len(tail))


@pytest.mark.parametrize(
    ("data", "message"),
    [
        (ONE_KEY_RDB + END_MARKER + ONE_KEY_RDB, "a second RDB file begins"),
        (ONE_KEY_RDB + b"?" + aof("SELECT 0", "SET a 1")[1:], "malformed command"),
        (b"REDIS0009\xfa\x0caof-preamble\xc0\x01\xff" + bytes(8) + b"?", "malformed command"),
        (b"REDIS0010\x10\x01k\x03bad\xff" + bytes(8) + END_MARKER, "cannot be read"),
        (b"VALKEY080\xf3", "during a slot migration"),
    ],
    ids=["two dumps", "corrupt commands", "corrupt AOF", "corrupt value without a checksum", "slot import"],
)
def test_data_that_would_be_lost_is_not_ignored(tmp_path: Path, data: bytes, message: str) -> None:
    (tmp_path / "file").write_bytes(data)
    status, output = redraft("import", tmp_path / "file", "--dry-run")
    assert (status, message in output) == (1, True), output


def test_empty_collections_are_skipped(tmp_path: Path, server: Server) -> None:
    empty = b"\x01\x01l\x00" + b"\x10\x01h\x07\x07\x00\x00\x00\x00\x00\xff"
    (tmp_path / "file").write_bytes(ONE_KEY_RDB.replace(b"0010", b"0010" + empty))
    assert redraft_json("import", tmp_path / "file", "-p", server.port)["empty"] == 2
    assert server.client().keys() == [b"k"]


@pytest.mark.slow
def test_a_manifest_is_quoted_like_a_configuration_file(tmp_path: Path) -> None:
    (tmp_path / "a#b").write_bytes(aof("SET a 1"))
    (tmp_path / "a b!").write_bytes(aof("SET b 1"))
    (tmp_path / "m.manifest").write_bytes(b'# note\nfile a#b seq 1 type b\nFILE "a b\\x21" seq 1 type i\n')
    assert redraft_json("import", tmp_path, "--dry-run")["commands"] == 2


@pytest.mark.slow(quick_cases=1)
@pytest.mark.parametrize("data", [ONE_KEY_RDB, aof("SELECT 0", "SET k v")], ids=["dump", "AOF"])
def test_a_source_with_an_unusual_name_is_found_in_its_directory(tmp_path: Path, data: bytes) -> None:
    (tmp_path / "data.db").write_bytes(data)
    (tmp_path / "redis.log").write_text("Redis is starting")
    report = redraft_json("import", tmp_path, "--dry-run")
    assert report["keys"] + report["commands"] == 1


def test_a_replicated_hash_template_becomes_a_payload_that_every_release_accepts() -> None:
    replicated = payload.seal(b"\x1f\x01\x01\x01f\x01v", 15)[:-8] + bytes(8)  # HIMPORT SET has no checksum
    ((name, _, _, converted, *_),) = translate([b"RESTORE", b"k", b"0", replicated, b"REPLACE"])
    assert (name, payload.load_redis_7_0(converted)) == (b"RESTORE", HashContent([b"f"], [b"v"]))


@pytest.mark.parametrize(("codec", "tool"), [(1, "lz4"), (2, "zstd")])
def test_a_file_that_valkey_compressed_is_explained(tmp_path: Path, codec: int, tool: str) -> None:
    (tmp_path / "dump.rdb").write_bytes(b"VCS\x01%c\x00\x01frame" % codec)
    status, output = redraft("import", tmp_path / "dump.rdb", "--dry-run")
    assert (status, f"tail -c +8 {tmp_path}/dump.rdb | {tool} -d" in output) == (1, True)
