"""Concurrent clients that work on a few keys and record their histories.

Single-key operations are checked for linearizability, list-append transactions for dependency cycles, and expiring keys
for their lifetimes (`linearizability.lifetimes`). Errors are classified as follows:

* `CLUSTERDOWN`, `LOADING`, `MOVED` and similar: not executed, so omitted from the history.
* `UNKNOWN`, a timeout or a broken connection: may have been executed, or may be later. Such reads are omitted.
* Any other error is a finding.

In a cluster with several shards, the keys of most transactions are in different ones, and are also read one by one.
Keys are rotated every few seconds to keep each history short enough to check.
"""

from __future__ import annotations

import random
import threading
import time
from collections import Counter as Counts
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from itertools import count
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
ANSWER_SECONDS = 20.0
"""How long a healthy node may take to reply, if only with an error, while another node is sick."""
HOP = 0.005
"""Probability that a client changes its node after an operation, so that restarted nodes get clients again."""
NOT_EXECUTED = ("CLUSTERDOWN", "LOADING", "MOVED", "EXECABORT", "TRYAGAIN")
ACCOUNTS = ("a", "b", "c")
TRANSFER = "return {redis.call('INCRBY', KEYS[1], ARGV[1]), redis.call('INCRBY', KEYS[2], ARGV[2])}"
MAX_STEPS = 4
"""Maximum operations in a list-append transaction."""
LONG_SECONDS = 100_000
"""A TTL too long to expire during a run, even with clock jumps."""

LIVES_MS = (300, 1000, 5000, 20_000, 40_000)
"""TTLs of the expiring keys."""
EXPIRING = "expiring"
"""The prefix of these keys."""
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
        self.history: list[Operation] = []
        self.transactions: list[Transaction] = []
        self.lives: list[tuple[Operation, list[Operation]]] = []
        """The write and the reads of each expiring key."""
        self.acknowledged: list[tuple[float, float]] = []
        """The acknowledgement time and latency of each write, in monotonic seconds."""
        self.pauses: list[tuple[float, float]] = []
        """When the load was `paused`, in monotonic seconds."""
        self.errors: Counts[str] = Counts()
        self.unexpected: list[str] = []
        self.unanswered: dict[str, str] = {}
        """For each node that had to answer, the first request that it did not."""
        self.must_answer: frozenset[int] = frozenset()
        self.single_reads: Counts[tuple[int, str]] = Counts()
        """The answered reads of one key of a transaction, by node and key."""
        self.elements = count(1)
        """Unique list elements."""
        self.pause_seconds = pause_seconds
        self.began = self.ended = time.monotonic()
        self._stopping = threading.Event()
        self._lock = threading.Lock()
        self._turns = threading.Condition()
        self._is_paused = False
        self._in_flight = 0
        self._forgotten_lives = 0
        self._last_used: dict[str, float] = {}
        self._seed, self._numbers = seed, count()
        serving = nodes.serving[::-1]  # gateways first, in case there are few clients
        self._clients = [self._client(serving[number % len(serving)]) for number in range(clients)]
        self._threads: list[threading.Thread] = []

    def _client(self, node: int) -> Client:
        number = next(self._numbers)
        return Client(self, number, node, random.Random(self._seed * 1000 + number))

    def start(self) -> None:
        """Start all clients."""
        self.began = time.monotonic()
        self._threads = [_started(each.run, each.operate, self._stopping) for each in self._clients]

    @contextmanager
    def contending(self, readers: Iterable[int], writers: Iterable[int]) -> Iterator[None]:
        """Add a client at each of these nodes, which reads single `contended_keys` or writes them in transactions."""
        done = threading.Event()
        threads = [_started(each.run, each.read_contended, done) for each in map(self._client, readers)]
        threads += [_started(each.run, each.write_contended, done) for each in map(self._client, writers)]
        try:
            yield
        finally:
            done.set()
            for thread in threads:
                thread.join()

    @contextmanager
    def paused(self) -> Iterator[None]:
        """Wait for the operations in flight, and start no others."""
        with self._turns:
            self._is_paused = True
            self._turns.wait_for(lambda: not self._in_flight)
        began = time.monotonic()
        try:
            yield
        finally:
            with self._turns:
                self.pauses.append((began, time.monotonic()))
                self._is_paused = False
                self._turns.notify_all()

    @contextmanager
    def turn(self) -> Iterator[None]:
        """Enclose one operation, which waits while the load is paused."""
        with self._turns:
            self._turns.wait_for(lambda: not self._is_paused)
            self._in_flight += 1
        try:
            yield
        finally:
            with self._turns:
                self._in_flight -= 1
                self._turns.notify_all()

    @contextmanager
    def expecting_answers(self, nodes: Iterable[int]) -> Iterator[None]:
        """Require that these nodes answer each request within `ANSWER_SECONDS`. Ends when none is outstanding."""
        self.must_answer = frozenset(nodes)
        try:
            yield
        finally:
            with self.paused():
                self.must_answer = frozenset()

    def key(self, kind: str, number: int) -> str:
        """Return one of the current keys of a kind."""
        return f"{kind}:{int((time.monotonic() - self.began) / KEY_SECONDS)}:{number}"

    def parts(self, kind: str, number: int, names: Iterable[object]) -> tuple[str, list[str]]:
        """Return the name of a current group of keys that transactions use together, and the keys. The last group of a
        kind has one slot."""
        group = self.key(kind, number)
        prefix = f"{{{group}}}" if number == KEYS_OF_A_KIND - 1 else group
        return group, [f"{prefix}:{name}" for name in names]

    def contended_keys(self) -> list[str]:
        """Return the keys that the clients of `contending` use now."""
        return [*self.parts("transfers", 0, ACCOUNTS)[1], *self.parts("append", 0, range(KEYS_OF_A_KIND))[1]]

    def note_use(self, keys: Iterable[str]) -> None:
        """Record that a client is about to use these keys."""
        with self._lock:
            self._last_used |= dict.fromkeys(keys, time.monotonic())

    def note_single_read(self, node: int, key: str) -> None:
        """Count a read in `single_reads`."""
        with self._lock:
            self.single_reads[node, key] += 1

    def keys_used_since(self, moment: float) -> list[str]:
        """Return the keys, except expiring ones, that clients have used since a monotonic time."""
        with self._lock:
            return [key for key, used in self._last_used.items() if used >= moment]

    def stop(self) -> None:
        """Stop all clients and wait for them."""
        self._stopping.set()
        self.ended = time.monotonic()
        for thread in self._threads:
            thread.join()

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

    def recent_lives(self) -> list[tuple[Operation, list[Operation]]]:
        """Return the `lives` that clients still read."""
        return self.lives[max(self._forgotten_lives, len(self.lives) - FORGET_LIVES) :]

    def forget_lives(self) -> None:
        """Stop reading the expiring keys written so far, so that they may be deleted. The load must be paused."""
        self._forgotten_lives = len(self.lives)

    def _acknowledge(self, call_ns: int, return_ns: int) -> None:
        self.acknowledged.append((return_ns / 1e9, (return_ns - call_ns) / 1e9))

    def failed(self, text: str, *, unexpected: bool = False) -> None:
        """Record an operation that got no result."""
        with self._lock:
            self.errors[text.split(" ", 1)[0]] += 1
            if unexpected:
                self.unexpected.append(text)


def _started(function: Callable[..., None], *arguments: object) -> threading.Thread:
    thread = threading.Thread(target=function, args=arguments, daemon=True)
    thread.start()
    return thread


class Client:
    """A client that fails over to another node when its connection breaks."""

    def __init__(self, load: Load, number: int, node: int, random_: random.Random) -> None:
        self._load = load
        self._number = number
        self._random = random_
        self._node = node
        self._must_be_answered = False
        self._connection: client.Client | None = None
        self._count = 0

    def run(self, operate: Callable[[], None], done: threading.Event) -> None:
        """Repeat `operate` until `done` is set."""
        while not done.wait(self._random.uniform(0, 2 * self._load.pause_seconds)):
            with self._load.turn():
                if self._must_be_answered != (self._node in self._load.must_answer):
                    self._hang_up()  # a connection's timeout is fixed
                if self._connection is not None or self._connect():
                    operate()
        self._hang_up()

    def _connect(self) -> bool:
        host, port = self._load.nodes.places[self._node]
        self._must_be_answered = self._node in self._load.must_answer
        try:
            self._connection = client.Client(host, port, ANSWER_SECONDS if self._must_be_answered else TIMEOUT_SECONDS)
        except client.BROKEN as error:
            self._give_up("unreachable", f"a new connection: {error}")
            return False
        return True

    def _hang_up(self) -> None:
        if self._connection is not None:
            self._connection.close()
            self._connection = None

    def _change_node(self) -> None:
        self._hang_up()
        self._node = self._random.choice(self._load.nodes.serving)

    def _give_up(self, kind: str, request: str) -> None:
        self._load.failed(kind)
        if self._must_be_answered:
            self._load.unanswered.setdefault(self._load.nodes.name(self._node), request)
        self._change_node()

    def _ask(self, commands: list[list[str]]) -> tuple[Outcome, Any]:
        """Send a pipeline and return its outcome and last reply."""
        try:
            assert self._connection is not None
            replies = self._connection.pipeline(commands)
        except client.BROKEN as error:
            self._give_up("connection", f"{commands}: {error}")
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

    def operate(self) -> None:
        """Run one operation of any kind."""
        kind, number = self._random.choice([*MODELS, "append", "expiring"]), self._random.randrange(KEYS_OF_A_KIND)
        if kind == "append":
            self._random.choice([self._append, self._append, self._read_list])(number)
        elif kind == "transfers":
            self._random.choice([self._transfer, self._transfer, self._read_accounts, self._read_account])(number)
        elif kind == "expiring":
            self._expire()
        else:
            key = self._load.key(kind, number)
            self._load.note_use([key])
            self._perform(key, *getattr(self, f"_{kind}")(key))
        if self._random.random() < HOP:
            self._change_node()

    def read_contended(self) -> None:
        """Read one of the contended keys."""
        self._random.choice([self._read_account, self._read_list])(0)

    def write_contended(self) -> None:
        """Run a transaction on the contended keys."""
        self._random.choice([self._transfer, self._append])(0)

    def _perform(self, key: str, action: tuple[Any, ...], commands: list[list[str]], is_write: bool) -> bool:
        """Record an operation in the history of `key`, and return whether it succeeded."""
        call_ns = time.monotonic_ns()
        outcome, reply = self._ask(commands)
        return_ns = time.monotonic_ns()
        if outcome is Outcome.DONE:
            result = self._result(action, reply)
            self._load.record(Operation(self._number, call_ns, return_ns, key, action, result), is_write=is_write)
        elif outcome is Outcome.UNKNOWN and is_write:
            self._load.record(Operation(self._number, call_ns, NEVER_NS, key, action, UNKNOWN), is_write=True)
        return outcome is Outcome.DONE

    def _parts(self, kind: str, number: int, names: Iterable[object]) -> tuple[str, list[str]]:
        group, keys = self._load.parts(kind, number, names)
        self._load.note_use(keys)
        return group, keys

    def _transfer(self, number: int) -> None:
        names, amount = self._random.sample(ACCOUNTS, 2), self._random.randint(1, 100)
        group, (source, destination) = self._parts("transfers", number, names)
        if self._random.random() < 0.5:
            commands = [["MULTI"], ["INCRBY", source, str(-amount)], ["INCRBY", destination, str(amount)], ["EXEC"]]
        else:
            commands = [["EVAL", TRANSFER, "2", source, destination, str(-amount), str(amount)]]
        self._perform(group, ("move", ((names[0], -amount), (names[1], amount))), commands, is_write=True)

    def _read_accounts(self, number: int) -> None:
        group, keys = self._parts("transfers", number, ACCOUNTS)
        self._perform(group, ("read", ACCOUNTS), [["MGET", *keys]], is_write=False)

    def _read_account(self, number: int) -> None:
        name = self._random.choice(ACCOUNTS)
        group, (key,) = self._parts("transfers", number, [name])
        if self._perform(group, ("read", (name,)), [["GET", key]], is_write=False):
            self._load.note_single_read(self._node, key)

    def _read_list(self, number: int) -> None:
        """Read one list of the list-append transactions, outside a transaction."""
        _, (key,) = self._parts("append", number, [self._random.randrange(KEYS_OF_A_KIND)])
        call_ns = time.monotonic_ns()
        outcome, reply = self._ask([["LRANGE", key, "0", "-1"]])
        if outcome is Outcome.DONE:
            steps = (Read(key, tuple(map(int, reply))),)
            self._load.record_transaction(Transaction(self._number, call_ns, time.monotonic_ns(), outcome, steps))
            self._load.note_single_read(self._node, key)

    def _append(self, number: int) -> None:
        """Run a list-append transaction."""
        names = self._random.choices(range(KEYS_OF_A_KIND), k=self._random.randint(1, MAX_STEPS))
        steps: list[Append | Read] = [
            Append(key, next(self._load.elements)) if self._random.random() < 0.5 else Read(key, None)
            for key in self._parts("append", number, names)[1]
        ]
        commands = [
            ["RPUSH", step.key, str(step.element)] if isinstance(step, Append) else ["LRANGE", step.key, "0", "-1"]
            for step in steps
        ]
        call_ns = time.monotonic_ns()
        outcome, reply = self._ask([["MULTI"], *commands, ["EXEC"]])
        return_ns = NEVER_NS if outcome is Outcome.UNKNOWN else time.monotonic_ns()
        if outcome is Outcome.DONE:
            for position, (step, part) in enumerate(zip(steps, reply, strict=True)):
                if isinstance(step, Read):
                    steps[position] = step._replace(elements=tuple(map(int, part)))
        self._load.record_transaction(Transaction(self._number, call_ns, return_ns, outcome, tuple(steps)))

    def _expire(self) -> None:
        """Write or read an expiring key."""
        lives = self._load.recent_lives()
        call_ns = time.monotonic_ns()
        if lives and self._random.random() < 0.7:
            written, seen = self._random.choice(lives)
            outcome, reply = self._ask([["GET", written.key]])
            if outcome is Outcome.DONE:
                result = None if reply is None else reply.decode()
                seen.append(Operation(self._number, call_ns, time.monotonic_ns(), written.key, ("xget",), result))
            return
        value, left_ms = self._value(), self._random.choice(LIVES_MS)
        key = f"{EXPIRING}:{value}"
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
            return [int(each or 0) for each in (reply if isinstance(reply, list) else [reply])]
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
