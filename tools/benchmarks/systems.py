"""Starts the servers that `tools/bench mixes` and `tools/bench flushes` measure. All of them sync every write."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import ExitStack, closing, contextmanager
from pathlib import Path
from typing import NamedTuple

from benchmarks.common import cpu_seconds
from benchmarks.load import bulk_load
from benchmarks.workloads import RESTRICTED_RULES
from support.processes import Connection, RedisServer, Server
from support.real_cluster import RealCluster, eventually
from support.releases import find_server

BASELINE = "redis7"
RELEASES = (BASELINE, "redis8", "valkey9")
TOPOLOGIES = {"node": "1 node", "cluster": "3 nodes", "shards": "8 shards"}
RESTRICTED = {f"{name}-acl": name for name in TOPOLOGIES}
"""The systems whose clients are restricted by ACL rules, and the topology of each."""


def info(port: int, section: str) -> dict[str, str]:
    """Return the fields of an INFO section."""
    with closing(Connection(port)) as connection:
        return dict(line.split(":", 1) for line in connection("INFO", section).decode().splitlines() if ":" in line)


class System(NamedTuple):
    """A running server or cluster."""

    label: str
    port: int
    """The port that receives the load; in a cluster, the leader's."""
    servers: tuple[Server | RedisServer, ...]

    def cpu_seconds(self) -> float:
        """Return the CPU time of all nodes."""
        return sum(cpu_seconds(server.process.pid) for server in self.servers)

    def is_saving(self) -> bool:
        """Return whether any node is flushing or rewriting its append-only file."""
        sections = [info(server.port, "persistence") for server in self.servers]
        return any("1" in (each["rdb_bgsave_in_progress"], each["aof_rewrite_in_progress"]) for each in sections)

    def wait_idle(self) -> None:
        """Wait for background saves, which would take CPU time from the next measurement."""
        eventually(lambda: not self.is_saving())


@contextmanager
def running(name: str, directory: Path) -> Iterator[System]:
    """Run one of `RELEASES`, `TOPOLOGIES` or `RESTRICTED`, and kill it on exit."""
    with ExitStack() as stack:
        if name in RESTRICTED:
            system = stack.enter_context(running(RESTRICTED[name], directory))
            bulk_load(system.port, iter([("ACL", "SETUSER", "default", *RESTRICTED_RULES)]))
            yield system._replace(label=f"{system.label}, restricted")
        elif name in RELEASES:
            redis = RedisServer(directory, "--appendonly", "yes", "--appendfsync", "always", program=find_server(name))
            stack.callback(redis.stop)
            product = name.rstrip("0123456789")
            version = info(redis.port, "server")[f"{product}_version"].rpartition(".")[0]
            yield System(f"{product.title()} {version}", redis.port, (redis,))
        elif name == "cluster":
            cluster = RealCluster(directory)
            stack.callback(cluster.stop)
            servers = tuple(cluster.start(node, "--loglevel", "notice") for node in cluster.ports)
            cluster.wait_settled()
            yield System(TOPOLOGIES[name], cluster.ports[cluster.leader()], servers)
        else:
            server = Server(directory, "--initial-shards", "8" if name == "shards" else "1")
            stack.callback(server.kill)
            yield System(TOPOLOGIES[name], server.wait_ready().port, (server,))
