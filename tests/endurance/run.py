"""One run: the workloads, a schedule of faults, and the checks at its end."""

from __future__ import annotations

import json
import signal
import time
import traceback
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager
from functools import partial
from random import Random
from threading import Event, Thread

from endurance import trends, workloads
from endurance.cluster import GATEWAYS, NODES, RESTORED, SHARDS, STANDBY, Cluster
from endurance.samples import MB, Samples
from endurance.session import MAX_OUTAGE_SECONDS, Session
from redraft.cli.common.client import read_ranges
from redraft.slots import in_ranges, key_slot

DATA_PER_CACHE = 5
CYCLE_SECONDS, MIN_CYCLES = 300, 4
"""Each cycle has a kill, a partition and a sick node."""
FAULT_SECONDS, RECOVERY_SECONDS = (2, 20), 10
SICK_SECONDS = MAX_OUTAGE_SECONDS + 5
"""So a request fails the run if it depends on the sick node's recovery."""
SLOW_FSYNC_MICROSECONDS, STARVED_SECONDS, STARVED_SHARE = 200_000, 0.2, 0.9
STEP_SECONDS, SAMPLE_SECONDS = 0.5, 2
RAMP_UP_SECONDS = 45
"""A thousand TLS handshakes at once would keep two cores busy for about 25 s."""
NEVER_KILLED = (1, 2, GATEWAYS[0])
"""A restart would hide a leak. The standby is killed only in the first half."""


class Run:
    def __init__(self, cluster: Cluster, cache_mb: int, seed: int) -> None:
        self._cluster, self._cache_bytes, self._random = cluster, cache_mb * MB, Random(seed)
        self._workloads = [
            workloads.Values(2 * DATA_PER_CACHE * self._cache_bytes),  # a node holds at least half of the shards
            workloads.Stream(2 * self._cache_bytes),
            workloads.Searches(), workloads.Jobs(), transfers := workloads.Transfers(), workloads.Transactions(),
        ]  # fmt: skip
        self._steps = {
            type(each).__name__.lower(): [
                (step, self._session(partial(self._pinned, number) if each.PINS_CONNECTIONS else None))
                for number, step in enumerate(each.steps)
            ]
            for each in self._workloads
        }
        self._steps["standby reads"] = [(transfers.audit, self._session(lambda: [STANDBY]))]
        self._samples = Samples(cluster)
        self._faults: list[tuple[float, float]] = []
        self._stopping, self._has_failed = Event(), False

    def _session(self, nodes: Callable[[], list[int]] | None = None) -> Session:
        return Session(self._cluster, Random(self._random.random()), nodes or (lambda: self._cluster.serving))

    def _pinned(self, number: int) -> list[int]:
        serving = self._cluster.serving
        return [serving[number % len(serving)]]

    def run(self, seconds: float) -> None:
        """Raises an exception or adds to the cluster's `problems` if a check fails."""
        cluster = self._cluster
        self._fill()
        cluster.follow()
        _log("the standby has its copy")
        with self._load():
            began = time.monotonic()
            try:
                self._inject_faults(began, seconds)
            finally:
                self._report(began, time.monotonic())
        self._verify("the cluster")
        cluster.detach_standby()
        cluster.check_replicas()
        _log("the replicas are equal")
        self._verify("the standby", STANDBY)
        cluster.restore()
        _log(f"restored from an archive with {cluster.archive_gaps} gaps")
        self._verify("the restored node", RESTORED)
        assert cluster.full_copies == 1, f"the standby has needed {cluster.full_copies} full copies"

    def _fill(self) -> None:
        with closing(self._session()) as session:
            for workload in self._workloads:
                workload.fill(session)
        memory = [self._cluster.ask(node, "INFO", "memory") for node in self._cluster.members]
        sizes = [each["value_cache_cold_bytes"] + each["value_cache_resident_bytes"] for each in memory]
        _log("data per value cache: " + ", ".join(f"{each / self._cache_bytes:.1f}" for each in sizes))

    def _verify(self, subject: str, node: int | None = None) -> None:
        with closing(self._session(node and (lambda: [node]))) as session:
            for workload in self._workloads:
                workload.verify(session)
        _log(f"{subject} matches the history")

    @contextmanager
    def _load(self) -> Iterator[None]:
        steps = [partial(*pair) for pairs in self._steps.values() for pair in pairs]
        threads = [Thread(target=self._repeat, args=(step, STEP_SECONDS), daemon=True) for step in steps]
        for step in (self._samples.take_usage, self._samples.take_reports):
            threads.append(Thread(target=self._repeat, args=(step, SAMPLE_SECONDS), daemon=True))
        for thread in threads:
            thread.start()
            time.sleep(RAMP_UP_SECONDS / len(threads))
        try:
            yield
        except BaseException:
            self._has_failed = True
            raise
        finally:
            self._stopping.set()
        for thread in threads:
            while thread.join(1) or thread.is_alive():
                self._cluster.unblock_clients()

    def _repeat(self, step: Callable[[], object], mean_pause_seconds: float) -> None:
        random = Random()
        try:
            while not self._stopping.wait(random.uniform(0, 2 * mean_pause_seconds)):
                step()
        except Exception:  # noqa: BLE001  (reported at the end)
            if not self._has_failed:  # or a thousand workers would report the cluster's shutdown
                self._cluster.problems.append(f"at {time.strftime('%X')}: {traceback.format_exc()}")
            self._has_failed = True
            self._stopping.set()

    def _wait(self, seconds: float) -> None:
        assert not self._stopping.wait(seconds), "a workload has failed"

    def _inject_faults(self, began: float, seconds: float) -> None:
        """The changes of placement come early, so that it is constant in the second half."""
        cluster, cycles = self._cluster, max(MIN_CYCLES, round(seconds / CYCLE_SECONDS))
        changes = [
            ("split the stream's shard", self._split),
            (f"replace node {NODES}", partial(cluster.replace, NODES)),
            ("raise replicas to 4", partial(cluster.set_replicas, 4)),
            ("lower replicas to 3", partial(cluster.set_replicas, 3)),
        ]
        sicknesses = [
            ("hang the disk of", partial(self._delay_fsyncs, "HANG")),
            ("slow the disk of", partial(self._delay_fsyncs, str(SLOW_FSYNC_MICROSECONDS))),
            ("starve", self._starve),
        ]
        for cycle in range(cycles):
            nodes = [self._random.choice(sorted({*cluster.members} - {*NEVER_KILLED})), GATEWAYS[1]]
            nodes += [STANDBY] if cycle == 1 else []
            with self._fault(f"kill nodes {nodes}"):
                self._restart(nodes)
            with self._fault(f"partition node {(node := cluster.members[cycle % NODES])}"):
                self._partition(node)
            name, sicken = sicknesses[cycle % len(sicknesses)]
            with self._fault(f"{name} node {(node := self._random.choice(cluster.members))}"):
                sicken(node)
            for name, change in changes[cycle : cycle + 1]:
                with self._fault(name):
                    change()
            self._wait(max(2 * RECOVERY_SECONDS, began + seconds * (cycle + 1) / cycles - time.monotonic()))

    def _restart(self, nodes: list[int]) -> None:
        for node in nodes:
            self._cluster.kill(node)
        self._wait(self._random.uniform(*FAULT_SECONDS))
        for node in nodes:
            self._cluster.start(node)

    def _delay_fsyncs(self, text: str, node: int) -> None:
        self._cluster.set_fsync(node, text)
        self._wait(SICK_SECONDS)
        self._cluster.set_fsync(node, "0")

    def _starve(self, node: int) -> None:
        """Let it run for a small share of each period, as a CPU quota would."""
        process = self._cluster.servers[node].process
        for _ in range(round(SICK_SECONDS / STARVED_SECONDS)):
            process.send_signal(signal.SIGSTOP)
            time.sleep(STARVED_SECONDS * STARVED_SHARE)
            process.send_signal(signal.SIGCONT)
            self._wait(STARVED_SECONDS * (1 - STARVED_SHARE))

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

    def _report(self, began: float, ended: float) -> None:
        series = {
            (subject, rule): samples
            for (subject, rule), samples in self._samples.series.items()
            if rule not in (trends.MEMORY, trends.DESCRIPTORS) or subject in (*NEVER_KILLED, STANDBY)
            if isinstance(subject, str) or subject in self._cluster.servers
        }
        for name, pairs in self._steps.items():
            latencies = [pair for _, session in pairs for pair in session.latencies]
            errors = sum((session.errors for _, session in pairs), Counter())
            _log(f"{name}: {len(latencies):,} requests, errors: {dict(errors)}")
            series |= {(name, rule): latencies for rule in (trends.P50, trends.P99)}
        dump = {f"{subject}: {rule.unit}": samples for (subject, rule), samples in series.items()}
        (self._cluster.directory / "samples.json").write_text(json.dumps({"faults": self._faults, **dump}))
        found = []
        for (subject, rule), samples in series.items():
            if rule is not trends.DISK:
                samples = [each for each in samples if not any(start <= each[0] <= end for start, end in self._faults)]
            name = subject if isinstance(subject, str) else f"node {subject}"
            found.append(trends.trend(name, rule, samples, began, ended))
        print("By quarter of the run, between faults except for the disks:", *found, sep="\n", flush=True)
        self._cluster.problems += [str(each) for each in found if not each.is_level]
        blocked = next((each.quarters[-1] for each in found if each.rule is trends.BLOCKED), 0) or 0
        if blocked < 0.9 * len(workloads.Jobs.ACTIVE):
            self._cluster.problems.append(f"only {blocked} workers were blocked")


def _log(text: str) -> None:
    print(time.strftime("%X"), text, flush=True)
