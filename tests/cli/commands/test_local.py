"""The plan of `redraft local` and `--processes`, which every start rewrites, and the port of the web page."""

from __future__ import annotations

import os
import socket
from collections.abc import Callable
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from redraft.cli.commands import local
from redraft.cli.commands.local import make_plan
from redraft.config.settings import Settings
from support.processes import free_port


def test_a_plan_is_durable_before_it_gets_its_name(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    path, synced = tmp_path / "processes.json", list[tuple[int, bool]]()
    monkeypatch.setattr(os, "fsync", lambda file: synced.append((os.fstat(file).st_ino, path.exists())))
    make_plan(path, 2, 0, lambda _: None)
    assert synced == [(path.stat().st_ino, False), (tmp_path.stat().st_ino, True)]
    assert path.stat().st_mode & 0o777 == 0o600


def test_a_restart_keeps_the_gateway_until_it_is_dropped(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    started = []

    def record(children, *_, **__):
        started.append([each.address for each in children])
        return SimpleNamespace(run=int)

    monkeypatch.setattr(local, "LocalCluster", record)
    for words in ("--port 0 --gateway 0", "", "--no-gateway", ""):
        local.run(["--dir", str(tmp_path), "--http-port", "-1", *words.split()])
    assert started[0] == started[1]
    assert [*map(len, started)] == [4, 4, 3, 3]


@pytest.fixture
def default_port(monkeypatch: pytest.MonkeyPatch) -> int:
    """A free port that stands in for 8080."""
    monkeypatch.setattr(local, "PAGE_PORT", port := free_port())
    return port


@pytest.fixture
def http_ports(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Callable[..., dict[str, int]]:
    """Plan a cluster, call `meanwhile` instead of running it, and return the children's HTTP ports by name."""

    def plan(words: str, directory: str = "a", meanwhile: Callable[[], object] = int) -> dict[str, int]:
        children = []

        def record(given, *_, **__):
            children.extend(given)
            return SimpleNamespace(run=meanwhile)

        monkeypatch.setattr(local, "LocalCluster", record)
        local.run(["--dir", str(tmp_path / directory), "--port", "0", *words.split()])
        ports = {child.name: Settings.from_command_line(child.arguments).http_port for child in children}
        urls = [child.page_url for child in children if child.page_url]
        assert urls == [f"http://127.0.0.1:{port}/" for port in ports.values() if port > 0][:1]
        return {name: port for name, port in ports.items() if port >= 0}

    return plan


@pytest.mark.parametrize(
    ("words", "servers"),
    [
        ("", ["n1"]),
        ("--gateway 0", ["gw"]),
        ("-- --bind localhost -::1", ["n1"]),
        ("-- --bind 127.0.0.1 -192.0.2.1", []),
        ("--http-port -1", []),
        ("-- --http-port -1", []),
    ],
)
def test_the_page_is_served_by_default_on_loopback(
    http_ports: Callable[..., dict[str, int]], default_port: int, words: str, servers: list[str]
) -> None:
    assert http_ports(words) == dict.fromkeys(servers, default_port)


def test_the_page_gets_the_requested_ports(http_ports: Callable[..., dict[str, int]], default_port: int) -> None:
    port = free_port()
    assert http_ports(f"--http-port {port} -- --bind 127.0.0.1 -192.0.2.1") == {"n1": port}
    assert http_ports("--http-port 0")["n1"] not in (0, default_port)
    assert http_ports(f"--gateway 0 -- --http-port {port}") == {"n1": port, "n2": port + 1, "n3": port + 2}


def test_the_page_avoids_a_port_that_is_in_use_or_planned(
    http_ports: Callable[..., dict[str, int]], default_port: int
) -> None:
    with socket.create_server(("127.0.0.1", default_port)):
        assert http_ports("")["n1"] != default_port
    assert http_ports(f"--gateway {default_port}", "with-gateway")["gw"] != default_port
    second: dict[str, int] = {}
    first = http_ports("", meanwhile=lambda: second.update(http_ports("", "b")))
    assert first["n1"] == default_port != second["n1"], "although nothing listens there yet"


@pytest.mark.parametrize(
    ("words", "status", "message"),
    [
        ("--restart", 3, "redraft local is not running in"),
        ("--restart --nodes 3", 2, "--restart takes only --dir"),
        ("--restart -- --hz 5", 2, "--restart takes only --dir"),
        ("--http-port 65536", 2, "--http-port needs a port"),
        ("--http-port 0 -- --http-port 0", 2, "either before --"),
        ("--port 1 --http-port 2", 2, "port 2 belongs to a node"),
    ],
)
def test_flags_that_cannot_be_honoured_leave_no_files(
    redraft: Callable[..., Any], tmp_path: Path, words: str, status: int, message: str
) -> None:
    done = redraft("local", "--dir", tmp_path, *words.split())
    assert (done.status, message in done.err, [*tmp_path.iterdir()]) == (status, True, [])


def test_released_abbreviations_keep_their_meaning() -> None:
    options = local.build_parser().parse_args(["--dir", "demo", "--re"])
    assert (options.recommended, options.restart) == (True, False)
