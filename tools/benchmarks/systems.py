"""Starts the servers that the benchmarks compare. All of them sync every write."""

from __future__ import annotations

import argparse
import math
import time
from collections.abc import Iterator
from contextlib import ExitStack, closing, contextmanager
from pathlib import Path
from typing import Any, NamedTuple

from benchmarks.common import cpu_seconds, subset_of
from benchmarks.load import bulk_load, check_replies
from benchmarks.workloads import RESTRICTED_RULES
from redraft.cluster.view import decode_view
from support.processes import Connection, RedisServer, Server
from support.real_cluster import RealCluster, eventually
from support.releases import find_server

BASELINE = "redis7"
PEERS = ("redis8", "valkey9", "kvrocks")
RELEASES = (BASELINE, *PEERS)
TOPOLOGIES = {"node": "1 node", "cluster": "3 nodes", "shards": "8 shards"}
DEPLOYMENTS = ("replicated", "recommended")
"""Redis with two replicas, and three nodes behind a gateway. They are measured only on request."""
RESTRICTED = {f"{name}-acl": name for name in TOPOLOGIES}
"""The systems whose clients are restricted by ACL rules, and the topology of each."""
SAVING_FIELDS = ("rdb_bgsave_in_progress", "aof_rewrite_in_progress")
"""Kvrocks has neither."""
START_SECONDS = 300


def add_systems_option(parser: argparse.ArgumentParser) -> None:
    """Add --systems, whose value begins with the baseline."""
    installed = [*filter(find_server, RELEASES), *TOPOLOGIES]

    def systems(text: str) -> list[str]:
        names = subset_of([*RELEASES, *TOPOLOGIES, *DEPLOYMENTS])(text)
        if missing := [name for name in names if name in PEERS and name not in installed]:
            raise argparse.ArgumentTypeError(f"{missing[0]} is not installed; run `tools/install-servers {missing[0]}`")
        return list(dict.fromkeys([BASELINE, *names]))

    names = ", ".join([*installed, *DEPLOYMENTS])
    parser.add_argument("--systems", type=systems, default=installed, help=f"any of {names}")


def require_baseline(parser: argparse.ArgumentParser) -> None:
    """Exit with a usage error unless Redis is installed."""
    if find_server(BASELINE) is None:
        parser.error("redis-server must be on PATH (Debian: redis-server)")


class KvrocksServer(RedisServer):
    """Apache Kvrocks, which serves Redis's protocol from RocksDB."""

    OPTIONS = ("--rocksdb.write_options.sync", "yes")


class SyncedRedisServer(RedisServer):
    """Redis or Valkey with an append-only file."""

    OPTIONS = (*RedisServer.OPTIONS, "--appendonly", "yes", "--appendfsync", "always")


def ask(port: int, *words: str) -> Any:
    """Return the reply to one command, on a connection of its own."""
    with closing(Connection(port)) as connection:
        return connection(*words)


def info(port: int, section: str) -> dict[str, str]:
    """Return the fields of an INFO section."""
    return dict(line.split(":", 1) for line in ask(port, "INFO", section).decode().splitlines() if ":" in line)


class System(NamedTuple):
    """A running server or cluster."""

    label: str
    port: int
    """The port that receives the load; in a cluster, the leader's."""
    servers: tuple[Server | RedisServer, ...]

    def cpu_seconds(self) -> float:
        """Return the CPU time of all nodes."""
        return sum(cpu_seconds(server.process.pid) for server in self.servers)

    def cpu_seconds_since(self, before: float) -> float:
        """Return the CPU time that some work has taken. The kernel updates the clock of a process that is still
        running only every few milliseconds, so this waits for the clock to advance."""
        eventually(lambda: self.cpu_seconds() > before)
        return self.cpu_seconds() - before

    def is_saving(self) -> bool:
        """Return whether any node is flushing or rewriting its append-only file."""
        sections = [info(server.port, "persistence") for server in self.servers]
        return any(each.get(field) == "1" for each in sections for field in SAVING_FIELDS)

    def wait_idle(self) -> None:
        """Wait for background saves, which would take CPU time from the next measurement."""
        eventually(lambda: not self.is_saving())

    def end_round(self) -> None:
        """Flush now, because a node flushes when writes pause, which would be during the next system's round."""
        self.wait_idle()
        for server in self.servers:
            if isinstance(server, Server):
                ask(server.port, "SAVE")  # may be refused if a flush has just begun
        self.wait_idle()

    def wait_quiet(self, seconds: float = 2) -> None:
        """Wait for all background work after a load: for `seconds` with under a tenth of a core."""
        used = -math.inf
        while (now := self.cpu_seconds()) - used > seconds / 10:
            used = now
            time.sleep(seconds)


@contextmanager
def running_cluster(directory: Path, nodes: int, shards: int) -> Iterator[System]:
    """Run a redraft cluster, and kill it on exit."""
    cluster, arguments = RealCluster(directory, nodes), ("--loglevel", "notice", "--initial-shards", str(shards))
    try:
        servers = tuple(cluster.start(node, *arguments) for node in cluster.ports)
        cluster.wait_settled()
        if shards > nodes > 1:
            cluster.balance_leaders()
            eventually(lambda: all(cluster.leaders(1).count(node) >= shards // nodes for node in cluster.ports))
        label = f"{nodes} node{'s' * (nodes > 1)}, {shards} shard{'s' * (shards > 1)}"
        yield System(label, cluster.ports[cluster.leader()], servers)
    finally:
        cluster.stop()


@contextmanager
def replicated_redis(directory: Path) -> Iterator[System]:
    """Run the baseline as a primary with two replicas, and kill them on exit."""
    with ExitStack() as stack:
        primary, *replicas = members = [stack.enter_context(running(BASELINE, directory / name)) for name in "abc"]
        check_replies(primary.port, [("CONFIG", "SET", "repl-diskless-sync", "no")])
        for replica in replicas:
            check_replies(replica.port, [("REPLICAOF", "127.0.0.1", primary.port)])
        eventually(lambda: all(info(each.port, "replication")["master_link_status"] == "up" for each in replicas))
        system = System(f"{primary.label}, 2 replicas", primary.port, tuple(each.servers[0] for each in members))
        system.wait_idle()
        yield system


@contextmanager
def recommended_cluster(directory: Path) -> Iterator[System]:
    """Run three nodes with the recommended settings behind a gateway, which receives the load. Kill them on exit."""
    with ExitStack() as stack:
        servers: list[Server] = []

        def start(*arguments: str) -> Server:
            servers.append(Server(directory / str(len(servers)), "--cluster-secret", "benchmark", *arguments))
            stack.callback(servers[-1].kill)
            return servers[-1].wait_ready(START_SECONDS)

        first = start("--recommended", "--bootstrap")
        for _ in range(2):
            start("--recommended", "--join", f"127.0.0.1:{first.port}")
        eventually(lambda: decode_view(ask(first.port, "REDRAFT", "OVERVIEW")).tolerated_failures == 1)
        yield System("3 nodes and a gateway", start("--gateway", f"127.0.0.1:{first.port}").port, tuple(servers))


@contextmanager
def running(name: str, directory: Path, *arguments: str) -> Iterator[System]:
    """Run one of `RELEASES`, `TOPOLOGIES`, `DEPLOYMENTS` or `RESTRICTED`, and kill it on exit. A single server takes
    `arguments`."""
    with ExitStack() as stack:
        if name in RESTRICTED:
            system = stack.enter_context(running(RESTRICTED[name], directory))
            bulk_load(system.port, iter([("ACL", "SETUSER", "default", *RESTRICTED_RULES)]))
            yield system._replace(label=f"{system.label}, restricted")
        elif name in RELEASES:
            kind = KvrocksServer if name == "kvrocks" else SyncedRedisServer
            redis = kind(directory, *arguments, program=find_server(name))
            stack.callback(redis.stop)
            product = name.rstrip("0123456789")
            version = info(redis.port, "server")[f"{product}_version"].rpartition(".")[0]
            yield System(f"{product.title()} {version}", redis.port, (redis,))
        elif name in DEPLOYMENTS:
            yield stack.enter_context((replicated_redis if name == "replicated" else recommended_cluster)(directory))
        elif name == "cluster":
            yield stack.enter_context(running_cluster(directory, 3, 1))._replace(label=TOPOLOGIES[name])
        else:
            server = Server(directory, *(["--initial-shards", "8"] if name == "shards" else []), *arguments)
            stack.callback(server.kill)
            yield System(TOPOLOGIES[name], server.wait_ready(START_SECONDS).port, (server,))
