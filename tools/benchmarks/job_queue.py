"""Measure the server's CPU time per BullMQ job, compared with Redis. Takes about two minutes; needs node and npm.

A round adds --jobs jobs of 200 bytes in batches of 100, and then one worker completes them. Results are the medians of
interleaved rounds, after a warm-up that loads the scripts. The client can limit the throughput, so compare the CPU
time. See `tools/bench mixes --help` for the systems.

    tools/bench job-queue --systems node,shards --jobs 500 --rounds 1
"""

from __future__ import annotations

import argparse
import select
import subprocess
import sys
from contextlib import ExitStack, closing
from pathlib import Path
from statistics import median
from typing import Any

from benchmarks.common import (
    UNSUPPORTED,
    add_directory_option,
    add_json_option,
    exit_on_signals,
    make_parser,
    markdown_table,
    positive,
    temporary_directory,
    write_json,
)
from benchmarks.load import TIMEOUT_SECONDS, LoadError, RefusedError
from benchmarks.systems import BASELINE, PEERS, System, add_systems_option, require_baseline, running
from support import packages

WARM_UP_JOBS = 100
MIN_JOBS_PER_SECOND = 10
"""A slower round times out."""


class Trial:
    """A BullMQ client of one system, and its measurements."""

    def __init__(self, system: System, concurrency: int) -> None:
        self._system = system
        command = ["node", Path(__file__).with_suffix(".mjs"), packages.node(), str(system.port), str(concurrency)]
        self._client = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, bufsize=0)
        self.rates: list[float] = []
        self.cpu_us: list[float] = []

    def complete(self, jobs: int) -> float:
        """Add and complete jobs, and return the seconds taken. Raises LoadError."""
        self._client.stdin.write(b"%d\n" % jobs)
        if not select.select([self._client.stdout], [], [], TIMEOUT_SECONDS + jobs / MIN_JOBS_PER_SECOND)[0]:
            raise LoadError(f"the jobs did not complete on {self._system.label}")
        if not (line := self._client.stdout.readline().decode().strip()):
            raise LoadError(f"the BullMQ client exited with status {self._client.wait()}")
        try:
            return float(line)
        except ValueError:
            raise RefusedError(line) from None

    def run_round(self, jobs: int) -> None:
        """Measure throughput and CPU once."""
        before = self._system.cpu_seconds()
        self.rates.append(jobs / self.complete(jobs))
        self.cpu_us.append((self._system.cpu_seconds() - before) * 1e6 / jobs)
        self._system.end_round()

    def close(self) -> None:
        """Stop the client."""
        self._client.kill()
        self._client.communicate()


def run(options: argparse.Namespace) -> dict[str, dict[str, Any]]:
    """Return each system's results, or the error of a peer that cannot run BullMQ."""
    results: dict[str, dict[str, Any]] = {}
    trials = {}
    with temporary_directory(options.directory) as base, ExitStack() as stack:
        for name in options.systems:
            system = stack.enter_context(running(name, Path(base, name)))
            results[name] = {"label": system.label}
            trial = stack.enter_context(closing(Trial(system, options.concurrency)))
            try:
                trial.complete(min(options.jobs, WARM_UP_JOBS))
            except RefusedError as error:
                if name not in PEERS:
                    raise
                results[name]["error"] = str(error)
            else:
                trials[name] = trial
        for trial in [*trials.values()] * options.rounds:
            trial.run_round(options.jobs)
    for name, trial in trials.items():
        cpu_us = median(trial.cpu_us)
        ratio = cpu_us / median(trials[BASELINE].cpu_us)
        results[name] |= {"jobs_per_s": median(trial.rates), "cpu_us": cpu_us, "cpu_ratio": ratio}
    return results


def table_row(result: dict[str, Any]) -> list[str]:
    """Format one system's results."""
    if "error" in result:
        return [result["label"], f"{UNSUPPORTED}: {result['error']}", "", ""]
    return [result["label"], f"{result['jobs_per_s']:,.0f}", f"{result['cpu_us']:,.0f}", f"{result['cpu_ratio']:.2f}×"]


def main(argv: list[str]) -> None:
    parser = make_parser("job-queue", __doc__)
    add = parser.add_argument
    add_systems_option(parser)
    add("--jobs", type=positive(int), default=3000, help="jobs per round (default: %(default)s)")
    add("--rounds", type=positive(int), default=3, help="measured rounds (default: %(default)s)")
    add("--concurrency", type=positive(int), default=50, help="jobs in progress at a time (default: %(default)s)")
    add_json_option(parser)
    add_directory_option(parser)
    options = parser.parse_args(argv)
    require_baseline(parser)
    exit_on_signals()
    try:
        results = run(options)
    except (LoadError, OSError, packages.UnavailableError) as error:
        sys.exit(f"the benchmark failed: {error}")
    header = ["System", "Jobs/s", "CPU per job, all nodes (µs)", "CPU ratio"]
    print(markdown_table(header, [*map(table_row, results.values())]))
    settings = {name: getattr(options, name) for name in ("jobs", "rounds", "concurrency")}
    write_json(options.json, {**settings, "results": results})
