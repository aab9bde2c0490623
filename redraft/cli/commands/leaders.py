"""`redraft transfer-leader` and `balance-leaders`. Nodes only start a transfer, so both wait for the result."""

from __future__ import annotations

import time
from contextlib import suppress
from typing import NamedTuple

from redraft.cli.common.client import CommandSender, RefusedError, pairs
from redraft.cli.common.versions import read_shards, read_table
from redraft.cluster.replica_placement import preferred_leaders
from redraft.error_codes import UNFIT_LEADER
from redraft.errors import EXIT_UNKNOWN_OUTCOME, UserError
from redraft.ids import GroupId, NodeId

TRANSFER_SECONDS = 10.0
"""How long to wait without progress."""
POLL_SECONDS = 0.1


class _Placement(NamedTuple):
    replicas: tuple[NodeId, ...]


def transfer_leader(node: CommandSender, target: int) -> None:
    """Make `target` the leader of the only shard. Raises UserError."""
    node("REDRAFT", "TRANSFER", str(target))
    deadline = time.monotonic() + TRANSFER_SECONDS
    while pairs(node("REDRAFT", "STATUS"))["leader-id"] != target:
        if time.monotonic() >= deadline:
            raise UserError("leadership transfer timed out; see redraft members", exit_code=EXIT_UNKNOWN_OUTCOME)
        time.sleep(POLL_SECONDS)


def balance_leaders(node: CommandSender) -> None:
    """Transfer every shard to its preferred leader. Raises UserError."""
    try:
        node("REDRAFT", "BALANCE-LEADERS")
    except RefusedError as error:
        if not UNFIT_LEADER.matches(error):  # such a node may recover in time
            raise
    fewest, deadline = None, 0.0
    while pending := _pending_transfers(node):
        if fewest is None or len(pending) < fewest:
            fewest, deadline = len(pending), time.monotonic() + TRANSFER_SECONDS
        if time.monotonic() >= deadline:
            listed = ", ".join(f"shard {shard} to node {target}" for shard, target in pending.items())
            raise UserError(
                f"leadership did not move in time: {listed}; see redraft status", exit_code=EXIT_UNKNOWN_OUTCOME
            )
        time.sleep(POLL_SECONDS)
        with suppress(RefusedError):  # a shard is between leaders, or its preferred one is unfit
            node("REDRAFT", "BALANCE-LEADERS")  # a leader skips the transfer while the target lags


def _pending_transfers(node: CommandSender) -> dict[GroupId, NodeId]:
    """The preferred leader of each shard that has slots and another leader."""
    table = read_table(node)
    placements = {shard["id"]: _Placement(tuple(shard["replicas"])) for shard in table["shards"]}
    preferred = preferred_leaders(placements, [each["id"] for each in table["nodes"] if not each["leaving"]])
    leaders = {shard["id"]: shard["leader-id"] for shard in read_shards(node) if shard["slots"]}
    return {shard: target for shard, target in preferred.items() if leaders.get(shard, target) != target}
