"""Measure throughput and p99 latency against the number of clients, on three nodes with 8 shards.

Each client has one request in flight, and the clients are spread over the nodes. A transfer is MULTI, two INCRs and
EXEC, on two of 200 accounts; the script does the same. The hot key is the first key of every transaction, and the
second is random. A measurement follows a second of warm-up, and has the requests that end within --seconds.

    tools/bench clients --only transfer --clients 30,900
"""

from __future__ import annotations

import resource
import time
from collections.abc import Callable, Iterator
from contextlib import closing
from itertools import cycle, islice
from pathlib import Path
from random import Random
from typing import Any

from benchmarks.common import (
    add_directory_option,
    add_json_option,
    exit_on_signals,
    make_parser,
    positive,
    subset_of,
    temporary_directory,
    write_json,
)
from benchmarks.load import Latency, Pool, Request, encode
from benchmarks.systems import System, running_cluster
from benchmarks.workloads import Command

ACCOUNTS, KEYS = 200, 100_000
WARM_UP_SECONDS = 1
SCRIPT = "redis.call('DECR', KEYS[1]) return redis.call('INCR', KEYS[2])"


def _accounts(random: Random) -> list[str]:
    return [f"account:{number}" for number in random.sample(range(ACCOUNTS), 2)]


def _transaction(*keys: str) -> list[Command]:
    return [("MULTI",), *[("INCR", key) for key in keys], ("EXEC",)]


WORKLOADS: dict[str, Callable[[Random], list[Command]]] = {
    "GET": lambda random: [("GET", f"key:{random.randrange(KEYS)}")],
    "SET": lambda random: [("SET", f"key:{random.randrange(KEYS)}", 1)],
    "transfer": lambda random: _transaction(*_accounts(random)),
    "script": lambda random: [("EVAL", SCRIPT, 2, *_accounts(random))],
    "hot-key": lambda random: _transaction("hot", f"key:{random.randrange(KEYS)}"),
}


def _run(pool: Pool, requests: Iterator[Request], seconds: float) -> list[float]:
    """Keep every connection busy, and return the latencies of the requests that end meanwhile."""
    latencies, end = [], time.monotonic() + seconds
    while not latencies or time.monotonic() < end:
        for request in islice(requests, len(pool.idle)):
            pool.send(request, time.monotonic())
        latencies += [time.monotonic() - sent for sent in pool.receive()]
    return latencies


def measure(system: System, workload: str, clients: int, seconds: float) -> dict[str, Any]:
    """Return one point of the plot."""
    random = Random(1)
    requests = cycle([encode(WORKLOADS[workload](random)) for _ in range(20_011)])
    with closing(Pool([server.port for server in system.servers], clients)) as pool:
        _run(pool, requests, min(WARM_UP_SECONDS, seconds))
        began, cpu_seconds = time.monotonic(), system.cpu_seconds()
        latency = Latency.of(_run(pool, requests, seconds))
        per_second, cpu_seconds = latency.samples / (time.monotonic() - began), system.cpu_seconds() - cpu_seconds
        pool.drain()
    system.end_round()
    cpu_us = cpu_seconds / latency.samples * 1e6
    return {"workload": workload, "clients": clients, "per_second": per_second, "cpu_us": cpu_us, **latency._asdict()}


def plot(path: Path, results: list[dict[str, Any]], min_samples: int) -> None:
    """Write a panel for the throughput, and one for the p99 of the points that have enough samples."""
    from matplotlib import rc_context
    from matplotlib.figure import Figure

    figure = Figure(figsize=(9, 3.8), layout="constrained")
    panels = figure.subplots(1, 2)
    for panel, field, title in zip(panels, ("per_second", "p99_ms"), ("Requests/s", "p99 latency, ms"), strict=True):
        for workload in dict.fromkeys(each["workload"] for each in results):
            points = [each for each in results if each["workload"] == workload]
            points = [each for each in points if field == "per_second" or each["samples"] >= min_samples]
            panel.plot([each["clients"] for each in points], [each[field] for each in points], "o-", label=workload)
        panel.set(title=title, xlabel="Clients", xscale="log", yscale="log")
        for axis in (panel.xaxis, panel.yaxis):
            axis.set_major_formatter(lambda value, _: f"{value:,g}")
        panel.grid(color="0.9")
    figure.legend(handles=list(panels[0].lines), loc="outside upper center", ncols=len(WORKLOADS), frameon=False)
    with rc_context({"svg.fonttype": "none", "svg.hashsalt": "redraft"}):  # equal results give equal files
        figure.savefig(path, metadata={"Date": None})


def _counts(text: str) -> list[int]:
    return [int(positive(int)(each)) for each in text.split(",")]


def main(argv: list[str]) -> None:
    """Run the benchmark."""
    parser = make_parser("clients", __doc__)
    add = parser.add_argument
    add("--only", type=subset_of(WORKLOADS), default=[*WORKLOADS], help=f"any of {', '.join(WORKLOADS)}")
    add("--clients", type=_counts, default="1,10,30,100,300,1000", help="default: %(default)s")
    add("--seconds", type=positive(float), default=4, help="duration of a measurement (default: 4)")
    add_directory_option(parser)
    add_json_option(parser)
    options = parser.parse_args(argv)
    resource.setrlimit(resource.RLIMIT_NOFILE, (resource.getrlimit(resource.RLIMIT_NOFILE)[1],) * 2)
    exit_on_signals()
    results = []
    print(f"{'':10}{'clients':>8}{'requests/s':>12}{'p99, ms':>10}{'CPU µs/request':>16}")
    with temporary_directory(options.directory) as directory, running_cluster(Path(directory), 3, 8) as system:
        for workload in options.only:
            for clients in options.clients:
                results.append(row := measure(system, workload, clients, options.seconds))
                figures = f"{row['per_second']:12,.0f}{row['p99_ms']:10,.1f}{row['cpu_us']:16,.0f}"
                print(f"{workload:10}{clients:8,}{figures}", flush=True)
    write_json(options.json, results)
