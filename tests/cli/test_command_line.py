"""Usage errors print one line and exit with status 2."""

from __future__ import annotations

import signal
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from redraft.cli.commands import MODULES
from redraft.cli.commands.cluster import COMMANDS
from redraft.common.addresses import split_address
from redraft.errors import UserError
from redraft.server.recovery.restore import require_empty

MISTAKES = [
    (("server", "--bogus", "1"), "Bad directive or wrong number of arguments"),
    (("server", "--port", "abc"), "'--port abc'"),
    (("server", "--port", "99999"), "--port"),
    (("server", "--appendfsync", "sometimes"), "--appendfsync"),
    (("server", "--requirepass"), "--requirepass"),
    (("server", "--join", "nowhere"), "join: 'nowhere' is not HOST:PORT"),
    (("server", "--join", "127.0.0.1:72638"), "join: '127.0.0.1:72638' is not HOST:PORT"),
    (("server", "--initial-cluster", "1=a"), "initial-cluster: '1=a' is not ID=HOST:PORT"),
    (("server", "--initial-cluster", "1=a:65536"), "initial-cluster: '1=a:65536' is not ID=HOST:PORT"),
    (("server", "--initial-cluster", "1=a:1,1=b:2"), "initial-cluster: node id 1 is listed twice"),
    (("server", "--initial-cluster", "1=a:1,2=a:1"), "initial-cluster: the address a:1 is listed twice"),
    (("server", "--node-id", "5"), "without initial-cluster node ids are assigned automatically"),
    (("server", "--join", "a:1", "--node-id", "5"), "without initial-cluster node ids are assigned automatically"),
    (("server", "--initial-cluster", "2=a:1", "--node-id", "1"), "initial-cluster has no node 1"),
    (("server", "--initial-cluster", "2=a:1"), "cannot identify this node in initial-cluster: set --node-id"),
    (("server", "--join", "a:1", "--initial-cluster", "1=a:1"), "only one of them"),
    (("server", "--unixsocket", "s", "--join", "a:1"), "port 0 with unixsocket disables TCP, but the members"),
    (("server", "--unixsocket", "s", "--await-cluster"), "port 0 with unixsocket disables TCP, but the members"),
    (("server", "--unixsocket", "s", "--processes", "2"), "disables TCP, but processes"),
    (("server", "--unixsocket", "s", "--sentinel-port", "1"), "disables TCP, but sentinel-port"),
    (("members", "--node-address", "127.0.0.1:72638"), "'127.0.0.1:72638' is not HOST:PORT"),
    (("status", "--node-address", "localhost:"), "'localhost:' is not HOST:PORT"),
    (("status", "--node-address", "7001"), "'7001' is not HOST:PORT"),
    (("restart",), "unknown command 'restart'"),
]


@pytest.mark.parametrize(("words", "message"), MISTAKES, ids=lambda value: " ".join(value) if value else "")
def test_a_usage_error_is_one_line(
    words: tuple[str, ...], message: str, redraft: Callable[..., Any], tmp_path: Path
) -> None:
    where = ("--port", "0", "--dir", str(tmp_path / "node")) if words[0] == "server" and "--port" not in words else ()
    done = redraft(*words, *where)
    assert (done.status, done.out) == (2, "")
    assert message in done.err
    assert done.err.startswith("redraft: ")
    assert done.err.count("\n") == 1
    assert not (tmp_path / "node" / "node.json").exists()


def test_an_unreadable_or_invalid_config_file_gives_a_one_line_error(
    redraft: Callable[..., Any], tmp_path: Path
) -> None:
    (tmp_path / "bad.conf").write_text("# fine\nport 0\nport-of-call 17\n")
    for name, message in (("none.conf", ""), ("", ""), ("bad.conf", "3")):
        done = redraft("server", tmp_path / name)
        assert (done.status in (1, 2), done.out, done.err.count("\n")) == (True, "", 1)
        assert done.err.startswith("redraft: ")
        assert message in done.err.partition(str(tmp_path / name))[2]


@pytest.mark.parametrize("address", ["", ":1", "a", "a:", "a:0", "a:65536", "a:-1", "a:1x", "a:\u0661"])
def test_invalid_addresses_are_rejected(address: str) -> None:
    with pytest.raises(ValueError, match="is not HOST:PORT"):
        split_address(address)


def test_an_invalid_time_is_rejected_with_an_example(redraft: Callable[..., Any], tmp_path: Path) -> None:
    done = redraft("restore", "--from", tmp_path, "--dir", tmp_path / "new", "--at", "yesterday")
    assert done.status == 2
    assert "'yesterday' is not a valid time: use '2026-" in done.err


def test_valid_addresses_are_parsed() -> None:
    assert split_address("localhost:65535") == ("localhost", 65535)
    assert split_address("[::1]:6379") == split_address("::1:6379") == ("::1", 6379)


VERBS = {
    "config": ["get", "set"],
    "cluster": ["create"],
    "standby": ["follow", "status", "switchover", "promote", "rejoin"],
    "check": ["perf"],
    "log": ["dump"],
    "image": ["dump"],
    "backup": ["", "list", "verify"],
}


@pytest.mark.parametrize(
    "name", [" ".join((each, verb)).strip() for each in (*MODULES, *COMMANDS) for verb in VERBS.get(each, [""])]
)
def test_the_help_of_each_command_has_an_example(redraft: Callable[..., Any], name: str) -> None:
    text, _, examples = redraft(*name.split(), "--help").out.partition("\nexamples:\n")
    first = examples.splitlines()[0]
    assert first.startswith(f"  redraft {name}")
    assert [word for word in first.split() if word.startswith("-") and word not in text] == []


def test_the_configuration_can_be_checked_and_printed_without_starting(
    redraft: Callable[..., Any], tmp_path: Path
) -> None:
    (tmp_path / "redraft.conf").write_text(f"port 7001\ndir {tmp_path / 'data'}\nsave 60 1\n")
    shown = redraft("server", tmp_path / "redraft.conf", "--requirepass", "a b", "--print-config")
    assert shown.status == 0
    assert {"port 7001", f"dir {tmp_path / 'data'}", 'requirepass "a b"', "appendfsync always"} <= set(shown.lines)
    (tmp_path / "shown.conf").write_text(shown.out)
    assert redraft("server", tmp_path / "shown.conf", "--print-config") == shown
    checked = redraft("server", tmp_path / "redraft.conf", "--check-config")
    assert checked.status == 0
    assert checked.lines[0].startswith("save has no effect: ")
    assert checked.lines[-1] == "a node can start with this configuration"
    for words, message in (
        (("--tls-port", "7002"), "tls-cert-file"),
        (("--announce-address", "db1"), "announce-address: 'db1' is not HOST:PORT"),
        (("--bootstrap", "--join", "a:1"), "only one of them"),
        (("--portt", "1"), "did you mean 'port'?"),
    ):
        refused = redraft("server", tmp_path / "redraft.conf", *words, "--check-config")
        assert refused.status != 0
        assert message in refused.err
    assert not (tmp_path / "data").exists()


PRESSED_WHILE_LOADING = """
import os, runpy, signal, sys

class Person:
    def find_spec(self, name, *_):
        if name == "redraft.node.node":
            os.kill(os.getpid(), signal.SIGINT)

sys.meta_path.insert(0, Person())
sys.argv = ["redraft", "server"]
runpy.run_module("redraft", run_name="__main__")
"""
PRESSED_WHILE_IT_RUNS = """
import os, signal, sys, types
from redraft.__main__ import main

def command():
    try:
        os.kill(os.getpid(), signal.SIGINT)
    except KeyboardInterrupt:
        return 130

sys.modules["redraft.cli.main"] = types.SimpleNamespace(main=command, load=len)
sys.exit(main())
"""


@pytest.mark.slow
@pytest.mark.parametrize(
    ("program", "status"),
    [(PRESSED_WHILE_LOADING, -signal.SIGINT), (PRESSED_WHILE_IT_RUNS, 130)],
    ids=["while it loads", "while it runs"],
)
def test_ctrl_c_exits_without_a_traceback(program: str, status: int) -> None:
    done = subprocess.run(
        [sys.executable, "-c", program], capture_output=True, text=True, check=False,
        preexec_fn=lambda: signal.signal(signal.SIGINT, signal.SIG_DFL),  # a shell's background jobs ignore it
    )  # fmt: skip
    assert (done.returncode, done.stdout, done.stderr) == (status, "", "")


@pytest.mark.slow
def test_ctrl_c_ends_a_node_that_waits_for_its_cluster_without_a_traceback(tmp_path: Path) -> None:
    words = [
        sys.executable,
        "-m",
        "redraft",
        "server",
        "--port",
        "0",
        "--dir",
        str(tmp_path / "data"),
        "--await-cluster",
    ]
    with subprocess.Popen(
        words, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True,
        preexec_fn=lambda: signal.signal(signal.SIGINT, signal.SIG_DFL),
    ) as node:  # fmt: skip
        assert node.stdout is not None
        assert "waiting for redraft cluster create to assign this node to a cluster" in node.stdout.readline()
        node.send_signal(signal.SIGINT)
        assert (node.stdout.read(), node.wait()) == ("", 130)


@pytest.mark.parametrize(
    "line",
    [
        "backup --to file", "backup --to file/below", "export --rdb .", "status -a a..b", "cluster create a..b",
        "import redis://127.0.0.1:1 --spool missing", "top --every -1", "repair /",
    ],
)  # fmt: skip
def test_an_invalid_path_or_host_causes_no_traceback(
    line: str, redraft: Callable[..., Any], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)
    (tmp_path / "file").write_bytes(b"")
    done = redraft(*line.split())
    assert done.status in (1, 2)
    assert "redraft" in done.err


def test_a_file_is_rejected_as_the_path_of_a_new_directory(tmp_path: Path) -> None:
    (tmp_path / "file").write_bytes(b"")
    with pytest.raises(UserError, match="file: Not a directory"):
        require_empty(tmp_path / "file")
