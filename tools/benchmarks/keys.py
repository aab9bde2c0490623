"""One node with more keys than fit in its memory, compared with Kvrocks.

The keys are sessions: 24-byte names, 100 random bytes and a TTL. One client writes them in pipelines of 2,000. Kvrocks
does not fsync here, since it would for each key of a pipeline. CPU time includes RocksDB's compactions.

After background work has ended, one client reads random keys in pipelines of 100. The page cache is left as it is.
Then the server is killed with SIGKILL, and the restart is timed up to the first reply with a value. Python's bytecode
is cached, as it is in an installed package.

    tools/bench keys --millions 8
    tools/bench keys --millions 20 --capacity 1gb
"""

from __future__ import annotations

import os
import re
import socket
import subprocess
import sys
import time
from collections.abc import Iterator
from contextlib import closing, contextmanager, suppress
from pathlib import Path
from random import Random
from typing import NamedTuple

from benchmarks.common import (
    add_directory_option,
    add_json_option,
    cpu_seconds,
    make_parser,
    markdown_table,
    positive,
    temporary_directory,
    write_json,
)
from support.processes import Connection, free_port
from support.releases import find_server

WRITE_PIPELINE, READ_PIPELINE = 2000, 100
NOISE = Random(0).randbytes(1 << 20).hex().encode()
SET = b"*5\r\n$3\r\nSET\r\n$24\r\n%b\r\n$100\r\n%b\r\n$2\r\nEX\r\n$5\r\n86400\r\n"
GET = b"*2\r\n$3\r\nGET\r\n$24\r\n%b\r\n"


class Result(NamedTuple):
    us_per_key: list[float]
    """In each quarter of the load."""
    peak_mb: float
    gets_per_second: float
    restart_seconds: float
    disk_mb: float


def name_of(number: int) -> bytes:
    return b"session:%016x" % (number * 0x9E3779B97F4A7C15 % 2**64)


def value_of(number: int) -> bytes:
    start = number * 7919 % 2_000_000
    return NOISE[start : start + 100]


@contextmanager
def serving(command: list[str], port: int, key: bytes) -> Iterator[int]:
    """Run a server until it has answered a GET, and yield its process id. SIGKILL ends it."""
    line = [*command, "--bind", "127.0.0.1", "--port", str(port)]
    environment = os.environ | {"PYTHONDONTWRITEBYTECODE": ""}  # or a restart would compile the source again
    process = subprocess.Popen(line, env=environment, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)
    try:
        while process.poll() is None:
            with suppress(OSError, EOFError), closing(Connection(port, timeout=600)) as connection:
                if not isinstance(connection("GET", key), Exception):
                    break
            time.sleep(0.01)
        else:
            sys.exit(f"{command[0]} has exited")
        yield process.pid
    finally:
        process.kill()
        process.wait()


def exchange(link: socket.socket, request: bytes, expected: bytes) -> None:
    """Send a pipeline, and exit unless it gets these replies."""
    link.sendall(request)
    received = b""
    while len(received) < len(expected) and expected.startswith(received) and (data := link.recv(1 << 20)):
        received += data
    if received != expected:
        sys.exit(f"unexpected replies, which end in {received[-200:]!r}")


def load(link: socket.socket, pid: int, numbers: range) -> float:
    """Write some keys, and return the microseconds of CPU time per key."""
    before = cpu_seconds(pid)
    for first in numbers[::WRITE_PIPELINE]:
        some = range(first, min(numbers.stop, first + WRITE_PIPELINE))
        exchange(link, b"".join([SET % (name_of(each), value_of(each)) for each in some]), b"+OK\r\n" * len(some))
    return (cpu_seconds(pid) - before) * 1e6 / len(numbers)


def wait_quiet(pid: int, seconds: float) -> None:
    """Wait until a process has used at most a tenth of a core for this long."""
    used = -seconds
    while (now := cpu_seconds(pid)) - used > seconds / 10:
        used = now
        time.sleep(seconds)


def read(link: socket.socket, keys: int, min_seconds: float) -> float:
    """Return the random GETs per second."""
    random, count, began = Random(1), 0, time.monotonic()
    while (seconds := time.monotonic() - began) < min_seconds:
        some = random.choices(range(keys), k=READ_PIPELINE)
        expected = b"".join([b"$100\r\n%b\r\n" % value_of(each) for each in some])
        exchange(link, b"".join([GET % name_of(each) for each in some]), expected)
        count += READ_PIPELINE
    return count / seconds


def measure(command: list[str], directory: Path, keys: int, read_seconds: float) -> Result:
    port, last = free_port(), keys - 1
    command = [*command, "--dir", str(directory)]
    with serving(command, port, name_of(0)) as pid, socket.create_connection(("127.0.0.1", port)) as link:
        costs = [load(link, pid, range(keys * quarter // 4, keys * (quarter + 1) // 4)) for quarter in range(4)]
        wait_quiet(pid, read_seconds / 2)
        rate = read(link, keys, read_seconds)
        peak_kb = int(re.findall(r"VmHWM:\s*(\d+)", Path(f"/proc/{pid}/status").read_text())[0])
    disk_bytes = sum(path.stat().st_size for path in directory.rglob("*") if path.is_file())
    began = time.monotonic()
    with serving(command, port, name_of(last)), closing(Connection(port)) as connection:
        seconds = time.monotonic() - began
        if connection("GET", name_of(last)) != value_of(last):
            sys.exit("the last key is missing after the restart")
    return Result(costs, peak_kb / 1024, rate, seconds, disk_bytes / (1 << 20))


def table(results: dict[str, Result]) -> str:
    header = ["Server", "µs per new key, by quarter", "Peak RSS (MB)", "Random GET/s", "Restart (s)", "Disk (MB)"]
    rows = [
        [
            label, ", ".join(f"{cost:.0f}" for cost in each.us_per_key), f"{each.peak_mb:,.0f}",
            f"{each.gets_per_second:,.0f}", f"{each.restart_seconds:.2f}", f"{each.disk_mb:,.0f}",
        ]
        for label, each in results.items()
    ]  # fmt: skip
    return markdown_table(header, rows)


def main(argv: list[str]) -> None:
    parser = make_parser("keys", __doc__)
    parser.add_argument("--millions", type=positive(float), default=8, help="number of keys (default %(default)s)")
    parser.add_argument("--capacity", default="1gb", help="the node's memory-capacity (default %(default)s)")
    parser.add_argument("--read-seconds", type=positive(float), default=10, help="(default %(default)s)")
    add_directory_option(parser)
    add_json_option(parser)
    options = parser.parse_args(argv)
    commands = {"redraft": [sys.executable, "-m", "redraft", "server", "--memory-capacity", options.capacity]}
    if kvrocks := find_server("kvrocks"):
        commands["Kvrocks"] = [str(kvrocks), "--rocksdb.write_options.sync", "no"]
    else:
        print("Kvrocks is not installed; run `tools/install-servers kvrocks`", file=sys.stderr)
    results: dict[str, Result] = {}
    for label, command in commands.items():
        with temporary_directory(options.directory) as name:
            results[label] = measure(command, Path(name), max(4, int(options.millions * 1e6)), options.read_seconds)
    print(table(results))
    write_json(options.json, {label: each._asdict() for label, each in results.items()})
