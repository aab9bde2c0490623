"""Compare the CPU cost of a forwarded command with that of a local one.

Each workload of `tools/bench mixes` is sent alternately to a shard's leader and to another node. The cost is the CPU
time of all nodes per command. With --replicas 1 the other node lacks the shard, as with `redraft server --processes`.

    tools/bench forwarding
    tools/bench forwarding --replicas 3 --workloads set-1,session
"""

from __future__ import annotations

import re
import statistics
import subprocess
from contextlib import ExitStack, closing
from itertools import cycle
from pathlib import Path

from benchmarks.common import (
    add_directory_option,
    cpu_seconds,
    exit_on_signals,
    make_parser,
    temporary_directory,
)
from benchmarks.load import Pool, bulk_load, closed_loop, encode
from benchmarks.workloads import WORKLOADS, Command, Traffic, Workload
from support.real_cluster import RealCluster

KEYS = 10_000
DISTINCT_REQUESTS = 1000
NOMINAL_RATE = 30_000
"""Unpipelined requests per second, for sizing a run of redis-benchmark."""
TAG = "{b}"
"""A hash tag of the first of two shards."""
KEY = re.compile(r"[a-z]+:")


def tagged(command: Command) -> Command:
    """Move a command's keys to the first shard."""
    return tuple(TAG + word if isinstance(word, str) and KEY.match(word) else word for word in command)


def run_load(port: int, workload: Workload, seconds: float) -> int:
    """Send a workload for about `seconds`, and return the number of commands."""
    if workload.redis_benchmark is not None:
        test, depth = workload.redis_benchmark
        commands = int(NOMINAL_RATE * seconds * depth**0.5)
        line = f"redis-benchmark -h 127.0.0.1 -p {port} -P {depth} -n {commands} -r {KEYS} {test} {TAG}key:__rand_int__"
        subprocess.run(line.split() + (["xxx"] if test == "set" else []), capture_output=True, check=True)
        return commands
    traffic = Traffic(KEYS)
    requests = [encode([*map(tagged, workload.request(traffic))]) for _ in range(DISTINCT_REQUESTS)]
    with closing(Pool(port)) as pool:
        return closed_loop(pool, cycle(requests), seconds)[0]


def cost_us(pids: list[int], port: int, workload: Workload, seconds: float) -> float:
    """Return the CPU microseconds per command of all nodes together."""
    before = sum(map(cpu_seconds, pids))
    commands = run_load(port, workload, seconds)
    return (sum(map(cpu_seconds, pids)) - before) * 1e6 / commands


def main(argv: list[str]) -> None:
    """Run the benchmark and print a table."""
    parser = make_parser("forwarding", __doc__)
    parser.add_argument("--workloads", default="set-1,get-1,set-16,get-16,cache,session,transaction,membership")
    parser.add_argument("--replicas", choices=("1", "3"), default="1", help="replicas of the shard (default 1)")
    parser.add_argument("--rounds", type=int, default=3, help="runs of each measurement (default %(default)s)")
    parser.add_argument("--seconds", type=float, default=0.5, help="duration of a run (default %(default)s)")
    add_directory_option(parser)
    options = parser.parse_args(argv)
    names = options.workloads.split(",")
    if not WORKLOADS.keys() >= set(names):
        parser.error(f"--workloads must be among {', '.join(WORKLOADS)}")
    if options.rounds < 1 or options.seconds < 0.01:
        parser.error("--rounds must be at least 1, and --seconds at least 0.01")
    exit_on_signals()
    with temporary_directory(options.directory) as directory, ExitStack() as stack:
        cluster = RealCluster(Path(directory))
        stack.callback(cluster.stop)
        shards = "2" if options.replicas == "1" else "1"  # with two replicated shards, balancing may move the leader
        arguments = ("--loglevel", "notice", "--initial-shards", shards, "--replicas", options.replicas)
        pids = [cluster.start(node, *arguments).process.pid for node in cluster.ports]
        cluster.wait_settled()
        leader = cluster.ports[cluster.leader()]
        other = next(port for port in cluster.ports.values() if port != leader)
        bulk_load(leader, map(tagged, Traffic(KEYS).initial_data()))
        print("| workload | local, µs | forwarded, µs | ratio |\n|---|---|---|---|")
        for workload in map(WORKLOADS.__getitem__, names):
            rounds = [
                [cost_us(pids, port, workload, options.seconds) for port in (leader, other)]
                for _ in range(options.rounds)
            ]
            local, forwarded = map(statistics.median, zip(*rounds, strict=True))
            print(f"| {workload.description} | {local:.1f} | {forwarded:.1f} | {forwarded / local:.2f} |", flush=True)
