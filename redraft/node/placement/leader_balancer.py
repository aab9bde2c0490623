"""Leaders are spread: each of a cluster's shards has a node that should lead it.

Theory. A leader has most of a shard's work, and elections know nothing of each other: after a start, or a node's death,
one node may lead everything. So each shard has a *home*, which follows from the config table (`cluster.replica_placement`). A
leader elsewhere hands over to the home, once it has led for a while and the home has what is committed. The nodes need
not agree on anything or store anything: each leader computes the home itself.

When a leader is lost, the home that the shard would have without it stands for election first. With many shards chance
alone would have some wait for a second election.

In a cluster with only one shard, leadership stays where it is. So it does while slots are to leave a shard or to come
to it: with another leader at either end, their keys would be copied anew.

Invariant: a node that hands over has led for `SETTLED_NS`, so an unstable home causes at most one hand-over in that
time.
"""

from __future__ import annotations

import logging
from contextlib import suppress

from redraft.cluster.replica_placement import homes
from redraft.ids import NO_NODE, GroupId, NodeId
from redraft.node.base.round_robin import Rota
from redraft.node.base.state import NodeState
from redraft.node.peers.clock_offsets import WallClocks
from redraft.node.shards.context import Side
from redraft.raft.errors import RaftError

log = logging.getLogger("redraft.cluster")

SETTLED_NS = 10_000_000_000
"""How long a node leads a shard before it hands that over, and how long it waits until it tries again."""

LOOK_TICKS = 5
"""Raft ticks between two checks of the shards; those that rest are checked in turns."""


class Balance:
    """What one node does so that leaders are spread."""

    def __init__(self, node: NodeState[Side], wall_clocks: WallClocks) -> None:
        self._node = node
        self._wall_clocks = wall_clocks
        self._ticks = 0
        self._rota = Rota()
        self._since_ns: dict[GroupId, int] = {}
        """Since when this node leads each shard, or has tried to hand it over last."""
        self._homes: tuple[int, dict[NodeId, dict[GroupId, NodeId]]] = (0, {})
        """The cached homes: the table version that they were computed for, and the homes by the node that is left
        out."""

    def homes(self, without: NodeId = NO_NODE) -> dict[GroupId, NodeId]:
        """The node that should lead each shard, leaving out the node `without`."""
        table = self._node.config.table
        if self._homes[0] != table.version:
            self._homes = table.version, {}
        if without not in self._homes[1]:
            staying = [node for node, record in table.nodes.items() if not record.leaving and node != without]
            self._homes[1][without] = homes(table.shards, staying)
        return self._homes[1][without]

    def tick(self) -> None:
        """A Raft tick: hand over the shards whose home is another node."""
        self._ticks = (self._ticks + 1) % LOOK_TICKS
        if self._ticks or len(self._node.sides) == 1:
            return
        now_ns = self._node.clock.monotonic_ns()
        moving = {group for move in self._node.config.table.moves.values() for group in (move.source, move.to)}
        for side in self._rota.take(self._node.sides, self._node.awake):
            group, raft = side.shard.group, side.shard.raft
            if raft.leader is None and raft.leader_id != NO_NODE:
                raft.successor = self.homes(raft.leader_id).get(group, NO_NODE)
            if not side.is_in_charge():
                self._since_ns.pop(group, None)
            elif now_ns - self._since_ns.setdefault(group, now_ns) >= SETTLED_NS and group not in moving:
                self._since_ns[group] = now_ns
                self.hand_over(side)

    def hand_over(self, side: Side) -> None:
        """Hand a shard that this node leads over to its home, if the home is up to date and its clock is right."""
        raft = side.shard.raft
        home = self.homes().get(side.shard.group, raft.id)
        if home == raft.id or self._wall_clocks.is_off(home):
            return
        if not any(heir == home and match >= raft.commit_index for match, heir in side.leadership.heirs(raft)):
            return
        log.info("shard %d: node %d is to lead, so that leaders are spread", side.shard.group, home)
        with suppress(RaftError):
            side.leadership.hand_over(raft, home)
