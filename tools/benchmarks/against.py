"""Compare the throughput of the working tree with another commit on a noisy machine.

Consecutive runs of the same code can differ by 25%. Here both versions stay up, redis-benchmark (50 clients) alternates
between them in sub-second runs, and only adjacent runs are compared. Identical processes can also differ in speed for
their whole lifetime, so both versions are restarted several times.

    tools/bench against HEAD~1                                   # one node
    tools/bench against HEAD~1 --nodes 3 --tests set,get         # leader and follower
    tools/bench against HEAD~1 --shards 8 --tests lock,session   # workloads of `tools/bench mixes`
    tools/bench against HEAD                                     # measure the noise

Each start yields the median ratio of its rounds; the table shows the median over starts and its standard error. Ratios
are working tree / commit: higher is better for requests/s, lower for CPU. Both versions use this clone's dependencies.
With few --starts, results vary more than the standard error suggests.
"""

from __future__ import annotations

import argparse
import statistics
import subprocess
import time
from collections.abc import Iterator
from contextlib import ExitStack, closing
from itertools import cycle, product
from pathlib import Path
from typing import NamedTuple

from benchmarks import ROOT
from benchmarks.common import (
    cpu_seconds,
    make_parser,
    redis_benchmark,
    temporary_directory,
)
from benchmarks.load import Pool, bulk_load, closed_loop, encode
from benchmarks.workloads import MIXES, Traffic
from support.processes import Server, free_port
from support.real_cluster import SECRET, eventually, insist

POLL_SECONDS = 0.05
MIX_SECONDS = 0.4
MIX_KEYS = 10_000
DISTINCT_REQUESTS = 2000
MEDIAN_ERROR = 1.253
"""Ratio of the standard error of the median to that of the mean."""


class Workload(NamedTuple):
    """A workload and the role of the node that receives it."""

    target: str
    test: str
    pipeline: int


class Ratio(NamedTuple):
    """The result of one workload for one start of the servers."""

    requests_per_s: float
    speed: float
    cpu: float


def start(stack: ExitStack, sources: Path, options: argparse.Namespace) -> list[Server]:
    """Start one version's nodes and return them when ready, leader first. Closing `stack` kills them."""
    directory = Path(stack.enter_context(temporary_directory()))
    nodes = options.nodes
    ports = {node: free_port() for node in range(1, nodes + 1)}
    members = ",".join(f"{node}=127.0.0.1:{port}" for node, port in ports.items())
    servers = []
    for node, port in ports.items():
        words = ["--node-id", str(node), "--initial-cluster", members, "--cluster-secret", SECRET] if nodes > 1 else []
        words += ["--initial-shards", str(options.shards)]
        environment = {"PYTHONPATH": str(sources), "PYTHONSAFEPATH": "1"}
        servers.append(Server(directory / str(node), "--port", str(port), *words, env=environment))
        stack.callback(servers[-1].kill)
    for server in servers:
        insist(server.wait_ready().client(), "SET", "key", "value")
    eventually(lambda: any(map(is_leader, servers)))
    if not MIXES.keys().isdisjoint(options.tests.split(",")):
        bulk_load(servers[0].port, Traffic(MIX_KEYS).initial_data())
    return sorted(servers, key=is_leader, reverse=True)


def is_leader(server: Server) -> bool:
    """Whether a node leads the shard."""
    with server.client() as client:
        return client.info("raft")["raft_role"] == "leader"


def run(servers: list[Server], workload: Workload, options: argparse.Namespace) -> tuple[float, float]:
    """Benchmark one version once. Returns requests per second and its nodes' CPU seconds per request."""
    port = servers[workload.target == "follower"].port
    if workload.test in MIXES:
        traffic = Traffic(MIX_KEYS)
        encoded = [encode(MIXES[workload.test].request(traffic)) for _ in range(DISTINCT_REQUESTS)]
        with closing(Pool(port)) as pool:
            before = total_cpu_seconds(servers)
            requests, speed = closed_loop(pool, cycle(encoded), MIX_SECONDS)
    else:
        requests = options.requests * (1 if workload.pipeline == 1 else 5)
        before = total_cpu_seconds(servers)
        speed = redis_benchmark("127.0.0.1", port, workload.test, workload.pipeline, requests, options.keys)
    used = (total_cpu_seconds(servers) - before) / requests
    wait_until_idle(servers)
    return speed, used


def total_cpu_seconds(servers: list[Server]) -> float:
    """Return the total CPU seconds used by `servers`."""
    return sum(cpu_seconds(server.process.pid) for server in servers)


def wait_until_idle(servers: list[Server]) -> None:
    """Wait for background key sorting to finish, so that it does not take CPU from the other version's run."""
    while True:
        before = total_cpu_seconds(servers)
        time.sleep(POLL_SECONDS)
        if total_cpu_seconds(servers) - before < POLL_SECONDS / 2:
            return


def compare_once(number: int, other: Path, workloads: list[Workload], options: argparse.Namespace) -> Iterator[Ratio]:
    """Start both versions and compare them on each workload, alternating which runs first."""
    order = [ROOT, other] if number % 2 else [other, ROOT]
    with ExitStack() as stack:
        servers = {sources: start(stack, sources, options) for sources in order}
        for workload in workloads:
            rounds = []
            for _ in range(options.rounds):
                rounds.append({sources: run(servers[sources], workload, options) for sources in order})
                order.reverse()
            yield Ratio(
                statistics.median(each[ROOT][0] for each in rounds),
                statistics.median(each[ROOT][0] / each[other][0] for each in rounds),
                sum(each[ROOT][1] for each in rounds) / sum(each[other][1] for each in rounds),
            )


def format_ratio(ratios: list[float]) -> str:
    """Format the median of `ratios` with its standard error."""
    return f"{statistics.median(ratios):.2f} ± {MEDIAN_ERROR * statistics.stdev(ratios) / len(ratios) ** 0.5:.2f}"


def main(argv: list[str]) -> None:
    """Run the benchmark and print a table."""
    parser = make_parser("against", __doc__)
    parser.add_argument("commit")
    parser.add_argument("--nodes", type=int, default=1)
    parser.add_argument("--shards", type=int, default=1)
    parser.add_argument("--tests", default="set,get,incr,lpush,hset", help="tests for redis-benchmark -t, or mixes")
    parser.add_argument("--pipelines", default="1,16")
    parser.add_argument(
        "--requests", type=int, default=15_000, help=("requests per run; multiplied by 5 when pipelining")
    )
    parser.add_argument("--keys", type=int, default=100_000, help="number of distinct keys")
    parser.add_argument("--rounds", type=int, default=4, help="runs per version, workload and start")
    parser.add_argument("--starts", type=int, default=5)
    options = parser.parse_args(argv)
    if options.starts < 2 or min(options.nodes, options.shards, options.rounds, options.requests) < 1:
        parser.error("--starts must be at least 2; --nodes, --shards, --rounds and --requests at least 1")
    packed = subprocess.run(["git", "archive", options.commit, "redraft"], cwd=ROOT, capture_output=True, check=False)
    if packed.returncode:
        parser.error(f"git archive failed for {options.commit}: {packed.stderr.decode().strip()}")
    target = ["leader", "follower"] if options.nodes > 1 else ["one node"]
    workloads = [
        Workload(role, test, depth)
        for role, test in product(target, options.tests.split(","))
        for depth in ([1] if test in MIXES else map(int, options.pipelines.split(",")))
    ]
    with temporary_directory() as other:
        subprocess.run(["tar", "-x", "-C", other], input=packed.stdout, check=True)
        starts = [list(compare_once(number, Path(other), workloads, options)) for number in range(options.starts)]
    print("| target | test | -P | requests/s | ratio | CPU ratio |\n|---|---|---|---|---|---|")
    for workload, ratios in zip(workloads, zip(*starts, strict=True), strict=True):
        requests, speeds, cpus = map(list, zip(*ratios, strict=True))
        row = [*map(str, workload), f"{statistics.median(requests):,.0f}", format_ratio(speeds), format_ratio(cpus)]
        print("|", " | ".join(row), "|")
