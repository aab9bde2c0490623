"""Live import from a real redis-server under write load ends with identical data, despite failures."""

from __future__ import annotations

import os
import signal
import threading
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

from oracle.comparing import TypedConnection, state
from oracle.test_import_against_redis import everything as all_of
from oracle.test_import_against_redis import fill
from redraft.cli.importing.change_applier import ChangeApplier
from redraft.cli.importing.command_stream import Change
from redraft.cli.importing.loader import Loader
from support.command_line import redraft, redraft_json
from support.processes import RedisServer, Server, run_redraft
from support.real_cluster import eventually

pytestmark = pytest.mark.slow

KEYS = 500


@pytest.fixture
def source(tmp_path: Path, redis_server: RedisServer) -> Iterator[RedisServer]:
    """A populated Redis server with no replica sync delay."""
    real = RedisServer(tmp_path / "source", "--repl-diskless-sync-delay", "0", "--repl-backlog-size", "16mb")
    connection = TypedConnection(real.port)
    for number in range(KEYS):
        connection.send((b"SET", b"key:%d" % number, b"%d" % number))
    for _ in range(KEYS):
        connection.read()
    yield real
    real.stop()


class Clients(threading.Thread):
    """Clients that write to Redis until stopped or paused."""

    def __init__(self, port: int, pause_seconds: float = 0.002) -> None:
        """`pause_seconds` is the delay between rounds."""
        super().__init__(daemon=True)
        self._pause_seconds = pause_seconds
        self._connection = TypedConnection(port)
        self.is_over = False
        self.rounds = 0
        self.start()

    def run(self) -> None:
        while not self.is_over:
            number = b"%d" % self.rounds
            self._connection.pipeline([
                (b"INCR", b"counter"), (b"RPUSH", b"list", number), (b"DEL", b"key:" + number), (b"SELECT", b"2"),
                (b"MULTI",), (b"SADD", b"set", number), (b"HINCRBYFLOAT", b"hash", b"f", b"0.5"), (b"EXEC",),
                (b"EVAL", b"return redis.call('XADD', KEYS[1], '*', 'n', ARGV[1])", b"1", b"stream", number),
                (b"SET", b"timed", number, b"EX", b"1000"), (b"SELECT", b"0"),
            ])  # fmt: skip
            self.rounds += 1
            time.sleep(self._pause_seconds)


def everything(port: int) -> list[Any]:
    """All keys of two databases."""
    connection = TypedConnection(port)
    found = [state(connection)]
    connection("SELECT", 2)
    found.append(state(connection))
    connection.close()
    return found


def after(done: int, act: Callable[[], None], monkeypatch: pytest.MonkeyPatch) -> None:
    """Run a callback after a given number of replicated changes."""
    do, came = ChangeApplier.apply, []

    def do_and_act(changing: ChangeApplier, change: Change, place: bytes = b"") -> None:
        do(changing, change, place)
        came.append(change)
        if len(came) == done:
            act()

    monkeypatch.setattr(ChangeApplier, "apply", do_and_act)


def test_keys_are_scanned_if_replication_is_not_allowed(
    server: Server, redis_server: RedisServer, monkeypatch: pytest.MonkeyPatch
) -> None:
    fill(redis_server.port)
    TypedConnection(server.port)("FLUSHALL")
    monkeypatch.setattr("redraft.cli.importing.scan_source.LARGE_BYTES", 20_000)
    target = ("-a", f"127.0.0.1:{server.port}", "--scan")
    report = redraft_json("import", f"redis://127.0.0.1:{redis_server.port}", *target)
    assert (report["refused"], report["types"]["stream"], report["functions"]) == (0, 2, 1)
    mine, real = all_of(server.port), all_of(redis_server.port)
    for ours, theirs in zip(mine.pop(2), real.pop(2), strict=True):  # deadlines are derived from relative TTLs
        assert abs(ours - theirs) < 10_000
    assert mine == real
    report = redraft_json("import", f"redis://127.0.0.1:{redis_server.port}", *target, "--db", "3:7")
    assert report["databases"] == {"7": 1}


@pytest.mark.parametrize("diskless", ["yes", "no"])
def test_the_source_is_cut_over_while_clients_write(server: Server, source: RedisServer, diskless: str) -> None:
    TypedConnection(server.port)("FLUSHALL")
    asked = TypedConnection(source.port)
    asked("CONFIG", "SET", "repl-diskless-sync", diskless)
    clients = Clients(source.port)
    report = redraft_json(
        "import", f"redis://127.0.0.1:{source.port}", "-a", f"127.0.0.1:{server.port}", "--cut-over", 100
    )
    assert (report["undone"], report["refused"]) == (0, 0)
    assert [there for there, _ in report["compared"].values()] == [here for _, here in report["compared"].values()]
    assert everything(server.port) == everything(source.port)
    clients.is_over = True
    asked("CLIENT", "UNPAUSE")
    clients.join()
    assert clients.rounds > 0


def test_a_broken_link_resumes_at_its_offset(
    server: Server, source: RedisServer, monkeypatch: pytest.MonkeyPatch
) -> None:
    TypedConnection(server.port)("FLUSHALL")
    asked, clients = TypedConnection(source.port), Clients(source.port)

    def cut() -> None:
        asked("CLIENT", "KILL", "TYPE", "replica")
        # The import may already have every write, in which case it would not reconnect.
        asked("SET", "behind", "the break")

    def end() -> None:
        clients.is_over = True
        clients.join()
        os.kill(os.getpid(), signal.SIGINT)

    after(100, cut, monkeypatch)
    after(600, end, monkeypatch)
    status, output = redraft("import", f"redis://127.0.0.1:{source.port}", "-a", f"127.0.0.1:{server.port}")
    assert status == 0, output
    assert "reconnecting to the source" in output
    assert b"sync_partial_ok:1" in asked("INFO", "stats")
    assert everything(server.port) == everything(source.port)


def test_a_missing_password_or_invalid_source_is_reported(server: Server, source: RedisServer) -> None:
    target = ("-a", f"127.0.0.1:{server.port}", "--existing", "replace", "--cut-over", 1)
    url = f"redis://127.0.0.1:{source.port}"
    (admin := TypedConnection(source.port))("CONFIG", "SET", "requirepass", "word")
    status, output = redraft("import", url, *target)
    assert status == 4
    assert "NOAUTH" in output
    for words in ((url, "--source-password", "word"), (url.replace("//", "//default:word@"),)):
        status, output = redraft("import", *words, *target)
        assert status == 0, output
        assert "word" not in output.replace("other passwords", "")
    status, output = redraft("import", f"redis://127.0.0.1:{server.port}", *target)
    assert status == 4
    assert "the source is a redraft cluster; use redraft standby" in output
    admin("ACL", "SETUSER", "default", "-psync")
    status, output = redraft("import", url, "--source-password", "word", *target)
    assert status == 4
    assert "; see --scan" in output


def test_keeping_existing_keys_is_not_suggested_where_unsupported(server: Server, source: RedisServer) -> None:
    TypedConnection(server.port)("SET", "here", "1")
    words = ("import", f"redis://127.0.0.1:{source.port}", "-a", f"127.0.0.1:{server.port}", "--cut-over", 1)
    status, output = redraft(*words)
    assert status == 2
    assert "--existing replace" in output
    assert "--existing keep" not in output
    status, output = redraft(*words, "--existing", "keep")
    assert status != 0
    assert "--existing keep needs an RDB file or --scan" in output
    TypedConnection(source.port)("SET", "here", "2")
    status, output = redraft(*words[:-2], "--scan", "--existing", "keep")
    assert status == 0, output
    assert TypedConnection(server.port)("GET", "here") == b"1"


@pytest.fixture
def ended(source: RedisServer, tmp_path: Path) -> Iterator[Callable[..., list[str]]]:
    """Start an import and kill it during replication. Returns the arguments for resuming it."""
    clients = Clients(source.port, pause_seconds=0.05)

    def begin(target: Server, meanwhile: Callable[[list[str]], None] = lambda _: None) -> list[str]:
        words = ["import", f"redis://127.0.0.1:{source.port}", "-a", f"127.0.0.1:{target.port}", "--cut-over", "100"]
        process = run_redraft(*words[:-2], "--spool", str(tmp_path))
        client = target.client()
        eventually(lambda: bool(client.keys("redraft:import:*")))
        copied = int(client.get("counter") or 0)
        eventually(lambda: int(client.get("counter") or 0) > copied)
        meanwhile(words)
        process.send_signal(signal.SIGKILL)
        process.wait()
        return words

    yield begin
    clients.is_over = True
    TypedConnection(source.port)("CLIENT", "UNPAUSE")
    clients.join()


@pytest.mark.parametrize("shards", [1, 3])
def test_a_killed_import_resumes(
    source: RedisServer,
    tmp_path: Path,
    ended: Callable[..., list[str]],
    shards: int,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """Each shard applies each change once, and only one import runs at a time."""

    def begin_another(words: list[str]) -> None:
        status, output = redraft(*words)
        assert (status, output.splitlines()[-1]) == (2, "redraft: another process is running the same import")

    target = Server(tmp_path / "target", "--initial-shards", str(shards)).wait_ready()
    words = ended(target, begin_another)
    rounds = int(TypedConnection(source.port)("GET", "counter"))
    eventually(lambda: int(TypedConnection(source.port)("GET", "counter")) > rounds + 10)
    monkeypatch.setattr("redraft.cli.importing.resume_offset.SILENT_SECONDS", 0.0)
    report = redraft_json(*words)
    assert report["undone"] == 0
    assert b"sync_full:1" in TypedConnection(source.port)("INFO", "stats")
    assert everything(target.port) == everything(source.port)
    target.stop()


def test_a_resumed_import_keeps_the_targets_own_indexes(
    source: RedisServer, tmp_path: Path, ended: Callable[..., list[str]], monkeypatch: pytest.MonkeyPatch
) -> None:
    target = Server(tmp_path / "target").wait_ready()
    at_target = TypedConnection(target.port)
    at_target("FT.CREATE", "own, first", "SCHEMA", "name", "TAG")
    words = ended(target)
    at_target("FT.CREATE", "imported", "SCHEMA", "name", "TAG")
    for name in ("own, first", "imported"):
        TypedConnection(source.port)("DEBUG", "REPLICATE", "FT.DROPINDEX", name)
    monkeypatch.setattr("redraft.cli.importing.resume_offset.SILENT_SECONDS", 0.0)
    status, output = redraft(*words)
    assert (status, "the target keeps its own" in output) == (0, True), output
    assert [*target.client().execute_command("FT._LIST")] == [b"own, first"]
    target.stop()


def test_an_import_cannot_resume_after_missing_changes(
    source: RedisServer, tmp_path: Path, ended: Callable[..., list[str]], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("redraft.cli.importing.resume_offset.SILENT_SECONDS", 0.0)
    target = Server(tmp_path / "target").wait_ready()
    words, asked = ended(target), TypedConnection(source.port)
    asked("CONFIG", "SET", "repl-backlog-size", 16384)
    asked("SET", "long", "x" * 100_000)
    status, output = redraft(*words)
    assert (status, "backlog no longer has the writes" in output) == (4, True)
    status, output = redraft(*words)
    assert (status, "nothing was written: the target has" in output) == (2, True)
    assert redraft(*words, "--existing", "replace")[0] == 0
    target.stop()


def test_changes_dropped_from_the_source_backlog_are_reported(
    server: Server, source: RedisServer, monkeypatch: pytest.MonkeyPatch
) -> None:
    TypedConnection(server.port)("FLUSHALL")
    asked = TypedConnection(source.port)

    def cut() -> None:
        asked.pipeline([  # atomically, so that the import cannot reconnect in between
            (b"MULTI",), (b"CLIENT", b"KILL", b"TYPE", b"replica"), (b"CONFIG", b"SET", b"repl-backlog-size", b"16384"),
            (b"SET", b"long", b"x" * 100_000), (b"EXEC",),
        ])  # fmt: skip

    after(1, cut, monkeypatch)
    clients = Clients(source.port)
    status, output = redraft("import", f"redis://127.0.0.1:{source.port}", "-a", f"127.0.0.1:{server.port}")
    clients.is_over = True
    clients.join()
    assert status == 4
    assert "backlog no longer has the writes made while the link was down" in output


def test_received_data_is_kept_when_the_source_dies(
    server: Server, source: RedisServer, monkeypatch: pytest.MonkeyPatch
) -> None:
    TypedConnection(server.port)("FLUSHALL")
    monkeypatch.setattr("redraft.cli.importing.replica_link.RETRY_TIMEOUT_SECONDS", 1.0)
    after(1, source.stop, monkeypatch)
    load = Loader.load

    def load_and_write(loading: Loader, records: Any) -> None:
        load(loading, records)
        TypedConnection(source.port)("SET", "last", "word")

    monkeypatch.setattr(Loader, "load", load_and_write)
    status, output = redraft("import", f"redis://127.0.0.1:{source.port}", "-a", f"127.0.0.1:{server.port}")
    assert status == 3
    assert "the source is unreachable" in output
    assert "all earlier writes were applied" in output
    assert TypedConnection(server.port)("GET", "last") == b"word"


def test_the_import_gives_up_if_the_source_aborts_every_sync(
    server: Server, source: RedisServer, monkeypatch: pytest.MonkeyPatch
) -> None:
    def break_off(_head: bytes) -> None:
        raise ConnectionResetError("the source has closed the connection")

    TypedConnection(server.port)("FLUSHALL")
    monkeypatch.setattr("redraft.cli.importing.replica_link.RETRY_DELAY_SECONDS", 0.0)
    monkeypatch.setattr("redraft.cli.importing.replica_link.RdbTransfer", break_off)
    status, output = redraft("import", f"redis://127.0.0.1:{source.port}", "-a", f"127.0.0.1:{server.port}")
    assert status == 4
    assert "the source aborted 3 snapshot transfers; check its log" in output
