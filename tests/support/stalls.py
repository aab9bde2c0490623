"""Stalls a real node as a hanging disk would. SIGSTOP cannot, since a stopped node's keepalives cease."""

from __future__ import annotations

import os
import signal
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from support.real_cluster import RealCluster


def allow_stalls(cluster: RealCluster) -> None:
    """Make `stalled` work on the nodes that start from now on."""
    os.mkfifo(fifo := cluster.directory / "stall")
    cluster.env = {"PYTHONPATH": str(Path(__file__).with_name("stallable")), "STALL_FIFO": str(fifo)}


@contextmanager
def stalled(cluster: RealCluster, node: int) -> Iterator[None]:
    """Block a node's main thread until the block ends."""
    assert cluster.env is not None
    cluster.servers[node].process.send_signal(signal.SIGUSR2)
    with open(cluster.env["STALL_FIFO"], "wb"):
        yield
