"""Compare the server's CPU time for BF.ADD and BF.EXISTS with that for SADD and SISMEMBER. Takes about two minutes.

Fifty clients use one key, first without and then with pipelines. Each round adds new items to an empty set and to an
empty filter with an error rate of 1%, and then looks up as many, of which half exist. The small filter has room for
exactly these items, and the large one is paged. Each figure is the median of the rounds, and includes the flushes.
"""

from __future__ import annotations

import sys
from collections import defaultdict
from contextlib import closing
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
from benchmarks.load import LoadError, Pool, check_replies, encode
from benchmarks.systems import System, running

PIPELINES = 1, 16
LARGE_CAPACITY = 30_000_000
"""About 40 MB."""


def cpu_us_per_call(system: System, name: str, numbers: range, pipeline: int) -> float:
    """Call a command on the key `k` for each of some items."""
    calls = [(name, "k", f"https://example.org/{number}") for number in numbers]
    requests = [encode(calls[start : start + pipeline]) for start in range(0, len(calls), pipeline)]
    with closing(Pool(system.port)) as pool:
        before = system.cpu_seconds()
        for request in requests:
            while not pool.idle:
                list(pool.receive())
            pool.send(request)
        pool.drain()
        return 1e6 * (system.cpu_seconds() - before) / len(calls)


def measure(system: System, items: int, rounds: int) -> dict[str, float]:
    """The cost of each case, in µs."""
    subjects = {
        "set": ("SADD", "SISMEMBER", []),
        "small filter": ("BF.ADD", "BF.EXISTS", [("BF.RESERVE", "k", "0.01", items)]),
        "large filter": ("BF.ADD", "BF.EXISTS", [("BF.RESERVE", "k", "0.01", LARGE_CAPACITY)]),
    }
    costs = defaultdict(list)
    for _ in range(rounds):
        for pipeline in PIPELINES:
            for subject, (add, look_up, create) in subjects.items():
                check_replies(system.port, [("DEL", "k"), *create, ("SAVE",)])
                costs[f"{subject} add {pipeline}"].append(cpu_us_per_call(system, add, range(items), pipeline))
                check_replies(system.port, [("SAVE",)])
                half_added = range(0, 2 * items, 2)
                costs[f"{subject} look up {pipeline}"].append(cpu_us_per_call(system, look_up, half_added, pipeline))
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
    for operation in "add", "look up":
        for pipeline in PIPELINES:
            of_set, *of_filters = (
                costs[f"{each} {operation} {pipeline}"] for each in ("set", "small filter", "large filter")
            )
            ratios = [f"{cost:.1f} ({cost / of_set:.1f}×)" for cost in of_filters]
            rows.append([operation.capitalize(), str(pipeline), f"{of_set:.1f}", *ratios])
    print(markdown_table(["Operation", "Pipeline", "Set, µs", "Small filter, µs", "Filter of 40 MB, µs"], rows))
    write_json(options.json, costs)
