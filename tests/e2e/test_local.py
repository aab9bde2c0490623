"""`redraft local`: a cluster on one machine, from one command."""

from __future__ import annotations

import contextlib
import json
import os
import re
import signal
import socket
import sys
from collections.abc import Callable, Iterator
from http.client import HTTPConnection
from pathlib import Path

import pytest
import redis

from redraft.testing.launcher import PipedProcess, spawn_piped
from support.command_line import redraft
from support.processes import Connection, free_port, run_redraft
from support.real_cluster import eventually, insist

pytestmark = pytest.mark.slow

TIMEOUT_SECONDS = 120
OWN_PID = re.compile(r"^(n\d+|gw) +\| .*, pid (\d+); try:")


class Local(PipedProcess):
    """A `redraft local` process. With a custom working directory it is started through its real command line."""

    def __init__(self, *arguments: object, cwd: Path | None = None) -> None:
        words = ["local", "--http-port", "-1", *map(str, arguments)]  # a later one overrides it
        if cwd is None:
            process = run_redraft(*words)
        else:
            # -P keeps the working directory off sys.path, as with the installed `redraft` command.
            process = spawn_piped([sys.executable, "-P", "-m", "redraft", *words], cwd=cwd)
        super().__init__(process, "redraft local")

    @property
    def pids(self) -> dict[str, int]:
        """The process IDs that the nodes have logged."""
        return {found[1]: int(found[2]) for line in list(self.lines) if (found := OWN_PID.match(line))}

    def wait_ready(self, nodes: int) -> Local:
        """Wait until the cluster is ready and every node has logged its process ID, which may come later."""
        self.wait_printed("ready; try:")
        eventually(lambda: len(self.pids) == nodes)
        return self

    @property
    def warnings(self) -> list[str]:
        """The warnings in the log, except those of nodes that are slow to start on a busy machine."""
        return [line for line in list(self.lines) if " # " in line and "is unreachable" not in line]

    def signal(self, number: signal.Signals) -> int:
        """Send a signal, wait for all child processes to exit and return the exit status."""
        self.process.send_signal(number)
        return self.wait()

    def kill(self) -> None:
        for pid in [self.process.pid, *self.pids.values()]:
            with contextlib.suppress(ProcessLookupError):
                os.kill(pid, signal.SIGKILL)
        self.process.wait()


@pytest.fixture
def local(tmp_path: Path) -> Iterator[Callable[..., Local]]:
    """Run `redraft local`, by default in a temporary directory."""
    started: list[Local] = []

    def start(*arguments: object, directory: Path = tmp_path / "cluster", cwd: Path | None = None) -> Local:
        started.append(Local("--dir", directory, *arguments, cwd=cwd))
        return started[-1]

    yield start
    for each in started:
        if each.process.poll() is None:
            each.kill()


def ports(tmp_path: Path) -> list[int]:
    return list(json.loads((tmp_path / "cluster" / "local.json").read_text())["ports"])


def runs(pid: int) -> bool:
    return Path(f"/proc/{pid}").exists()


def client(port: int) -> redis.Redis:
    return redis.Redis(port=port, socket_timeout=TIMEOUT_SECONDS)


def page_status(port: int) -> int:
    with contextlib.closing(HTTPConnection("127.0.0.1", port)) as browser:
        browser.request("GET", "/")
        return browser.getresponse().status


def test_a_directory_restarts_the_same_cluster_and_a_dead_node_stays_down_until_it_is_restarted(
    local: Callable[..., Local], tmp_path: Path
) -> None:
    first = local("--port", 0).wait_ready(3)
    where = ports(tmp_path)
    assert client(where[2]).set("k", "v")
    assert first.signal(signal.SIGTERM) == 0, first.output
    ended = [line.split(" |")[0] for line in first.lines if "shutdown complete" in line]
    assert ended == ["n3", "n2", "n1"], "one after the other"
    assert not any(map(runs, first.pids.values()))

    second = local("--", "--appendfsync", "everysec").wait_ready(3)
    assert ports(tmp_path) == where
    assert client(where[0]).get("k") == b"v"
    assert client(where[1]).config_get("appendfsync") == {"appendfsync": "everysec"}
    os.kill(second.pids["n2"], signal.SIGKILL)
    restart = ("local", "--dir", str(tmp_path / "cluster"), "--restart")
    second.wait_printed(f"n2 | was killed by SIGKILL; not restarting it until you run: redraft {' '.join(restart)}")
    assert insist(client(where[0]), "SET", "k", "w"), "the others go on"
    with pytest.raises(ConnectionRefusedError):
        socket.create_connection(("127.0.0.1", where[1]))
    with socket.create_server(("127.0.0.1", where[1])):
        assert redraft(*restart) == (
            1,
            f"redraft: n2 could not start: another process listens on 127.0.0.1:{where[1]}\n",
        )
    data = tmp_path / "cluster" / "n2"
    data.rename(tmp_path / "away")
    data.touch()
    status, output = redraft(*restart)
    assert (status, "n2 could not start: " in output, "it is not a directory" in output) == (1, True, True), output
    data.unlink()
    (tmp_path / "away").rename(data)
    status, output = redraft(*restart)
    assert (status, output.startswith("n2 is running again")) == (0, True), output
    assert insist(client(where[1]), "GET", "k") == b"w"
    assert redraft(*restart) == (0, "all nodes are running; nothing to restart\n")
    assert second.signal(signal.SIGINT) == 1
    assert not any(map(runs, second.pids.values()))
    assert redraft(*restart)[0] == 3


def test_a_client_of_the_gateway_survives_the_leader(local: Callable[..., Local], tmp_path: Path) -> None:
    port, page = free_port(), free_port()
    cluster = local("--port", 0, "--gateway", port, "--recommended", "--http-port", page).wait_ready(4)
    cluster.wait_printed(f"web page: http://127.0.0.1:{page}/")
    assert cluster.warnings == []
    assert f"ready; try: redis-cli -p {port}" in cluster.output
    connection = Connection(port)
    assert connection("CONFIG", "GET", "advertise-cluster")[1] == b"no"
    assert connection("INCR", "n") == 1
    leader = json.loads(connection("REDRAFT", "OVERVIEW"))["shards"][0]["leader"]
    os.kill(cluster.pids[f"n{leader}"], signal.SIGKILL)
    assert connection("INCR", "n") == 2
    status, output = redraft("config", "set", "replicas", "all", "-a", f"127.0.0.1:{port}")
    assert (status, output.count("changed"), output.count("pending")) == (0, 2, 1), output
    os.kill(cluster.pids["gw"], signal.SIGKILL)
    cluster.wait_printed("gw | was killed")
    status, output = redraft("local", "--dir", str(tmp_path / "cluster"), "--restart")
    assert (status, [line.split()[0] for line in output.splitlines()]) == (0, [f"n{leader}", "gw"]), output
    assert Connection(port)("INCR", "n") == 3
    eventually(lambda: page_status(page) == 200)


def test_the_command_exits_when_all_nodes_have_died(local: Callable[..., Local]) -> None:
    cluster = local("--port", 0, "--nodes", 1).wait_ready(1)
    os.kill(cluster.pids["n1"], signal.SIGKILL)
    assert cluster.wait() == 1
    assert "--restart" not in cluster.output


def test_a_second_signal_kills_the_nodes(local: Callable[..., Local]) -> None:
    cluster = local("--port", 0, "--nodes", 2).wait_ready(2)
    os.kill(cluster.pids["n2"], signal.SIGSTOP)
    cluster.process.send_signal(signal.SIGINT)
    cluster.wait_printed("SIGINT received, stopping all nodes; repeat to kill them")
    assert cluster.signal(signal.SIGINT) == 1
    assert not any(map(runs, cluster.pids.values()))


def test_nodes_whose_ports_are_taken_are_not_started(local: Callable[..., Local], tmp_path: Path) -> None:
    """Nodes of an earlier run might hold the ports and reply instead."""
    running = local("--port", 0, "--nodes", 2).wait_ready(2)
    plan = tmp_path / "cluster" / "local.json"
    before = plan.read_text()
    with socket.create_server(("127.0.0.1", 0)) as taken:
        assert local("--port", taken.getsockname()[1]).wait() == 1
    assert plan.read_text() == before, "the next start goes by it"
    second = local()
    assert second.wait() == 1
    assert re.fullmatch(r"redraft: the directory \S+ is in use by another process \(pid \d+\)", second.output)
    assert running.signal(signal.SIGTERM) == 0
    with socket.create_server(("127.0.0.1", 0)) as taken:
        third = local("--port", taken.getsockname()[1])
        assert (third.wait(), plan.read_text()) == (1, before)
    assert re.fullmatch(r"redraft: cannot listen on 127\.0\.0\.1 port \d+: Address already in use", third.output)


def test_a_new_cluster_with_a_missing_node_is_not_reported_as_ready(
    local: Callable[..., Local], tmp_path: Path
) -> None:
    (tmp_path / "cluster").mkdir()
    (tmp_path / "cluster" / "n2").write_text("")
    cluster = local("--port", 0, "--nodes", 2).wait_printed(
        "no leader yet, so writes will fail; see above why n2 exited"
    )
    assert "n2 cannot be used: it is not a directory" in cluster.output
    assert "n2 | exited with status 1; not restarting it" in cluster.output
    assert "ready; try:" not in cluster.output
    assert cluster.signal(signal.SIGINT) == 1


def test_invalid_arguments_give_a_one_line_error(local: Callable[..., Local], tmp_path: Path) -> None:
    (tmp_path / "cluster").mkdir()
    (tmp_path / "cluster" / "local.json").write_text('{"ports": [1, 2, 3], "secret": "s"}')
    (tmp_path / "file").write_text("")
    cluster, new, processes = tmp_path / "cluster", tmp_path / "new", tmp_path / "processes"
    processes.mkdir()
    (processes / "processes.json").write_text("")
    for words, directory, status, message in (
        (("--nodes", "5"), cluster, 2, f"redraft: {cluster} has a cluster of 3 nodes, not 5\n"),
        (("--nodes", "0"), new, 2, "redraft: --nodes must be from 1 to 99\n"),
        (("--port", "65535"), new, 2, "redraft: 3 ports starting at 65535 do not fit in the range 1-65535\n"),
        ((), tmp_path / "file", 1, f"redraft: the directory {tmp_path / 'file'} cannot be used: File exists\n"),
        (("--", "--port=1"), new, 2, "redraft: port is set per node; remove it from the options after --\n"),
        (("--", "--x", "1"), new, 2, "redraft: '--x 1': Bad directive or wrong number of arguments\n"),
        ((), processes, 1, f"redraft: {processes} belongs to a multi-process server; start it with --processes\n"),
    ):
        ended = local(*words, directory=directory)
        assert (ended.wait(), ended.lines) == (status, message.splitlines())


def test_the_cluster_secret_is_private(local: Callable[..., Local], tmp_path: Path) -> None:
    cluster = local("--port", 0, "--nodes", 1).wait_ready(1)
    path = tmp_path / "cluster" / "local.json"
    secret = json.loads(path.read_text())["secret"]
    assert len(secret) == 40
    assert path.stat().st_mode & 0o077 == 0
    for pid in cluster.pids.values():
        assert secret not in Path(f"/proc/{pid}/cmdline").read_text()
    assert cluster.signal(signal.SIGTERM) == 0


def test_modules_in_the_working_directory_are_not_imported(local: Callable[..., Local], tmp_path: Path) -> None:
    here = tmp_path / "here"
    here.mkdir()
    for name in ("socket", "json", "mmap", "trio", "msgspec", "redraft", "sitecustomize"):
        (here / f"{name}.py").write_text(f"open({str(here / 'executed')!r}, 'a').write({name + ' '!r})")
    cluster = local("--port", 0, "--nodes", 2, cwd=here).wait_ready(2)
    node = cluster.pids["n1"]
    eventually(lambda: Path(f"/proc/{node}/task/{node}/children").read_text().split())  # the keepalive process
    assert cluster.signal(signal.SIGTERM) == 0, cluster.output
    assert not (here / "executed").exists(), (here / "executed").read_text()
