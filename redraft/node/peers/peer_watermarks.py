"""What this node remembers of the other nodes' promises, and what it tells them of its own and of theirs.

Theory (`memory` has the whole of it). Each node tells all others its *standing*: in the first frame of each link, and
then as things change. This node remembers the most that it has heard of every other, and tells that back. A node that
comes back with less is distrusted here until it has caught up.

What is remembered is kept on disk, without an fsync, now and then and with each new start: losing some of it loses
only a chance to recognise somebody.

Invariants: nobody is remembered to have promised less than before while it is an ordinary member; what is remembered
of one that has forgotten stays until it is whole.

What this leaves out: what a node does that learns that it has forgotten something itself (`memory`).
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Iterable, Sequence
from typing import Protocol

import msgspec
from msgspec import structs

from redraft.ids import CONFIG_GROUP, FIRST_SHARD_GROUP, GroupId, NodeId, group_name
from redraft.levels import RESTING
from redraft.node.base.state import NodeState, ShardState
from redraft.node.peers.members import Members
from redraft.node.transport.outbox import Peers
from redraft.node.transport.watermarks import NEW, GroupStanding, Had, Remembered, Standing, Start, has_forgotten
from redraft.raft.member import RaftNode
from redraft.raft.messages import Position

log = logging.getLogger("redraft.cluster")

TELL_TICKS = 10
"""After so many Raft ticks a node tells how far it is even if nothing has changed, together with other messages."""
MOST_GONE = 64
"""How many of the nodes that were removed last a node tells others."""

Group = tuple[GroupId, RaftNode]
"""A group, and this node's member of it."""


class Past(Protocol):
    """What a node tells others of its own past (`memory.Lives`)."""

    starts: list[Start]
    forgotten: dict[int, Remembered]
    left: dict[int, Had]


_Promises = dict[NodeId, dict[int, Remembered]]


class _SentStanding:
    """What another node was told last."""

    __slots__ = ("groups", "head", "ticks")

    def __init__(self, head: Standing, groups: list[GroupStanding]) -> None:
        self.head = head
        """The standing without its groups."""
        self.groups = {each.group: each for each in groups}
        self.ticks = 0
        """How many ticks ago that was."""


class Others:
    """What one node knows that the others have promised."""

    def __init__(self, node: NodeState[ShardState], members: Members, peers: Peers) -> None:
        self._node = node
        self._members = members
        self._peers = peers
        self.keep: Callable[[bytes], None] = lambda data: None
        """Writes what the node knows about others to a file, which need not outlast a power cut; the server sets it."""
        self._promises: _Promises = {}
        self.standings: dict[NodeId, Standing] = {}
        """The last standing that each node has told since this one started."""
        self.group_standings: dict[NodeId, dict[int, GroupStanding]] = {}
        """What each has told of its groups."""
        self._last_sent: dict[NodeId, _SentStanding] = {}
        self._made_of: dict[GroupId, tuple[object, ...]] = {}
        """For each group, the inputs from which its standings were computed at the last tick."""
        self._unsaved = False
        self._has_new_start = False
        """Whether the standing that is being read has told of a start that is not saved yet."""

    # Keeping.

    def read(self, kept: bytes) -> None:
        """Read what an earlier process has kept. It may be damaged, and counts as unknown then."""
        try:
            self._promises = msgspec.json.decode(kept, type=_Promises)
        except (msgspec.MsgspecError, UnicodeDecodeError) as error:
            log.warning("what this node remembered of others cannot be read: %s", error)

    def take_unsaved(self) -> bytes | None:
        """The knowledge about other nodes that should be saved; None if nothing has changed since the last call."""
        if not self._unsaved:
            return None
        self._unsaved = False
        return msgspec.json.encode(self._promises)

    # Telling.

    def find_changes(self) -> list[Group]:
        """The groups of which there is news since their last turn. Where there is any, nodes may have left, too."""
        changing = [each for each in groups_in_turn(self._node) if self._has_changed(*each)]
        if changing:
            self._forget_the_gone()
        return changing

    def tell_changes(self, changing: list[Group], past: Past) -> None:
        """A Raft tick has passed: tell each node what is new to it."""
        changed = [(self._of_group(group, raft, past), raft) for group, raft in changing]
        for peer in self._peers.linked_to():
            told = self._last_sent.get(peer)
            head = self._head(peer, past)
            if told is None or told.head != head:
                self.tell(peer, past)
                continue
            news = [self._for(peer, each, raft) for each, raft in changed]
            news = [each for each in news if told.groups.get(each.group) != each]
            told.ticks += 1
            if news:
                told.ticks = 0
                told.groups.update((each.group, each) for each in news)
                if self._node.config.table.level < RESTING:
                    news = self._of_groups(peer, awake_groups(self._node), past)
                self._peers.send_standing(peer, structs.replace(head, groups=tuple(news)))
            elif told.ticks > TELL_TICKS:
                told.ticks = 0
                groups = tuple(self._of_groups(peer, awake_groups(self._node), past))
                self._peers.offer_standing(peer, structs.replace(head, groups=groups))

    def _has_changed(self, group: GroupId, raft: RaftNode) -> bool:
        """Whether anything that nodes are told about a group has changed since the last tick."""
        known = [self._promises.get(peer, {}).get(group) for peer in self._peers.linked_to()]
        made_of = (
            raft.term, raft.promised(), raft.log_end(), raft.conf, raft.applied_conf, raft.forgetful,
            {**raft.promises()}, frozenset(raft.distrusted), known, self._node.config.table.version,
        )  # fmt: skip
        if self._made_of.get(group) == made_of:
            return False
        self._made_of[group] = made_of
        return True

    def _forget_the_gone(self) -> None:
        """Forget the nodes that were removed from the cluster: nobody relies on their promises."""
        for node in [node for node in self._promises if self._members.is_gone(node)]:
            del self._promises[node]
            self._unsaved = True
            for _, raft in all_groups(self._node):
                raft.trust(node)
        for group, raft in awake_groups(self._node):
            # (A member has what it acknowledged, whatever an old table says.)
            for node in {*self._members.without(group)}.difference(raft.conf.members()):
                raft.release(node)
                known = self._promises.get(node, {}).get(group)
                if known is not None and known.position != Position():
                    # (The token is kept: later acknowledgements belong to the same life.)
                    self._promises[node][group] = structs.replace(known, position=Position())
                    self._unsaved = True

    def tell(self, peer: NodeId, past: Past) -> None:
        """Tell a node this one's standing in all groups."""
        head, groups = self._head(peer, past), self._of_groups(peer, all_groups(self._node), past)
        self._last_sent[peer] = _SentStanding(head, groups)
        self._peers.send_standing(peer, structs.replace(head, groups=tuple(groups)))

    def _head(self, peer: NodeId, past: Past) -> Standing:
        heard = self.standings.get(peer)
        token = heard.starts[-1].token if heard is not None else ""
        gone = self._members.gone(MOST_GONE) + self._node.config.being_dropped()
        return Standing(tuple(past.starts), token, (), gone, self._node.is_disk_full)

    def _of_groups(self, peer: NodeId, rafts: Iterable[Group], past: Past) -> list[GroupStanding]:
        return [self._for(peer, self._of_group(group, raft, past), raft) for group, raft in rafts]

    def _of_group(self, group: GroupId, raft: RaftNode, past: Past) -> GroupStanding:
        """What all nodes are told of a group."""
        voters, log_end = tuple(sorted(voters_of(raft))), raft.log_end()
        if has_left := log_end < raft.had:
            log_end, voters = raft.had, past.left[group].voters
        is_new = past.forgotten.get(group) == NEW
        return GroupStanding(
            group, raft.term, raft.promised(), log_end, voters, raft.forgetful, has_left=has_left, is_new=is_new
        )

    def _for(self, peer: NodeId, told: GroupStanding, raft: RaftNode) -> GroupStanding:
        """A group's standing, together with what this node remembers about the receiver."""
        known, heard = self._known(peer, GroupId(told.group), raft), self.standings.get(peer)
        if known.later_token and heard is not None and has_forgotten(heard.starts, told.group, known.newest()):
            known = known.as_of_newest()  # an older version reads nothing of a later life
        return structs.replace(told, of_you=known)

    def _known(self, peer: NodeId, group: GroupId, raft: RaftNode) -> Remembered:
        """What a node is known to have promised in a group. Nothing is kept about removed nodes."""
        if self._members.is_gone(peer) or peer in self._members.without(group):
            return Remembered()
        known = self._promises.get(peer, {}).get(group, Remembered())
        if peer not in raft.distrusted:
            known = structs.replace(known, position=max(known.position, raft.promises().get(peer, Position())))
        return known

    # Hearing.

    def on_standing(self, sender: NodeId, standing: Standing) -> None:
        """A node has told its standing. `on_group_standing` follows for each of its groups, then `keep_new_start`."""
        before = self.standings.get(sender)
        if before is None or (before.starts, before.heard) != (standing.starts, standing.heard):
            self.group_standings[sender] = {}
        if before is None or before.starts[-1].token != standing.starts[-1].token:
            for _, member in all_groups(self._node):
                member.on_new_life(sender)
        self.standings[sender] = standing

    def on_group_standing(self, sender: NodeId, standing: Standing, told: GroupStanding) -> RaftNode | None:
        """A node has told how far it is in a group. Returns this node's member of that group, if it has one."""
        self.group_standings[sender][told.group] = told
        raft = self._raft(told.group)
        if raft is not None:
            self._judge(sender, standing, told, raft)
        return raft

    def _raft(self, group: int) -> RaftNode | None:
        """This node's member of a group, if it has one."""
        node, place = self._node, group - FIRST_SHARD_GROUP
        if group == CONFIG_GROUP:
            return node.config.raft
        return node.sides[place].shard.raft if 0 <= place < len(node.sides) else None

    def _judge(self, sender: NodeId, standing: Standing, told: GroupStanding, raft: RaftNode) -> None:
        """Distrust a node that has forgotten what it promised, or trust it again; remember its promises."""
        group = GroupId(told.group)
        known = self._known(sender, group, raft)
        is_news = known.position != Position()  # in a group that is new to all, nobody has acknowledged anything
        if told.forgetful or has_forgotten(standing.starts, group, known):
            if is_news and sender not in raft.distrusted:
                log.warning(
                    "node %d has forgotten what it had acknowledged in %s (up to entry %d of term %d as known here):"
                    " it does not count until it has caught up",
                    sender, group_name(group), known.position.index, known.position.term,
                )  # fmt: skip
            life = standing.starts[-1]
            if life.number > known.newest().number:
                if has_forgotten(standing.starts, group, known.newest()):
                    known = known.as_of_newest()  # the sender may not have been told yet that it lacks this life
                known = structs.replace(known, later_token=life.token, later_number=life.number)
            self._remember(sender, group, known)
            if raft.rests and raft.leader_id == sender and group != CONFIG_GROUP:  # that one notices (`must_wake`)
                self._node.sides[group - FIRST_SHARD_GROUP].stir()  # it leads no more, and nothing else would say so
            raft.distrust(sender, knows_it=told.forgetful)
            return
        position = Position() if sender in self._members.without(group) else max(known.position, told.promised)
        if sender in raft.distrusted:
            if is_news:
                log.warning("node %d has caught up in %s, and counts again", sender, group_name(group))
            raft.trust(sender)
            position = told.promised
        self._remember(sender, group, Remembered(standing.starts[-1].token, standing.starts[-1].number, position))

    def _remember(self, node: NodeId, group: GroupId, known: Remembered) -> None:
        of_node = self._promises.setdefault(node, {})
        before = of_node.get(group)
        if before == known:
            return
        of_node[group] = known
        self._unsaved = True
        if before is None or before.newest() != known.newest():
            self._has_new_start = True

    def keep_new_start(self) -> None:
        """A standing was read: save at once if it told of a new start, by which a copy of the directory is recognised.
        One write does for all groups."""
        if self._has_new_start:
            self._has_new_start = False
            self.keep(self.take_unsaved() or b"")

    # Looking in.

    def known(self, node: NodeId, group: GroupId) -> Remembered:
        """What another node is known to have promised in a group."""
        return self._known(node, group, dict(all_groups(self._node))[group])

    def with_full_disks(self) -> list[NodeId]:
        """The other nodes that report a full disk."""
        return [peer for peer, standing in self.standings.items() if standing.disk_is_full]


def awake_groups(node: NodeState[ShardState]) -> list[Group]:
    """The groups of which something may have changed: those that do not rest."""
    return _groups_of(node, node.awake)


def groups_in_turn(node: NodeState[ShardState]) -> list[Group]:
    """The groups that this Raft tick looks after."""
    return _groups_of(node, node.in_turn)


def all_groups(node: NodeState[ShardState]) -> list[Group]:
    """The config group and all shards."""
    return _groups_of(node, node.sides)


def _groups_of(node: NodeState[ShardState], sides: Sequence[ShardState]) -> list[Group]:
    return [(CONFIG_GROUP, node.config.raft), *[(side.shard.group, side.shard.raft) for side in sides]]


def voters_of(raft: RaftNode) -> set[NodeId]:
    """The voters of a group, with those that a change takes out which is not known to be committed."""
    return {node for conf in (raft.conf, raft.applied_conf) for half in (conf.voters, conf.outgoing) for node in half}
