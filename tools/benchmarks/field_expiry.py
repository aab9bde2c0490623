"""Measure how long clients wait while a million hash fields with one deadline are reclaimed. Takes about four minutes.

    large         one hash, which also has a persistent field, so that the others are removed one by one
    large-whole   one hash whose fields all expire
    small         hashes of ten expiring fields and a persistent one
    small-whole   hashes of ten fields that all expire

From the deadline until the fields are freed, one client reads and writes the expiring hashes and checks that it sees no
expired field. It starts with BGSAVE, so that a flush runs at the same time. The last column is the most CPU time that
all server threads used during one request. Unlike the latency, it excludes fsyncs and other programs on the machine.
"""

from __future__ import annotations

import gc
import sys
import time
from collections.abc import Iterator
from contextlib import closing
from itertools import count
from pathlib import Path
from typing import Any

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
from benchmarks.load import TIMEOUT_SECONDS, Latency, LoadError, bulk_load
from benchmarks.systems import TOPOLOGIES, System, running
from benchmarks.workloads import Command
from support.processes import Connection

CASES = ("large", "large-whole", "small", "small-whole")
SMALL_FIELDS = 10
FIELDS_PER_COMMAND = 100


def load_commands(case: str, fields: int, deadline_ms: int) -> Iterator[Command]:
    """Yield the commands that create a case's hashes."""
    is_small = case.startswith("small")
    step = SMALL_FIELDS if is_small else FIELDS_PER_COMMAND
    for first in range(0, fields, step):
        key, numbers = f"hash:{first // step if is_small else 0}", range(first, min(fields, first + step))
        if not case.endswith("whole") and (is_small or not first):
            yield "HSET", key, "kept", "value"
        pairs = [word for number in numbers for word in (f"field:{number}", f"value:{number}")]
        yield "HSETEX", key, "PXAT", deadline_ms, "FIELDS", len(numbers), *pairs


def probes(case: str, key: str) -> list[tuple[tuple[str, ...], object]]:
    """Return requests for a hash, with the replies that are due after the deadline."""
    if case.endswith("whole"):
        return [(("HLEN", key), 0), (("HGETALL", key), []), (("EXISTS", key), 0), (("HDEL", key, "field:0"), 0)]
    return [
        (("HLEN", key), 1),
        (("HGET", key, "field:0"), None),
        (("HGETALL", key), [b"kept", b"value"]),
        (("HRANDFIELD", key), b"kept"),
        (("HSET", key, "kept", "value"), 0),
    ]


def measure(system: System, case: str, fields: int, ttl_seconds: float) -> dict[str, Any]:
    """Load a case, wait for its deadline, and time requests until its fields are reclaimed."""
    deadline = time.time() + ttl_seconds
    bulk_load(system.port, load_commands(case, fields, int(deadline * 1000)))
    if (left := deadline - time.time()) < 0:
        raise LoadError("the fields expired while they were being loaded; raise --ttl")
    time.sleep(max(0, left - 0.1))
    hashes = -(-fields // SMALL_FIELDS) if case.startswith("small") else 1
    waits, cpu_times = [], []
    with closing(Connection(system.port)) as connection:

        def timed(*words: str) -> Any:
            cpu, start = system.cpu_seconds(), time.perf_counter()
            reply = connection(*words)
            waits.append(time.perf_counter() - start)
            cpu_times.append(system.cpu_seconds() - cpu)
            return reply

        while timed("HEXISTS", "hash:0", "field:0") == 1:
            pass
        timed("BGSAVE")
        reclaimed, progressed = 0, time.time()
        for number in count():
            for words, expected in probes(case, f"hash:{number * 7919 % hashes}"):
                if (reply := timed(*words)) != expected:
                    raise LoadError(f"{' '.join(words)} returned {reply!r:.100}")
            lines = timed("INFO", "stats", "memory", "persistence").splitlines()
            info = dict(line.split(b":", 1) for line in lines if b":" in line)
            if int(info[b"expired_subkeys"]) > reclaimed:
                reclaimed, progressed = int(info[b"expired_subkeys"]), time.time()
            if reclaimed == fields and info[b"lazyfree_pending_objects"] == info[b"rdb_bgsave_in_progress"] == b"0":
                break
            if time.time() > progressed + TIMEOUT_SECONDS:
                raise LoadError(f"no progress after {reclaimed:,} fields")
    return {"seconds": time.time() - deadline, **Latency.of(waits)._asdict(), "max_cpu_ms": 1000 * max(cpu_times)}


def main(argv: list[str]) -> None:
    parser = make_parser("field-expiry", __doc__)
    add = parser.add_argument
    add("--system", choices=TOPOLOGIES, default="node", help="one node (default), three nodes or 8 shards")
    add("--only", choices=CASES, action="append", help="run this case; may be repeated (default: all)")
    add("--fields", type=positive(int), default=1_000_000, help="number of expiring fields (default: %(default)s)")
    add("--ttl", type=positive(float), default=45, help="seconds allowed for loading them (default: %(default)s)")
    add_json_option(parser)
    add_directory_option(parser)
    options = parser.parse_args(argv)
    exit_on_signals()
    gc.disable()  # the client's pauses would count as latency
    results = {}
    try:
        for case in options.only or CASES:
            with temporary_directory(options.directory) as base, running(options.system, Path(base)) as system:
                results[case] = measure(system, case, options.fields, options.ttl)
    except (LoadError, OSError) as error:
        sys.exit(f"the benchmark failed: {error}")
    header = ["Case", "Seconds", "Requests", "p50 (ms)", "p99 (ms)", "p99.9 (ms)", "Maximum (ms)", "Maximum CPU (ms)"]
    rows = [[case, *(f"{round(value, 1):,}" for value in row.values())] for case, row in results.items()]
    print(markdown_table(header, rows))
    write_json(options.json, results)
