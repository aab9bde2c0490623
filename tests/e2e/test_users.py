"""Real processes whose default user is off: sidecars, the command line, backups, joining and lockout recovery."""

from __future__ import annotations

import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing
from pathlib import Path
from typing import Any

import pytest

from redraft.cli.backup.plan import plan_restore
from redraft.cli.backup.store import opened
from support.processes import Connection, Server, free_port, run_redraft
from support.real_cluster import eventually

USERS = "user default off\nuser admin on >hunter2 ~* &* +@all\n"
ADMIN = "AUTH admin hunter2"
Start = Callable[..., Server]


@pytest.fixture
def start(tmp_path: Path) -> Iterator[Start]:
    """Starts servers in subdirectories, and stops them in the end."""
    (tmp_path / "acl").write_text(USERS)
    with ExitStack() as stack:

        def start(name: str, *arguments: object) -> Server:
            server = Server(tmp_path / name, *map(str, arguments))
            stack.callback(lambda: server.process.poll() is None and server.stop())
            return server

        yield start


def ask(port: int, *commands: str) -> Any:
    """The reply to the last command."""
    with closing(Connection(port)) as connection:
        return connection.pipeline([command.encode().split() for command in commands])[-1]


def succeeds(*words: object) -> bool:
    process = run_redraft(*map(str, words))
    assert process.stdout is not None
    with process.stdout:
        print(process.stdout.read())
    return process.wait() == 0


def test_users_are_restored_as_of_the_restore_point(start: Start, tmp_path: Path) -> None:
    (archive := tmp_path / "archive").mkdir()
    port = start("node", "--aclfile", tmp_path / "acl", "--archive-log", archive).wait_ready().port
    ask(port, ADMIN, "SET k v")
    eventually(lambda: any(archive.glob("*.json")))

    def archived(change: str) -> int:
        assert ask(port, ADMIN, change) == b"OK"
        now_ms = time.time_ns() // 1_000_000 + 1
        with opened(str(archive)) as store:
            eventually(lambda: plan_restore(store).covered.until_ms > now_ms)
        return now_ms

    between = archived("ACL SETUSER first")
    archived("ACL SETUSER second")
    url = f"redis://admin:hunter2@127.0.0.1:{port}"
    assert succeeds("backup", "-a", url, "--to", tmp_path / "once")
    for name, words, count in (
        ("at", (archive, "--at", between), 3),
        ("latest", (archive,), 4),
        ("one", (tmp_path / "once",), 4),
    ):
        assert succeeds("restore", "--dir", tmp_path / name, "--from", *words)
        restored = start(name).wait_ready().port
        assert "NOAUTH" in str(ask(restored, "GET k"))
        assert ask(restored, ADMIN, "ACL USERS") == [b"admin", b"default", b"first", b"second"][:count]
    ask(port, ADMIN, "DEL k")
    assert succeeds("restore", "--from", tmp_path / "once", "--into", url)
    assert ask(port, ADMIN, "GET k") == b"v"


def test_a_node_joins_by_the_secret_and_a_locked_out_operator_gets_back_in(start: Start, tmp_path: Path) -> None:
    secret = ("--cluster-secret", "secret")
    port = start("first", "--aclfile", tmp_path / "acl", *secret).wait_ready().port
    address = f"127.0.0.1:{port}"
    assert start("stranger", "--join", address).wait() == 1
    second = start("second", "--join", address, *secret).wait_ready()
    assert str(ask(second.port, "PING")).startswith(("NOAUTH", "LOADING"))
    assert succeeds("members", "-a", address, "--user", "admin", "--password", "hunter2")
    assert ask(port, ADMIN, "ACL DELUSER admin") == 1
    second.stop()

    second = start("second", "--acl-recovery-password", "rescue", *secret).wait_ready()
    eventually(lambda: ask(second.port, "AUTH recovery rescue", "ACL SETUSER admin on >new ~* &* +@all") == b"OK")
    assert ask(port, "AUTH admin new", "ACL USERS") == [b"admin", b"default"]


def test_processes_share_the_acl_file(start: Start, tmp_path: Path) -> None:
    port, path = free_port(3), tmp_path / "acl"
    start("data", "--port", port, "--processes", 2, "--replicas", 1, "--aclfile", path).wait_printed("ready; try")
    assert ask(port + 1, ADMIN, "MULTI", "SET a 1", "ACL SETUSER app", "SET b 1", "EXEC") == [b"OK"] * 3
    assert ask(port + 2, ADMIN, "ACL SAVE") == b"OK"
    assert "user app off" in path.read_text()
    path.write_text(USERS)
    assert ask(port + 2, ADMIN, "ACL LOAD") == b"OK"
    assert ask(port + 1, ADMIN, "ACL USERS") == [b"admin", b"default"]
    assert ask(port, ADMIN, "ACL SETUSER default on >old", "CONFIG SET requirepass new") == b"OK"
    assert [ask(port + number, "AUTH new") for number in (1, 2)] == [b"OK"] * 2


def test_migrate_does_not_depend_on_the_rights_of_the_default_user(start: Start, tmp_path: Path) -> None:
    servers = start("source", "--aclfile", tmp_path / "acl"), start("target")
    source, target = (each.wait_ready().port for each in servers)
    assert ask(source, ADMIN, "SET k v", f"MIGRATE 127.0.0.1 {target} k 0 60000") == b"OK"
    assert (ask(source, ADMIN, "GET k"), ask(target, "GET k")) == (None, b"v")
