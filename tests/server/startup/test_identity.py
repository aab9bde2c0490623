"""Node identity on an empty directory: no accidental bootstrap, and an unfinished one can be redone."""

from __future__ import annotations

import socket
from pathlib import Path
from typing import Any

import pytest
import trio
from msgspec import structs
from trio.testing import MockClock

from redraft.config.settings import Settings
from redraft.errors import UserError
from redraft.ids import NodeId
from redraft.node.transport.handshake import HandshakeError
from redraft.server.net.certificates import Certificates
from redraft.server.net.connection import Listener
from redraft.server.net.stream import Stream
from redraft.server.startup import identity as identity_module
from redraft.server.startup import join
from redraft.server.startup.identity import open_directory, parse_initial_members
from redraft.storage.directory import FORMAT, DataDirectory, NodeIdentity
from redraft.storage.log_store import LogStore

LIST = "1=127.0.0.1:7001,2=127.0.0.1:7002,3=127.0.0.1:7003"


def opened(path: Path, *words: str) -> DataDirectory:
    """Determine the identity as `server.app` does."""
    settings = Settings.from_command_line(["--dir", str(path), *words])
    return open_directory(settings, parse_initial_members(settings), "127.0.0.1:7001", Certificates(settings))


def identity(path: Path, *words: str) -> NodeIdentity:
    with opened(path, *words) as directory:
        return directory.identity


@pytest.fixture
def path(tmp_path: Path) -> Path:
    return tmp_path / "data"


def test_require_bootstrap_refuses_an_implicit_bootstrap(path: Path) -> None:
    strict = ("--cluster-secret", "s", "--require-bootstrap", "yes")
    with pytest.raises(UserError, match="has no data: use --bootstrap to start a new cluster"):
        identity(path, *strict)
    assert not path.exists(), "a refusal leaves nothing behind"
    founded = identity(path, *strict, "--bootstrap")
    assert not founded.founding
    assert identity(path, *strict) == founded


@pytest.mark.parametrize("ports", [{"port": 7001}, {"port": 0, "tls_port": 7001}])
def test_an_implicit_bootstrap_with_a_secret_probes_and_warns_once(
    path: Path, caplog: pytest.LogCaptureFixture, ports: dict[str, int]
) -> None:
    assert identity_module.needs_member_probe(Settings(dir=str(path), cluster_secret=b"s", **ports), {})
    assert identity(path, "--cluster-secret", "s") == identity(path, "--cluster-secret", "s")
    assert caplog.text.count("starting a new cluster") == 1


def test_a_single_node_without_a_secret_needs_no_bootstrap_option(path: Path) -> None:
    assert identity(path, "--require-bootstrap", "yes").node_id == 1
    assert identity(path.parent / "other", "--requirepass", "p").node_id == 1


def test_a_leftover_bootstrap_option_is_reported(path: Path, caplog: pytest.LogCaptureFixture) -> None:
    first = identity(path, "--cluster-secret", "s", "--bootstrap")
    assert "--bootstrap" not in caplog.text
    assert identity(path, "--cluster-secret", "s", "--bootstrap", "yes") == first
    assert "ignoring --bootstrap. Remove the flag" in caplog.text


@pytest.mark.parametrize(
    "words",
    [
        ["--bootstrap", "--join", "h:1"], ["--bootstrap", "--initial-cluster", LIST],
        ["--join", "h:1", "--initial-cluster", LIST],
    ],
)  # fmt: skip
def test_bootstrap_and_join_options_are_mutually_exclusive(path: Path, words: list[str]) -> None:
    with pytest.raises(UserError, match="only one of them"):
        identity(path, *words)


def test_initial_members_wait_for_each_other_unless_there_is_only_one(path: Path) -> None:
    first = identity(path, "--cluster-secret", "s", "--initial-cluster", LIST)
    assert (first.node_id, first.first_voters, first.founding) == (1, [1, 2, 3], True)
    assert identity(path, "--initial-cluster", LIST) == first, "it goes on waiting"
    assert identity(path) == first
    assert not identity(path.parent / "one", "--initial-cluster", "1=127.0.0.1:7001").founding


def test_an_unfinished_bootstrap_can_use_another_member_list(path: Path) -> None:
    first = identity(path, "--initial-cluster", LIST)
    with opened(path, "--initial-cluster", LIST) as directory:
        directory.save_incarnation(NodeId(2), "met")
        LogStore(directory.log_path).close()
    other = LIST.replace("7003", "7004")
    with opened(path, "--initial-cluster", other) as directory:
        assert directory.identity.cluster_id != first.cluster_id
        assert directory.identity.incarnation != first.incarnation
        assert directory.peer_incarnations() == {}
        assert not directory.log_path.exists()
        directory.set_identity(NodeIdentity(FORMAT, 1, "founded", [1, 2, 3]))
    assert identity(path, "--initial-cluster", LIST).cluster_id == "founded", "and from then on it may not"


def test_a_node_with_an_unfinished_bootstrap_can_join_instead(path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """This lets a wiped and rejected initial member rejoin without clearing its directory again."""
    identity(path, "--initial-cluster", LIST)

    async def admitted(*_: Any) -> NodeIdentity:
        return NodeIdentity(FORMAT, 7, "theirs", [1, 2, 3], incarnation="new")

    monkeypatch.setattr(identity_module, "join_cluster", admitted)
    assert identity(path, "--join", "127.0.0.1:7002").node_id == 7
    assert identity(path, "--join", "127.0.0.1:7002").node_id == 7


def test_a_removed_node_starts_only_to_rejoin(path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Otherwise it would serve clients until rejected again. Its supervisor does not restart it."""
    with opened(path) as directory:
        directory.set_identity(structs.replace(directory.identity, removed=True))
    for words in ([], ["--join", "127.0.0.1:7002"]):
        with pytest.raises(UserError, match="node 1, which was removed from its cluster: use --rejoin") as reported:
            identity(path, *words)
        assert reported.value.exit_code == 0

    async def admitted(*_: Any) -> NodeIdentity:
        return NodeIdentity(FORMAT, 7, "theirs", [1, 2, 3], incarnation="new")

    monkeypatch.setattr(identity_module, "join_cluster", admitted)
    assert identity(path, "--rejoin", "127.0.0.1:7002").node_id == 7
    assert identity(path).node_id == 7


def test_a_node_does_not_join_itself(path: Path) -> None:
    with socket.create_server(("127.0.0.1", 0)) as there:
        settings = Settings.from_command_line(["--dir", str(path), "--join", f"localhost:{there.getsockname()[1]}"])
        listeners = [Listener(there, unix=False)]
        with pytest.raises(UserError, match="is this node itself"):
            open_directory(settings, {}, "10.0.0.1:6379", Certificates(settings), listeners)
    with pytest.raises(UserError, match=r"127\.0\.0\.1:7001 is this node itself"):
        identity(path, "--join", "127.0.0.1:7001")
    assert not path.exists()


def test_a_join_request_without_a_response_is_retried(
    path: Path, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    """The target may be hung or partitioned. The retry uses the same name, so the node is admitted once."""
    asked: list[bytes] = []

    async def ask(_: object, *words: bytes) -> object:
        asked.append(words[3])
        if len(asked) == 1:
            await trio.sleep_forever()
        return [4, b"theirs", [1], [1, b"h:1"]]

    async def connect(*_: object) -> Stream:
        return Stream(socket.socket())

    monkeypatch.setattr(join, "ask", ask)
    monkeypatch.setattr(join, "connect", connect)
    settings = Settings.from_command_line(["--dir", str(path), "--join", "10.0.0.1:1"])
    clock = MockClock(autojump_threshold=0)
    joined = trio.run(join.join_cluster, settings, "10.0.0.4:1", None, clock=clock)
    assert (joined.node_id, joined.incarnation) == (4, asked[0].decode())
    assert asked == asked[:1] * 2
    assert "cannot reach 10.0.0.1:1 yet: timed out" in caplog.text


@pytest.mark.parametrize(
    ("own", "asked", "message"),
    [
        ("127.0.0.1:6379", b"10.0.0.1:6379", "this node at 127.0.0.1:6379"),
        ("10.0.0.4:6379", b"[::1]:6379", r"the --join target at \[::1\]:6379"),
        ("10.0.0.4:6379", b"10.0.0.1:6379", ""),
    ],
)
def test_loopback_addresses_are_rejected_in_a_multi_host_cluster(
    path: Path, monkeypatch: pytest.MonkeyPatch, own: str, asked: bytes, message: str
) -> None:
    """Each machine would take 127.0.0.1 for itself."""

    async def ask(_: object, *words: bytes) -> object:
        return [b"address", asked] if words[1] == b"STATUS" else [4, b"theirs", [1], [1, asked]]

    async def connect(*_: object) -> Stream:
        return Stream(socket.socket(), is_local=False)

    monkeypatch.setattr(join, "ask", ask)
    monkeypatch.setattr(join, "connect", connect)
    settings = Settings.from_command_line(["--dir", str(path), "--join", "10.0.0.1:6379"])
    if message:
        with pytest.raises(UserError, match=f"other machines cannot reach {message}: list a reachable address"):
            trio.run(join.join_cluster, settings, own, None)
    else:
        assert trio.run(join.join_cluster, settings, own, None).node_id == 4


def test_a_node_killed_while_joining_is_admitted_once(path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """The cluster may have admitted it already, and would reject a new name for the same address."""
    asked: list[bytes] = []
    answers: list[object] = [
        KeyboardInterrupt(), HandshakeError("it says: NOAUTH"), KeyboardInterrupt(), [4, b"theirs", [1], [1, b"h:1"]],
    ]  # fmt: skip

    async def ask(_: object, *words: bytes) -> object:
        asked.append(words[3])
        answer = answers.pop(0)
        if isinstance(answer, BaseException):
            raise answer
        return answer

    async def connect(*_: object) -> Stream:
        return Stream(socket.socket())

    monkeypatch.setattr(join, "ask", ask)
    monkeypatch.setattr(join, "connect", connect)
    with pytest.raises(KeyboardInterrupt):
        identity(path, "--join", "h:1")
    with pytest.raises(UserError, match="missing cluster secret"):
        identity(path, "--join", "h:1")
    assert [each.name for each in path.iterdir()] == []
    with pytest.raises(KeyboardInterrupt):
        identity(path, "--join", "h:1")
    joined = identity(path, "--join", "h:1")
    assert asked[0] == asked[1] != asked[2] == asked[3] == joined.incarnation.encode()
    assert not (path / "joining.json").exists(), "who has lost its data has lost its name, too"


def test_a_failed_join_reports_the_last_error(path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    async def connect(*_: object) -> Stream:
        raise ConnectionRefusedError(111, "Connection refused")

    monkeypatch.setattr(join, "connect", connect)
    settings = Settings.from_command_line(["--dir", str(path), "--join", "10.0.0.1:1"])
    with pytest.raises(UserError, match=r"cannot reach 10\.0\.0\.1:1: Connection refused"):
        trio.run(join.join_cluster, settings, "10.0.0.4:1", None, clock=MockClock(autojump_threshold=0))
    assert not path.exists()
