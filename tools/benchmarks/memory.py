"""Compare memory per key and restart time with Redis, for small values of each type.

Strings have 100 bytes and a TTL; collections have ten short members. Memory is the growth of the process's RSS, read
after an idle period. The server is then killed with SIGKILL, and the restart is timed until it answers. Redis restarts
from its AOF. redraft flushes while idle, so use `--idle-seconds 0` to include log replay.

    tools/bench memory --keys 2000000 --types hash zset
"""

from __future__ import annotations

import shutil
import time
from typing import NamedTuple

import hiredis

from benchmarks.common import (
    add_directory_option,
    add_json_option,
    cpu_seconds,
    exit_on_signals,
    make_parser,
    write_json,
)
from benchmarks.node import AOF, REDRAFT, BenchError, Client, Server, positive, temporary_servers

COMMANDS = {"string": "SET", "hash": "HSET", "set": "SADD", "zset": "ZADD", "list": "RPUSH"}
MEMBERS = 10
PIPELINE = 1000


class Result(NamedTuple):
    """The figures of one server for one type."""

    bytes_per_key: float
    restart_seconds: float
    restart_cpu_seconds: float


def creating_command(kind: str, number: int) -> bytes:
    """Return the encoded command that creates one key."""
    words = [COMMANDS[kind], f"key:{number:07}"]
    if kind == "string":
        words += [str(number).ljust(100, "."), "EX", "86400"]
    else:
        for index in range(MEMBERS):
            if kind in ("hash", "zset"):
                words.append(f"name:{index}" if kind == "hash" else str(index))
            words.append(f"m:{number + index:08}")
    return hiredis.pack_command(tuple(words))


def measure(server: Server, kind: str, keys: int, idle_seconds: float) -> Result:
    """Fill a new server, then kill and restart it. Its data is removed afterwards."""
    server.start()
    client, empty_bytes = Client(server.port), server.memory_bytes()
    with client.socket:
        for first in range(0, keys, PIPELINE):
            numbers = range(first, min(keys, first + PIPELINE))
            client.socket.sendall(b"".join(creating_command(kind, number) for number in numbers))
            for _ in numbers:
                if (reply := client.read()) not in (b"OK", MEMBERS):
                    raise BenchError(f"{COMMANDS[kind]} failed at {server.name}: {reply!r}")
    time.sleep(idle_seconds)
    bytes_per_key = (server.memory_bytes() - empty_bytes) / keys
    server.kill()
    result = Result(bytes_per_key, server.start(), cpu_seconds(server.pid))
    client = Client(server.port)
    with client.socket:
        if (found := client.ask(b"DBSIZE")) != keys:
            raise BenchError(f"{server.name} has {found!r} of {keys} keys after the restart")
    server.kill()
    shutil.rmtree(server.directory)
    return result


def main(argv: list[str]) -> None:
    """Run the benchmark."""
    parser = make_parser("memory", __doc__)
    parser.add_argument("--keys", type=positive, default=200_000, help="keys per type (default: 200000)")
    parser.add_argument("--types", nargs="+", choices=COMMANDS, default=list(COMMANDS), help="default: all")
    parser.add_argument("--idle-seconds", type=float, default=3, help="pause after the last write (default: 3)")
    add_directory_option(parser)
    add_json_option(parser)
    options = parser.parse_args(argv)
    if not options.idle_seconds >= 0:
        parser.error("--idle-seconds must not be negative")
    if shutil.which("redis-server") is None:
        parser.error("redis-server is not on PATH")
    exit_on_signals()
    print(
        " " * 6
        + "".join(f"{name:>16}{'Redis':>8}{'ratio':>7}" for name in ("bytes per key", "restart, s", "its CPU, s"))
    )
    results = {}
    try:
        with temporary_servers(options.directory, [REDRAFT, AOF], []) as servers:
            for kind in options.types:
                ours, theirs = (measure(server, kind, options.keys, options.idle_seconds) for server in servers)
                results[kind] = {"redraft": ours._asdict(), "redis": theirs._asdict()}
                print(f"{kind:6}" + "".join(map(_columns, ours, theirs, (0, 2, 2))), flush=True)
    except BenchError as error:
        raise SystemExit(f"tools/bench: {error}") from None
    write_json(options.json, results)


def _columns(ours: float, theirs: float, digits: int) -> str:
    ratio = f"{ours / theirs:.2f}" if theirs > 0 else "-"
    return f"{ours:16.{digits}f}{theirs:8.{digits}f}{ratio:>7}"
