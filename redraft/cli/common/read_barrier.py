"""Waits until a replica's log has every acknowledged write of its shard.

A plain read does not prove this: under `read-consistency stale` any replica answers it, and a lagging follower forwards
it to the leader. So the replica's commit index is compared with the leader's.
"""

from __future__ import annotations

import sys
import time
from itertools import count
from typing import Any

from redraft.cli.common.client import Connector, NodeClient, maps, pairs, read_ranges
from redraft.cli.common.versions import read_all_shards, upgrade_needed
from redraft.errors import EXIT_REFUSED, UserError
from redraft.slots import in_ranges, key_slot

CATCH_UP_SECONDS = 10.0
POLL_SECONDS = 0.05


def shard_status(node: NodeClient, shard: int) -> dict[str, Any]:
    """A shard's row of REDRAFT SHARDS. Raises UserError."""
    rows = {row["id"]: row for row in read_all_shards(node)}
    if not rows:
        raise upgrade_needed(node, f"the version at {node.address} does not support changes")
    if shard not in rows:
        raise UserError(f"there is no shard {shard}; the shards are 1 to {len(rows)}", exit_code=EXIT_REFUSED)
    return rows[shard]


def catch_up(connector: Connector, node: NodeClient, shard: int) -> None:
    """Wait until the node has committed the shard's acknowledged writes. Raises UserError."""
    try:
        target = _read_index(connector, node, shard)
        deadline = time.monotonic() + CATCH_UP_SECONDS
        while (own := shard_status(node, shard)["commit-index"]) < target:
            if time.monotonic() > deadline:
                raise UserError(f"the node is at entry {own}, its leader at {target}", exit_code=EXIT_REFUSED)
            time.sleep(POLL_SECONDS)
    except UserError as error:
        raise UserError(
            f"{error}; the log at {node.address} may lack the latest changes", exit_code=error.exit_code
        ) from error


def _read_index(connector: Connector, node: NodeClient, shard: int) -> int:
    """The leader's commit index, or the node's own, with a warning, if only the node can reach the leader."""
    _read_at_leader(node, shard)
    own, identity = shard_status(node, shard), pairs(node("REDRAFT", "STATUS"))
    if own["leader-id"] == identity["node-id"]:
        return int(own["commit-index"])
    addresses = {row["id"]: row["address"] for row in maps(pairs(node("REDRAFT", "TABLE"))["nodes"])}
    if not (address := addresses.get(own["leader-id"])):
        raise UserError(f"shard {shard} has no leader", exit_code=EXIT_REFUSED)
    try:
        with connector(address) as leader:
            if pairs(leader("REDRAFT", "STATUS"))["cluster-id"] != identity["cluster-id"]:
                raise UserError(f"{address} belongs to another cluster", exit_code=EXIT_REFUSED)
            return int(shard_status(leader, shard)["commit-index"])
    except UserError as error:  # For example, behind a tunnel.
        if b"stale" in node("CONFIG", "GET", "read-consistency"):
            raise UserError(str(error), exit_code=EXIT_REFUSED) from error
        print(f"redraft: {error}; cannot check whether {node.address} lags behind its leader", file=sys.stderr)
        return int(own["commit-index"])


def _read_at_leader(node: NodeClient, shard: int) -> None:
    """Confirm the node's leader by a watched transaction, which is linearizable under any `read-consistency`."""
    if slots := in_ranges(read_ranges([shard_status(node, shard)["slots"].encode()])):
        key = next(key for key in (b"%d" % number for number in count()) if key_slot(key) in slots)
        node("EXISTS", key)  # A follower with linearizable reads waits here for its read index.
        node("WATCH", key)
        node("MULTI")
        node("EXISTS", key)
        node("EXEC")
