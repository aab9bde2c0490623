"""Serve more data than fits in the value cache.

Loads one node with incompressible values, restarts it, and sends uniformly random GETs from 50 clients:

  in memory        over a subset of the keys that fits in the value cache
  warm page cache  over all keys, after reading the data files once
  cold page cache  over all keys, while the node's data files are dropped from the page cache every 50 ms

The page cache is only warm if the machine has room for all the data. A virtual disk may have a cache of its own.
"""

from __future__ import annotations

import argparse
import os
import re
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from random import Random

from benchmarks import common
from support.processes import Server

MB = 1_000_000
DROP_SECONDS = 0.05


@contextmanager
def _running(directory: Path, args: argparse.Namespace) -> Iterator[Server]:
    server = Server(directory, "--initial-shards", str(args.shards), "--value-cache-size", str(args.budget_mb * MB))
    try:
        server.wait_ready(seconds=None)  # a large data set outlasts the usual timeout
        yield server
    finally:
        server.kill()


def _proc_figure(server: Server, file: str, name: str) -> int:
    return int(re.findall(rf"^{name}:\s*(\d+)", Path(f"/proc/{server.process.pid}/{file}").read_text(), re.M)[0])


def _peak_rss_mb(server: Server) -> float:
    return _proc_figure(server, "status", "VmHWM") * 1024 / MB


def _load(server: Server, keys: int, value_bytes: int) -> None:
    random, step = Random(0), max(1, MB // (value_bytes + 1000))
    with server.client() as client:
        for first in range(0, keys, step):
            client.mset({f"key:{n:012}": random.randbytes(value_bytes) for n in range(first, min(keys, first + step))})
        client.save()


def _await_compactions(server: Server) -> None:
    """Wait until the node has been nearly idle for a second."""
    before = -1.0
    while (now := common.cpu_seconds(server.process.pid)) - before > 0.05:
        before = now
        time.sleep(1)


def _data_files(directory: Path) -> Iterator[int]:
    for path in directory.rglob("*.sst"):
        with suppress(FileNotFoundError), path.open("rb") as file:
            yield file.fileno()


@contextmanager
def _without_page_cache(directory: Path) -> Iterator[None]:
    stop = threading.Event()

    def drop() -> None:
        for fd in _data_files(directory):
            os.posix_fadvise(fd, 0, 0, os.POSIX_FADV_DONTNEED)

    def keep_dropping() -> None:
        while not stop.wait(DROP_SECONDS):
            drop()

    drop()
    thread = threading.Thread(target=keep_dropping)
    thread.start()
    try:
        yield
    finally:
        stop.set()
        thread.join()


def _measure_gets(server: Server, keys: int, args: argparse.Namespace) -> Iterator[tuple[str, float]]:
    pid, in_memory = server.process.pid, {}

    def measure(name: str, key_count: int) -> Iterator[tuple[str, float]]:
        for pipeline in args.pipeline:
            cpu, disk = common.cpu_seconds(pid), _proc_figure(server, "io", "read_bytes")
            rate = common.redis_benchmark("127.0.0.1", server.port, "GET", pipeline, args.requests, key_count)
            label = f"{name}, pipeline {pipeline}"
            yield f"{label}: GET/s", rate
            yield f"{label}: CPU µs per GET", (common.cpu_seconds(pid) - cpu) * 1e6 / args.requests
            if pipeline in in_memory:
                yield f"{label}: disk bytes per GET", (_proc_figure(server, "io", "read_bytes") - disk) / args.requests
                yield f"{label}: share of the in-memory rate", rate / in_memory[pipeline]
            in_memory.setdefault(pipeline, rate)

    hot_keys = max(1, min(keys, args.budget_mb * MB // 2 // (args.value_bytes + 100)))
    common.redis_benchmark("127.0.0.1", server.port, "GET", 16, 10 * hot_keys, hot_keys)
    yield from measure("in memory", hot_keys)
    for fd in _data_files(server.directory):
        while os.read(fd, MB):
            pass
    yield from measure("warm page cache", keys)
    with _without_page_cache(server.directory):
        yield from measure("cold page cache", keys)


def _measure(directory: Path, args: argparse.Namespace) -> Iterator[tuple[str, float]]:
    keys = max(1, args.size_mb * MB // args.value_bytes)
    with _running(directory, args) as server:
        began = time.monotonic()
        _load(server, keys, args.value_bytes)
        yield "load, s", time.monotonic() - began
        _await_compactions(server)
        yield "load and compaction, CPU s", common.cpu_seconds(server.process.pid)
        yield "bytes written per byte loaded", _proc_figure(server, "io", "write_bytes") / (args.size_mb * MB)
        yield "peak RSS while loading, MB", _peak_rss_mb(server)
    began = time.monotonic()
    with _running(directory, args) as server:
        yield "restart, s", time.monotonic() - began
        with server.client() as client:
            if client.dbsize() != keys:
                raise SystemExit("keys were lost in the restart")
        _await_compactions(server)
        yield from _measure_gets(server, keys, args)
        yield "peak RSS since the restart, MB", _peak_rss_mb(server)


def main(argv: list[str]) -> None:
    parser = common.make_parser("cold", __doc__)
    sizes = {
        "--size-mb": (400, "total size of the values"),
        "--budget-mb": (40, "value-cache-size"),
        "--value-bytes": (4000, "size of each value"),
        "--shards": (1, "number of shards"),
        "--requests": (200_000, "GETs per measurement"),
    }
    for flag, (default, text) in sizes.items():
        parser.add_argument(flag, type=int, default=default, help=f"{text} (default: {default})")
    parser.add_argument("--pipeline", type=int, nargs="+", default=[1, 16], help="pipeline depths (default: 1 16)")
    common.add_directory_option(parser)
    common.add_json_option(parser)
    args = parser.parse_args(argv)
    if min(args.size_mb, args.budget_mb, args.value_bytes, args.shards, args.requests, *args.pipeline) < 1:
        parser.error("sizes and counts must be positive")
    common.exit_on_signals()
    results = {}
    with common.temporary_directory(args.directory) as directory:
        for name, value in _measure(Path(directory), args):
            results[name] = value
            print(f"{name:<60}{value:>12,.{0 if value >= 100 else 2}f}", flush=True)
    common.write_json(args.json, results)
