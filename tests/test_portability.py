"""Replicas must compute the same state and search results with any C library, CPU, Python and allowed dependency.

The source is checked for what differs between machines, writes are watched for what the source does not show, and
the behavior of the libraries that writes use is pinned. A pinned result may change only with a feature level.
"""

import ast
import builtins
import inspect
import math
import struct
import sys
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from hashlib import sha256
from itertools import product
from pathlib import Path
from random import Random

import numpy
import pytest
from sim.workloads.any_commands import REDIS_8_FAMILIES, is_allowed

import redraft
from oracle.drawing import draw
from oracle.families import FAMILIES, PLAIN
from redraft.assembly.commands import TABLE
from redraft.cli.main import main
from redraft.commands.command import Kind
from redraft.common.text_parser import MAX_NESTING
from redraft.datatypes.json import path, text
from redraft.errors import CommandError
from redraft.features.search.engine.execution.neighbours import Distances
from redraft.features.search.engine.index.columns import Column
from redraft.features.search.engine.schema import METRICS, VectorOptions
from redraft.features.search.engine.work import finish
from redraft.levels import PORTABLE_WRITES
from support.processes import as_bytes
from support.shell import Shell

PACKAGE = Path(redraft.__file__).parent
REPLICATED = (
    "commands",
    "datatypes",
    "keyspace",
    "rdb",
    "shard",
    "values",
    "common",
    "resp",
    "features/search/engine",
    "features/search/commands",
)
EXACT_MATH = {
    "ceil", "copysign", "degrees", "floor", "fmod", "frexp", "fsum", "gcd", "inf", "isfinite", "isinf", "isnan",
    "ldexp", "nan", "nextafter", "pi", "prod", "sqrt", "trunc",
}  # fmt: skip
NATIVE_MATH = {name for name in dir(math) if not name.startswith("_")} - EXACT_MATH
PORTABLE_MODULES = {
    "__future__", "abc", "anycrc", "array", "binascii", "bisect", "collections", "contextlib", "copy", "dataclasses",
    "decimal", "enum", "fractions", "functools", "hashlib", "heapq", "hiredis", "itertools", "logging", "math",
    "msgspec", "operator", "os", "pathlib", "random", "re", "redraft", "sortedcontainers", "string",
    "struct", "sys", "traceback", "typing", "weakref", "xxhash",
}  # fmt: skip
UNICODE_METHODS = {"casefold", "isalpha", "isalnum", "isdecimal", "isnumeric", "isprintable", "isidentifier", "title"}
RANDOM_METHODS = {"choice", "choices", "sample", "shuffle", "randrange", "randint", "uniform", "gauss", "expovariate"}
"""Only `random()` is certain to keep its sequence in another Python."""
REVIEWED = {
    "Only reads and entries below level 30 use the C library": {
        "commands/geo.py": "NATIVE", "commands/geo_search.py": "NATIVE",
        "values/geohash.py": "NATIVE math.asin math.atan2 math.cos math.sin",
    },
    "Only a Redis replica gets the result, whose order a heap decides": {
        "datatypes/timeseries/replica_order.py": "graphlib",
    },
    "Random reads, or choices whose outcome the leader logs": {
        "commands/members.py": ".choices .sample", "keyspace/expiry_index.py": ".choices",
        "keyspace/key_cursors.py": ".choice", "keyspace/key_order.py": ".choices .randrange",
        "keyspace/database.py": ".sample", "keyspace/usage.py": ".sample",
        "keyspace/spill/merged_orders.py": ".choices", "keyspace/spill/spilled_database.py": ".choice .sample",
    },
    "Powers of integers or fractions": {
        "datatypes/json/commands/updates.py": "**", "common/portable_math.py": "pow",
        "values/long_double.py": "**", "datatypes/probabilistic/rdb_forms/cuckoo.py": "**",
    },
    "CRC-32, the calendar, and a method of bytes": {
        "datatypes/timeseries/linking.py": "zlib",
        "keyspace/scan_index.py": "zlib", "features/search/engine/reducers.py": "zlib", "values/scan_order.py": "zlib",
        "features/search/engine/functions.py": "calendar datetime", "features/search/engine/unicode.py": ".isalpha",
    },
    "Capped in pyproject.toml": {"features/search/engine/words.py": "Stemmer", "datatypes/json/path.py": "re2"},
    "Local files, which name the versions that they depend on": {
        "features/search/engine/index/encoding.py": "Stemmer numpy",
    },
    "The grammar decides the result": {"common/text_parser.py": "lark"},
    "The matrix product only preselects, and distances take IEEE operations in a fixed order": {
        "features/search/engine/vectors.py": "numpy", "features/search/engine/execution/neighbours.py": "numpy",
    },
    "The same for vector sets, whose rows take IEEE operations in a fixed order": {
        "common/nearest.py": "numpy",
        **{f"datatypes/vectorset/{each}.py": "numpy" for each in ("exporting", "projection", "rows", "scan")},
    },
    "Estimates that only preselect, or that serve an approximate search": {
        "features/search/engine/execution/matchers.py": "** math.radians numpy",
        "features/search/engine/index/quantization.py": "** math.log2 numpy",
    },
    "Indexing, sorting, integers, exact sums and elementwise IEEE operations": {
        **{f"features/search/engine/index/{each}.py": "numpy"
           for each in ("columns", "postings", "segments", "snapshot")},
        **{f"features/search/engine/execution/{each}.py": "numpy"
           for each in ("requests", "loading", "partial_groups")},
        **{f"features/search/engine/execution/{each}.py": "numpy" for each in ("progress", "ranking", "scoring")},
        "features/search/engine/execution/excerpts.py": "numpy",
        "features/search/engine/execution/proximity.py": "numpy",
        **{f"datatypes/probabilistic/{each}.py": "numpy" for each in ("count_min", "cuckoo_compaction")},
        **{f"datatypes/timeseries/{each}.py": "numpy" for each in ("aggregation", "columns", "gorilla", "ranges")},
        "features/search/engine/index/layouts.py": "numpy",
        "features/search/engine/execution/expansions.py": "numpy rapidfuzz",
    },
    "Statistics, or not used by commands": {
        "common/addresses.py": ".isdecimal urllib", "common/clock.py": "time", "rdb/disk_join.py": "marshal sqlite3",
        "common/request_latency.py": "math.exp2 math.log2", "shard/error_counts.py": ".isprintable",
        "common/spelling.py": "difflib",
        "datatypes/all.py": "importlib", "values/composite.py": "types",
        "shard/hot_keys.py": "statistics", "common/certificate_dates.py": "base64 datetime",
    },
}  # fmt: skip
"""Each file's uses, under the reason why no replicated state or search result depends on the machine through them."""


def is_whole(node: ast.expr) -> bool:
    """Whether a base has exact powers."""
    is_fraction = isinstance(node, ast.Call) and ast.unparse(node.func) == "Fraction"
    return is_fraction or (isinstance(node, ast.Constant) and (type(node.value) is int or node.value == 2))


def unportable_uses(source: str) -> Iterator[str]:
    for node in ast.walk(ast.parse(source)):
        match node:
            case ast.Import(names):
                yield from {each.name.partition(".")[0] for each in names} - PORTABLE_MODULES
            case ast.ImportFrom("math", names):
                yield from {f"math.{each.name}" for each in names if each.name in NATIVE_MATH}
            case ast.ImportFrom(str(module)):
                yield from {module.partition(".")[0]} - PORTABLE_MODULES
            case ast.Attribute(ast.Name("math"), name) if name in NATIVE_MATH:
                yield f"math.{name}"
            case ast.Call(ast.Attribute(attr=name)) if name in UNICODE_METHODS | RANDOM_METHODS:
                yield f".{name}"
            case ast.BinOp(base, ast.Pow()) | ast.AugAssign(base, ast.Pow()) if not is_whole(base):
                yield "**"
            case ast.Name("pow" | "NATIVE" as name) | ast.Attribute(attr="pow" | "NATIVE" as name):
                yield name


@pytest.mark.parametrize(
    ("source", "found"),
    [
        ("math.sin(x) + math.sqrt(x)", ["math.sin"]), ("from math import exp, floor", ["math.exp"]),
        ("x ** 0.5 + 2**x", ["**"]), ("import unicodedata", ["unicodedata"]), ("name.casefold()", [".casefold"]),
        ("context.random.sample(x, 2)", [".sample"]),
    ],
)  # fmt: skip
def test_the_source_check_finds_each_kind(source, found):
    assert list(unportable_uses(source)) == found


@pytest.mark.slow
def test_every_unportable_use_in_replicated_code_is_reviewed():
    assert all((PACKAGE / package).is_dir() for package in REPLICATED)
    files = [file for package in REPLICATED for file in sorted((PACKAGE / package).rglob("*.py"))]
    files.append(PACKAGE / "features/search/logged_commands.py")
    found = {str(file.relative_to(PACKAGE)): " ".join(sorted({*unportable_uses(file.read_text())})) for file in files}
    reviewed = {name: uses for by_file in REVIEWED.values() for name, uses in by_file.items()}
    assert {name: uses for name, uses in found.items() if uses} == reviewed


@contextmanager
def watched() -> Iterator[set[str]]:
    """Collect the calls whose results may differ on another machine."""
    found, real_sum = set[str](), sum

    def on_event(frame, event, function):
        if event == "call" and frame.f_code.co_name in RANDOM_METHODS and frame.f_globals["__name__"] == "random":
            found.add(frame.f_code.co_name)
        elif event == "c_call":
            owner, name = function.__self__, function.__name__
            is_by_tables = name in ("lower", "upper", "strip", *UNICODE_METHODS) and type(owner) is str
            if (owner is math and name in NATIVE_MATH) or (is_by_tables and max(owner, default="") > "\xff"):
                found.add(name)

    def watched_sum(numbers, start=0):
        if type(total := real_sum(numbers, start)) is float:  # it is compensated from Python 3.12 on
            found.add("sum")
        return total

    previous, builtins.sum = sys.getprofile(), watched_sum
    sys.setprofile(on_event)
    try:
        yield found
    finally:
        sys.setprofile(previous)
        builtins.sum = real_sum


def test_the_watch_finds_each_kind():
    with watched() as found:
        assert all((math.cos(1), sum([0.5]), "Σ".lower(), Random(1).choice("a"), "É".upper(), math.sqrt(2)))
    assert found == {"cos", "sum", "lower", "choice"}


def unportable_writes(shell: Shell, calls) -> dict[bytes, set[str]]:
    """For each command, what its calls that changed something used."""
    uses: dict[bytes, set[str]] = {}
    for argv in ([*map(as_bytes, each)] for each in calls if each):
        try:
            command = TABLE.lookup(argv)
        except CommandError:
            continue
        if command.kind is not Kind.DATA_WRITE or command.is_speculative or not is_allowed(tuple(argv)):
            continue
        before = shell.maybe_contents()
        shell.context.begin(shell.now_ms, 1, shell.level)
        with watched() as found, suppress(CommandError):
            command.handler(shell.context, argv)
        if found and shell.maybe_contents() != before:
            uses.setdefault(argv[0].upper(), set()).update(found)
    return uses


@pytest.mark.parametrize("family", [*FAMILIES, "plain", "newer"])
def test_generated_writes_use_nothing_unportable(family):
    random = Random(1)
    strategies = REDIS_8_FAMILIES if family == "newer" else [FAMILIES.get(family, PLAIN)]
    assert unportable_writes(Shell(), [draw(random.choice(strategies), random) for _ in range(200)]) == {}


GEO_STORES = [
    "GEOADD k 13.3 38.1 a 15.1 37.5 b 14 38 c", "GEOSEARCHSTORE a k FROMMEMBER a BYRADIUS 900 km COUNT 2 STOREDIST",
    "GEOSEARCHSTORE b k FROMLONLAT 14 37 BYBOX 900 900 km", "GEOSEARCHSTORE c k BYPOLYGON 3 0 0 40 40 0 60 STOREDIST",
    "GEORADIUS k 15 37 900 km DESC STORE d", "GEORADIUSBYMEMBER k b 900 km STOREDIST e",
]  # fmt: skip
JSON_WRITES = [
    'JSON.SET j $ {"n":[1.5,2,0.1],"s":["Σa","b"]}', "JSON.NUMPOWBY j $.n[*] 0.3", "JSON.NUMINCRBY j $.n[*] 0.1",
    "JSON.NUMMULTBY j $.n[*] 3", 'JSON.STRAPPEND j $.s[0] "Ж"', "JSON.DEL j $.s[?@=~'(?i)ж']", 'JSON.MERGE j $ {"Ж":1}',
]  # fmt: skip


def test_geo_stores_and_json_writes_use_nothing_unportable():
    assert unportable_writes(Shell(), map(str.split, GEO_STORES + JSON_WRITES)) == {}


def test_older_entries_store_with_the_c_library_as_before():
    uses = unportable_writes(Shell(PORTABLE_WRITES - 1), map(str.split, GEO_STORES))
    assert uses == {
        b"GEOSEARCHSTORE": {"sin", "cos", "asin", "atan2"},
        **{name: {"sin", "cos", "asin"} for name in (b"GEORADIUS", b"GEORADIUSBYMEMBER")},
    }


def digest(results: object) -> str:
    return sha256(ascii(results).encode()).hexdigest()[:16]


def test_stored_distances_are_pinned():
    shell, random = Shell(), Random(1).random
    shell("GEOADD", "k", *[word for each in range(2000) for word in (random() * 40, random() * 60, each)])
    assert shell.run("GEOSEARCHSTORE to k FROMLONLAT 13.4 52.5 BYRADIUS 9000 km STOREDIST") == 2000
    assert digest(shell("ZMSCORE", "to", *range(2000))) == "c38a97f4b22c6c38"


def test_powers_are_pinned():
    shell, random = Shell(), Random(1).random
    shell("JSON.SET", "k", "$", text.encode([random() * 1000 for _ in range(200)]))
    assert (
        digest([shell("JSON.NUMPOWBY", "k", "$[*]", each).resp2 for each in ("0.37", "-3", "17")]) == "f09c2cfb38e707e3"
    )


def test_the_conversion_of_json_numbers_and_strings_is_pinned():
    random = Random(1).random
    numbers = [math.ldexp(random() - 0.5, each) for each in range(-1080, 1024)]
    given = ",".join([*map(repr, numbers), *[f"1e{each}" for each in range(-30, 30)], "-0", "1e-400", "9" * 25])
    escapes = "".join(f"\\u{each:04x}" for each in range(0x2100))
    assert digest(text.parse(f'[{given},"{escapes}\\ud83d\\ude00"]'.encode()).text) == "b98824594db7477a"


@pytest.mark.slow
def test_the_syntax_limits_and_unicode_tables_of_patterns_are_pinned():
    points = [*range(0xD800), *range(0xE000, 0x40000)]
    characters = struct.pack(f"<{len(points)}I", *points).decode("utf-32-le")
    classes = [r"\pL", r"\p{Lu}", r"\pM", r"\pN", r"\pS", r"\p{Han}", r"(?i)[\x{100}-\x{2ff}]", r"\w", r"\s"]
    assert digest([path._compile(each + "+").findall(characters) for each in classes]) == "6e6a0992e181c60a"
    valid, invalid = ["(?<n>a)", r"\p{Kawi}", r"\pL{55}", "a{1000}"], [r"\p{Garay}", r"\pL{56}", "a{1001}", "(?<=a)"]
    assert [each for each in valid + invalid if path._compile(each)] == valid


def test_vector_distances_are_pinned():
    random, found = Random(1).random, []
    for metric, dimensions in product(METRICS, (3, 100, 9001)):
        options = VectorOptions("FLAT", "FLOAT64", dimensions, metric)
        query, *vectors = (numpy.array([random() - 0.5 for _ in range(dimensions)]) for _ in range(4))
        steps = Distances(options, query).exact(Column(numpy.arange(4), numpy.array(vectors)), numpy.arange(3))
        found.append(dict(enumerate(finish(steps).tolist())))
    assert digest(found) == "8eb19fa9900dec88"


def test_the_rows_and_scores_of_vector_sets_are_pinned():
    shell, random, found = Shell(), Random(1).random, []
    for kind, dimensions, reduction in product(("Q8", "NOQUANT", "BIN"), (3, 1101), ((), ("REDUCE", 3))):
        shell("DEL", "k")
        for name in range(5):
            shell(
                "VADD", "k", *reduction, "VALUES", dimensions, *[random() - 0.5 for _ in range(dimensions)], name, kind
            )
        found += shell("DUMP", "k"), shell("VEMB", "k", 1), shell("VSIM", "k", "ELE", 0, "WITHSCORES")
    assert digest(found) == "1114caab84999281"


@pytest.mark.slow
def test_the_deepest_path_leaves_room_on_the_stack():
    """A RecursionError would depend on the caller and the interpreter."""
    deep = '{"a":' * (text.MAX_DEPTH - 1) + "1" + "}" * (text.MAX_DEPTH - 1)
    filters = "[?1==2||1==1&&!@" * (MAX_NESTING - 1) + "[?1==2||1==1&&$.x==$.y" + "]" * MAX_NESTING
    (shell := Shell())("JSON.SET", "k", "$", f'{{"x":{deep},"y":{deep}}}')
    limit = sys.getrecursionlimit()
    sys.setrecursionlimit(len(inspect.stack(0)) + 850)
    try:
        assert shell("JSON.DEL", "k", "$.x" + filters) == 0
    finally:
        sys.setrecursionlimit(limit)


def test_the_environment_cannot_change_the_limit_on_integers(capsys):
    sys.set_int_max_str_digits(640)  # as PYTHONINTMAXSTRDIGITS does
    try:
        main(["--version"])
        (shell := Shell())("JSON.SET", "k", "$", "[1,2]")
        assert shell("JSON.DEL", "k", f"$[?@<{'9' * 700}]") == 2
    finally:
        sys.set_int_max_str_digits(sys.int_info.default_max_str_digits)
