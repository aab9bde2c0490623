"""Kills a release's cluster while two cross-shard transactions are prepared: one must commit, and the other abort.

Node 1 leads all three shards and coordinates. The others are frozen just before, so only its log gets the PREPAREs.

| Shard | Replicas | Its PREPARE |
| 1 | 1 | Committed, for both transactions |
| 2 | 1, 2 | Survives, because only node 1 can win the next election |
| 3 | 1, 2, 3 | Overwritten, because nodes 2 and 3 restart first |
"""

from __future__ import annotations

import json
import time
from collections.abc import Sequence
from contextlib import ExitStack
from functools import partial

from redraft.cli.common.client import NodeClient, pairs
from redraft.shard.entry import pack
from upgrade.releases import CURRENT, Build, Node, wait_for

REPLICAS = {1: [1], 2: [1, 2], 3: [1, 2, 3]}
COMMITTED, ABORTED = ("{b}committed", "{c}committed"), ("{b}aborted", "{a}aborted")
"""The keys of each transaction. The tags b, c and a belong to shards 1, 2 and 3."""
KEYS = (*COMMITTED, *ABORTED)
CLOCK_MARGIN_MS = 300
"""Exceeds the difference between a shard's clock and the wall clock."""


class PreparedTransactions:
    """Three new nodes, and the options that make them a cluster with three shards."""

    def __init__(self, nodes: list[Node], options: Sequence[object], old: Build) -> None:
        self._nodes, self._options, self._old = nodes, (*options, "--auto-rebalance", "no"), old

    def start(self) -> None:
        """Start the release, and place the replicas."""
        first = self._nodes[0]
        for node in self._nodes:
            node.start(self._old, *self._options)
        for node in self._nodes:
            node.wait_ready()
        for shard, replicas in REPLICAS.items():
            wait_for(f"the replicas of shard {shard}", partial(first, "REDRAFT", "REPLICAS", shard, *replicas))
        wait_for("the replicas to move", lambda: _replicas(first) == REPLICAS)
        first("MSET", *(word for key in KEYS for word in (key, 1)))

    def kill_while_prepared(self, *, in_image: bool) -> int:
        """Leave both transactions in node 1's image, or only in its log. Returns a time at which they were prepared."""
        first, *others = self._nodes
        for shard in REPLICAS:
            wait_for(f"node 1 to lead shard {shard}", partial(first, "REDRAFT", "TRANSFER-SHARD", shard, 1))
        first("MGET", *KEYS)  # wakes the shards
        wait_for("the earlier outcomes", lambda: not _undecided(first))
        with ExitStack() as connections:
            clients = [connections.enter_context(NodeClient(first.address)) for _ in range(2)]
            for node in others:
                node.freeze()
            for client, keys in zip(clients, (COMMITTED, ABORTED), strict=True):
                lines = ["MULTI", *(f"INCR {key}" for key in keys), "EXEC"]
                client.send(b"".join(pack(tuple(line.encode().split())) for line in lines))
            wait_for("two prepared transactions", lambda: b"cross_shard_undecided:2" in first("INFO", "transactions"))
            ids = _undecided(first)
            at_ms = time.time_ns() // 1_000_000
            if in_image:
                first("SAVE")
            else:  # an outcome has the time of its transaction, so only a later entry ends a restore before it
                wait_for("a later time", lambda: time.time_ns() // 1_000_000 > at_ms + CLOCK_MARGIN_MS)
                first("SET", "{b}later", 1)
            for node in self._nodes:
                node.kill()
        assert len(ids) == 2, ids
        self._assert_stored(ids, in_image=in_image)
        return at_ms

    def _assert_stored(self, ids: set[str], *, in_image: bool) -> None:
        for build in (self._old, CURRENT):
            dump = partial(_dump, build, self._nodes[0])
            flushed = {each for record in dump("image") for each in record.get("prepared_transactions", ())}
            assert flushed == (ids if in_image else set()), (flushed, ids)
            steps = [json.dumps(record) for record in dump("log")]
            for each in ids:
                last = [step for step in steps if each in step][-1]
                assert "PREPARE" in last, last

    def restart(self, builds: Sequence[Build]) -> None:
        """Start the nodes with these builds, and check the outcomes."""
        first, *others = self._nodes
        for node, build in zip(others, builds[1:], strict=True):
            node.start(build, *self._options)
        wait_for("a new leader of shard 3", lambda: others[0]("SET", "{a}elected", 1))
        first.start(builds[0], *self._options)
        for node in self._nodes:
            assert_resolved(node.wait_ready())


def assert_resolved(node: Node) -> None:
    """Fail unless one transaction was applied once and the other not at all, and their keys can be written."""
    wait_for("the outcomes", lambda: node("MGET", *KEYS) and not _undecided(node))
    assert [node("INCRBY", key, 0) for key in KEYS] == [2, 2, 1, 1], node("MGET", *KEYS)


def _replicas(node: Node) -> dict[int, list[int]]:
    return {shard["id"]: sorted(shard["replicas"]) for shard in map(pairs, node("REDRAFT", "SHARDS"))}


def _undecided(node: Node) -> set[str]:
    return {pairs(each)["id"] for each in pairs(node("REDRAFT", "TRANSACTIONS"))["transactions"]}


def _dump(build: Build, node: Node, kind: str) -> list[dict[str, list[str]]]:
    """The records of shard 1."""
    output = build.run(kind, "dump", node.directory, "--group", 1, "--json")
    return [json.loads(line) for line in output.splitlines() if line.startswith("{")]
