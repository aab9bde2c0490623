"""Which silent nodes are excused: how this node judges the pulses of the others, and what it records for its own.

Theory. Raft takes silence for death, and a node that is only held up (see `pulse`) is silent for as long. Its pulse
excuses it: a follower that hears its leader's does not stand for election, a leader that hears its followers' does not
step down. A pulse excuses, and does no more; leases, read indexes and commits rest on Raft's own messages
(`raft.member`). Nor does it excuse everything:

* a node whose main thread finishes its ticks is expected to be heard through Raft itself, unless bytes of a large frame
  are just arriving here from it (which needs no pulse), or there from here. So a network that lets pulses through and
  nothing else keeps no leader;
* nor is one excused that has made progress in as many ticks as an election timeout has without being heard: it is held
  up now and then, but what it says does not arrive;
* nor one that has been held up for `node-stall-timeout`;
* a node that believes in another leader, or in none, is not waited for.

A process that is gone has no pulse, and is missed as soon as it would be without.

Invariant: what is on the board (`pulse.Board`) was true when the main thread last finished a tick.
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
    """What this node knows about whether another one lives."""

    __slots__ = ("counted", "excused_ns", "frame_began_ns", "progress", "rounds")

    def __init__(self) -> None:
        self.progress = 0
        """The newest progress mark in the node's pulses."""
        self.counted = 0
        """The last progress mark that was counted in `rounds`."""
        self.rounds = 0
        """In how many local ticks the node has shown progress since it last sent anything but pulses."""
        self.excused_ns = 0
        """When it was last excused."""
        self.frame_began_ns = 0
        """Since when every read from it has ended in the middle of a frame; 0 if the last one did not."""


class Liveness:
    """The pulses at one node."""

    def __init__(self, settings: Settings, clock: Clock, peers: Peers, rafts: Mapping[GroupId, RaftNode]) -> None:
        """`rafts` are the node's members of all its groups."""
        self._settings = settings
        self._clock = clock
        self._peers = peers
        self._rafts = dict(rafts)
        self._awake = dict(rafts)
        """Those whose beliefs may change: their shards do not rest."""
        self._signs: dict[NodeId, LifeSigns] = {}
        self._beliefs: dict[GroupId, tuple[Term, NodeId]] = {}
        self._board = Board([0] * WORDS)
        settings.on_change("heartbeat-interval", self._follow_interval)
        self._follow_interval()

    # This node's pulse.

    @property
    def board(self) -> Board:
        """The shared memory in which this node's pulse sees what the main thread does."""
        return self._board

    @board.setter
    def board(self, board: Board) -> None:
        self._board = board
        self._beliefs.clear()
        self._follow_interval()
        self.on_progress()

    def add(self, group: GroupId, raft: RaftNode) -> None:
        """Add this node's member of a further group."""
        self._rafts[group] = self._awake[group] = raft

    def on_rest(self, group: GroupId) -> None:
        """A shard begins to rest: what the board says of it holds until it wakes."""
        raft = self._awake.pop(group)
        self._beliefs[group] = raft.term, raft.leader_id
        self._board.believes(group, raft.term, raft.leader_id)

    def on_wake(self, group: GroupId) -> None:
        """A shard rests no more."""
        self._awake[group] = self._rafts[group]

    def _follow_interval(self) -> None:
        self._board.beats_every(self._settings.heartbeat_interval)

    def on_progress(self) -> None:
        """The main thread has finished a tick and sent its messages. Without a link nobody hears the pulse either."""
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

    # The pulses of other nodes.

    def _of(self, peer: NodeId) -> LifeSigns:
        signs = self._signs.get(peer)
        if signs is None:
            signs = self._signs[peer] = LifeSigns()
        return signs

    def on_frame(self, peer: NodeId) -> None:
        """A frame has come from a node: what it says arrives."""
        self._of(peer).rounds = 0

    def on_bytes(self, peer: NodeId) -> None:
        """Bytes have come from a node, and the frame is not whole yet.

        A leader's heartbeats wait behind the frame, and so do a follower's answers to them. But the bytes do not say
        whether their sender still leads, or whom it follows. So they excuse it only when the link has been in the
        middle of frames for longer than a heartbeat, and never where it has forgotten what it was.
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
        """No frame of a node is unfinished: all bytes that have come were whole frames, or its link has ended."""
        self._of(peer).frame_began_ns = 0

    def tick(self) -> None:
        """A Raft tick: count which nodes have shown progress. Pulses that were read at once count as one."""
        for known in self._signs.values():
            if known.progress != known.counted:
                known.counted = known.progress
                known.rounds += 1

    def on_pulse(self, peer: NodeId, pulse: Pulse) -> None:
        """A node's pulse has come."""
        known = self._of(peer)
        known.progress = pulse.progress
        if pulse.receiving:
            # Raft's messages to it are behind a large frame, and it has none to answer.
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
        """Whether a node is silent and excused."""
        known = self._signs.get(peer)
        if peer == NO_NODE or known is None or not known.excused_ns:
            return False
        return self._clock.monotonic_ns() - known.excused_ns < self._settings.election_timeout * 1_000_000
