"""Reconciles Raft group membership with the cluster metadata (`cluster.table`).

Each group's leader changes its members one step at a time (`cluster.placement`): a new node joins as a learner and is
promoted once it has nearly caught up. The metadata group's leader also maintains the metadata: it removes nodes that
have left and rebalances replicas (`cluster.replica_placement`), a few shards at a time.

A node removed from a shard drops its replica and reports that. Its metadata may be stale, and the shard may have been
assigned to it again. So before deleting anything it commits a no-op in the metadata group and checks again. From then
on, the shard cannot be assigned to it until it reports the replica dropped.

A node whose disk was rolled back may have a replica that it dropped earlier. The metadata does not record this, so the
shard may be assigned to it at any time. It drops that replica once the shard's leader also confirms that it is not a
member. Meanwhile it ignores the group's messages, since anything it acknowledged would be lost. Once decided, it
ignores them until the data is gone, even if it is assigned the shard while waiting for a flush.

A departing node serves its clients until it learns of its removal and stops. While it is connected, for at most
`LAST_MS`, the metadata group keeps it as a learner and shard leaders announce themselves to it: their groups no longer
send it anything, not even the entry that removed it.

The commands that change the metadata are in `membership`.
"""

from __future__ import annotations

import logging
from collections.abc import Collection, Sequence
from functools import partial

from msgspec import structs

from redraft.cluster.changes import Announce, Cleared, Drop, Found, Left, Place, Rise
from redraft.cluster.descriptions import change_in_words, members_in_words
from redraft.cluster.placement import HandOver, next_step, next_step_of_shard
from redraft.cluster.plan import next_place
from redraft.cluster.records import NodeRecord, ShardRecord
from redraft.errors import CommandError
from redraft.ids import NO_NODE, GroupId, Index, NodeId, Term, group_name
from redraft.levels import FIRST, REPLICAS, WITNESSES
from redraft.node.base.round_robin import Rota
from redraft.node.base.state import NodeState
from redraft.node.peers.fencing import Door
from redraft.node.peers.inbound import InboundLinks
from redraft.node.peers.members import Members
from redraft.node.peers.metadata_proposals import ConfigChanges
from redraft.node.shards.context import Side
from redraft.node.transport.outbox import Peers
from redraft.raft.errors import ChangeInProgressError, RaftError
from redraft.raft.member import RaftNode
from redraft.raft.membership import ChangeKind, ConfChange, MemberChange, changed, with_witnesses
from redraft.raft.messages import ConfState
from redraft.raft.progress import ProgressState

log = logging.getLogger("redraft.cluster")

LOOK_TICKS = 10
"""Raft ticks between reconciliation passes."""
TELL_AGAIN_TICKS = 50
"""Raft ticks between repeated leader announcements to non-members."""
LAST_MS = 3000
"""Grace period before a removed node's link is closed. Counted in Raft ticks, so local stalls do not use it up."""
MOST_MOVED = 2
"""Maximum number of shards with concurrent replica moves."""


class Placing:
    """Reconciles this node's Raft groups and replicas with the cluster metadata."""

    def __init__(
        self,
        node: NodeState[Side],
        changes: ConfigChanges,
        door: Door,
        inbound: InboundLinks,
        members: Members,
        peers: Peers,
    ) -> None:
        self._node = node
        self._changes = changes
        self._door = door
        self._inbound = inbound
        self._members = members
        self._peers = peers
        self._look_at = 0
        """The tick of the next reconciliation pass."""
        self._version = 0
        """The last metadata version seen."""
        self._placed_version = 0
        """The metadata version at which all shards were last found reconciled; 0 if work remained."""
        self._gone: dict[NodeId, int] = {}
        """Connected nodes that are not cluster members, and the tick in which that was detected."""
        self._departing: list[NodeId] = []
        """Leaving or removed nodes, which may be out of shards that `_leavers` does not list for them."""
        self._leaving_since: dict[NodeId, int] = {}
        """The metadata version in which each node was first seen leaving."""
        self._is_announcing = False
        """Whether an update of this node's metadata record is pending."""
        self._letting_go: set[GroupId] = set()
        """Shards with a pending metadata proposal for dropping their replica: the no-op before, or the report after."""
        self._told_leads: dict[NodeId, dict[GroupId, Term]] = {}
        """The leadership terms already announced to each connected peer, by shard."""
        self._tell_again_at = 0
        """The tick in which leader announcements are next repeated."""
        self._leavers: dict[NodeId, list[Side]] = {}
        """For each node, the shards that it is being removed from or has not dropped yet."""
        self._leavers_of = 0
        """The metadata version from which `_leavers` was computed."""
        self._tell_rota, self._let_go_rota = Rota(), Rota()
        self._let_go_version = 0
        """The metadata version at which all shards were last checked for replicas to drop."""
        self._plan: tuple[object, Place | None] = None, None
        """Cache of the next replica move: its inputs and the result."""
        self._silent_since_ns: dict[NodeId, int] = {}
        """On the metadata leader: since when each node has been unreachable."""

    def look_soon(self) -> None:
        """Schedule a reconciliation pass for the next Raft tick."""
        self._look_at = 0

    def on_link_opened(self, peer: NodeId) -> None:
        """Announce leaders to the peer again, since it may have restarted."""
        self._told_leads.pop(peer, None)

    def tick(self) -> None:
        """Update this node's metadata record and reconcile group membership. Called on each Raft tick."""
        self._tell_leads()
        for peer in self._departing:
            self._tell_departing(peer)
        leads = self._node.config.leads()
        if leads and not self._node.config.table.version:
            self._found()
        if self._version != self._node.config.table.version:
            # React immediately, so that a new cluster reaches its common feature level quickly.
            self._version = self._node.config.table.version
            self._announce()
            if leads:
                self._rise()
        now = self._door.now
        if now < self._look_at:
            return
        self._look_at = now + LOOK_TICKS
        self._cut_links()
        table = self._node.config.table
        self._departing = [*filter(self._members.is_gone, self._gone), *(() if table.copies else table.leaving())]
        if leads:
            self._strike_out()
            self._rise()
            self._spread()
        if self._node.config.table.version:
            self._announce()
            self._place()
            self._let_go()

    def silent(self) -> list[NodeId]:
        """Return the unreachable nodes."""
        return [node for node in self._node.config.table.nodes if not self._members.is_heard(node)]

    def spread(self, gone: Collection[NodeId] = ()) -> bool:
        """Start the next replica move, subject to the concurrency limit. Returns whether placement is balanced."""
        place = self._next_place(gone)
        moving = self._moving()
        # A shard moving to a node that has since failed must be retargeted even at the limit.
        if place is not None and len(moving - {place.group}) < MOST_MOVED and not self._changes.pending():
            log.info("%s", change_in_words(place))
            self._changes.ask(place, self._log_refusal)
        return place is None and not moving

    def _next_place(self, gone: Collection[NodeId]) -> Place | None:
        """Return the next replica move. It is cached, because computing it scans all shards."""
        table, silent = self._node.config.table, self.silent()
        made_of = table.version, frozenset(gone), silent
        if self._plan[0] != made_of:
            self._plan = made_of, next_place(table, gone, silent)
        return self._plan[1]

    def _moving(self) -> set[GroupId]:
        """Return the shards with a replica move in progress. Leaderless shards are excluded, so that they do not block
        other moves."""
        node = self._node
        return {
            side.shard.group
            for side in node.sides
            if (record := node.config.table.shards.get(side.shard.group)) is not None
            and record.leaving
            and self._members.is_heard(side.shard.raft.leader_id)
        }

    def _spread(self) -> None:
        """On the metadata leader, rebalance replicas and replace those of failed nodes."""
        node = self._node
        now_ns = node.clock.monotonic_ns()
        self._silent_since_ns = {each: self._silent_since_ns.get(each, now_ns) for each in self.silent()}
        patience_ns = node.settings.node_gone_after * 1_000_000_000
        if node.config.table.copies and node.settings.auto_rebalance:
            gone = {each for each, since_ns in self._silent_since_ns.items() if 0 < patience_ns <= now_ns - since_ns}
            if self._next_place(gone) is not None:
                self.spread(gone)

    def _cut_links(self) -> None:
        """Cut the links from removed nodes, once they have had time to learn of their removal and answer their clients.
        Also cut those from non-members that were admitted while their membership was unknown."""
        members, inbound, now = self._members, self._inbound, self._door.now
        last_ticks = LAST_MS // self._node.settings.heartbeat_interval
        most = {peer: last_ticks for peer in inbound.linked_from() if members.is_gone(peer)}
        most |= {peer: 1 for peer in inbound.linked_from() if members.is_stranger(peer)}
        self._gone = {peer: self._gone.get(peer, now) for peer in most}
        inbound.cut([peer for peer, since in self._gone.items() if now - since >= most[peer]])

    def _announce(self) -> None:
        node = self._node
        record = node.config.table.nodes.get(node.id)
        if record is None or self._is_announcing:
            return
        # A standalone node without a port has no address.
        address = self._members.address(node.id)
        zone = node.settings.zone if node.config.table.level >= REPLICAS else ""
        said = Announce(node.id, address, self._members.incarnation, node.config.knows, zone)
        known = (record.address, record.incarnation, record.level, record.zone)
        if known != (said.address, said.incarnation, said.level, said.zone):
            self._is_announcing = True
            self._changes.ask(said, self._on_announced)

    def _on_announced(self, error: CommandError | None) -> None:
        self._is_announcing = False
        if error is not None:
            self._node.often.warning(log, "", "failed to update this node's record in the cluster metadata: %s", error)

    def _found(self) -> None:
        if not self._changes.pending():
            records = {each: NodeRecord(self._members.address(each)) for each in sorted(self._members.in_groups())}
            self._changes.ask(Found(records, len(self._node.sides), self._members.first_copies), self._log_refusal)

    def _strike_out(self) -> None:
        """On the metadata leader, remove the nodes that have left all shards.

        A node stops as soon as it learns of its removal, so it is demoted to learner first. Otherwise the metadata
        group could wait forever for its vote to commit the removal or earlier entries.
        """
        table, raft = self._node.config.table, self._node.config.raft
        for leaving in table.leaving():
            if table.shards_of(leaving) or leaving == raft.id:
                continue
            if raft.conf.is_voter(leaving):
                self._change_group(
                    self._node.sides[0], raft, ConfChange((MemberChange(ChangeKind.ADD_LEARNER, leaving),))
                )
                self.look_soon()
            elif raft.leader is not None and raft.leader.may_change():
                self._changes.ask(Drop(leaving), self._log_refusal)

    def _rise(self) -> None:
        """On the metadata leader, raise the feature level to the highest that all nodes support. Waits while a removed
        node still receives the metadata log, because an unknown level would stop it."""
        table = self._node.config.table
        if self._has_gone_member():
            return
        if table.common_level() > table.level and not self._changes.pending():
            self._changes.ask(Rise(table.common_level()), self._log_refusal)

    @staticmethod
    def _log_refusal(error: CommandError | None) -> None:
        if error is not None:
            log.debug("cluster metadata change failed: %s", error)

    def _tell_leads(self) -> None:
        """Announce the shards that this node leads to non-members. Receivers remember this, but it is repeated
        occasionally because older versions discard announcements for unknown shards. A removed member that may not know
        of its removal is told on every tick, to keep it from campaigning."""
        node, table = self._node, self._node.config.table
        if not table.copies:
            return
        in_turn: Sequence[Side] = ()
        if self._door.now >= self._tell_again_at:
            self._tell_again_at = self._door.now + TELL_AGAIN_TICKS
            in_turn = self._tell_rota.take(node.sides)
        if self._leavers_of != table.version:
            self._leavers_of, self._leavers = table.version, {}
            for side in node.sides:
                if (record := table.shards.get(side.shard.group)) is not None:
                    for peer in (*record.leaving, *record.left):
                        self._leavers.setdefault(peer, []).append(side)
        for peer in self._peers.linked_to():
            again, told = [*in_turn, *self._leavers.get(peer, ())], self._told_leads.get(peer)
            sides = node.sides if told is None else [*node.awake, *again] if again else node.awake
            told = self._told_leads.setdefault(peer, {})
            for side in again:
                told.pop(side.shard.group, None)
            for side in sides:
                raft, group = side.shard.raft, side.shard.group
                if raft.leader is None or peer in raft.leader.followers or told.get(group) == raft.term:
                    continue
                told[group] = raft.term
                self._peers.tell_lead(peer, group, raft.term)

    def _tell_departing(self, peer: NodeId) -> None:
        """Announce leadership to a departing node that is no longer a member. Otherwise it would campaign and fail the
        writes that it has forwarded."""
        for side in self._node.sides:
            raft = side.shard.raft
            if raft.leader is not None and peer != raft.id and peer not in raft.leader.followers:
                self._peers.tell_lead(peer, side.shard.group, raft.term)

    def _let_go(self) -> None:
        """Drop the replicas that this node was removed from, and report them as dropped."""
        node, version = self._node, self._node.config.table.version
        sides = self._let_go_rota.take(node.sides, node.awake) if self._let_go_version == version else node.sides
        self._let_go_version = version
        for side in sides:
            group = side.shard.group
            record = node.config.table.shards.get(group)
            if record is None or group in self._letting_go:
                continue
            if side.replica.lets_go:
                side.stir()  # the flush or snapshot that delayed the drop may be done
            elif self._has_too_much(side, record):
                self._ask_for_newest(side)
            elif node.id in record.left:
                self._letting_go.add(group)
                self._changes.ask(Cleared(group, node.id, record.placed), partial(self._on_cleared, group))

    def _has_too_much(self, side: Side, record: ShardRecord) -> bool:
        """Whether this node has a replica that its metadata does not assign to it. Unless the metadata records the
        removal, the shard's leader must confirm it: a leader with older metadata may just have added this node."""
        raft = side.shard.raft
        if raft.conf.is_unknown or not self._node.config.table.copies:
            return False
        if self._node.id not in record.left and not raft.is_told_out:
            return False
        return self._node.id not in {*record.replicas, *record.leaving}

    def _on_cleared(self, group: GroupId, _: CommandError | None) -> None:
        self._letting_go.discard(group)

    def _ask_for_newest(self, side: Side) -> None:
        """Propose a no-op. Once it is applied, the local metadata includes all earlier changes."""
        self._letting_go.add(side.shard.group)
        self._changes.ask(Rise(FIRST), partial(self._on_newest, side))

    def _on_newest(self, side: Side, error: CommandError | None) -> None:
        """Continue dropping a replica if the refreshed metadata still requires it."""
        node, group = self._node, side.shard.group
        self._letting_go.discard(group)
        record = node.config.table.shards.get(group)
        if error is not None or record is None or not self._has_too_much(side, record):
            side.replica.is_deaf = False
        elif node.id in record.left or side.replica.is_deaf:
            side.replica.let_go()
        else:
            side.replica.is_deaf = True
            self._ask_for_newest(side)

    def _place(self) -> None:
        """Take the next membership step in each group that this node leads."""
        node = self._node
        table = node.config.table
        sides = node.awake if self._placed_version == table.version else node.sides
        self._placed_version = table.version
        self._leaving_since = {each: self._leaving_since.get(each, table.version) for each in table.leaving()}
        for side in sides:
            record = table.shards.get(side.shard.group)
            if record is not None and not self._is_in_line(side.shard.raft, record):
                # Force a full pass: the shard may quiesce before the next step, possibly with this node as leader.
                self._placed_version = 0
            if record is not None and self._knows_all_changes(side):
                if table.copies:
                    self._place_shard(side, record)
                else:
                    self._place_group(side, side.shard.raft, record.replicas, table.leaving())
                self._tell_who_left(side, record)
        # A leaving node stays in the metadata group, finally as a learner, so that it learns of its removal. It must
        # not lead that group, because it is not told when it has left a shard.
        leaving = {node.id: NO_NODE} if node.id in table.leaving() else {}
        self._place_group(node.sides[0], node.config.raft, tuple(table.nodes), leaving)

    def _is_in_line(self, raft: RaftNode, record: ShardRecord) -> bool:
        """Whether this node has nothing to reconcile for a shard: members and metadata agree, or another node is
        responsible. False for a future voter, which may become leader and quiesce before the next pass."""
        if not raft.conf.is_voter(raft.id):
            return raft.id not in record.replicas and raft.id not in record.leaving
        leaving = {*record.leaving}.union(self._node.config.table.leaving().keys() & record.replicas)
        return not leaving and raft.conf == ConfState(voters=record.replicas)

    def _knows_all_changes(self, side: Side) -> bool:
        """Whether the local metadata is at least as new as any version that a leader used to change the shard's
        members. Acting on older metadata would undo those changes."""
        applied, leader = side.shard.applied, side.shard.raft.leader
        return self._node.config.table.version >= applied.table_version and (
            leader is None or applied.index >= leader.first_index
        )

    def _tell_who_left(self, side: Side, record: ShardRecord) -> None:
        """On the shard's leader, report the nodes that have left its group. Only the leader may: a follower can lag,
        and an empty one would report the nodes that hold all the data.

        The shard's log must first record the metadata version that removes them. A node can be assigned a shard and
        lose it again before any membership change. A later leader that knew only of the assignment would make it a
        voter, and it would then drop entries that it has acknowledged. If every node holds every shard, the same
        applies to a node that joins, immediately leaves, and stops.
        """
        applied, newest = side.shard.applied.conf, side.shard.raft.conf
        if side.shard.raft.leader is None or applied.outgoing or newest.outgoing:
            return
        for leaving in record.leaving or self._node.config.table.leaving():
            is_told = leaving not in record.replicas and leaving not in record.leaving
            if is_told or leaving in {*applied.members(), *newest.members()}:
                continue
            taken_out_at = record.placed if record.leaving else self._leaving_since[leaving]
            if not (side.serves or self._is_answered(side.shard.raft)):
                side.stir()  # a quiesced leader must wake to confirm its leadership
                self.look_soon()
            elif side.shard.applied.table_version < taken_out_at:
                self._record_table_version(side)
            else:
                self._changes.ask(Left(side.shard.group, leaving, record.placed), self._log_refusal)

    def _record_table_version(self, side: Side) -> None:
        """Record the metadata version in a locally led shard's log, using a no-op membership change."""
        raft = side.shard.raft
        stays = MemberChange(ChangeKind.ADD_VOTER, raft.conf.voters[0])
        try:
            self.change_members(side, raft, ConfChange((stays,)))
        except RaftError as error:
            log.debug("could not log the metadata version, will retry: %s", error)

    def _place_group(
        self, side: Side, raft: RaftNode, wanted: tuple[NodeId, ...], leaving: dict[NodeId, NodeId]
    ) -> None:
        """Take the next membership step in a shard's group or the metadata group, if this node leads it."""
        if raft.leader is not None:
            # An amnesiac node cannot vote until it has heard from all voters.
            is_heard = self._members.is_heard
            helpless = () if all(map(is_heard, raft.conf.voters)) else raft.distrusted
            step = next_step(raft.conf, wanted, leaving, self._caught_up(raft), raft.id, helpless)
            if not self._removes_too_soon(raft, step):
                self._change_group(side, raft, step)

    def _removes_too_soon(self, raft: RaftNode, step: ConfChange | HandOver | None) -> bool:
        """Whether a step removes a metadata group learner that is still connected, and so may not know yet that it was
        removed from the cluster."""
        return raft is self._node.config.raft and any(
            step == ConfChange((MemberChange(ChangeKind.REMOVE, peer),))
            for peer in self._gone
            if peer in raft.conf.learners
        )

    def _place_shard(self, side: Side, record: ShardRecord) -> None:
        """Take the next step for a shard that only some nodes hold."""
        raft = side.shard.raft
        if raft.leader is not None:
            leaving, members = self._node.config.table.leaving(), self._members
            # An amnesiac node waits for all voters, including one that will never return.
            lost = [each for each in leaving if not members.is_heard(each)] if raft.distrusted else []
            step = next_step_of_shard(raft.conf, record.replicas, self._caught_up(raft), raft.id, lost)
            self._change_group(side, raft, step)

    def _caught_up(self, raft: RaftNode) -> list[NodeId]:
        """Return the reachable followers that have nearly caught up with this leader's log."""
        assert raft.leader is not None
        return [
            node
            for node, progress in raft.leader.followers.items()
            if progress.state is ProgressState.REPLICATE
            and progress.match
            and self._peers.linked(node)
            and node not in raft.distrusted
            and node not in self._node.config.table.leaving()
        ]

    def change_members(self, side: Side, raft: RaftNode, change: ConfChange) -> Index:
        """Propose a membership change tagged with the metadata version. Returns its log index. Raises RaftError."""
        table = self._node.config.table
        if table.level >= WITNESSES:
            change = with_witnesses(raft.conf, change)
        elif self._waits_for_witnesses() and with_witnesses(raft.conf, change) != change:
            raise ChangeInProgressError("cannot add a voter until all nodes have announced their versions")
        version = max(table.version, side.shard.applied.table_version)
        return raft.change_members(structs.replace(change, context=b"%d" % version))

    def _waits_for_witnesses(self) -> bool:
        """Whether feature level `WITNESSES` only awaits the initial members' version announcements. False while a node
        is leaving, since the level may not rise until it is gone."""
        table = self._node.config.table
        return table.may_rise_to(WITNESSES) and not table.leaving() and not self._has_gone_member()

    def _has_gone_member(self) -> bool:
        """Whether the metadata group still contains a node that was removed from the cluster."""
        return any(map(self._members.is_gone, self._node.config.raft.conf.members()))

    def _is_answered(self, raft: RaftNode) -> bool:
        """Whether this node leads the group and had recent quorum contact. A lease is not required, because a large
        `max-clock-drift` makes leases impossible."""
        now_ms = self._node.clock.monotonic_ns() // 1_000_000
        return raft.leader is not None and raft.leader.was_answered_lately(now_ms)

    def _goes_alone_unheard(self, raft: RaftNode, step: ConfChange) -> bool:
        """Whether a step would make this node the sole voter while the other is unreachable. It would commit the step
        alone, although a clone of its directory may have replaced it and elected another leader
        (`node.peers.fencing`)."""
        after = changed(raft.conf, step)
        goes_alone = len(raft.conf.voters) > 1 and after.voters == (raft.id,) and not after.outgoing
        return goes_alone and not self._is_answered(raft)

    def _change_group(self, side: Side, raft: RaftNode, step: ConfChange | HandOver | None) -> None:
        try:
            if isinstance(step, HandOver):
                side.leadership.hand_over(raft, step.to)
            elif step is not None and self._goes_alone_unheard(raft, step):
                raft.on_asked()  # a quiesced leader receives no replies
                self.look_soon()
            elif step is not None:
                self.change_members(side, raft, step)
                group = self._node.config.group if raft is self._node.config.raft else side.shard.group
                log.info("%s: %s", group_name(group), members_in_words(step))
        except RaftError as error:
            log.debug("membership change deferred: %s", error)
