"""The cluster configuration that the supervisor passes to its processes at each start."""

from __future__ import annotations

from collections.abc import Collection
from pathlib import Path

import pytest

from redraft.cli.commands import processes
from redraft.config.file import parse_text
from redraft.config.settings import Settings
from redraft.errors import UserError
from redraft.server.net.connection import Listener
from redraft.server.processes.local_cluster import Child
from redraft.server.startup import member_probe
from redraft.server.startup.identity import needs_member_probe, parse_initial_members
from redraft.storage.directory import FORMAT, DataDirectory, NodeIdentity


@pytest.fixture
def path(tmp_path: Path) -> Path:
    return tmp_path / "data"


@pytest.fixture
def started(monkeypatch: pytest.MonkeyPatch) -> list[dict[str, str]]:
    """The configurations that were given to the processes."""
    found: list[dict[str, str]] = []

    class Cluster:
        def __init__(self, children: list[Child], *_: object) -> None:
            found[:] = [
                {line.name: line.words[-1] for line in parse_text(child.configuration, "")} for child in children
            ]

        def run(self) -> int:
            return 0

    monkeypatch.setattr(processes, "LocalCluster", Cluster)
    monkeypatch.setattr(member_probe, "LISTEN_SECONDS", 0)
    return found


def start(path: Path, *words: str) -> None:
    """Two processes."""
    options = ("--dir", str(path), "--port", "7000", "--processes", "2", *words)
    assert processes.run(Settings.from_command_line(options)) == 0


def is_of(path: Path, number: int, node: int, founders: list[int], *, founding: bool = False) -> None:
    """Make a process's directory look as if it had already run as a node."""
    DataDirectory(path / f"p{number}", NodeIdentity(FORMAT, node, "c", founders, founding=founding)).close()


FOUNDERS = "1=127.0.0.1:7001,2=127.0.0.1:7002"


def test_initial_members_use_their_member_list_at_each_start(path: Path, started: list[dict[str, str]]) -> None:
    secrets = set[str]()
    for founding in (True, False):
        start(path)
        assert {each["initial-cluster"] for each in started} == {FOUNDERS}
        secrets |= {each["cluster-secret"] for each in started}
        for number in (1, 2):
            is_of(path, number, number, [1, 2], founding=founding)
    assert len(secrets) == 1


def test_a_restart_after_joining_needs_no_join_option(path: Path, started: list[dict[str, str]]) -> None:
    """The cluster assigned the node IDs in the order of joining."""
    start(path, "--join", "10.0.0.1:6379")
    assert [(each["join"], each["initial-cluster"]) for each in started] == [("10.0.0.1:6379", "")] * 2
    is_of(path, 1, 3, [1])
    with pytest.raises(
        UserError, match="p2 has no data, but the other processes belong to a cluster; use --join HOST:PORT"
    ):
        start(path)
    is_of(path, 2, 2, [1])
    start(path)
    reported = ("3=127.0.0.1:7001,2=127.0.0.1:7002", "")
    assert [(each["initial-cluster"], each["cluster-secret"]) for each in started] == [reported] * 2


def test_a_joined_node_is_not_mistaken_for_an_initial_member_by_its_id(
    path: Path, started: list[dict[str, str]]
) -> None:
    start(path, "--join", "10.0.0.1:6379")
    is_of(path, 2, 2, [1])
    with pytest.raises(UserError, match="p1 has no data, but the other processes belong to a cluster"):
        start(path)


def test_a_directory_may_have_any_name(tmp_path: Path, started: list[dict[str, str]]) -> None:
    path = tmp_path / 'the "new"\\data'
    start(path)
    assert [each["dir"] for each in started] == [f"{path}/p1", f"{path}/p2"]


@pytest.mark.parametrize(
    ("machines", "founders"),
    [("", []), ("1=127.0.0.1:7000", [1, 2]), ("1=127.0.0.1:7000,2=127.0.0.1:7010", [1, 2, 3, 4]),
     ("1=127.0.0.1:7000,2=10.0.0.2:7010", [1, 2, 3, 4])],
)  # fmt: skip
def test_the_port_of_a_new_process_has_one_listener_with_any_member_list(
    path: Path, started: list[dict[str, str]], monkeypatch: pytest.MonkeyPatch, machines: str, founders: list[int]
) -> None:
    """Either the supervisor listens for later members, or the process does."""
    passed_over: list[list[int]] = []

    def listen(_: object, maxclients: int, founders: Collection[int], certificates: object) -> list[Listener]:
        passed_over.append(sorted(founders))
        return []

    monkeypatch.setattr(processes, "probe_for_members", listen)
    start(path, "--initial-cluster", machines)
    words = [
        word for name in ("dir", "port", "shared-port", "initial-cluster") for word in (f"--{name}", started[0][name])
    ]
    own = Settings.from_command_line(words)
    if needs_member_probe(own, members := parse_initial_members(own)):
        passed_over.append(sorted(members))
    assert passed_over == [founders]
