"""Measure cluster throughput, or the CPU cost of more processes or shards.

redis-benchmark runs against a cluster's leader and a follower and, as baselines, a single node and Redis with
`appendfsync always`. --others adds three-node clusters of etcd (measured by `etcdctl check perf`) and PySyncObj (with a
journal, 50 concurrent calls), if installed. Servers and clients share this machine.

    tools/bench cluster                      # three nodes, SET and GET at -P 1 and -P 16
    tools/bench cluster --nodes 5 --slow 1   # with and without 50 ms of extra fsync latency on one follower
    tools/bench cluster --processes 1,2      # cost per request with `redraft server --processes 2`
    tools/bench cluster --shards 1,8,64      # cost per request on a single node, by shard count

CPU µs/request is the user and system time of each node, excluding the client.

--processes runs interleaved rounds with 50 clients per process, using both cluster-aware clients and clients of the
shared port, whose commands may need forwarding. Clients compete for the cores, so compare total CPU per request rather
than throughput.
"""

from __future__ import annotations

import argparse
import os
import re
import shutil
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import NamedTuple

from chaos.network import Network
from chaos.nodes import Nodes

from benchmarks.common import (
    add_json_option,
    children,
    cpu_seconds,
    make_parser,
    redis_benchmark,
    temporary_directory,
    write_json,
)
from redraft.ids import SLOT_COUNT
from support.processes import Connection, RedisServer, Server, free_port
from support.real_cluster import eventually

SLOW_FSYNC_US = 50_000
PYSYNCOBJ = """
import sys, time, threading
from pysyncobj import SyncObj, SyncObjConf, replicated
class Count(SyncObj):
    def __init__(self, own, others, journal):
        super().__init__(own, others, conf=SyncObjConf(journalFile=journal, autoTick=True))
        self.value = 0
    @replicated
    def set(self, value):
        self.value = value
own, others, journal = sys.argv[1], sys.argv[2].split(","), sys.argv[3]
node = Count(own, others, journal)
while not node.isReady():
    time.sleep(0.05)
time.sleep(1)
if node._isLeader():
    done = threading.Semaphore(50)
    answered = [0]
    def on_done(result, error):
        answered[0] += error == 0
        done.release()
    end = time.monotonic() + 8
    began = time.monotonic()
    while time.monotonic() < end:
        done.acquire()
        node.set(1, callback=on_done)
    print(answered[0] / (time.monotonic() - began), flush=True)
else:
    time.sleep(12)
"""


class Result(NamedTuple):
    """The median results of one test on one system."""

    system: str
    test: str
    pipeline: int
    requests: float
    cpu_us: tuple[float, ...] = ()
    """CPU time per request for each node, starting with the node that clients connect to."""


def with_children(pid: int) -> list[int]:
    """Return `pid` and the ids of all its descendants."""
    return [pid, *(each for child in children(pid) for each in with_children(child))]


def measure(
    system: str, host: str, port: int, pids: list[int], options: argparse.Namespace, *more: str
) -> Iterator[Result]:
    """Run all tests on one system and yield the medians. `more` holds extra redis-benchmark arguments."""
    for test in options.tests.split(","):
        for pipeline in map(int, options.pipelines.split(",")):
            number = options.requests * (1 if pipeline == 1 else 5)
            before = [cpu_seconds(pid) for pid in pids]
            speeds = [
                redis_benchmark(host, port, test, pipeline, number, options.keys, *more) for _ in range(options.rounds)
            ]
            used = [cpu_seconds(pid) - start for pid, start in zip(pids, before, strict=True)]
            each = tuple(round(seconds * 1e6 / number / options.rounds, 1) for seconds in used)
            found = Result(system, test, pipeline, statistics.median(speeds), each)
            print(f"{system:28} {test} P{pipeline}: {found.requests:10,.0f}/s  CPU µs/request {each}", flush=True)
            yield found


@contextmanager
def cluster(size: int, base: Path) -> Iterator[Nodes]:
    """Start a cluster and wait for a leader. Uses the default flush thresholds, not those of the chaos tests."""
    directory = Path(tempfile.mkdtemp(dir=base))
    nodes = Nodes(size, directory, Network(), "--flush-dirty-keys", "500000", "--log-retain-entries", "10000")
    try:
        for node in nodes.ids:
            nodes.start(node)
        nodes.wait_for_leader()
        nodes.wait_for_agreement()
        yield nodes
    finally:
        nodes.close()


def bench_cluster(nodes: Nodes, name: str, options: argparse.Namespace, *, follower: bool = False) -> list[Result]:
    """Benchmark a cluster through its leader or a follower."""
    leader = nodes.wait_for_leader()
    target = next(node for node in nodes.ids if node != leader) if follower else leader
    order = [target, *(node for node in nodes.ids if node != target)]
    host, port = nodes.places[target]
    return list(measure(name, host, port, [nodes.pid(node) for node in order], options))


class System(NamedTuple):
    """A running system and the redis-benchmark arguments for it."""

    name: str
    port: int
    pids: list[int]
    arguments: list[str]


def bench_processes(base: Path, options: argparse.Namespace) -> list[Result]:
    """Benchmark each process count in --processes."""
    # In cluster mode, redis-benchmark's -r is the number of keys per slot.
    cluster_arguments = ["--cluster", "-r", str(max(1, options.keys // SLOT_COUNT))]
    with ExitStack() as stack:
        systems: list[System] = []
        for count in map(int, options.processes.split(",")):
            port = free_port(count + 1)
            server = Server(base / str(count), "--port", str(port), "--processes", str(count), "--replicas", "1")
            stack.callback(server.stop)
            server.wait_printed("ready; try" if count > 1 else "Ready to accept")
            pids, clients = with_children(server.process.pid), ["-c", str(50 * count)]
            if count > 1:
                target = Connection(port + 1)
                eventually(lambda target=target, count=count: target("CLUSTER", "NODES").count(b"master") == count)
                # Avoid the shared port: redis-benchmark would map it to the slots of whichever process answers.
                systems.append(
                    System(f"{count} processes, slots known", port + 1, pids, [*clients, *cluster_arguments])
                )
            systems.append(System(f"{count} processes" if count > 1 else "1 process", port, pids, clients))
        return measure_interleaved(systems, options)


def bench_shards(base: Path, options: argparse.Namespace) -> list[Result]:
    """Benchmark a single node with each shard count in --shards."""
    with ExitStack() as stack:
        systems: list[System] = []
        for count in options.shards.split(","):
            server = Server(base / count, "--initial-shards", count)
            stack.callback(server.kill)
            systems.append(System(f"shards: {count}", server.wait_ready().port, [server.process.pid], []))
        return measure_interleaved(systems, options)


def measure_interleaved(systems: list[System], options: argparse.Namespace) -> list[Result]:
    """Benchmark the systems in interleaved rounds and return the medians."""
    once = argparse.Namespace(**{**vars(options), "rounds": 1})
    runs: dict[tuple[str, str, int], list[Result]] = {}
    for system, port, pids, more in systems * options.rounds:
        for run in measure(system, "127.0.0.1", port, pids, once, *more):
            runs.setdefault((system, run.test, run.pipeline), []).append(run)
    middle = statistics.median
    return [
        Result(*key, middle(run.requests for run in each), (round(middle(sum(run.cpu_us) for run in each), 1),))
        for key, each in runs.items()
    ]


def bench_systems(base: Path, options: argparse.Namespace) -> list[Result]:
    """Benchmark a cluster and its baselines."""
    found: list[Result] = []
    size = options.nodes
    with cluster(size, base) as nodes:
        found += bench_cluster(nodes, f"redraft, {size} nodes, leader", options)
        if options.slow:
            followers = [node for node in nodes.ids if node != nodes.wait_for_leader()]
            for node in followers[: options.slow]:
                nodes.set_fsync(node, str(SLOW_FSYNC_US))
            found += bench_cluster(nodes, f"redraft, {size} nodes, {options.slow} slow", options)
        else:
            found += bench_cluster(nodes, f"redraft, {size} nodes, follower", options, follower=True)
    if not options.slow:
        server = Server(base / "alone").wait_ready()
        try:
            found += measure("redraft, 1 node", "127.0.0.1", server.port, [server.process.pid], options)
        finally:
            server.kill()
        redis = RedisServer(base / "redis", "--appendonly", "yes", "--appendfsync", "always")
        try:
            found += measure("redis, AOF always", "127.0.0.1", redis.port, [redis.process.pid], options)
        finally:
            redis.stop()
    if options.others:
        found += bench_etcd(base)
        found += bench_pysyncobj(base, options.pysyncobj)
    return found


def bench_etcd(base: Path) -> list[Result]:
    """Benchmark a three-node etcd cluster with `etcdctl check perf`."""
    if not (shutil.which("etcd") and shutil.which("etcdctl")):
        print("etcd and etcdctl are not installed")
        return []
    peers, clients = [free_port() for _ in range(3)], [free_port() for _ in range(3)]
    initial_cluster = ",".join(f"e{n}=http://127.0.0.1:{port}" for n, port in enumerate(peers))
    with ExitStack() as stack:
        for n in range(3):
            process = subprocess.Popen(
                ["etcd", "--name", f"e{n}", "--data-dir", str(base / f"etcd{n}"), "--initial-cluster", initial_cluster,
                 "--initial-advertise-peer-urls", f"http://127.0.0.1:{peers[n]}",
                 "--listen-peer-urls", f"http://127.0.0.1:{peers[n]}",
                 "--listen-client-urls", f"http://127.0.0.1:{clients[n]}",
                 "--advertise-client-urls", f"http://127.0.0.1:{clients[n]}"],
                stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL,
            )  # fmt: skip
            stack.callback(process.wait)
            stack.callback(process.kill)
        time.sleep(3)
        endpoints = ",".join(f"127.0.0.1:{port}" for port in clients)
        done = subprocess.run(
            ["etcdctl", "--endpoints", endpoints, "check", "perf", "--load", "xl"], capture_output=True, text=True,
            check=False, env={**os.environ, "ETCDCTL_API": "3"},
        )  # fmt: skip
    match = re.search(r"[Tt]hroughput[^0-9]*(\d+) writes/s", done.stdout)
    if match is None:
        print(f"etcdctl reported no throughput: {done.stdout}{done.stderr}")
        return []
    found = Result("etcd, 3 nodes, put", "set", 1, float(match[1]))
    print(f"{found.system:28} {found.requests:10,.0f}/s")
    return [found]


def bench_pysyncobj(base: Path, python: str) -> list[Result]:
    """Benchmark a three-node PySyncObj cluster, whose journal is not fsynced."""
    if not python or subprocess.run([python, "-c", "import pysyncobj"], capture_output=True, check=False).returncode:
        print("PySyncObj is not installed")
        return []
    places = [f"127.0.0.1:{free_port()}" for _ in range(3)]
    nodes = [
        subprocess.Popen(
            [python, "-c", PYSYNCOBJ, own, ",".join(each for each in places if each != own), str(base / f"pso{n}")],
            stdout=subprocess.PIPE, stderr=subprocess.DEVNULL, text=True,
        )
        for n, own in enumerate(places)
    ]  # fmt: skip
    time.sleep(14)
    outputs = []
    for process in nodes:
        process.kill()
        outputs.append(process.communicate()[0])
    speeds = [float(text) for text in outputs if text.strip()]
    if not speeds:
        print("PySyncObj did not elect a leader")
        return []
    found = Result("PySyncObj, 3 nodes, no fsync", "set", 1, speeds[0])
    print(f"{found.system:28} set: {found.requests:10,.0f}/s")
    return [found]


def main(argv: list[str]) -> None:
    """Run the benchmark and print a table."""
    parser = make_parser("cluster", __doc__)
    parser.add_argument("--nodes", type=int, default=3)
    parser.add_argument("--tests", default="set,get")
    parser.add_argument("--pipelines", default="1,16")
    parser.add_argument(
        "--requests", type=int, default=100_000, help=("requests per run; multiplied by 5 when pipelining")
    )
    parser.add_argument("--rounds", type=int, default=2)
    parser.add_argument("--keys", type=int, default=1_000_000, help="number of distinct keys; 0 uses one fixed key")
    parser.add_argument(
        "--slow", type=int, default=0, metavar="N", help=("compare with and without N slow follower disks")
    )
    parser.add_argument("--processes", metavar="N,N", help="compare these process counts on one machine")
    parser.add_argument("--shards", metavar="N,N", help="compare these shard counts on a single node")
    parser.add_argument("--others", action="store_true", help="also benchmark etcd and PySyncObj")
    parser.add_argument(
        "--pysyncobj", default=sys.executable, metavar="PYTHON", help=("interpreter with PySyncObj installed")
    )
    add_json_option(parser)
    options = parser.parse_args(argv)
    with temporary_directory() as name:
        compare = bench_processes if options.processes else bench_shards if options.shards else bench_systems
        found = compare(Path(name), options)
    write_json(options.json, [each._asdict() for each in found])
    first = {(each.test, each.pipeline): each for each in reversed(found)}
    print(f"\n| system | test | -P | requests/s | vs. {found[0].system} | CPU µs/request per node | total CPU ratio |")
    print("|---|---|---|---|---|---|---|")
    for each in found:
        other = first[each.test, each.pipeline]
        row = [each.system, each.test, each.pipeline, f"{each.requests:,.0f}", f"{each.requests / other.requests:.2f}"]
        cost = f"{sum(each.cpu_us) / sum(other.cpu_us):.2f}" if each.cpu_us else ""
        print("|", " | ".join(map(str, [*row, ", ".join(map(str, each.cpu_us)), cost])), "|")
