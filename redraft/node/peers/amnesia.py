"""Detects that this node has lost acknowledged Raft state (is *amnesiac*), and manages its recovery.

See `raft.amnesia` for the safety argument. A disk can be rolled back, or lose writes that `appendfsync everysec` had
not synced, and the node cannot always detect that alone. So every node reports its watermarks and boot history to all
peers, in the first frame of each link and on every change. Peers record the highest watermark, including
acknowledgements and votes they received, and report it back (`peer_watermarks`). A node that returns with less learns
so from the first peer that knows, and that peer distrusts it until it has caught up. `amnesia_quorum` decides which
peers it must hear from, and which log it must match.

Invariant: the boot history and any detected loss are durable before they are reported.

Special cases:

* A copied directory is detected without peers, because its file system birth time differs from the recorded one. The
  age of the copy is unknown, so the node is amnesiac until it has heard from its peers.
* A running process can be superseded: its machine is suspended, a copy runs in its place, and then it resumes. Its
  information is then stale, and the copy may return too. So a process that learns of a later boot epoch starts a new
  one with a higher number. It must hear from all peers again, and the copy is detected by the boot that it lacks.
* A shard's sole voter needs no votes, but its disk may predate the shard's move to other nodes. It can therefore be
  amnesiac like any member, and at startup it briefly waits for peers before it leads. Only a single-node cluster
  continues with whatever it has.
* If a majority of voters have lost state, the reachable ones eventually proceed. After a power failure they wait only
  briefly, because at most the one second that `everysec` allows is lost. After a disk rollback, absent nodes may hold
  days of data, so the wait is `node-gone-after`. With `appendfsync always`, every loss counts as a rollback. A shard
  then proceeds only if the metadata group has a leader, the metadata assigns the shard to this node, and the absent
  nodes cannot form a majority; otherwise they may be serving it across a partition.

Limitations: the rollback of a whole volume or virtual machine goes undetected if no reachable peer knows better. For
example, node 1 is partitioned, node 2 acknowledges node 3's writes and is restored from a snapshot of the same boot
epoch, and node 3 stops. (Node 1 would detect it if it had seen a later boot of node 2.) A missing boot also goes
undetected after `MOST_STARTS` further boots that the peer has not seen.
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
"""The number of recent boots that a node persists and reports."""
PATIENCE_ELECTIONS = 4
"""The wait for absent peers, in election timeouts. It applies if a majority has lost unsynced writes; if a log is new,
a majority is reachable and no peer knows of an earlier log; and when a shard's sole voter starts."""


class Lives(msgspec.Struct):
    """A node's persistent boot history and state-loss records. The field names are part of the disk format."""

    number: int = 0
    """The latest boot number, counted from 1."""
    starts: list[Start] = []
    forgotten: dict[int, Remembered] = {}
    """For each group with unrecovered state loss, a lower bound on what the node had acknowledged."""
    born_ns: int = 0
    """The data directory's birth time according to the file system; 0 if unknown."""
    left: dict[int, Had] = {}
    """The node's final state in each group from which it was removed."""
    put_back: set[int] = set()
    """The groups in `forgotten` whose loss is due to a disk rollback or corruption."""
    caught_up_to: int = 0
    """The metadata group's last log index when the node last recovered from state loss in that group; 0 if it never
    did, or did so under an older version."""


def without_left(lives: bytes) -> bytes:
    """Remove the records of former groups from encoded `Lives`. They are irrelevant once the node belongs to a new
    cluster. Raises DamagedDataError."""
    return msgspec.json.encode(structs.replace(_decode_lives(lives), left={}))


def _decode_lives(lives: bytes) -> Lives:
    try:
        return msgspec.json.decode(lives, type=Lives)
    except (msgspec.MsgspecError, UnicodeDecodeError) as error:
        raise DamagedDataError(f"this node's boot history is corrupt: {error}") from error


def _names(told: GroupStanding, node: NodeId) -> bool:
    """Whether a current member's watermark lists `node` as a voter."""
    return node in told.voters and not told.has_left


class Memory:
    """Tracks a node's boot history, and detects and recovers from lost Raft state."""

    def __init__(self, node: NodeState[ShardState], members: Members, peers: Peers) -> None:
        self._node = node
        self._members = members
        self._peers = peers
        self.token = ""
        """The token of the current boot epoch (see `watermarks`)."""
        self.born_ns = 0
        """The data directory's birth time according to the file system; 0 if unknown."""
        self.keep_lives: Callable[[bytes], None] = lambda data: None
        """Persists the boot history durably; set by the server."""
        self.lost: dict[GroupId, str] = {}
        """A description of the possible data loss that this process has detected in each group."""
        self.others = Others(node, members, peers)
        """The watermarks received from and sent to peers."""
        self._lives = Lives()
        self._forgetful_ticks = 0
        """Raft ticks since this node last learned of a state loss."""
        self._awaited: dict[GroupId, list[NodeId]] = {}
        """The peers that have yet to report, for each group with lost state."""
        self.held_back: set[GroupId] = set()
        """The shards in which this node was the sole voter at startup; cleared once all peers have reported."""

    # Startup and persistence.

    def read(self, lives: bytes | None, others: bytes | None) -> None:
        """Load the boot history and the peer watermarks. Corrupt peer watermarks are ignored; a corrupt history raises
        DamagedDataError."""
        if lives is not None:
            self._lives = _decode_lives(lives)
        if others is not None:
            self.others.read(others)

    def begin(self) -> None:
        """Start a boot epoch once all logs are loaded. Raises StorageError."""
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
        """Whether no other node can have made progress in a group without this one."""
        return raft.is_alone and self._node.config.raft.is_alone

    def _ends(self) -> dict[int, Position]:
        return {int(group): Position(raft.term, raft.last_index) for group, raft in self._rafts()}

    def _add_life(self, token: str, number: int) -> None:
        lives = self._lives
        self.token, lives.number = token, number
        lives.starts = [*lives.starts, Start(token, self._ends(), {}, number)][-MOST_STARTS:]

    def begin_group(self, group: GroupId, raft: RaftNode) -> None:
        """Register a newly created log. Only peers know whether this node lost an earlier one, so it is amnesiac until
        they have reported. That is quick if the group is new to all of them."""
        may_have_had = not self._is_by_itself(raft) and self._may_have_had(group)
        if (may_have_had or not raft.is_alone) and not raft.conf.is_unknown:
            lives = self._lives
            lives.forgotten[group] = NEW
            if may_have_had:  # only a disk rollback can lose a metadata entry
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
        """Whether this node may have lost an earlier log of a group. If so, it also lost the metadata entry that
        created the group, and received that entry again while catching up."""
        lives = self._lives
        if CONFIG_GROUP in lives.forgotten:
            return True
        is_newer = 0 < lives.caught_up_to < self._node.config.added_at.get(group, 0)
        return not is_newer and any(CONFIG_GROUP in start.whole for start in lives.starts)

    def let_go(self, group: GroupId, raft: RaftNode) -> None:
        """Record the log end and voters of a group before its local replica is dropped. Raises StorageError."""
        if raft.log_end() > raft.had:
            raft.had = raft.log_end()
            self._lives.left[group] = Had(raft.had, tuple(sorted(voters_of(raft))))
            self._keep_lives()

    def _doubt_a_copy(self, ends: dict[int, Position]) -> None:
        """Become amnesiac if the data directory is a copy: the original may have acknowledged more since."""
        lives = self._lives
        if lives.born_ns and self.born_ns and lives.born_ns != self.born_ns:
            self._doubt_all(ends)
            if lives.forgotten:
                log.warning(
                    "the data directory is a copy and may lack writes that this node acknowledged later. The node "
                    "is excluded from elections and quorums until it has heard from all peers and caught up"
                )
        lives.born_ns = self.born_ns

    def _doubt_all(self, ends: dict[int, Position]) -> None:
        """Mark all groups as rolled back, since this node may have acknowledged more in any of them."""
        lives = self._lives
        for group, raft in self._rafts():
            if not self._is_by_itself(raft):
                lives.put_back.add(int(group))
                if lives.forgotten.get(group, NEW) == NEW:  # a log that was new in the copy may have grown since
                    lives.forgotten[group] = Remembered(number=lives.number, position=ends[group])

    def _rafts(self) -> Sequence[Group]:
        return all_groups(self._node)

    def _keep_lives(self) -> None:
        self.keep_lives(msgspec.json.encode(self._lives))

    # Sending watermarks.

    def on_link_opened(self, peer: NodeId) -> None:
        """Send this node's watermarks as the first message on a new link."""
        self.others.tell(peer, self._lives)

    def tick(self) -> None:
        """Advance recovery and send changed watermarks; called every Raft tick."""
        self._forgetful_ticks += 1
        changing = self.others.find_changes()
        self._follow()
        self.others.tell_changes(changing, self._lives)

    def _tell_all(self) -> None:
        for peer in self._peers.linked_to():
            self.others.tell(peer, self._lives)

    # Receiving watermarks.

    def on_standing(self, sender: NodeId, standing: Standing) -> None:
        """Check a peer's watermarks for state loss on either side. Raises StorageError."""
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
        """Campaign in shards where this node is the sole voter. All peers have reported, so any loss is known."""
        for side in self._node.sides:
            if side.shard.group in self.held_back and side.shard.raft.is_alone:
                side.shard.raft.campaign()
                side.stir()
        self.held_back = set()

    def _hear_of_itself(self, sender: NodeId, told: GroupStanding, raft: RaftNode) -> None:
        """Check whether a peer has recorded acknowledgements that this node has lost."""
        # Having no state is normal after dropping a replica, unless this node has since become a voter again.
        is_member = not raft.conf.is_unknown or (_names(told, raft.id) and told.of_you.position > raft.had)
        if is_member and has_forgotten(self._lives.starts, told.group, told.of_you):
            if not self._is_by_itself(raft) and is_overtaken(self._lives.starts, told.of_you):
                self._follow_later_life(told.of_you.newest().number)
            self._forget(GroupId(told.group), raft, told.of_you.as_of_newest(), f"node {sender} remembers")

    def _follow_later_life(self, number: int) -> None:
        """Start a boot epoch after that of another process, which may have acknowledged anything in any group."""
        self._doubt_all(self._ends())
        self._begin_life_after(number)
        log.error(
            "peers know of a boot that is missing from this node's data directory: the directory was rolled back, "
            "or a copy of it has run. The node is excluded from elections and quorums until it has heard from all "
            "peers and caught up"
        )

    def on_entries_dropped(self, group: GroupId, had: Position) -> None:
        """Durably record that corrupt entries of a group were dropped; `had` is the previous term and last index. This
        counts as a disk rollback and a restart, because earlier peer reports may predate this node's last
        acknowledgements. Raises StorageError."""
        lives = self._lives
        before = lives.forgotten.get(group, NEW)
        number, position = max(before.number, lives.number), max(before.position, had)
        lives.forgotten[group] = Remembered(number=number, position=position)
        lives.put_back.add(int(group))
        self._begin_life_after(lives.number)

    def _begin_life_after(self, number: int) -> None:
        """Start a new boot epoch. In groups with lost state, all peers must report again."""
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

    # Recovery from local state loss.

    def _forget(self, group: GroupId, raft: RaftNode, known: Remembered, who: str) -> None:
        if self._is_by_itself(raft):
            # Continue with the local state. Record the recovery, or nodes that join later would distrust this one.
            self._lives.forgotten[group] = known
            self._say_what_is_lost(group, raft.log_end(), is_remembered=True)
            self._become_whole(group)
            return
        before, end = self._lives.forgotten.get(group), raft.log_end()
        # otherwise a suspected loss is now confirmed
        if before is not None and (before.position > end or known.position <= end):
            if known.number > before.number:
                self._lives.forgotten[group] = structs.replace(before, number=known.number)
                self._keep_lives()
            return
        self._lives.forgotten[group] = structs.replace(known, number=max(known.number, before.number if before else 0))
        self._forgetful_ticks = 0
        if group == CONFIG_GROUP:  # always synced regardless of `appendfsync`, so this is a disk rollback
            self._doubt_all({int(each): member.log_end() for each, member in self._rafts()})
        for each, member in self._rafts():
            if each in self._lives.forgotten:
                member.forget()
        for side in self._node.sides:
            side.stir()
        self._keep_lives()
        log.error(
            "this node has lost acknowledged state in %s: %s that it had reached entry %d of term %d. Its disk was "
            "rolled back or lost unsynced writes. It is excluded from elections and quorums until it catches up",
            group_name(group), who, known.position.index, known.position.term,
        )  # fmt: skip
        self._tell_all()

    def _follow(self) -> None:
        """Advance recovery in each group with lost state: enough peers may have reported, or the log has caught up."""
        for group, raft in awake_groups(self._node):
            forgotten = self._lives.forgotten
            if raft.forgetful and group not in forgotten:
                # The leader reported a missing entry that this node had acknowledged.
                known = Remembered(position=raft.told_by_leader)
                self._forget(group, raft, known, "the leader reports")
            if group not in forgotten:
                continue
            if raft.conf.is_unknown and not self._is_needed(group, raft):
                # The replica was dropped. The loss matters only if this node rejoins the group.
                continue
            raft.look_whether_has_led()
            if raft.forgetful:
                self._recollect(group, raft)
            else:
                self._become_whole(group)

    def _is_needed(self, group: GroupId, raft: RaftNode) -> bool:
        """Whether a group with no local state needs this node's vote, because the disk predates the replica. A leader
        would send a snapshot, but it may be impossible to elect one without that vote."""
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
            log.warning("this node has caught up in %s and counts towards quorums again", group_name(group))
        self._tell_all()

    def _recollect(self, group: GroupId, raft: RaftNode) -> None:
        """Give Raft the minimum log to catch up to, once all voters have reported or the wait has timed out."""
        hearing = self._hearing(group, raft)
        self._awaited[group] = hearing.awaited
        if hearing.awaited and not (hearing.may_give_up and self._has_waited(group, raft, hearing)):
            return
        floor, term, may_stand, is_remembered = hearing.conclude()
        if raft.is_alone and not hearing.awaited:
            # Nodes never catch up in shards that they do not hold, so only the metadata group shows who is intact.
            is_remembered = any(not told.forgetful for told in self._answers(CONFIG_GROUP).values())
        # With one replica per shard, this node may have become the sole voter without any other log recording it.
        may_be_lost = hearing.most_forgot or (group != CONFIG_GROUP and self._node.config.table.copies == 1)
        had_entries = floor != Position() or self._lives.forgotten[group].position.index > 0
        if not raft.has_recollected and may_be_lost and had_entries:
            self._say_what_is_lost(group, floor, is_remembered=is_remembered)
        if not raft.has_recollected and group in self._lives.put_back:
            raft.hold_back(1)  # another copy of this member may have led until now, with a lease
        skips_term = not may_stand and self._lives.forgotten[group] != NEW
        raft.recollect(floor, term, may_stand=may_stand, skips_term=skips_term)

    def _hearing(self, group: GroupId, raft: RaftNode) -> Hearing:
        """Build a group's recovery quorum from the reports of peers that know this boot epoch."""
        node, standings = self._node, self.others.standings
        answers = self._answers(group)
        # The lost state may include membership changes.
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
        """Whether the current metadata assigns a shard to this node, and the absent replicas are too few to serve
        it."""
        node, table = self._node, self._node.config.table
        if not self._has_current_table():
            return False
        if not table.copies:
            return True
        shard = table.shards.get(group)
        if shard is None or node.id not in (holders := {*shard.replicas, *shard.leaving}):
            return False
        unheard = holders - self._answers(group).keys() - {node.id}
        # If the shard had a single voter, any of its replicas may be the sole voter now.
        return not unheard if hearing.was_alone else 2 * len(unheard) < len(shard.replicas)

    def _has_current_table(self) -> bool:
        """Whether the metadata group has a leader, and all entries committed before this boot epoch are applied."""
        config = self._node.config
        raft = config.raft
        told = self._answers(CONFIG_GROUP).get(raft.leader_id)
        if told is None or not raft.has_live_leader():
            return config.leads()
        applied = raft.committed_before(Index(raft.status().applied_index + 1))
        return applied.term == raft.term and applied >= told.log_end

    def _answers(self, group: GroupId) -> dict[NodeId, GroupStanding]:
        """The latest watermark for a group from each peer that knows this boot epoch."""
        standings, of_groups = self.others.standings, self.others.group_standings
        peers = [peer for peer in sorted(standings) if standings[peer].heard == self.token]
        return {peer: of_groups[peer][group] for peer in peers if group in of_groups[peer]}

    def _say_what_is_lost(self, group: GroupId, floor: Position, *, is_remembered: bool) -> None:
        """Log a possible data loss. `is_remembered` means that all voters have reported and one is intact. Loss is then
        unlikely, and appears in the status only if acknowledged entries are known to be missing."""
        promised = self._lives.forgotten[group].position
        text = (
            f"a majority of the voters of {group_name(group)} may have lost acknowledged state; the best remaining "
            f"log ends at entry {floor.index} of term {floor.term}, and any later acknowledged writes are lost"
        )
        if promised.index > floor.index:
            text += f": up to entry {promised.index} of term {promised.term}"
        log.error("%s", text)
        if promised > floor or not is_remembered:
            self.lost[group] = text

    # Introspection.

    def forgotten(self) -> dict[GroupId, Remembered]:
        """A lower bound on what this node had acknowledged, for each local group in which it is amnesiac."""
        of = {group for group, raft in self._rafts() if not raft.conf.is_unknown}
        return {GroupId(group): known for group, known in self._lives.forgotten.items() if group in of}

    def is_forgetful(self, node: NodeId) -> bool:
        """Whether a node is known to have lost state in any group."""
        return any(
            raft.forgetful and not raft.conf.is_unknown
            if node == raft.id
            else node in raft.distrusted and raft.conf.has(node)
            for _, raft in self._rafts()
        )

    def status(self) -> str:
        """Describe lost state and possible data loss for operators; empty if there is none."""
        parts = [
            f"{group_name(group)}: had reached entry {promised.index} of term {promised.term}, {self._doing(group)}"
            for group, promised in sorted((group, known.position) for group, known in self.forgotten().items())
        ]
        return "; ".join([*parts, *(self.lost[group] for group in sorted(self.lost))])

    def _doing(self, group: GroupId) -> str:
        """Describe a group's recovery progress, for `status`."""
        awaited = self._awaited.get(group)
        if not awaited or self._members.is_heard(awaited[0]):
            return "is catching up"
        return (
            f"is waiting for node{'s' if len(awaited) > 1 else ''} {' '.join(map(str, awaited))}, which may have "
            "newer data"
        )

    def check(self) -> None:
        """Assert the invariants."""
        assert self._lives.starts[-1].token == self.token
        assert self._lives.starts[-1].number <= self._lives.number
        for _, raft in self._rafts():
            assert not (raft.forgetful and raft.leader is not None and not raft.has_recollected)
