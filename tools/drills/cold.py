"""Check that three nodes with far more data than value cache keep their data and stay within their memory.

The nodes are filled with values of all types and go through kill -9, a node replacement, a split, and a backup and
restore. Some values are rewritten in between. After each stage the replicas' digests must be equal, and the values
must match the generator. With --large, all data is in one stream with a consumer group, one list and one hash.

    tools/drill cold --mb 80
    tools/drill cold --mb 2000 --directory /var/tmp --json drill.json
    tools/drill cold --large --mb 4096

The exit status is 1 if any data differs, or if the resident values or a node's peak RSS exceed the printed bounds.
"""

from __future__ import annotations

import argparse
import itertools
import re
import subprocess
import sys
import threading
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from pathlib import Path
from typing import Any

from benchmarks.common import add_directory_option, add_json_option, temporary_directory, write_json

from drills.data import LargeValues, ManyValues
from redraft.testing import wait_until
from support.processes import Connection, Server, free_port

MB = 1 << 20
TIMEOUT_SECONDS = 900
UNFLUSHED_BYTES = 48 * MB
"""Allowance for values that wait for a flush, in addition to a quarter of the budget."""
PROCESS_BYTES, KEY_BYTES = 300 * MB, 500
"""Allowance for the interpreter and RocksDB, and for each key."""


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


class Drill:
    """The nodes, the stages and their measurements."""

    def __init__(self, directory: Path, data: ManyValues | LargeValues) -> None:
        self.directory, self.data, self.keys, self.budget_bytes = directory, data, data.keys, data.budget_bytes
        self.ports = {node: free_port() for node in range(1, 6)}
        self.servers: dict[int, Server] = {}
        self.peak_rss_bytes = self.peak_resident_bytes = 0

    def start(self, node: int, *options: str) -> None:
        server = self.servers[node] = Server(
            self.directory / f"n{node}", "--port", str(self.ports[node]), "--bind", "127.0.0.1",
            "--cluster-secret", "drill", "--value-cache-size", str(self.budget_bytes),
            "--log-retain-bytes", str(2 * self.budget_bytes), *options,  # so that a new node needs a snapshot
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
        return execute(self.servers[2], commands)

    def rewrite(self) -> None:
        self.data.rewrite(self.write)

    # Stages.

    def fill(self) -> None:
        members = ",".join(f"{node}={self.address(node)}" for node in (1, 2, 3))
        for node in (1, 2, 3):
            self.start(node, "--node-id", str(node), "--initial-cluster", members)
        self.write([[b"DBSIZE"]])
        redraft("transfer-leader", 2, "-a", self.address(2))  # a follower forwards only one socket read at a time
        self.data.fill(self.write)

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
        digest = ask(self.servers[2], "DEBUG DIGEST")
        self.kill(*self.servers)
        redraft("restore", "--from", self.directory / "backup", "--dir", self.directory / "n5")
        self.start(5)
        if ask(self.servers[5], "DEBUG DIGEST") != digest:
            sys.exit("the restored node has a different digest")

    # Checks.

    def has_converged(self) -> bool:
        """Whether all replicas are at one index and store each key once. Exits if their digests differ."""
        servers, keys = list(self.servers.values()), 0
        for shard in range(1, len(ask(servers[0], "REDRAFT SHARDS")) + 1):
            with ThreadPoolExecutor(len(servers)) as pool:
                replies = list(pool.map(ask, servers, itertools.repeat(f"REDRAFT DIGEST {shard}")))
            digests = [dict(zip(reply[::2], reply[1::2], strict=True)) for reply in replies]
            if len({each[b"applied-index"] for each in digests}) > 1:
                return False
            if len({each[b"digest"] for each in digests}) > 1:
                sys.exit(f"the replicas of shard {shard} differ: {digests}")
            keys += digests[0][b"keys"]
        return keys == self.keys

    def run(self, stage: Callable[[], None]) -> dict[str, float]:
        """Run and check one stage. The peak RSS is the maximum since the start of each process."""
        self.peak_rss_bytes = self.peak_resident_bytes = 0
        began = time.monotonic()
        stage()
        seconds = time.monotonic() - began
        servers = itertools.cycle(self.servers.values())
        self.data.check(lambda commands: execute(next(servers), commands), is_last=stage == self.restore)
        wait_for("the replicas to converge", self.has_converged)
        for server in self.servers.values():
            self.sample(server)
        return {
            "seconds": seconds,
            "cold_mb": min(info(each, "memory", "value_cache_cold_bytes") for each in self.servers.values()) / MB,
            "peak_resident_mb": self.peak_resident_bytes / MB,
            "peak_rss_mb": self.peak_rss_bytes / MB,
        }


def main(argv: list[str]) -> int:
    parser = argparse.ArgumentParser(
        prog="tools/drill cold", description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--mb", type=int, default=1000, help="size of the values on each node (default %(default)s)")
    parser.add_argument("--large", action="store_true", help="store three large values instead of many")
    add_directory_option(parser)
    add_json_option(parser)
    options = parser.parse_args(argv)
    if options.mb < 20:
        parser.error("--mb must be at least 20")
    results, is_bounded = {}, True
    with temporary_directory(options.directory) as name:
        drill = Drill(Path(name), (LargeValues if options.large else ManyValues)(options.mb * MB))
        max_resident_mb = (1.25 * drill.budget_bytes + UNFLUSHED_BYTES) / MB
        max_rss_mb = max_resident_mb + (PROCESS_BYTES + KEY_BYTES * drill.keys) / MB
        print(f"{drill.keys} keys, value-cache-size {drill.budget_bytes / MB:.0f} MB")
        print(f"bounds: {max_resident_mb:.0f} MB of resident values, {max_rss_mb:.0f} MB of RSS")
        try:
            for stage in (drill.fill, drill.crash, drill.replace, drill.split, drill.restore):
                found = results[stage.__name__] = drill.run(stage)
                is_ok = found["peak_resident_mb"] <= max_resident_mb and found["peak_rss_mb"] <= max_rss_mb
                is_bounded &= is_ok
                figures = "  ".join(f"{title} {figure:7.1f}" for title, figure in found.items())
                print(f"{stage.__name__:<9}{figures}  {'ok' if is_ok else 'OVER THE BOUND'}", flush=True)
        except BaseException:
            for node, server in drill.servers.items():
                print(f"node {node}:", *server.lines[-20:], sep="\n  ", file=sys.stderr)
            raise
        finally:
            drill.kill(*drill.servers)
    write_json(options.json, results)
    return int(not is_bounded)
