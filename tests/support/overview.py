"""A cluster in which every node lacks a shard, and its cluster view."""

from __future__ import annotations

from typing import Any

from redraft.cluster.view import ClusterView, decode_view
from support.fleet import RAFT_TICK_MS, Fleet, say
from support.shards import FourShardWorld, know_each_other, run_with_jobs

KEYS = {1: "b", 2: "c", 3: "d", 4: "a"}
"""A key of each shard."""
PLACEMENT = {1: (1, 2, 3), 2: (1, 2, 4), 3: (1, 3, 4), 4: (2, 3, 4)}


class ThreeReplicaWorld(FourShardWorld):
    """A node in a cluster of four shards with three replicas each."""

    copies = 3


def spread_fleet() -> Fleet:
    """Four nodes with the shards of `PLACEMENT`. Each leads the shard with its own number."""
    fleet = Fleet(4, world=ThreeReplicaWorld, heartbeat_interval=RAFT_TICK_MS)
    fleet[1].node.config.raft.campaign()
    for number in PLACEMENT:
        shard_ctx = fleet[number].node.shards[number - 1]
        shard_ctx.shard.raft.campaign()
        shard_ctx.activate()
    know_each_other(fleet)
    assert {group: each.replicas for group, each in fleet[1].node.config.metadata.shards.items()} == PLACEMENT
    return fleet


def ask(fleet: Fleet, node: int, line: str) -> Any:
    """Send a command to a node, and advance time until it replies."""
    client = fleet[node].connect()
    replies = say(fleet, client, line)
    for _ in range(200):
        if replies:
            return replies[0]
        run_with_jobs(fleet, RAFT_TICK_MS)
        replies = client.replies()
    raise AssertionError(f"no reply to {line}")


def view_at(fleet: Fleet, node: int) -> ClusterView:
    """Return the cluster view that a node gathers."""
    return decode_view(ask(fleet, node, "REDRAFT OVERVIEW"))
