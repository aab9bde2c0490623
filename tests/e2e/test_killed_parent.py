"""Every process that redraft starts exits when its parent is killed, and the server can be started again at once."""

from __future__ import annotations

import os
import signal
import subprocess
import sys
from collections.abc import Callable, Iterator
from contextlib import ExitStack, suppress
from pathlib import Path

import pytest

from redraft.server.processes.parent_pipe import ParentPipe
from support.processes import START_SECONDS, Connection, free_port, run_redraft
from support.real_cluster import eventually

pytestmark = pytest.mark.slow

Start = Callable[..., int]
TEMPORARY_SERVER = """
import pathlib, sys
from redraft.cli.importing.temp_server import temporary_server
with temporary_server(pathlib.Path(sys.argv[1])):
    print("ready", flush=True)
    sys.stdin.read()
"""


def descendants(pid: int) -> list[int]:
    children: list[int] = []
    for file in Path(f"/proc/{pid}/task").glob("*/children"):
        with suppress(OSError):  # the thread has exited
            children += map(int, file.read_text().split())
    return [each for child in children for each in (child, *descendants(child))]


def wait_exited(*pids: int) -> None:
    eventually(lambda: not any(os.path.exists(f"/proc/{pid}/exe") for pid in pids))


@pytest.fixture
def start() -> Iterator[Start]:
    """Runs a supervisor until it is ready, and returns its pid."""
    with ExitStack() as stack:

        def start(*words: object) -> int:
            process = run_redraft(*map(str, words))
            stack.callback(process.wait, START_SECONDS)
            stack.callback(lambda: process.terminate() if process.poll() is None else None)
            assert process.stdout is not None
            output = ""
            for line in process.stdout:
                output += line
                if "ready; try" in line:
                    assert "exited" not in output
                    return process.pid
            pytest.fail(output)

        yield start


@pytest.mark.parametrize("mode", ["server --processes 2", "local --nodes 2 --http-port -1 --"])
def test_nodes_and_sidecars_shut_down_and_an_immediate_start_succeeds(start: Start, tmp_path: Path, mode: str) -> None:
    port, (command, *size) = free_port(3), mode.split()
    words = (command, "--port", port, "--dir", tmp_path / "data", *size)
    pid = start(*words, "--logfile", tmp_path / "log", "--archive-log", tmp_path / "archive")
    assert Connection(port)("MSET", "a", 1, "b", 2) == b"OK"
    eventually(lambda: len(descendants(pid)) == 5)  # two nodes, their keepalive processes and the archiver
    orphans = descendants(pid)
    os.kill(pid, signal.SIGKILL)
    wait_exited(pid)
    start(*words)
    assert Connection(port)("MGET", "a", "b") == [b"1", b"2"]
    wait_exited(*orphans)
    assert sum(log.read_text().count("shutdown complete") for log in tmp_path.glob("log*")) == 2


def test_sidecars_exit_when_their_nodes_are_killed(start: Start, tmp_path: Path) -> None:
    words = ("local", "--nodes", 2, "--port", 0, "--http-port", -1, "--dir", tmp_path / "data")
    pid = start(*words, "--", "--archive-log", tmp_path / "archive")
    eventually(lambda: len(descendants(pid)) == 5)
    processes = descendants(pid)
    for lock in tmp_path.glob("data/n*/LOCK"):
        os.kill(int(lock.read_text()), signal.SIGKILL)
    wait_exited(*processes)


def test_a_temporary_server_exits_with_its_command(tmp_path: Path) -> None:
    command = [sys.executable, "-c", TEMPORARY_SERVER, str(tmp_path)]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as parent:
        assert parent.stdout is not None
        assert parent.stdout.readline() == b"ready\n"
        (server,) = descendants(parent.pid)
        parent.kill()
    wait_exited(server)


def test_a_child_whose_parent_died_before_configuring_it_does_not_start(tmp_path: Path) -> None:
    pipe = ParentPipe()
    child = subprocess.Popen(
        [sys.executable, "-m", "redraft", "server", "-", "--port", "0", "--dir", tmp_path / "data"],
        stdin=subprocess.PIPE, env=os.environ | pipe.environment, pass_fds=(pipe.descriptor,),
    )  # fmt: skip
    pipe.close()
    child.communicate(timeout=START_SECONDS)
    assert (child.returncode, (tmp_path / "data").exists()) == (-signal.SIGTERM, False)
