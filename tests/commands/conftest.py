"""Shell fixtures that run data commands on redraft or on a real redis-server."""

from __future__ import annotations

from collections.abc import Iterator

import pytest

from redraft.levels import REDIS_8_FORMATS
from redraft.values import codec
from support.doubles import print_like_redis_7_0
from support.processes import RedisServer
from support.shell import AnyShell, FakeCollection, RealShell, Shell


@pytest.fixture(autouse=True)
def crowd(monkeypatch: pytest.MonkeyPatch) -> type[FakeCollection]:
    """Register a collection type with the codec for one test."""
    monkeypatch.setitem(codec.COLLECTIONS, FakeCollection.tag, FakeCollection)
    return FakeCollection


@pytest.fixture
def shell() -> Shell:
    """A redraft shell with a test-controlled clock."""
    return Shell()


@pytest.fixture(params=["redraft", pytest.param("redis", marks=pytest.mark.redis_server)])
def either(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> Iterator[AnyShell]:
    """Run the test on both redraft and redis-server, which verifies its expectations."""
    if request.param == "redraft":
        print_like_redis_7_0(monkeypatch)
        yield Shell(REDIS_8_FORMATS - 1)
        return
    real: RedisServer = request.getfixturevalue("redis_server")
    shell = RealShell(real.port)
    yield shell
    shell.close()
