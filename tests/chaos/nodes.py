"""Starts, kills, pauses and restarts the node processes of a cluster.

Nodes are numbered in creation order. The first ones bootstrap the cluster; later ones join and are assigned an id
(`id_of`). Gateways are numbered like them. An unexpected exit is a finding (`surprises`).
"""

from __future__ import annotations

import json
import os
import shutil
import signal
import struct
import subprocess
from collections.abc import Callable
from pathlib import Path
from typing import Any

import hiredis

from chaos.network import Network
from chaos.shards import Shards
from redraft.levels import NEWEST
from redraft.testing import wait_until
from redraft.testing.launcher import REDRAFT, LoggedProcess
from support.processes import Connection
from support.shims import build_shim

SHIMS = ("slow_fsync", "clock_jump")
"""LD_PRELOAD libraries built from tests/support/*.c."""
START_SECONDS = 60
SECRET = "chaos"
STALL_TIMEOUT_MS = 1000
"""Makes only some pauses long enough to cause an election."""


class Nodes:
    """Nodes 1 to `size` of one cluster, and those that join it."""

    def __init__(self, size: int, directory: Path, network: Network, *arguments: str, shards: int = 1) -> None:
        self.ids = list(range(1, size + 1))
        """The expected members."""
        self.gateways: list[int] = []
        self.source: Path | None = None
        """The source tree that the nodes run, if not the installed one."""
        self.shards = Shards(self, shards)
        self.surprises: list[str] = []
        self.leaving: set[int] = set()
        """Nodes whose removal was confirmed. They are not restarted."""
        self.doubtful: set[int] = set()
        """Nodes whose removal has an unknown outcome."""
        self._first = size
        self._joins_by: dict[int, int] = {}
        self._last = size
        self._may_end: set[int] = set()
        """Nodes that may exit because of an injected fault."""
        self.network = network
        self.directory = directory
        self._arguments = arguments
        self.own_arguments: Callable[[], list[str]] = list
        """Returns extra arguments for each node start."""
        self.paused: set[int] = set()
        self._processes: dict[int, LoggedProcess] = {}
        self._shims = [library for name in SHIMS if (library := build_shim(name, directory))]
        self.places = {node: network.place(node) for node in self.ids}
        self._members = ",".join(f"{node}={host}:{port}" for node, (host, port) in self.places.items())

    # Processes.

    def start(self, node: int) -> None:
        """Start or restart a node."""
        host, port = self.places[node]
        command = [
            *self.network.command(node), *REDRAFT, "server", "--port", str(port), "--bind", host,
            "--dir", str(self.data(node)), *self._membership(node),
            "--cluster-secret", SECRET, "--protected-mode", "no", "--enable-debug-command", "yes",
            "--loglevel", "verbose", "--flush-dirty-keys", "500", "--log-retain-entries", "300",
            "--peer-relay", "no",  # relays would hide partial partitions from Raft
            "--node-stall-timeout", str(STALL_TIMEOUT_MS), *self.own_arguments(), *self._arguments,
        ]  # fmt: skip
        self.home(node).mkdir(parents=True, exist_ok=True)
        environment = {}
        if self._shims:
            if not self._clock_file(node).exists():
                self.set_clock(node, 0.0)
            environment = {
                "LD_PRELOAD": ":".join(map(str, self._shims)),
                "SLOW_FSYNC_FILE": str(self._delay_file(node)),
                "CLOCK_JUMP_FILE": str(self._clock_file(node)),
            }
        self._may_end.discard(node)
        self._processes[node] = LoggedProcess(
            command, self.log(node), self.name(node), env=environment, source=self.source
        )

    def _membership(self, node: int) -> list[str]:
        if node in self.gateways:
            return ["--gateway", ",".join("{}:{}".format(*self.places[member]) for member in self.ids)]
        if node <= self._first:
            shards = ["--initial-shards", str(self.shards.count)]
            return ["--node-id", str(node), "--initial-cluster", self._members, *shards]
        if (self.data(node) / "node.json").exists():
            return []
        host, port = self.places[self._joins_by[node]]
        return ["--join", f"{host}:{port}"]

    def is_founder(self, node: int) -> bool:
        """Whether a node is an initial member."""
        return node <= self._first

    def twin(self, node: int) -> int:
        """Clone a stopped node's directory and return the clone's number. It is not a separate member."""
        self._last += 1
        self.places[self._last] = self.network.place(self._last)
        shutil.copytree(self.data(node), self.data(self._last))
        return self._last

    def add(self, to: int) -> int:
        """Create a node that joins through node `to` on startup. The caller adds it to `ids`."""
        self._last += 1
        self._joins_by[self._last] = to
        self.places[self._last] = self.network.place(self._last)
        return self._last

    def add_gateway(self) -> int:
        """Create a gateway, without starting it."""
        self._last += 1
        self.places[self._last] = self.network.place(self._last)
        self.gateways.append(self._last)
        return self._last

    @property
    def serving(self) -> list[int]:
        """The nodes that clients connect to: members and gateways."""
        return [*self.ids, *self.gateways]

    def name(self, node: int) -> str:
        """How reports refer to a node."""
        return f"{'gateway' if node in self.gateways else 'node'} {node}"

    def retire(self, node: int) -> None:
        """Kill a former member and delete its data."""
        self.may_end(node)
        self.ids = [each for each in self.ids if each != node]
        self.leaving.discard(node)
        self.doubtful.discard(node)
        if self.runs(node):
            self.kill(node)
        shutil.rmtree(self.home(node), ignore_errors=True)

    def id_of(self, node: int) -> int | None:
        """Return a node's ID in the cluster, or None if it has none yet."""
        try:
            found: int = json.loads((self.data(node) / "node.json").read_text())["node_id"]
        except OSError, ValueError:
            return None
        return found

    def may_end(self, node: int) -> None:
        """Mark a node as allowed to exit."""
        self._may_end.add(node)

    def look_for_surprises(self) -> None:
        """Record the nodes that exited unexpectedly."""
        for node, process in self._processes.items():
            if not process.is_running and node not in self._may_end and not self.was_removed(node):
                ended = f"has ended with status {process.wait()}"
                self.surprises.append(f"{self.name(node)} {ended}: {self.last_line(node)}")
                self._may_end.add(node)

    def was_removed(self, node: int) -> bool:
        """Whether a removal with unknown outcome took effect and stopped the node."""
        return node in self.doubtful and "removed from the cluster" in self.log(node).read_text("utf-8", "replace")

    def start_all(self) -> None:
        """Start the stopped nodes and resume the paused ones."""
        self.look_for_surprises()
        for node in self.serving:
            self.resume(node)
            if not self.runs(node) and node not in self.leaving:
                self.start(node)

    def pid(self, node: int) -> int:
        """The node's process id."""
        return self._processes[node].process.pid

    def runs(self, node: int) -> bool:
        """Whether the node's process is alive."""
        process = self._processes.get(node)
        return process is not None and process.is_running

    def kill(self, node: int) -> None:
        """Kill a node with SIGKILL."""
        self.may_end(node)
        self._processes[node].kill()
        self.paused.discard(node)

    def stop(self, node: int) -> int:
        """Stop a node gracefully and return its exit status."""
        self.may_end(node)
        return self._processes[node].stop(START_SECONDS)

    def wait_until_it_ends(self, node: int, seconds: float) -> int | None:
        """Wait for a node to exit. Returns its status, or None on timeout."""
        self.may_end(node)
        try:
            return self._processes[node].wait(seconds)
        except subprocess.TimeoutExpired:
            return None

    def pause(self, node: int) -> None:
        """Suspend a node with SIGSTOP."""
        self._processes[node].process.send_signal(signal.SIGSTOP)
        self.paused.add(node)

    def resume(self, node: int) -> None:
        """Resume a node with SIGCONT."""
        if node in self.paused:
            self._processes[node].process.send_signal(signal.SIGCONT)
            self.paused.discard(node)

    def close(self) -> None:
        """Kill all processes and remove the network."""
        for node in list(self._processes):
            if self.runs(node):
                self.kill(node)
        self.network.close()

    # Disks.

    def home(self, node: int) -> Path:
        """A node's own directory."""
        return self.directory / f"n{node}"

    def data(self, node: int) -> Path:
        """Return a node's data directory."""
        return self.home(node) / "data"

    def log(self, node: int) -> Path:
        """Return the path of a node's log file."""
        return self.directory / f"n{node}.log"

    def last_line(self, node: int) -> str:
        """Return a node's last log line."""
        lines = self.log(node).read_text(errors="replace").splitlines() if self.log(node).exists() else []
        return lines[-1] if lines else ""

    @property
    def everyone(self) -> list[int]:
        """All nodes ever created."""
        return list(range(1, self._last + 1))

    def _delay_file(self, node: int) -> Path:
        return self.directory / f"n{node}.fsync"

    def _clock_file(self, node: int) -> Path:
        return self.directory / f"n{node}.clock"

    @property
    def has_shims(self) -> bool:
        """Whether fsync and clock faults are available."""
        return bool(self._shims)

    def set_clock(self, node: int, seconds: float) -> None:
        """Set a node's wall clock offset. The file is memory-mapped, so it is written in place."""
        data = struct.pack("<q", round(seconds * 1e9))
        descriptor = os.open(self._clock_file(node), os.O_CREAT | os.O_WRONLY, 0o644)
        try:
            if os.pwrite(descriptor, data, 0) != len(data):
                raise OSError("the clock file was not written whole")
        finally:
            os.close(descriptor)

    def set_fsync(self, node: int, text: str) -> None:
        """Delay a node's fsyncs by `text` microseconds, block them with "HANG", or make them fail with "EIO"."""
        if text == "EIO":
            self.may_end(node)
        path = self._delay_file(node)
        path.with_suffix(".new").write_text(text)
        path.with_suffix(".new").replace(path)

    # Queries.

    def ask(self, node: int, *words: str, seconds: float = 2.0) -> Any:
        """Send one command and return the reply, or None if the node does not respond."""
        try:
            connection = Connection(self.places[node][1], self.places[node][0], timeout=seconds)
        except OSError:
            return None
        try:
            return connection(*words)
        except OSError, EOFError, hiredis.ProtocolError:
            return None
        finally:
            connection.close()

    def status(self, node: int) -> dict[str, Any]:
        """Return a node's REDRAFT STATUS; empty if it does not respond."""
        reply = self.ask(node, "REDRAFT", "STATUS") if self.runs(node) and node not in self.paused else None
        if not isinstance(reply, list):
            return {}
        return {key.decode(): value for key, value in zip(reply[::2], reply[1::2], strict=True)}

    def stall_seconds(self, node: int) -> float:
        """Return a node's `node-stall-timeout`. Raises TimeoutError."""
        reply = self.ask(node, "CONFIG", "GET", "node-stall-timeout", seconds=START_SECONDS)
        if not isinstance(reply, list):
            raise TimeoutError(f"node {node} answers CONFIG GET with {reply}")
        return int(reply[1]) / 1000

    def leader(self) -> int | None:
        """Return the serving leader, if any."""
        serving = [(status["term"], node) for node in self.ids if (status := self.status(node)) and status["serves"]]
        return max(serving)[1] if serving else None

    def wait_for_leader(self, seconds: float = START_SECONDS) -> int:
        """Wait for a leader and return it. Raises TimeoutError."""
        return wait_until(self.leader, "no leader", seconds, interval_seconds=0.05)

    def follows(self, node: int) -> bool:
        """Whether a node knows every shard's leader and has applied entries in each of its replicas."""
        shards = self.shards.reported(node)
        return bool(shards) and all(shard["leader-id"] and shard["applied-index"] != 0 for shard in shards)

    def wait_until_it_follows(self, node: int, seconds: float = START_SECONDS) -> None:
        """Wait until a started node follows the leaders or learns of its removal. Raises TimeoutError."""
        what = f"{self.name(node)} knows no leader"
        wait_until(lambda: self.follows(node) or self.was_removed(node), what, seconds)

    def wait_until_all_is_known(self, node: int, seconds: float = START_SECONDS) -> None:
        """Wait until the cluster reaches the newest feature level. Raises TimeoutError."""
        failure = f"the cluster is below feature level {NEWEST}"
        wait_until(lambda: self.status(node).get("feature-level") == NEWEST, failure, seconds)

    def wait_until_it_ends_or_follows(self, node: int, seconds: float = START_SECONDS) -> int | None:
        """Return a started node's exit status, or None once it follows the leaders. Raises TimeoutError."""
        self.may_end(node)
        wait_until(lambda: not self.runs(node) or self.follows(node), f"node {node} neither ends nor follows", seconds)
        return self._processes[node].process.poll()

    def wait_for_agreement(self, seconds: float = START_SECONDS) -> list[str]:
        """Wait for the replicas to catch up and return their differences. Raises TimeoutError."""
        return self.shards.differences(seconds)
