"""Measure the cost of cross-shard transactions and of ordered pipelines, on 8 shards.

A transaction is MULTI, two INCRs and EXEC, sent at once. Its keys are random, and either in one shard or in two. In the
hot-key rows the first key is always the same. Clients are spread over the nodes. Latency is the median with one request
at a time; throughput uses 50 clients. Pipelines are redis-benchmark's, at depth 16 with random keys, and compare
`pipeline-order strict` with `relaxed`.

The two variants of a row alternate, and the medians of the rounds are reported. CPU is that of all nodes.
"""

from __future__ import annotations

import selectors
import socket
import statistics
import time
from collections.abc import Callable
from contextlib import ExitStack
from functools import partial
from itertools import cycle
from pathlib import Path
from random import Random

import hiredis

from benchmarks.common import (
    add_json_option,
    cpu_seconds,
    exit_on_signals,
    make_parser,
    redis_benchmark,
    temporary_directory,
    write_json,
)
from redraft.ids import SLOT_COUNT
from redraft.slots import key_slot
from support.real_cluster import RealCluster, eventually

SHARDS = 8
CLIENTS = 50
LINES_PER_REPLY = 6

Measurement = Callable[[], tuple[float, int]]
"""Returns a figure and the number of requests that it took."""


def transactions(*, spans: bool, is_hot: bool) -> list[bytes]:
    """Return encoded transactions whose two keys are in different shards, or in the same one."""
    random, found = Random(1), []
    while len(found) < 2003:
        keys = [b"hot" if is_hot else b"a:%d" % random.randrange(10**5), b"b:%d" % random.randrange(10**5)]
        if len({key_slot(key) * SHARDS // SLOT_COUNT for key in keys}) == 1 + spans:
            found.append(b"".join(map(hiredis.pack_command, [("MULTI",), *[("INCR", key) for key in keys], ("EXEC",)])))
    return found


def read_reply(connection: socket.socket, lines: int) -> int:
    """Read once, and return how many lines of the current reply have arrived."""
    data = connection.recv(4096)
    if not data or b"-" in data:
        raise SystemExit(f"a transaction failed: {data!r}")
    return lines + data.count(b"\n")


def latency_us(connections: list[socket.socket], requests: list[bytes], seconds: float) -> tuple[float, int]:
    """Return the median latency of one request at a time."""
    samples, end = [], time.monotonic() + seconds
    for connection, request in zip(cycle(connections), cycle(requests)):
        began, lines = time.monotonic(), 0
        connection.sendall(request)
        while lines < LINES_PER_REPLY:
            lines = read_reply(connection, lines)
        samples.append(time.monotonic() - began)
        if began > end:
            break
    return statistics.median(samples) * 1e6, len(samples)


def throughput(connections: list[socket.socket], requests: list[bytes], seconds: float) -> tuple[float, int]:
    """Return the requests per second with one outstanding request per connection."""
    upcoming, lines, done, began = cycle(requests), dict.fromkeys(connections, 0), 0, time.monotonic()
    with selectors.DefaultSelector() as selector:
        for connection in connections:
            selector.register(connection, selectors.EVENT_READ, connection)
            connection.sendall(next(upcoming))
        while selector.get_map():
            for key, _ in selector.select():
                lines[key.data] = read_reply(key.data, lines[key.data]) % LINES_PER_REPLY
                if not lines[key.data]:
                    done += 1
                    if time.monotonic() < began + seconds:
                        key.data.sendall(next(upcoming))
                    else:
                        selector.unregister(key.data)
    return done / (time.monotonic() - began), done


def pipelines(cluster: RealCluster, test: str, order: str, seconds: float) -> tuple[float, int]:
    """Return redis-benchmark's commands per second at the first node."""
    cluster.ask(1, "CONFIG", "SET", "pipeline-order", order)
    count = int(60_000 * seconds)
    return redis_benchmark("127.0.0.1", cluster.ports[1], test, 16, count, 100_000), count


def compare(cluster: RealCluster, name: str, rounds: int, *variants: Measurement) -> dict[str, float]:
    """Print and return one row: the baseline, the cross-shard variant, and the fewest requests in a round."""
    counts = []

    def measure(variant: Measurement) -> tuple[float, float]:
        before = sum(cpu_seconds(each.process.pid) for each in cluster.servers.values())
        figure, count = variant()
        counts.append(count)
        return figure, (sum(cpu_seconds(each.process.pid) for each in cluster.servers.values()) - before) / count * 1e6

    results = [[value for variant in variants for value in measure(variant)] for _ in range(rounds)]
    base, base_cpu, cross, cross_cpu = map(statistics.median, zip(*results, strict=True))
    print(f"{name:28}{base:10,.0f}{cross:13,.0f}{cross / base:7.2f}{base_cpu:10.1f}{cross_cpu:9.1f}", flush=True)
    return {"baseline": base, "cross_shard": cross, "samples": min(counts)}


def main(argv: list[str]) -> None:
    """Run the benchmark."""
    parser = make_parser("transactions", __doc__)
    parser.add_argument("--nodes", type=int, default=3, choices=(1, 3, 5), help="cluster size (default: 3)")
    parser.add_argument("--seconds", type=float, default=2, help="duration of a measurement (default: 2)")
    parser.add_argument("--rounds", type=int, default=3, help="measurements of each variant (default: 3)")
    add_json_option(parser)
    options = parser.parse_args(argv)
    results = {}
    exit_on_signals()
    with temporary_directory() as directory, ExitStack() as stack:
        cluster = RealCluster(Path(directory), options.nodes)
        stack.callback(cluster.stop)
        cluster.start_empty("--initial-shards", str(SHARDS), "--loglevel", "notice")
        cluster.balance_leaders()
        eventually(lambda: all(cluster.leaders(1).count(node) >= SHARDS // options.nodes for node in cluster.ports))
        ports = cycle(cluster.ports.values())
        clients = [stack.enter_context(socket.create_connection(("127.0.0.1", next(ports)))) for _ in range(CLIENTS)]
        print(f"{'':28}{'baseline':>10}{'cross-shard':>13}{'ratio':>7}{'CPU µs/request':>19}")
        for name, measure, is_hot in (
            ("MULTI latency, µs", latency_us, False),
            ("MULTI per second", throughput, False),
            ("MULTI per second, hot key", throughput, True),
        ):
            loads = [transactions(spans=spans, is_hot=is_hot) for spans in (False, True)]
            results[name] = compare(
                cluster, name, options.rounds, *[partial(measure, clients, each, options.seconds) for each in loads]
            )
        for test in ("SET", "GET", "INCR"):
            variants = [partial(pipelines, cluster, test, order, options.seconds) for order in ("relaxed", "strict")]
            name = f"pipelined {test} per second"
            results[name] = compare(cluster, name, options.rounds, *variants)
    write_json(options.json, results)
