"""Measure JSON and search on one node. Takes about fifteen minutes.

    json        JSON.SET and JSON.GET of 1 kB documents by 50 clients, beside Kvrocks with fsync if it is installed
    selective   latency of a query with ten matches, on a tenth of the documents and on all of them
    vectors     latency of the ten nearest among 768-dimensional vectors, beside the bare numpy product
    writes      latency of 200 HSET/s inside and outside an index, without and with a client that searches constantly
    large       indexing, heavy queries beside numpy and tantivy, the latency of other clients, and a restart
    indexing    the rate at which this version and ed42a335 index a fifth of those documents
    approximate latency and recall of HNSW among 384-dimensional vectors, beside an exact search; see --embeddings

The first two are medians of interleaved rounds. Queries begin once the load is indexed and flushed, and all differ.
"""

from __future__ import annotations

import json
import os
import sys
import threading
import time
from collections.abc import Callable, Iterable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, contextmanager
from functools import partial
from itertools import count, cycle
from pathlib import Path
from statistics import median

os.environ["OPENBLAS_NUM_THREADS"] = "1"  # as in a node

import numpy
from upgrade.releases import CURRENT, RELEASES, Node, extract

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
COUNT_ALL = ("FT.SEARCH", "i", "*", "LIMIT", 0, 0)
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


@contextmanager
def searching(port: int, queries: Iterator[Command]) -> Iterator[None]:
    """Send queries from another thread."""

    def search() -> None:
        with closing(Connection(port)) as connection:
            while not is_done.is_set():
                timed_ms([partial(connection, *next(queries))])

    is_done = threading.Event()
    with ThreadPoolExecutor() as threads:
        searcher = threads.submit(search)
        try:
            yield
        finally:
            is_done.set()
            searcher.result()


def measure_writes(directory: Path, size: int) -> Figures:
    def latencies(load: str) -> Figures:
        for prefix, place in (("d", "inside"), ("e", "outside")):
            requests = (encode([("HSET", f"{prefix}:{each}", "n", each + 1)]) for each in count())
            found = [1000 * seconds for _, seconds in open_loop(pool, requests, 200, SECONDS)]
            yield from ((f"HSET {place}, {load}, p{each} ms", percentile(found, each / 100)) for each in (50, 99))

    with running("node", directory) as system, closing(Pool(system.port)) as pool:
        _load_documents(system, size // 10)
        query_ms(system, [_selective(0)])
        yield from latencies("no searches")
        with searching(system.port, map(_selective, cycle(range(size // 100)))):
            yield from latencies("beside searches")


class Articles:
    """Hashes with one of 50 categories, a price, and 20 words whose frequencies follow Zipf's law."""

    CREATE = (*INDEX, "category", "TAG", "SORTABLE", "price", "NUMERIC", "SORTABLE", "text", "TEXT")

    def __init__(self, size: int) -> None:
        random, weights = numpy.random.default_rng(1), 1 / numpy.arange(1, 50_001)
        self.words = ["w" + "".join(["bcfhjkmpqx"[int(digit)] for digit in str(each)]) for each in range(len(weights))]
        self.categories, self.prices = random.integers(50, size=size), random.integers(100_000, size=size) / 100
        chosen = random.choice(len(weights), (size, 20), p=weights / weights.sum())
        self.texts = [" ".join(map(self.words.__getitem__, each.tolist())) for each in chosen]

    def load(self, port: int) -> None:
        rows = enumerate(zip(self.categories.tolist(), self.prices.tolist(), self.texts, strict=True))
        bulk_load(port, (("HSET", f"d:{n}", "category", f"c{c}", "price", str(p), "text", t) for n, (c, p, t) in rows))
        with closing(Connection(port, timeout=3600)) as connection:
            connection("SAVE")

    def indexing_rate(self, port: int) -> float:
        """Documents per second, until the first search is answered."""
        with closing(Connection(port, timeout=3600)) as connection:
            connection(*self.CREATE)
            return 1000 * len(self.texts) / timed_ms([partial(connection, *COUNT_ALL)])

    def any_of(self, number: int) -> list[str]:
        """Eight words, from common to rare."""
        return [self.words[rank + number] for rank in (10, 30, 50, 100, 300, 1000, 3000, 10_000)]


def _tantivy_ms(articles: Articles) -> float:
    """It counts the matches too, as FT.SEARCH must."""
    import tantivy

    writer = (index := tantivy.Index(tantivy.SchemaBuilder().add_text_field("text").build())).writer(1 << 30, 1)
    for text in articles.texts:
        writer.add_document(tantivy.Document(text=text))
    writer.commit()
    writer.wait_merging_threads()
    index.reload()
    queries = [index.parse_query(" OR ".join(articles.any_of(each)), ["text"]) for each in range(ROUNDS)]
    return timed_ms(partial(index.searcher().search, each, 10) for each in queries)


def _read_cursor(port: int, size: int) -> None:
    with closing(Connection(port)) as connection:
        page, cursor = connection("FT.AGGREGATE", "i", "*", "LOAD", 2, "@__key", "@price", "WITHCURSOR")
        while (size := size - len(page) + 1) and cursor:
            page, cursor = connection("FT.CURSOR", "READ", "i", cursor)
    if size or cursor:
        raise LoadError("the cursor has the wrong number of rows")


def measure_large(directory: Path, size: int) -> Figures:
    articles, search = Articles(size), ("FT.SEARCH", "i")
    queries = {
        "GROUPBY with AVG": [("FT.AGGREGATE", "i", "*", "GROUPBY", 1, "@category", "REDUCE", "AVG", 1, "@price")]
        * ROUNDS,
        "OR of eight words": [(*search, "|".join(articles.any_of(each))) for each in range(ROUNDS)],
        "SORTBY": [(*search, "*", "SORTBY", "price")] * ROUNDS,
        "prefix of 1,111 words": [(*search, f"{articles.words[20 + each]}*") for each in range(ROUNDS)],
    }

    def other_p99_ms() -> float:
        with closing(Pool(system.port)) as pool:
            samples = open_loop(pool, cycle([encode([("GET", "other")])]), 200, 3 * SECONDS)
        return 1000 * percentile([seconds for _, seconds in samples], 0.99)

    with running("node", directory) as system:
        articles.load(system.port)
        system.wait_quiet()
        yield "documents indexed per second", articles.indexing_rate(system.port)
        system.wait_quiet()
        yield from ((f"{name}, ms", query_ms(system, each)) for name, each in queries.items())
        yield "cursor over everything, ms", timed_ms([partial(_read_cursor, system.port, size)])
        yield "other GET, idle, p99 ms", other_p99_ms()
        with searching(system.port, cycle([query for each in zip(*queries.values(), strict=True) for query in each])):
            yield "other GET, beside those queries, p99 ms", other_p99_ms()
    began = time.perf_counter()
    with running("node", directory) as system:
        query_ms(system, [COUNT_ALL])
        yield "restart and first search, ms", 1000 * (time.perf_counter() - began)
    groups, prices = articles.categories, articles.prices
    yield "GROUPBY in numpy, ms", timed_ms([lambda: numpy.bincount(groups, prices) / numpy.bincount(groups)] * ROUNDS)
    yield "OR in tantivy, ms", _tantivy_ms(articles)


def measure_indexing(directory: Path, size: int) -> Figures:
    articles, release = Articles(size // 5), RELEASES[3]
    for name, build in (("this version", CURRENT), (release.commit, extract(release, directory / "release"))):
        if build is None:
            raise LoadError("it needs a git checkout with the released commits")
        node = Node(directory).start(build)
        try:
            articles.load(node.wait_ready().port)
            yield f"documents indexed per second, {name}", articles.indexing_rate(node.port)
        finally:
            node.kill()


def measure_approximate(directory: Path, size: int, embeddings: Path | None = None) -> Figures:
    """The synthetic vectors have 48 independent directions, and no clusters."""
    normal = partial((random := numpy.random.default_rng(1)).standard_normal, dtype=numpy.float32)
    if embeddings is None:
        rows = (normal((size // 2 + 100, 48)) / numpy.sqrt(numpy.arange(1, 49, dtype="f4"))) @ normal((48, 384))
    else:
        rows = random.permutation(numpy.load(embeddings)).astype("<f4")
    points, vectors, found = rows[:100], rows[100:], {}
    with running("node", directory) as system, closing(Connection(system.port, timeout=3600)) as connection:
        bulk_load(system.port, (("HSET", f"d:{at}", "v", each.tobytes()) for at, each in enumerate(vectors)))
        connection(
            *INDEX, "v", "VECTOR", "HNSW", 6, "TYPE", "FLOAT32", "DIM", rows.shape[1], "DISTANCE_METRIC", "COSINE"
        )
        connection(*COUNT_ALL)
        system.wait_quiet()
        for name, option in (("exact", "HYBRID_POLICY ADHOC_BF"), ("approximate", "")):
            query = "FT.SEARCH", "i", f"*=>[KNN 10 @v $p {option}]", "NOCONTENT", "DIALECT", 2, "PARAMS", 2, "p"
            found[name] = {
                (at, key) for at, each in enumerate(points) for key in connection(*query, each.tobytes())[1:]
            }
            yield (
                f"{name} KNN among {len(vectors):,} vectors, ms",
                query_ms(system, [(*query, p.tobytes()) for p in points[:30]]),
            )
    yield "recall, %", 100 * len(found["exact"] & found["approximate"]) / len(found["exact"])


PARTS = {
    "json": measure_json, "selective": measure_selective, "vectors": measure_vectors, "writes": measure_writes,
    "large": measure_large, "indexing": measure_indexing, "approximate": measure_approximate,
}  # fmt: skip


def main(argv: list[str]) -> None:
    parser = make_parser("search", __doc__)
    add = parser.add_argument
    add("--documents", type=positive(int), default=1_000_000, help="the most in an index (default: %(default)s)")
    add("--only", type=subset_of(PARTS), default=list(PARTS), help=f"any of {', '.join(PARTS)}")
    add("--embeddings", type=Path, help="a .npy matrix of real embeddings, for approximate")
    add_json_option(parser)
    add_directory_option(parser)
    options = parser.parse_args(argv)
    exit_on_signals()
    results: dict[str, float] = {}
    parts = PARTS | {"approximate": partial(measure_approximate, embeddings=options.embeddings)}
    try:
        for name in options.only:
            with temporary_directory(options.directory) as base:
                results.update(parts[name](Path(base), max(1000, options.documents)))
    except (LoadError, OSError) as error:
        sys.exit(f"the benchmark failed: {error}")
    print(markdown_table(["Measurement", "Result"], [[name, f"{each:,.2f}"] for name, each in results.items()]))
    write_json(options.json, results)
