"""Runs three Redis Cluster clients against one cluster: redis-py's RedisCluster, ioredis and redis-benchmark.

The two libraries increment and read the same counters and share one history. They follow MOVED but never retry, so all
other errors are visible and no client duplicates a write.

redis-benchmark records no history, exits on most errors and is run repeatedly. It discovers the masters only at
startup. This causes two failures that 7.0.15 also shows against Redis: `HANGS` and `NEW_LEADER`.
"""

from __future__ import annotations

import json
import random
import re
import shutil
import subprocess
import threading
import time
from collections import Counter
from collections.abc import Callable
from concurrent.futures import Future, ThreadPoolExecutor, wait
from functools import partial
from pathlib import Path
from typing import NamedTuple

from linearizability.history import NEVER_NS, UNKNOWN, Operation
from redis import exceptions
from redis.backoff import NoBackoff
from redis.cluster import RedisCluster
from redis.retry import Retry

from redraft.cli.common.client import NodeClient, maps, pairs
from support import packages

NAMES = ("RedisCluster", "ioredis", "redis-benchmark")
CLIENTS = 3
"""Clients per library."""
KEYS = 24
KEY_SECONDS = 2
"""Counter rotation interval, which keeps histories short and varies the slots."""
PAUSE_MS = 10
AFTER_ERROR_SECONDS = 0.1
TIMEOUT_SECONDS = 20.0
BENCHMARK = ("-t", "set,get", "-n", "300", "-r", "20000", "-c", "8", "-q")
BENCHMARK_PAUSE_SECONDS = 0.5
BENCHMARK_SECONDS = 10.0
HANGS = "it did not end, and its masters were"
"""redis-benchmark connects to all masters before each test and hangs if one is down."""
MASTER = re.compile(r"^Master \d+: \w+ (\S+)$", re.MULTILINE)
"""Matches the master addresses that redis-benchmark prints at startup."""
FOLLOWS_MOVED = re.compile(r" MOVED |slots configuration changed")
"""What redis-benchmark prints when it is redirected."""
UNKNOWN_MASTER = re.compile(r"could not find node with ID (\w+)")
"""The fatal error when CLUSTER SLOTS lists a master that CLUSTER NODES did not list at startup."""
NEW_LEADER = "it ended, since a node leads slots that led none when it began"
"""Replaces `UNKNOWN_MASTER` if REDRAFT SHARDS confirms that both replies were correct."""
HEARING_SECONDS = 2.0
"""Timeout for the seed node to learn of a new leader."""


class Failure(NamedTuple):
    """A client error, with monotonic call and return times."""

    client: str
    text: str
    call_ns: int
    return_ns: int


class Libraries:
    """Runs the clients from `start` until `stop`."""

    def __init__(self, port: int, seed: int) -> None:
        """`port` is the seed node, which must stay up. Raises packages.UnavailableError."""
        if shutil.which("redis-benchmark") is None:
            raise packages.UnavailableError("there is no redis-benchmark")
        self._program = shutil.copy(Path(__file__).with_name("counting.mjs"), packages.node())
        self._port, self._seed = port, seed
        self.history: list[Operation] = []
        self.failures: list[Failure] = []
        self.answered: Counter[str] = Counter()
        """Successful operations per client, or completed runs for redis-benchmark."""
        self._lock = threading.Lock()
        self._stopping = threading.Event()
        self._running: list[Future[None]] = []
        self._ioredis: subprocess.Popen[str] | None = None

    def start(self) -> None:
        """Start all clients."""
        words = map(str, (self._port, CLIENTS, KEYS, KEY_SECONDS, PAUSE_MS))
        pipe = subprocess.PIPE
        self._ioredis = subprocess.Popen(["node", self._program, *words], stdin=pipe, stdout=pipe, text=True)
        work = [*(partial(self._count, number) for number in range(CLIENTS)), self._hear_ioredis, self._benchmark]
        threads = ThreadPoolExecutor(len(work))
        self._running = [threads.submit(each) for each in work]
        threads.shutdown(wait=False)

    def stop(self) -> None:
        """Stop all clients and wait for them. Re-raises any client's exception."""
        self._stopping.set()
        if self._ioredis is not None and self._ioredis.stdin is not None:
            self._ioredis.stdin.close()
            try:
                self._ioredis.wait(TIMEOUT_SECONDS)
            except subprocess.TimeoutExpired:
                self._ioredis.kill()
                self.failures.append(Failure("ioredis", "a command was never answered", 0, 0))
        wait(self._running)
        for each in self._running:
            each.result()

    def _note(
        self, client: str, *, key: str, added: int, call_ns: int, return_ns: int, result: int = 0, error: str = ""
    ) -> None:
        action = ("incrby", added) if added else ("count",)
        with self._lock:
            number = len(self.history)
            if not error:
                self.answered[client] += 1
                self.history.append(Operation(number, call_ns, return_ns, key, action, result))
                return
            self.failures.append(Failure(client, error, call_ns, return_ns))
            if added:
                self.history.append(Operation(number, call_ns, NEVER_NS, key, action, UNKNOWN))

    def _count(self, number: int) -> None:
        random_ = random.Random(self._seed * 1000 + number)
        client = RedisCluster("127.0.0.1", self._port, retry=Retry(NoBackoff(), 0), socket_timeout=TIMEOUT_SECONDS)
        while not self._stopping.wait(random_.uniform(0, 2 * PAUSE_MS / 1000)):
            call_ns = time.monotonic_ns()
            key = f"counter:{call_ns // 10**9 // KEY_SECONDS}:{random_.randrange(KEYS)}"
            added, result, error = random_.choice((0, random_.randint(1, 9))), 0, ""
            try:
                result = int((client.incrby(key, added) if added else client.get(key)) or 0)
            except (exceptions.RedisError, exceptions.RedisClusterException) as raised:
                error = f"{type(raised).__name__}: {raised}"
            return_ns = time.monotonic_ns()
            self._note(
                "RedisCluster", key=key, added=added, call_ns=call_ns, return_ns=return_ns, result=result, error=error
            )
            self._stopping.wait(AFTER_ERROR_SECONDS if error else 0)

    def _hear_ioredis(self) -> None:
        assert self._ioredis is not None
        for line in self._ioredis.stdout or ():
            self._note("ioredis", **json.loads(line))
        if not self._stopping.is_set():
            self.failures.append(Failure("ioredis", "it has ended by itself", 0, 0))

    def _benchmark(self) -> None:
        command = ["redis-benchmark", "--cluster", "-p", str(self._port), *BENCHMARK]
        while not self._stopping.wait(BENCHMARK_PAUSE_SECONDS):
            call_ns, led_before = time.monotonic_ns(), self._leaders()
            status: int | None
            try:
                done = subprocess.run(command, capture_output=True, timeout=BENCHMARK_SECONDS, check=False)
                status, out, err = done.returncode, done.stdout, done.stderr
            except subprocess.TimeoutExpired as expired:
                status, out, err = None, expired.stdout or b"", expired.stderr or b""
            return_ns = time.monotonic_ns()
            lines = complaints(status, out.decode(), err.decode(), partial(self._has_come_to_lead, led_before))
            with self._lock:
                self.answered["redis-benchmark"] += not lines
                self.failures += [Failure("redis-benchmark", line, call_ns, return_ns) for line in lines]

    def _leaders(self) -> set[str]:
        """Return the leader addresses of the shards that own slots, without using CLUSTER commands."""
        with NodeClient(f"127.0.0.1:{self._port}") as node:
            leaders = {each["leader-id"] for each in maps(node("REDRAFT", "SHARDS")) if each["slots"]}
            return {each["address"] for each in maps(pairs(node("REDRAFT", "TABLE"))["nodes"]) if each["id"] in leaders}

    def _has_come_to_lead(self, led_before: set[str], name: str) -> bool:
        """Whether the named node now leads slots but did not before."""
        deadline = time.monotonic() + HEARING_SECONDS
        while time.monotonic() < deadline:
            with NodeClient(f"127.0.0.1:{self._port}") as node:
                reported = node("CLUSTER", "NODES").decode()
            if any(f"{name} {address}@" in reported for address in self._leaders() - led_before):
                return True
            time.sleep(AFTER_ERROR_SECONDS)
        return False


def complaints(status: int | None, out: str, err: str, has_come_to_lead: Callable[[str], bool]) -> list[str]:
    """Return the errors of a redis-benchmark run from its output and exit status (None on timeout)."""
    lines = {
        NEW_LEADER if (unknown := UNKNOWN_MASTER.search(line)) and has_come_to_lead(unknown[1]) else line
        for line in {*err.splitlines()}
        if line and not FOLLOWS_MOVED.search(line)
    }
    if status is None:
        lines.add(" ".join([HANGS, *MASTER.findall(out)]))
    elif status < 0 or (status and not lines):
        lines.add(f"it ended with status {status}")
    return sorted(lines)
