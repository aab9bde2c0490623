"""The stages that the drills `cold` and `keys` share, on three real nodes."""

from __future__ import annotations

import itertools
import re
import subprocess
import sys
import threading
import time
from abc import ABC, abstractmethod
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any

from redraft.testing import wait_until
from support.processes import Connection, Server, free_port

MB = 1 << 20
TIMEOUT_SECONDS = 7200
"""Long enough to split a shard of twenty million keys."""


def wait_for(what: str, condition: Callable[[], bool]) -> None:
    wait_until(condition, f"still waiting for {what}", TIMEOUT_SECONDS, interval_seconds=0.5)


def execute(server: Server, commands: list[list[bytes]]) -> list[Any]:
    """Run a pipeline, and repeat it if the cluster has no leader for long."""
    replies: list[Any] = []

    def attempt() -> bool:
        connection = Connection(server.port, timeout=TIMEOUT_SECONDS)
        try:
            replies[:] = connection.pipeline(commands)
        finally:
            connection.close()
        error = next((str(reply) for reply in replies if isinstance(reply, Exception)), "")
        if error and not error.startswith(("CLUSTERDOWN", "UNKNOWN", "TRYAGAIN")):
            sys.exit(f"unexpected reply: {error}")
        return not error

    wait_for("a leader", attempt)
    return replies


def ask(server: Server, line: str) -> Any:
    return execute(server, [line.encode().split()])[0]


def info(server: Server, section: str, name: str) -> int:
    return int(re.findall(rf"^{name}:(\d+)", ask(server, f"INFO {section}").decode(), re.MULTILINE)[0])


def redraft(*words: object) -> None:
    done = subprocess.run([sys.executable, "-m", "redraft", *map(str, words)], capture_output=True, text=True)
    if done.returncode:
        sys.exit(f"{done.stdout}{done.stderr}redraft {words[0]} has failed")


class ThreeNodes(ABC):
    """The nodes, the stages and their measurements."""

    def __init__(self, directory: Path, keys: int, options: Sequence[str]) -> None:
        """`options` must retain so little log that a new node needs a snapshot."""
        self.directory, self.keys, self._options = directory, keys, options
        self.ports = {node: free_port() for node in range(1, 6)}
        self.servers: dict[int, Server] = {}
        self.peak_rss_bytes = self.peak_resident_bytes = 0
        self._shards: list[Any] = []
        self._leader = 2
        """The node that gets the writes."""

    def start(self, node: int, *options: str) -> None:
        server = self.servers[node] = Server(
            self.directory / f"n{node}", "--port", str(self.ports[node]), "--bind", "127.0.0.1",
            "--cluster-secret", "drill", *self._options, *options,
        )  # fmt: skip
        server.wait_ready()
        threading.Thread(target=self._monitor, args=(server,), daemon=True).start()

    def _monitor(self, server: Server) -> None:
        with suppress(OSError, EOFError, IndexError):  # the node was killed
            while True:
                self.sample(server)
                time.sleep(0.2)

    def sample(self, server: Server) -> None:
        resident_bytes = info(server, "memory", "value_cache_resident_bytes")
        rss_kb = re.findall(r"VmHWM:\s*(\d+)", Path(f"/proc/{server.process.pid}/status").read_text())[0]
        self.peak_resident_bytes = max(self.peak_resident_bytes, resident_bytes)
        self.peak_rss_bytes = max(self.peak_rss_bytes, int(rss_kb) * 1024)

    def kill(self, *nodes: int) -> None:
        for node in nodes:
            self.servers.pop(node).kill()

    def address(self, node: int) -> str:
        return f"127.0.0.1:{self.ports[node]}"

    def write(self, commands: list[list[bytes]]) -> list[Any]:
        return execute(self.servers[self._leader], commands)

    @contextmanager
    def stopping(self) -> Iterator[None]:
        """Kill the nodes at the end, and print their last lines after a failure."""
        try:
            yield
        except BaseException:
            for node, server in self.servers.items():
                print(f"node {node}:", *server.lines[-20:], sep="\n  ", file=sys.stderr)
            raise
        finally:
            self.kill(*self.servers)

    @abstractmethod
    def load(self) -> None:
        """Write the data."""

    @abstractmethod
    def rewrite(self) -> None:
        """Write some of it again."""

    # Stages.

    def fill(self) -> None:
        members = ",".join(f"{node}={self.address(node)}" for node in (1, 2, 3))
        for node in (1, 2, 3):
            self.start(node, "--node-id", str(node), "--initial-cluster", members)
        self.write([[b"DBSIZE"]])
        redraft("transfer-leader", 2, "-a", self.address(2))  # a follower forwards only one socket read at a time
        self.load()

    def grow(self) -> None:
        """Instead of `fill`: load one node, and then let the other two join and copy its data."""
        self.start(1, "--bootstrap")
        self._leader = 1
        self.load()
        for node in (2, 3):
            self.start(node, "--join", self.address(1))

        def roles() -> list[bytes]:
            return sorted(row[row.index(b"role") + 1] for row in ask(self.servers[1], "REDRAFT MEMBERS"))

        wait_for("three voters", lambda: roles() == [b"leader", b"voter", b"voter"])
        redraft("transfer-leader", 2, "-a", self.address(2))
        self._leader = 2

    def crash(self) -> None:
        """One node misses writes, and then the others die with unflushed ones."""
        self.kill(1)
        self.rewrite()
        self.kill(2, 3)
        for node in (1, 2, 3):
            self.start(node)

    def replace(self) -> None:
        self.kill(3)
        self.rewrite()
        self.start(4, "--join", self.address(2))
        redraft("replace", 3, 4, "-a", self.address(2))
        self.servers[4].wait_printed("receiving a snapshot")

    def split(self) -> None:
        ask(self.servers[2], "REDRAFT SPLIT 1")
        self.rewrite()

        def is_split() -> bool:
            rows = [dict(zip(row[::2], row[1::2], strict=True)) for row in ask(self.servers[2], "REDRAFT SHARDS")]
            return len(rows) == 2 and all(row[b"slots"] and row[b"keys"] for row in rows)

        wait_for("the split", is_split)

    def restore(self) -> None:
        redraft("backup", "--to", self.directory / "backup", "-a", self.address(2))
        with ThreadPoolExecutor(1) as pool:  # each digest takes one core for minutes
            expected = pool.submit(ask, self.servers[2], "DEBUG DIGEST")
            sources = [*self.servers]
            try:
                redraft("restore", "--from", self.directory / "backup", "--dir", self.directory / "n5")
                self.start(5)
                if ask(self.servers[5], "DEBUG DIGEST") != expected.result():
                    sys.exit("the restored node has a different digest")
            finally:
                self.kill(*sources)  # after a failure, this also ends the wait for their digest

    # Checks.

    def has_converged(self) -> bool:
        """Whether all replicas are at one index and store each key once. Exits if their digests differ."""
        servers, keys = list(self.servers.values()), 0
        earlier, self._shards = self._shards, ask(servers[0], "REDRAFT SHARDS")
        if self._shards != earlier:  # digests would slow down the work that is left, such as a migration's cleanup
            return False
        for shard in range(1, len(self._shards) + 1):
            with ThreadPoolExecutor(len(servers)) as pool:
                replies = list(pool.map(ask, servers, itertools.repeat(f"REDRAFT DIGEST {shard}")))
            digests = [dict(zip(reply[::2], reply[1::2], strict=True)) for reply in replies]
            if len({each[b"applied-index"] for each in digests}) > 1:
                return False
            if len({each[b"digest"] for each in digests}) > 1:
                sys.exit(f"the replicas of shard {shard} differ: {digests}")
            keys += digests[0][b"keys"]
        return keys == self.keys


def print_stage(name: str, found: dict[str, float], *, is_ok: bool) -> None:
    figures = "  ".join(f"{title} {figure:7.1f}" for title, figure in found.items())
    print(f"{name:<9}{figures}  {'ok' if is_ok else 'OVER THE BOUND'}", flush=True)
