"""Measure tail latency at half load on a large keyspace while flushes run. Takes about a minute.

After loading the keys, 50 connections send unpipelined GET and SET EX in equal parts to find the maximum throughput.
The same traffic then runs open loop at half that rate, with latency counted from each request's scheduled time.

The default thresholds would flush about once a minute at this rate, so BGSAVE starts a flush --interval seconds after
the previous one ends. 300,000 keys are overwritten beforehand, which makes the first flush nearly as large as those
thresholds allow. Latency is reported for all requests and for those that were due during a flush.

An idle process measures the pauses of the machine itself, which can dominate the tail on a virtual machine.
"""

from __future__ import annotations

import argparse
import gc
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from itertools import cycle
from pathlib import Path
from threading import Event
from typing import Any

from benchmarks.common import (
    add_directory_option,
    add_json_option,
    exit_on_signals,
    make_parser,
    markdown_table,
    positive,
    temporary_directory,
    write_json,
)
from benchmarks.load import Latency, LoadError, Pool, bulk_load, closed_loop, encode, open_loop
from benchmarks.pauses import describe_pauses, machine_pauses
from benchmarks.systems import TOPOLOGIES, System, info, running
from benchmarks.workloads import Traffic, set_strings
from support.processes import Connection

DIRTY_KEYS = 300_000
DISTINCT_REQUESTS = 400_000


def flush(system: System) -> tuple[float, float]:
    """Flush every node, or wait for the flush in progress. Returns the start and end times."""
    start = time.monotonic()
    for server in system.servers:
        with closing(Connection(server.port)) as connection:
            connection("BGSAVE")
    system.wait_idle()
    return start, time.monotonic()


def flush_until(stop: Event, system: System, interval: float) -> list[tuple[float, float]]:
    """Flush at least once, and then until `stop` is set. Returns the start and end time of each flush."""
    periods = [flush(system)]
    while not stop.wait(interval):
        periods.append(flush(system))
    return periods


def measure(system: System, options: argparse.Namespace) -> dict[str, Any]:
    """Load the keys and measure latency."""
    bulk_load(system.port, set_strings(range(options.keys)))
    traffic = Traffic(options.keys)
    requests = cycle([encode(traffic.cache(writes=0.5)) for _ in range(min(options.keys, DISTINCT_REQUESTS))])
    system.wait_idle()
    flush(system)
    with closing(Pool(system.port)) as pool, ThreadPoolExecutor(1) as executor:
        _, maximum = closed_loop(pool, requests, options.seconds / 10)
        rate = options.rate or maximum / 2
        bulk_load(system.port, set_strings(range(0, options.keys, max(1, options.keys // DIRTY_KEYS))[:DIRTY_KEYS]))
        flushes_before = int(info(system.port, "storage")["flushes"])
        stop = Event()
        with machine_pauses() as pauses_ms:
            flusher = executor.submit(flush_until, stop, system, options.interval)
            try:
                samples = open_loop(pool, requests, rate, options.seconds)
            finally:
                stop.set()
        periods = flusher.result()
    during = [latency for due, latency in samples if any(start <= due <= end for start, end in periods)]
    return {
        "system": options.system,
        "keys": options.keys,
        "maximum_requests_per_s": maximum,
        "offered_requests_per_s": rate,
        "flushes": int(info(system.port, "storage")["flushes"]) - flushes_before,
        "flush_seconds": sum(end - start for start, end in periods),
        "machine_pauses_ms": pauses_ms,
        "latency": {
            "all": Latency.of(latency for _, latency in samples)._asdict(),
            "flushing": Latency.of(during)._asdict(),
        },
    }


def main(argv: list[str]) -> None:
    parser = make_parser("flushes", __doc__)
    add = parser.add_argument
    add("--system", choices=TOPOLOGIES, default="node", help="one node (default), three nodes or 8 shards")
    add("--keys", type=positive(int), default=2_000_000, help="number of 100-byte strings (default: %(default)s)")
    add("--seconds", type=positive(float), default=20, help="open-loop duration (default: %(default)s)")
    add("--interval", type=positive(float), default=3, help="seconds between flushes (default: %(default)s)")
    add("--rate", type=positive(float), help="requests per second (default: half the maximum)")
    add_json_option(parser)
    add_directory_option(parser)
    options = parser.parse_args(argv)
    exit_on_signals()
    gc.disable()  # the client's pauses would count as latency
    try:
        with temporary_directory(options.directory) as base, running(options.system, Path(base)) as system:
            result = measure(system, options)
    except (LoadError, OSError) as error:
        sys.exit(f"the benchmark failed: {error}")
    print(
        "{keys:,} keys, {offered_requests_per_s:,.0f} requests/s (maximum {maximum_requests_per_s:,.0f}), "
        "flushes: {flushes} in {flush_seconds:.1f} s\n".format(**result)
    )
    rows = [[name, *(f"{round(value, 1):,}" for value in row.values())] for name, row in result["latency"].items()]
    print(markdown_table(["Period", "Requests", "p50 (ms)", "p99 (ms)", "p99.9 (ms)", "Maximum (ms)"], rows))
    print(f"\n{describe_pauses(result['machine_pauses_ms'])}")
    write_json(options.json, result)
