"""Slots migrate back and forth between real processes under load, and each write is applied exactly once."""

from __future__ import annotations

import threading
import uuid
from collections import Counter
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest
import redis
from redis.cluster import ClusterNode, RedisCluster

from redraft.cli.commands.slots import move
from redraft.cli.common.client import NodeClient
from support.processes import Connection, ReplyError
from support.real_cluster import TIMEOUT_SECONDS, RealCluster

pytestmark = pytest.mark.slow

SHARDS = 4
KEYS = [f"count:{number}" for number in range(64)]


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[RealCluster]:
    """Three nodes and four shards. Two nodes redirect clients and the third forwards."""
    cluster = RealCluster(tmp_path)
    try:
        for node in cluster.ports:
            cluster.start(node, "--initial-shards", str(SHARDS), *(["--redirect", "moved"] if node < 3 else []))
        cluster.wait_settled()
        yield cluster
        assert [server.output for server in cluster.servers.values() if server.process.poll() is not None] == []
    finally:
        cluster.stop()


class Writers:
    """Threads that increment keys until stopped and count the acknowledged writes."""

    def __init__(self, *increments: Callable[[str], None]) -> None:
        self.counted: Counter[str] = Counter()
        self.errors: list[Exception] = []
        self._lock = threading.Lock()
        self._stopped = threading.Event()
        self._threads = [threading.Thread(target=self._write, args=(each,), daemon=True) for each in increments]
        for thread in self._threads:
            thread.start()

    def _write(self, increment: Callable[[str], None]) -> None:
        while not self._stopped.is_set():
            for key in KEYS:
                try:
                    increment(key)
                except (redis.RedisError, OSError, AssertionError) as error:
                    self.errors.append(error)
                    return
                with self._lock:
                    self.counted[key] += 1

    def __enter__(self) -> Writers:
        return self

    def __exit__(self, *_: object) -> None:
        self._stopped.set()
        for thread in self._threads:
            thread.join()


def by_slots(cluster: RealCluster) -> RedisCluster:
    """A client that asks the leader of each slot."""
    return RedisCluster(startup_nodes=[ClusterNode("127.0.0.1", cluster.ports[1])], socket_timeout=TIMEOUT_SECONDS)


def have_moved(cluster: RealCluster, slots: str, to: int) -> None:
    """Migrate slots and wait for completion."""
    with NodeClient(f"127.0.0.1:{cluster.ports[3]}") as node:
        move(node, slots, to, waits=True)


def test_slot_migration_is_transparent_to_clients(cluster: RealCluster) -> None:
    plain = cluster.client(3)
    with Writers(by_slots(cluster).incr, by_slots(cluster).incr, cluster.client(3).incr) as writers:
        for _ in range(3):
            for to in (2, 1):
                have_moved(cluster, "0-8191", to)
    assert writers.errors == []
    assert plain.mget(KEYS) == [b"%d" % writers.counted[key] for key in KEYS]


def test_a_migration_continues_after_a_node_is_killed(cluster: RealCluster) -> None:
    def increment(key: str) -> None:
        """Retry with the same idempotency key until a reply arrives."""
        name = uuid.uuid4().hex
        while True:
            for node in (3, 1):
                try:
                    answer = Connection(cluster.ports[node])("REDRAFT", "ONCE", name, "INCR", key)
                except OSError, EOFError:
                    continue
                if not isinstance(answer, ReplyError):
                    return
                assert str(answer).startswith(("UNKNOWN ", "CLUSTERDOWN ", "MOVED "))

    plain = cluster.client(3)
    with Writers(increment, increment) as writers:
        plain.execute_command("REDRAFT", "MOVE", "0-16383", 3)
        cluster.servers[2].kill()
        have_moved(cluster, "0-16383", 3)
        cluster.start(2, "--initial-shards", str(SHARDS))
    assert writers.errors == []
    assert cluster.client(2).mget(KEYS) == [b"%d" % writers.counted[key] for key in KEYS]
