"""Compare the latency of one unpipelined client with Redis and Kvrocks, which sync every write.

The systems receive short interleaved bursts of SET and GET, so that machine noise affects them equally. Reports p50,
p99 and the ratio of p50 to Redis's. Two components of SET latency are measured separately: the round trip (PING) and an
fsync on the same disk.

    tools/bench latency
    tools/bench latency --seconds 20 --json latency.json
"""

from __future__ import annotations

import statistics
import sys
import time
from contextlib import ExitStack
from pathlib import Path

from benchmarks.common import (
    add_directory_option,
    add_json_option,
    make_parser,
    percentile,
    temporary_directory,
    write_json,
)
from benchmarks.systems import BASELINE, running, running_cluster
from redraft.storage.log_store import measure_fsync_us
from support.processes import Connection
from support.releases import find_server

BURST_SIZE = 100
"""Consecutive calls of one command on one system."""
COMMANDS = {"PING": (b"PING",), "SET": (b"SET", b"key", b"value"), "GET": (b"GET", b"key")}
REDIS = "Redis, AOF always"


def systems(base: Path, size: int, stack: ExitStack) -> dict[str, Connection]:
    """Start the systems under test and return a connection to each."""
    cluster = stack.enter_context(running_cluster(base / "cluster", size, 1))
    follower = next(server for server in cluster.servers if server.port != cluster.port)
    ports = {f"redraft, {size} nodes, leader": cluster.port, f"redraft, {size} nodes, follower": follower.port}
    for name, label in (("node", "redraft, 1 node"), (BASELINE, REDIS), ("kvrocks", "Kvrocks")):
        if name == "node" or find_server(name):
            ports[label] = stack.enter_context(running(name, base / name)).port
    return {label: Connection(port) for label, port in ports.items()}


def measure(connections: dict[str, Connection], seconds: float) -> dict[tuple[str, str], list[float]]:
    """Return latencies in microseconds, by system and command."""
    took: dict[tuple[str, str], list[float]] = {(system, name): [] for system in connections for name in COMMANDS}
    end = time.monotonic() + seconds
    while time.monotonic() < end:
        for system, connection in connections.items():
            for name, command in COMMANDS.items():
                times = took[system, name]
                for _ in range(BURST_SIZE):
                    began = time.perf_counter_ns()
                    reply = connection(*command)
                    times.append((time.perf_counter_ns() - began) / 1000)
                    if isinstance(reply, Exception):
                        sys.exit(f"{system} answered {name} with {reply}")
    return took


def main(argv: list[str]) -> None:
    """Run the benchmark and print a table."""
    parser = make_parser("latency", __doc__)
    parser.add_argument("--size", type=int, default=3, help="number of cluster nodes (default %(default)s)")
    parser.add_argument("--seconds", type=float, default=10, help="total duration (default %(default)s)")
    add_directory_option(parser)
    add_json_option(parser)
    options = parser.parse_args(argv)
    with temporary_directory(options.directory) as name, ExitStack() as stack:
        fsync_us = measure_fsync_us(Path(name))
        (Path(name) / "cluster").mkdir()
        connections = systems(Path(name), options.size, stack)
        measure(connections, 0.5)  # warm-up
        took = measure(connections, options.seconds)
    rows = []
    for system in connections:
        for command in COMMANDS:
            times = sorted(took[system, command])
            p50, p99 = statistics.median(times), percentile(times, 0.99)
            base_us = statistics.median(took[REDIS, command]) if REDIS in connections else 0.0
            rows.append({"system": system, "command": command, "count": len(times), "p50_us": p50, "p99_us": p99,
                         "of_redis": p50 / base_us if base_us else None})  # fmt: skip
    print(f"one client, one command at a time; an fsync on this disk takes {fsync_us:.0f} µs\n")
    print(f"{'system':<28}{'command':<8}{'p50 µs':>8}{'p99 µs':>9}{'of Redis':>10}")
    for row in rows:
        ratio = f"{row['of_redis']:.2f}" if row["of_redis"] else "-"
        print(f"{row['system']:<28}{row['command']:<8}{row['p50_us']:>8.0f}{row['p99_us']:>9.0f}{ratio:>10}")
    write_json(options.json, {"fsync_us": fsync_us, "rows": rows})
