"""Compare memory per key and restart time with Redis, for small values of each type.

Strings have 100 bytes and a TTL; collections have ten short members. Memory is the growth of the process's RSS, read
after an idle period. The server is then killed with SIGKILL, and the restart is timed until it answers. Redis restarts
from its AOF. redraft flushes while idle, so use `--idle-seconds 0` to include log replay.

    tools/bench memory --keys 2000000 --types hash zset
"""

from __future__ import annotations

import re
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import NamedTuple

from benchmarks.common import (
    add_directory_option,
    add_json_option,
    exit_on_signals,
    make_parser,
    positive,
    temporary_directory,
    write_json,
)
from benchmarks.load import LoadError, bulk_load
from benchmarks.systems import BASELINE, START_SECONDS, System, ask, require_baseline, running
from benchmarks.workloads import Command
from redraft.testing import wait_until
from redraft.testing.launcher import ProcessError

COMMANDS = {"string": "SET", "hash": "HSET", "set": "SADD", "zset": "ZADD", "list": "RPUSH"}
MEMBERS = 10


class Result(NamedTuple):
    """The figures of one server for one type."""

    bytes_per_key: float
    restart_seconds: float
    restart_cpu_seconds: float


def creating_command(kind: str, number: int) -> Command:
    """Return the command that creates one key."""
    words = [COMMANDS[kind], f"key:{number:07}"]
    if kind == "string":
        words += [str(number).ljust(100, "."), "EX", "86400"]
    else:
        for index in range(MEMBERS):
            if kind in ("hash", "zset"):
                words.append(f"name:{index}" if kind == "hash" else str(index))
            words.append(f"m:{number + index:08}")
    return tuple(words)


def memory_bytes(system: System, name: str = "VmRSS") -> int:
    """Read a field of /proc/PID/status: VmRSS for the current RSS, VmHWM for its peak."""
    status = Path(f"/proc/{system.servers[0].process.pid}/status").read_text()
    return 1024 * int(re.findall(rf"{name}:\s+(\d+) kB", status)[0])


@contextmanager
def started(name: str, directory: Path, *arguments: str) -> Iterator[tuple[System, float]]:
    """Like `running`, but also yields the seconds until the server has loaded its data."""
    began = time.perf_counter()
    with running(name, directory, *arguments) as system:
        wait_until(lambda: ask(system.port, "PING") == b"PONG", "no PONG", START_SECONDS, interval_seconds=0.002)
        yield system, time.perf_counter() - began


def measure(name: str, directory: Path, kind: str, keys: int, idle_seconds: float) -> Result:
    """Fill a new server, then kill and restart it."""
    with started(name, directory) as (system, _):
        empty_bytes = memory_bytes(system)
        bulk_load(system.port, (creating_command(kind, number) for number in range(keys)))
        time.sleep(idle_seconds)
        bytes_per_key = (memory_bytes(system) - empty_bytes) / keys
    with started(name, directory) as (system, seconds):
        result = Result(bytes_per_key, seconds, system.cpu_seconds())
        if (found := ask(system.port, "DBSIZE")) != keys:
            raise LoadError(f"{system.label} has {found!r} of {keys} keys after the restart")
    return result


def main(argv: list[str]) -> None:
    """Run the benchmark."""
    parser = make_parser("memory", __doc__)
    parser.add_argument("--keys", type=positive(int), default=200_000, help="keys per type (default: 200000)")
    parser.add_argument("--types", nargs="+", choices=COMMANDS, default=list(COMMANDS), help="default: all")
    parser.add_argument("--idle-seconds", type=float, default=3, help="pause after the last write (default: 3)")
    add_directory_option(parser)
    add_json_option(parser)
    options = parser.parse_args(argv)
    if not options.idle_seconds >= 0:
        parser.error("--idle-seconds must not be negative")
    require_baseline(parser)
    exit_on_signals()
    print(
        " " * 6
        + "".join(f"{name:>16}{'Redis':>8}{'ratio':>7}" for name in ("bytes per key", "restart, s", "its CPU, s"))
    )
    results = {}
    try:
        for kind in options.types:
            with temporary_directory(options.directory) as base:
                ours, theirs = (
                    measure(name, Path(base, name), kind, options.keys, options.idle_seconds)
                    for name in ("node", BASELINE)
                )
            results[kind] = {"redraft": ours._asdict(), "redis": theirs._asdict()}
            print(f"{kind:6}" + "".join(map(_columns, ours, theirs, (0, 2, 2))), flush=True)
    except (LoadError, OSError, ProcessError) as error:
        raise SystemExit(f"tools/bench: {error}") from None
    write_json(options.json, results)


def _columns(ours: float, theirs: float, digits: int) -> str:
    ratio = f"{ours / theirs:.2f}" if theirs > 0 else "-"
    return f"{ours:16.{digits}f}{theirs:8.{digits}f}{ratio:>7}"
