"""The servers that `tools/install-servers` installs, and the Redis 7.0 on PATH."""

from __future__ import annotations

import os
import shutil
from pathlib import Path

import pytest

RELEASES = ("redis6", "redis7", "redis8", "valkey9")
PROGRAMS = {"redis": "redis-server", "valkey": "valkey-server", "kvrocks": "kvrocks", "etcd": "etcd"}
DIRECTORY = Path(os.environ.get("REDRAFT_TEST_SERVERS") or Path(__file__).resolve().parents[2] / "build" / "servers")


def find_server(release: str) -> str | None:
    """The path of a release's server, or None if it is not installed."""
    name = PROGRAMS[release.rstrip("0123456789")]
    return shutil.which(name, path=None if release == "redis7" else DIRECTORY / release / "bin")


def server_program(release: str) -> str:
    """The path of a release's server. Skips the test if it is not installed."""
    program = find_server(release)
    if program is None:
        pytest.skip("a Redis or Valkey release is not installed; see tools/install-servers")
    return program
