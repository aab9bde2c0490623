"""The servers shared by all differential tests. Each test first flushes those that it uses."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import closing

import pytest

from oracle.modules import load_options
from support.doubles import print_like_redis_7_0
from support.processes import Connection, RedisServer, Server
from support.releases import server_program


@pytest.fixture(scope="session")
def shared_server(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Server]:
    """A server with low flush thresholds, so that flushes overlap the tests."""
    one = Server(tmp_path_factory.mktemp("redraft"), "--flush-dirty-keys", "50", "--flush-log-bytes", "1mb")
    yield one.wait_ready()
    one.kill()


@pytest.fixture(scope="module")
def server(shared_server: Server) -> Server:
    """The shared server without the function libraries of earlier modules, which FLUSHALL keeps."""
    with shared_server.client() as client:
        client.function_flush()
    return shared_server


@pytest.fixture(scope="module")
def redis_server(redis_server: RedisServer) -> RedisServer:
    """Likewise, the shared Redis without earlier function libraries."""
    connection = Connection(redis_server.port)
    connection("FUNCTION", "FLUSH")
    connection.close()
    return redis_server


@pytest.fixture(scope="session")
def sharded_server(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Server]:
    """Like `shared_server`, with eight shards."""
    one = Server(tmp_path_factory.mktemp("redraft"), "--flush-dirty-keys", "50", "--initial-shards", "8")
    yield one.wait_ready()
    one.kill()


@pytest.fixture(params=["shared_server", "sharded_server"], ids=["1 shard", "8 shards"])
def each_server(request: pytest.FixtureRequest) -> Server:
    """Runs a test on one shard and on eight."""
    one: Server = request.getfixturevalue(request.param)
    with one.client() as client:
        client.function_flush()
    return one


@pytest.fixture(params=["redis_server", "redis8"], ids=["7.0", "8.8"])
def oracle_name(request: pytest.FixtureRequest) -> str:
    return request.param


@pytest.fixture
def oracle(request: pytest.FixtureRequest, oracle_name: str) -> RedisServer:
    """Runs a test against Redis 7.0 and against Redis 8.8. Hypothesis draws different examples for each, so use
    `comparing.divided_examples`."""
    real: RedisServer = request.getfixturevalue(oracle_name)
    with closing(Connection(real.port)) as connection:
        connection("FUNCTION", "FLUSH")
    return real


@pytest.fixture(autouse=True)
def redis_version(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> str:
    """The `redis-version` that suits the test's oracle: 7.0.15 for Redis 7.0, and otherwise `auto`. It is set on the
    shared servers; a test passes it to those that it starts."""
    used = [request.getfixturevalue("oracle_name")] if "oracle" in request.fixturenames else request.fixturenames
    version = "7.0.15" if "redis_server" in used else "auto"
    if version != "auto":
        print_like_redis_7_0(monkeypatch)
    for name in (
        "server",
        "shared_server",
        "sharded_server",
        "each_server",
        "unflushed",
        "cold_server",
        "telling",
        "counting",
    ):
        if name in request.fixturenames:
            with request.getfixturevalue(name).client() as client:
                client.config_set("redis-version", version)
    return version


def _serve(release: str, directories: pytest.TempPathFactory, *options: str) -> Iterator[RedisServer]:
    program = server_program(release)
    real = RedisServer(directories.mktemp(release), "--enable-debug-command", "yes", *options, program=program)
    yield real
    real.stop()


@pytest.fixture(scope="session")
def redis8(tmp_path_factory: pytest.TempPathFactory) -> Iterator[RedisServer]:
    """Redis 8.8. Skips the test if it is not installed."""
    yield from _serve("redis8", tmp_path_factory)


@pytest.fixture(scope="session")
def redis_modules(tmp_path_factory: pytest.TempPathFactory) -> Iterator[RedisServer]:
    """Redis 8.8 with its modules. Skips the test if they are not available (`oracle.modules`)."""
    yield from _serve("redis8", tmp_path_factory, *load_options())


@pytest.fixture(scope="session")
def valkey9(tmp_path_factory: pytest.TempPathFactory) -> Iterator[RedisServer]:
    """Valkey 9.1. Skips the test if it is not installed."""
    yield from _serve("valkey9", tmp_path_factory)
