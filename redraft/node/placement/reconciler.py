"""The groups' members follow the config table (`cluster.table`).

The leader of each group brings its members in line, one step after the other (`cluster.placement`): a new node joins as
a learner, is sent what it lacks, and becomes a voter by itself once it lacks little. The config group's leader sees to
the table itself: it strikes out the nodes that have left, and has replicas moved where they are not spread
(`cluster.replica_placement`), a few shards at a time.

A node that was taken out of a shard lets go of what it has, and says so. Its own copy of the table may be old, and it
may have been given the shard again since. So before it deletes anything it has the config group decide something, and
goes by the table as of then. After that nobody can give it the shard before it has said that it has let go.

A node whose directory was put back may have a shard again that it has let go of before. The table says nothing of that,
so it may be given the shard at any moment. It lets go of it, too, once the shard's leader says as well that it is no
member. Meanwhile it is deaf to the shard's group: what it acknowledged would be forgotten in the next moment. Once it
has decided, it stays deaf until all is gone, also if it is given the shard while it waits for a flush.

A node that leaves the cluster serves its clients until it has heard that it is out of the table, and has stopped. So
while it has a link to them, for `LAST_MS` at most, the config group keeps it as a learner, and the shards' leaders tell
it that they lead: their groups send it nothing any more, not even the entry that took it out.

What this leaves out: commands that change the table (`node.placement.membership`).

The file is long because taking a member out, telling it so and its letting go depend on each other's order.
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
"""Raft ticks between two checks that the groups' members are those that the table wants."""
TELL_AGAIN_TICKS = 50
"""Raft ticks after which nodes are told again who leads the shards that they do not hold."""
LAST_MS = 3000
"""After so long, the link from a removed node is cut if that node has not stopped. It is counted in Raft ticks, so
that the time does not count for which this node is held up."""
MOST_MOVED = 2
"""The most shards whose replicas move at the same time."""


class Placing:
    """One node's part in bringing the groups' members in line with the config table."""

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
        """The tick in which all is looked at next."""
        self._version = 0
        """The last version of the config table that this node has seen."""
        self._placed_version = 0
        """The table version against which all shards were last checked, if that left nothing to do."""
        self._gone: dict[NodeId, int] = {}
        """Nodes with a link to here that are no longer in the cluster, and the tick in which that was found."""
        self._departing: list[NodeId] = []
        """Nodes that leave the cluster or have left it, and may be out of shards for which `_leavers` lacks them."""
        self._leaving_since: dict[NodeId, int] = {}
        """For each node that leaves the cluster, the version of the table in which this one first found that."""
        self._is_announcing = False
        """Whether an update of this node's record in the table is proposed and not decided yet."""
        self._letting_go: set[GroupId] = set()
        """Shards that this node was taken out of, while the config group is asked for the newest table, or told that
        nothing is left here."""
        self._told_leads: dict[NodeId, dict[GroupId, Term]] = {}
        """What each node that has a link to here was told of the shards that this one leads: in which term."""
        self._tell_again_at = 0
        """The tick in which all nodes are told again which shards this one leads."""
        self._leavers: dict[NodeId, list[Side]] = {}
        """The shards that each node is taken out of, or has not let go of yet."""
        self._leavers_of = 0
        """The version of the config table from which `_leavers` was computed."""
        self._tell_rota, self._let_go_rota = Rota(), Rota()
        self._let_go_version = 0
        """The table version against which all shards were last checked for those to let go of."""
        self._plan: tuple[object, Place | None] = None, None
        """What the next change of a shard's nodes was last computed from, and that change."""
        self._silent_since_ns: dict[NodeId, int] = {}
        """Since when this node, which leads the config group, has not heard others."""

    def look_soon(self) -> None:
        """The table may have changed."""
        self._look_at = 0

    def on_link_opened(self, peer: NodeId) -> None:
        """A node may have been started anew, and know nothing."""
        self._told_leads.pop(peer, None)

    def tick(self) -> None:
        """A Raft tick: have the table say where this node is, and the groups' members be those of the table."""
        self._tell_leads()
        for peer in self._departing:
            self._tell_departing(peer)
        leads = self._node.config.leads()
        if leads and not self._node.config.table.version:
            self._found()
        if self._version != self._node.config.table.version:
            # A new cluster knows at once what all of its nodes know.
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
        """The nodes that are not heard."""
        return [node for node in self._node.config.table.nodes if not self._members.is_heard(node)]

    def spread(self, gone: Collection[NodeId] = ()) -> bool:
        """Have the next replica moved that is not where it should be, if few are on their way. Returns whether nothing
        needs to move."""
        place = self._next_place(gone)
        moving = self._moving()
        # (A shard that is on its way to a node which is gone by now must be sent elsewhere, however many move.)
        if place is not None and len(moving - {place.group}) < MOST_MOVED and not self._changes.pending():
            log.info("%s", change_in_words(place))
            self._changes.ask(place, self._log_refusal)
        return place is None and not moving

    def _next_place(self, gone: Collection[NodeId]) -> Place | None:
        """The next change of a shard's nodes. To find it takes a look at all shards, so it is remembered."""
        table, silent = self._node.config.table, self.silent()
        made_of = table.version, frozenset(gone), silent
        if self._plan[0] != made_of:
            self._plan = made_of, next_place(table, gone, silent)
        return self._plan[1]

    def _moving(self) -> set[GroupId]:
        """The shards that are on their way to other nodes. Where nobody leads nothing moves, and others need not wait
        for it."""
        node = self._node
        return {
            side.shard.group
            for side in node.sides
            if (record := node.config.table.shards.get(side.shard.group)) is not None
            and record.leaving
            and self._members.is_heard(side.shard.raft.leader_id)
        }

    def _spread(self) -> None:
        """The config group's leader has replicas moved that are not spread, and made anew where nodes are gone."""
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
        # (A node alone that listens at no port has no address.)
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
            self._node.often.warning(log, "", "the cluster does not take what this node says of itself: %s", error)

    def _found(self) -> None:
        if not self._changes.pending():
            records = {each: NodeRecord(self._members.address(each)) for each in sorted(self._members.in_groups())}
            self._changes.ask(Found(records, len(self._node.sides), self._members.first_copies), self._log_refusal)

    def _strike_out(self) -> None:
        """The config group's leader takes those out of the table who have left all shards.

        A node that is out of the table stops as soon as it hears of that, so before that its vote is taken from it:
        else the config group might need it yet, and for ever, to commit its own removal, or what stands in the log
        before it.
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
        """The config group's leader raises the feature level to the highest that all nodes support. It waits while a
        node that has left is still sent the group's log: that one would stop at a level that it does not know."""
        table = self._node.config.table
        if self._has_gone_member():
            return
        if table.common_level() > table.level and not self._changes.pending():
            self._changes.ask(Rise(table.common_level()), self._log_refusal)

    @staticmethod
    def _log_refusal(error: CommandError | None) -> None:
        if error is not None:
            log.debug("the config table stays as it is: %s", error)

    def _tell_leads(self) -> None:
        """Announce the shards that this node leads to the nodes outside their groups. Such a node believes it until it
        hears otherwise, so it is repeated only now and then: an older version forgets it if it did not know the shard
        yet. A node that was taken out and may not know it would stand for election, so it is told in every tick."""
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
        """Tell a node that leaves the cluster which shards this one leads without it. Else it would stand for election,
        and give up its clients' writes with the leader."""
        for side in self._node.sides:
            raft = side.shard.raft
            if raft.leader is not None and peer != raft.id and peer not in raft.leader.followers:
                self._peers.tell_lead(peer, side.shard.group, raft.term)

    def _let_go(self) -> None:
        """Let go of the shards that this node was taken out of, and say so."""
        node, version = self._node, self._node.config.table.version
        sides = self._let_go_rota.take(node.sides, node.awake) if self._let_go_version == version else node.sides
        self._let_go_version = version
        for side in sides:
            group = side.shard.group
            record = node.config.table.shards.get(group)
            if record is None or group in self._letting_go:
                continue
            if side.replica.lets_go:
                side.stir()  # what it waits for may be over
            elif self._has_too_much(side, record):
                self._ask_for_newest(side)
            elif node.id in record.left:
                self._letting_go.add(group)
                self._changes.ask(Cleared(group, node.id, record.placed), partial(self._on_cleared, group))

    def _has_too_much(self, side: Side, record: ShardRecord) -> bool:
        """Whether this node has data of a shard that it should not have, as far as its table says. Unless the table
        says that it was taken out, the shard's leader must say so: a leader with an older table may just have made it a
        member."""
        raft = side.shard.raft
        if raft.conf.is_unknown or not self._node.config.table.copies:
            return False
        if self._node.id not in record.left and not raft.is_told_out:
            return False
        return self._node.id not in {*record.replicas, *record.leaving}

    def _on_cleared(self, group: GroupId, _: CommandError | None) -> None:
        self._letting_go.discard(group)

    def _ask_for_newest(self, side: Side) -> None:
        """Propose a change without effect. Once it is applied here, the local table is at least as new as the
        proposal."""
        self._letting_go.add(side.shard.group)
        self._changes.ask(Rise(FIRST), partial(self._on_newest, side))

    def _on_newest(self, side: Side, error: CommandError | None) -> None:
        """The table is the newest, unless there is an error: let go of a shard if it still says so."""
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
        """Where this node leads, take the next step towards what the table wants."""
        node = self._node
        table = node.config.table
        sides = node.awake if self._placed_version == table.version else node.sides
        self._placed_version = table.version
        self._leaving_since = {each: self._leaving_since.get(each, table.version) for each in table.leaving()}
        for side in sides:
            record = table.shards.get(side.shard.group)
            if record is not None and not self._is_in_line(side.shard.raft, record):
                # The shard may rest before the next step is due, and it may be this node that leads it by then.
                self._placed_version = 0
            if record is not None and self._knows_all_changes(side):
                if table.copies:
                    self._place_shard(side, record)
                else:
                    self._place_group(side, side.shard.raft, record.replicas, table.leaving())
                self._tell_who_left(side, record)
        # A leaving node stays in the config group until it is out of the table, so that it hears of that: as a
        # learner in the end. It does not lead it, since it does not hear when it has left a shard.
        leaving = {node.id: NO_NODE} if node.id in table.leaving() else {}
        self._place_group(node.sides[0], node.config.raft, tuple(table.nodes), leaving)

    def _is_in_line(self, raft: RaftNode, record: ShardRecord) -> bool:
        """Whether this node has nothing to do for a shard: its members match the table, which knows who has left, or
        another node is responsible. One that is yet to vote may lead the shard, and rest, before the next look."""
        if not raft.conf.is_voter(raft.id):
            return raft.id not in record.replicas and raft.id not in record.leaving
        leaving = {*record.leaving}.union(self._node.config.table.leaving().keys() & record.replicas)
        return not leaving and raft.conf == ConfState(voters=record.replicas)

    def _knows_all_changes(self, side: Side) -> bool:
        """Whether this node's table is as new as that by which any leader of a shard has changed its members. An older
        table would undo those changes."""
        applied, leader = side.shard.applied, side.shard.raft.leader
        return self._node.config.table.version >= applied.table_version and (
            leader is None or applied.index >= leader.first_index
        )

    def _tell_who_left(self, side: Side, record: ShardRecord) -> None:
        """The shard's leader reports which nodes have left its group. Another replica may be behind, and an empty one
        would report the nodes that hold all the data.

        Before that, the shard's log must have the version of the table that takes them out. A node may be given a shard
        and lose it again before any member has changed. A later leader that knows only of the first would make it a
        voter, which then lets go of what it has acknowledged. Where each node holds every shard, the same goes for a
        node that joins and leaves at once, and stops.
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
                side.stir()  # a shard that rests does not know whether it serves
                self.look_soon()
            elif side.shard.applied.table_version < taken_out_at:
                self._record_table_version(side)
            else:
                self._changes.ask(Left(side.shard.group, leaving, record.placed), self._log_refusal)

    def _record_table_version(self, side: Side) -> None:
        """Put the table's version into the log of a shard that is led here, by a change that changes no member."""
        raft = side.shard.raft
        stays = MemberChange(ChangeKind.ADD_VOTER, raft.conf.voters[0])
        try:
            self.change_members(side, raft, ConfChange((stays,)))
        except RaftError as error:
            log.debug("the table's version is not recorded for now: %s", error)

    def _place_group(
        self, side: Side, raft: RaftNode, wanted: tuple[NodeId, ...], leaving: dict[NodeId, NodeId]
    ) -> None:
        """Take the next step of a group that is led here: of a side's shard, or of the config group by way of one."""
        if raft.leader is not None:
            # A forgetful node votes once it has heard from all voters.
            is_heard = self._members.is_heard
            helpless = () if all(map(is_heard, raft.conf.voters)) else raft.distrusted
            step = next_step(raft.conf, wanted, leaving, self._caught_up(raft), raft.id, helpless)
            if not self._removes_too_soon(raft, step):
                self._change_group(side, raft, step)

    def _removes_too_soon(self, raft: RaftNode, step: ConfChange | HandOver | None) -> bool:
        """Whether a step takes a learner out of the config group that may not have heard yet of its removal from the
        table: it still has a link to here."""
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
            # A forgetful node waits for all voters, even for one that will never be back.
            lost = [each for each in leaving if not members.is_heard(each)] if raft.distrusted else []
            step = next_step_of_shard(raft.conf, record.replicas, self._caught_up(raft), raft.id, lost)
            self._change_group(side, raft, step)

    def _caught_up(self, raft: RaftNode) -> list[NodeId]:
        """The members of a group, which is led here, that have nearly all of its log and answer."""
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
        """Propose a change of a group that is led here, with the version of the table that it goes by. Returns the
        index of its entry. Raises RaftError."""
        table = self._node.config.table
        if table.level >= WITNESSES:
            change = with_witnesses(raft.conf, change)
        elif self._waits_for_witnesses() and with_witnesses(raft.conf, change) != change:
            raise ChangeInProgressError("a voter is added once all nodes have announced their versions")
        version = max(table.version, side.shard.applied.table_version)
        return raft.change_members(structs.replace(change, context=b"%d" % version))

    def _waits_for_witnesses(self) -> bool:
        """Whether the cluster lacks the feature level `WITNESSES` only until its founders have announced their
        versions. Nothing waits for that while a node leaves: the level may not rise before it is gone."""
        table = self._node.config.table
        return table.may_rise_to(WITNESSES) and not table.leaving() and not self._has_gone_member()

    def _has_gone_member(self) -> bool:
        """Whether the config group still has a node that is out of the table."""
        return any(map(self._members.is_gone, self._node.config.raft.conf.members()))

    def _is_answered(self, raft: RaftNode) -> bool:
        """Whether this node leads a group, and a majority has answered it lately. To wait for a lease instead would be
        to wait for ever where `max-clock-drift` leaves none."""
        now_ms = self._node.clock.monotonic_ns() // 1_000_000
        return raft.leader is not None and raft.leader.was_answered_lately(now_ms)

    def _goes_alone_unheard(self, raft: RaftNode, step: ConfChange) -> bool:
        """Whether a step makes this node the only voter while the other one does not answer. It would commit that step
        by itself, though a copy of its directory may have taken its place and elected another leader (`node.peers.fencing`)."""
        after = changed(raft.conf, step)
        goes_alone = len(raft.conf.voters) > 1 and after.voters == (raft.id,) and not after.outgoing
        return goes_alone and not self._is_answered(raft)

    def _change_group(self, side: Side, raft: RaftNode, step: ConfChange | HandOver | None) -> None:
        try:
            if isinstance(step, HandOver):
                side.leadership.hand_over(raft, step.to)
            elif step is not None and self._goes_alone_unheard(raft, step):
                raft.on_asked()  # nobody answers a leader that rests
                self.look_soon()
            elif step is not None:
                self.change_members(side, raft, step)
                group = self._node.config.group if raft is self._node.config.raft else side.shard.group
                log.info("%s: %s", group_name(group), members_in_words(step))
        except RaftError as error:
            log.debug("the members stay as they are for now: %s", error)
