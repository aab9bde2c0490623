"""Measure jobs per second with a crowd of blocked workers, on 8 shards and on one.

Each worker repeats a blocking command with a timeout of two seconds. Each producer pushes one job at a time, to one of
five queues. A round follows a second of warm-up, and results are the medians of interleaved rounds. With --producers 0
the workers only time out. `Late` is the longest that any reply took beyond the timeout.

    sidekiq   BRPOP on all queues, in a random order; a push is MULTI, SADD, LPUSH and EXEC
    pop       the same, and a push is LPUSH alone
    private   BRPOP on one queue and a key of the worker's own
    move      BLMOVE from one queue to a list of the worker's own
    mixed     workers of these kinds, and others that pop from one queue
    group     XREADGROUP on all streams, in one consumer group

    tools/bench workers --only sidekiq,move --workers 100 --nodes 3
"""

from __future__ import annotations

import argparse
import resource
import selectors
import socket
import time
from collections.abc import Callable
from contextlib import ExitStack, closing
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path
from random import Random
from statistics import median
from typing import NamedTuple

import hiredis

from benchmarks.common import (
    add_directory_option,
    add_json_option,
    exit_on_signals,
    make_parser,
    positive,
    subset_of,
    temporary_directory,
    write_json,
)
from benchmarks.load import LoadError, RefusedError, check_replies, encode
from benchmarks.systems import System, running_cluster
from benchmarks.workloads import Command

QUEUES = [f"queue:{number}" for number in range(5)]
SHARDS = 1, 8
TIMEOUT_SECONDS, WARM_UP_SECONDS = 2, 1


class Pattern(NamedTuple):
    """The commands of a job queue."""

    wait: Callable[[Random, int], Command]
    """Takes the worker's number."""
    push: Callable[[str], list[Command]] = lambda queue: [("LPUSH", queue, "job")]
    setup: tuple[Command, ...] = ()


def _pop_any(random: Random, worker: int) -> Command:
    return "BRPOP", *random.sample(QUEUES, len(QUEUES)), TIMEOUT_SECONDS


def _pop_one(random: Random, worker: int) -> Command:
    return "BRPOP", QUEUES[worker % len(QUEUES)], TIMEOUT_SECONDS


def _pop_private(random: Random, worker: int) -> Command:
    return "BRPOP", QUEUES[worker % len(QUEUES)], f"control:{worker}", TIMEOUT_SECONDS


def _move(random: Random, worker: int) -> Command:
    return "BLMOVE", QUEUES[worker % len(QUEUES)], f"working:{worker}", "RIGHT", "LEFT", TIMEOUT_SECONDS


def _read_group(random: Random, worker: int) -> Command:
    options = "COUNT", 1, "NOACK", "BLOCK", 1000 * TIMEOUT_SECONDS
    return "XREADGROUP", "GROUP", "workers", worker, *options, "STREAMS", *QUEUES, *">" * len(QUEUES)


PATTERNS = {
    "sidekiq": Pattern(
        _pop_any, lambda queue: [("MULTI",), ("SADD", "queues", queue), ("LPUSH", queue, "job"), ("EXEC",)]
    ),
    "pop": Pattern(_pop_any),
    "private": Pattern(_pop_private),
    "move": Pattern(_move),
    "mixed": Pattern(lambda random, worker: (_pop_any, _pop_one, _pop_private, _move)[worker % 4](random, worker)),
    "group": Pattern(
        _read_group,
        lambda queue: [("XADD", queue, "*", "job", 1)],
        tuple(("XGROUP", "CREATE", queue, "workers", "$", "MKSTREAM") for queue in QUEUES),
    ),
}


@dataclass(slots=True)
class _Client:
    socket: socket.socket
    next_request: Callable[[], list[Command]]
    is_worker: bool
    reader: hiredis.Reader = field(default_factory=hiredis.Reader)
    pending_replies: int = 0
    sent: float = 0.0

    def send(self) -> None:
        data, self.pending_replies = encode(self.next_request())
        self.sent = time.monotonic()
        self.socket.sendall(data)

    def read(self) -> int:
        """Return the number of jobs received."""
        if not (data := self.socket.recv(65536)):
            raise LoadError("the server closed the connection")
        self.reader.feed(data)
        jobs = 0
        while (reply := self.reader.gets()) is not False:
            if isinstance(reply, hiredis.ReplyError):
                raise RefusedError(f"error reply: {reply}")
            self.pending_replies -= 1
            if self.is_worker and reply is not None:
                jobs += len(reply) if isinstance(reply[0], list) else 1
        return jobs


def _run(selector: selectors.BaseSelector, seconds: float) -> tuple[int, float]:
    """Return the number of jobs completed, and the longest wait for a reply."""
    jobs, longest, end = 0, 0.0, time.monotonic() + seconds
    while (left := end - time.monotonic()) > 0:
        for key, _ in selector.select(left):
            jobs += key.data.read()
            if not key.data.pending_replies:
                longest = max(longest, time.monotonic() - key.data.sent)
                key.data.send()
    return jobs, max(longest, *[end - key.data.sent for key in selector.get_map().values()])


def measure(system: System, pattern: Pattern, options: argparse.Namespace) -> dict[str, float]:
    """Run one round."""
    random = Random(1)
    check_replies(system.port, [("FLUSHALL",), *pattern.setup])

    def request(number: int) -> list[Command]:
        return [pattern.wait(random, number)] if number < options.workers else pattern.push(random.choice(QUEUES))

    with ExitStack() as stack:
        selector = stack.enter_context(closing(selectors.DefaultSelector()))
        for number in range(options.workers + options.producers):
            port = system.servers[number % len(system.servers)].port
            opened = stack.enter_context(socket.create_connection(("127.0.0.1", port)))
            client = _Client(opened, partial(request, number), is_worker=number < options.workers)
            selector.register(opened, selectors.EVENT_READ, client)
            client.send()
        _run(selector, min(WARM_UP_SECONDS, options.seconds))
        before = system.cpu_seconds()
        jobs, longest = _run(selector, options.seconds)
        cores = (system.cpu_seconds() - before) / options.seconds
    check_replies(system.port, [("FLUSHALL",)])
    system.end_round()
    return {"per_second": jobs / options.seconds, "cores": cores, "late_s": max(0, longest - TIMEOUT_SECONDS)}


def main(argv: list[str]) -> None:
    """Run the benchmark."""
    parser = make_parser("workers", __doc__)
    add = parser.add_argument
    add("--only", type=subset_of(PATTERNS), default=[*PATTERNS], help=f"any of {', '.join(PATTERNS)}")
    add("--workers", type=positive(int), default=1000, help="default: %(default)s")
    add("--producers", type=int, default=50, help="default: %(default)s")
    add("--nodes", type=positive(int), default=1, help="default: %(default)s")
    add("--seconds", type=positive(float), default=4, help="duration of a round (default: %(default)s)")
    add("--rounds", type=positive(int), default=3, help="default: %(default)s")
    add_directory_option(parser)
    add_json_option(parser)
    options = parser.parse_args(argv)
    resource.setrlimit(resource.RLIMIT_NOFILE, (resource.getrlimit(resource.RLIMIT_NOFILE)[1],) * 2)
    exit_on_signals()
    results = []
    print(f"{'':10}{'shards':>7}{'jobs/s':>9}{'cores':>7}{'CPU µs/job':>12}{'late, s':>9}")
    with temporary_directory(options.directory) as base, ExitStack() as stack:
        systems = [stack.enter_context(running_cluster(Path(base, str(each)), options.nodes, each)) for each in SHARDS]
        for name in options.only:
            rounds = [[measure(system, PATTERNS[name], options) for system in systems] for _ in range(options.rounds)]
            for shards, *rows in zip(SHARDS, *rounds, strict=True):
                row = {figure: median(each[figure] for each in rows) for figure in rows[0]}
                results.append({"pattern": name, "shards": shards, **row})
                cpu_us = row["per_second"] and 1e6 * row["cores"] / row["per_second"]
                figures = f"{row['per_second']:9,.0f}{row['cores']:7.2f}{cpu_us:12,.0f}{row['late_s']:9.2f}"
                print(f"{name:10}{shards:7}{figures}", flush=True)
    write_json(options.json, results)
