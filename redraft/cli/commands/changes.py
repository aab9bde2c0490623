"""`redraft changes SHARD`: print a shard's committed writes in log order.

A consumer that saves the index of the last entry it processed, and resumes with `--from` the next one, gets each change
exactly once. The exception is a cluster that loses committed entries (a power failure without `appendfsync always`, or
rolled-back disks) and reuses their indexes. So `--follow` checks on each new connection that the last printed change is
still in the log.

Exit status: as for `redraft status`; 1 if the cluster lost a printed change; 4 if the requested entries are not in the
log, or the node cannot confirm that its log is up to date.
"""

from __future__ import annotations

import sys
import time
from typing import Any

from redraft.cli.common.argument_types import non_negative
from redraft.cli.common.client import (
    Connector,
    NodeClient,
    RefusedError,
    add_node_options,
    credentials_of,
    maps,
    pairs,
    tls_of,
)
from redraft.cli.common.offline import format_time, json_bytes, print_json, words
from redraft.cli.common.parser import Parser
from redraft.cli.common.read_barrier import catch_up, shard_status
from redraft.errors import EXIT_REFUSED, EXIT_UNREACHABLE, UserError

BLOCK_MS = 5000
RETRY_DELAY_SECONDS = 0.5
"""The delay between connection attempts."""
TEMPORARY_REFUSALS = ("LOADING", "ERR this node has no replica")
"""The replies after which `--follow` looks for a replica again."""


def build_parser() -> Parser:
    """The argument parser of `redraft changes`."""
    parser = Parser(
        prog="redraft changes",
        description="Print a shard's committed writes in order.",
        examples=("redraft changes 1 --follow", "redraft changes 1 --from 501 --json"),
    )
    parser.add_argument("shard", type=int, nargs="?", default=1, help="the shard id (default: 1)")
    parser.add_argument(
        "--from", dest="first", type=non_negative, default=0, metavar="INDEX", help="start at this log index"
    )
    parser.add_argument("--follow", "-f", action="store_true", help="keep printing new writes until Ctrl-C")
    add_node_options(parser)
    parser.add_argument("--json", action="store_true", help="print one JSON object per line")
    return parser


def run(arguments: list[str]) -> int:
    """Run `redraft changes` and return the exit status. Raises UserError."""
    parser = build_parser()
    options = parser.parse_args(arguments)
    connector = Connector(options.node_address, credentials_of(options), tls_of(parser, options))
    with _connect_to_replica(connector, options.shard) as first_node:
        first = _start(connector, first_node, options.shard, options.first, follow=options.follow)
    node: NodeClient | None = None
    last: list[Any] | None = None
    is_verified, has_caught_up = True, False
    block = ["BLOCK", str(BLOCK_MS)] if options.follow else []
    while True:
        try:
            if node is None:
                node, is_verified = _connect_to_replica(connector, options.shard), last is None
            if last is not None and not is_verified:
                is_verified = _has_change(node, options.shard, last)
                continue
            found = node("REDRAFT", "CHANGES", str(options.shard), "FROM", first, *block)
        except UserError as error:
            is_temporary = error.exit_code == EXIT_UNREACHABLE or str(error).startswith(TEMPORARY_REFUSALS)
            if not (is_temporary and options.follow):
                raise
            if node is not None:
                node.close()
            node = None
            time.sleep(RETRY_DELAY_SECONDS)
            continue
        for change in found:
            _show(*change, as_json=options.json)
            first, last = str(change[0] + 1), change
        sys.stdout.flush()
        if not found and not options.follow:
            if has_caught_up:
                return 0
            catch_up(connector, node, options.shard)
            has_caught_up = True


def _connect_to_replica(connector: Connector, shard: int) -> NodeClient:
    """Connect to a node that holds the shard, preferring the one that was named. Raises UserError."""
    node = connector()
    status = shard_status(node, shard)
    if status["applied-index"] is not None:
        return node
    with node:
        table = pairs(node("REDRAFT", "TABLE"))
    replicas = next((row for row in maps(table["shards"]) if row["id"] == shard), status)["replicas"]
    addresses = [row["address"] for row in maps(table["nodes"]) if row["id"] in replicas]
    while True:
        node = connector(",".join(addresses))
        if len(addresses) < 2 or shard_status(node, shard)["applied-index"] is not None:
            return node
        node.close()  # its replica has halted, or has no data yet
        del addresses[0]


def _start(connector: Connector, node: NodeClient, shard: int, first: int, *, follow: bool) -> str:
    """The first FROM argument; `first` is 0 if none was given. Raises UserError if it is beyond the log."""
    if not first:
        return str(_end(node, shard)) if follow else "-"
    if first > _end(node, shard):
        catch_up(connector, node, shard)
        if first > (end := _end(node, shard)):
            raise UserError(
                f"--from {first} is beyond the log of shard {shard}, which ends at entry {end - 1}; the index"
                " may be from another shard or from before a restore",
                exit_code=EXIT_REFUSED,
            )
    return str(first)


def _has_change(node: NodeClient, shard: int, last: list[Any]) -> bool:
    """Whether the node's log contains the last printed change or is compacted beyond it; False if the log has not
    reached it yet. Raises UserError if a different entry has that index."""
    try:
        found = node("REDRAFT", "CHANGES", str(shard), "FROM", str(last[0]), "COUNT", "1", "BLOCK", str(BLOCK_MS))
    except RefusedError as error:
        if "GONE" in str(error):
            return True
        raise
    if found and found[0] != last:
        raise UserError(
            f"the cluster lost entry {last[0]}, which was already printed, and has reused its index; "
            "resynchronize from a full copy (redraft backup, redraft export)"
        )
    return bool(found)


def _end(node: NodeClient, shard: int) -> int:
    """The index that the next entry of a shard will have."""
    return int(shard_status(node, shard)["commit-index"]) + 1


def _show(index: int, time_ms: int, commands: list[list[Any]], *, as_json: bool) -> None:
    if as_json:
        fields = [{"database": number, "argv": [json_bytes(word) for word in argv]} for number, *argv in commands]
        print_json(index=index, time_ms=time_ms, commands=fields)
        return
    for number, *argv in commands:
        print(f"{index}  {format_time(time_ms)}  [{number}] {words(argv)}")
