"""Concurrent clients that work on a few keys and record their histories.

Single-key operations are checked for linearizability, list-append transactions for dependency cycles, and expiring keys
for their lifetimes (`linearizability.lifetimes`). Errors are classified as follows:

* `CLUSTERDOWN`, `LOADING`, `MOVED` and similar: not executed, so omitted from the history.
* `UNKNOWN`, a timeout or a broken connection: may have been executed, or may be later. Such reads are omitted.
* Any other error is a finding.

Keys are rotated every few seconds to keep each history short enough to check.
"""

from __future__ import annotations

import random
import threading
import time
from collections import Counter as Counts
from collections.abc import Callable
from typing import Any

from linearizability import lifetimes, models
from linearizability.checker import Model
from linearizability.history import NEVER_NS, UNKNOWN, Operation
from linearizability.list_append import Append, Outcome, Read, Transaction

from chaos import client
from chaos.nodes import Nodes
from support.processes import ReplyError

KEYS_OF_A_KIND = 3
KEY_SECONDS = 4
TIMEOUT_SECONDS = 3.0
NOT_EXECUTED = ("CLUSTERDOWN", "LOADING", "MOVED", "EXECABORT", "TRYAGAIN")
ACCOUNTS = ("a", "b", "c")
MAX_STEPS = 4
"""Maximum operations in a list-append transaction."""
LONG_SECONDS = 100_000
"""A TTL too long to expire during a run, even with clock jumps."""

LIVES_MS = (300, 1000, 5000, 20_000, 40_000)
"""TTLs of the expiring keys."""
FORGET_LIVES = 60
"""Number of recent expiring keys that clients read."""

MODELS: dict[str, Callable[[], Model]] = {
    "register": models.Register,
    "counter": models.Counter,
    "queue": models.Queue,
    "hash": models.Hash,
    "transfers": models.Transfers,
}


def model_of(key: str) -> Model:
    """Return the model for a key, based on its prefix."""
    return MODELS[key.partition(":")[0]]()


class Load:
    """Runs all clients until `stop`."""

    def __init__(self, nodes: Nodes, clients: int, seed: int, pause_seconds: float) -> None:
        self.nodes = nodes
        self.clients = clients
        self.history: list[Operation] = []
        self.transactions: list[Transaction] = []
        self.lives: list[tuple[Operation, list[Operation]]] = []
        """The write and the reads of each expiring key."""
        self.acknowledged: list[tuple[float, float]] = []
        """The acknowledgement time and latency of each write, in monotonic seconds."""
        self.errors: Counts[str] = Counts()
        self.unexpected: list[str] = []
        self.pause_seconds = pause_seconds
        self.began = self.ended = time.monotonic()
        self._stopping = threading.Event()
        self._lock = threading.Lock()
        self._threads = [
            threading.Thread(target=Client(self, number, random.Random(seed * 1000 + number)).run, daemon=True)
            for number in range(clients)
        ]

    def start(self) -> None:
        """Start all clients."""
        for thread in self._threads:
            thread.start()

    def stop(self) -> None:
        """Stop all clients and wait for them."""
        self._stopping.set()
        self.ended = time.monotonic()
        for thread in self._threads:
            thread.join()

    @property
    def stopping(self) -> bool:
        """Whether clients should stop."""
        return self._stopping.is_set()

    def wait(self, seconds: float) -> None:
        """Sleep, returning early if the load stops."""
        self._stopping.wait(seconds)

    def record(self, operation: Operation, *, is_write: bool) -> None:
        """Record a finished operation."""
        with self._lock:
            self.history.append(operation)
            if is_write and operation.result is not UNKNOWN:
                self._acknowledge(operation.call_ns, operation.return_ns)

    def record_transaction(self, transaction: Transaction) -> None:
        """Record a transaction with any outcome."""
        with self._lock:
            self.transactions.append(transaction)
            if transaction.outcome is Outcome.DONE and any(isinstance(step, Append) for step in transaction.steps):
                self._acknowledge(transaction.call_ns, transaction.return_ns)

    def record_life(self, written: Operation) -> None:
        """Record the write of an expiring key."""
        with self._lock:
            self.lives.append((written, []))
            self._acknowledge(written.call_ns, written.return_ns)

    def _acknowledge(self, call_ns: int, return_ns: int) -> None:
        self.acknowledged.append((return_ns / 1e9, (return_ns - call_ns) / 1e9))

    def failed(self, text: str, *, unexpected: bool = False) -> None:
        """Record an operation that got no result."""
        with self._lock:
            self.errors[text.split(" ", 1)[0]] += 1
            if unexpected:
                self.unexpected.append(text)


class Client:
    """A client that fails over to another node when its connection breaks."""

    def __init__(self, load: Load, number: int, random_: random.Random) -> None:
        self._load = load
        self._number = number
        self._random = random_
        self._node = load.nodes.ids[number % len(load.nodes.ids)]
        self._next_element = number
        self._connection: client.Client | None = None
        self._count = 0

    def run(self) -> None:
        """Send requests until the load stops."""
        while not self._load.stopping:
            self._load.wait(self._random.uniform(0, 2 * self._load.pause_seconds))
            if self._connection is None and not self._connect():
                continue
            self._operate()
        self._hang_up()

    def _connect(self) -> bool:
        host, port = self._load.nodes.places[self._node]
        try:
            self._connection = client.Client(host, port, TIMEOUT_SECONDS)
        except client.BROKEN:
            self._load.failed("unreachable")
            self._node = self._random.choice(self._load.nodes.ids)
            return False
        return True

    def _hang_up(self) -> None:
        if self._connection is not None:
            self._connection.close()
            self._connection = None

    def _key(self, kind: str) -> str:
        generation = int((time.monotonic() - self._load.began) / KEY_SECONDS)
        return f"{kind}:{generation}:{self._random.randrange(KEYS_OF_A_KIND)}"

    @staticmethod
    def _together(key: str) -> str:
        """Return a hash tag prefix that keeps keys in one shard."""
        return f"{{{key}}}"

    def _ask(self, commands: list[list[str]]) -> tuple[Outcome, Any]:
        """Send a pipeline and return its outcome and last reply."""
        try:
            assert self._connection is not None
            replies = self._connection.pipeline(commands)
        except client.BROKEN:
            self._hang_up()
            self._node = self._random.choice(self._load.nodes.ids)
            self._load.failed("connection")
            return Outcome.UNKNOWN, None
        reply = replies[-1]
        parts = reply if isinstance(reply, list) else []
        error = next((each for each in (reply, *replies, *parts) if isinstance(each, ReplyError)), None)
        if error is None:
            return Outcome.DONE, reply
        if str(error).startswith("UNKNOWN "):
            self._load.failed("UNKNOWN")
            return Outcome.UNKNOWN, None
        self._load.failed(f"{error} for {commands}", unexpected=not str(error).startswith(NOT_EXECUTED))
        return Outcome.FAILED, None

    def _operate(self) -> None:
        kind = self._random.choice([*MODELS, "append", "expiring"])
        if kind == "append":
            self._append()
            return
        if kind == "expiring":
            self._expire()
            return
        key = self._key(kind)
        action, commands, is_write = getattr(self, f"_{kind}")(key)
        call_ns = time.monotonic_ns()
        outcome, reply = self._ask(commands)
        return_ns = time.monotonic_ns()
        if outcome is Outcome.DONE:
            result = self._result(action, reply)
            self._load.record(Operation(self._number, call_ns, return_ns, key, action, result), is_write=is_write)
        elif outcome is Outcome.UNKNOWN and is_write:
            self._load.record(Operation(self._number, call_ns, NEVER_NS, key, action, UNKNOWN), is_write=True)

    def _append(self) -> None:
        """Run a list-append transaction."""
        steps: list[Append | Read] = []
        place = self._together(self._key("append"))
        for _ in range(self._random.randint(1, MAX_STEPS)):
            key = f"{place}:{self._random.randrange(KEYS_OF_A_KIND)}"
            if self._random.random() < 0.5:
                self._next_element += self._load.clients
                steps.append(Append(key, self._next_element))
            else:
                steps.append(Read(key, None))
        commands = [
            ["RPUSH", step.key, str(step.element)] if isinstance(step, Append) else ["LRANGE", step.key, "0", "-1"]
            for step in steps
        ]
        call_ns = time.monotonic_ns()
        outcome, reply = self._ask([["MULTI"], *commands, ["EXEC"]])
        return_ns = NEVER_NS if outcome is Outcome.UNKNOWN else time.monotonic_ns()
        if outcome is Outcome.DONE:
            for number, (step, part) in enumerate(zip(steps, reply, strict=True)):
                if isinstance(step, Read):
                    steps[number] = step._replace(elements=tuple(map(int, part)))
        self._load.record_transaction(Transaction(self._number, call_ns, return_ns, outcome, tuple(steps)))

    def _expire(self) -> None:
        """Write or read an expiring key."""
        lives = self._load.lives
        call_ns = time.monotonic_ns()
        if lives and self._random.random() < 0.7:
            written, seen = self._random.choice(lives[-FORGET_LIVES:])
            outcome, reply = self._ask([["GET", written.key]])
            if outcome is Outcome.DONE:
                result = None if reply is None else reply.decode()
                seen.append(Operation(self._number, call_ns, time.monotonic_ns(), written.key, ("xget",), result))
            return
        value, left_ms = self._value(), self._random.choice(LIVES_MS)
        key = f"expiring:{value}"
        if self._random.random() < 0.5:
            action, ttl = ("setpx", value, left_ms), ["PX", str(left_ms)]
        else:
            # An absolute deadline by the load generator's clock, which is correct.
            action = ("setpx", value, left_ms, call_ns + left_ms * lifetimes.MS)
            ttl = ["PXAT", str(time.time_ns() // lifetimes.MS + left_ms)]
        outcome, _ = self._ask([["SET", key, value, *ttl]])
        if outcome is Outcome.DONE:
            self._load.record_life(Operation(self._number, call_ns, time.monotonic_ns(), key, action, True))

    @staticmethod
    def _result(action: tuple[Any, ...], reply: Any) -> Any:
        """Convert a reply to the models' format."""
        name = action[0]
        if name == "set":
            return reply == b"OK"
        if name in ("setnx", "setxx"):
            return reply is not None
        if name == "count":
            return int(reply or 0)
        if name == "hget":
            return None if reply is None else int(reply)
        if name == "read":
            return [int(each or 0) for each in reply]
        if isinstance(reply, list):
            return [each.decode() if isinstance(each, bytes) else each for each in reply]
        return reply.decode() if isinstance(reply, bytes) else reply

    def _value(self) -> str:
        self._count += 1
        return f"{self._number}-{self._count}"

    # Operations by key type. Each returns the model action, the commands, and whether they write.

    def _register(self, key: str) -> tuple[tuple[Any, ...], list[list[str]], bool]:
        value = self._value()
        match self._random.randrange(10):
            case 0:
                return ("del",), [["DEL", key]], True
            case 1:
                return ("setnx", value), [["SET", key, value, "NX"]], True
            case 2:
                return ("setxx", value), [["SET", key, value, "XX"]], True
            case 3:
                return ("getset", value), [["SET", key, value, "GET"]], True
            case 4 | 5:
                ttl = ["EX", str(LONG_SECONDS)] if self._random.random() < 0.5 else []
                return ("set", value), [["SET", key, value, *ttl]], True
        return ("get",), [["GET", key]], False

    def _counter(self, key: str) -> tuple[tuple[Any, ...], list[list[str]], bool]:
        if self._random.random() < 0.5:
            number = self._random.randint(-3, 9)
            return ("incrby", number), [["INCRBY", key, str(number)]], True
        return ("count",), [["GET", key]], False

    def _queue(self, key: str) -> tuple[tuple[Any, ...], list[list[str]], bool]:
        match self._random.randrange(5):
            case 0 | 1:
                value = self._value()
                return ("rpush", value), [["RPUSH", key, value]], True
            case 2 | 3:
                return ("lpop",), [["LPOP", key]], True
        return ("lrange",), [["LRANGE", key, "0", "-1"]], False

    def _hash(self, key: str) -> tuple[tuple[Any, ...], list[list[str]], bool]:
        name, number = self._random.choice("xyz"), self._random.randint(1, 1000)
        match self._random.randrange(6):
            case 0:
                return ("hset", name, number), [["HSET", key, name, str(number)]], True
            case 1 | 2:
                return ("hincrby", name, number), [["HINCRBY", key, name, str(number)]], True
            case 3:
                return ("hdel", name), [["HDEL", key, name]], True
        return ("hget", name), [["HGET", key, name]], False

    def _transfers(self, key: str) -> tuple[tuple[Any, ...], list[list[str]], bool]:
        place = self._together(key)
        if self._random.random() < 0.5:
            first, second = self._random.sample(ACCOUNTS, 2)
            number = self._random.randint(1, 100)
            parts = ((first, -number), (second, number))
            moves = [["INCRBY", f"{place}:{name}", str(change)] for name, change in parts]
            return ("move", parts), [["MULTI"], *moves, ["EXEC"]], True
        return ("read", ACCOUNTS), [["MGET", *(f"{place}:{name}" for name in ACCOUNTS)]], False
