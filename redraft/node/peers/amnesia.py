"""What this node has promised in its groups, and what becomes of it when it comes back with less.

Theory (the argument for safety stands in `raft.amnesia`). A promise is no good if only the one that made it knows of
it: its disk may be put back to an older copy, or lose what `appendfsync everysec` had not synced. So each node tells
all others, in the first frame of each link and then as things change, how far it is, and which starts it has had; and
each remembers the most that it has heard of every other. A leader also remembers the acknowledgements that it got, and
a candidate the votes. What is remembered is told back. So a node that comes back with less hears of it from the first
node that knows, and that one trusts it no more until it has caught up. What this node remembers of others, and tells
them, is in `others`; what it concludes from their answers, in `hearing`.

What the node knows of its own starts, and that it has forgotten something, is durable before anything is said.

No witness is needed if the files themselves show that they are a copy: a node keeps when its data
directory was born, by the file system, and a copy was born later. How old it is, and what was promised since, it
cannot tell; so the node takes itself for forgetful until it has heard the others.

A process may also be overtaken while it runs: its machine is suspended, a copy of its directory takes its place for a
while, and then it goes on. What it has heard from others by then is out of date, and the copy may come back in turn.
So a process that is told of a later life of its node begins a new life itself, with a higher number: it has to hear
everybody again, and the copy is known by a start that it lacks.

The only voter of a shard needs nobody's vote, but its disk may be from before the shard went to other nodes. So in a
cluster it is forgetful like any other member, and at a start it gives the other nodes a moment to say so before it
leads. Only a node that is a cluster by itself goes on with what it has.

Where most voters have forgotten something, those who are there go on in the end. A power cut has taken no more than the
last second from them, which is what `everysec` allows, so they wait but a moment. But where a whole disk was put back,
the others may have days that are missing here, and be on their way: they are waited for until they count as gone
(`node-gone-after`). With `appendfsync always` any loss counts as such a disk, since no power cut can have caused it.
A shard goes on then only if the config group has a leader, its table names this node for the shard, and the absent
nodes are too few to be a majority of its nodes: else others may serve it, from whom this node is cut off.

What cannot be recognised: a node whose whole disk went back (a snapshot of a volume or of a virtual machine), when
nobody is there who knows that it had more. Of three nodes, one was cut off, the second acknowledged what the third
wrote, and is put back to a snapshot that was taken while it ran; then the third stops: the first knows of nothing.
(Had the second been started since, and the first heard of that, it would be recognised by its starts.) Nor is
a directory known by a start that it lacks once it has had `MOST_STARTS` others that the witness has not heard of.

The file is long because there are many ways to find out that something was forgotten, and one way back from all.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING

import msgspec
from msgspec import structs

from redraft.errors import DamagedDataError
from redraft.ids import CONFIG_GROUP, GroupId, Index, NodeId, group_name
from redraft.node.base.state import NodeState, ShardState
from redraft.node.peers.amnesia_quorum import Hearing
from redraft.node.peers.members import Members
from redraft.node.peers.peer_watermarks import MOST_GONE, Group, Others, all_groups, awake_groups, voters_of
from redraft.node.transport.outbox import Peers
from redraft.node.transport.watermarks import (
    NEW,
    GroupStanding,
    Had,
    Remembered,
    Standing,
    Start,
    has_forgotten,
    is_overtaken,
)
from redraft.raft.messages import Position

if TYPE_CHECKING:
    from redraft.raft.member import RaftNode

log = logging.getLogger("redraft.cluster")

MOST_STARTS = 16
"""How many of its last starts a node remembers, and tells others."""
PATIENCE_ELECTIONS = 4
"""Where most voters have lost what was not synced, they wait for the others for so many election timeouts. So does a
node that has begun the log of a group, where most voters are there and nobody knows of an earlier one; and the only
voter of a shard when it starts."""


class Lives(msgspec.Struct):
    """What a node keeps on its disk about its starts."""

    number: int = 0
    """The number of the last start. They are counted from 1 on."""
    starts: list[Start] = []
    forgotten: dict[int, Remembered] = {}
    """What the node had promised at least in each group in which it has forgotten something and has not caught up."""
    born_ns: int = 0
    """When the data directory was made, as its file system says; 0 where that is not known."""
    left: dict[int, Had] = {}
    """What the node had in each group that it was taken out of."""
    put_back: set[int] = set()
    """The groups in `forgotten` for which the whole disk was put back to an older state, or damage cost entries."""
    caught_up_to: int = 0
    """The last index of the config group's log when the node last caught up there after it had forgotten something; 0
    if it never did, or an older version ran then."""


def without_left(lives: bytes) -> bytes:
    """Remove from encoded `Lives` the groups that the node has left. It belongs to another cluster from now on, where
    nobody relies on those. Raises DamagedDataError."""
    return msgspec.json.encode(structs.replace(_decode_lives(lives), left={}))


def _decode_lives(lives: bytes) -> Lives:
    try:
        return msgspec.json.decode(lives, type=Lives)
    except (msgspec.MsgspecError, UnicodeDecodeError) as error:
        raise DamagedDataError(f"what this node kept of its starts is damaged: {error}") from error


def _names(told: GroupStanding, node: NodeId) -> bool:
    """Whether a member of a group takes a node for one of its voters."""
    return node in told.voters and not told.has_left


class Memory:
    """What one node has promised, and what it has forgotten of that."""

    def __init__(self, node: NodeState[ShardState], members: Members, peers: Peers) -> None:
        self._node = node
        self._members = members
        self._peers = peers
        self.token = ""
        """The token of this life of the node (see `standing`)."""
        self.born_ns = 0
        """When the data directory was made, as its file system says; 0 where it says nothing."""
        self.keep_lives: Callable[[bytes], None] = lambda data: None
        """Makes what the node knows about its starts durable; the server sets it."""
        self.lost: dict[GroupId, str] = {}
        """For each group in which this process has found that something was forgotten: what may be lost, in words."""
        self.others = Others(node, members, peers)
        """What this node remembers of the others, and what it has told them."""
        self._lives = Lives()
        self._forgetful_ticks = 0
        """How many ticks ago this node was last told that it has forgotten something."""
        self._awaited: dict[GroupId, list[NodeId]] = {}
        """Whom this node has yet to hear in each group in which it has forgotten something."""
        self.held_back: set[GroupId] = set()
        """The shards of which this node was the only voter at its start, until it has heard all other nodes."""

    # Starting and keeping.

    def read(self, lives: bytes | None, others: bytes | None) -> None:
        """Read what an earlier process has kept. What it knew about others may be damaged, and counts as unknown then.
        Raises DamagedDataError."""
        if lives is not None:
            self._lives = _decode_lives(lives)
        if others is not None:
            self.others.read(others)

    def begin(self) -> None:
        """The groups' logs were read: a life begins. Raises StorageError."""
        lives = self._lives
        self._doubt_a_copy(self._ends())
        self._add_life(self._node.run_id, lives.number + 1)
        for group, raft in self._rafts():
            raft.had = lives.left.get(group, Had()).log_end
            if group in lives.forgotten:
                if self._is_by_itself(raft):
                    del lives.forgotten[group]
                    lives.put_back.discard(int(group))
                else:
                    raft.forget()
            if raft.is_alone and raft.term and not self._is_by_itself(raft):
                raft.hold_back(PATIENCE_ELECTIONS)
                self.held_back.add(group)
        self._keep_lives()

    def _is_by_itself(self, raft: RaftNode) -> bool:
        """Whether no other node can have gone on in a group without this one."""
        return raft.is_alone and self._node.config.raft.is_alone

    def _ends(self) -> dict[int, Position]:
        return {int(group): Position(raft.term, raft.last_index) for group, raft in self._rafts()}

    def _add_life(self, token: str, number: int) -> None:
        lives = self._lives
        self.token, lives.number = token, number
        lives.starts = [*lives.starts, Start(token, self._ends(), {}, number)][-MOST_STARTS:]

    def begin_group(self, group: GroupId, raft: RaftNode) -> None:
        """The log of a group is new here. If this node had one that was lost, only the others know: so it counts as
        forgetful, until it has heard them. (Where the group is new to all, that takes a moment.)"""
        may_have_had = not self._is_by_itself(raft) and self._may_have_had(group)
        if (may_have_had or not raft.is_alone) and not raft.conf.is_unknown:
            lives = self._lives
            lives.forgotten[group] = NEW
            if may_have_had:  # only with a whole disk is an entry of the config group lost
                lives.forgotten[group] = Remembered(number=lives.number)
                lives.put_back.add(int(group))
            self._forgetful_ticks = 0
            raft.forget()
            self._keep_lives()
            for peer, groups in self.others.group_standings.items():
                if group in groups:
                    self._hear_of_itself(peer, groups[group], raft)
            self._tell_all()

    def _may_have_had(self, group: GroupId) -> bool:
        """Whether this node may have lost a log of a group. Then it has also lost the entry of the config group that
        added the group, and has got that again by the time at which it had caught up there."""
        lives = self._lives
        if CONFIG_GROUP in lives.forgotten:
            return True
        is_newer = 0 < lives.caught_up_to < self._node.config.added_at.get(group, 0)
        return not is_newer and any(CONFIG_GROUP in start.whole for start in lives.starts)

    def let_go(self, group: GroupId, raft: RaftNode) -> None:
        """This node was taken out of a group, and is about to let go of its log. Raises StorageError."""
        if raft.log_end() > raft.had:
            raft.had = raft.log_end()
            self._lives.left[group] = Had(raft.had, tuple(sorted(voters_of(raft))))
            self._keep_lives()

    def _doubt_a_copy(self, ends: dict[int, Position]) -> None:
        """If the data directory is a copy, count as forgetful: the original may have promised more since."""
        lives = self._lives
        if lives.born_ns and self.born_ns and lives.born_ns != self.born_ns:
            self._doubt_all(ends)
            if lives.forgotten:
                log.warning(
                    "the data directory is a copy of this node's, and lacks what the node acknowledged after that was"
                    " made. It gives no vote, and does not count, until it has heard all others and caught up"
                )
        lives.born_ns = self.born_ns

    def _doubt_all(self, ends: dict[int, Position]) -> None:
        """The whole disk is an older one, so more may have been promised in any group."""
        lives = self._lives
        for group, raft in self._rafts():
            if not self._is_by_itself(raft):
                lives.put_back.add(int(group))
                if lives.forgotten.get(group, NEW) == NEW:  # a log that was new when the copy was made is so no more
                    lives.forgotten[group] = Remembered(number=lives.number, position=ends[group])

    def _rafts(self) -> Sequence[Group]:
        return all_groups(self._node)

    def _keep_lives(self) -> None:
        self.keep_lives(msgspec.json.encode(self._lives))

    # Telling.

    def on_link_opened(self, peer: NodeId) -> None:
        """There is a link to a node: what it hears first is how far this one is."""
        self.others.tell(peer, self._lives)

    def tick(self) -> None:
        """A Raft tick has passed: tell those whom it concerns what has changed."""
        self._forgetful_ticks += 1
        changing = self.others.find_changes()
        self._follow()
        self.others.tell_changes(changing, self._lives)

    def _tell_all(self) -> None:
        for peer in self._peers.linked_to():
            self.others.tell(peer, self._lives)

    # Hearing.

    def on_standing(self, sender: NodeId, standing: Standing) -> None:
        """A node has told how far it is, and how far this one had been. Raises StorageError."""
        if not standing.starts:
            return
        self.others.on_standing(sender, standing)
        for told in standing.groups:
            raft = self.others.on_group_standing(sender, standing, told)
            if raft is not None:
                self._hear_of_itself(sender, told, raft)
        self.others.keep_new_start()
        self._follow()
        if self.held_back and self.others.standings.keys() >= voters_of(self._node.config.raft) - {self._node.id}:
            self._stand_where_alone()

    def _stand_where_alone(self) -> None:
        """All nodes were heard, so this one knows whether it has forgotten something."""
        for side in self._node.sides:
            if side.shard.group in self.held_back and side.shard.raft.is_alone:
                side.shard.raft.campaign()
                side.stir()
        self.held_back = set()

    def _hear_of_itself(self, sender: NodeId, told: GroupStanding, raft: RaftNode) -> None:
        """Check whether another node remembers more of this node's promises than this node has."""
        # One that has nothing of the group may have let go of it, unless it has been made a voter again since.
        is_member = not raft.conf.is_unknown or (_names(told, raft.id) and told.of_you.position > raft.had)
        if is_member and has_forgotten(self._lives.starts, told.group, told.of_you):
            if not self._is_by_itself(raft) and is_overtaken(self._lives.starts, told.of_you):
                self._follow_later_life(told.of_you.newest().number)
            self._forget(GroupId(told.group), raft, told.of_you.as_of_newest(), f"node {sender} remembers")

    def _follow_later_life(self, number: int) -> None:
        """Begin a life after that of another process, which may have promised anything in any group."""
        self._doubt_all(self._ends())
        self._begin_life_after(number)
        log.error(
            "others know of a start of this node that its directory lacks: that was put back, or a copy of it has run"
            " meanwhile. It gives no vote, and does not count, until it has heard all others and caught up"
        )

    def on_entries_dropped(self, group: GroupId, had: Position) -> None:
        """This node has dropped entries of a group that it could not read; `had` is the term and the last index that it
        had. It is as if its disk had been put back, and it had been started again: what others have told so far may be
        older than what it has acknowledged. This is durable when it returns. Raises StorageError."""
        lives = self._lives
        before = lives.forgotten.get(group, NEW)
        number, position = max(before.number, lives.number), max(before.position, had)
        lives.forgotten[group] = Remembered(number=number, position=position)
        lives.put_back.add(int(group))
        self._begin_life_after(lives.number)

    def _begin_life_after(self, number: int) -> None:
        """Begin a new life, in which this node has to hear everybody again wherever it has forgotten something."""
        number = max(number, self._lives.number) + 1
        self._add_life(f"{self._node.run_id}.{number}", number)
        self._forgetful_ticks = 0
        for group, raft in self._rafts():
            if group in self._lives.forgotten:
                raft.forget_again()
        for side in self._node.sides:
            side.stir()
        self._keep_lives()
        self._tell_all()

    # What this node has forgotten itself.

    def _forget(self, group: GroupId, raft: RaftNode, known: Remembered, who: str) -> None:
        if self._is_by_itself(raft):
            # It goes on with what it has. Others must hear that, or they would distrust it when they join the group.
            self._lives.forgotten[group] = known
            self._say_what_is_lost(group, raft.log_end(), is_remembered=True)
            self._become_whole(group)
            return
        before, end = self._lives.forgotten.get(group), raft.log_end()
        if before is not None and (before.position > end or known.position <= end):  # else it was only a doubt
            if known.number > before.number:
                self._lives.forgotten[group] = structs.replace(before, number=known.number)
                self._keep_lives()
            return
        self._lives.forgotten[group] = structs.replace(known, number=max(known.number, before.number if before else 0))
        self._forgetful_ticks = 0
        if group == CONFIG_GROUP:  # it is always synced, whatever `appendfsync` says
            self._doubt_all({int(each): member.log_end() for each, member in self._rafts()})
        for each, member in self._rafts():
            if each in self._lives.forgotten:
                member.forget()
        for side in self._node.sides:
            side.stir()
        self._keep_lives()
        log.error(
            "this node has forgotten what it had acknowledged in %s: %s that it had been at entry %d of term %d; its"
            " disk was put back to an older copy, or lost what was not synced. It gives no vote, and does not count,"
            " until it has caught up",
            group_name(group), who, known.position.index, known.position.term,
        )  # fmt: skip
        self._tell_all()

    def _follow(self) -> None:
        """Check each group in which this node has forgotten something: it may have heard enough, or caught up."""
        for group, raft in awake_groups(self._node):
            forgotten = self._lives.forgotten
            if raft.forgetful and group not in forgotten:
                # The leader has told of an entry that it had acknowledged.
                known = Remembered(position=raft.told_by_leader)
                self._forget(group, raft, known, "its leader says")
            if group not in forgotten:
                continue
            if raft.conf.is_unknown and not self._is_needed(group, raft):
                # It was taken out of the group, and has let go of what it had: that matters when it is let in again.
                continue
            raft.look_whether_has_led()
            if raft.forgetful:
                self._recollect(group, raft)
            else:
                self._become_whole(group)

    def _is_needed(self, group: GroupId, raft: RaftNode) -> bool:
        """Whether a group of which this node has nothing counts on its vote: the disk is from before it was given the
        shard. A leader would send it the shard, but there may be none without that vote."""
        is_named = any(_names(told, raft.id) for told in self._answers(group).values())
        return is_named and not raft.has_live_leader()

    def _become_whole(self, group: GroupId) -> None:
        lives = self._lives
        last = lives.starts[-1]
        forgotten = lives.forgotten.pop(group)
        lives.put_back.discard(int(group))
        lives.number = max(lives.number, forgotten.number)
        if group == CONFIG_GROUP:
            lives.caught_up_to = self._node.config.raft.last_index
        lives.starts[-1] = structs.replace(last, whole={**last.whole, int(group): lives.number})
        self._keep_lives()
        if forgotten != NEW:
            log.warning("this node has caught up in %s, and counts again", group_name(group))
        self._tell_all()

    def _recollect(self, group: GroupId, raft: RaftNode) -> None:
        """Tell Raft how far this node must catch up, once it has heard all voters or may stop waiting for them."""
        hearing = self._hearing(group, raft)
        self._awaited[group] = hearing.awaited
        if hearing.awaited and not (hearing.may_give_up and self._has_waited(group, raft, hearing)):
            return
        floor, term, may_stand, is_remembered = hearing.conclude()
        if raft.is_alone and not hearing.awaited:
            # Nodes never catch up in a shard that they do not hold, so only the config group tells who remembers.
            is_remembered = any(not told.forgetful for told in self._answers(CONFIG_GROUP).values())
        # With one replica, it may have become the only voter without any other node's log saying so.
        may_be_lost = hearing.most_forgot or (group != CONFIG_GROUP and self._node.config.table.copies == 1)
        had_entries = floor != Position() or self._lives.forgotten[group].position.index > 0
        if not raft.has_recollected and may_be_lost and had_entries:
            self._say_what_is_lost(group, floor, is_remembered=is_remembered)
        if not raft.has_recollected and group in self._lives.put_back:
            raft.hold_back(1)  # another copy of this member may have led until now, with a lease
        skips_term = not may_stand and self._lives.forgotten[group] != NEW
        raft.recollect(floor, term, may_stand=may_stand, skips_term=skips_term)

    def _hearing(self, group: GroupId, raft: RaftNode) -> Hearing:
        """What other nodes have told of a group since they heard of this life."""
        node, standings = self._node, self.others.standings
        answers = self._answers(group)
        # This node may have forgotten who has come and gone.
        gone = set(self._members.gone(MOST_GONE)).union(*(standings[peer].gone for peer in answers))
        of_config = [told.voters for peer, told in self._answers(CONFIG_GROUP).items() if peer in answers]
        nodes = voters_of(node.config.raft).union(node.config.table.nodes, *of_config)
        return Hearing(raft, answers, is_new=self._lives.forgotten[group] == NEW, gone=gone, nodes=nodes)

    def _has_waited(self, group: GroupId, raft: RaftNode, hearing: Hearing) -> bool:
        """Whether this node has waited long enough for the absent voters."""
        elections = self._forgetful_ticks / raft.election_ticks
        settings, lives = self._node.settings, self._lives
        if group not in lives.put_back and (lives.forgotten[group] == NEW or settings.appendfsync != "always"):
            return elections > PATIENCE_ELECTIONS
        is_over = 0 < settings.node_gone_after * 1000 <= elections * settings.election_timeout
        return is_over and (group == CONFIG_GROUP or self._is_served_by_nobody(group, hearing))

    def _is_served_by_nobody(self, group: GroupId, hearing: Hearing) -> bool:
        """Whether a shard is still this node's by the current table, and its unheard nodes are too few to serve it."""
        node, table = self._node, self._node.config.table
        if not self._has_current_table():
            return False
        if not table.copies:
            return True
        shard = table.shards.get(group)
        if shard is None or node.id not in (holders := {*shard.replicas, *shard.leaving}):
            return False
        unheard = holders - self._answers(group).keys() - {node.id}
        # Where a shard has had a single voter, any of its nodes may be that now.
        return not unheard if hearing.was_alone else 2 * len(unheard) < len(shard.replicas)

    def _has_current_table(self) -> bool:
        """Whether the config group has a leader, and this node has applied all that was committed before this life."""
        config = self._node.config
        raft = config.raft
        told = self._answers(CONFIG_GROUP).get(raft.leader_id)
        if told is None or not raft.has_live_leader():
            return config.leads()
        applied = raft.committed_before(Index(raft.status().applied_index + 1))
        return applied.term == raft.term and applied >= told.log_end

    def _answers(self, group: GroupId) -> dict[NodeId, GroupStanding]:
        """The last standings in a group of the nodes that have heard of this life."""
        standings, of_groups = self.others.standings, self.others.group_standings
        peers = [peer for peer in sorted(standings) if standings[peer].heard == self.token]
        return {peer: of_groups[peer][group] for peer in peers if group in of_groups[peer]}

    def _say_what_is_lost(self, group: GroupId, floor: Position, *, is_remembered: bool) -> None:
        """Log what may be lost. `is_remembered`: all voters were heard, and one of them has forgotten nothing. Then
        most likely nothing is lost, and people need not go on hearing of it."""
        promised = self._lives.forgotten[group].position
        text = (
            f"most voters of {group_name(group)} may have forgotten what they had acknowledged; the best log that is"
            f" left ends at entry {floor.index} of term {floor.term}, and what was acknowledged beyond it is lost"
        )
        if promised.index > floor.index:
            text += f": up to entry {promised.index} of term {promised.term}"
        log.error("%s", text)
        if promised > floor or not is_remembered:
            self.lost[group] = text

    # Looking in.

    def forgotten(self) -> dict[GroupId, Remembered]:
        """The groups of this node in which it is forgetful: what it had promised at least."""
        of = {group for group, raft in self._rafts() if not raft.conf.is_unknown}
        return {GroupId(group): known for group, known in self._lives.forgotten.items() if group in of}

    def is_forgetful(self, node: NodeId) -> bool:
        """Whether a node has forgotten something in any group, as far as this one knows."""
        return any(
            raft.forgetful and not raft.conf.is_unknown
            if node == raft.id
            else node in raft.distrusted and raft.conf.has(node)
            for _, raft in self._rafts()
        )

    def status(self) -> str:
        """For people: what this node has forgotten, and what may be lost; empty when nothing."""
        parts = [
            f"{group_name(group)}: had been at entry {promised.index} of term {promised.term}, {self._doing(group)}"
            for group, promised in sorted((group, known.position) for group, known in self.forgotten().items())
        ]
        return "; ".join([*parts, *(self.lost[group] for group in sorted(self.lost))])

    def _doing(self, group: GroupId) -> str:
        """What this node is doing in a group in which it has forgotten something, in words for `status`."""
        awaited = self._awaited.get(group)
        if not awaited or self._members.is_heard(awaited[0]):
            return "is catching up"
        return f"waits for node{'s' if len(awaited) > 1 else ''} {' '.join(map(str, awaited))}, which may know more"

    def check(self) -> None:
        """Assert the invariants."""
        assert self._lives.starts[-1].token == self.token
        assert self._lives.starts[-1].number <= self._lives.number
        for _, raft in self._rafts():
            assert not (raft.forgetful and raft.leader is not None and not raft.has_recollected)
