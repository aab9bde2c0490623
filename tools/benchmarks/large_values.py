"""Measure what one large collection costs in memory, bytes written and CPU time. Takes about ten minutes.

Each server gets one key of 50-byte elements.

    memory      growth of the RSS per element, once the load is flushed
    change      median bytes written for one small change and the next flush; for Redis, only its append-only file
    read        CPU time of a small read at a random position
    cold read   the same in redraft with a value cache of 5 bytes per element, which is under a tenth of the value
"""

from __future__ import annotations

import re
import sys
import time
from collections.abc import Callable
from contextlib import closing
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
    subset_of,
    temporary_directory,
    write_json,
)
from benchmarks.load import LoadError, check_replies
from benchmarks.systems import System, running
from benchmarks.workloads import Command
from support.processes import Connection
from support.releases import find_server

BATCH, READS, CHANGES = 500, 2000, 5
FLUSHES = {"node": [("SAVE",)], "kvrocks": [("FLUSHMEMTABLE",)], "redis7": []}
RANDOM = Random(1)


def text() -> str:
    return RANDOM.randbytes(20).hex()


ADDS: dict[str, Callable[[range], list[Command]]] = {
    "stream": lambda some: [("XADD", "k", f"{each + 1}-0", "payload", text()) for each in some],
    "list": lambda some: [("RPUSH", "k", *[f"m{each:09}{text()}" for each in some])],
    "hash": lambda some: [("HSET", "k", *[word for each in some for word in (f"m{each:09}", text())])],
    "set": lambda some: [("SADD", "k", *[f"m{each:049}" for each in some])],
    "zset": lambda some: [("ZADD", "k", *[word for each in some for word in (each * 7919 % 1000003, f"m{each:049}")])],
}
READ: dict[str, Callable[[int], Command]] = {
    "stream": lambda at: ("XRANGE", "k", at + 1, "+", "COUNT", 1),
    "list": lambda at: ("LINDEX", "k", at),
    "hash": lambda at: ("HGET", "k", f"m{at:09}"),
    "set": lambda at: ("SISMEMBER", "k", f"m{at:049}"),
    "zset": lambda at: ("ZRANGEBYSCORE", "k", at, "+inf", "LIMIT", 0, 1),
}


def status(system: System, file: str, field: str) -> int:
    """A number of the server's process in /proc."""
    return int(re.findall(rf"{field}:\s*(\d+)", Path(f"/proc/{system.servers[0].process.pid}/{file}").read_text())[0])


def wait_quiet(system: System) -> None:
    """Wait for flushes and compactions."""
    written = -1_000_000
    while (now := status(system, "io", "wchar")) - written > 10_000:
        written = now
        time.sleep(1)


def read_us(system: System, kind: str, elements: int) -> float:
    with closing(Connection(system.port)) as connection:
        before = system.cpu_seconds()
        for _ in range(READS):
            if isinstance(reply := connection(*READ[kind](RANDOM.randrange(elements))), Exception):
                raise LoadError(str(reply))
        return (system.cpu_seconds() - before) / READS * 1e6


def measure(name: str, kind: str, elements: int, directory: Path) -> dict[str, float]:
    """Measure one type on one server."""
    with running(name, directory) as system:
        empty_kb = status(system, "status", "VmRSS")
        for first in range(0, elements, BATCH):
            check_replies(system.port, ADDS[kind](range(first, min(elements, first + BATCH))))
        check_replies(system.port, FLUSHES[name])
        wait_quiet(system)
        changes = []
        for number in range(elements, elements + CHANGES):
            before = status(system, "io", "wchar")
            check_replies(system.port, [*ADDS[kind](range(number, number + 1)), *FLUSHES[name]])
            changes.append(status(system, "io", "wchar") - before)
            wait_quiet(system)  # a flush may start a compaction of the load, which would count for the next changes
        loaded_kb = status(system, "status", "VmRSS")
        found = {"memory": (loaded_kb - empty_kb) * 1024 / elements, "change": median(changes) / 1000}
        found["read"] = read_us(system, kind, elements)
        if name == "node":
            check_replies(system.port, [("CONFIG", "SET", "value-cache-size", 5 * elements)])
            read_us(system, kind, elements)
            found["cold read"] = read_us(system, kind, elements)
    return found


def main(argv: list[str]) -> None:
    parser = make_parser("large-values", __doc__)
    add = parser.add_argument
    add("--elements", type=positive(int), default=1_000_000, help="size of each collection (default: %(default)s)")
    add("--only", type=subset_of(ADDS), default=list(ADDS), help=f"any of {', '.join(ADDS)}")
    add("--systems", type=subset_of(FLUSHES), help=f"any of {', '.join(FLUSHES)} (default: those installed)")
    add_json_option(parser)
    add_directory_option(parser)
    options = parser.parse_args(argv)
    exit_on_signals()
    results = {}
    try:
        for kind in options.only:
            for name in options.systems or [each for each in FLUSHES if each == "node" or find_server(each)]:
                with temporary_directory(options.directory) as base:
                    results[f"{kind}, {name}"] = measure(name, kind, options.elements, Path(base))
    except (LoadError, OSError) as error:
        sys.exit(f"the benchmark failed: {error}")
    header = ["Type and server", "Memory (bytes per element)", "Change (kB)", "Read (µs)", "Cold read (µs)"]
    rows = [[case, *(f"{each:,.0f}" for each in row.values()), ""][:5] for case, row in results.items()]
    print(markdown_table(header, rows))
    write_json(options.json, results)
