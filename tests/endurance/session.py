"""An application's connection, which moves between nodes and records its latencies and errors."""

from __future__ import annotations

import time
import uuid
from collections import Counter
from collections.abc import Callable
from random import Random
from typing import Any

from chaos.client import BROKEN, Client
from linearizability.list_append import Outcome

from endurance.cluster import ONCE_SECONDS, Cluster
from endurance.links import HOST
from support.processes import ReplyError

TIMEOUT_SECONDS = 20
MAX_OUTAGE_SECONDS = ONCE_SECONDS / 2
REQUESTS_PER_CONNECTION = 100
NOT_EXECUTED = {"CLUSTERDOWN", "LOADING", "TRYAGAIN", "EXECABORT"}


class Session:
    """For one thread. Any error that a failover does not explain raises AssertionError."""

    def __init__(self, cluster: Cluster, random: Random, nodes: Callable[[], list[int]]) -> None:
        """It connects to one of `nodes`, or to another node of the same cluster if only failed ones remain."""
        self._cluster, self.random, self._nodes = cluster, random, nodes
        self._client: Client | None = None
        self._node = 0
        self._failed_nodes: set[int] = set()
        """Where it has failed since its last success. It tries each other node before it returns to one."""
        self.latencies: list[tuple[float, float]] = []
        """The monotonic start and the milliseconds of each successful request."""
        self.errors: Counter[str] = Counter()
        self._last_failure = ""

    def _connect(self) -> Client:
        preferred, serving = {*self._nodes()}, {*self._cluster.serving}
        if self._cluster.servers.keys() & serving <= self._failed_nodes:
            self._failed_nodes = {self._node}
        running = self._cluster.servers.keys() - self._failed_nodes
        nodes = (running & preferred or running & serving) if preferred <= serving else preferred
        self._node = self.random.choice(sorted(nodes))
        options = {"username": "app", "protocol": 3, **self._cluster.client_options}
        return Client(HOST, self._cluster.ports[self._node], TIMEOUT_SECONDS, **options)

    def attempt(self, *commands: list[Any], blocks_seconds: float = 0) -> tuple[Outcome, list[Any]]:
        """Send a pipeline once. The latency of one that blocks is not recorded."""
        if self._node not in self._nodes() or not self.random.randrange(REQUESTS_PER_CONNECTION):
            self.close()
        try:
            self._client = self._client or self._connect()
            began = time.monotonic()
            replies = self._client.pipeline(list(commands), blocks_seconds)
        except BROKEN as error:
            codes, errors = {"connection"}, [repr(error)]
        else:
            parts = replies[-1] if isinstance(replies[-1], list) else []
            errors = [str(each) for each in (*replies, *parts) if isinstance(each, ReplyError)]
            if not errors:
                self._failed_nodes.clear()
                if not blocks_seconds:
                    self.latencies.append((began, (time.monotonic() - began) * 1000))
                return Outcome.DONE, replies
            codes = {each.split()[0] for each in errors}
            assert codes <= {*NOT_EXECUTED, "UNKNOWN"}, f"{set(errors)} for {commands!r:.300}"
        self.errors.update(codes)
        self._failed_nodes.add(self._node)
        self._last_failure = f"{time.strftime('%X')} at node {self._node}: {errors[0]}"
        self.close()
        return Outcome.FAILED if codes <= NOT_EXECUTED else Outcome.UNKNOWN, []

    def pipeline(self, *commands: list[Any]) -> list[Any]:
        """Repeat idempotent commands until they succeed. There is always a second attempt: the timeout applies to each
        step of a handshake, so one attempt at a starved node can take all the time."""
        deadline, failures = time.monotonic() + MAX_OUTAGE_SECONDS, []
        while not (replies := self.attempt(*commands)[1]):
            failures.append(self._last_failure)
            may_retry = time.monotonic() < deadline or len(failures) == 1
            assert may_retry, "\n".join([f"no success for {commands!r:.600}", *failures[-20:]])
            time.sleep(0.1)
        return replies

    def __call__(self, *words: Any) -> Any:
        return self.pipeline(list(words))[0]

    def once(self, *words: Any) -> Any:
        """Execute a write exactly once."""
        return self(*once(*words))

    def close(self) -> None:
        if self._client is not None:
            self._client.close()
            self._client = None


def once(*words: Any) -> list[Any]:
    """The idempotent form of a write."""
    return ["REDRAFT", "ONCE", uuid.uuid4().hex, *words]
