"""`redraft check perf`: measure and assess a running cluster's write performance from this machine.

Several clients write small values for a few seconds, each with one write in flight. The keys have random names and are
deleted afterwards. Exit status: 0 passed; 1 writes were slow or rejected; 2 usage error; 3 no node is reachable; 4 the
node rejected another command.
"""

from __future__ import annotations

import selectors
import statistics
import time
import uuid

from redraft.cli.common.argument_types import duration
from redraft.cli.common.client import (
    TIMEOUT_SECONDS,
    Connector,
    add_node_options,
    credentials_of,
    tls_of,
)
from redraft.cli.common.parser import Parser
from redraft.cli.common.survey import read_overview
from redraft.cluster.live_copies import PRIMARY
from redraft.cluster.view_assembly import describe_unavailable
from redraft.errors import EXIT_UNREACHABLE, UserError
from redraft.resp.client import ErrorReply
from redraft.shard.entry import pack

VALUE_BYTES = 100
SLOW_MS = 100.0
"""The p99 write latency above which the check fails."""
SLOW_FSYNC_MS = 10.0


def build_parser() -> Parser:
    """The argument parser of `redraft check`."""
    parser = Parser(
        prog="redraft check",
        description="Measure the write performance of a running cluster.",
        examples=("redraft check perf -a localhost:7001",),
    )
    parser.add_argument("what", choices=["perf"], metavar="perf", help="measure write throughput and latency")
    parser.add_argument("--clients", type=int, default=50, help="concurrent clients (default: %(default)s)")
    parser.add_argument("--seconds", type=duration, default=5.0, help="the duration of the test (default: %(default)s)")
    add_node_options(parser)
    return parser


def run(words: list[str]) -> int:
    """Run `redraft check` and return the exit status. Raises UserError."""
    parser = build_parser()
    options = parser.parse_args(words)
    if options.clients < 1:
        parser.error("--clients must be at least 1")
    connector = Connector(options.node_address, credentials_of(options), tls_of(parser, options))
    with connector() as node:
        view = read_overview(node)
    if view is not None and any(shard.slots and not shard.has_quorum for shard in view.shards):
        # The random keys could miss these shards.
        raise UserError(f"{'; '.join(describe_unavailable(view.shards))}; see redraft status")
    if view is not None and view.replication.role != PRIMARY:
        raise UserError(f"this check writes, so run it at the primary; this cluster's role is {view.replication.role}")
    one = _writes(connector, 1, min(1.0, options.seconds / 3))
    many = _writes(connector, options.clients, options.seconds)
    alone_ms, p50_ms = statistics.median(one), statistics.median(many)
    seconds = max(options.seconds, sum(many) / options.clients / 1000)  # The last writes end after the deadline.
    p99_ms = sorted(many)[len(many) * 99 // 100]
    print(f"one client:  p50 {alone_ms:.1f} ms")
    print(
        f"{options.clients} clients: {len(many) / seconds:,.0f} writes/s, p50 {p50_ms:.1f} ms, p99 {p99_ms:.1f} ms, "
        f"max {max(many):.0f} ms"
    )
    problems = []
    if alone_ms > SLOW_FSYNC_MS:
        problems.append(f"a single write takes {alone_ms:.1f} ms; check fsync time and network latency")
    if p99_ms > SLOW_MS:
        problems.append(f"p99 write latency exceeds {SLOW_MS:.0f} ms; check for other load on the machines")
    for sentence in problems:
        print(f"slow: {sentence}")
    if not problems:
        print("well")
    return 1 if problems else 0


def _writes(connector: Connector, clients: int, seconds: float) -> list[float]:
    """Run the write load and return the latency of each write in ms. Raises UserError."""
    name, latencies_ms = uuid.uuid4().hex, list[float]()
    nodes = [connector() for _ in range(clients)]
    keys = [f"redraft:check:{name}:{number}" for number in range(clients)]
    commands = [pack((b"SET", key.encode(), b"x" * VALUE_BYTES, b"EX", b"60")) for key in keys]
    try:
        with selectors.DefaultSelector() as selector:
            sent_at = [0.0] * clients
            for number, node in enumerate(nodes):
                selector.register(node.detach(), selectors.EVENT_READ, number)
                sent_at[number] = time.monotonic()
                node.send(commands[number])
            end, in_flight = time.monotonic() + seconds, clients
            while in_flight:
                if not (ready := selector.select(TIMEOUT_SECONDS)):
                    raise UserError(f"no write was answered for {TIMEOUT_SECONDS:.0f} s", exit_code=EXIT_UNREACHABLE)
                for key, _ in ready:
                    number = key.data
                    reply = nodes[number].read()
                    if isinstance(reply, ErrorReply):
                        raise UserError(f"a write was refused: {reply}")
                    now = time.monotonic()
                    latencies_ms.append((now - sent_at[number]) * 1000)
                    if now < end:
                        sent_at[number] = now
                        nodes[number].send(commands[number])
                    else:
                        in_flight -= 1
        for node, name in zip(nodes, keys, strict=True):
            node("DEL", name)
    finally:
        for node in nodes:
            node.close()
    return latencies_ms
