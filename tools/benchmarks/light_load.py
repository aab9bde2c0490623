"""Measure a cluster's CPU use at a low, fixed rate of writes, compared with Redis. Takes about two minutes.

One client sends SETs of new keys on a fixed schedule, to the leader of the first shard. Such writes share no tick,
frame or fsync, so this shows their fixed cost. The baseline is a Redis primary with two replicas, all with
`appendfsync always`. Clusters run one at a time. CPU is the time of all nodes, without their keepalive processes (see
`tools/bench idle`). `--etcd` adds etcd, which also commits on a majority; install it with `tools/install-servers etcd`.

    tools/bench light-load --clusters 3x1 --rates 100 --seconds 2 --settle-seconds 1
"""

from __future__ import annotations

import argparse
import re
import sys
import time
from collections.abc import Callable
from contextlib import closing
from functools import partial
from itertools import count, cycle
from pathlib import Path
from typing import NamedTuple

from benchmarks import etcd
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
from benchmarks.load import Latency, LoadError, Pool, encode, open_loop
from benchmarks.systems import System, replicated_redis, require_baseline, running_cluster
from benchmarks.workloads import VALUE, string_key
from support.releases import find_server

HEADER = ["System", "Offered SET/s", "Completed SET/s", "Cores", "CPU per SET (µs)", "p50 (ms)", "CPU ratio"]
FORMATS = ("{}", "{:g}", "{:.0f}", "{:.3f}", "{:,.0f}", "{:.1f}", "{:.2f}×")


class Result(NamedTuple):
    """The measurements of one system at one rate."""

    system: str
    offered_requests_per_s: float
    requests_per_s: float
    cores: float
    cpu_us: float
    p50_ms: float
    cpu_ratio: float = 1.0


def measure(system: System, options: argparse.Namespace) -> list[Result]:
    """Measure each rate with SETs."""
    requests = (encode([("SET", string_key(number), VALUE)]) for number in count())
    with closing(Pool(system.port, size=1)) as pool:
        return measure_writes(system, options, partial(open_loop, pool, requests))


def measure_writes(
    system: System, options: argparse.Namespace, write: Callable[[float, float], list[tuple[float, float]]]
) -> list[Result]:
    """Measure each rate. `write` takes a rate and a duration."""
    results = []
    for rate in options.rates:
        write(rate, options.seconds / 10)  # warm-up
        before, start = system.cpu_seconds(), time.monotonic()
        samples = write(rate, options.seconds)
        sent = len(samples)
        time.sleep(max(0, start + sent / rate - time.monotonic()))  # followers still work on the last write
        used, seconds = system.cpu_seconds() - before, time.monotonic() - start
        p50_ms = Latency.of(latency for _, latency in samples).p50_ms
        results.append(Result(system.label, rate, sent / seconds, used / seconds, used * 1e6 / sent, p50_ms))
    return results


def run(options: argparse.Namespace) -> list[Result]:
    """Measure Redis, and then each cluster."""
    with temporary_directory(options.directory) as base, replicated_redis(Path(base)) as system:
        baseline = measure(system, options)
    results = [*baseline]
    if options.etcd:
        with (
            temporary_directory(options.directory) as base,
            etcd.running_etcd(find_server("etcd"), Path(base)) as system,
            closing(etcd.Client(system.port)) as client,
        ):
            results += measure_writes(system, options, client.write)
    for nodes, shards in options.clusters:
        with temporary_directory(options.directory) as base, running_cluster(Path(base), nodes, shards) as system:
            time.sleep(options.settle_seconds)
            results += measure(system, options)
    return [each._replace(cpu_ratio=each.cpu_us / redis.cpu_us) for each, redis in zip(results, cycle(baseline))]


def clusters(text: str) -> list[tuple[int, int]]:
    """Parse a comma-separated list of NODESxSHARDS."""
    matches = [re.fullmatch(r"([1-9]\d*)x([1-9]\d*)", each) for each in text.split(",")]
    if not all(matches):
        raise argparse.ArgumentTypeError(f"{text} is not a list of NODESxSHARDS, such as 3x1,6x12")
    return [(int(match[1]), int(match[2])) for match in matches]


def rates(text: str) -> list[float]:
    """Parse a comma-separated list of rates."""
    return [*map(positive(float), text.split(","))]


def main(argv: list[str]) -> None:
    parser = make_parser("light-load", __doc__)
    add = parser.add_argument
    add("--clusters", type=clusters, default="3x1,3x6,6x12", help="each as NODESxSHARDS (default: %(default)s)")
    add("--rates", type=rates, default="10,100", help="SETs per second (default: %(default)s)")
    add("--seconds", type=positive(float), default=5, help="duration at each rate (default: %(default)s)")
    add("--settle-seconds", type=positive(float), default=12, help="time to quiesce first (default: %(default)s)")
    add("--etcd", action="store_true", help="also measure three etcd members")
    add_json_option(parser)
    add_directory_option(parser)
    options = parser.parse_args(argv)
    require_baseline(parser)
    if options.etcd:
        etcd.require(parser)
    exit_on_signals()
    try:
        results = run(options)
    except (LoadError, OSError) as error:
        sys.exit(f"the benchmark failed: {error}")
    print(markdown_table(HEADER, [[*map(str.format, FORMATS, result)] for result in results]))
    write_json(options.json, {"seconds": options.seconds, "results": [result._asdict() for result in results]})
