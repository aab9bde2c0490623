"""Runs each resharding operation through the CLI while client libraries use the cluster.

This is stricter than `tools/chaos`: MOVED is the only error allowed. Connection errors and UNKNOWN are tolerated only
while a node crashes or leaves.
"""

from __future__ import annotations

import random
import re
import time
from collections import Counter, defaultdict
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import NamedTuple

from linearizability import models
from linearizability.checker import check
from linearizability.history import Operation

from chaos.libraries import HANGS, NAMES, NEW_LEADER, Failure, Libraries
from chaos.members import Members
from chaos.network import Network
from chaos.nodes import Nodes
from chaos.shards import SETTLE_SECONDS
from chaos.verdict import bad_lines
from redraft.cli.common.client import NodeClient
from support.command_line import redraft

NODES, SHARDS = 6, 8
KEYS = 20_000
"""Number of preloaded, unmodified keys that migrations must preserve."""
KEYS_AT_ONCE = 1000
REST_SECONDS = 1.0
GONE_SECONDS = 4.0
"""Downtime of a killed node, and the time allowed for clients to notice its loss."""
LOST = re.compile(r"UNKNOWN |[Cc]onnection|ECONNRESET|ECONNREFUSED|EPIPE|Could not fetch node CONFIG")
"""Matches client errors for requests to a lost node."""


class Loss(NamedTuple):
    """The period in which a node was crashing or leaving, in monotonic nanoseconds."""

    address: str
    began_ns: int
    end_ns: int


class Resharding:
    """One resharding run."""

    def __init__(self, directory: Path, seed: int, tell: Callable[[str], None]) -> None:
        self._nodes = Nodes(NODES, directory, Network(), "--redirect", "moved", shards=SHARDS)
        self._members = Members(self._nodes, random.Random(seed))
        self._seed, self._tell = seed, tell
        self._began = time.monotonic()
        self._losses: list[Loss] = []
        self._found: list[str] = []

    def run(self) -> list[str]:
        """Run the scenario and return its violations. Raises TimeoutError or packages.UnavailableError."""
        nodes = self._nodes
        try:
            clients = Libraries(nodes.places[1][1], self._seed)
            self._found_cluster()
            clients.start()
            try:
                self._operate()
            finally:
                clients.stop()
            nodes.look_for_surprises()
            self._found += nodes.surprises + nodes.wait_for_agreement() + bad_lines(nodes)
            self._look_for_keys()
        finally:
            nodes.close()
        self._tell("answered: " + ", ".join(f"{name} {count:,}" for name, count in sorted(clients.answered.items())))
        errors = Counter((each.client, re.sub(r"[0-9a-f]{40}|[\d.]+:\d+", "…", each.text)) for each in clients.failures)
        for (client, text), count in sorted(errors.items()):
            self._tell(f"{client}, {count} times: {text}")
        self._found += [f"{name} was never answered" for name in NAMES if not clients.answered[name]]
        return self._found + unexpected(clients.failures, self._losses) + _violations(clients.history)

    def _found_cluster(self) -> None:
        nodes = self._nodes
        nodes.start_all()
        for node in nodes.ids:
            nodes.wait_until_it_follows(node)
            nodes.wait_until_all_is_known(node)
        self._say("balance-leaders")
        with NodeClient(self._address(1)) as node:
            node("CLIENT", "REDIRECT", "PROXY")
            for names in _names():
                node("MSET", *(word for name in names for word in (name, name)))

    def _look_for_keys(self) -> None:
        with NodeClient(self._address(1)) as node:
            node("CLIENT", "REDIRECT", "PROXY")
            if any(node("MGET", *names) != [name.encode() for name in names] for names in _names()):
                self._found.append("keys that nobody has written are lost or changed")

    def _operate(self) -> None:
        nodes = self._nodes
        self._say("move", "0-2999", 3)
        self._say("split", 3)
        self._say("merge", 4, 5)
        self._note(f"node {self._members.join()} has joined")
        self._say("rebalance")
        dying = next(
            each["leader-id"] for each in reversed(nodes.shards.reported(1)[:SHARDS]) if each["leader-id"] != 1
        )
        self._say("move", "12000-16383", 2, "--no-wait", rest_seconds=0)
        with self._losing(dying):
            nodes.kill(dying)
            self._note(f"node {dying} is killed")
            self._say("move", "12000-16383", 2)
        nodes.start(dying)
        nodes.wait_until_it_follows(dying)
        self._note(f"node {dying} is back")
        leaving = next(node for node in nodes.ids[1:] if node != dying)
        with self._losing(leaving):
            nodes.may_end(leaving)
            self._say("leave", node=leaving)
            if nodes.wait_until_it_ends(leaving, SETTLE_SECONDS) is None:
                self._found.append(f"node {leaving} has left, and still runs")
            nodes.retire(leaving)
        self._say("rebalance", "--by", "bytes")

    @contextmanager
    def _losing(self, node: int) -> Iterator[None]:
        address, began_ns = self._address(node), time.monotonic_ns()
        yield
        time.sleep(GONE_SECONDS)
        self._losses.append(Loss(address, began_ns, time.monotonic_ns()))

    def _address(self, node: int) -> str:
        return "{}:{}".format(*self._nodes.places[node])

    def _say(self, *words: object, node: int = 1, rest_seconds: float = REST_SECONDS) -> None:
        """Run the command `redraft`, which must succeed."""
        status, printed = redraft(*words, "-a", self._address(node))
        command_line = f"redraft {' '.join(map(str, words))}"
        self._note("\n           ".join([command_line, *printed.splitlines()]))
        if status:
            self._found.append(f"{command_line} ended with {status}: {printed}")
        time.sleep(rest_seconds)

    def _note(self, text: str) -> None:
        self._tell(f"{time.monotonic() - self._began:6.1f} s  {text}")


def _names() -> Iterator[list[str]]:
    for first in range(0, KEYS, KEYS_AT_ONCE):
        yield [f"still:{number}" for number in range(first, first + KEYS_AT_ONCE)]


def unexpected(failures: Sequence[Failure], losses: Sequence[Loss]) -> list[str]:
    """Return the errors not explained by a lost node or a redis-benchmark limitation."""

    def is_explained(failure: Failure) -> bool:
        near = [each for each in losses if failure.call_ns <= each.end_ns and each.began_ns <= failure.return_ns]
        if failure.text.startswith(HANGS):
            return any(each.address in failure.text.split() for each in near)
        return failure.text == NEW_LEADER or (bool(near) and LOST.search(failure.text) is not None)

    return sorted({f"{each.client} saw: {each.text}" for each in failures if not is_explained(each)})


def _violations(history: list[Operation]) -> list[str]:
    by_key: dict[str, list[Operation]] = defaultdict(list)
    for operation in history:
        by_key[operation.key].append(operation)
    return [found.show() for each in by_key.values() for found in check(lambda _: models.Counter(), each)]
