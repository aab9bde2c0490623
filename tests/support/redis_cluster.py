"""A Redis Cluster of two masters, for comparison: each has half of the slots."""

from __future__ import annotations

import subprocess
from pathlib import Path

from redraft.ids import SLOT_COUNT
from support.processes import Connection, RedisServer
from support.real_cluster import eventually


class RedisCluster:
    """Two redis-server processes with `appendfsync always`."""

    def __init__(self, directory: Path) -> None:
        options = ("--cluster-enabled", "yes", "--appendonly", "yes", "--appendfsync", "always")
        self._servers = [RedisServer(directory / f"redis-{number}", *options) for number in (1, 2)]
        self.ports = [server.port for server in self._servers]
        self._nodes = [Connection(port) for port in self.ports]
        half = SLOT_COUNT // 2
        self._nodes[0]("CLUSTER", "ADDSLOTSRANGE", 0, half - 1)
        self._nodes[1]("CLUSTER", "ADDSLOTSRANGE", half, SLOT_COUNT - 1)
        self._nodes[0]("CLUSTER", "MEET", "127.0.0.1", self.ports[1])
        eventually(lambda: all(b"cluster_state:ok" in node("CLUSTER", "INFO") for node in self._nodes))

    def owners(self) -> dict[int, int]:
        """Return the port that serves each slot."""
        return {
            slot: int(port) for first, last, (_, port, *_), *_ in self._nodes[0]("CLUSTER", "SLOTS")
            for slot in range(first, last + 1)
        }  # fmt: skip

    def reshard(self, source: int, to: int, slots: int) -> None:
        """Use redis-cli to move the lowest `slots` slots from one master (0 or 1) to the other."""
        names = [node("CLUSTER", "MYID").decode() for node in self._nodes]
        how = ["--cluster-from", names[source], "--cluster-to", names[to], "--cluster-slots", str(slots)]
        command = ["redis-cli", "--cluster", "reshard", f"127.0.0.1:{self.ports[0]}", *how, "--cluster-yes"]
        subprocess.run(command, check=True, stdout=subprocess.DEVNULL)

    def stop(self) -> None:
        """Stop both servers."""
        for server in self._servers:
            server.stop()
