"""`--cut-over` tells the user to switch only if the target is complete and the source accepts no writes."""

from __future__ import annotations

import re
import signal
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

from oracle.test_live_import_against_redis import everything
from redraft.cli.importing.cross_shard import CrossShard
from redraft.cli.importing.cut_over import WritePause
from redraft.cli.importing.deadlines import Deadlines
from redraft.cli.importing.loader import Loader
from redraft.cli.importing.per_shard_queue import PerShardQueue
from redraft.cli.importing.replay import Replay
from redraft.commands.postponed_deadlines import POSTPONED_MS
from support.command_line import redraft
from support.processes import Connection, RedisServer, Server
from support.real_cluster import eventually
from support.releases import RELEASES, server_program

SWITCH = "switch its clients to the target"
MANUAL = Path(__file__).parents[2] / "docs" / "reference" / "migrating.md"


def abort() -> None:
    raise KeyboardInterrupt


class Migration:
    """A source with one key, and an empty target."""

    def __init__(self, source: RedisServer, target: Server, monkeypatch: pytest.MonkeyPatch) -> None:
        self.source_port, self._target_port, self._monkeypatch = source.port, target.port, monkeypatch
        self.source, self.target = Connection(source.port), Connection(target.port)
        self.source("SET", "key", "value")
        self.target("FLUSHALL")

    def run(self, *words: object, url: str = "redis://{}") -> tuple[int, str]:
        source = url.format(f"127.0.0.1:{self.source_port}")
        return redraft("import", source, "-a", f"127.0.0.1:{self._target_port}", *words)

    def after(self, owner: type, method: str, action: Callable[[], object], *, once: bool = True) -> None:
        """Act when a step of the import has finished."""
        original = getattr(owner, method)

        def hooked(*arguments: Any) -> Any:
            result = original(*arguments)
            if once:
                self._monkeypatch.setattr(owner, method, original)
            action()
            return result

        self._monkeypatch.setattr(owner, method, hooked)

    def write(self, lines: str) -> None:
        """Send commands, separated by semicolons, to the source."""
        replies = self.source.pipeline([line.encode().split() for line in lines.split(";")])
        assert not any(isinstance(reply, Exception) for reply in replies), replies

    def abort_after(self, owner: type, method: str, *words: object) -> str:
        """Run an import that dies after a step, and return its output."""
        self.after(owner, method, abort)
        status, output = self.run(*words)
        assert status == 130, output
        return output

    def assert_refused(self, reason: str, *words: object) -> None:
        status, output = self.run("--cut-over", 600, *words)
        assert (status, reason in output, SWITCH in output) == (4, True, False), output
        assert self.source("SET", "not", "paused") == b"OK"


@pytest.fixture(scope="module")
def sharded(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Server]:
    node = Server(tmp_path_factory.mktemp("sharded"), "--initial-shards", "4")
    yield node.wait_ready()
    node.kill()


@pytest.fixture
def migration(
    request: pytest.FixtureRequest, tmp_path: Path, server: Server, monkeypatch: pytest.MonkeyPatch
) -> Iterator[Migration]:
    program = server_program(getattr(request, "param", "redis7"))
    source = RedisServer(tmp_path, "--repl-diskless-sync", "no", "--hz", "100", program=program)
    monkeypatch.setattr("redraft.cli.importing.replica_link.ACK_SECONDS", 0.1)
    monkeypatch.setattr("redraft.cli.importing.resume_offset.SILENT_SECONDS", 0)
    if "sharded" in request.fixturenames:
        server = request.getfixturevalue("sharded")
    pair = Migration(source, server, monkeypatch)
    yield pair
    pair.target.close()
    source.stop()


@pytest.mark.slow
@pytest.mark.parametrize("migration", RELEASES, indirect=True)
def test_the_documented_acls_suffice_and_writes_are_held(migration: Migration) -> None:
    replicating, scanning = re.findall(r"^ACL SETUSER .*", MANUAL.read_text(), re.MULTILINE)
    if b"redis_version:6" in migration.source("INFO", "server"):
        scanning = scanning.removesuffix(" +pexpiretime +function|dump")
    for acl, flag in ((scanning, "--scan"), (replicating, "--cut-over=600")):
        migration.target("FLUSHALL")
        migration.source("ACL", "DELUSER", "importer")
        assert migration.source(*acl.split()) == b"OK"
        status, output = migration.run(flag, url="redis://importer:PASSWORD@{}")
        assert (status, migration.target("KEYS", "*"), "PASSWORD" in output) == (0, [b"key"], False), output
    assert SWITCH in output
    writer = Connection(migration.source_port)
    writer.send(b"SET key late\r\n")
    eventually(lambda: b"blocked_clients:1" in migration.source("INFO", "clients"))
    assert migration.source("GET", "key") == b"value"


def test_a_source_that_cannot_pause_is_refused_before_the_copy(migration: Migration) -> None:
    migration.source("ACL", "SETUSER", "default", "-client")
    migration.assert_refused("refuses CLIENT PAUSE")
    assert migration.target("DBSIZE") == 0


def test_a_replica_cannot_cut_over_and_a_disconnected_one_is_stale(migration: Migration, tmp_path: Path) -> None:
    master = RedisServer(tmp_path / "master", "--repl-diskless-sync", "no")
    try:
        migration.source("CONFIG", "SET", "replica-read-only", "no")
        migration.source("REPLICAOF", "127.0.0.1", master.port)
        eventually(lambda: b"master_link_status:up" in migration.source("INFO"))
        migration.assert_refused(f"import from its master, 127.0.0.1:{master.port}")
    finally:
        master.stop()
    eventually(lambda: b"master_link_status:down" in migration.source("INFO"))
    status, output = migration.run("--scan")
    assert (status, "may be stale" in output) == (4, True)


@pytest.mark.slow
def test_a_failed_command_prevents_the_cut_over(migration: Migration) -> None:
    migration.after(Deadlines, "restore_distant", lambda: migration.source("MOVE", "key", 1))
    migration.assert_refused('"MOVE" "key"', "--db", 0)


@pytest.mark.slow
def test_a_resumed_import_remembers_failures(migration: Migration) -> None:
    def abort_once_saved() -> None:
        (marker,) = migration.target("KEYS", "redraft:import:*")
        if b"failures=1" in migration.target("GET", marker) and not aborted:
            aborted.append(True)
            raise KeyboardInterrupt

    aborted: list[bool] = []
    migration.after(Loader, "load", lambda: migration.source("MOVE", "key", 1))
    migration.after(Replay, "save_position", abort_once_saved, once=False)
    assert migration.run("--db", 0)[0] == 130
    migration.assert_refused("1 key or command failed before the import was resumed", "--db", 0)


@pytest.mark.slow
def test_a_missing_key_prevents_the_cut_over(migration: Migration) -> None:
    migration.after(Loader, "load", lambda: migration.target("DEL", "key"))
    migration.assert_refused("lacks 1 key")


def test_an_interrupted_cut_over_does_not_report_success(migration: Migration) -> None:
    migration.after(Replay, "catch_up", lambda: signal.raise_signal(signal.SIGINT))
    migration.assert_refused("interrupted")


def test_a_write_during_a_lifted_pause_is_imported(migration: Migration) -> None:
    migration.after(
        Deadlines, "restore", lambda: (migration.source("CLIENT", "UNPAUSE"), migration.source("INCR", "n"))
    )
    assert migration.run("--cut-over", 600)[0] == 0
    assert sorted(migration.target("KEYS", "*")) == [b"key", b"n"]


@pytest.mark.slow
def test_a_pause_without_effect_prevents_the_cut_over(migration: Migration, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(WritePause, "_pause", lambda *_: migration.source("INCR", "n"))
    migration.assert_refused("accepts writes despite CLIENT PAUSE")


@pytest.mark.slow
def test_a_key_renewed_while_the_import_lags_survives(migration: Migration) -> None:
    def write() -> None:
        lines = "MULTI", "HSET session user 7", "PEXPIRE session 50", "PEXPIRE session 9000000", "EXEC"
        migration.source.pipeline([line.encode().split() for line in lines])
        migration.target("SET", "timer", 1, "PX", 100)
        eventually(lambda: not migration.target("EXISTS", "timer"))

    migration.source("PEXPIRE", "key", 110_000)  # within the horizon, so it stays postponed until the pause
    migration.after(Loader, "load", write)
    migration.after(Deadlines, "restore_distant", lambda: migration.source("RENAME", "key", "renamed"))
    assert migration.run("--cut-over", 600)[0] == 0
    assert migration.target("HGET", "session", "user") == b"7"
    for key in ("session", "renamed"):
        assert migration.target("PEXPIRETIME", key) == migration.source("PEXPIRETIME", key) > 0


@pytest.mark.slow
def test_a_renewal_that_finds_no_key_is_reported(migration: Migration) -> None:
    def lose_key() -> None:
        migration.target("DEL", "key")
        migration.source("EXPIRE", "key", 9000)
        signal.raise_signal(signal.SIGINT)

    migration.after(Deadlines, "restore", lose_key)
    status, output = migration.run()
    assert (status, "the key expired at the target" in output) == (4, True)


def test_the_database_of_a_url_is_selected(migration: Migration) -> None:
    migration.source("COPY", "key", "other", "DB", 3)
    status, output = migration.run("--scan", url="REDIS://{}/0")
    assert (status, "1 key is not selected" in output, migration.target("KEYS", "*")) == (0, True, [b"key"])
    assert migration.run("--scan", "--db", "3:0", "--existing", "keep", url="redis://{}/3")[0] == 0
    assert migration.target("GET", "other") == b"value"


def test_a_scan_does_not_omit_functions_that_it_may_not_read(migration: Migration) -> None:
    migration.source("FUNCTION", "LOAD", "#!lua name=l\nredis.register_function('f', function() return 1 end)")
    migration.source("ACL", "SETUSER", "default", "-function")
    status, output = migration.run("--scan")
    assert (status, "FUNCTION DUMP is needed" in output) == (4, True)


def test_a_password_that_the_source_quotes_is_not_printed(migration: Migration, tmp_path: Path) -> None:
    source = RedisServer(tmp_path / "without-auth", "--rename-command", "AUTH", "LOGIN")
    migration.source_port = source.port
    try:
        status, output = migration.run(url="redis://:s3cret@{}")
    finally:
        source.stop()
    assert (status, "authentication at the source failed" in output, "s3cret" in output) == (4, True, False)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("writes", "suspects"),
    [
        ("APPEND key more; EXPIRE key 9000", ["key"]),
        ("EXPIRE key 9999; APPEND key more", ["key"]),
        ("APPEND key more; COPY key copy; DEL key", ["copy"]),
        ("SWAPDB 0 1; SELECT 1; APPEND key more", ["key"]),
        ("APPEND key more; DEL key; INCR key", []),
        ("FLUSHALL; INCR key", []),
        ("SET key new; RPUSH list a; EXPIRE list 9000; LPOP list; RPUSH list b", []),
    ],
)
def test_a_write_to_a_key_that_expired_early_is_reported(
    migration: Migration, writes: str, suspects: list[str]
) -> None:
    def expire_and_write() -> None:
        migration.target("PEXPIREAT", "key", 1)
        migration.write(writes)
        signal.raise_signal(signal.SIGINT)

    migration.write("EXPIRE key 9000")
    migration.after(Deadlines, "restore", expire_and_write)
    status, output = migration.run()
    assert (status, re.findall(r'"(\w+)" in database', output)) == (4 if suspects else 0, suspects), output


@pytest.mark.slow
@pytest.mark.parametrize("has_expired", [False, True])
def test_a_resumed_import_reports_a_key_that_expired_while_it_was_down(
    migration: Migration, monkeypatch: pytest.MonkeyPatch, has_expired: bool
) -> None:
    migration.write("EXPIRE key 9000; INCR old")
    migration.abort_after(Deadlines, "restore")
    migration.write("APPEND key more; EXPIRE key 90000; INCR old; SET new 1; INCR new")
    if has_expired:
        monkeypatch.setattr("redraft.cli.importing.early_expiry.CLOCK_SKEW_MS", 10_000_000)
        migration.target("PEXPIREAT", "key", 1)
        migration.assert_refused("1 key may have expired")
    else:
        assert migration.run("--cut-over", 600)[0] == 0
        assert migration.target("MGET", "key", "old", "new") == [b"valuemore", b"2", b"2"]


@pytest.mark.slow
def test_an_aborted_import_warns_of_its_ttls_and_a_resumed_one_restores_them(migration: Migration) -> None:
    migration.write("EXPIRE key 9000")
    assert "will never expire" in migration.abort_after(Replay, "save_position")
    assert migration.run("--cut-over", 600)[0] == 0
    assert migration.target("PEXPIRETIME", "key") == migration.source("PEXPIRETIME", "key")


@pytest.mark.slow
@pytest.mark.parametrize("migration", ["redis8", "valkey9"], indirect=True)
def test_a_resumed_cut_over_refuses_if_field_ttls_were_dropped(migration: Migration) -> None:
    migration.write("HSET hash field 1; HEXPIRE hash 9000 FIELDS 1 field")
    migration.abort_after(Deadlines, "restore", "--drop-field-ttls")
    migration.assert_refused("--drop-field-ttls")
    assert migration.run("--cut-over", 600, "--drop-field-ttls")[0] == 0


@pytest.mark.slow(quick_cases=1)
@pytest.mark.parametrize("migration", ["redis8", "valkey9"], indirect=True)
@pytest.mark.parametrize("large_bytes", [0, 1000])
def test_fields_do_not_expire_before_the_cut_over(
    migration: Migration, monkeypatch: pytest.MonkeyPatch, large_bytes: int
) -> None:
    monkeypatch.setattr("redraft.rdb.file.LARGE_BYTES", large_bytes)
    monkeypatch.setattr("redraft.cli.importing.live.HORIZON_MS", 5_000_000)
    fields = "FIELDS", 4, "a", "b", "c", "d"

    def renew() -> None:
        postponed = [each >= POSTPONED_MS for each in migration.target("HPEXPIRETIME", "hash", *fields)]
        assert postponed == [True, True, False, False]
        migration.write("HEXPIRE hash 8000 GT FIELDS 2 a c; HEXPIRE hash 2000 LT FIELDS 2 b d; COPY hash copy")

    migration.write("HSETEX hash EX 1000 FIELDS 2 a 1 b 1; HSETEX hash EX 9000 FIELDS 2 c 1 d 1")
    migration.after(Deadlines, "restore_distant", renew)
    status, output = migration.run("--cut-over", 600)
    assert status == 0, output
    for key in ("hash", "copy"):
        assert migration.target("HPEXPIRETIME", key, *fields) == migration.source("HPEXPIRETIME", key, *fields)


@pytest.mark.slow
@pytest.mark.parametrize("migration", ["redis8"], indirect=True)
def test_writes_to_fields_that_expired_early_are_reported(migration: Migration) -> None:
    wrong = {
        "incremented": "HINCRBY @ f 1",
        "float": "HINCRBYFLOAT @ f 1",
        "renewed": "HEXPIRE @ 9999 FIELDS 1 f",
        "persisted": "HPERSIST @ FIELDS 1 f",
        "renamed": "RENAME @ other; HINCRBY other f 1; RENAME other @",
        "swapped": "SWAPDB 0 1; SELECT 1; HINCRBY @ f 1; SELECT 0; SWAPDB 0 1",
        "key_ttl_lost": "EXPIRE @ 9000; HDEL @ g; HSET @ new 1",
    }
    right = {
        "deleted": "HINCRBY @ f 1; HDEL @ f; HINCRBY @ f 1",
        "overwritten": "HINCRBY @ f 1; HSETEX @ EX 9000 FIELDS 1 f 5; HINCRBY @ f 1",
        "replaced": "HINCRBY @ f 1; DEL @; HINCRBY @ f 1",
        "unrelated": "HINCRBY @ new 1; HGETEX @ EX 9000 FIELDS 2 g none",
        "emptied": "EXPIRE @ 9000; HDEL @ g; HDEL @ f; HSET @ new 1",
    }

    def expire_and_write() -> None:
        for key, writes in (wrong | right).items():
            migration.target("HPEXPIREAT", key, 1, "FIELDS", 1, "f")
            migration.write(writes.replace("@", key))
        signal.raise_signal(signal.SIGINT)

    for key in wrong | right:
        migration.write(f"HSET {key} f 1 g 1; HEXPIRE {key} 9000 FIELDS 1 f")
    migration.after(Deadlines, "restore", expire_and_write)
    status, output = migration.run()
    assert (status, re.findall(r'"(\w+)" in database 0', output)) == (4, sorted(wrong)), output


@pytest.mark.slow
@pytest.mark.parametrize("migration", ["redis8"], indirect=True)
@pytest.mark.parametrize("has_expired", [False, True])
def test_a_resumed_import_restores_field_ttls_or_reports_their_expiry(
    migration: Migration, monkeypatch: pytest.MonkeyPatch, has_expired: bool
) -> None:
    migration.write("HSET hash f 1 g 1; HEXPIRE hash 9000 FIELDS 1 f")
    migration.abort_after(*((Deadlines, "restore") if has_expired else (Replay, "save_position")))
    migration.write("HINCRBY hash f 1")
    if has_expired:
        monkeypatch.setattr("redraft.cli.importing.early_expiry.CLOCK_SKEW_MS", 10_000_000)
        migration.target("HDEL", "hash", "f")
        migration.assert_refused("1 key may have expired")
    else:
        assert migration.run("--cut-over", 600)[0] == 0
        query = "HPEXPIRETIME", "hash", "FIELDS", 2, "f", "g"
        assert migration.target(*query) == migration.source(*query)


CROSS_SHARD = """
    SET {a}1 x EX 100; RENAME {a}1 {b}1; COPY {b}1 {c}1 DB 2; RENAMENX {b}1 {d}1;
    MULTI; INCR {a}2; RENAME {a}2 {b}2; INCR {b}2; INCR {a}2; RENAME {b}2 {c}2; EXEC; BITOP OR {d}2 {a}2 {c}2;
    RPUSH {a}3 4 3 2 1; RPOPLPUSH {a}3 {b}3; BLMOVE {a}3 {b}3 left right 0; SORT {a}3 STORE {c}3;
    SADD {a}4 1 2 3; SMOVE {a}4 {b}4 1; SUNIONSTORE {c}4 {a}4 {b}4; SET {d}4 x; SINTERSTORE {d}4 {a}4 {b}4;
    ZADD {a}5 1 x 2 y; ZUNIONSTORE {b}5 2 {a}5 {c}4 WEIGHTS 2 3; ZRANGESTORE {c}5 {b}5 0 1;
    PFADD {a}6 x; PFADD {b}6 y; PFMERGE {b}6 {a}6; XADD {a}7 1-1 f v; RENAME {a}7 {b}7;
    GEOADD {a}8 1 1 x; GEOSEARCHSTORE {b}8 {a}8 FROMMEMBER x BYRADIUS 1 km"""


@pytest.fixture
def without_transactions(monkeypatch: pytest.MonkeyPatch) -> None:
    """Make the import treat its target as one of an older feature level."""
    monkeypatch.setattr("redraft.cli.importing.shards.TRANSACTIONS", 1000)


@pytest.mark.slow
@pytest.mark.parametrize("is_older", [False, True])
def test_cross_shard_commands_are_replayed(migration: Migration, sharded: Server, request, is_older: bool) -> None:
    if is_older:
        request.getfixturevalue("without_transactions")
    migration.after(Deadlines, "restore_distant", lambda: migration.write(CROSS_SHARD))
    status, output = migration.run("--cut-over", 600)
    assert status == 0, output
    assert everything(sharded.port) == everything(migration.source_port)
    assert migration.target("PEXPIRETIME", "{d}1") == migration.source("PEXPIRETIME", "{d}1") > 0


@pytest.mark.slow
@pytest.mark.parametrize("is_complete", [False, True])
@pytest.mark.usefixtures("without_transactions")
def test_an_import_resumes_after_a_cross_shard_change_but_not_within_it(
    migration: Migration, sharded: Server, is_complete: bool
) -> None:
    migration.after(Loader, "load", lambda: migration.write("MULTI; INCR a; RENAME a b; INCR a; EXEC"))
    if is_complete:
        migration.abort_after(PerShardQueue, "_complete_cross_shard_change")
        assert migration.run("--cut-over", 600)[0] == 0
        assert everything(sharded.port) == everything(migration.source_port)
    else:
        migration.abort_after(CrossShard, "effects")
        migration.assert_refused("in the middle of a cross-shard command")


@pytest.mark.parametrize("message", ["is a Sentinel", "is still loading"])
def test_a_source_without_a_complete_data_set_is_refused(migration: Migration, tmp_path: Path, message: str) -> None:
    if "Sentinel" in message:
        config, program = tmp_path / "sentinel.conf", tmp_path / "sentinel"
        config.touch()
        program.write_text(f'#!/bin/sh\nexec redis-server "{config}" --sentinel "$@"\n')
        program.chmod(0o700)
        source = RedisServer(tmp_path, program=str(program))
    else:
        migration.write(";".join(f"SET {number} {number:0500}" for number in range(3000)))
        migration.write("CONFIG SET rdbcompression no; SAVE")
        source = RedisServer(tmp_path, "--key-load-delay", "20000", "--loading-process-events-interval-bytes", "1024")
    migration.source_port = source.port
    try:
        for flags in ((), ("--scan",), ("--cut-over",)):
            status, output = migration.run(*flags)
            assert (status, message in output, migration.target("DBSIZE")) == (4, True, 0), output
    finally:
        source.stop()
