"""The advice of `status`, `recover` and `restore` leads back to a healthy cluster when followed as printed."""

from __future__ import annotations

import re
import shlex
import shutil
from collections.abc import Iterator
from pathlib import Path

import pytest
import redis

from redraft.cluster.advice import RECOVER
from redraft.levels import NEWEST
from support.command_line import redraft, redraft_json
from support.http_harness import fetch
from support.processes import Server, free_port
from support.real_cluster import eventually, insist

pytestmark = pytest.mark.slow

KEYS = ("b", "a")
"""A key of the first shard and one of the last."""


class Operator:
    """Runs servers, and the commands in printed advice with their placeholders filled in."""

    def __init__(self, path: Path) -> None:
        self.path = path
        self.options: dict[int, dict[str, object]] = {}
        """Each machine's original options."""
        self.servers: dict[int, Server] = {}

    def create(self, machines: int, **options: object) -> None:
        ports = {number: free_port(4) for number in range(1, machines + 1)}
        members = ",".join(f"{number}=127.0.0.1:{port}" for number, port in ports.items())
        common = {name.replace("_", "-"): value for name, value in options.items()}
        for number, port in ports.items():
            identity = {"node-id": number, "initial-cluster": members, "cluster-secret": "s"} if machines > 1 else {}
            self.options[number] = {"port": port, **identity, **common}
            self._start(number, [], [])
        self.wait_healthy(machines * int(str(options.get("processes", 1))))
        for key in KEYS:
            self.ask("SET", key, "old")

    def _start(self, machine: int, omitted: list[str], words: list[str]) -> None:
        kept = [
            str(word)
            for name, value in self.options[machine].items()
            if name not in omitted
            for word in (f"--{name}", value)
        ]
        self.servers[machine] = Server(self.path / f"n{machine}", *kept, *words)

    @property
    def address(self) -> str:
        return f"127.0.0.1:{self.options[1]['port']}"

    def ask(self, *words: str) -> object:
        with redis.Redis.from_url(f"redis://{self.address}") as client:
            return insist(client, *words)

    def wait_healthy(self, nodes: int) -> None:
        def is_healthy() -> bool:
            for server in self.servers.values():
                assert server.process.poll() is None, server.output
            if redraft("health", "-a", self.address)[0]:
                return False
            found = redraft_json("status", "-a", self.address)
            voters = sum(each["role"] in ("leader", "voter") for each in found["nodes"])
            return (voters, found["feature-level"], found["under-replicated"]) == (nodes, NEWEST, [])

        eventually(is_healthy)

    def lose(self, machine: int) -> None:
        server = self.servers.pop(machine)
        server.kill()
        shutil.rmtree(server.directory)

    def status(self, expected: str) -> str:
        """Wait until `redraft status` advises a command, and return its output."""
        outputs = []

        def is_advised() -> bool:
            outputs.append(redraft("status", "-a", self.address)[1])
            return f": redraft {expected}" in outputs[-1]

        eventually(is_advised)
        return outputs[-1]

    def _command(self, advice: str, beginning: str) -> tuple[list[str], list[str]]:
        """Return the last such command, and the options that the text before it says to omit."""
        *_, match = re.finditer(f": redraft ({beginning}.*)", advice)
        placeholders = {
            "SURVIVOR...": sorted(self.path.glob("n?")),
            "NEW": [self.path / "new node"],
            "EMPTY": [self.path / f"empty{len(self.servers)}"],
            "SAME": [self.path / "n1"],
            "BACKUP": [self.path / "backup"],
            "HOST:PORT": [self.address],
        }
        words = [str(each) for word in shlex.split(match[1]) for each in placeholders.get(word, [word])]
        exceptions = re.findall("except ([a-z, -]+)", advice[: match.start()])
        return words, exceptions[-1].split(", ") if exceptions else []

    def run(self, advice: str, subcommand: str, *more: str) -> str:
        status, output = redraft(*self._command(advice, subcommand)[0], *more)
        assert status == 0, output
        return output

    def start_first(self, advice: str) -> None:
        words, omitted = self._command(advice, "server --dir (?!EMPTY)")
        self._start(1, omitted, words[1:])
        self.wait_healthy(1)

    def join(self, advice: str, machine: int, *more: str, directory: str = "EMPTY") -> None:
        words, omitted = self._command(advice, f"server --dir {directory}")
        self._start(machine, omitted, [*words[1:], *more])

    def stop(self) -> None:
        while self.servers:
            self.servers.popitem()[1].stop()


@pytest.fixture
def operator(tmp_path: Path) -> Iterator[Operator]:
    operator = Operator(tmp_path)
    yield operator
    operator.stop()


def test_a_wiped_node_is_replaced_at_its_address_and_can_lead(operator: Operator) -> None:
    operator.create(3, initial_shards=2)
    operator.lose(3)
    advice = operator.status("remove 3")
    assert "2 under-replicated (shards 1-2)" in advice
    assert "recover" not in advice
    operator.run(advice, "remove")
    operator.join(advice, 3, "--http-port", "0")
    operator.wait_healthy(3)
    assert operator.ask("MGET", *KEYS) == [b"old", b"old"]

    port = operator.servers[3].wait_http_port()
    eventually(lambda: redraft("transfer-leader", 4, "--shard", 2, "-a", operator.address)[0] == 0)
    eventually(lambda: fetch(port, "PUT", "/shards/1/leader", b'{"node": 4}').status == 204)
    assert [(each["leader-id"], each["pinned"]) for each in redraft_json("shards", "-a", operator.address)] == [
        (4, 1)
    ] * 2
    assert [each["shards-led"] for each in fetch(port, "GET", "/cluster").json["nodes"]] == [0, 0, 2]
    for shard, body, status in (("x", b'{"node": 4}', 404), ("1", b"4", 400), ("1", b'{"node": 3}', 409)):
        assert fetch(port, "PUT", f"/shards/{shard}/leader", body).status == status


def test_the_survivor_of_a_lost_majority_becomes_a_cluster(operator: Operator) -> None:
    operator.create(2)
    operator.lose(2)
    advice = operator.status("recover")
    assert "redraft remove" not in advice
    operator.stop()
    advice = operator.run(advice, "recover", "--yes")
    operator.start_first(advice)
    operator.join(advice, 2)
    operator.wait_healthy(2)
    assert operator.ask("MGET", *KEYS) == [b"old", b"old"]


def test_a_shard_without_replicas_is_refilled_without_rolling_back_the_others(operator: Operator) -> None:
    operator.create(3, initial_shards=3, replicas=1)
    status, output = redraft("backup", "--to", operator.path / "backup", "-a", operator.address)
    assert status == 0, output
    operator.ask("DEL", KEYS[0])
    operator.lose(3)
    first = operator.status("recover")
    status, output = redraft("check", "perf", "-a", operator.address)
    assert (status, "no node leads shard 3" in output) == (1, True)
    operator.stop()
    advice = operator.run(first, "recover", "--yes")
    assert first.splitlines()[-1].strip() in advice.splitlines()
    operator.start_first(advice)
    operator.run(advice, "restore")
    assert operator.ask("MGET", *KEYS) == [None, b"old"]

    operator.stop()
    operator.start_first(redraft("restore", "--from", operator.path / "backup", "--dir", operator.path / "restored")[1])
    assert operator.ask("MGET", *KEYS) == [b"old", b"old"]


def test_a_multi_process_server_replaces_one_process_and_recovers_from_losing_two(operator: Operator) -> None:
    operator.create(1, processes=3)
    with redis.Redis(port=int(str(operator.options[1]["port"])) + 3, retry=None) as third:
        third.shutdown()
    advice = operator.status("remove 3")
    operator.run(advice, "remove")
    operator.stop()
    shutil.rmtree(operator.path / "n1" / "p3")
    operator.join(advice, 1, directory="SAME")
    operator.wait_healthy(3)

    operator.stop()
    for name in ("p2", "p3"):
        shutil.rmtree(operator.path / "n1" / name)
    operator.start_first(operator.run(f": {RECOVER}", "recover", "--yes"))
    assert operator.ask("MGET", *KEYS) == [b"old", b"old"]
