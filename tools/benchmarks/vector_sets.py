"""Measure the server's CPU time for VADD and VSIM on sets of 100,000 random vectors. Takes about two minutes.

One client sends the searches. Each element has a number from 0 to 99 as an attribute. A filter accepts half of the
elements, or none, in which case the search evaluates it for all of them. The cost of VADD includes its flush.
That of a search is the median of several rounds.
"""

from __future__ import annotations

import sys
from collections import defaultdict
from itertools import product
from pathlib import Path
from statistics import median

import numpy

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
from benchmarks.load import LoadError, bulk_load, check_replies
from benchmarks.systems import System, running

SHAPES = ("Q8", 300), ("Q8", 768), ("NOQUANT", 300), ("BIN", 768)
SEARCHES = {
    "VSIM, ms": (),
    "Filter accepts half, ms": ("FILTER", ".n<50"),
    "Filter accepts none, ms": ("FILTER", ".n<0"),
}
ROUNDS, QUERIES = 7, 5


def measure(system: System, size: int, quantization: str, dimensions: int) -> dict[str, float]:
    """The costs for one set, by their column."""
    random = numpy.random.default_rng(1)

    def vector() -> bytes:
        return random.standard_normal(dimensions, numpy.float32).tobytes()

    check_replies(system.port, [("FLUSHALL",), ("SAVE",)])
    before = system.cpu_seconds()
    options = (quantization, "SETATTR")
    bulk_load(system.port, (("VADD", "k", "FP32", vector(), n, *options, f'{{"n":{n % 100}}}') for n in range(size)))
    check_replies(system.port, [("SAVE",)])
    costs = {"VADD, µs": 1e6 * (system.cpu_seconds() - before) / size}
    rounds = defaultdict(list)
    for _, (column, words) in product(range(ROUNDS), SEARCHES.items()):
        before = system.cpu_seconds()
        check_replies(system.port, [("VSIM", "k", "FP32", vector(), *words) for _ in range(QUERIES)])
        rounds[column].append(1e3 * (system.cpu_seconds() - before) / QUERIES)
    return costs | {column: median(values) for column, values in rounds.items()}


def main(argv: list[str]) -> None:
    parser = make_parser("vector-sets", __doc__)
    parser.add_argument("--size", type=positive(int), default=100_000, help="elements (default: %(default)s)")
    add_json_option(parser)
    add_directory_option(parser)
    options = parser.parse_args(argv)
    exit_on_signals()
    try:
        with temporary_directory(options.directory) as base, running("node", Path(base)) as system:
            costs = {f"{kind}, {count}": measure(system, options.size, kind, count) for kind, count in SHAPES}
    except (LoadError, OSError) as error:
        sys.exit(f"the benchmark failed: {error}")
    rows = [[shape, *[f"{cost:.0f}" for cost in columns.values()]] for shape, columns in costs.items()]
    print(markdown_table(["Quantization, dimensions", "VADD, µs", *SEARCHES], rows))
    write_json(options.json, costs)
