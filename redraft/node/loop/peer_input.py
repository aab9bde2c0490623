"""Processes the frames that arrive on inbound peer links.

Order matters within a frame: Raft messages are processed first, so that forwarded requests see the current leader. A
peer that sends a malformed frame is disconnected and may reconnect. See `handshake` for authentication and `outbox` for
outgoing frames.

Invariant: only the newest inbound link from each peer is active.
"""

from __future__ import annotations

import logging
from itertools import repeat

from redraft.ids import FIRST_SHARD_GROUP, NodeId, Term, group_name
from redraft.node.base.state import NodeState
from redraft.node.clients.pubsub import Channels
from redraft.node.loop.quiescence import Resting
from redraft.node.migration.payload_elision import Abridging
from redraft.node.peers.amnesia import Memory
from redraft.node.peers.bootstrap import Founding
from redraft.node.peers.clock_offsets import WallClocks
from redraft.node.peers.fencing import Door
from redraft.node.peers.inbound import InboundLinks
from redraft.node.peers.metadata_proposals import ConfigChanges
from redraft.node.shards.context import Side
from redraft.node.stats.recorder import Observer
from redraft.node.transport.clock_messages import ShardWords
from redraft.node.transport.framing import FrameError
from redraft.node.transport.liveness import Liveness
from redraft.node.transport.outbox import Frame, Peers, ReadIndex, refusal
from redraft.node.transport.watermarks import Standing
from redraft.raft.errors import DivergedError
from redraft.raft.member import RaftNode
from redraft.raft.messages import AnyMessage, Heartbeat, HeartbeatReply, InstallSnapshot, tells_of_waking

log = logging.getLogger("redraft.node")


class Incoming:
    """Handles input from other nodes."""

    def __init__(
        self,
        node: NodeState[Side],
        abridging: Abridging,
        changes: ConfigChanges,
        channels: Channels,
        door: Door,
        founding: Founding,
        inbound: InboundLinks,
        liveness: Liveness,
        memory: Memory,
        observer: Observer,
        peers: Peers,
        resting: Resting,
        wall_clocks: WallClocks,
    ) -> None:
        self._node = node
        self._abridging = abridging
        self._changes = changes
        self._channels = channels
        self._door = door
        self._founding = founding
        self._inbound = inbound
        self._liveness = liveness
        self._memory = memory
        self._observer = observer
        self._peers = peers
        self._resting = resting
        self._wall_clocks = wall_clocks
        self._early: dict[NodeId, Standing] = {}
        """Durability watermarks received before this node finished bootstrapping."""
        self._leads: dict[int, tuple[NodeId, Term]] = {}
        """The last announced leader and term of each shard without a local replica, including shards not yet
        created."""

    def tell_leader(self, side: Side) -> None:
        """Pass the last announced leader to a newly created shard that has no local replica."""
        raft, known = side.shard.raft, self._leads.get(side.shard.group)
        if known is not None and raft.conf.is_unknown:
            raft.hear_of_leader(*known)

    def on_peer_lost(self, peer: NodeId) -> None:
        """Handle the loss of a peer's inbound link: its messages and replies may never arrive."""
        self._peers.unheard.add(peer)
        self._resting.on_link_lost(peer)
        self._liveness.on_drained(peer)
        self._observer.elsewhere.on_lost(peer)
        for side in self._node.sides:
            side.guests.on_link_lost(peer)
            side.forwarding.on_lost(peer)
            side.reads.on_lost(peer)

    def receive_frame(self, sender: NodeId, frame: Frame) -> None:
        """Process a frame from an authenticated peer. Raises FrameError, DivergedError."""
        node, is_late = self._node, False
        self._peers.unheard.discard(sender)
        if frame.busy:
            self._peers.busy[sender] = frame.busy
        elif self._peers.busy:
            self._peers.busy.pop(sender, None)
        if frame.is_abridged:
            frame = self._abridging.restore(frame)
        words = None
        if frame.clocks is not None:
            words = ShardWords(frame.clocks)
            self._wall_clocks.on_word(sender, frame.clocks)
            link = self._inbound.link_of(sender)
            is_late = link is not None and bool(link.run_id) and not link.is_fresh(node.clock.monotonic_ns())
            for side in node.awake:
                side.clocks.on_word(words[side.shard.group], is_late=is_late)
        if not frame.busy:  # BUSY replies must not prevent replacing a blocked leader
            self._liveness.on_frame(sender)
        self._resting.on_frame(sender)
        if self._founding.under_way and frame.standings:
            self._founding.on_gone(frame.standings[-1].gone)
        if self._founding.under_way:
            self._early.update((sender, standing) for standing in frame.standings)
        else:
            # Watermarks must be processed before Raft messages, which do not carry the sender's boot epoch.
            while self._early:
                self._memory.on_standing(*self._early.popitem())
            for standing in frame.standings:
                self._memory.on_standing(sender, standing)
        for group, message in frame.raft:
            if message.sender != sender or message.to != node.id:
                raise FrameError("Raft message has the wrong sender or recipient")
            if not self._founding.under_way:
                self._step_group(group, message, frame.table_version)
        if words is not None:
            for side in node.awake:
                if sender == side.shard.raft.leader_id:
                    side.clocks.on_leader_word(words[side.shard.group], is_late=is_late)
        for group_led, term in frame.leads:
            self._on_lead(sender, group_led, term)
        self._door.on_frame(sender, frame)
        for proposal in frame.proposals:
            self._changes.on_proposal(sender, proposal)
        if frame.raft or frame.leads:
            for side in node.visited:
                side.leadership.follow()
        # Deliver these before requests and replies, which may publish later messages.
        for published in frame.published:
            self._channels.order.on_published(sender, published)
        for word in frame.slow:
            self._observer.elsewhere.on_word(sender, word)
        self._take_shards_part(sender, frame)
        if frame.slow:
            self._observer.elsewhere.finish()

    def _on_lead(self, leader: NodeId, group: int, term: Term) -> None:
        """Handle a leader announcement for a shard of which this node is not a member. A repeated one (older versions
        send it on every tick) does not wake the shard."""
        if term >= self._leads.get(group, (leader, term))[1]:
            self._leads[group] = (leader, term)
        side = self._find(group)
        if side is not None and not side.shard.raft.knows_from_outside(leader, term):
            side.stir()
            record = self._node.config.table.shards.get(side.shard.group)
            side.shard.raft.hear_of_leader(leader, term, is_replica=record is not None and leader in record.replicas)

    def _side_of(self, group: int) -> Side | None:
        """Activate and return a group's shard context; None if the shard is unknown."""
        side = self._find(group)
        if side is not None:
            side.stir()
        return side

    def _find(self, group: int) -> Side | None:
        place, sides = group - FIRST_SHARD_GROUP, self._node.sides
        return sides[place] if 0 <= place < len(sides) else None

    def _take_shards_part(self, sender: NodeId, frame: Frame) -> None:
        """Pass a frame's requests and replies to their shards. Requests for unknown shards are refused."""
        peers, side_of = self._peers, self._side_of
        for request in frame.requests:
            if (side := side_of(request.group)) is not None:
                side.guests.on_request(sender, request)
            elif request.commands:
                peers.send_answer(sender, refusal(request))
        for interrupt in frame.interrupts:
            if (side := side_of(interrupt.group)) is not None:
                side.guests.on_interrupt(sender, interrupt)
        for answer in frame.answers:
            if (side := side_of(answer.group)) is not None:
                side.forwarding.on_answer(sender, answer)
        groups, epochs = frame.asked_groups or repeat(FIRST_SHARD_GROUP), frame.asked_epochs or repeat(0)
        for number, group, epoch in zip(frame.asks, groups, epochs, strict=False):
            if (side := side_of(group)) is not None:
                side.reads.on_question(sender, number, epoch)
            else:
                peers.send_read_index(sender, ReadIndex(number, refused=True, group=group))
        for read_index in frame.read_indexes:
            if (side := side_of(read_index.group)) is not None:
                side.reads.on_read_index(read_index)
        for told in frame.uses:
            if (side := side_of(told.group)) is not None:
                side.evictor.on_uses(told)

    def _step_group(self, group: int, message: AnyMessage, table_version: int) -> None:
        node = self._node
        if (side := self._find(group)) is not None:
            raft = side.shard.raft
            is_beat = isinstance(message, Heartbeat | HeartbeatReply) and (not side.rests or raft.has_heard(message))
            if is_beat and not (raft.rests and tells_of_waking(message)):  # Raft quiesces one tick earlier
                side.visit()
            else:
                side.stir()
            if side.replica.is_deaf or (isinstance(message, InstallSnapshot) and not _can_install(side, message)):
                return
            _step(raft, group, message)
            side.reads.on_raft_message(message)
        elif group != node.config.group:
            # A shard from newer metadata is created when that metadata arrives; Raft then retransmits.
            table = node.config.table
            if table_version <= table.version and group not in table.shards:
                text = "ignoring a Raft message from node %d for unknown shard %d"
                node.often.warning(log, message.sender, text, message.sender, group)
        elif isinstance(message, InstallSnapshot):
            raise FrameError("unexpected snapshot for the metadata group")
        else:
            if node.config.raft.rests and not node.config.raft.has_heard(message):
                self._resting.config.stir()
            _step(node.config.raft, group, message)


def _can_install(side: Side, message: InstallSnapshot) -> bool:
    """Whether a snapshot has arrived and the image that it replaces is not in use. The leader retries until
    acknowledged. If only the acknowledgement was lost, Raft resends it without installing anything."""
    raft, index = side.shard.raft, message.meta.index
    if index <= raft.commit_index:
        return True
    if side.prepared_snapshot != index:
        raft.lacks_snapshot(message)
        return False
    return not side.flusher.uses_image()


def _step(raft: RaftNode, group: int, message: AnyMessage) -> None:
    """Pass a message to Raft. Raises DivergedError, prefixed with the group's name."""
    try:
        raft.step(message)
    except DivergedError as error:
        raise DivergedError(f"{group_name(group)}: {error}") from error
