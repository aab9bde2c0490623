"""Periodic measurements of the processes and of the machine."""

from __future__ import annotations

import os
import shutil
import time
from collections import defaultdict
from contextlib import closing, suppress

import psutil
from chaos.client import BROKEN, Client

from endurance import trends
from endurance.cluster import GATEWAYS, STANDBY, Cluster
from endurance.links import HOST

MB = 1 << 20
REPORT_SECONDS, TIMEOUT_SECONDS = 10, 5


def count_descriptors(pid: int) -> int:
    """Those of table files count only once these are deleted. RocksDB keeps a bounded number open, and reaches it long
    after a restart if few values are read."""
    count = 0
    for each in os.listdir(directory := f"/proc/{pid}/fd"):
        with suppress(FileNotFoundError):
            count += not os.readlink(f"{directory}/{each}").endswith(".sst")
    return count


class Samples:
    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self.series: defaultdict[tuple[int | str, trends.Rule], list[tuple[float, float]]] = defaultdict(list)
        """Pairs of a monotonic time and a value, for a node or another subject."""
        self._cpu: dict[int, tuple[float, float]] = {}
        self._reported_at = 0.0

    def _add(self, subject: int | str, rule: trends.Rule, value: float) -> None:
        self.series[subject, rule].append((time.monotonic(), value))

    def take_usage(self) -> None:
        """Sample what the kernel knows, which a sick node cannot delay."""
        for node, server in list(self._cluster.servers.items()):
            with suppress(psutil.NoSuchProcess, FileNotFoundError):
                process = psutil.Process(server.process.pid)
                self._add(node, trends.MEMORY, process.memory_info().rss / MB)
                self._add(node, trends.DESCRIPTORS, count_descriptors(process.pid))
                self._add_cpu(node, process)
            if node not in GATEWAYS:
                self._add(node, trends.DISK, shutil.disk_usage(self._cluster.disk(node)).used / MB)
        self._add_cpu("clients", psutil.Process())
        self._add_cpu("links", psutil.Process(self._cluster.links.pid))
        began = time.thread_time()
        sorted({str(each): each for each in range(5000)})  # few containers, which would start a garbage collection
        self._add("machine", trends.SPEED, (time.thread_time() - began) * 1e6)

    def _add_cpu(self, subject: int | str, process: psutil.Process) -> None:
        now, used = time.monotonic(), sum(process.cpu_times()[:2])
        then, used_then = self._cpu.get(process.pid, (0, 0))
        if now - then >= REPORT_SECONDS:  # equal periods, so that their mean is that of the time
            self._cpu[process.pid] = now, used
            if then:
                self._add(subject, trends.CPU, 100 * (used - used_then) / (now - then))

    def take_reports(self) -> None:
        """Sample what the nodes report."""
        if time.monotonic() - self._reported_at >= REPORT_SECONDS:
            self._reported_at = time.monotonic()
            with suppress(*BROKEN, LookupError):
                self._add(STANDBY, trends.LAG, 1000 * self._info(STANDBY, "standby", "standby_lag_seconds"))
                counts = [self._info(node, "clients", "blocked_clients") for node in self._cluster.serving]
                self._add("workers", trends.BLOCKED, sum(counts))

    def _info(self, node: int, section: str, field: str) -> float:
        """Raises one of BROKEN, or LookupError if the node answers with an error."""
        options = {"username": "admin", "decode_responses": True, **self._cluster.client_options}
        with closing(Client(HOST, self._cluster.ports[node], TIMEOUT_SECONDS, **options)) as client:
            (text,) = client.pipeline([["INFO", section]])
        return float(dict(line.split(":", 1) for line in str(text).splitlines() if ":" in line)[field])
