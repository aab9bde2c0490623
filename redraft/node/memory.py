"""What this node and the others have promised in their groups, and which nodes come back with less.

Theory (the argument for safety stands in `raft.forgetting`). A promise is no good if only the one that made it knows of
it: its disk may be put back to an older copy, or lose what `appendfsync everysec` had not synced. So each node tells
all others, in the first frame of each link and then as things change, how far it is, and which starts it has had; and
each remembers the most that it has heard of every other, a leader also what it was acknowledged, whoever was voted for
that vote. What is remembered is told back. So a node that comes back with less hears of it from the first node that
knows, and that one trusts it no more until it has caught up.

What is remembered is kept on disk, without an fsync, now and then and with each new start: losing some of it loses
only a chance to recognise somebody. What the node knows of its own starts, and that it has forgotten something, is
durable before anything is said.

No witness is needed if the files themselves show that they are a copy: a node keeps when its data
directory was born, by the file system, and a copy was born later. How old it is, and what was promised since, it
cannot tell; so the node takes itself for forgetful until it has heard the others.

A process may also be overtaken while it runs: its machine is suspended, a copy of its directory takes its place for a
while, and then it goes on. What it has heard from others by then is out of date, and the copy may come back in turn.
So a process that is told of a later life of its node begins a new life itself, with a higher number: it has to hear
everybody again, and the copy is known by a start that it lacks.

Where most voters have forgotten something, those who are there go on in the end. A power cut has taken no more than the
last second from them, which is what `everysec` allows, so they wait but a moment. But where a whole disk was put back,
the others may have days that are missing here, and be on their way: they are waited for until they count as gone
(`node-gone-after`).

What cannot be recognised: a node whose whole disk went back (a snapshot of a volume or of a virtual machine), when
nobody is there who knows that it had more. Of three nodes, one was cut off, the second acknowledged what the third
wrote, and is put back to a snapshot that was taken while it ran; then the third stops: the first knows of nothing.
(Had the second been started since, and the first heard of that, it would be recognised by its starts.) Nor is
a directory known by a start that it lacks once it has had `MOST_STARTS` others that the witness has not heard of.

Invariants: nobody is remembered to have promised less than before while it is an ordinary member; what is remembered
of one that has forgotten stays until it is whole.

The file is long because what nodes tell each other, and what follows from it, are one protocol.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Iterable, Sequence
from typing import TYPE_CHECKING, Protocol

import msgspec
from msgspec import structs

from redraft.errors import DamagedDataError
from redraft.ids import CONFIG_GROUP, FIRST_SHARD_GROUP, GroupId, NodeId, group_name
from redraft.levels import RESTING
from redraft.node.standing import GroupStanding, Had, Remembered, Standing, Start, has_forgotten, is_overtaken
from redraft.raft.messages import Position

if TYPE_CHECKING:
    from redraft.cluster.config_group import ConfigGroup
    from redraft.node.members import Members
    from redraft.node.peers import Peers
    from redraft.raft.member import RaftNode
    from redraft.settings import Settings
    from redraft.shard.shard import Shard

log = logging.getLogger("redraft.cluster")

MOST_STARTS = 16
"""How many of its last starts a node remembers, and tells others."""
TELL_TICKS = 10
"""After so many Raft ticks a node tells how far it is even if nothing has changed, together with other messages."""
MOST_GONE = 64
"""How many of the nodes that were removed last a node tells others."""
PATIENCE_ELECTIONS = 4
"""Where most voters have lost what was not synced, they wait for the others for so many election timeouts. So does a
node that has begun the log of a group, where most voters are there and nobody knows of an earlier one."""
NEW = Remembered()
"""What a node has forgotten in a group whose log it has begun, unless something says that it had another."""


class HasShard(Protocol):
    """A node's side of a shard."""

    shard: Shard

    def stir(self) -> None: ...


class HasDisk(Protocol):
    """Monitors the free space on this node's disk."""

    is_full: bool


class Host(Protocol):
    """What this module needs from the node."""

    config: ConfigGroup
    members: Members
    peers: Peers
    run_id: str
    settings: Settings

    @property
    def disk_watch(self) -> HasDisk: ...

    @property
    def awake(self) -> Sequence[HasShard]: ...

    @property
    def sides(self) -> Sequence[HasShard]: ...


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
    """The groups in `forgotten` for which the whole disk was put back to an older state."""
    caught_up_to: int = 0
    """The last index of the config group's log when the node last caught up there after it had forgotten something; 0
    if it never did, or an older version ran then."""


def without_left(lives: bytes) -> bytes:
    """What a node keeps of its starts, for one that is of another cluster from now on: nobody there counts on what it
    had in groups that it left. Raises DamagedDataError."""
    return msgspec.json.encode(structs.replace(_decode_lives(lives), left={}))


def _decode_lives(lives: bytes) -> Lives:
    try:
        return msgspec.json.decode(lives, type=Lives)
    except (msgspec.MsgspecError, UnicodeDecodeError) as error:
        raise DamagedDataError(f"what this node kept of its starts is damaged: {error}") from error


_Others = dict[NodeId, dict[int, Remembered]]


class _Told:
    """What another node was told last."""

    __slots__ = ("groups", "head", "ticks")

    def __init__(self, head: Standing, groups: list[GroupStanding]) -> None:
        self.head = head
        """The standing without its groups."""
        self.groups = {each.group: each for each in groups}
        self.ticks = 0
        """How many ticks ago that was."""


class Memory:
    """What one node has promised, and what it knows that others have."""

    def __init__(self, node: Host) -> None:
        self._node = node
        self.token = ""
        """The name of this life."""
        self.born_ns = 0
        """When the data directory was made, as its file system says; 0 where it says nothing."""
        self.keep_lives: Callable[[bytes], None] = lambda data: None
        """Makes what the node knows about its starts durable; the server sets it."""
        self.keep_others: Callable[[bytes], None] = lambda data: None
        """Writes what the node knows about others to a file, which need not outlast a power cut; the server sets it."""
        self.lost: dict[GroupId, str] = {}
        """For each group in which this process has found that something was forgotten: what may be lost, in words."""
        self._lives = Lives()
        self._others: _Others = {}
        self._heard: dict[NodeId, Standing] = {}
        """The last standing that each node has told since this one started."""
        self._heard_of: dict[NodeId, dict[int, GroupStanding]] = {}
        """What each has told of its groups."""
        self._told: dict[NodeId, _Told] = {}
        self._made_of: dict[GroupId, tuple[object, ...]] = {}
        """For each group, the inputs from which its standings were computed at the last tick."""
        self._forgetful_ticks = 0
        """How many ticks ago this node was last told that it has forgotten something."""
        self._unsaved = False
        self._awaited: dict[GroupId, list[NodeId]] = {}
        """Whom this node has yet to hear in each group in which it has forgotten something."""

    # Starting and keeping.

    def read(self, lives: bytes | None, others: bytes | None) -> None:
        """Read what an earlier process has kept. What it knew about others may be damaged, and counts as unknown then.
        Raises DamagedDataError."""
        if lives is not None:
            self._lives = _decode_lives(lives)
        if others is not None:
            try:
                self._others = msgspec.json.decode(others, type=_Others)
            except (msgspec.MsgspecError, UnicodeDecodeError) as error:
                log.warning("what this node remembered of others cannot be read: %s", error)

    def begin(self) -> None:
        """The groups' logs were read: a life begins. Raises StorageError."""
        lives = self._lives
        self._doubt_a_copy(self._ends())
        self._add_life(self._node.run_id, lives.number + 1)
        for group, raft in self._rafts():
            raft.had = lives.left.get(group, Had()).log_end
            if group in lives.forgotten:
                if raft.is_alone:
                    del lives.forgotten[group]
                    lives.put_back.discard(int(group))
                else:
                    raft.forget()
        self._keep_lives()

    def _ends(self) -> dict[int, Position]:
        return {int(group): Position(raft.term, raft.last_index) for group, raft in self._rafts()}

    def _add_life(self, token: str, number: int) -> None:
        lives = self._lives
        self.token, lives.number = token, number
        lives.starts = [*lives.starts, Start(token, self._ends(), {}, number)][-MOST_STARTS:]

    def begin_group(self, group: GroupId, raft: RaftNode) -> None:
        """The log of a group is new here. If this node had one that was lost, only the others know: so it is as one
        that has forgotten, until it has heard them. (Where the group is new to all, that takes a moment.)"""
        if not raft.is_alone and not raft.conf.is_unknown:
            lives = self._lives
            lives.forgotten[group] = Remembered(number=lives.number) if self._may_have_had(group) else NEW
            self._forgetful_ticks = 0
            raft.forget()
            self._keep_lives()
            for peer, groups in self._heard_of.items():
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
            self._lives.left[group] = Had(raft.had, tuple(sorted(_voters(raft))))
            self._keep_lives()

    def _doubt_a_copy(self, ends: dict[int, Position]) -> None:
        """Whoever wrote the directory may have promised more since it was copied."""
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
            if not raft.is_alone:
                lives.put_back.add(int(group))
                lives.forgotten.setdefault(group, Remembered(number=lives.number, position=ends[group]))

    def _keep_lives(self) -> None:
        self.keep_lives(msgspec.json.encode(self._lives))

    def take_unsaved(self) -> bytes | None:
        """The knowledge about other nodes that should be saved; None if nothing has changed since the last call."""
        if not self._unsaved:
            return None
        self._unsaved = False
        return msgspec.json.encode(self._others)

    def _awake(self) -> list[tuple[GroupId, RaftNode]]:
        """The groups of which something may have changed: those that do not rest."""
        node = self._node
        return [(CONFIG_GROUP, node.config.raft), *[(side.shard.group, side.shard.raft) for side in node.awake]]

    def _raft(self, group: int) -> RaftNode | None:
        """This node's member of a group, if it has one."""
        node, place = self._node, group - FIRST_SHARD_GROUP
        if group == CONFIG_GROUP:
            return node.config.raft
        return node.sides[place].shard.raft if 0 <= place < len(node.sides) else None

    def _rafts(self) -> tuple[tuple[GroupId, RaftNode], ...]:
        node = self._node
        return ((CONFIG_GROUP, node.config.raft), *((side.shard.group, side.shard.raft) for side in node.sides))

    # Telling.

    def on_link_opened(self, peer: NodeId) -> None:
        """There is a link to a node: what it hears first is how far this one is."""
        self._tell(peer)

    def tick(self) -> None:
        """A Raft tick has passed: tell those whom it concerns what has changed."""
        self._forgetful_ticks += 1
        awake = self._awake()
        changing = [each for each in awake if self._has_changed(*each)]
        if changing:
            self._forget_the_gone()
        self._follow()
        changed = [(self._of_group(group, raft), raft) for group, raft in changing]
        for peer in self._node.peers.linked_to():
            told = self._told.get(peer)
            head = self._head(peer)
            if told is None or told.head != head:
                self._tell(peer)
                continue
            news = [self._for(peer, each, raft) for each, raft in changed]
            news = [each for each in news if told.groups.get(each.group) != each]
            told.ticks += 1
            if news:
                told.ticks = 0
                told.groups.update((each.group, each) for each in news)
                if self._node.config.table.level < RESTING:
                    news = self._of_groups(peer, awake)
                self._node.peers.send_standing(peer, structs.replace(head, groups=tuple(news)))
            elif told.ticks > TELL_TICKS:
                told.ticks = 0
                self._node.peers.offer_standing(peer, structs.replace(head, groups=tuple(self._of_groups(peer, awake))))

    def _has_changed(self, group: GroupId, raft: RaftNode) -> bool:
        """Whether anything that nodes are told about a group has changed since the last tick."""
        known = [self._others.get(peer, {}).get(group) for peer in self._node.peers.linked_to()]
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
        for node in [node for node in self._others if self._node.members.is_gone(node)]:
            del self._others[node]
            self._unsaved = True
            for _, raft in self._rafts():
                raft.trust(node)
        for group, raft in self._awake():
            # (A member has what it acknowledged, whatever an old table says.)
            for node in {*self._node.members.without(group)}.difference(raft.conf.members()):
                raft.release(node)
                known = self._others.get(node, {}).get(group)
                if known is not None and known.position != Position():
                    # (Its process is still known: what that acknowledges later is of it.)
                    self._others[node][group] = structs.replace(known, position=Position())
                    self._unsaved = True

    def _tell(self, peer: NodeId) -> None:
        head, groups = self._head(peer), self._of_groups(peer, self._rafts())
        self._told[peer] = _Told(head, groups)
        self._node.peers.send_standing(peer, structs.replace(head, groups=tuple(groups)))

    def _tell_all(self) -> None:
        for peer in self._node.peers.linked_to():
            self._tell(peer)

    def _head(self, peer: NodeId) -> Standing:
        heard = self._heard.get(peer)
        token = heard.starts[-1].token if heard is not None else ""
        gone = self._node.members.gone(MOST_GONE) + self._node.config.being_dropped()
        return Standing(tuple(self._lives.starts), token, (), gone, self._node.disk_watch.is_full)

    def _of_groups(self, peer: NodeId, rafts: Iterable[tuple[GroupId, RaftNode]]) -> list[GroupStanding]:
        return [self._for(peer, self._of_group(group, raft), raft) for group, raft in rafts]

    def _of_group(self, group: GroupId, raft: RaftNode) -> GroupStanding:
        """What all nodes are told of a group."""
        voters, log_end = tuple(sorted(_voters(raft))), raft.log_end()
        if has_left := log_end < raft.had:
            log_end, voters = raft.had, self._lives.left[group].voters
        return GroupStanding(group, raft.term, raft.promised(), log_end, voters, raft.forgetful, has_left=has_left)

    def _for(self, peer: NodeId, told: GroupStanding, raft: RaftNode) -> GroupStanding:
        """A group's standing, together with what this node remembers about the receiver."""
        known, heard = self._known(peer, GroupId(told.group), raft), self._heard.get(peer)
        if known.later_token and heard is not None and has_forgotten(heard.starts, told.group, known.newest()):
            known = known.as_of_newest()  # an older version reads nothing of a later life
        return structs.replace(told, of_you=known)

    def _known(self, peer: NodeId, group: GroupId, raft: RaftNode) -> Remembered:
        """What a node is known to have promised in a group. Nothing is kept about removed nodes."""
        if self._node.members.is_gone(peer) or peer in self._node.members.without(group):
            return Remembered()
        known = self._others.get(peer, {}).get(group, Remembered())
        if peer not in raft.distrusted:
            known = structs.replace(known, position=max(known.position, raft.promises().get(peer, Position())))
        return known

    # Hearing.

    def on_standing(self, sender: NodeId, standing: Standing) -> None:
        """A node has told how far it is, and how far this one had been. Raises StorageError."""
        if not standing.starts:
            return
        before = self._heard.get(sender)
        if before is None or (before.starts, before.heard) != (standing.starts, standing.heard):
            self._heard_of[sender] = {}
        if before is None or before.starts[-1].token != standing.starts[-1].token:
            for _, member in self._rafts():
                member.on_new_life(sender)
        self._heard[sender] = standing
        for told in standing.groups:
            self._heard_of[sender][told.group] = told
            raft = self._raft(told.group)
            if raft is not None:
                self._judge(sender, standing, told, raft)
                self._hear_of_itself(sender, told, raft)
        self._follow()

    def _hear_of_itself(self, sender: NodeId, told: GroupStanding, raft: RaftNode) -> None:
        """Check whether another node remembers more of this node's promises than this node has."""
        if not raft.conf.is_unknown and has_forgotten(self._lives.starts, told.group, told.of_you):
            if not raft.is_alone and is_overtaken(self._lives.starts, told.of_you):
                self._follow_later_life(told.of_you.newest().number)
            self._forget(GroupId(told.group), raft, told.of_you.as_of_newest(), f"node {sender} remembers")

    def _follow_later_life(self, number: int) -> None:
        """Begin a life after that of another process, which may have promised anything in any group."""
        self._doubt_all(self._ends())
        number = max(number, self._lives.number) + 1
        self._add_life(f"{self._node.run_id}.{number}", number)
        self._forgetful_ticks = 0
        for group, raft in self._rafts():
            if group in self._lives.forgotten:
                raft.forget_again()
        for side in self._node.sides:
            side.stir()
        self._keep_lives()
        log.error(
            "others know of a start of this node that its directory lacks: that was put back, or a copy of it has run"
            " meanwhile. It gives no vote, and does not count, until it has heard all others and caught up"
        )
        self._tell_all()

    def _judge(self, sender: NodeId, standing: Standing, told: GroupStanding, raft: RaftNode) -> None:
        """Whether another node has forgotten what it promised."""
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
            if raft.rests and raft.leader_id == sender:
                self._node.sides[group - FIRST_SHARD_GROUP].stir()  # it leads no more, and nothing else would say so
            raft.distrust(sender, knows_it=told.forgetful)
            return
        position = Position() if sender in self._node.members.without(group) else max(known.position, told.promised)
        if sender in raft.distrusted:
            if is_news:
                log.warning("node %d has caught up in %s, and counts again", sender, group_name(group))
            raft.trust(sender)
            position = told.promised
        self._remember(sender, group, Remembered(standing.starts[-1].token, standing.starts[-1].number, position))

    def _remember(self, node: NodeId, group: GroupId, known: Remembered) -> None:
        of_node = self._others.setdefault(node, {})
        before = of_node.get(group)
        if before == known:
            return
        of_node[group] = known
        self._unsaved = True
        if before is None or before.newest() != known.newest():
            # A start is heard of once, and a copy is known by it.
            self.keep_others(self.take_unsaved() or b"")

    # What this node has forgotten itself.

    def _forget(self, group: GroupId, raft: RaftNode, known: Remembered, who: str) -> None:
        if raft.is_alone:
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
        """Look at the groups in which this node has forgotten something: it may recollect, or be whole."""
        for group, raft in self._awake():
            forgotten = self._lives.forgotten
            if raft.forgetful and group not in forgotten:
                # The leader has told of an entry that it had acknowledged.
                known = Remembered(position=raft.told_by_leader)
                self._forget(group, raft, known, "its leader says")
            if group not in forgotten:
                continue
            if raft.conf.is_unknown:
                # It was taken out of the group, and has let go of what it had: that matters when it is let in again.
                continue
            leader = raft.leader
            if leader is not None and raft.commit_index >= leader.first_index <= raft.promised().index:
                raft.become_whole()
            if raft.forgetful:
                self._recollect(group, raft)
            else:
                self._become_whole(group)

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
        """See whether all voters that can be known were heard, or most have forgotten and were waited for."""
        answers = {peer: told for peer in sorted(self._heard) if (told := self._answer(peer, group)) is not None}
        halves = [half for half in (raft.conf.voters, raft.conf.outgoing) if half]
        # A node removed from the cluster has left the group; this node may have forgotten that as well.
        gone = set(self._node.members.gone(MOST_GONE)).union(*(self._heard[peer].gone for peer in answers))
        others = _voters(raft).union(*(told.voters for told in answers.values() if not told.has_left))
        # A node that has left may have seen others join.
        while more := {each for peer in others & answers.keys() for each in answers[peer].voters} - others:
            others |= more
        others -= gone | {raft.id}
        forgetful = {raft.id, *(peer for peer, told in answers.items() if told.forgetful)}
        most_forgot = all(2 * len(forgetful.intersection(half)) > len(half) for half in halves)
        has_all = others <= answers.keys()
        has_most = 2 * (len(others & answers.keys()) + 1) > len(others) + 1
        may_go_on = most_forgot or (has_most and self._lives.forgotten[group] == NEW)
        self._awaited[group] = sorted(others - answers.keys())
        if not has_all and not (may_go_on and self._has_waited(group, raft)):
            return
        heard = [told for peer, told in answers.items() if peer in others]
        ends = [told.log_end for told in heard if not (told.has_left if most_forgot else told.forgetful)]
        if most_forgot:
            ends.append(raft.log_end())
        floor = max(ends, default=Position())
        if not raft.has_recollected and most_forgot and floor != Position():
            is_remembered = has_all and any(not told.forgetful for told in heard)
            self._say_what_is_lost(group, floor, is_remembered=is_remembered)
        if not raft.has_recollected and group in self._lives.put_back:
            raft.outwait_leases()
        raft.recollect(floor, max((told.term for told in heard), default=raft.term), may_stand=most_forgot)

    def _has_waited(self, group: GroupId, raft: RaftNode) -> bool:
        """Whether this node has waited long enough for the absent voters."""
        elections = self._forgetful_ticks / raft.election_ticks
        if group not in self._lives.put_back:
            return elections > PATIENCE_ELECTIONS
        settings = self._node.settings
        return 0 < settings.node_gone_after * 1000 <= elections * settings.election_timeout

    def _answer(self, peer: NodeId, group: GroupId) -> GroupStanding | None:
        """A node's last standing, if it has heard of this process."""
        return self._heard_of[peer].get(group) if self._heard[peer].heard == self.token else None

    def _say_what_is_lost(self, group: GroupId, floor: Position, *, is_remembered: bool) -> None:
        """`is_remembered`: all voters were heard, and one of them has forgotten nothing. Then most likely nothing is
        lost, and people need not go on hearing of it."""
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

    def known(self, node: NodeId, group: GroupId) -> Remembered:
        """What another node is known to have promised in a group."""
        return self._known(node, group, dict(self._rafts())[group])

    def with_full_disks(self) -> list[NodeId]:
        """The other nodes that report a full disk."""
        return [peer for peer, standing in self._heard.items() if standing.disk_is_full]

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
        """What becomes of a group in which this node has forgotten something."""
        awaited = self._awaited.get(group)
        if not awaited or self._node.members.is_heard(awaited[0]):
            return "is catching up"
        return f"waits for node{'s' if len(awaited) > 1 else ''} {' '.join(map(str, awaited))}, which may know more"

    def check(self) -> None:
        """Assert the invariants."""
        assert self._lives.starts[-1].token == self.token
        assert self._lives.starts[-1].number <= self._lives.number
        for _, raft in self._rafts():
            assert not (raft.forgetful and raft.leader is not None and not raft.has_recollected)


def _voters(raft: RaftNode) -> set[NodeId]:
    """The voters of a group, with those that a change takes out which is not known to be committed."""
    return {node for conf in (raft.conf, raft.applied_conf) for half in (conf.voters, conf.outgoing) for node in half}
