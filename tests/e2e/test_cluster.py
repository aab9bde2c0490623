"""A cluster of three real processes."""

from __future__ import annotations

import time
from collections.abc import Callable, Iterator
from pathlib import Path
from runpy import run_path

import pytest
import redis

from redraft.node.transport.handshake import VERSION
from redraft.shard.entry import pack
from support.processes import Connection, ReplyError, Server, free_port
from support.real_cluster import TIMEOUT_SECONDS, RealCluster, digest, eventually, insist, is_lost_leader_error

pytestmark = pytest.mark.slow


@pytest.fixture(scope="module")
def running(tmp_path_factory: pytest.TempPathFactory) -> Iterator[RealCluster]:
    """A cluster shared by the tests whose only side effect is to kill nodes."""
    cluster = RealCluster(tmp_path_factory.mktemp("cluster"))
    yield cluster
    cluster.stop()


@pytest.fixture
def cluster(running: RealCluster) -> RealCluster:
    """Three nodes; one leads."""
    running.start_empty()
    return running


@pytest.mark.smoke
def test_any_node_accepts_any_command(cluster: RealCluster) -> None:
    for node in cluster.ports:
        client = cluster.client(node)
        with client.pipeline(transaction=True) as pipe:
            assert pipe.incr("n").set(f"key:{node}", "v").get("n").execute() == [node, True, b"%d" % node]
    for node in cluster.ports:
        assert sorted(cluster.client(node).scan_iter("key:*")) == [b"key:1", b"key:2", b"key:3"]


@pytest.mark.smoke
def test_a_killed_leader_loses_nothing_that_was_acknowledged(cluster: RealCluster) -> None:
    acknowledged = unknown = 0
    for _ in range(3):
        leader = cluster.leader()
        client = cluster.client(cluster.others(leader)[0])
        for _ in range(50):
            acknowledged += bool(client.incr("n"))
        cluster.servers[leader].kill()
        deadline = time.monotonic() + TIMEOUT_SECONDS
        while True:
            try:
                acknowledged += bool(client.incr("n"))
                break
            except redis.ResponseError as error:
                if not is_lost_leader_error(error) or time.monotonic() > deadline:
                    raise
                unknown += str(error).startswith("UNKNOWN ")
        cluster.start(leader)
    count = int(cluster.client(1).get("n") or 0)  # type: ignore[arg-type]
    assert acknowledged <= count <= acknowledged + unknown


def test_the_documented_idempotent_write_is_applied_once(cluster: RealCluster, tmp_path: Path) -> None:
    page = (Path(__file__).parents[2] / "docs" / "reference" / "clients.md").read_text()
    (tmp_path / "once.py").write_text("import" + page.partition("```python\nimport")[2].partition("```")[0])
    once = run_path(str(tmp_path / "once.py"))["once"]
    leader = cluster.leader()
    client = cluster.client(cluster.others(leader)[0])
    for number in range(1, 51):
        assert once(client, "INCRBY", "account", 1) == number
        if number == 20:
            cluster.servers[leader].kill()
    assert client.get("account") == b"50"


def test_a_script_at_the_leader_is_killed_from_any_node(cluster: RealCluster) -> None:
    leader = cluster.leader()
    follower = cluster.others(leader)[0]
    cluster.client(leader).config_set("busy-reply-threshold", 100)
    caller, other = (Connection(cluster.ports[follower]) for _ in range(2))
    witness = Connection(cluster.ports[leader])
    assert str(other("SCRIPT", "KILL")).startswith("NOTBUSY ")
    caller.send(pack((b"EVAL", b"while true do end", b"0")))
    eventually(lambda: str(witness("GET", "k")).startswith("BUSY "))
    assert other("SCRIPT", "KILL") == b"OK"
    assert str(caller.read()).startswith("ERR Script killed by user with SCRIPT KILL...")
    assert str(other("SCRIPT", "KILL")).startswith("NOTBUSY ")
    assert other("SET", "k", "v") == b"OK"


def test_data_survives_a_full_cluster_restart(cluster: RealCluster) -> None:
    cluster.client(1).mset({f"key:{n}": n for n in range(1000)})
    for node in cluster.ports:
        cluster.servers[node].kill()
    for node in cluster.ports:
        cluster.start(node)
    assert cluster.client(2).dbsize() == 1000


def test_a_follower_catches_up_after_downtime(cluster: RealCluster) -> None:
    away = cluster.others(cluster.leader())[0]
    cluster.servers[away].kill()
    client = cluster.client(cluster.leader())
    for number in range(100):
        insist(client, "SET", f"key:{number}", "x")
    cluster.start(away)
    eventually(lambda: cluster.raft(away)["raft_applied_index"] == cluster.raft(cluster.leader())["raft_applied_index"])


def test_a_node_with_a_wrong_secret_is_rejected(cluster: RealCluster) -> None:
    follower = cluster.others(cluster.leader())[0]
    cluster.servers[follower].kill()
    server = cluster.start(follower, secret="wrong")
    server.wait_printed("wrong cluster secret: this node has a cluster-secret that node")
    assert cluster.client(cluster.leader()).set("k", "v")
    assert cluster.raft(follower)["raft_leader_id"] == 0
    server.kill()


@pytest.mark.parametrize(
    ("line", "message"),
    [
        (b"REDRAFT PEER %b other 2 1 00" % VERSION, "it belongs to another cluster"),
        (b"REDRAFT PEER 9 other 2 1 00", "it uses protocol version 9"),
        (b"REDRAFT PROOF x 00 FRAMES h:1", "wrong cluster secret"),
    ],
)
def test_an_invalid_handshake_is_rejected(cluster: RealCluster, line: bytes, message: str) -> None:
    reply = Connection(cluster.ports[1])(*line.split())
    assert isinstance(reply, ReplyError)
    assert message in str(reply)


def test_a_node_is_identified_by_its_port_at_bootstrap_and_later_by_its_directory(tmp_path: Path) -> None:
    ports = [free_port(), free_port()]
    members = ",".join(f"{number}=127.0.0.1:{port}" for number, port in zip((7, 8), ports, strict=True))
    for started in (1, 2):
        where = [("--port", str(port), "--initial-cluster", members) for port in ports]
        servers = [Server(tmp_path / each[1], *each).wait_ready() for each in where]
        try:
            clients = [server.client() for server in servers]
            assert insist(clients[0], "SET", "started", started)
            assert [client.info("raft")["raft_node_id"] for client in clients] == [7, 8]
        finally:
            for server in servers:
                server.stop()


def test_a_follower_behind_the_compacted_log_gets_a_snapshot(tmp_path: Path) -> None:
    few = ("--log-retain-entries", "10", "--flush-dirty-keys", "50")
    cluster = RealCluster(tmp_path)
    try:
        for node in cluster.ports:
            cluster.start(node, *few)
        leader = cluster.leader()
        away = cluster.others(leader)[0]
        cluster.servers[away].kill()
        client = cluster.client(leader)
        for number in range(200):
            insist(client, "SET", f"key:{number % 100}", number)
        client.rpush("list", *range(1000))
        for node in cluster.others(away):
            cluster.ask(node, "SAVE")  # the log is compacted after a flush
        server = cluster.start(away, *few)
        for number in range(100):
            insist(client, "SET", f"later:{number}", number)
        server.wait_printed("installing the snapshot")
        eventually(lambda: digest(cluster, away) == digest(cluster, leader))
        # The follower is a full member again, even after a power failure.
        server.kill()
        cluster.start(away, *few)
        insist(client, "SET", "last", "one")
        eventually(lambda: digest(cluster, away) == digest(cluster, leader))
    finally:
        cluster.stop()


def test_keys_are_migrated_through_any_node(cluster: RealCluster, start: Callable[..., Server]) -> None:
    target = start()
    for node in cluster.ports:
        client = cluster.client(node)
        insist(client, "MSET", "a", node, "b", node)
        assert insist(client, "MIGRATE", "127.0.0.1", target.port, "", 0, 5000, "REPLACE", "KEYS", "a", "b") == b"OK"
        assert client.exists("a", "b") == 0
        assert target.client().mget("a", "b") == [b"%d" % node] * 2
