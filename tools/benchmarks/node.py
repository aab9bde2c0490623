"""Compare single-node throughput with Redis, or measure memory per key and restart time (--memory).

All servers stay up for the whole run and are measured in interleaved rounds, so that machine noise affects them
equally. "redis aof-always" fsyncs each write before replying, as redraft does by default; "redis memory" has no
persistence. Neither takes snapshots. All keys are loaded before GET is measured, so every GET is a hit.

CPU µs/request is the user and system time of all server threads. redis-benchmark runs on the same machine and uses a
core itself. The first error reply aborts the run, so errors never count as requests.

    tools/bench node --tests set,get --pipelines 1,16 --json bench.json --plot bench.png
    tools/bench node --server-arg=--appendfsync --server-arg=no
    tools/bench node --memory --keys 1000000 --value-bytes 100
"""

from __future__ import annotations

import argparse
import contextlib
import csv
import importlib.util
import math
import multiprocessing
import os
import platform
import re
import shutil
import signal
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from dataclasses import asdict, dataclass, field
from multiprocessing.connection import Connection as Pipe
from pathlib import Path

from benchmarks import ROOT
from benchmarks.common import (
    add_directory_option,
    add_json_option,
    exit_on_signals,
    make_parser,
    percentile,
    positive,
    temporary_directory,
    writable_file,
    write_json,
)
from benchmarks.load import LoadError, bulk_load
from benchmarks.memory import memory_bytes, started
from benchmarks.systems import BASELINE, START_SECONDS, System, ask, info, running
from benchmarks.workloads import string_key
from redraft.testing.launcher import ProcessError
from support.processes import Connection

RUN_SECONDS = 900
"""Timeout for one redis-benchmark run, which would otherwise wait forever for a hung server."""
PINGS = ["ping_inline", "ping_mbulk"]
RANGES = ["lrange_100", "lrange_300", "lrange_500", "lrange_600"]
WRITES = ["set", "incr", "lpush", "rpush", "lpop", "rpop", "sadd", "hset", "spop", "zadd", "zpopmin", "mset"]
SCRIPT = ["eval", "return redis.call('SET', KEYS[1], ARGV[1])", "1", "key:__rand_int__", "xxx"]
"""The command for the `eval` test, which redis-benchmark does not provide."""
TESTS = [*PINGS, "get", *WRITES, *RANGES, "eval"]
GROUPS = {"ping": PINGS, "lrange": RANGES}
REDRAFT, AOF, MEMORY = "redraft", "redis aof-always", "redis memory"
RATIO_NOTE = "ratios compare medians from the same run"


def load_keys(system: System, options: argparse.Namespace) -> None:
    """SET every key that redis-benchmark -r can pick."""
    value = "x" * options.value_bytes
    bulk_load(system.port, (("SET", string_key(number), value) for number in range(options.keys)))


@contextlib.contextmanager
def running_all(names: list[str], base: Path, arguments: list[str]) -> Iterator[list[System]]:
    """Run the servers, labeled with their names."""
    kinds = {REDRAFT: ["node", *arguments], AOF: [BASELINE], MEMORY: [BASELINE, "--appendonly", "no"]}
    with contextlib.ExitStack() as stack:
        yield [
            stack.enter_context(running(kinds[name][0], base / name, *kinds[name][1:]))._replace(label=name)
            for name in names
        ]


@dataclass(frozen=True)
class Run:
    """One run of redis-benchmark against one server, or the medians of several."""

    server: str
    test: str
    pipeline: int
    round: int | None
    requests: int
    requests_per_s: float
    p50_ms: float
    p99_ms: float
    cpu_us_per_request: float | None


def benchmark(server: System, test: str, pipeline: int, number: int, options: argparse.Namespace) -> Run:
    """Run redis-benchmark once."""
    # Deeper pipelines finish sooner, so send more requests to keep the run measurable.
    requests = options.requests * math.isqrt(pipeline)
    command = f"redis-benchmark -h 127.0.0.1 -p {server.port} --csv -n {requests} -P {pipeline}".split()
    command += f"-c {options.clients} -r {options.keys} -d {options.value_bytes}".split()
    command += SCRIPT if test == "eval" else ["-t", test]
    began, cpu = time.monotonic(), server.cpu_seconds()
    with tempfile.TemporaryFile("w+") as output:
        process = subprocess.Popen(command, stdout=output, stderr=subprocess.STDOUT)
        try:
            while process.poll() is None:
                with contextlib.suppress(subprocess.TimeoutExpired):
                    process.wait(0.25)
                # redis-benchmark retries forever if the server has exited.
                if server.servers[0].process.poll() is not None or time.monotonic() - began > RUN_SECONDS:
                    raise LoadError(f"{server.label} exited or hung during {test} at pipeline depth {pipeline}")
        finally:
            process.kill()
            process.wait()
        cpu = server.cpu_seconds() - cpu
        output.seek(0)
        lines = output.read().splitlines()
    errors = [line for line in lines if not line.startswith(('"', "WARNING: Could not fetch server CONFIG"))]
    rows = list(csv.DictReader(line for line in lines if line.startswith('"')))
    if process.returncode or errors or not rows or "p99_latency_ms" not in rows[-1]:
        details = "; ".join(errors) or "no results (redis-benchmark 6.2 or later is required)"
        raise LoadError(f"redis-benchmark -t {test} against {server.label} failed: {details}")
    row = rows[-1]
    # The LRANGE tests first fill the list with LPUSH, whose CPU time cannot be separated.
    cpu_us = cpu * 1e6 / requests if len(rows) == 1 else None
    p50, p99 = float(row["p50_latency_ms"]), float(row["p99_latency_ms"])
    return Run(server.label, test, pipeline, number, requests, float(row["rps"]), p50, p99, cpu_us)


@dataclass
class Cell:
    """All rounds of one test with one pipeline depth."""

    test: str
    pipeline: int
    runs: list[Run] = field(default_factory=list)

    def of(self, server: str) -> list[Run]:
        """The rounds of one server."""
        return [run for run in self.runs if run.server == server]

    def median(self, server: str) -> Run:
        """Return the median of each metric over one server's rounds."""
        runs = self.of(server)
        cpu = [run.cpu_us_per_request for run in runs if run.cpu_us_per_request is not None]
        rps, p50, p99 = ([getattr(run, n) for run in runs] for n in ("requests_per_s", "p50_ms", "p99_ms"))
        middle = statistics.median
        return Run(
            server, self.test, self.pipeline, None, runs[0].requests, middle(rps), middle(p50), middle(p99),
            middle(cpu) if cpu else None,
        )  # fmt: skip

    def ratios(self, names: list[str]) -> dict[str, float]:
        """Return the ratio of redraft's median throughput to that of each Redis configuration."""
        own = self.median(REDRAFT).requests_per_s
        return {name: own / self.median(name).requests_per_s for name in names if name != REDRAFT}


def compare(options: argparse.Namespace, names: list[str], base: Path) -> dict[str, object]:
    """Run every test, print the table and return the results."""
    cells = [Cell(test, pipeline) for test in options.tests for pipeline in options.pipelines]
    with running_all(names, base, options.server_arg) as servers:
        loaded = False
        for cell in cells:
            if cell.test == "get" and not loaded:
                for server in servers:
                    print(f"loading {options.keys} keys into {server.label}", file=sys.stderr)
                    load_keys(server, options)
                loaded = True
            for number in range(1, options.rounds + 1):
                for server in servers:
                    run = benchmark(server, cell.test, cell.pipeline, number, options)
                    cell.runs.append(run)
                    what = f"{cell.test} P{cell.pipeline} round {number} {server.label}"
                    print(f"{what}: {run.requests_per_s:,.0f}/s", file=sys.stderr)
    print(f"{options.rounds} rounds, {options.clients} clients, {options.keys} random keys", end="; ")
    print(f"values of {options.value_bytes} bytes; medians over the rounds\n")
    print(f"{'test':<12}{'pipeline':>8}  {'server':<17}{'requests/s':>11}{'min - max':>23}", end="")
    print(f"{'p50 ms':>9}{'p99 ms':>9}{'CPU µs/req':>12}{'redraft/this':>14}")
    for cell in cells:
        ratios = cell.ratios(names)
        for name in names:
            m, all_rps = cell.median(name), [run.requests_per_s for run in cell.of(name)]
            cpu = "-" if m.cpu_us_per_request is None else f"{m.cpu_us_per_request:.2f}"
            ratio = f"{ratios[name]:.3f}" if name in ratios else ""
            head = f"{cell.test:<12}{cell.pipeline:>8}" if name == names[0] else " " * 20
            spread = f"{min(all_rps):,.0f} - {max(all_rps):,.0f}"
            print(f"{head}  {name:<17}{m.requests_per_s:>11,.0f}{spread:>23}", end="")
            print(f"{m.p50_ms:>9.3f}{m.p99_ms:>9.3f}{cpu:>12}{ratio:>14}".rstrip())
    if options.plot:
        plot(cells, names, options.plot)
    return {
        "runs": [asdict(run) for cell in cells for run in cell.runs],
        "medians": [asdict(cell.median(name)) for cell in cells for name in names],
        "ratios": [{"test": c.test, "pipeline": c.pipeline, "redraft_over": c.ratios(names)} for c in cells],
    }


def plot(cells: list[Cell], names: list[str], path: Path) -> None:
    """Plot median throughput with min-max error bars, one panel per pipeline depth."""
    import matplotlib

    matplotlib.use("Agg")
    from matplotlib import pyplot

    depths = sorted({cell.pipeline for cell in cells})
    figure, panels = pyplot.subplots(1, len(depths), figsize=(2 + 4 * len(depths), 4.5), squeeze=False)
    width = 0.8 / len(names)
    for panel, depth in zip(panels[0], depths, strict=True):
        shown = [cell for cell in cells if cell.pipeline == depth]
        for index, name in enumerate(names):
            medians = [cell.median(name).requests_per_s for cell in shown]
            rounds = [[run.requests_per_s for run in cell.of(name)] for cell in shown]
            errors = [[m - min(r) for m, r in zip(medians, rounds, strict=True)],
                      [max(r) - m for m, r in zip(medians, rounds, strict=True)]]  # fmt: skip
            at = [number + (index - (len(names) - 1) / 2) * width for number in range(len(shown))]
            panel.bar(at, medians, width, yerr=errors, capsize=2, label=name)
        panel.set_xticks(range(len(shown)), [cell.test.upper() for cell in shown])
        panel.set_title(f"pipeline {depth}")
        panel.yaxis.set_major_formatter("{x:,.0f}")
    panels[0][0].set_ylabel("requests/s")
    figure.suptitle(f"redis-benchmark: median and range of the rounds; {RATIO_NOTE}", fontsize=10)
    figure.tight_layout(rect=(0, 0.06, 1, 1))
    figure.legend(*panels[0][0].get_legend_handles_labels(), loc="lower center", ncols=len(names))
    figure.savefig(path, dpi=120)


def probe(port: int, pipe: Pipe) -> None:
    """Alternate SET and GET until signalled on `pipe`, then send back all latencies in nanoseconds.

    Runs in a separate process so that the loader's work does not count as server latency.
    """
    signal.signal(signal.SIGINT, signal.SIG_IGN)
    signal.signal(signal.SIGTERM, signal.SIG_DFL)
    client, took = Connection(port), []
    words = [(b"SET", b"probe", b"x"), (b"GET", b"probe")]
    try:
        while not (took and pipe.poll()):
            for command in words:
                began = time.perf_counter_ns()
                client(*command)
                took.append(time.perf_counter_ns() - began)
    except (EOFError, OSError) as error:
        print(f"the probe stopped: {error}", file=sys.stderr)
    pipe.send(took)


def load_with_probe(system: System, options: argparse.Namespace) -> tuple[float, list[int]]:
    """Return the seconds that loading took, and the probe's latencies meanwhile."""
    context = multiprocessing.get_context("fork")
    pipe, other = context.Pipe()
    prober = context.Process(target=probe, args=(system.port, other), daemon=True)
    prober.start()
    other.close()
    began = time.perf_counter()
    load_keys(system, options)
    seconds = time.perf_counter() - began
    pipe.send("stop")
    took: list[int] = pipe.recv()
    prober.join()
    if not took:
        raise LoadError("the latency probe measured nothing: load more keys")
    return seconds, took


def memory(options: argparse.Namespace, directory: Path) -> dict[str, object]:
    """Load keys and report memory, latency, tick durations and restart time after a shutdown and a crash."""
    found: dict[str, object] = {}

    def report(name: str, value: object, shown: str) -> None:
        found[name] = value
        print(f"{name:<34}{shown}")

    with started("node", directory, *options.server_arg) as (system, seconds):
        report("start_empty_s", seconds, f"{seconds:.2f}")
        before = memory_bytes(system)
        seconds, took = load_with_probe(system, options)
        after, peak = memory_bytes(system), memory_bytes(system, "VmHWM")
        report("load_keys_per_s", options.keys / seconds, f"{options.keys / seconds:,.0f} ({seconds:.1f} s total)")
        report("rss_before_bytes", before, f"{before:,}")
        report("rss_after_bytes", after, f"{after:,}")
        report("rss_peak_bytes", peak, f"{peak:,}")
        per_key = (after - before) / options.keys
        report("bytes_per_key", per_key, f"{per_key:.1f} total, including {16 + options.value_bytes} for key and value")
        report("probe_requests", len(took), f"{len(took):,} one at a time during the load")
        for name, share in (("p50", 0.5), ("p99", 0.99), ("p999", 0.999), ("max", 1.0)):
            ms = percentile(took, share) / 1e6
            report(f"probe_{name}_ms", ms, f"{ms:.3f}")
        ticks = {name: value for name, value in info(system.port, "everything").items() if name.startswith("tick_")}
        report("info_ticks", ticks, "".join(f"\n  {name:<32}{value}" for name, value in ticks.items()))
        began = time.perf_counter()
        with contextlib.suppress(EOFError, ConnectionError):  # SHUTDOWN replies only on failure
            raise LoadError(f"SHUTDOWN failed: {ask(system.port, 'SHUTDOWN')}")
        status, seconds = system.servers[0].process.wait(START_SECONDS), time.perf_counter() - began
        stop = {"how": "SHUTDOWN", "seconds": seconds, "status": status}
        report("stop", stop, f"SHUTDOWN, {seconds:.2f} s, status {status}")
    expected, lost = options.keys + 1, False  # the probe adds one key
    for name in ("restart_after_stop", "restart_after_kill_9"):
        with started("node", directory, *options.server_arg) as (system, seconds):
            size = ask(system.port, "DBSIZE")
        lost = lost or size != expected
        verdict = "all" if size == expected else f"EXPECTED {expected:,}"
        report(f"{name}_s", seconds, f"{seconds:.2f} until PING is answered; {size} keys ({verdict})")
        found[f"{name}_keys"] = size if isinstance(size, int) else str(size)
    found["keys_as_expected"] = not lost
    return found


def machine(directory: str | None) -> dict[str, object]:
    """Describe the hardware and software under test."""

    def git(*words: str) -> str:
        done = subprocess.run(["git", "-C", str(ROOT), *words], capture_output=True, text=True, check=False)
        return done.stdout.strip()

    where = os.path.realpath(directory or tempfile.gettempdir())
    mounts = [line.split()[1:3] for line in Path("/proc/self/mounts").read_text().splitlines()]
    _, filesystem = max((m for m in mounts if os.path.commonpath([m[0], where]) == m[0]), key=lambda m: len(m[0]))
    model = re.search(r"^model name\s*:\s*(.+)$", Path("/proc/cpuinfo").read_text(), re.MULTILINE)
    return {
        "cpu": model.group(1) if model else platform.machine(),
        "cores": len(os.sched_getaffinity(0)),
        "load": round(os.getloadavg()[0], 2),
        "python": platform.python_version(),
        "commit": git("rev-parse", "--short", "HEAD") + ("+changes" if git("status", "--short", "redraft") else ""),
        "filesystem": filesystem,
    }


def depths(text: str) -> list[int]:
    """Parse comma-separated pipeline depths."""
    return [*map(positive(int), text.split(","))]


def tests(text: str) -> list[str]:
    """Parse comma-separated redis-benchmark test names, expanding `ping` and `lrange` to their variants."""
    chosen = [test for word in text.lower().split(",") for test in GROUPS.get(word, [word])]
    if unknown := [test for test in chosen if test not in TESTS]:
        raise argparse.ArgumentTypeError(f"unknown test: {', '.join(unknown)} (choose from {', '.join(TESTS)})")
    return list(dict.fromkeys(chosen))


def main(argv: list[str]) -> None:
    """Run the benchmark and report the results."""
    parser = make_parser("node", __doc__)
    add = parser.add_argument
    add("--tests", type=tests, default="set,get,incr", help="tests for redis-benchmark -t (default %(default)s)")
    add("--pipelines", type=depths, default="1,16,64", help="depths (default %(default)s)")
    add("--clients", type=positive(int), default=50, help="connections (default %(default)s)")
    add("--keys", type=positive(int), default=1_000_000, help="number of distinct keys (default %(default)s)")
    add("--value-bytes", type=positive(int), help="size of a value (default 3; with --memory 100)")
    add(
        "--requests",
        type=positive(int),
        default=100_000,
        help=("requests per run, multiplied by √P at pipeline depth P (default %(default)s)"),
    )
    add("--rounds", type=positive(int), default=3, help="runs of each measurement (default %(default)s)")
    add("--memory", action="store_true", help="measure memory, latency under load and restarts instead")
    add("--server-arg", action="append", default=[], help="extra argument for redraft server; repeatable")
    add_directory_option(parser)
    add_json_option(parser)
    add("--plot", type=writable_file, metavar="FILE.png", help="plot the medians to this file; requires matplotlib")
    options = parser.parse_args(argv)
    options.value_bytes = options.value_bytes or (100 if options.memory else 3)
    if options.plot and options.memory:
        parser.error("--plot cannot be combined with --memory")
    if options.plot and importlib.util.find_spec("matplotlib") is None:
        sys.exit("--plot needs matplotlib, which is not installed: pip install matplotlib")
    if not options.memory and shutil.which("redis-benchmark") is None:
        sys.exit("redis-benchmark is required; install it (Debian: redis-tools)")
    exit_on_signals()
    about = machine(options.directory)
    print("; ".join(f"{name} {value}" for name, value in about.items()))
    print(RATIO_NOTE)
    names = [REDRAFT, AOF, MEMORY]
    if not options.memory and shutil.which("redis-server") is None:
        print("redis-server is not installed: only redraft is measured")
        names = [REDRAFT]
    try:
        with temporary_directory(options.directory) as base:
            found = memory(options, Path(base)) if options.memory else compare(options, names, Path(base))
    except (LoadError, EOFError, OSError, ProcessError) as error:
        sys.exit(f"tools/bench: {error}")
    except KeyboardInterrupt:
        sys.exit(130)
    shown = {name: str(value) if isinstance(value, Path) else value for name, value in vars(options).items()}
    write_json(options.json, {"machine": about, "options": shown, **found})
    sys.exit(0 if found.get("keys_as_expected", True) else 1)
