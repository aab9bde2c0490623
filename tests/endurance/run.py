"""One run: the workloads, a schedule of faults, and the checks at its end."""

from __future__ import annotations

import shutil
import time
import traceback
from collections import Counter, defaultdict
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager, suppress
from functools import partial
from random import Random
from threading import Event, Thread

import psutil

from endurance import trends, workloads
from endurance.cluster import NODES, SHARDS, Cluster
from endurance.session import Session
from redraft.cli.common.client import read_ranges
from redraft.slots import in_ranges, key_slot

MB = 1 << 20
DATA_PER_CACHE = 5
CYCLE_SECONDS, MIN_CYCLES = 300, 4
"""Each cycle has a kill and a partition."""
FAULT_SECONDS, RECOVERY_SECONDS = (2, 20), 10
STEP_SECONDS, SAMPLE_SECONDS = 0.5, 2
NEVER_KILLED = (1, 2)
"""A restart would hide a leak."""


class Run:
    def __init__(self, cluster: Cluster, cache_mb: int, seed: int) -> None:
        self._cluster, self._cache_bytes, self._random = cluster, cache_mb * MB, Random(seed)
        self._workloads = [
            workloads.Values(2 * DATA_PER_CACHE * self._cache_bytes),  # a node holds at least half of the shards
            workloads.Stream(2 * self._cache_bytes),
            workloads.Searches(), workloads.Jobs(), workloads.Transfers(), workloads.Transactions(),
        ]  # fmt: skip
        self._sessions = {each: [self._session() for _ in each.steps] for each in self._workloads}
        self._samples: defaultdict[tuple[int, trends.Rule], list[tuple[float, float]]] = defaultdict(list)
        self._faults: list[tuple[float, float]] = []
        self._stopping = Event()

    def _session(self) -> Session:
        return Session(self._cluster, Random(self._random.random()))

    def run(self, seconds: float) -> None:
        """Raises an exception or adds to the cluster's `problems` if a check fails."""
        self._fill()
        began = time.monotonic()
        with self._load():
            self._inject_faults(began, seconds)
        self._report(began, time.monotonic())
        self._verify("the cluster")
        self._cluster.check_replicas()
        _log("the replicas are equal")
        self._cluster.restore()
        _log(f"restored from an archive with {self._cluster.archive_gaps} gaps")
        self._verify("the restored node")

    def _fill(self) -> None:
        with closing(self._session()) as session:
            for workload in self._workloads:
                workload.fill(session)
        memory = [self._cluster.ask(node, "INFO", "memory") for node in self._cluster.servers]
        sizes = [each["value_cache_cold_bytes"] + each["value_cache_resident_bytes"] for each in memory]
        _log("data per value cache: " + ", ".join(f"{each / self._cache_bytes:.1f}" for each in sizes))

    def _verify(self, subject: str) -> None:
        with closing(self._session()) as session:
            for workload in self._workloads:
                workload.verify(session)
        _log(f"{subject} matches the history")

    @contextmanager
    def _load(self) -> Iterator[None]:
        threads = [Thread(target=self._repeat, args=(self._sample, SAMPLE_SECONDS))]
        for workload, sessions in self._sessions.items():
            steps = map(partial, workload.steps, sessions)
            threads += [Thread(target=self._repeat, args=(step, STEP_SECONDS)) for step in steps]
        for thread in threads:
            thread.start()
        try:
            yield
        finally:
            self._stopping.set()
            for thread in threads:
                thread.join()

    def _repeat(self, step: Callable[[], object], mean_pause_seconds: float) -> None:
        random = Random()
        try:
            while not self._stopping.wait(random.uniform(0, 2 * mean_pause_seconds)):
                step()
        except Exception:  # noqa: BLE001  (reported at the end)
            self._cluster.problems.append(f"at {time.strftime('%X')}: {traceback.format_exc()}")
            self._stopping.set()

    def _wait(self, seconds: float) -> None:
        assert not self._stopping.wait(seconds), "a workload has failed"

    def _inject_faults(self, began: float, seconds: float) -> None:
        """The split and the replacement come early, so that the second half has a constant placement."""
        cluster, cycles = self._cluster, max(MIN_CYCLES, round(seconds / CYCLE_SECONDS))
        for cycle in range(cycles):
            node = self._random.choice(sorted(cluster.servers.keys() - NEVER_KILLED))
            with self._fault(f"kill node {node}"):
                cluster.kill(node)
                self._wait(self._random.uniform(*FAULT_SECONDS))
                cluster.start(node)
            node = sorted(cluster.servers)[cycle % NODES]
            with self._fault(f"partition node {node}"):
                self._partition(node)
            if cycle == 0:
                with self._fault("split the stream's shard"):
                    self._split()
            elif cycle == 1:
                with self._fault(f"replace node {NODES}"):
                    cluster.replace(NODES)
            self._wait(max(2 * RECOVERY_SECONDS, began + seconds * (cycle + 1) / cycles - time.monotonic()))

    def _partition(self, node: int) -> None:
        self._cluster.isolate(node)
        deadline = time.monotonic() + 60
        while sum(each["reachable"] for each in self._cluster.ask(node, "REDRAFT", "VIEW")) > 1:
            assert time.monotonic() < deadline, f"node {node} still reaches a peer"
            self._wait(0.5)
        self._wait(self._random.uniform(*FAULT_SECONDS))
        self._cluster.links.heal()

    def _split(self) -> None:
        slot, shards = key_slot(workloads.Stream.KEY.encode()), partial(self._cluster.ask, 1, "REDRAFT", "SHARDS")
        (owner,) = (each["id"] for each in shards() if slot in in_ranges(read_ranges([each["slots"].encode()])))
        self._cluster.administer("split", owner, "--at", slot)
        assert sum(bool(each["slots"]) for each in shards()) == SHARDS + 1

    @contextmanager
    def _fault(self, name: str) -> Iterator[None]:
        began = time.monotonic()
        _log(name)
        yield
        self._cluster.wait_healthy()
        self._faults.append((began - 1, time.monotonic() + RECOVERY_SECONDS))

    def _sample(self) -> None:
        for node, server in list(self._cluster.servers.items()):
            with suppress(psutil.NoSuchProcess):
                process, now = psutil.Process(server.process.pid), time.monotonic()
                self._samples[node, trends.MEMORY].append((now, process.memory_info().rss / MB))
                self._samples[node, trends.DESCRIPTORS].append((now, process.num_fds()))
                self._samples[node, trends.DISK].append((now, shutil.disk_usage(self._cluster.disk(node)).used / MB))

    def _report(self, began: float, ended: float) -> None:
        found = [
            trends.trend(f"node {node}", rule, samples, began, ended)
            for (node, rule), samples in self._samples.items()
            if node in (self._cluster.servers if rule is trends.DISK else NEVER_KILLED)
        ]
        for workload, sessions in self._sessions.items():
            name, latencies = type(workload).__name__.lower(), [pair for each in sessions for pair in each.latencies]
            errors = sum((each.errors for each in sessions), Counter())
            _log(f"{name}: {len(latencies):,} requests, errors: {dict(errors)}")
            steady = [each for each in latencies if not any(start <= each[0] <= end for start, end in self._faults)]
            found += [trends.trend(name, rule, steady, began, ended) for rule in (trends.P50, trends.P99)]
        print("By quarter of the run, with latencies between faults:", *found, sep="\n", flush=True)
        self._cluster.problems += [str(each) for each in found if not each.is_level]


def _log(text: str) -> None:
    print(time.strftime("%X"), text, flush=True)
