"""Records the durability watermarks of peers, and sends them this node's own.

Each node sends its watermarks in the first frame of a link and on every change. This node records each peer's highest
watermark and reports it back. A peer that returns with less is distrusted until it has caught up. See `amnesia` for the
full protocol and for this node's own recovery.

The records are saved without fsync, periodically and whenever a peer reports a new boot. Losing them only forfeits a
chance to detect state loss.

Invariants: the recorded watermark of an ordinary member never decreases; that of an amnesiac member is kept until it
has recovered.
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
"""The interval in Raft ticks at which unchanged watermarks are piggybacked on other messages."""
MOST_GONE = 64
"""The maximum number of removed nodes listed in a watermark."""

Group = tuple[GroupId, RaftNode]
"""A group id and its local Raft member."""


class Past(Protocol):
    """The parts of the boot history (`amnesia.Lives`) that are reported to peers."""

    starts: list[Start]
    forgotten: dict[int, Remembered]
    left: dict[int, Had]


_Promises = dict[NodeId, dict[int, Remembered]]


class _SentStanding:
    """The watermark last sent to a peer."""

    __slots__ = ("groups", "head", "ticks")

    def __init__(self, head: Standing, groups: list[GroupStanding]) -> None:
        self.head = head
        """The watermark without its groups."""
        self.groups = {each.group: each for each in groups}
        self.ticks = 0
        """Raft ticks since the watermark was sent."""


class Others:
    """The watermarks that one node has recorded for its peers."""

    def __init__(self, node: NodeState[ShardState], members: Members, peers: Peers) -> None:
        self._node = node
        self._members = members
        self._peers = peers
        self.keep: Callable[[bytes], None] = lambda data: None
        """Saves the peer watermarks, not necessarily durably; set by the server."""
        self._promises: _Promises = {}
        self.standings: dict[NodeId, Standing] = {}
        """The latest watermark from each peer since this node started."""
        self.group_standings: dict[NodeId, dict[int, GroupStanding]] = {}
        """The latest per-group watermarks from each peer."""
        self._last_sent: dict[NodeId, _SentStanding] = {}
        self._made_of: dict[GroupId, tuple[object, ...]] = {}
        """The inputs of each group's watermarks at the last tick."""
        self._unsaved = False
        self._has_new_start = False
        """Whether the watermark being processed reports a boot that is not saved yet."""

    # Persistence.

    def read(self, kept: bytes) -> None:
        """Load the saved peer watermarks, ignoring them if they are corrupt."""
        try:
            self._promises = msgspec.json.decode(kept, type=_Promises)
        except (msgspec.MsgspecError, UnicodeDecodeError) as error:
            log.warning("ignoring corrupt peer watermarks: %s", error)

    def take_unsaved(self) -> bytes | None:
        """The encoded peer watermarks to save; None if unchanged since the last call."""
        if not self._unsaved:
            return None
        self._unsaved = False
        return msgspec.json.encode(self._promises)

    # Sending watermarks.

    def find_changes(self) -> list[Group]:
        """Return the polled groups whose watermarks have changed. If there are any, also prune removed nodes."""
        changing = [each for each in groups_in_turn(self._node) if self._has_changed(*each)]
        if changing:
            self._forget_the_gone()
        return changing

    def tell_changes(self, changing: list[Group], past: Past) -> None:
        """Send each peer the watermarks that are new to it; called every Raft tick."""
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
        """Whether any input of a group's watermarks has changed since the last tick."""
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
        """Drop the watermarks of removed nodes, whose acknowledgements no longer matter."""
        for node in [node for node in self._promises if self._members.is_gone(node)]:
            del self._promises[node]
            self._unsaved = True
            for _, raft in all_groups(self._node):
                raft.trust(node)
        for group, raft in awake_groups(self._node):
            # Current members must retain what they acknowledged, even if stale metadata omits them.
            for node in {*self._members.without(group)}.difference(raft.conf.members()):
                raft.release(node)
                known = self._promises.get(node, {}).get(group)
                if known is not None and known.position != Position():
                    # Keep the token: later acknowledgements belong to the same boot epoch.
                    self._promises[node][group] = structs.replace(known, position=Position())
                    self._unsaved = True

    def tell(self, peer: NodeId, past: Past) -> None:
        """Send a peer this node's watermarks for all groups."""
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
        """Build the part of a group's watermark that is the same for all peers."""
        voters, log_end = tuple(sorted(voters_of(raft))), raft.log_end()
        if has_left := log_end < raft.had:
            log_end, voters = raft.had, past.left[group].voters
        is_new = past.forgotten.get(group) == NEW
        return GroupStanding(
            group, raft.term, raft.promised(), log_end, voters, raft.forgetful, has_left=has_left, is_new=is_new
        )

    def _for(self, peer: NodeId, told: GroupStanding, raft: RaftNode) -> GroupStanding:
        """Add the receiver's recorded watermark to a group's watermark."""
        known, heard = self._known(peer, GroupId(told.group), raft), self.standings.get(peer)
        if known.later_token and heard is not None and has_forgotten(heard.starts, told.group, known.newest()):
            known = known.as_of_newest()  # older versions ignore the later boot epoch
        return structs.replace(told, of_you=known)

    def _known(self, peer: NodeId, group: GroupId, raft: RaftNode) -> Remembered:
        """A peer's recorded watermark in a group; empty for removed nodes."""
        if self._members.is_gone(peer) or peer in self._members.without(group):
            return Remembered()
        known = self._promises.get(peer, {}).get(group, Remembered())
        if peer not in raft.distrusted:
            known = structs.replace(known, position=max(known.position, raft.promises().get(peer, Position())))
        return known

    # Receiving watermarks.

    def on_standing(self, sender: NodeId, standing: Standing) -> None:
        """Record a peer's watermark. Call `on_group_standing` for each of its groups next, then `keep_new_start`."""
        before = self.standings.get(sender)
        if before is None or (before.starts, before.heard) != (standing.starts, standing.heard):
            self.group_standings[sender] = {}
        if before is None or before.starts[-1].token != standing.starts[-1].token:
            for _, member in all_groups(self._node):
                member.on_new_life(sender)
        self.standings[sender] = standing

    def on_group_standing(self, sender: NodeId, standing: Standing, told: GroupStanding) -> RaftNode | None:
        """Record a peer's watermark for one group. Returns the group's local Raft member, if any."""
        self.group_standings[sender][told.group] = told
        raft = self._raft(told.group)
        if raft is not None:
            self._judge(sender, standing, told, raft)
        return raft

    def _raft(self, group: int) -> RaftNode | None:
        """A group's local Raft member, if any."""
        node, place = self._node, group - FIRST_SHARD_GROUP
        if group == CONFIG_GROUP:
            return node.config.raft
        return node.sides[place].shard.raft if 0 <= place < len(node.sides) else None

    def _judge(self, sender: NodeId, standing: Standing, told: GroupStanding, raft: RaftNode) -> None:
        """Distrust a peer that has lost state, or trust it again once it has recovered, and record its watermark."""
        group = GroupId(told.group)
        known = self._known(sender, group, raft)
        is_news = known.position != Position()  # in a brand-new group nothing has been acknowledged
        if told.forgetful or has_forgotten(standing.starts, group, known):
            if is_news and sender not in raft.distrusted:
                log.warning(
                    "node %d has lost acknowledged state in %s (it had reached entry %d of term %d); it is excluded "
                    "from quorums until it catches up",
                    sender, group_name(group), known.position.index, known.position.term,
                )  # fmt: skip
            life = standing.starts[-1]
            if life.number > known.newest().number:
                if has_forgotten(standing.starts, group, known.newest()):
                    known = known.as_of_newest()  # the sender may not know yet that it has lost this epoch
                known = structs.replace(known, later_token=life.token, later_number=life.number)
            self._remember(sender, group, known)
            # the metadata group wakes itself (`must_wake`)
            if raft.rests and raft.leader_id == sender and group != CONFIG_GROUP:
                self._node.sides[group - FIRST_SHARD_GROUP].stir()  # nothing else would reveal the lost leader
            raft.distrust(sender, knows_it=told.forgetful)
            return
        position = Position() if sender in self._members.without(group) else max(known.position, told.promised)
        if sender in raft.distrusted:
            if is_news:
                log.warning("node %d has caught up in %s and counts towards quorums again", sender, group_name(group))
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
        """Save immediately if the last watermark reported a new boot, which is needed to detect copied directories. One
        write covers all groups."""
        if self._has_new_start:
            self._has_new_start = False
            self.keep(self.take_unsaved() or b"")

    # Introspection.

    def known(self, node: NodeId, group: GroupId) -> Remembered:
        """A peer's recorded watermark in a group."""
        return self._known(node, group, dict(all_groups(self._node))[group])

    def with_full_disks(self) -> list[NodeId]:
        """The other nodes that report a full disk."""
        return [peer for peer, standing in self.standings.items() if standing.disk_is_full]


def awake_groups(node: NodeState[ShardState]) -> list[Group]:
    """The metadata group and the non-quiescent shards, whose state may have changed."""
    return _groups_of(node, node.awake)


def groups_in_turn(node: NodeState[ShardState]) -> list[Group]:
    """The groups polled in this Raft tick."""
    return _groups_of(node, node.in_turn)


def all_groups(node: NodeState[ShardState]) -> list[Group]:
    """The metadata group and all shards."""
    return _groups_of(node, node.sides)


def _groups_of(node: NodeState[ShardState], sides: Sequence[ShardState]) -> list[Group]:
    return [(CONFIG_GROUP, node.config.raft), *[(side.shard.group, side.shard.raft) for side in sides]]


def voters_of(raft: RaftNode) -> set[NodeId]:
    """A group's voters, including those whose removal is not known to be committed."""
    return {node for conf in (raft.conf, raft.applied_conf) for half in (conf.voters, conf.outgoing) for node in half}
