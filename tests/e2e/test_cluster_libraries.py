"""Clients for Redis Cluster on three nodes with four shards, while a node that leads dies.

Each knows one address at first, and counts up keys of all shards. Clients may be told of what was under way when the
node died, and of nothing else; and nothing that was acknowledged is lost.
"""

from __future__ import annotations

import asyncio
import json
import shutil
import subprocess
from collections import Counter
from collections.abc import Iterator
from pathlib import Path

import pytest
import redis.asyncio
from redis.asyncio.cluster import RedisCluster as AsyncRedisCluster
from redis.asyncio.retry import Retry as AsyncRetry
from redis.backoff import ConstantBackoff
from redis.cluster import ClusterNode, RedisCluster
from redis.exceptions import ConnectionError, ResponseError, TimeoutError
from redis.retry import Retry

from support import packages
from support.real_cluster import PATIENCE_SECONDS, RealCluster, eventually, insist

SHARDS = 4
KEYS = [f"key:{number}" for number in range(40)]
ROUNDS = 12
PAUSE_SECONDS = 0.1
RETRIES = 200
LOST = (
    *("UNKNOWN ", "Connection", "Socket", "Disconnects client"),
    *("read ECONNRESET", "write ECONNRESET", "connect ECONNREFUSED"),
)
"""How the errors begin that tell of a write which was under way to the node that died."""


@pytest.fixture(scope="module")
def running(tmp_path_factory: pytest.TempPathFactory) -> Iterator[RealCluster]:
    cluster = RealCluster(tmp_path_factory.mktemp("cluster"))
    yield cluster
    cluster.stop()


@pytest.fixture
def cluster(running: RealCluster) -> RealCluster:
    """Three nodes that redirect; the first and another one lead."""
    for node in running.ports:
        server = running.servers.get(node)
        if server is None or server.process.poll() is not None:
            running.start(node, "--redirect", "moved", "--initial-shards", str(SHARDS))
    eventually(lambda: running.is_settled() and len({*running.leaders(1)} - {0}) > 1)
    for node in running.ports:
        insist(running.client(node), "FLUSHALL")
    return running


def wait_spread(cluster: RealCluster) -> None:
    """Wait until each node leads, and all know it: from then on no shard is handed over."""
    eventually(lambda: {*cluster.leaders(1)} == {*cluster.ports} and cluster.is_settled())


def kill_a_leader(cluster: RealCluster) -> None:
    """Another one than the first node, which is the only one that some clients know."""
    cluster.servers[max(cluster.leaders(1))].kill()


def check(acknowledged: dict[str, int], found: list[bytes | None], errors: list[str]) -> None:
    """Whether all is there that was acknowledged, and nobody was told of anything else than of what was under way."""
    assert [error for error in errors if not error.startswith(LOST)] == []
    assert all(int(value or 0) >= acknowledged[key] for key, value in zip(KEYS, found, strict=True))
    assert sum(acknowledged.values()) >= ROUNDS * len(KEYS) - len(errors)


def test_redis_py(cluster: RealCluster) -> None:
    wait_spread(cluster)  # DBSIZE is asked of those that led when the client looked last
    client = RedisCluster(
        startup_nodes=[ClusterNode("127.0.0.1", cluster.ports[1])],
        retry=Retry(ConstantBackoff(PAUSE_SECONDS), RETRIES), socket_timeout=PATIENCE_SECONDS,
    )  # fmt: skip
    assert {node.port for node in client.get_primaries()} == {*cluster.ports.values()}
    acknowledged: Counter[str] = Counter()
    errors = []
    for number in range(ROUNDS):
        if number == ROUNDS // 2:
            assert client.dbsize(target_nodes=RedisCluster.PRIMARIES) == len(KEYS)
            kill_a_leader(cluster)
        for key in KEYS:
            try:
                client.incr(key)
                acknowledged[key] += 1
            except (ConnectionError, TimeoutError, ResponseError) as error:
                errors.append(str(error))
    check(acknowledged, client.mget_nonatomic(KEYS), errors)
    assert {*client.scan_iter()} == {key.encode() for key in KEYS}  # twice, perhaps, since others lead


def test_redis_py_with_asyncio(cluster: RealCluster) -> None:
    async def count() -> None:
        client = AsyncRedisCluster(
            startup_nodes=[redis.asyncio.cluster.ClusterNode("127.0.0.1", cluster.ports[1])],
            retry=AsyncRetry(ConstantBackoff(PAUSE_SECONDS), RETRIES), socket_timeout=PATIENCE_SECONDS,
        )  # fmt: skip
        acknowledged: Counter[str] = Counter()
        errors = []

        async def add(key: str) -> None:
            try:
                await client.incr(key)
                acknowledged[key] += 1
            except (ConnectionError, TimeoutError, ResponseError) as error:
                errors.append(str(error))
            except AttributeError as error:  # redis-py's word for a connection that is closed while it is made
                errors.append(f"Connection closed: {error}")

        for number in range(ROUNDS):
            if number == ROUNDS // 2:
                kill_a_leader(cluster)
            await asyncio.gather(*map(add, KEYS))
        check(acknowledged, await client.mget_nonatomic(KEYS), errors)
        await client.aclose()

    asyncio.run(count())


@pytest.mark.parametrize("library", ["ioredis", "node-redis"])
def test_clients_of_node_js(cluster: RealCluster, library: str) -> None:
    try:
        home = packages.node()
    except packages.UnavailableError as error:
        pytest.skip(f"packages of npm cannot be had: {error}")
    program = shutil.copy(Path(__file__).with_name("cluster_client.mjs"), home)
    words = [library, str(cluster.ports[1]), str(ROUNDS), *KEYS]
    process = subprocess.Popen(["node", program, *words], stdout=subprocess.PIPE, text=True)
    assert process.stdout is not None
    try:
        assert process.stdout.readline() == "half way\n"
        kill_a_leader(cluster)
        told = json.loads(process.communicate(timeout=PATIENCE_SECONDS)[0])
    finally:
        process.kill()
    check(told["acknowledged"], told["found"], told["errors"])


@pytest.mark.skipif(shutil.which("redis-cli") is None, reason="redis-cli is not installed")
def test_redis_s_own_tools(cluster: RealCluster) -> None:
    """redis-benchmark ends when a node leads that did not when it began, as one does that was just started."""
    wait_spread(cluster)
    where = f"127.0.0.1:{cluster.ports[3]}"
    masters = len(cluster.ports)

    def run(*command: str) -> str:
        done = subprocess.run(command, capture_output=True, text=True, timeout=PATIENCE_SECONDS)
        assert done.returncode == 0, done.stdout + done.stderr
        return done.stdout

    for key in KEYS:
        assert run("redis-cli", "-p", str(cluster.ports[3]), "-c", "SET", key, "v").strip() == "OK"
    checked = run("redis-cli", "--cluster", "check", where)
    assert "[OK] All nodes agree about slots configuration." in checked
    assert "[OK] All 16384 slots covered." in checked
    assert f"[OK] {len(KEYS)} keys in {masters} masters." in run("redis-cli", "--cluster", "info", where)
    benchmark = ["redis-benchmark", "--cluster", "-t", "set,get", "-n", "2000", "-r", "500", "-c", "6", "-q", "-p"]
    measured = run(*benchmark, str(cluster.ports[3]))
    assert f"Cluster has {masters} master nodes" in measured
    assert "error" not in measured.lower()
