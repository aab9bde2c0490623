"""Measure JSON and search on one node. Takes about five minutes.

    json        JSON.SET and JSON.GET of 1 kB documents by 50 clients, beside Kvrocks with fsync if it is installed
    selective   latency of a query with ten matches, on a tenth of the documents and on all of them
    vectors     latency of the ten nearest among 768-dimensional vectors, beside the bare numpy product
    writes      latency of 200 HSET/s inside and outside an index, without and with a client that searches constantly

The first two are medians of interleaved rounds. Queries begin once the load is indexed and flushed, and all differ.
"""

from __future__ import annotations

import json
import os
import sys
import threading
import time
from collections.abc import Callable, Iterable, Iterator
from contextlib import ExitStack, closing
from itertools import count, cycle
from pathlib import Path
from statistics import median

os.environ["OPENBLAS_NUM_THREADS"] = "1"  # as in a node

import numpy

from benchmarks.common import (
    add_directory_option,
    add_json_option,
    exit_on_signals,
    make_parser,
    markdown_table,
    percentile,
    positive,
    subset_of,
    temporary_directory,
    write_json,
)
from benchmarks.load import LoadError, Pool, bulk_load, check_replies, closed_loop, encode, open_loop
from benchmarks.systems import System, running
from benchmarks.workloads import Command
from support.processes import Connection
from support.releases import find_server

Figures = Iterator[tuple[str, float]]
SECONDS, ROUNDS, KEYS, DIMENSIONS = 4, 10, 5000, 768
INDEX = ("FT.CREATE", "i", "PREFIX", 1, "d:", "SCHEMA")
SCALARS = (*INDEX, "owner", "TAG", "state", "TAG", "n", "NUMERIC")


def timed_ms(actions: Iterable[Callable[[], object]]) -> float:
    """The median duration."""
    durations = []
    for action in actions:
        began = time.perf_counter()
        if isinstance(reply := action(), Exception):
            raise LoadError(str(reply))
        durations.append(time.perf_counter() - began)
    return 1000 * median(durations)


def query_ms(system: System, queries: Iterable[Command]) -> float:
    with closing(Connection(system.port)) as connection:
        return timed_ms(lambda query=query: connection(*query) for query in queries)


def measure_json(directory: Path, size: int) -> Figures:
    items = [{"sku": f"item-{each}", "count": each, "price": each + 0.5, "gift": False} for each in range(16)]
    document = json.dumps({"id": 7, "customer": "x" * 100, "items": items}, separators=(",", ":"))
    with ExitStack() as stack:
        names = ["node", *filter(find_server, ["kvrocks"])]
        systems = {name: stack.enter_context(running(name, directory / name)) for name in names}
        for system in systems.values():
            bulk_load(system.port, (("JSON.SET", f"d:{each}", "$", document) for each in range(KEYS)))
        for command, *arguments in (("JSON.GET", "$"), ("JSON.GET", "$.items[3].sku"), ("JSON.SET", "$", document)):
            requests = cycle([encode([(command, f"d:{each}", *arguments)]) for each in range(KEYS)])
            rates = {name: [] for name in names}
            for name in names * ROUNDS:
                with closing(Pool(systems[name].port)) as pool:
                    rates[name].append(closed_loop(pool, requests, SECONDS / ROUNDS)[1])
                systems[name].end_round()
            yield from ((f"{command} {arguments[0]} per second, {name}", median(rates[name])) for name in names)


def _load_documents(system: System, size: int) -> None:
    check_replies(system.port, [SCALARS])
    bulk_load(system.port, (("HSET", f"d:{n}", "owner", f"u{n // 10}", "state", "open", "n", n) for n in range(size)))
    system.wait_quiet()


def _selective(number: int) -> Command:
    return ("FT.SEARCH", "i", f"@state:{{open}} @owner:{{u{number}}} @n:[1 +inf]", "SORTBY", "n", "DIALECT", 2)


def measure_selective(directory: Path, size: int) -> Figures:
    with running("node", directory / "small") as small, running("node", directory / "large") as large:
        systems = {size // 10: small, size: large}
        for documents, system in systems.items():
            _load_documents(system, documents)
        owners = [range(first, min(1000, size // 100), ROUNDS) for first in range(ROUNDS)]
        rounds = [[query_ms(each, map(_selective, some)) for each in systems.values()] for some in owners]
    for documents, durations in zip(systems, zip(*rounds, strict=True), strict=True):
        yield f"selective query on {documents:,} documents, ms", median(durations)


def measure_vectors(directory: Path, size: int) -> Figures:
    random = numpy.random.default_rng(1)
    vectors, points = (random.standard_normal((each, DIMENSIONS), numpy.float32) for each in (size // 10, 40))
    with running("node", directory) as system:
        options = "TYPE", "FLOAT32", "DIM", DIMENSIONS, "DISTANCE_METRIC", "COSINE"
        check_replies(system.port, [(*INDEX, "v", "VECTOR", "FLAT", len(options), *options)])
        bulk_load(system.port, (("HSET", f"d:{at}", "v", each.tobytes()) for at, each in enumerate(vectors)))
        system.wait_quiet()
        query = "FT.SEARCH", "i", "*=>[KNN 10 @v $p AS d]", "RETURN", 1, "d", "DIALECT", 2, "PARAMS", 2, "p"
        yield f"KNN among {len(vectors):,} vectors, ms", query_ms(system, [(*query, p.tobytes()) for p in points])
    yield "numpy product, ms", timed_ms(lambda point=point: vectors @ point for point in points)


def measure_writes(directory: Path, size: int) -> Figures:
    def search() -> None:
        with closing(Connection(system.port)) as connection:
            for number in count():
                if is_done.is_set():
                    break
                connection(*_selective(number % (size // 100)))

    def latencies(load: str) -> Figures:
        for prefix, place in (("d", "inside"), ("e", "outside")):
            requests = (encode([("HSET", f"{prefix}:{each}", "n", each + 1)]) for each in count())
            found = [1000 * seconds for _, seconds in open_loop(pool, requests, 200, SECONDS)]
            yield from ((f"HSET {place}, {load}, p{each} ms", percentile(found, each / 100)) for each in (50, 99))

    is_done = threading.Event()
    with running("node", directory) as system, closing(Pool(system.port)) as pool:
        _load_documents(system, size // 10)
        query_ms(system, [_selective(0)])
        yield from latencies("no searches")
        (searcher := threading.Thread(target=search)).start()
        try:
            yield from latencies("beside searches")
        finally:
            is_done.set()
            searcher.join()


PARTS = {"json": measure_json, "selective": measure_selective, "vectors": measure_vectors, "writes": measure_writes}


def main(argv: list[str]) -> None:
    parser = make_parser("search", __doc__)
    add = parser.add_argument
    add("--documents", type=positive(int), default=1_000_000, help="the most in an index (default: %(default)s)")
    add("--only", type=subset_of(PARTS), default=list(PARTS), help=f"any of {', '.join(PARTS)}")
    add_json_option(parser)
    add_directory_option(parser)
    options = parser.parse_args(argv)
    exit_on_signals()
    results: dict[str, float] = {}
    try:
        for name in options.only:
            with temporary_directory(options.directory) as base:
                results.update(PARTS[name](Path(base), max(1000, options.documents)))
    except (LoadError, OSError) as error:
        sys.exit(f"the benchmark failed: {error}")
    print(markdown_table(["Measurement", "Result"], [[name, f"{each:,.2f}"] for name, each in results.items()]))
    write_json(options.json, results)
