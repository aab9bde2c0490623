"""Interprets the keepalives of peers, and publishes this node's status for its own keepalives.

Raft treats silence as failure, but a stalled node is silent too (see `keepalive`). Keepalives give it a grace period:
its followers do not campaign, and its leader does not step down. They have no other effect: leases, read indexes and
commits depend only on Raft messages (`raft.member`). A peer gets no grace period if:

* its main thread is completing ticks, unless a large frame is in transit to it or from it (the latter needs no
  keepalive). So a network that delivers only keepalives cannot keep a leader in place;
* it has made progress during an election timeout's worth of ticks, but none of its frames have arrived;
* it has been stalled for `node-stall-timeout`;
* it reports a different leader, or none.

A dead process sends no keepalives, so they do not delay its detection.

Invariant: the shared status (`keepalive.Board`) was accurate when the main thread last completed a tick.
"""

from __future__ import annotations

from collections.abc import Mapping

from redraft.common.clock import Clock
from redraft.config.settings import Settings
from redraft.ids import NO_NODE, GroupId, NodeId, Term
from redraft.node.transport.keepalive import WORDS, Board, Pulse
from redraft.node.transport.outbox import Peers
from redraft.raft.member import RaftNode


class LifeSigns:
    """The liveness state of one peer."""

    __slots__ = ("counted", "excused_ns", "frame_began_ns", "progress", "rounds")

    def __init__(self) -> None:
        self.progress = 0
        """The latest progress mark in the peer's keepalives."""
        self.counted = 0
        """The last progress mark that was counted in `rounds`."""
        self.rounds = 0
        """The number of local ticks in which the peer showed progress since it last sent anything but keepalives."""
        self.excused_ns = 0
        """When the peer's grace period was last renewed."""
        self.frame_began_ns = 0
        """Since when every read from the peer has ended mid-frame; 0 if the last one did not."""


class Liveness:
    """Tracks the keepalives of peers and maintains this node's shared status."""

    def __init__(self, settings: Settings, clock: Clock, peers: Peers, rafts: Mapping[GroupId, RaftNode]) -> None:
        """`rafts` maps each group to its local Raft member."""
        self._settings = settings
        self._clock = clock
        self._peers = peers
        self._rafts = dict(rafts)
        self._awake = dict(rafts)
        """The non-quiescent groups, whose term or leader may change."""
        self._signs: dict[NodeId, LifeSigns] = {}
        self._beliefs: dict[GroupId, tuple[Term, NodeId]] = {}
        self._board = Board([0] * WORDS)
        settings.on_change("heartbeat-interval", self._follow_interval)
        self._follow_interval()

    # Outgoing keepalives.

    @property
    def board(self) -> Board:
        """The status that the main thread shares with the keepalive sender."""
        return self._board

    @board.setter
    def board(self, board: Board) -> None:
        self._board = board
        self._beliefs.clear()
        self._follow_interval()
        self.on_progress()

    def add(self, group: GroupId, raft: RaftNode) -> None:
        """Register the local Raft member of a new group."""
        self._rafts[group] = self._awake[group] = raft

    def on_rest(self, group: GroupId) -> None:
        """Publish the leader of a shard that is quiescing; it stays valid until the shard wakes."""
        raft = self._awake.pop(group)
        self._beliefs[group] = raft.term, raft.leader_id
        self._board.believes(group, raft.term, raft.leader_id)

    def on_wake(self, group: GroupId) -> None:
        """Resume tracking a shard that has woken."""
        self._awake[group] = self._rafts[group]

    def _follow_interval(self) -> None:
        self._board.beats_every(self._settings.heartbeat_interval)

    def on_progress(self) -> None:
        """Publish that a tick has completed and its messages were sent. Skipped while no peer is connected."""
        if not self._peers.has_links():
            return
        self._board.on_progress(self._clock.monotonic_ns())
        for group, raft in self._awake.items():
            belief = raft.term, raft.leader_id
            if self._beliefs.get(group) != belief:
                self._beliefs[group] = belief
                self._board.believes(group, *belief)

    def expect_progress(self, by_ns: int) -> None:
        """Record when the main thread is next expected to make progress: it is going to sleep, or has just woken."""
        if self._peers.has_links():
            self._board.on_progress(by_ns)

    # Incoming keepalives.

    def _of(self, peer: NodeId) -> LifeSigns:
        signs = self._signs.get(peer)
        if signs is None:
            signs = self._signs[peer] = LifeSigns()
        return signs

    def on_frame(self, peer: NodeId) -> None:
        """Record that a frame has arrived from a peer."""
        self._of(peer).rounds = 0

    def on_bytes(self, peer: NodeId) -> None:
        """Record that part of a frame has arrived from a peer.

        Heartbeats and their responses are queued behind that frame. But the bytes do not show whether the sender still
        leads, or whom it follows. So they count as a keepalive only once the link has been mid-frame for a heartbeat
        interval, and never in groups where the sender has lost state.
        """
        known, now_ns = self._of(peer), self._clock.monotonic_ns()
        known.rounds, known.frame_began_ns = 0, known.frame_began_ns or now_ns
        self._board.receives(peer, now_ns)
        if now_ns - known.frame_began_ns < self._settings.heartbeat_interval * 1_000_000:
            return
        for raft in self._rafts.values():
            if (raft.leader_id == peer or raft.leader is not None) and peer not in raft.distrusted:
                raft.hear_pulse(peer, raft.term, raft.leader_id)

    def on_drained(self, peer: NodeId) -> None:
        """Record that no partial frame from a peer is pending: all frames are complete, or the link has closed."""
        self._of(peer).frame_began_ns = 0

    def tick(self) -> None:
        """Count which peers have shown progress in this Raft tick. Keepalives read together count once."""
        for known in self._signs.values():
            if known.progress != known.counted:
                known.counted = known.progress
                known.rounds += 1

    def on_pulse(self, peer: NodeId, pulse: Pulse) -> None:
        """Handle a peer's keepalive, and renew its grace period if it qualifies."""
        known = self._of(peer)
        known.progress = pulse.progress
        if pulse.receiving:
            # Raft messages to the peer are queued behind a large frame, so it has nothing to respond to.
            known.rounds = 0
        settings = self._settings
        if pulse.stalled_ms >= settings.node_stall_timeout:
            return
        held_up = pulse.stalled_ms > 0 and known.rounds <= settings.election_timeout // settings.heartbeat_interval
        if held_up or pulse.receiving:
            known.excused_ns = self._clock.monotonic_ns()
            for belief in pulse.beliefs:
                if belief.group in self._rafts:
                    self._rafts[belief.group].hear_pulse(peer, belief.term, belief.leader)

    def excuses(self, peer: NodeId) -> bool:
        """Whether a peer's keepalives currently give it a grace period."""
        known = self._signs.get(peer)
        if peer == NO_NODE or known is None or not known.excused_ns:
            return False
        return self._clock.monotonic_ns() - known.excused_ns < self._settings.election_timeout * 1_000_000
