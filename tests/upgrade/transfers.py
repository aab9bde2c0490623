"""Concurrent cross-shard load, whose atomicity can be checked at any time."""

from __future__ import annotations

import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from random import Random

from redraft.cli.common.client import NodeClient
from redraft.errors import UserError
from upgrade.releases import Node, wait_for

ACCOUNTS = [f"account:{number}" for number in range(12)]
CLIENTS_PER_NODE = 2
MAX_PER_SECOND = 50
"""Transfers of all clients together, which must leave CPU time for the checks that run meanwhile."""
SCRIPT = "return {redis.call('DECR', KEYS[1]), redis.call('INCR', KEYS[2]), redis.call('INCR', KEYS[3])}"


class Transfers:
    """A context manager that moves units between accounts through all nodes at once. A transfer also increments a
    receipt of its own. Without nodes it does nothing."""

    def __init__(self, nodes: list[Node]) -> None:
        self._nodes = nodes * CLIENTS_PER_NODE
        self._sent: dict[str, list[str]] = {}
        """The source and destination, by receipt."""
        self._acknowledged: list[list[str]] = [[] for _ in self._nodes]
        self._stopped = threading.Event()
        self._pool = ThreadPoolExecutor(len(self._nodes) or 1)

    def __enter__(self) -> Transfers:
        self._clients = [self._pool.submit(self._run, number) for number in range(len(self._nodes))]
        return self

    def __exit__(self, *_: object) -> None:
        self._stopped.set()
        self._pool.shutdown()
        for client in self._clients:
            client.result()

    def _run(self, number: int) -> None:
        random = Random(number)
        while not self._stopped.wait(0.1):
            with suppress(UserError), NodeClient(self._nodes[number].address) as client:
                while not self._stopped.wait(len(self._nodes) / MAX_PER_SECOND):
                    self._acknowledged[number].append(self._transfer(client, random))
                    if random.random() < 0.1:
                        balances = client("MGET", *ACCOUNTS)
                        assert not sum(int(each or 0) for each in balances), f"a partial transfer in {balances}"

    def _transfer(self, client: NodeClient, random: Random) -> str:
        receipt = f"receipt:{random.getrandbits(64)}"
        source, destination = self._sent[receipt] = random.sample(ACCOUNTS, 2)
        if random.random() < 0.5:
            client("EVAL", SCRIPT, "3", source, destination, receipt)
        else:
            for line in ("MULTI", f"DECR {source}", f"INCR {destination}", f"INCR {receipt}", "EXEC"):
                client(*line.split())
        return receipt

    def wait_for_progress(self) -> None:
        """Wait until every client has completed ten more transfers."""
        goals = [(each, len(each) + 10) for each in self._acknowledged]
        wait_for("transfers at all nodes", lambda: all(len(each) >= goal for each, goal in goals))

    def assert_atomic(self) -> None:
        """Fail unless each transfer was applied wholly and at most once, and no acknowledged one was lost."""
        for node in dict.fromkeys(self._nodes):
            keys = [*ACCOUNTS, *self._sent]
            found = {key: int(value or 0) for key, value in zip(keys, node("MGET", *keys), strict=True)}
            assert all(found[receipt] for each in self._acknowledged for receipt in each), "a transfer was lost"
            for receipt, (source, destination) in self._sent.items():
                assert found[receipt] <= 1, f"{receipt} was repeated"
                found[source] += found[receipt]
                found[destination] -= found[receipt]
            assert not any(map(found.get, ACCOUNTS)), f"the balances at {node.address} do not match the receipts"
