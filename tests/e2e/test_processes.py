"""`redraft server --processes N`: a node for each core, and one port for clients."""

from __future__ import annotations

import os
import signal
import socket
from collections.abc import Callable, Iterator
from contextlib import ExitStack, suppress
from pathlib import Path

import pytest
import redis

from support.certificates import Authority
from support.command_line import redraft, redraft_json
from support.processes import Connection, Server, free_port
from support.real_cluster import TIMEOUT_SECONDS, eventually

COUNT = 3
KEYS = [f"key:{number}" for number in range(50)]


Boot = Callable[..., Server]


@pytest.fixture
def start(tmp_path: Path) -> Iterator[Boot]:
    """Starts `redraft server` with options, in a directory of the test."""
    with ExitStack() as stack:

        def start(directory: str, *options: object) -> Server:
            server = Server(tmp_path / directory, *map(str, options))
            stack.callback(lambda: server.stop() if server.process.poll() is None else None)
            return server

        yield start


def client(port: int, **options: object) -> redis.Redis:
    return redis.Redis(port=port, socket_timeout=TIMEOUT_SECONDS, **options)  # type: ignore[arg-type]


@pytest.mark.slow
def test_status_commands_describe_all_shards_at_a_node_without_the_first(start: Boot) -> None:
    port = free_port(3)
    start("data", "--port", port, "--processes", 2, "--replicas", 1).wait_printed("ready; try")
    second, where = client(port + 2), ("-a", f"127.0.0.1:{port + 2}")
    assert second.mset({"b": 1, "a": 1, "{a}2": 1})
    shards = redraft_json("shards", *where)
    assert [(shard["replicas"], shard["keys"]) for shard in shards] == [([1], 1), ([2], 2)]
    assert all(shard["commit-index"] for shard in shards)
    raft = second.info("raft")
    assert (raft["raft_role"], raft["raft_leader_id"], raft["raft_shards_held"]) == ("leader", 2, 1)
    assert raft["raft_applied_index"] >= shards[1]["applied-index"] > 0
    eventually(
        lambda: redraft("health", *where)[1].startswith(
            "well: all 2 shards have a leader, all 2 nodes answer; survives no"
        )
    )
    nodes = redraft_json("status", *where)["nodes"]
    assert [(row["shards-held"], row["shards-led"], row["applied-index"] > 0) for row in nodes] == [(1, 1, True)] * 2


@pytest.mark.slow
def test_the_shared_port_inspects_and_stops_all_processes(start: Boot) -> None:
    port = free_port(3)
    server = start("data", "--port", port, "--processes", 2, "--replicas", 1)
    server.wait_printed("ready; try")
    direct, shared = [Connection(port + number) for number in (1, 2)], client(port)
    ids = {each("CLIENT", "ID") for each in direct}
    assert [each("MSET", "a", 1, "b", 2) for each in direct] == [b"OK"] * 2
    listed, info = shared.pipeline().client_list().info("all").execute()  # type: ignore[union-attr]
    assert len(ids & {int(each["id"]) for each in listed}) == 2
    assert (info["cmdstat_mset"]["calls"], info["db0"]["keys"], info["processes_responding"]) == (2, 2, 2)
    with pytest.raises(EOFError):
        Connection(port)("SHUTDOWN", "NOSAVE")
    assert server.process.wait(TIMEOUT_SECONDS) == 0


@pytest.mark.slow
@pytest.mark.parametrize("mode", ["WRITE", "ALL"])
def test_a_pause_holds_for_a_restarted_process(start: Boot, mode: str) -> None:
    port = free_port(3)
    server = start("data", "--port", port, "--processes", 2, "--replicas", 1)
    server.wait_printed("ready; try")
    admin = client(port)
    eventually(lambda: "processes_responding" in str(admin.info("stats")))
    other = port + 1 if admin.info("server")["tcp_port"] == port + 2 else port + 2  # type: ignore[index]
    pid = client(other).info("server")["process_id"]  # type: ignore[index]
    assert admin.execute_command("CLIENT PAUSE", 2**63 - 1, mode)
    os.kill(pid, signal.SIGKILL)
    eventually(lambda: server.output.count("Ready to accept") == 3)
    with socket.create_connection(("127.0.0.1", other), TIMEOUT_SECONDS) as writer:
        key = "b" if other == port + 1 else "a"  # in that process's own shard
        writer.sendall(f"SET {key} 1\r\n".encode())
        if mode == "WRITE":
            assert [client(other).get(key) for _ in range(3)] == [None] * 3
        assert admin.client_unpause()
        assert writer.recv(100) == b"+OK\r\n"


@pytest.mark.slow
def test_processes_share_a_keyspace_and_a_port_and_are_restarted_on_failure(start: Boot) -> None:
    port = free_port(COUNT + 1)
    server = start("data", "--port", port, "--processes", COUNT, "--replicas", 1)
    server.wait_printed("ready; try")
    for number in range(1, COUNT + 1):
        known = client(port + number).execute_command("CLUSTER", "NODES")
        assert known.count(b"\n") == COUNT, known
    assert client(port).mset({key: key for key in KEYS})
    assert [shard["replicas"] for shard in redraft_json("shards", "-a", f"127.0.0.1:{port}")] == [[1], [2], [3]]
    asked = {client(port).info("server")["tcp_port"] for _ in range(50)}  # type: ignore[index]
    assert asked == {port + number for number in range(1, COUNT + 1)}
    os.kill(client(port + 2).info("server")["process_id"], signal.SIGKILL)  # type: ignore[index]
    server.wait_printed("p2 | was killed by SIGKILL; restarting it")
    eventually(lambda: "p2" in server.output.rpartition("Ready to accept")[0].rpartition("restarting it")[2])

    def has_all() -> bool:
        with suppress(redis.exceptions.ClusterDownError):  # allow for a loaded machine
            return client(port + 1).mget(KEYS) == [key.encode() for key in KEYS]
        return False

    eventually(has_all)
    with pytest.raises(EOFError):
        Connection(port + 1)("SHUTDOWN")
    server.wait_printed("p1 | exited with status 0; not restarting it")
    assert server.stop() == 0
    assert server.output.count("shutdown complete") == COUNT
    assert redraft("server", "--dir", server.directory) == (
        1,
        f"redraft: {server.directory} belongs to a multi-process server; start it with --processes\n",
    )


@pytest.mark.slow
def test_processes_with_a_password_become_ready_once_they_know_the_leaders(start: Boot) -> None:
    server = start("data", "--port", free_port(3), "--processes", 2, "--requirepass", "p")
    server.wait_printed("ready; try")
    assert "shard 1: node" in server.output.partition("ready; try")[0]


@pytest.mark.slow
def test_a_port_shared_by_another_server_is_rejected(start: Boot) -> None:
    """Otherwise clients would reach either of two data sets at random."""
    port = free_port(4)
    start("data", "--port", port, "--processes", 1, "--shared-port", port + 1).wait_ready()
    other = start("other", "--port", port + 1, "--processes", 1 + 1)
    assert other.wait() == 1
    assert other.output == f"redraft: cannot listen on 127.0.0.1 port {port + 1}: Address already in use"


@pytest.mark.slow
def test_processes_work_with_tls(start: Boot, tmp_path: Path) -> None:
    port, authority = free_port(3), Authority(tmp_path / "ca")
    tls = authority.options("node", "--tls-cluster", "yes")
    server = start("data", "--tls-port", port, *tls, "--processes", 2, "--replicas", 1)
    server.wait_printed("ready; try: redis-cli --tls")
    for each in (port, port + 1, port + 2):
        assert client(each, **authority.client_options()).mset(dict.fromkeys(KEYS, each))
    assert server.stop() == 0


@pytest.mark.slow
def test_the_processes_of_two_machines_are_one_cluster(start: Boot) -> None:
    """Each shard has a replica on both machines."""
    ports = free_port(3), free_port(3)
    machines = ",".join(f"{number}=127.0.0.1:{port}" for number, port in enumerate(ports, 1))
    servers = [
        start(f"m{number}", "--port", port, "--processes", 2, "--initial-cluster", machines, "--replicas", 2,
              "--zone", f"m{number}", "--cluster-secret", "s")
        for number, port in enumerate(ports, 1)
    ]  # fmt: skip
    for server in servers:
        server.wait_printed("ready; try")
    assert client(ports[1]).mset({key: key for key in KEYS})
    shards = redraft_json("shards", "-a", f"127.0.0.1:{ports[0]}")
    assert [shard["replicas"] for shard in shards] == [[1, 2], [3, 4]] * 2


@pytest.mark.slow
def test_existing_single_node_data_is_not_ignored(start: Boot) -> None:
    server = start("data").wait_ready()
    assert server.stop() == 0
    status, text = redraft("server", "--dir", server.directory, "--processes", 2)
    assert (status, f"{server.directory} belongs to a single node" in text) == (1, True)


@pytest.mark.parametrize(
    ("options", "text"),
    [
        (("--port", 1, "--tls-port", 2), "processes share one port; set port or tls-port, and the other to 0"),
        (("--port", 0), "processes share one port; set port or tls-port, and the other to 0"),
        (("--port", 0, "--tls-port", 2), "processes reach each other by the tls-port as well: set tls-cluster to yes"),
        (
            ("--port", 1, "--processes", "auto", "--initial-cluster", "1=a:1"),
            "initial-cluster needs the same process count on all machines; set processes to a number, not auto",
        ),
        (("--port", 1, "--bind", "*"), "other nodes cannot connect to a wildcard address; set --announce-address"),
    ],
)
def test_conflicting_options_give_a_one_line_error(tmp_path: Path, options: tuple[object, ...], text: str) -> None:
    status, printed = redraft("server", "--dir", tmp_path / "data", "--processes", 2, *options)
    assert status in (1, 2)
    assert printed == f"redraft: {text}\n"
