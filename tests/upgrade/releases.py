"""Run a released version, or the working tree, as real processes."""

from __future__ import annotations

import os
import signal
import subprocess
import sys
import time
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import Any, NamedTuple

from redraft.cli.common.client import NodeClient, pairs
from redraft.errors import UserError
from redraft.levels import GATEWAYS, SHARDS
from support.processes import START_SECONDS, free_port

ROOT = Path(__file__).resolve().parents[2]


class Release(NamedTuple):
    """A released commit and the features that the scenarios depend on."""

    commit: str
    version: str
    level: int
    """The highest feature level that it supports."""
    has_backups: bool

    @property
    def has_shards(self) -> bool:
        """Whether it can run several shards."""
        return self.level >= SHARDS

    @property
    def has_gateways(self) -> bool:
        """Whether it can run as a gateway, and serve one."""
        return self.level >= GATEWAYS


RELEASES = (
    Release("da765e1", "0.1.0", level=1, has_backups=False),
    Release("5cc3861f", "0.1.0", level=18, has_backups=True),
    Release("001b2dbb", "0.2.0", level=22, has_backups=True),
    Release("ed42a335", "0.3.0", level=29, has_backups=True),
)


class Build(NamedTuple):
    """A source tree, run with this environment's libraries."""

    tree: Path

    def spawn(self, *words: object, **options: Any) -> subprocess.Popen[str]:
        """Start `redraft WORDS...`."""
        return subprocess.Popen(
            [sys.executable, "-m", "redraft", *map(str, words)], cwd=self.tree, text=True, stdin=subprocess.DEVNULL,
            env={**os.environ, "PYTHONPATH": str(self.tree), "PYTHONDONTWRITEBYTECODE": ""}, **options,
        )  # fmt: skip

    def run(self, *words: object, status: int = 0) -> str:
        """Run `redraft WORDS...`, check its exit status, and return its output and errors."""
        with self.spawn(*words, stdout=subprocess.PIPE, stderr=subprocess.STDOUT) as process:
            try:
                output, _ = process.communicate(timeout=START_SECONDS)
            finally:
                process.kill()
        assert process.returncode == status, f"redraft {words} exited with {process.returncode}: {output}"
        return output


CURRENT = Build(ROOT)


def extract(release: Release, tree: Path) -> Build | None:
    """Unpack a release into the new directory `tree`; None if git or the commit is absent."""
    try:
        archive = subprocess.check_output(
            ["git", "archive", release.commit, "redraft"], cwd=ROOT, stderr=subprocess.DEVNULL
        )
    except (FileNotFoundError, subprocess.CalledProcessError):
        return None
    tree.mkdir()
    subprocess.run(["tar", "-x", "-C", tree], input=archive, check=True)
    return Build(tree)


def wait_for(what: str, condition: Callable[[], object]) -> None:
    """Poll until `condition` is true; errors of nodes and failed commands count as false."""
    deadline, cause = time.monotonic() + START_SECONDS, None
    while time.monotonic() < deadline:
        try:
            if condition():
                return
        except (UserError, AssertionError) as error:
            cause = error
        time.sleep(0.1)
    raise TimeoutError(f"timed out waiting for {what}") from cause


class Node:
    """A data directory and a port, served by one build after another."""

    def __init__(self, parent: Path) -> None:
        self.port = free_port()
        self.address = f"127.0.0.1:{self.port}"
        self.directory = parent / str(self.port)
        self.log = parent / f"{self.port}.log"
        self._process: subprocess.Popen[str] | None = None

    def start(self, build: Build, *options: object) -> Node:
        """Start the server without waiting for it."""
        words = ("server", "--bind", "127.0.0.1", "--port", self.port, "--dir", self.directory, *options)
        with self.log.open("a") as log:
            self._process = build.spawn(*words, stdout=log, stderr=log, start_new_session=True)
        return self

    def wait_ready(self) -> Node:
        """Wait until the server answers reads."""
        process = self._process
        assert process is not None
        wait_for(f"{self.address} to serve", lambda: process.poll() is not None or self("DBSIZE") >= 0)
        assert process.poll() is None, f"{self.address} exited with {process.returncode}"
        return self

    def stop(self) -> None:
        """Shut the server down cleanly."""
        assert self._process is not None
        self._process.terminate()
        assert self._process.wait(START_SECONDS) == 0, f"{self.address} did not stop cleanly"
        self._process = None

    def freeze(self) -> None:
        """Suspend the server and its child processes, whose connections stay open."""
        assert self._process is not None
        os.killpg(self._process.pid, signal.SIGSTOP)

    def wait_exit(self) -> int:
        """Wait until the server exits by itself, and return its status."""
        process = self._process
        assert process is not None
        wait_for(f"{self.address} to exit", lambda: process.poll() is not None)
        return process.returncode

    def kill(self) -> None:
        """Kill the server and its child processes, if it runs."""
        if self._process is not None:
            with suppress(ProcessLookupError):
                os.killpg(self._process.pid, signal.SIGKILL)
            self._process.wait()
            self._process = None

    def __call__(self, *words: object) -> Any:
        """Send one command. Raises UserError."""
        with NodeClient(self.address) as client:
            return client(*map(str, words))

    def status(self) -> dict[str, Any]:
        """REDRAFT STATUS."""
        return pairs(self("REDRAFT", "STATUS"))
