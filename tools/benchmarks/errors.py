"""Compare the CPU cost of invalid and inline commands with that of valid pipelines.

Nodes run without sockets and with in-memory logs. The result is CPU time per command, from request bytes to reply
bytes, summed over all nodes. Each test runs once per round and its minimum is reported, which keeps ratios stable on a
noisy machine.

    tools/bench errors
    tools/bench errors --pipeline 16 --clients 50
    tools/bench errors --tests MOVED,NOAUTH  # select tests by name prefix
"""

from __future__ import annotations

import time
from collections.abc import Callable
from itertools import product

from benchmarks.common import (
    make_parser,
)
from redraft.shard.entry import pack
from support.fleet import Fleet

TARGETS = {"one node": (1, 1), "a follower": (3, 2)}
"""Cluster size and the id of the node that receives the commands."""


def arrays(*lines: str) -> Callable[[int], bytes]:
    """Return a function from pipeline index to RESP command. It cycles through `lines`; `{}` becomes the index."""
    return lambda place: pack(tuple(lines[place % len(lines)].format(f"{place:06}").encode().split()))


def inline(line: str) -> Callable[[int], bytes]:
    """Like `arrays`, but for an inline command."""
    return lambda place: line.format(f"{place:06}").encode()


BASELINES = {
    "GET": arrays("GET key:{}"),
    "SET": arrays("SET key:{} xxx"),
    "GET and STRLEN": arrays("GET key:{}", "STRLEN key:{}"),
    "SET and GET": arrays("SET key:{} xxx", "GET key:{}"),
    "SELECT": arrays("SELECT 0"),
}
"""Valid pipelines that serve as baselines."""
SLOW_PATHS = {
    "unknown command, the same": ("GET", arrays("NOSUCH key")),
    "unknown commands that differ": ("GET", arrays("NOSUCH{0} key:{0} value")),
    "unknown sub-command": ("GET", arrays("CLIENT NOSUCH{0} key")),
    "unknown commands between GETs": ("GET and STRLEN", arrays("GET key:{}", "NOSUCH key:{}")),
    "unknown commands between SETs": ("SET and GET", arrays("SET key:{} xxx", "NOSUCH key:{}")),
    "wrong arity": ("GET", arrays("GET key:{} more")),
    "wrong arity, commands that differ": ("GET", arrays("GET key:{} more", "SET key:{}", "HGET key:{}")),
    "wrong arity between GETs": ("GET and STRLEN", arrays("GET key:{}", "GET key:{} more")),
    "NOAUTH": ("GET", arrays("GET key:{}")),
    "NOAUTH, commands that differ": ("GET", arrays("GET key:{}", "SET key:{} value", "INCR key:{}")),
    "MOVED": ("GET", arrays("GET key:{}")),
    "WRONGTYPE": ("GET", arrays("LLEN key:{}")),
    "WRONGTYPE between GETs": ("GET and STRLEN", arrays("GET key:{}", "LLEN key:{}")),
    "not an integer": ("GET", arrays("GETRANGE key:{} a b")),
    "syntax error of a write": ("SET", arrays("SET key:{} value NOSUCH")),
    "SELECT with an invalid index": ("SELECT", arrays("SELECT x")),
    "PING": ("GET", arrays("PING")),
    "inline GET": ("GET", inline("GET key:{}\r\n")),
    "inline SET": ("SET", inline("SET key:{} xxx\r\n")),
    "inline PING": ("GET", inline("PING\r\n")),
    "lines of `x`": ("GET", inline("x\n")),
    "NOAUTH, lines of `x`": ("GET", inline("x\n")),
}
"""Baseline and generator for each test. NOAUTH clients are unauthenticated; MOVED clients request redirects."""
TESTS = {**{name: (name, test) for name, test in BASELINES.items()}, **SLOW_PATHS}


class Target:
    """A cluster with a password, and clients of one of its nodes."""

    def __init__(self, size: int, node: int, clients: int, pipeline: int) -> None:
        self._fleet = fleet = Fleet(size, requirepass="secret")
        fleet.elect()
        self._world = fleet[node]
        self._pipeline = pipeline
        self._unauthenticated = [self._world.connect() for _ in range(clients)]
        self._authenticated = [self._world.connect() for _ in range(clients)]
        self._redirected = [self._world.connect() for _ in range(clients)]
        for client in self._authenticated:
            client.ask("AUTH secret")
        for client in self._redirected:
            client.ask("AUTH secret", "CLIENT REDIRECT moved")
        self._authenticated[0].ask(*(f"SET key:{place:06} xxx" for place in range(pipeline)))
        fleet.settle()
        for client in (*self._authenticated, *self._redirected):
            assert set(client.replies()) == {b"OK"}
        for world in fleet.worlds.values():
            world._check = lambda: None  # type: ignore[method-assign]

    def command_ns(self, test: str) -> float:
        """Send one pipeline per client and return the CPU nanoseconds per command."""
        clients = {"NOAUTH": self._unauthenticated, "MOVED": self._redirected}.get(
            test.partition(",")[0], self._authenticated
        )
        data = b"".join(map(TESTS[test][1], range(self._pipeline)))
        for client in clients:
            client.raw = b""
            client.send(data)
        began_ns = time.thread_time_ns()
        self._fleet.settle()
        took_ns = time.thread_time_ns() - began_ns
        assert all(len(client.replies()) == self._pipeline for client in clients), test
        return took_ns / (len(clients) * self._pipeline)


def main(argv: list[str]) -> None:
    """Run the benchmark and print a table."""
    parser = make_parser("errors", __doc__)
    parser.add_argument("--tests", default="", help="comma-separated name prefixes; baselines always run")
    parser.add_argument("--clients", type=int, default=3)
    parser.add_argument("--pipeline", type=int, default=300)
    parser.add_argument("--rounds", type=int, default=30)
    options = parser.parse_args(argv)
    tests = [test for test in TESTS if test in BASELINES or test.startswith(tuple(options.tests.split(",")))]
    targets = [Target(size, node, options.clients, options.pipeline) for size, node in TARGETS.values()]
    times: dict[str, list[list[float]]] = {test: [] for test in tests}
    for _, test in product(range(options.rounds), tests):
        times[test].append([place.command_ns(test) for place in targets])
    best_ns = {test: [min(column) for column in zip(*rounds, strict=True)] for test, rounds in times.items()}
    print("| pipeline | baseline |", *(f"{place}, µs | ratio |" for place in TARGETS))
    print("|---" * (2 + 2 * len(TARGETS)) + "|")
    for test, row in best_ns.items():
        fast = TESTS[test][0]
        cells = [f"{ns / 1000:.1f} | {ns / fast_ns:.1f} |" for ns, fast_ns in zip(row, best_ns[fast], strict=True)]
        print(f"| {test} | {'' if fast == test else fast} |", *cells)
