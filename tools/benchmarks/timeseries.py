"""Measure the server's CPU time for time series. Takes about three minutes.

Fifty clients append to one stream and to one series, first without and then with pipelines. A series with a compaction
rule is measured too, with buckets of 60 and of 10,000 samples. Then one client aggregates a million irregular samples,
while another sends PING. The longest PING shows how long the query delays other clients. With --module, Redis 8.8 runs
the same queries. Each figure is the median of the rounds.
"""

from __future__ import annotations

import sys
import time
from collections import defaultdict
from collections.abc import Iterator
from contextlib import ExitStack, closing
from pathlib import Path
from random import Random
from statistics import median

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
from benchmarks.load import Command, LoadError, Pool, check_replies, encode
from benchmarks.systems import System, running

PIPELINES = 1, 16


def with_rule(bucket_ms: int) -> list[Command]:
    """The commands that create a series with a compaction. The benchmark adds one sample for each millisecond."""
    return [("TS.CREATE", "k"), ("TS.CREATE", "sums"), ("TS.CREATERULE", "k", "sums", "AGGREGATION", "sum", bucket_ms)]


APPENDS = {
    "XADD": ([], ("XADD", "k", "*", "value")),
    "TS.ADD": ([("TS.CREATE", "k")], None),
    "TS.ADD with a rule": (with_rule(60), None),
    "TS.ADD with long buckets": (with_rule(10_000), None),
}
"""The commands that prepare each case, and the start of its call unless that is TS.ADD."""
QUERIES = {
    "avg, 1,000 buckets": "TS.RANGE large - + AGGREGATION avg 1000000",
    "max, one bucket": "TS.RANGE large - + AGGREGATION max 9000000000",
    "std.s, 1,000 buckets": "TS.RANGE large - + AGGREGATION std.s 1000000",
    "twa, 1,000 buckets": "TS.RANGE large - + AGGREGATION twa 1000000",
    "avg, 17,000 buckets": "TS.RANGE large - + AGGREGATION avg 60000",
    "avg by label, 1,000 buckets": "TS.MRANGE - + AGGREGATION avg 1000000 FILTER size=large",
}
QUERIES_PER_ROUND = 10


def append_us(system: System, case: str, count: int, pipeline: int) -> float:
    """The CPU time of one append. Samples from different connections can arrive slightly out of order."""
    prepare, start = APPENDS[case]
    check_replies(system.port, [("DEL", "k", "sums"), *prepare, ("SAVE",)])
    calls = [(*(start or ("TS.ADD", "k", number)), number % 1000 / 10) for number in range(count)]
    requests = [encode(calls[first : first + pipeline]) for first in range(0, count, pipeline)]
    with closing(Pool(system.port)) as pool:
        before = system.cpu_seconds()
        for request in requests:
            while not pool.idle:
                list(pool.receive())
            pool.send(request)
        pool.drain()
        return 1e6 * system.cpu_seconds_since(before) / count


def large_series(samples: int) -> Iterator[Command]:
    """The commands that store a random walk, with about one sample a second."""
    random = Random(1)
    value = 0.0
    yield "TS.CREATE", "large", "LABELS", "size", "large"
    for first in range(0, samples, 1000):
        words: list[str | int] = []
        for number in range(first, min(samples, first + 1000)):
            value += random.uniform(-1, 1)
            words += "large", 1000 * number + random.randrange(20), f"{value:.2f}"
        yield "TS.MADD", *words


def query_costs(system: System, query: str) -> tuple[float, float]:
    """The CPU time of a query, and the median of the longest delay that each call causes another client, in ms."""
    request = encode([tuple(query.split())])
    ping = encode([("PING",)])
    delays = []
    with closing(Pool(system.port, size=1)) as reader, closing(Pool(system.port, size=1)) as other:
        before = system.cpu_seconds()
        for _ in range(QUERIES_PER_ROUND):
            reader.send(request)
            reader.drain()
        cpu_ms = 1e3 * system.cpu_seconds_since(before) / QUERIES_PER_ROUND
        for _ in range(QUERIES_PER_ROUND):
            reader.send(request)
            longest = 0.0
            while not reader.idle:
                began = time.perf_counter()
                other.send(ping)
                other.drain()
                longest = max(longest, time.perf_counter() - began)
                list(reader.receive(0))
            delays.append(1e3 * longest)
    return cpu_ms, median(delays)


def measure(node: System, redis: System | None, appends: int, samples: int, rounds: int) -> dict[str, float]:
    """The figures by name: appends in µs, and queries in ms."""
    figures = defaultdict(list)
    for _ in range(rounds):
        for pipeline in PIPELINES:
            for case in APPENDS:
                figures[f"{case} {pipeline}"].append(append_us(node, case, appends, pipeline))
    systems = {"redraft": node} | ({"Redis": redis} if redis else {})
    for system in systems.values():
        for command in large_series(samples):
            check_replies(system.port, [command])
        system.end_round()
        check_replies(system.port, [tuple(query.split()) for query in QUERIES.values()])
    for _ in range(rounds):
        for name, query in QUERIES.items():
            for label, system in systems.items():
                cpu_ms, delay_ms = query_costs(system, query)
                figures[f"{name} {label} cpu"].append(cpu_ms)
                figures[f"{name} {label} delay"].append(delay_ms)
    return {name: median(values) for name, values in figures.items()}


def report(figures: dict[str, float]) -> str:
    """The tables of the appends and of the queries."""
    appends = []
    for pipeline in PIPELINES:
        of_stream, *others = (figures[f"{case} {pipeline}"] for case in APPENDS)
        appends.append([str(pipeline), f"{of_stream:.1f}", *[f"{us:.1f} ({us / of_stream:.1f}×)" for us in others]])
    queries = []
    for name in QUERIES:
        cpu_ms = figures[f"{name} redraft cpu"]
        redis_ms = figures.get(f"{name} Redis cpu")
        compared = f"{redis_ms:.1f} ({cpu_ms / redis_ms:.1f}×)" if redis_ms else "not run"
        queries.append([name, f"{cpu_ms:.1f}", compared, f"{figures[f'{name} redraft delay']:.1f}"])
    return "\n\n".join([
        markdown_table(["Pipeline", *[f"{case}, µs" for case in APPENDS]], appends),
        markdown_table(["Query", "CPU, ms", "Redis's CPU, ms", "Longest delay of another client, ms"], queries),
    ])  # fmt: skip


def main(argv: list[str]) -> None:
    parser = make_parser("timeseries", __doc__)
    parser.add_argument("--appends", type=positive(int), default=50_000, help="calls per case (default: %(default)s)")
    parser.add_argument("--samples", type=positive(int), default=1_000_000, help="for queries (default: %(default)s)")
    parser.add_argument("--rounds", type=positive(int), default=3, help="repetitions (default: %(default)s)")
    parser.add_argument("--module", type=Path, help="the shared library of RedisTimeSeries 8.8, to compare with Redis")
    add_json_option(parser)
    add_directory_option(parser)
    options = parser.parse_args(argv)
    exit_on_signals()
    try:
        with temporary_directory(options.directory) as base, ExitStack() as stack:
            node = stack.enter_context(running("node", Path(base, "node")))
            redis = None
            if options.module:
                redis = stack.enter_context(running("redis8", Path(base, "redis"), "--loadmodule", str(options.module)))
            figures = measure(node, redis, options.appends, options.samples, options.rounds)
    except (LoadError, OSError) as error:
        sys.exit(f"the benchmark failed: {error}")
    print(report(figures))
    write_json(options.json, figures)
