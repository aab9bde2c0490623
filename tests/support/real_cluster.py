"""A cluster of real processes on this machine."""

from __future__ import annotations

import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

import redis
from redis.exceptions import ClusterDownError

from redraft.error_codes import UNFIT_LEADER
from redraft.levels import NEWEST
from redraft.testing import wait_until
from support.certificates import Authority
from support.processes import Server, free_port

SECRET = "only the nodes know"
TIMEOUT_SECONDS = 120
LOOK_SECONDS = 0.04
"""Polling interval. Each poll takes CPU time away from the nodes."""
APART_MS = 25
"""Upper bound on the clock skew between shards, which is usually under a millisecond."""


class RealCluster:
    """Nodes 1 to `size`, each with its own process and directory. Uses TLS if `authority` is given."""

    def __init__(self, directory: Path, size: int = 3, authority: Authority | None = None) -> None:
        self.directory = directory
        self._authority = authority
        self.ports = {node: free_port() for node in range(1, size + 1)}
        self.servers: dict[int, Server] = {}
        self.env: dict[str, str] | None = None
        """Additional environment variables for the nodes."""
        self._asking: dict[int, redis.Redis] = {}
        """Persistent clients for polling the nodes."""

    def start(self, node: int, *arguments: str, secret: str = SECRET) -> Server:
        """Start or restart a node."""
        members = ",".join(f"{n}=127.0.0.1:{port}" for n, port in self.ports.items())
        server = self.servers[node] = Server(
            self.directory / f"n{node}", *self._ports(node), "--node-id", str(node),
            "--initial-cluster", members, "--cluster-secret", secret, "--loglevel", "verbose", *arguments,
            env=self.env,
        )  # fmt: skip
        server.wait_ready()
        self._asking[node] = self.client(node)
        return server

    def start_empty(self, *arguments: str) -> None:
        """Start any stopped nodes, wait for the cluster to settle, and delete all keys."""
        for node in self.ports:
            server = self.servers.get(node)
            if server is None or server.process.poll() is not None:
                self.start(node, *arguments)
        self.wait_settled()
        insist(self.client(self.leader()), "FLUSHALL")

    def _ports(self, node: int) -> list[str]:
        if self._authority is None:
            return ["--port", str(self.ports[node])]
        port = ["--port", "0", "--tls-port", str(self.ports[node]), "--tls-cluster", "yes"]
        return [*port, *self._authority.options(f"n{node}")]

    def client(self, node: int) -> redis.Redis:
        """A client of a node."""
        options = self._authority.client_options() if self._authority is not None else {}
        return self.servers[node].client(socket_timeout=TIMEOUT_SECONDS, **options)

    def ask(self, node: int, *words: object) -> Any:
        """Send a command over a node's persistent connection and return the reply."""
        return self._asking[node].execute_command(*words)  # type: ignore[no-untyped-call]

    def balance_leaders(self) -> None:
        """Start the transfers to the preferred leaders. One that has only just started gets its shards later."""
        try:
            self.ask(1, "REDRAFT", "BALANCE-LEADERS")
        except redis.ResponseError as error:
            if not UNFIT_LEADER.matches(error):
                raise

    def info(self, node: int, section: str) -> dict[str, Any]:
        """Return one INFO section of a node."""
        found: dict[str, Any] = self._asking[node].info(section)
        return found

    def raft(self, node: int) -> dict[str, Any]:
        """Return a node's INFO raft section."""
        return self.info(node, "raft")

    def leader(self) -> int:
        """Wait for a single leader of shard 1 and return its ID."""

        def single() -> int | None:
            running = [node for node, server in self.servers.items() if server.is_running]
            leaders = [node for node in running if self.leaders(node)[0] == node]
            return leaders[0] if len(leaders) == 1 else None

        return wait_until(single, "no leader", interval_seconds=LOOK_SECONDS)

    def leaders(self, node: int) -> list[int]:
        """Return each shard's leader according to a node; 0 if unknown."""
        return [shard[b"leader-id"] or 0 for shard in self.ask(node, "REDRAFT", "SHARDS")]

    def is_settled(self) -> bool:
        """Whether all nodes reach each other, have the newest feature level and agree on the leaders. An election or
        acknowledged write only proves that a majority is ready."""
        known = {tuple(self.leaders(node)) for node in self.ports}
        return (
            len(known) == 1
            and all(known.pop())
            and all(self.raft(node)["cluster_feature_level"] == NEWEST for node in self.ports)
            and all(member[b"reachable"] for node in self.ports for member in self.ask(node, "REDRAFT", "VIEW"))
        )

    def wait_settled(self) -> None:
        """Wait until the cluster has settled; all of its nodes must run."""
        eventually(self.is_settled)

    def others(self, node: int) -> list[int]:
        """Return all nodes except `node`."""
        return [each for each in self.ports if each != node]

    def stop(self) -> None:
        """Kill all processes."""
        for server in self.servers.values():
            if server.process.poll() is None:
                server.kill()


def eventually(look: Callable[[], bool]) -> None:
    """Poll until the condition holds."""
    wait_until(look, seconds=TIMEOUT_SECONDS, interval_seconds=LOOK_SECONDS)


def insist(client: redis.Redis, *words: object) -> object:
    """Send a command, retrying on CLUSTERDOWN or UNKNOWN, since a busy machine causes occasional elections."""
    deadline = time.monotonic() + TIMEOUT_SECONDS
    while True:
        try:
            return client.execute_command(*words)  # type: ignore[no-untyped-call]
        except redis.ResponseError as error:
            if not is_lost_leader_error(error) or time.monotonic() > deadline:
                raise


def is_lost_leader_error(error: redis.ResponseError) -> bool:
    """Whether an error is UNKNOWN or CLUSTERDOWN. redis-py strips the latter prefix and uses an exception class."""
    return isinstance(error, ClusterDownError) or str(error).startswith("UNKNOWN ")


def digest(cluster: RealCluster, node: int) -> object:
    """Return the digest of a node's data."""
    return cluster.ask(node, "DEBUG", "DIGEST")


def now_ms(client: redis.Redis) -> int:
    """Return a replicated clock time between the last write and the next, on any shard."""
    seconds, microseconds = client.time()
    before = int(seconds * 1000 + microseconds // 1000)
    while True:
        seconds, microseconds = client.time()
        if seconds * 1000 + microseconds // 1000 > before + 2 * APART_MS:
            return before + APART_MS
