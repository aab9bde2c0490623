"""Options, output and process statistics shared by the benchmarks."""

from __future__ import annotations

import argparse
import json
import math
import os
import signal
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Collection, Sequence
from pathlib import Path

from redraft.ids import SLOT_COUNT
from redraft.slots import key_slot

UNSUPPORTED = "cannot run"
"""Stands for the results of a peer that refuses a workload."""


def make_parser(subcommand: str, description: str | None) -> argparse.ArgumentParser:
    """Create the argument parser of a subcommand."""
    return argparse.ArgumentParser(
        prog=f"tools/bench {subcommand}", description=description, formatter_class=argparse.RawDescriptionHelpFormatter
    )


def add_json_option(parser: argparse.ArgumentParser) -> None:
    """Add --json, for use with `write_json`."""
    parser.add_argument("--json", type=writable_file, metavar="FILE", help="write the results to this file")


def add_directory_option(parser: argparse.ArgumentParser) -> None:
    """Add --directory, for use with `temporary_directory`."""
    parser.add_argument(
        "--directory", type=_writable_directory, help="data location on the disk to measure (default: $TMPDIR)"
    )


def positive(convert: Callable[[str], float]) -> Callable[[str], float]:
    """Return a parser for a finite `int` or `float` option above zero."""

    def number(text: str) -> float:
        if not 0 < (value := convert(text)) < math.inf:
            raise argparse.ArgumentTypeError(f"{text} is not a positive number")
        return value

    return number


def subset_of(choices: Collection[str]) -> Callable[[str], list[str]]:
    """Return a parser for a comma-separated list of `choices`."""

    def parse(text: str) -> list[str]:
        if unknown := [name for name in text.split(",") if name not in choices]:
            raise argparse.ArgumentTypeError(f"unknown name {unknown[0]!r}; choose from {', '.join(choices)}")
        return text.split(",")

    return parse


def writable_file(text: str) -> Path:
    """Parse an output path, so that an unwritable one fails before the benchmark starts."""
    path = Path(text)
    if path.is_dir() or not os.access(path if path.exists() else path.absolute().parent, os.W_OK):
        raise argparse.ArgumentTypeError(f"cannot write {text}")
    return path


def _writable_directory(text: str) -> str:
    if not os.access(text, os.W_OK | os.X_OK):
        raise argparse.ArgumentTypeError(f"cannot write {text}")
    return text


def write_json(path: Path | None, results: object) -> None:
    """Write `results` to `path`, if one was given."""
    if path is not None:
        path.write_text(json.dumps(results, indent=1) + "\n")


def markdown_table(header: list[str], rows: list[list[str]]) -> str:
    """Format a table with a column of names followed by right-aligned columns."""
    alignment = ["---", *["---:"] * (len(header) - 1)]
    return "\n".join(f"| {' | '.join(row)} |" for row in (header, alignment, *rows))


def temporary_directory(parent: str | None = None) -> tempfile.TemporaryDirectory[str]:
    """Create a temporary directory for server data."""
    return tempfile.TemporaryDirectory(prefix="redraft-bench-", dir=parent)


def exit_on_signals() -> None:
    """Turn SIGTERM and SIGHUP into SystemExit, so that cleanup code stops the servers."""
    for number in (signal.SIGTERM, signal.SIGHUP):
        signal.signal(number, lambda number, _: sys.exit(128 + number))


def cpu_seconds(pid: int) -> float:
    """Return the user and system time of all threads of a process.

    Reads the process's CPU clock (see clock_getcpuclockid), because /proc/PID/stat has only 10 ms resolution.
    """
    return time.clock_gettime(~pid << 3 | 2)


def children(pid: int) -> list[int]:
    """Return the ids of a process's direct children."""
    return [int(child) for file in Path(f"/proc/{pid}/task").glob("*/children") for child in file.read_text().split()]


def percentile(values: Sequence[float], fraction: float) -> float:
    """Return the quantile of `values` at `fraction` (0 to 1), or 0 if there are no values."""
    return sorted(values)[min(len(values) - 1, int(len(values) * fraction))] if values else 0.0


def slot_tags() -> dict[int, str]:
    """Return a hash tag for every slot."""
    tags: dict[int, str] = {}
    number = 0
    while len(tags) < SLOT_COUNT:
        tags.setdefault(key_slot(b"%d" % number), str(number))
        number += 1
    return tags


def redis_benchmark(host: str, port: int, test: str, pipeline: int, requests: int, keys: int, *extra: str) -> float:
    """Run redis-benchmark with 50 clients and return requests per second.

    With `keys` 0, all requests use one key. Arguments in `extra` override the others.
    """
    command = f"redis-benchmark -h {host} -p {port} -c 50 -P {pipeline} -t {test} -n {requests} --csv".split()
    if keys:
        command += ["-r", str(keys)]
    output = subprocess.run([*command, *extra], capture_output=True, text=True, check=True).stdout
    row = next(line for line in output.splitlines() if line.lower().startswith(f'"{test.lower()}"'))
    return float(row.split(",")[1].strip('"'))
