"""Balances shard leadership across nodes.

Leaders do most of a shard's work, and elections are independent, so after a start or a failure one node may lead
everything. Each shard therefore has a preferred leader, derived from the cluster metadata
(`cluster.replica_placement`). Any other leader transfers leadership to it once it has led for a while and the preferred
leader has caught up. Each node computes this itself, so no coordination or stored state is needed.

When a leader fails, the preferred leader among the remaining nodes campaigns first. With many shards, random timeouts
alone would leave some needing a second election.

Leadership is not balanced in a single-shard cluster, nor for a shard with a pending migration, where a leader change at
either end would restart the copy, nor for one whose leader an operator chose (`leader_transfer`).

A slow node (`node.peers.slow_nodes`) transfers all its groups to faster ones, without these exceptions, and is given
none until it has recovered. The other shards stay where they are. With a single shard, it then asks for that back.

Invariant: a node leads for `MIN_TENURE_NS` before balancing, so an unstable preferred leader causes at most one
transfer in that time.
"""

from __future__ import annotations

import logging
from contextlib import suppress

from redraft.cluster.replica_placement import preferred_leaders
from redraft.error_codes import UNFIT_LEADER
from redraft.errors import CommandError
from redraft.ids import NO_NODE, GroupId, NodeId, Term
from redraft.node.connections import NodeConnections
from redraft.node.shard_context import ShardContext
from redraft.raft.errors import RaftError
from redraft.sharding.placement.leader_transfer import HAND_OVER

log = logging.getLogger("redraft.cluster")

MIN_TENURE_NS = 10_000_000_000
"""Minimum time as leader before a transfer, and the interval between attempts."""

CHECK_INTERVAL_TICKS = 5
"""Raft ticks between checks."""


class LeaderBalancer:
    """Transfers the shards that this node leads to their preferred leaders."""

    def __init__(self, node: NodeConnections[ShardContext]) -> None:
        self._node = node
        node.scheduler.every(CHECK_INTERVAL_TICKS, self.tick)
        self._unsettled: dict[ShardContext, None] = {}
        """The shards that have a new leader or new metadata, or that this node leads in place of another."""
        node.slots_changed.subscribe(lambda: self._unsettled.update(dict.fromkeys(node.shards)))
        self._since_ns: dict[GroupId, int] = {}
        """When this node became each shard's leader or last attempted a transfer."""
        self._preferred_leaders: tuple[int, dict[NodeId, dict[GroupId, NodeId]]] = (0, {})
        """Cache: the metadata version, and the preferred leaders for each excluded node."""
        self._resigned_term = Term(0)
        """The term in which this node last gave up the first shard because it was slow."""
        node.network.slow_nodes.found_slow.subscribe(self._resign_all)
        node.network.slow_nodes.recovered.subscribe(self._take_back)

    def add_shard(self, shard_ctx: ShardContext) -> None:
        """Follow a shard's leader."""
        shard_ctx.leadership.changed.subscribe(lambda: self._unsettled.setdefault(shard_ctx))

    def preferred_leaders(self, without: NodeId = NO_NODE) -> dict[GroupId, NodeId]:
        """Return each shard's preferred leader, excluding the node `without`."""
        table = self._node.config.metadata
        if self._preferred_leaders[0] != table.version:
            self._preferred_leaders = table.version, {}
        if without not in self._preferred_leaders[1]:
            staying = [node for node, record in table.nodes.items() if not record.leaving and node != without]
            self._preferred_leaders[1][without] = preferred_leaders(table.listed_shards(), staying)
        return self._preferred_leaders[1][without]

    def tick(self) -> None:
        """Transfer the shards whose preferred leader is another node."""
        if not (self._unsettled and self._node.is_sharded()):
            return
        now_ns = self._node.clock.monotonic_ns()
        moving = {group for move in self._node.config.metadata.moves.values() for group in (move.source, move.to)}
        for shard_ctx in [*self._unsettled]:
            group = shard_ctx.shard.group
            raft = shard_ctx.shard.raft
            if raft.leader is None and raft.leader_id != NO_NODE:
                raft.successor = self.preferred_leaders(raft.leader_id).get(group, NO_NODE)
            if not shard_ctx.is_effective_leader() or shard_ctx.leadership.is_pinned():
                self._since_ns.pop(group, None)
            elif now_ns - self._since_ns.setdefault(group, now_ns) >= MIN_TENURE_NS and group not in moving:
                self._since_ns[group] = now_ns
                self.transfer_leadership(shard_ctx)
            if raft.leader is None or (
                group in self._since_ns and self.preferred_leaders().get(group, raft.id) == raft.id
            ):
                del self._unsettled[shard_ctx]

    def balance_on_request(self, shard_ctx: ShardContext) -> None:
        """Unpin a shard and transfer it to its preferred leader. Raises CommandError if that node is unfit to lead."""
        shard_ctx.leadership.pinned_term = Term(0)
        self._unsettled.setdefault(shard_ctx)
        if drawback := self.transfer_leadership(shard_ctx):
            group = shard_ctx.shard.group
            message = UNFIT_LEADER.message(group, node=self.preferred_leaders()[group], reason=drawback)
            raise CommandError(f"ERR {message}")

    def transfer_leadership(self, shard_ctx: ShardContext) -> str:
        """Transfer a shard to its preferred leader, if that node has caught up and is fit to lead. Returns why it is
        unfit, or an empty string."""
        raft = shard_ctx.shard.raft
        group = shard_ctx.shard.group
        preferred = self.preferred_leaders().get(group, raft.id)
        if preferred == raft.id:
            return ""
        for drawback, applies in shard_ctx.leadership.drawbacks(preferred).items():
            if applies:
                return drawback
        if any(
            transferee == preferred and match >= raft.commit_index
            for match, transferee in shard_ctx.leadership.transfer_candidates(raft)
        ):
            log.info("shard %d: transferring leadership to node %d to balance leaders", group, preferred)
            with suppress(RaftError):
                shard_ctx.leadership.transfer_leadership(raft, preferred)
        return ""

    def _resign_all(self, faster: list[NodeId]) -> None:
        """Transfer the groups that this node leads to faster nodes, even to those with skewed clocks. A group that has
        none is not woken."""
        node = self._node
        avoided = {peer for peer in node.config.metadata.nodes if peer not in faster or node.is_unfit_to_lead(peer)}
        if node.first_shard.shard.raft.leader is not None:
            self._resigned_term = node.first_shard.shard.raft.term
        for shard_ctx in node.shards:
            raft = shard_ctx.shard.raft
            if raft.leader is not None and not avoided.issuperset(raft.conf.voters):
                shard_ctx.activate()
                shard_ctx.leadership.resign(
                    avoided, self.preferred_leaders(node.id).get(shard_ctx.shard.group, NO_NODE)
                )
        node.first_shard.leadership.resign(avoided)  # the metadata group, if this node leads no shard

    def _take_back(self) -> None:
        """Ask for a cluster's only shard, unless its leader has changed again or this node's clock is skewed."""
        node = self._node
        shard = self._node.first_shard.shard
        if node.is_sharded() or node.network.clock_offsets.is_skewed:
            return
        if self._resigned_term and shard.raft.term == self._resigned_term + 1:
            node.network.queries.tell(HAND_OVER, shard.group, [shard.raft.leader_id])
