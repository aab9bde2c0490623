"""`redraft top`: a live view of a cluster's nodes, load, request latency and shard leadership.

If the output is not a terminal, one sample is printed. Exit status: as for `redraft health`, but 3 if no node is
reachable.
"""

from __future__ import annotations

import sys
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from typing import Any

from redraft.cli.common.argument_types import duration
from redraft.cli.common.client import Connector, Tls, add_node_options, credentials_of, tls_of
from redraft.cli.common.health_check import STATUSES, HealthReport, check_cluster
from redraft.cli.common.parser import Parser
from redraft.cli.common.survey import MAX_PARALLEL_QUERIES, Connect, peer_connector, read_overview
from redraft.cli.common.tables import format_table, size
from redraft.cluster.view import ClusterView
from redraft.common.request_latency import STAGES
from redraft.errors import UserError

INTERVAL_SECONDS = 2.0
CLEAR = "\x1b[H\x1b[J"
"""The escape sequence that clears a terminal."""


def build_parser() -> Parser:
    """The argument parser of `redraft top`."""
    parser = Parser(
        prog="redraft top",
        description="Show a live view of nodes, shard leadership, throughput and latency. Press Ctrl-C to exit.",
        examples=("redraft top -a localhost:7001",),
    )
    parser.add_argument(
        "--every", type=duration, metavar="SECONDS", help=f"the refresh interval (default: {INTERVAL_SECONDS})"
    )
    add_node_options(parser)
    return parser


def run(words: list[str]) -> int:
    """Run `redraft top` and return the exit status. Raises UserError."""
    parser = build_parser()
    options = parser.parse_args(words)
    if options.every and not sys.stdout.isatty():
        print("redraft: --every needs a terminal; printing one sample", file=sys.stderr)
    tls = tls_of(parser, options)
    connector = Connector(options.node_address, credentials_of(options), tls)
    while True:
        found, lines = _sample(connector, tls)
        if not sys.stdout.isatty():
            print("\n".join(lines))
            return STATUSES[found.state]
        print(CLEAR + "\n".join(lines), flush=True)
        time.sleep(options.every or INTERVAL_SECONDS)


def _sample(connector: Connector, tls: Tls | None) -> tuple[HealthReport, list[str]]:
    """Sample the cluster, and return its health and the lines to display. Raises UserError."""
    with connector() as node:
        connect = peer_connector(node, tls)
        found = check_cluster(node, connect)
        overview = read_overview(node)  # only a node can reach the gateways
    assert found.view is not None
    shards = found.view.shards
    leads = Counter(shard.leader for shard in shards)

    def row(member: dict[str, Any]) -> dict[str, Any]:
        info = _info(connect, member["address"]) if member["answers"] else {}
        return {
            "node": member["id"],
            "address": member["address"],
            "role": member["role"],
            "leads": f"{leads[member['id']]} of {len(shards)}",
            "commands/s": info.get("instantaneous_ops_per_sec"),
            "clients": info.get("connected_clients"),
            "memory": size(int(info["used_memory"])) if info else None,
            "behind": member["lag"],
        }

    with ThreadPoolExecutor(MAX_PARALLEL_QUERIES) as pool:
        rows = list(pool.map(row, found.nodes))
    return found, [
        f"{time.strftime('%H:%M:%S')}  {found.status_line()}",
        "",
        *format_table(rows),
        *latency_lines(found.view, overview),
    ]


def latency_lines(view: ClusterView, overview: ClusterView | None = None) -> list[str]:
    """A table of the recent requests at each node and at the gateways of `overview`; empty if none."""
    sources = {str(each.member.id): each.usage.latency for each in view.nodes if each.usage is not None}
    if overview is not None:
        sources |= {f"gateway-{number}": latency for number, latency in overview.gateway_latency.items()}
    rows = [
        {
            "node": name,
            "kind": kind,
            "requests": each.requests,
            "p50-ms": f"{each.p50_seconds * 1000:.2f}",
            "p99-ms": f"{each.p99_seconds * 1000:.2f}",
            "max-ms": f"{each.max_seconds * 1000:.2f}",
            **{stage: f"{each.shares[stage]:.0%}" if each.shares else None for stage in STAGES},
        }
        for name, latency in sources.items()
        for kind, each in latency.items()
    ]
    return ["", *format_table(rows)] if rows else []


def _info(connect: Connect, address: str) -> dict[str, str]:
    """A node's INFO fields; empty if it is unreachable."""
    try:
        with connect(address) as node:
            lines = node("INFO", "clients", "memory", "stats").decode().splitlines()
    except UserError:
        return {}
    return dict(line.split(":", 1) for line in lines if ":" in line)
