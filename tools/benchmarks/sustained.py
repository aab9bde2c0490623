"""Compare the rates that redraft, Redis, Kvrocks and etcd sustain, with flushes included. Takes about twelve minutes.

All sync every write, and get 100-byte values from 50 clients. SETs go to a million keys, and GETs to the first 50,000,
which are loaded first. The systems take turns, and each figure is the median round. A round of writes ends only when
redraft has flushed them all, and Redis has finished any rewrite of its append-only file. Compactions that outlast a
round are awaited, but not counted.

The client is redis-benchmark. etcd gets gRPC calls at its leader from a Python client: a GET is a linearizable range,
and a pipeline is one transaction. That needs `tools/venv bench` and `tools/install-servers etcd`.

    tools/bench sustained --systems node --only set-1 --seconds 5
"""

from __future__ import annotations

import argparse
import shutil
import subprocess
import sys
import time
from collections.abc import Callable
from contextlib import ExitStack, closing
from functools import partial
from pathlib import Path
from statistics import median
from typing import NamedTuple

from benchmarks import etcd
from benchmarks.common import (
    add_directory_option,
    add_json_option,
    exit_on_signals,
    make_parser,
    markdown_table,
    positive,
    redis_benchmark,
    subset_of,
    temporary_directory,
    write_json,
)
from benchmarks.load import CONNECTIONS, LoadError, bulk_load
from benchmarks.systems import System, add_systems_option, require_baseline, running
from benchmarks.workloads import VALUE, WORKLOADS, set_strings
from support.releases import find_server

TESTS = {name: each.redis_benchmark for name, each in WORKLOADS.items() if each.redis_benchmark}
READ_KEYS_SHARE, READ_SECONDS_SHARE = 0.05, 0.2
"""Reads leave no work behind, so shorter rounds do."""
WARM_UP_REQUESTS = 40 * CONNECTIONS


class Target(NamedTuple):
    """A system and its client."""

    system: System
    send: Callable[[str, int, int, int], float]
    """Takes the test, the pipeline depth, and the numbers of commands and of keys. Returns commands per second."""
    flush: Callable[[], None]


def start(name: str, directory: Path, read_keys: int, stack: ExitStack) -> Target:
    """Start a system, and load the keys that it will read."""
    if name == "etcd":
        system = stack.enter_context(etcd.running_etcd(find_server(name), directory))
        client = stack.enter_context(closing(etcd.Client(system.port)))
        client.load(read_keys)
        return Target(system, client.closed_loop, lambda: None)
    system = stack.enter_context(running(name, directory))
    bulk_load(system.port, set_strings(range(read_keys)))
    system.end_round()
    return Target(system, partial(_redis_benchmark, system.port), system.end_round)


def _redis_benchmark(port: int, test: str, depth: int, commands: int, keys: int) -> float:
    return redis_benchmark("127.0.0.1", port, test, depth, commands, keys, "-d", str(len(VALUE)))


def run_round(target: Target, test: str, depth: int, commands: int, keys: int) -> float:
    """Return the commands per second."""
    seconds = commands / target.send(test, depth, commands, keys)
    if test == "set":
        began = time.monotonic()
        target.flush()
        seconds += time.monotonic() - began
    return commands / seconds


def measure(targets: dict[str, Target], test: str, depth: int, options: argparse.Namespace) -> dict[str, list[float]]:
    """Return the rate of each system in each round."""
    keys, seconds = options.keys, options.seconds
    if test == "get":
        keys, seconds = read_keys(options), seconds * READ_SECONDS_SHARE
    commands = {}
    for name, target in targets.items():
        estimate = target.send(test, depth, depth * WARM_UP_REQUESTS, keys)
        commands[name] = depth * max(CONNECTIONS, int(estimate * seconds / depth))
        target.flush()
    rates: dict[str, list[float]] = {name: [] for name in targets}
    for name, target in [*targets.items()] * options.rounds:
        rates[name].append(run_round(target, test, depth, commands[name], keys))
        print(f"{test} ×{depth}, {target.system.label}: {rates[name][-1]:,.0f}/s", file=sys.stderr)
        if test == "set":
            target.system.wait_quiet(seconds / 10)
    return rates


def read_keys(options: argparse.Namespace) -> int:
    return max(1, int(options.keys * READ_KEYS_SHARE))


def main(argv: list[str]) -> None:
    parser = make_parser("sustained", __doc__)
    add = parser.add_argument
    add("--only", type=subset_of(TESTS), default=list(TESTS), help=f"any of {', '.join(TESTS)}")
    add_systems_option(parser)
    add("--etcd", action="store_true", help="also measure three etcd members")
    add("--keys", type=positive(int), default=1_000_000, help="keys that are written (default: %(default)s)")
    add("--rounds", type=positive(int), default=3, help="rounds of each test (default: %(default)s)")
    add("--seconds", type=positive(float), default=15, help="duration of a round of writes (default: %(default)s)")
    add_json_option(parser)
    add_directory_option(parser)
    options = parser.parse_args(argv)
    require_baseline(parser)
    if shutil.which("redis-benchmark") is None:
        parser.error("redis-benchmark must be on PATH (Debian: redis-tools)")
    if options.etcd:
        etcd.require(parser)
    exit_on_signals()
    try:
        with temporary_directory(options.directory) as base, ExitStack() as stack:
            names = [*options.systems, *["etcd"] * options.etcd]
            targets = {name: start(name, Path(base, name), read_keys(options), stack) for name in names}
            rounds = {name: measure(targets, *TESTS[name], options) for name in options.only}
    except (LoadError, OSError, subprocess.CalledProcessError) as error:
        sys.exit(f"the benchmark failed: {error}")
    labels = {name: target.system.label for name, target in targets.items()}
    rates = {test: {name: median(each) for name, each in row.items()} for test, row in rounds.items()}
    rows = [[test, *(f"{rate:,.0f}" for rate in row.values())] for test, row in rates.items()]
    print(markdown_table(["Commands/s", *labels.values()], rows))
    write_json(options.json, {"systems": labels, "commands_per_s": rates, "rounds": rounds})
