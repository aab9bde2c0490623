"""Run a released version, or the working tree, as real processes."""

from __future__ import annotations

import signal
import subprocess
from collections.abc import Callable
from pathlib import Path
from typing import Any, NamedTuple

from redraft.cli.common.client import NodeClient, pairs
from redraft.errors import UserError
from redraft.levels import GATEWAYS, OUTGOING_STREAM, SEARCH_SNAPSHOTS, SHARDS
from redraft.testing import wait_until
from redraft.testing.launcher import REDRAFT, LoggedProcess, spawn
from redraft.testing.ports import free_port
from support.processes import START_SECONDS

ROOT = Path(__file__).resolve().parents[2]
CACHE_BYTECODE = {"PYTHONDONTWRITEBYTECODE": ""}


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

    @property
    def has_standbys(self) -> bool:
        """Whether it can follow another cluster, and be followed."""
        return self.level >= OUTGOING_STREAM

    @property
    def saves_indexes(self) -> bool:
        """Whether it saves its search indexes beside the image."""
        return self.level >= SEARCH_SNAPSHOTS


RELEASES = (
    Release("da765e1", "0.1.0", level=1, has_backups=False),
    Release("5cc3861f", "0.1.0", level=18, has_backups=True),
    Release("001b2dbb", "0.2.0", level=22, has_backups=True),
    Release("ed42a335", "0.3.0", level=29, has_backups=True),
    Release("07d0ed81", "0.4.0", level=35, has_backups=True),
)


class Build(NamedTuple):
    """A source tree, run with this environment's libraries."""

    tree: Path

    def spawn(self, *words: object, **options: Any) -> subprocess.Popen[str]:
        """Start `redraft WORDS...`."""
        return spawn([*REDRAFT, *words], source=self.tree, env=CACHE_BYTECODE, **options)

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
    except FileNotFoundError, subprocess.CalledProcessError:
        return None
    tree.mkdir()
    subprocess.run(["tar", "-x", "-C", tree], input=archive, check=True)
    return Build(tree)


def wait_for(what: str, condition: Callable[[], object]) -> None:
    """Poll until `condition` is true; errors of nodes and failed commands count as false."""
    wait_until(condition, f"still waiting for {what}", ignoring=(UserError, AssertionError))


class Node:
    """A data directory and a port, served by one build after another."""

    def __init__(self, parent: Path) -> None:
        self.port = free_port()
        self.address = f"127.0.0.1:{self.port}"
        self.directory = parent / str(self.port)
        self.log = parent / f"{self.port}.log"
        self._process: LoggedProcess | None = None

    def start(self, build: Build, *options: object) -> Node:
        """Start the server without waiting for it."""
        words = ("server", "--bind", "127.0.0.1", "--port", self.port, "--dir", self.directory, *options)
        self._process = LoggedProcess([*REDRAFT, *words], self.log, self.address, source=build.tree, env=CACHE_BYTECODE)
        return self

    def wait_ready(self) -> Node:
        """Wait until the server answers reads."""
        self._process.expect(lambda: self("DBSIZE") >= 0, "does not serve", ignoring=(UserError,))
        return self

    def stop(self) -> None:
        """Shut the server down cleanly."""
        if self._process.stop():
            raise self._process.error("did not stop cleanly")

    def freeze(self) -> None:
        """Suspend the server, whose connections stay open."""
        self._process.process.send_signal(signal.SIGSTOP)

    def wait_exit(self) -> int:
        """Wait until the server exits by itself, and return its status."""
        wait_for(f"{self.address} to exit", lambda: not self._process.is_running)
        return self._process.wait()

    def kill(self) -> None:
        """Kill the server, if it runs."""
        if self._process is not None:
            self._process.kill()

    def __call__(self, *words: object) -> Any:
        """Send one command. Raises UserError."""
        with NodeClient(self.address) as client:
            return client(*map(str, words))

    def status(self) -> dict[str, Any]:
        """REDRAFT STATUS."""
        return pairs(self("REDRAFT", "STATUS"))
