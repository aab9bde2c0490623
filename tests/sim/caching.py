"""Clients with a client-side cache. Under any fault, a cached value must be invalidated soon after it is overwritten.

The keys are counters, so a value is stale once an INCR has returned a higher one. A stopped process can send nothing,
so staleness is measured in the client's rounds, each of which needs a reply from its node. Writes are rare, because
the next invalidation of a key would hide a missed one.
"""

from __future__ import annotations

from collections import deque
from functools import partial
from typing import TYPE_CHECKING, Any

from redraft.shard.entry import pack
from sim.events import MS
from sim.invariants import require
from sim.profiles import parameter
from sim.pubsub import PubSubClient
from sim.single_request import SingleRequest
from support.processes import ReplyError

if TYPE_CHECKING:
    from sim.clients import Clients

KEYS = [b"cached:%d" % number for number in range(32)]
ROUND_NS = 250 * MS
MAX_STALE_ROUNDS = 24
MODES = ("", "", "OPTIN", "NOLOOP", "BCAST PREFIX cached:", "BCAST PREFIX cached: NOLOOP")
READ_SCRIPT = b"return redis.call('GET', KEYS[1])"

Call = tuple[bytes, ...]


class CachingClient(PubSubClient):
    """Caches what it reads until it gets an invalidation or loses its connection."""

    stay_ns = 60_000 * MS

    def __init__(self, clients: Clients, workload: CachingWorkload, number: int) -> None:
        super().__init__(clients, f"caching client {number}")
        self._workload = workload
        self._mode = ""
        self._cache: dict[bytes, int] = {}
        self._stale_rounds: dict[bytes, int] = {}
        self._own_writes: dict[bytes, int] = {}
        self._unanswered: deque[tuple[Call, list[bytes]]] = deque()
        """Each call, and the keys whose values its reply has."""

    def connected(self) -> None:
        self._cache, self._stale_rounds, self._own_writes = {}, {}, {}
        self._unanswered.clear()
        self._mode = parameter("tracking_mode", self._random.choice(MODES))
        lines = ["HELLO 3", f"CLIENT TRACKING ON {self._mode}", self._random.choice(("PING", "PING", "READONLY"))]
        self._send([(tuple(line.encode().split()), []) for line in lines])

    def heard(self, reply: Any) -> None:
        if self._connection is None:
            return
        self._cluster.note_event(None, f"{self._name} got {reply}")
        if isinstance(reply, list) and reply[:1] == [b"invalidate"]:
            self._workload.invalidations += 1
            for key in KEYS if reply[1] is None else reply[1]:
                self._cache.pop(key, None)
                self._stale_rounds.pop(key, None)
            return
        call, keys = self._unanswered.popleft()
        if isinstance(reply, ReplyError) and call[0] in (b"HELLO", b"CLIENT", b"MULTI"):
            self._leave(self._connection)
            return
        if call[0] == b"PING":
            self._check_own_writes()
        elif call[0] == b"INCR":
            self._on_written(call[1], reply)
        elif keys and not isinstance(reply, ReplyError):
            for key, value in zip(keys, reply if isinstance(reply, list) else [reply], strict=True):
                if not isinstance(value, ReplyError):
                    self._cache[key] = int(value or 0)
        if not self._unanswered:
            self._clients.after(ROUND_NS, partial(self._round, self._connections))

    def _on_written(self, key: bytes, reply: Any) -> None:
        self._workload.on_written(key, reply)
        if "NOLOOP" in self._mode:
            self._cache.pop(key, None)
            if "BCAST" in self._mode and isinstance(reply, int):
                self._cache[key] = reply
        elif isinstance(reply, int):
            self._own_writes[key] = reply

    def _check_own_writes(self) -> None:
        for key, value in self._own_writes.items():
            require(self._cache.get(key, value) >= value, f"{self._name} still caches {key!r} after its own write")
        self._own_writes.clear()

    def _check_cache(self) -> None:
        stale = [key for key, value in self._cache.items() if value < self._workload.latest[key]]
        self._stale_rounds = {key: self._stale_rounds.get(key, 0) + 1 for key in stale}
        for key, rounds in self._stale_rounds.items():
            text = f"{self._name} ({self._mode or 'default'}) at m{self.machine} keeps a stale value of {key!r}"
            require(rounds <= MAX_STALE_ROUNDS, text)

    def _round(self, connection: int, _: object) -> None:
        if connection != self._connections or self._connection is None:
            return
        if self._clients.stopped:
            self._leave(self._connection)
            return
        self._check_cache()
        random, missing = self._random, [key for key in KEYS if key not in self._cache]
        keys = random.sample(missing, min(len(missing), random.choice((1, 1, 4))))
        calls = self._reads(keys) if keys and not self._stale_rounds else []
        if random.random() < 0.2:
            key = random.choice(keys if calls and random.random() < 0.7 else KEYS)
            if random.random() < parameter("own_write_share", 0.3) and not self._stale_rounds:
                calls.append(((b"INCR", key), []))
            self._workload.write_elsewhere(key)
        self._send(calls or [((b"PING",), [])])

    def _reads(self, keys: list[bytes]) -> list[tuple[Call, list[bytes]]]:
        gets: list[tuple[Call, list[bytes]]] = [((b"GET", key), [key]) for key in keys]
        forms: list[list[tuple[Call, list[bytes]]]] = [
            gets[:1] if self._mode == "OPTIN" else gets,
            [((b"MGET", *keys), keys)],
            [((b"MULTI",), []), *[(call, []) for call, _ in gets], ((b"EXEC",), keys)],
            [((b"EVAL_RO", READ_SCRIPT, b"1", keys[0]), keys[:1])],
        ]
        calls = self._random.choice(forms)
        return [((b"CLIENT", b"CACHING", b"YES"), []), *calls] if self._mode == "OPTIN" else calls

    def _send(self, calls: list[tuple[Call, list[bytes]]]) -> None:
        assert self._connection is not None
        self._cluster.note_event(None, f"{self._name} sends {[call for call, _ in calls]} to m{self.machine}")
        self._unanswered += calls
        self._connection.send(near=True, data=b"".join(pack(call) for call, _ in calls))


class CachingWorkload:
    """The caching clients of one run, and the latest acknowledged value of each key."""

    def __init__(self, clients: Clients) -> None:
        self._cluster = clients.cluster
        self._random = clients.cluster.random("caching")
        self._clients = [CachingClient(clients, self, number) for number in range(3)]
        self.latest = dict.fromkeys(KEYS, 0)
        self.invalidations = 0

    def start(self) -> None:
        """Start the workload."""
        for client in self._clients:
            client.start()

    def write_elsewhere(self, key: bytes) -> None:
        """Increment a key on a new connection to any node."""
        if machines := self._cluster.up():
            machine = self._random.choice(machines)
            SingleRequest(self._cluster, machine, ("INCR", key.decode()), partial(self.on_written, key))

    def on_written(self, key: bytes, reply: Any) -> None:
        """Record the reply to an INCR."""
        if isinstance(reply, int):
            self.latest[key] = max(self.latest[key], reply)
