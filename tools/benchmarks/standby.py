"""A standby's lag, and what it costs its source, at half of the source's maximum SET rate.

Two equal sources take turns under the same load from 50 clients. A standby follows one of them over TLS, through
proxies with a delay. CPU time is that of all nodes of a source, until the standby has caught up. Lag is sampled from
INFO at the standby. The targets are a lag under one second and a CPU ratio of at most 1.15.

All processes share this machine. If the achieved rate is below the offered one, it has too few cores.
"""

from __future__ import annotations

import statistics
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor, wait
from contextlib import ExitStack, closing
from itertools import cycle
from pathlib import Path
from typing import Any

from benchmarks.common import (
    add_directory_option,
    add_json_option,
    cpu_seconds,
    exit_on_signals,
    make_parser,
    markdown_table,
    percentile,
    positive,
    temporary_directory,
    write_json,
)
from benchmarks.load import Pool, Request, closed_loop, encode, open_loop
from redraft.testing import wait_until
from support.certificates import Authority
from support.command_line import redraft_json
from support.real_regions import Region

KEYS, VALUE_BYTES, SAMPLE_SECONDS = 50_000, 64, 0.11


def _cpu_seconds(region: Region) -> float:
    return sum(cpu_seconds(each.process.pid) for each in region.servers.values())


def _lag_seconds(standby: Region) -> float:
    return float(standby.info(1, "standby")["standby_lag_seconds"])


def _pool(source: Region) -> closing[Pool]:
    return closing(Pool([source.ports[each] for each in source.leaders(1)]))


def _measure(
    source: Region, standby: Region, requests: Iterator[Request], rate: float, seconds: float
) -> dict[str, Any]:
    lags = []
    with _pool(source) as pool, ThreadPoolExecutor(1) as thread:
        before, began = _cpu_seconds(source), time.monotonic()
        load = thread.submit(open_loop, pool, requests, rate, seconds)
        while not load.done():
            wait([load], SAMPLE_SECONDS)
            lags.append(_lag_seconds(standby))
        count, ended = len(load.result()), time.monotonic()
        wait_until(lambda: time.monotonic() - _lag_seconds(standby) > ended, "the standby does not catch up")
        return {"cpu_us": 1e6 * (_cpu_seconds(source) - before) / count, "rate": count / (ended - began), "lags": lags}


def main(argv: list[str]) -> None:
    """Run the benchmark."""
    parser = make_parser("standby", __doc__)
    for name, default, text in (
        ("nodes", 3, "of each source"),
        ("standby-nodes", 1, "of the standby"),
        ("shards", 1, "of each cluster"),
        ("pipeline", 1, "SETs per request"),
        ("round-trip-ms", 80, "between the clusters"),
        ("rounds", 5, "at each source"),
    ):
        parser.add_argument(f"--{name}", type=positive(int), default=default, help=f"{text} (default: {default})")
    parser.add_argument("--seconds", type=positive(float), default=8, help="of a round (default: 8)")
    add_directory_option(parser)
    add_json_option(parser)
    options = parser.parse_args(argv)
    exit_on_signals()
    commands = [("SET", f"key:{number}", "x" * VALUE_BYTES) for number in range(KEYS)]
    requests = cycle([encode(commands[at : at + options.pipeline]) for at in range(0, KEYS, options.pipeline)])
    with ExitStack() as stack:
        authority = Authority(path := Path(stack.enter_context(temporary_directory(options.directory))))

        def start(name: str, nodes: int) -> Region:
            region = Region(path / name, authority, nodes, options.shards, options.round_trip_ms)
            stack.enter_context(closing(region)).start_stopped()
            return region

        sources, maxima = [start(name, options.nodes) for name in ("alone", "followed")], []
        for source in sources:
            with _pool(source) as pool:
                maxima.append(closed_loop(pool, requests, options.seconds)[1])
        standby, rate = start("standby", options.standby_nodes), statistics.mean(maxima) / options.pipeline / 2
        redraft_json("standby", "follow", sources[1].far, "-a", standby.near)
        rounds = [
            [_measure(each, standby, requests, rate, options.seconds) for each in sources]
            for _ in range(options.rounds)
        ]
    lags = [lag for _, followed in rounds for lag in followed["lags"]]
    ratios = [followed["cpu_us"] / alone["cpu_us"] for alone, followed in rounds]
    results = {"offered_requests_per_s": rate}
    for name, column in zip(("alone", "followed"), zip(*rounds, strict=True), strict=True):
        results[f"{name}_requests_per_s"] = statistics.median(each["rate"] for each in column)
        results[f"{name}_cpu_us"] = statistics.median(each["cpu_us"] for each in column)
    results |= {"cpu_ratio": statistics.median(ratios), "cpu_ratio_min": min(ratios), "cpu_ratio_max": max(ratios)}
    results |= {f"lag_{name}_s": percentile(lags, at) for name, at in (("p50", 0.5), ("p99", 0.99), ("max", 1))}
    print(markdown_table(["Measure", "Value"], [[name, f"{value:,.2f}"] for name, value in results.items()]))
    write_json(options.json, results)
