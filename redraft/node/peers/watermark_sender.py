"""Decides when each peer gets this node's watermarks. `peer_watermarks` is the receiving side.

A link's first frame has all of them. Later, every peer gets a change in the next Raft tick, with one exception: mere
*progress*, a higher log index in a shard, is *deferred* to the next ping for two kinds of peers. The shard's leader
already has the acknowledgement. A node outside the shard should have no work from its writes.

The record of such a node matters when no running voter has the lost entries or knows of them. So progress is deferred
only while the other voters have it too (`_may_defer`), and never in these cases:

* The shard has one voter, so that only outsiders can report its loss.
* This node does not sync each write. One power failure can then take the last second from all voters, together with
  their records of each other.
* A voter is disconnected, lagging or amnesiac. It could form a quorum with this node after a rollback.
* The membership is changing. Recovery finds the current voters by comparing the reported logs.
* The group is the metadata group, whose rollback reveals that of the whole disk.

Boots, terms and voters are never deferred. They reveal copied directories, forgotten votes and moved replicas.

A peer's own progress is not reported back to it as a change. It needs that record only in a new boot epoch, which
causes a full report.
"""

from __future__ import annotations

from collections import defaultdict, deque
from collections.abc import Collection
from typing import Protocol

from msgspec import structs

from redraft.ids import METADATA_GROUP, GroupId, NodeId
from redraft.levels import QUIESCENCE
from redraft.node.base.state import NodeState, ShardState
from redraft.node.peers.fencing import Fencing
from redraft.node.peers.members import Members
from redraft.node.peers.peer_watermarks import (
    Group,
    PeerWatermarks,
    active_groups,
    all_groups,
    polled_groups,
    voters_of,
)
from redraft.node.transport.outbox import Outbox
from redraft.node.transport.watermarks import NEW_LOG, Boot, FormerReplica, GroupWatermark, RecordedWatermark, Watermark
from redraft.raft.member import RaftNode
from redraft.raft.messages import Position

RESEND_TICKS = 10
"""The interval in Raft ticks at which unchanged watermarks are piggybacked on other messages."""
MAX_REMOVED_NODES = 64
"""The maximum number of removed nodes listed in a watermark."""
LAG_POLLS = 2
"""A voter lags if it has not confirmed the position that this node had this many polls ago."""


class BootHistoryView(Protocol):
    """The parts of the boot history (`amnesia.BootHistory`) that are reported to peers."""

    starts: list[Boot]
    forgotten: dict[int, RecordedWatermark]
    left: dict[int, FormerReplica]


class _SentWatermark:
    """The watermark last sent to a peer."""

    __slots__ = ("groups", "head", "ticks")

    def __init__(self, head: Watermark, groups: list[GroupWatermark]) -> None:
        self.head = head
        """The watermark without its groups."""
        self.groups = {each.group: each for each in groups}
        self.ticks = 0
        """Raft ticks since the watermark was sent."""


class _PolledGroup:
    """The inputs of a group's watermarks at the last poll."""

    __slots__ = ("progress", "promised", "state")

    def __init__(self) -> None:
        self.progress: tuple[int, ...] = ()
        self.state: tuple[object, ...] = ()
        """All inputs other than progress."""
        self.promised: deque[Position] = deque(maxlen=LAG_POLLS + 1)
        """This node's positions at the latest polls, oldest first."""


class WatermarkSender:
    """Sends one node's watermarks to its peers."""

    def __init__(
        self, node: NodeState[ShardState], members: Members, peers: Outbox, fencing: Fencing, records: PeerWatermarks
    ) -> None:
        self._node = node
        self._members = members
        self._peers = peers
        self._fencing = fencing
        self._records = records
        self._last_sent: dict[NodeId, _SentWatermark] = {}
        self._polled: defaultdict[GroupId, _PolledGroup] = defaultdict(_PolledGroup)
        self._deferred: dict[GroupId, RaftNode] = {}
        """The groups whose progress some peers get with the next ping."""
        self._pinged_at = 0

    def send_all(self, peer: NodeId, history: BootHistoryView) -> None:
        """Send a peer this node's watermarks for all groups."""
        head = structs.replace(self._head(history), heard=self._records.token_of(peer))
        groups = self._of_groups(peer, all_groups(self._node), history)
        self._last_sent[peer] = _SentWatermark(head, groups)
        self._peers.send_watermark(peer, structs.replace(head, groups=tuple(groups)))

    def tick(self, history: BootHistoryView) -> None:
        """Send each peer the watermarks that are due; called every Raft tick, after the pings."""
        peers, head = self._peers.linked_to(), self._head(history)
        due: defaultdict[NodeId, list[GroupWatermark]] = defaultdict(list)
        for (group, raft), receivers in self._poll(peers).items():
            report = self._of_group(group, raft, history)
            for peer in receivers:
                due[peer].append(self._for_peer(peer, report, raft))
        for peer in peers:
            sent = self._last_sent.get(peer)
            if sent is None or sent.head != structs.replace(head, heard=self._records.token_of(peer)):
                self.send_all(peer, history)
                continue
            sent.ticks += 1
            if peer in due and (updates := [each for each in due[peer] if sent.groups.get(each.group) != each]):
                sent.ticks = 0
                sent.groups.update((each.group, each) for each in updates)
                if self._node.config.metadata.level < QUIESCENCE:
                    updates = self._of_groups(peer, active_groups(self._node), history)
                self._peers.send_watermark(peer, structs.replace(sent.head, groups=tuple(updates)))
            elif sent.ticks > RESEND_TICKS:
                sent.ticks = 0
                groups = tuple(self._of_groups(peer, active_groups(self._node), history))
                self._peers.piggyback_watermark(peer, structs.replace(sent.head, groups=groups))

    def _poll(self, peers: list[NodeId]) -> dict[Group, Collection[NodeId]]:
        """Return the groups to report in this tick, each with its receivers. If more than progress has changed, also
        prune the records of removed nodes."""
        due: dict[Group, Collection[NodeId]] = {}
        version, has_new_state = self._node.config.metadata.version, False
        for group, raft in polled_groups(self._node):
            last, promised, log_end = self._polled[group], raft.watermark(), raft.log_end()
            progress = promised.index, log_end.index
            state = (
                raft.term, promised.term, log_end.term, raft.conf, raft.applied_conf, raft.amnesiac, version,
                {*raft.amnesiac_peers}, {*raft.peer_watermarks()}, self._records.boots_recorded.get(group),
            )  # fmt: skip
            last.promised.append(promised)
            if state == last.state and progress == last.progress and group not in self._deferred:
                continue
            if state != last.state or not self._may_defer(group, raft, last.promised[0]):
                has_new_state |= state != last.state
                due[group, raft] = peers
                self._deferred.pop(group, None)
            elif progress != last.progress:
                due[group, raft] = {*raft.conf.members()} - {raft.id, raft.leader_id}
                self._deferred[group] = raft
            last.state, last.progress = state, progress
        if self._pinged_at != self._fencing.pinged_at:
            self._pinged_at = self._fencing.pinged_at
            due.update(dict.fromkeys(self._deferred.items(), peers))
            self._deferred.clear()
        if has_new_state:
            self._records.prune_removed()
        return due

    def _may_defer(self, group: GroupId, raft: RaftNode, earlier: Position) -> bool:
        """Whether a group's other voters make up for a loss of this node's progress. They must have confirmed the
        `earlier` position."""
        conf = raft.conf
        if group == METADATA_GROUP or len(conf.voters) <= 1 or self._node.settings.appendfsync != "always":
            return False
        if conf.outgoing or conf != raft.applied_conf or raft.amnesiac or raft.has_amnesiac_peer():
            return False
        others = {*conf.voters} - {raft.id}
        return all(map(self._peers.can_answer, others)) and self._records.have_reached(others, group, raft, earlier)

    def _head(self, history: BootHistoryView) -> Watermark:
        """Build the part of a watermark that is the same for all peers and groups."""
        gone = self._members.removed(MAX_REMOVED_NODES) + self._node.config.being_dropped()
        limits = self._node.disk.is_full, self._node.is_memory_full, self._node.reports_flush_lag
        return Watermark(tuple(history.starts), "", (), gone, *limits)

    def _of_groups(self, peer: NodeId, groups: list[Group], history: BootHistoryView) -> list[GroupWatermark]:
        return [self._for_peer(peer, self._of_group(group, raft, history), raft) for group, raft in groups]

    def _of_group(self, group: GroupId, raft: RaftNode, history: BootHistoryView) -> GroupWatermark:
        """Build the part of a group's watermark that is the same for all peers."""
        voters, log_end = tuple(sorted(voters_of(raft))), raft.log_end()
        if has_left := log_end < raft.position_at_removal:
            log_end, voters = raft.position_at_removal, history.left[group].voters
        is_new = history.forgotten.get(group) == NEW_LOG
        return GroupWatermark(
            group, raft.term, raft.watermark(), log_end, voters, raft.amnesiac, has_left=has_left, is_new=is_new
        )

    def _for_peer(self, peer: NodeId, report: GroupWatermark, raft: RaftNode) -> GroupWatermark:
        """Add the receiver's recorded watermark to a group's watermark."""
        return structs.replace(report, of_receiver=self._records.to_report(peer, GroupId(report.group), raft))
