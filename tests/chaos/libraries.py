"""Three clients of Redis Cluster at work on one cluster: redis-py's RedisCluster, ioredis and redis-benchmark.

The two libraries add to the same counters and read them, so that one history has what both saw. They follow MOVED, and
are told to send nothing else again: so every other error shows, and no write is done twice by the client's own doing.
redis-benchmark tells no history. It ends at most errors, and is started again and again.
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
from pathlib import Path
from typing import NamedTuple

from linearizability.history import NEVER_NS, UNKNOWN, Operation
from redis import exceptions
from redis.backoff import NoBackoff
from redis.cluster import RedisCluster
from redis.retry import Retry

from support import packages

NAMES = ("RedisCluster", "ioredis", "redis-benchmark")
CLIENTS = 3
"""Of each library."""
KEYS = 24
KEY_SECONDS = 2
"""After this time the counters are others: their histories stay short, and they are in ever other slots."""
PAUSE_MS = 10
AFTER_ERROR_SECONDS = 0.1
TIMEOUT_SECONDS = 20.0
BENCHMARK = ("-t", "set,get", "-n", "300", "-r", "20000", "-c", "8", "-q")
BENCHMARK_PAUSE_SECONDS = 0.5
BENCHMARK_SECONDS = 10.0
HANGS = "it did not end"
"""redis-benchmark waits for ever for the reply to a command that it could not write to a dead node."""
FOLLOWS_MOVED = re.compile(r" MOVED |slots configuration changed")
"""What redis-benchmark prints when it is redirected."""
NEW_LEADER = "could not find node with ID"
"""redis-benchmark ends with this when it is redirected to a node that led nothing when it began."""


class Failure(NamedTuple):
    """An error that a client saw, between two moments of the monotonic clock."""

    client: str
    text: str
    call_ns: int
    return_ns: int


class Libraries:
    """The clients, from `start` until `stop`."""

    def __init__(self, port: int, seed: int) -> None:
        """They know one node at first, which must stay. Raises packages.UnavailableError."""
        if shutil.which("redis-benchmark") is None:
            raise packages.UnavailableError("there is no redis-benchmark")
        self._program = shutil.copy(Path(__file__).with_name("counting.mjs"), packages.node())
        self._port, self._seed = port, seed
        self.history: list[Operation] = []
        self.failures: list[Failure] = []
        self.answered: Counter[str] = Counter()
        """For each client, its operations that had a result; for redis-benchmark, its runs that came to their end."""
        self._lock = threading.Lock()
        self._stopping = threading.Event()
        self._threads: list[threading.Thread] = []
        self._ioredis: subprocess.Popen[str] | None = None

    def start(self) -> None:
        """Let all begin."""
        words = map(str, (self._port, CLIENTS, KEYS, KEY_SECONDS, PAUSE_MS))
        pipe = subprocess.PIPE
        self._ioredis = subprocess.Popen(["node", self._program, *words], stdin=pipe, stdout=pipe, text=True)
        self._threads = [threading.Thread(target=self._count, args=(number,)) for number in range(CLIENTS)]
        self._threads += [threading.Thread(target=self._hear_ioredis), threading.Thread(target=self._benchmark)]
        for thread in self._threads:
            thread.start()

    def stop(self) -> None:
        """Have all end, and wait for them."""
        self._stopping.set()
        if self._ioredis is not None and self._ioredis.stdin is not None:
            self._ioredis.stdin.close()
            try:
                self._ioredis.wait(TIMEOUT_SECONDS)
            except subprocess.TimeoutExpired:
                self._ioredis.kill()
                self.failures.append(Failure("ioredis", "a command was never answered", 0, 0))
        for thread in self._threads:
            thread.join()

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
            call_ns = time.monotonic_ns()
            try:
                done = subprocess.run(command, capture_output=True, text=True, timeout=BENCHMARK_SECONDS, check=False)
                lines = {line for line in done.stderr.splitlines() if line and not FOLLOWS_MOVED.search(line)}
                if done.returncode and not lines:
                    lines = {f"it ended with status {done.returncode}"}
            except subprocess.TimeoutExpired:
                lines = {HANGS}
            with self._lock:
                self.answered["redis-benchmark"] += not lines
                self.failures += [
                    Failure("redis-benchmark", line, call_ns, time.monotonic_ns()) for line in sorted(lines)
                ]
