"""Compare the server's CPU time for BF.ADD and BF.EXISTS with that for SADD and SISMEMBER. Takes about three minutes.

Fifty clients use one key, without and with pipelines. Each round adds new items, and then looks up as many, of which
half exist. A small value begins empty, and the filter has room for exactly these items at an error rate of 1%. A large
value takes about 40 MB, and is paged. Each figure is the median of the rounds. That of a write includes its flush.
"""

from __future__ import annotations

import sys
from collections import defaultdict
from contextlib import closing
from itertools import product
from pathlib import Path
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
from benchmarks.load import LoadError, Pool, bulk_load, check_replies, encode
from benchmarks.systems import System, running

PIPELINES = 1, 16
SIZES = "small", "large"
LARGE_CAPACITY, LARGE_MEMBERS = 30_000_000, 600_000
COMMANDS = {"set": ("SADD", "SISMEMBER"), "filter": ("BF.ADD", "BF.EXISTS")}


def item(number: int) -> str:
    return f"https://example.org/{number * 2654435761 % (1 << 32)}"


def cpu_us_per_call(system: System, name: str, key: str, numbers: range, pipeline: int) -> float:
    """Call a command for each of some items, and flush."""
    calls = [(name, key, item(number)) for number in numbers]
    requests = [encode(calls[start : start + pipeline]) for start in range(0, len(calls), pipeline)]
    with closing(Pool(system.port)) as pool:
        before = system.cpu_seconds()
        for request in requests:
            while not pool.idle:
                list(pool.receive())
            pool.send(request)
        pool.drain()
        check_replies(system.port, [("SAVE",)])
        return 1e6 * (system.cpu_seconds() - before) / len(calls)


def measure(system: System, items: int, rounds: int) -> dict[str, float]:
    """The cost of each command, size and pipeline, in µs."""
    starts = range(0, LARGE_MEMBERS, 100)
    bulk_load(system.port, (("SADD", "large set", *map(item, range(start, start + 100))) for start in starts))
    check_replies(system.port, [("BF.RESERVE", "large filter", "0.01", LARGE_CAPACITY)])
    costs, first = defaultdict(list), LARGE_MEMBERS
    for _, pipeline in product(range(rounds), PIPELINES):
        emptying = [("DEL", "small set", "small filter"), ("BF.RESERVE", "small filter", "0.01", items), ("SAVE",)]
        check_replies(system.port, emptying)
        added, looked_up = range(first, first + items), range(first, first + 2 * items, 2)
        for size, (kind, names) in product(SIZES, COMMANDS.items()):
            for name, numbers in zip(names, (added, looked_up), strict=True):
                cost = cpu_us_per_call(system, name, f"{size} {kind}", numbers, pipeline)
                costs[f"{name} {size} {pipeline}"].append(cost)
        first += items
    return {case: median(values) for case, values in costs.items()}


def main(argv: list[str]) -> None:
    parser = make_parser("filters", __doc__)
    parser.add_argument("--items", type=positive(int), default=50_000, help="calls per case (default: %(default)s)")
    parser.add_argument("--rounds", type=positive(int), default=3, help="repetitions (default: %(default)s)")
    add_json_option(parser)
    add_directory_option(parser)
    options = parser.parse_args(argv)
    exit_on_signals()
    try:
        with temporary_directory(options.directory) as base, running("node", Path(base)) as system:
            costs = measure(system, options.items, options.rounds)
    except (LoadError, OSError) as error:
        sys.exit(f"the benchmark failed: {error}")
    rows = []
    for (baseline, name), size, pipeline in product(zip(*COMMANDS.values(), strict=True), SIZES, PIPELINES):
        of_set, of_filter = (costs[f"{each} {size} {pipeline}"] for each in (baseline, name))
        rows.append([name, size, str(pipeline), f"{of_filter:.1f}", f"{of_set:.1f}", f"{of_filter / of_set:.2f}"])
    print(markdown_table(["Command", "Value", "Pipeline", "CPU, µs", "With a set, µs", "Ratio"], rows))
    write_json(options.json, costs)
