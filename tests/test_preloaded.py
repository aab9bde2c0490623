"""A forked test server behaves like one started from the command line."""

from __future__ import annotations

import os
import re
import signal
from collections import Counter
from contextlib import suppress
from pathlib import Path

import pytest

from support.preloaded import Preloaded
from support.processes import Server, run_redraft
from support.real_cluster import eventually

pytestmark = pytest.mark.slow

CANNOT = ("server", "--no-such-option", "1")


def facts(server: Server, *missing: str) -> tuple[Counter[str], list[str]]:
    """Return a process's open descriptors, plus the `missing` ones, and its signal dispositions."""
    process = Path(f"/proc/{server.process.pid}")
    names = [*missing]
    for each in (process / "fd").iterdir():
        with suppress(FileNotFoundError):  # closed meanwhile
            names.append(re.split(r":\[|#", os.readlink(each))[0])  # without the number of an unnamed file
    its_own = (f"{server.directory}/", f"{process}/")
    signals = [line for line in (process / "status").read_text().splitlines() if line.startswith("Sig")]
    return Counter(name.removeprefix(its_own[0]).removeprefix(its_own[1]) for name in names), signals


def test_a_fork_has_the_descriptors_and_signals_of_a_real_start(tmp_path: Path) -> None:
    servers = [Server(tmp_path / "forked"), Server(tmp_path / "real", env={})]
    try:
        forked, real = (server.wait_ready() for server in servers)
        eventually(lambda: facts(forked, "pipe") == facts(real))  # the fork server replaces the launcher's pipe
        assert [server.stop() for server in servers] == [0, 0]
    finally:
        for server in servers:
            server.kill()


@pytest.mark.parametrize("environment", [None, {}], ids=["forked", "real"])
def test_the_exit_status_is_reported(tmp_path: Path, environment: dict[str, str] | None) -> None:
    process = run_redraft(*CANNOT, env=environment)
    assert process.stdout is not None
    assert process.stdout.read().count("\n") == 1
    assert process.wait() == 2
    server = Server(tmp_path, env=environment)
    server.kill()
    assert server.process.poll() == -signal.SIGKILL


def test_no_process_outlives_the_tests(tmp_path: Path) -> None:
    preloaded = Preloaded()
    process = preloaded.start(["server", "--port", "0", "--dir", str(tmp_path)])
    assert "Ready to accept" in next(line for line in process.stdout if "Ready" in line)
    preloaded.close()
    assert not Path(f"/proc/{process.pid}").exists()
