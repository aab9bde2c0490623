"""One redraft server shared by all differential tests. Each test first flushes it and Redis."""

from __future__ import annotations

from collections.abc import Iterator

import pytest

from support.processes import Server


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
