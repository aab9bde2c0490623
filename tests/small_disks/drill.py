"""The nodes of one scenario, and a model of the data that they have acknowledged."""

from __future__ import annotations

import itertools
import shutil
import time
from collections.abc import Iterable, Iterator
from contextlib import ExitStack, closing
from pathlib import Path
from random import Random

from upgrade.releases import CURRENT, Build, Node, wait_for

from small_disks.mounts import mounted
from support.processes import Connection, ReplyError

BATCH_BYTES = 500_000
KEY_BYTES = 32
"""A key and its overhead in the image."""
FULL_SECONDS = 4
"""The disks count as full once writes have been refused for this long."""


class Drill(ExitStack):
    """Each node gets its own disk. Leaving the context stops the nodes and unmounts the disks."""

    def __init__(self, work: Path, megabytes: int, kind: str, value_bytes: int, options: list[str]) -> None:
        super().__init__()
        self.work, self._megabytes, self._kind = work, megabytes, kind
        self.value_bytes, self.options = value_bytes, options
        self.nodes: list[Node] = []
        self.versions: dict[int, int] = {}
        self._version = itertools.count()
        self.longest_write_s = 0.0
        self.last_batch: list[int] = []
        self.disk_bytes = 0

    def start(self, count: int = 1, *options: object, build: Build = CURRENT) -> list[Node]:
        self.nodes = [Node(self.work) for _ in range(count)]
        self.options = [*self.options, *map(str, options)]
        if count > 1:
            members = ",".join(f"{number}={node.address}" for number, node in enumerate(self.nodes, 1))
            self.options += ["--cluster-secret", "drill", "--initial-cluster", members]
        for node in self.nodes:
            node.directory = self.enter_context(mounted(node.directory, self._megabytes, self._kind)) / "data"
            self.disk_bytes = shutil.disk_usage(node.directory.parent).free
            self.callback(node.kill)
            node.start(build, *self.options)
        return [node.wait_ready() for node in self.nodes]

    def restart(self, node: Node) -> None:
        """Kill a node, and start the current version on its directory."""
        node.kill()
        node.start(CURRENT, *self.options)
        wait_for("the node to start", lambda: node("PING"))

    def keys(self, percent: int) -> range:
        """The keys that take this much of a disk."""
        return range(self.disk_bytes * percent // 100 // (self.value_bytes + KEY_BYTES))

    def _value(self, key: int, version: int) -> bytes:
        return Random(version << 32 | key).randbytes(self.value_bytes)

    def batches(self, keys: Iterable[int]) -> Iterator[list[int]]:
        left = iter(keys)
        while batch := [*itertools.islice(left, min(1000, max(1, BATCH_BYTES // self.value_bytes)))]:
            yield batch

    def write(self, keys: Iterable[int], *, retry_seconds: float = 0) -> bool:
        """Write new values. Returns False if the disks are full for longer than `retry_seconds`."""
        with closing(Connection(self.nodes[0].port)) as client:
            for batch in self.batches(keys):
                version, began, self.last_batch = next(self._version), time.monotonic(), batch
                words = [word for key in batch for word in (key, self._value(key, version))]
                while isinstance(reply := client("MSET", *words), ReplyError):
                    assert str(reply).startswith(("MISCONF", "CLUSTERDOWN", "UNKNOWN")), reply
                    if str(reply).startswith("MISCONF") and time.monotonic() - began >= retry_seconds:
                        return False
                    assert time.monotonic() - began < 120, reply
                    time.sleep(0.1)
                self.longest_write_s = max(self.longest_write_s, time.monotonic() - began)
                self.versions |= dict.fromkeys(batch, version)
        return True

    def overwrite(self, rounds: int, *, retry_seconds: float = 0) -> None:
        """Write a data set of 40% of a disk repeatedly."""
        for number in range(rounds):
            assert self.write(self.keys(40), retry_seconds=retry_seconds), f"round {number + 1} was refused"

    def fill(self) -> None:
        """Add keys until the disks are full."""
        assert not self.write((key for key in self.keys(110) if key not in self.versions), retry_seconds=FULL_SECONDS)
        assert len(self.versions) > len(self.keys(70)), f"full at {len(self.versions) / len(self.keys(100)):.0%}"

    def remove(self, kept_percent: int, *command: bytes) -> None:
        """Delete or expire all but the first keys."""
        kept = self.keys(kept_percent)
        with closing(Connection(self.nodes[0].port)) as client:
            for batch in self.batches([key for key in self.versions if key not in kept]):
                replies = client.pipeline([[command[0], b"%d" % key, *command[1:]] for key in batch])
                assert replies == [1] * len(batch), replies
        self.versions = {key: version for key, version in self.versions.items() if key in kept}

    def verify(self, *nodes: Node) -> None:
        """Check that the nodes, by default all, catch up and return exactly the acknowledged values."""
        for node in nodes or self.nodes:
            node.wait_ready()
            wait_for("the keys", lambda node=node: node("DBSIZE") == len(self.versions))
            with closing(Connection(node.port)) as client:
                for batch in self.batches(self.versions):
                    assert client("MGET", *batch) == [self._value(key, self.versions[key]) for key in batch]
        for shard in range(1, len(self.nodes[0]("REDRAFT", "SHARDS")) + 1) if not nodes else ():
            wait_for(f"equal replicas of shard {shard}", lambda shard=shard: len(self._digests(shard)) == 1)

    def _digests(self, shard: int) -> set[str]:
        return {str(node("REDRAFT", "DIGEST", shard)) for node in self.nodes}
