"""Creating a cluster of real processes and changing its membership with the operator's tools."""

from __future__ import annotations

import json
import shutil
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from redis.exceptions import BusyLoadingError, ClusterDownError

from redraft import __version__
from redraft.levels import NEWEST
from support.command_line import redraft, redraft_json
from support.processes import Server, free_port
from support.real_cluster import eventually

pytestmark = pytest.mark.slow

TIMEOUT_SECONDS = 120
LISTENS_LONG = f"""
from redraft.__main__ import main
from redraft.server.startup import member_probe
member_probe.LISTEN_SECONDS = {TIMEOUT_SECONDS}
raise SystemExit(main())
"""
"""Run `redraft`, allowing for nodes that connect late on a loaded machine."""


class Nodes:
    """Processes that are started one after the other."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self.servers: list[Server] = []

    def start(self, name: str, *arguments: str) -> Server:
        port = ("--port", str(free_port()))  # reserved while the node is down
        server = Server(self.directory / name, *port, "--cluster-secret", "s", "--loglevel", "verbose", *arguments)
        self.servers.append(server)
        return server.wait_ready()

    def found(self, name: str, *arguments: str) -> Server:
        return self.start(name, "--bootstrap", *arguments)

    def join(self, name: str, to: Server, *arguments: str) -> Server:
        return self.start(name, "--join", f"127.0.0.1:{to.port}", *arguments)

    def stop(self) -> None:
        for server in self.servers:
            if server.process.poll() is None:
                server.kill()


@pytest.fixture
def nodes(tmp_path: Path) -> Iterator[Nodes]:
    nodes = Nodes(tmp_path)
    yield nodes
    nodes.stop()


@pytest.fixture(scope="module")
def watched(tmp_path_factory: pytest.TempPathFactory) -> Iterator[list[Server]]:
    """A shared three-node cluster for tests that only read or transfer leadership."""
    nodes = Nodes(tmp_path_factory.mktemp("watched"))
    yield three(nodes)
    nodes.stop()


@pytest.fixture(scope="module")
def alone(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Server]:
    """A shared single node for read-only tests."""
    nodes = Nodes(tmp_path_factory.mktemp("alone"))
    yield nodes.found("n1")
    nodes.stop()


def asked(server: Server, *words: str) -> Any:
    return redraft_json(*words, "--node-address", f"127.0.0.1:{server.port}")


def roles(server: Server) -> dict[int, str]:
    return {member["id"]: member["role"] for member in asked(server, "members")}


def wait_voters(server: Server, leader: int, *others: int) -> None:
    """Wait until these nodes are the voters, then make `leader` lead: under load another may have been elected."""

    def so() -> bool:
        found = roles(server)
        if set(found) != {leader, *others} or set(found.values()) - {"leader", "voter"}:
            return False
        if found[leader] != "leader":
            redraft("transfer-leader", leader, "--node-address", f"127.0.0.1:{server.port}")
        return found[leader] == "leader"

    eventually(so)


def three(nodes: Nodes) -> list[Server]:
    """Start one node and join two more, the second through the first joiner."""
    first = nodes.found("n1")
    first.client().mset({f"key:{number}": number for number in range(100)})
    second = nodes.join("n2", first)
    wait_voters(first, 1, 2)
    third = nodes.join("n3", second)
    wait_voters(third, 1, 2, 3)
    servers = [first, second, third]
    eventually(lambda: all_know_the_same(servers))
    return servers


def all_know_the_same(servers: list[Server]) -> bool:
    """Whether all nodes are connected and agree on roles and metadata at the newest feature level. `redraft members`
    shows only the leader's view."""
    views = [server.client().execute_command("REDRAFT", "VIEW") for server in servers]
    tables = [asked(server, "table") for server in servers]
    return (
        all(member[b"reachable"] for view in views for member in view)
        and len({tuple(member[b"role"] for member in view) for view in views}) == 1
        and all(table == tables[0] for table in tables)
        and tables[0]["level"] == NEWEST
    )


def test_nodes_join_catch_up_and_become_voters(nodes: Nodes) -> None:
    servers = three(nodes)
    for server in servers:
        assert server.client().dbsize() == 100
    servers[0].kill()
    eventually(lambda: "leader" in [role for node, role in roles(servers[2]).items() if node != 1])
    assert servers[2].client().get("key:7") == b"7"
    # They keep their identity across a restart.
    servers[1].kill()
    again = nodes.start("n2", "--port", str(servers[1].port))
    eventually(lambda: "leader" in roles(again).values())
    assert again.client(socket_timeout=TIMEOUT_SECONDS).set("after", "1")


def test_a_node_can_join_after_all_initial_members_have_left(nodes: Nodes) -> None:
    """Its initial state lists only those members, so it must respond to an unknown leader."""
    first = nodes.found("n1")
    second = nodes.join("n2", first)
    wait_voters(first, 1, 2)
    assert asked(first, "leave") == {"removed": 1}
    assert first.wait() == 0
    third = nodes.join("n3", second)
    wait_voters(second, 2, 3)
    assert third.client(socket_timeout=TIMEOUT_SECONDS).incr("n") == 1


def test_a_joining_node_catches_up_from_a_snapshot(nodes: Nodes) -> None:
    first = nodes.found("n1", "--log-retain-entries", "1")
    for number in range(50):
        first.client().set(f"key:{number}", number)
    first.client().execute_command("SAVE")
    second = nodes.join("n2", first)
    second.wait_printed("installing the snapshot")
    wait_voters(first, 1, 2)
    assert second.client().execute_command("DEBUG", "DIGEST") == first.client().execute_command("DEBUG", "DIGEST")


def test_a_joining_node_serves_no_read_before_it_has_the_data(nodes: Nodes) -> None:
    """Jepsen's #30: empty lists from nodes that had just been added."""
    first = nodes.found("n1", "--log-retain-entries", "1")
    first.client().rpush("list", *range(100))
    first.client().execute_command("SAVE")
    second = nodes.join("n2", first)
    answers = []

    def has_become_a_voter() -> bool:
        is_voter = sorted(roles(first).values()) == ["leader", "voter"]
        client = second.client(socket_timeout=TIMEOUT_SECONDS)
        for ask in (lambda: client.llen("list"), lambda: client.execute_command("EXISTS", "list") * 100):
            try:
                answers.append(ask())
            except ClusterDownError, BusyLoadingError:
                answers.append("refused")
        return is_voter

    eventually(has_become_a_voter)
    assert {*answers} <= {100, "refused"}
    assert answers[-1] == 100


def test_leadership_can_be_transferred(watched: list[Server]) -> None:
    servers = watched
    assert asked(servers[0], "transfer-leader", "3") == {"leader-id": 3}
    eventually(lambda: asked(servers[1], "status")["leader-id"] == 3)
    status = asked(servers[1], "status")
    assert status["feature-level"] == NEWEST
    assert [node["version"] for node in status["nodes"]] == [__version__] * 3
    assert servers[1].client().incr("n") == 1
    wait_voters(servers[0], 1, 2, 3)


def test_nodes_are_removed_alive_or_dead(nodes: Nodes) -> None:
    servers = three(nodes)
    servers[2].kill()
    assert asked(servers[1], "remove", "3") == {"removed": 3}
    wait_voters(servers[0], 1, 2)
    assert asked(servers[1], "leave") == {"removed": 2}
    eventually(lambda: roles(servers[0]) == {1: "leader"})
    assert servers[0].client().incr("n") == 1
    assert servers[1].wait() == 0
    assert "this node was removed from the cluster" in servers[1].output
    # A node that was removed while down is notified when it returns.
    again = Server(servers[2].directory, "--cluster-secret", "s", "--port", str(servers[2].port))
    assert again.wait() == 1
    assert "node 1 says: node 3 was removed from the cluster" in again.output
    assert "Traceback" not in again.output


def test_a_leader_leaves_while_clients_write(nodes: Nodes) -> None:
    servers = three(nodes)
    assert asked(servers[0], "leave") == {"removed": 1}
    eventually(lambda: roles(servers[1]) in ({2: "leader", 3: "voter"}, {2: "voter", 3: "leader"}))
    assert servers[2].client(socket_timeout=TIMEOUT_SECONDS).incr("n") == 1


def test_a_node_can_replace_another(nodes: Nodes) -> None:
    servers = three(nodes)
    fourth = nodes.join("n4", servers[0])
    assert asked(servers[1], "replace", "3", "4") == {"removed": 3}
    eventually(lambda: set(roles(servers[0])) == {1, 2, 4})
    assert servers[2].wait() == 0
    assert fourth.client().dbsize() == 100


def test_a_node_that_lost_its_data_is_fenced(nodes: Nodes) -> None:
    servers = three(nodes)
    servers[2].kill()
    shutil.rmtree(servers[2].directory)
    members = ",".join(f"{number}=127.0.0.1:{server.port}" for number, server in enumerate(servers, 1))
    identity = json.loads((servers[0].directory / "node.json").read_text())
    wiped = {"format": 1, "node_id": 3, "cluster_id": identity["cluster_id"], "first_voters": [1, 2, 3]}
    servers[2].directory.mkdir()
    (servers[2].directory / "node.json").write_text(json.dumps(wiped | {"incarnation": "another"}))
    again = Server(servers[2].directory, "--initial-cluster", members, "--node-id", "3", "--cluster-secret", "s")
    assert again.wait() == 1
    assert "node 3 has a different data directory than before; remove the node, then rejoin" in again.output
    address = f"127.0.0.1:{servers[2].port}"
    status, text = redraft("members", "--node-address", f"127.0.0.1:{servers[0].port}")
    assert status == 0
    assert address in text


def test_a_cloned_node_is_stopped_and_a_node_of_another_cluster_is_ignored(nodes: Nodes) -> None:
    servers = three(nodes)
    copied = nodes.directory / "copy"
    shutil.copytree(servers[1].directory, copied)
    copy = Server(copied, "--cluster-secret", "s", "--loglevel", "verbose")
    assert copy.wait() == 1
    assert (
        f"is already running at 127.0.0.1:{servers[1].port}; only one copy of a data directory may run" in copy.output
    )
    assert copy.output.count("only one copy") == 1
    assert servers[1].process.poll() is None
    assert "the link to node 2 is lost" not in servers[0].output + servers[2].output
    servers[2].kill()
    shutil.rmtree(servers[2].directory)
    again = Server(servers[2].directory, "--cluster-secret", "s", "--require-bootstrap", "yes")
    assert again.wait() == 1
    assert "has no data: use --bootstrap to start a new cluster" in again.output
    nodes.found("elsewhere").stop()
    nodes.start("elsewhere", "--port", str(servers[2].port))
    row = asked(servers[0], "status")["nodes"][2]
    assert (row["answers"], row["state"], row["term"]) == (0, "of another cluster", None)


@pytest.mark.parametrize("how", ["", "--cluster-secret s", "--cluster-secret s --initial-cluster 1={}"])
def test_a_wiped_initial_member_does_not_bootstrap_again(nodes: Nodes, how: str) -> None:
    port = free_port()
    words = how.format(f"127.0.0.1:{port}").split()
    command = ("--port", str(port), *words)
    first = Server(nodes.directory / "n1", *command).wait_ready()
    second = Server(nodes.directory / "n2", *words[:2], "--join", f"127.0.0.1:{first.port}")
    nodes.servers += [first, second]
    wait_voters(first, 1, 2)
    first.kill()
    shutil.rmtree(first.directory)
    again = subprocess.run(
        [sys.executable, "-c", LISTENS_LONG, "server", "--dir", first.directory, *command],
        capture_output=True, text=True, timeout=TIMEOUT_SECONDS, check=False,
    )  # fmt: skip
    assert again.returncode == 1
    assert "a node at 127.0.0.1 considers this address a member of its cluster" in again.stderr
    assert not first.directory.exists()


def test_a_wiped_multi_process_server_does_not_bootstrap_again(nodes: Nodes) -> None:
    port = free_port(3)
    command = ("--port", str(port), "--processes", "2", "--cluster-secret", "s")
    first = Server(nodes.directory / "m1", *command)
    try:
        first.wait_printed("ready; try")
        later = Server(nodes.directory / "n3", "--cluster-secret", "s", "--join", f"127.0.0.1:{port + 1}")
        nodes.servers.append(later)
        later.wait_printed(f"connected to node 1 at 127.0.0.1:{port + 1}")
    finally:
        first.stop()
    shutil.rmtree(first.directory)
    with subprocess.Popen(
        [sys.executable, "-c", LISTENS_LONG, "server", "--dir", first.directory, *command],
        stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True,
    ) as again:  # fmt: skip
        assert again.stdout is not None
        output = again.stdout.readline()
        again.terminate()
    assert "considers this address a member of its cluster" in output
    assert not list(first.directory.iterdir())


def test_every_metadata_version_can_be_shown(watched: list[Server]) -> None:
    first, _, third = watched
    newest = asked(third, "table")
    assert [node["id"] for node in newest["nodes"]] == [1, 2, 3]
    assert newest["shards"] == [{"id": 1, "slots": ["0-16383"], "replicas": [1, 2, 3], "leaving": [], "left": []}]
    assert [node["id"] for node in asked(first, "table", "1")["nodes"]] == [1]
    status, text = redraft("table", "--node-address", f"127.0.0.1:{first.port}")
    assert status == 0
    lines = text.splitlines()
    assert lines[0] == f"version {newest['version']}, feature level {NEWEST}"
    assert lines[1].split() == ["id", "address", "incarnation", "leaving", "successor", "level"]
    ports = [server.port for server in watched]
    assert [line.split()[:2] for line in lines[2:5]] == [[str(n + 1), f"127.0.0.1:{ports[n]}"] for n in range(3)]
    assert lines[5:7] == ["shard 1: slots 0-16383 on nodes 1 2 3", "setting replicas: all"]


def test_invalid_requests_are_rejected(alone: Server, tmp_path: Path) -> None:
    address = ("--node-address", f"127.0.0.1:{alone.port}")
    for words, status, message in (
        (("remove", "9"), 4, "node 9 is not a member"),
        (("remove", "1"), 4, "node 1 is the last node"),
        (("promote", "1"), 4, "node 1 is a voter already"),
        (("promote", "0"), 4, "node id must be a positive integer"),
    ):
        found, text = redraft(*words, *address)
        assert found == status, text
        assert message in text
    assert redraft("members", "--node-address", "127.0.0.1:1")[0] == 3
    assert redraft("members", "--node-address", "nowhere:")[0] == 2
    stranger = Server(tmp_path / "x", "--join", f"127.0.0.1:{alone.port}", "--cluster-secret", "other")
    assert stranger.wait() == 1
    assert "wrong cluster secret" in stranger.output


def test_any_node_reports_the_status_of_all_nodes_including_dead_ones(nodes: Nodes) -> None:
    first, second, third = three(nodes)
    found = asked(second, "status")
    assert (found["node-id"], found["leader-id"]) == (2, 1)
    assert [(row["id"], row["role"], row["answers"], row["term"]) for row in found["nodes"]] == [
        (1, "leader", 1, found["term"]), (2, "voter", 1, found["term"]), (3, "voter", 1, found["term"]),
    ]  # fmt: skip
    eventually(lambda: len({row["applied-index"] for row in asked(third, "status")["nodes"]}) == 1)
    digests = {tuple(server.client().execute_command("REDRAFT", "DIGEST")) for server in nodes.servers}
    assert len(digests) == 1, digests
    third.kill()
    first.client().set("k", "v")
    dead = asked(first, "status")["nodes"][2]
    assert (dead["answers"], dead["term"], dead["lag"] > 0) == (0, None, True)
    status, text = redraft("status", "--node-address", f"127.0.0.1:{first.port}")
    assert status == 0
    assert text.splitlines()[1].split()[:4] == ["id", "address", "role", "answers"]


def test_members_prints_a_human_readable_table(alone: Server) -> None:
    status, text = redraft("members", "--node-address", f"127.0.0.1:{alone.port}")
    assert status == 0
    assert text.splitlines()[0].split() == [
        "id",
        "address",
        "role",
        "match-index",
        "lag",
        "state",
        "reachable",
        "snapshot",
        "forgetful",
        "stall",
        "slow",
    ]
    assert text.splitlines()[1].split()[:3] == ["1", f"127.0.0.1:{alone.port}", "leader"]
