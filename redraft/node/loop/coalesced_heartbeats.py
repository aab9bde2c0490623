"""One heartbeat between two nodes renews all groups that are awake but have no work.

Such a group is *parked*: its members get no ticks. Unlike a quiesced group (`quiescence`), it keeps its lease and its
failover time. The heartbeat lists each parked group with its term, and the reply lists those in which the follower is
parked under that leader and term. The exchange stands for a Raft heartbeat and its reply in each group that both list.
Raft's rules are unchanged, and only their evaluation is deferred:

* A parked follower's vote promise does not run down. Before its next input it is charged the ticks since the last
  heartbeat that it acknowledged, so it votes and campaigns exactly when it otherwise would.
* A parked leader learns of the last acknowledged round when it needs its lease. The round must have begun while the
  group was parked, so no transfer, membership change or new timeout lies between them.

Any input unparks a member, and so does a missing heartbeat or reply. A sole member, and a node outside the group, park
without messages.

Invariant (`check`): a parked member has had no input since it was parked.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable
from dataclasses import dataclass
from functools import partial
from typing import NamedTuple

from redraft.ids import METADATA_GROUP, GroupId, Index, NodeId, Term
from redraft.levels import COALESCED_HEARTBEATS
from redraft.node.base.slot_map import shard_index_of
from redraft.node.base.state import ShardState
from redraft.node.core import NodeCore
from redraft.node.transport.outbox import CoalescedHeartbeat
from redraft.raft.member import RaftNode


class _Round(NamedTuple):
    number: int
    began_ms: int
    tick: int


@dataclass(slots=True)
class _Parked:
    on_input: Callable[[], None]
    """The member's usual callback."""
    peers: Collection[NodeId]
    """Its present followers, or its leader."""
    known_round: int
    tick: int
    """The tick up to which a leader's clock has advanced."""


class CoalescedHeartbeats:
    """Parks and unparks a node's Raft members."""

    def __init__(self, node: NodeCore[ShardState], absent_from: Callable[[RaftNode], Collection[NodeId]]) -> None:
        self._node = node
        self._peers = node.peers
        self._absent_from = absent_from
        self._ticks = 0
        self._parked: dict[GroupId, _Parked] = {}
        self._last_indexes: dict[GroupId, Index] = {}
        """The end of each log at the previous heartbeat."""
        self._led: dict[NodeId, dict[GroupId, Term]] = {}
        self._followed: dict[NodeId, dict[GroupId, Term]] = {}
        """The parked groups by peer; never empty for any."""
        self._heard_at: dict[NodeId, int] = {}
        self._sent = self._acknowledged = _Round(0, -1, 0)
        self._unanswered: set[NodeId] = set()

    def tick(self, now_ms: int, groups: Iterable[GroupId], *, is_minor: bool) -> None:
        """Unpark the groups of silent peers. Unless the tick is minor, park the idle ones among `groups` and send the
        heartbeats. The members that are not parked afterwards must get this tick."""
        config = self._node.config.raft.config
        for peer in [*self._unanswered]:
            self._on_reply(peer, {})
        for leader, terms in [*self._followed.items()]:
            if self._ticks - self._heard_at[leader] >= config.election_ticks - 1:
                self._unpark_others(terms, {})
        if not is_minor:
            for group in groups:
                if group not in self._parked:
                    self._park_if_idle(group)
        self._ticks += 1
        if not is_minor:
            self._sent, self._unanswered = _Round(self._sent.number + 1, now_ms, self._ticks), set(self._led)
            for peer, terms in self._led.items():
                heartbeat = CoalescedHeartbeat(self._sent.number, dict(terms), config.promise_ms, config.drift_ms)
                self._peers.send_heartbeat(peer, heartbeat)
            if not self._led:
                self._acknowledged = self._sent

    def skip_ticks(self, ticks: int) -> None:
        """Count Raft ticks that the node has slept through."""
        self._ticks += ticks

    def ticks_to_deadline(self) -> int:
        """The ticks until `tick` must next be called."""
        config = self._node.config.raft.config
        due = min(map(self._heard_at.__getitem__, self._followed), default=self._ticks) + config.election_ticks
        if self._led:
            due = min(due, self._sent.tick + config.idle_heartbeat_ticks(config.promise_ms, config.drift_ms))
        return due - self._ticks

    def receive(self, sender: NodeId, message: CoalescedHeartbeat) -> None:
        """Handle a heartbeat or a reply, after the Raft messages of its frame."""
        if message.is_reply:
            if message.round == self._sent.number and sender in self._unanswered:
                self._on_reply(sender, message.terms)
            return
        if (parked := self._followed.get(sender, {})) != message.terms:
            self._unpark_others(parked, message.terms)
            for group, term in sorted(message.terms.items() - parked.items()):
                raft = self._node.rafts.get(group)
                if raft is not None and raft.accept_coalesced(sender, term, message.promise_ms, message.drift_ms):
                    self._park(group, (sender,))
        self._heard_at[sender], self._node.coalesced_heard_ns[sender] = self._ticks, self._node.clock.monotonic_ns()
        reply = CoalescedHeartbeat(message.round, dict(self._followed.get(sender, {})), is_reply=True)
        self._peers.send_heartbeat(sender, reply)

    def _on_reply(self, peer: NodeId, terms: dict[GroupId, Term]) -> None:
        if (parked := self._led.get(peer, {})) != terms:
            self._unpark_others(parked, terms)
        self._unanswered.remove(peer)
        if not self._unanswered:
            self._acknowledged = self._sent

    def _park_if_idle(self, group: GroupId) -> None:
        raft = self._node.rafts[group]
        if raft.leader is None:
            if raft.conf.is_unknown and raft.can_park():
                self._park(group, ())
        elif self._last_indexes.get(group) != raft.last_index:
            self._last_indexes[group] = raft.last_index
        elif not raft.is_quiesced and raft.can_park(absent := self._unlinked(raft)):
            followers = sorted(raft.leader.followers.keys() - absent)
            if not followers or self._node.config.metadata.level >= COALESCED_HEARTBEATS:
                self._park(group, followers)
                raft.leader.catch_up = partial(self._catch_up, group)

    def _unlinked(self, raft: RaftNode) -> Collection[NodeId]:
        """The absent followers, except those that may still hear heartbeats."""
        return {*self._absent_from(raft)}.difference(self._peers.links)

    def _park(self, group: GroupId, peers: Collection[NodeId]) -> None:
        raft = self._node.rafts[group]
        self._parked[group] = _Parked(raft.on_input, peers, self._sent.number, self._ticks)
        raft.is_parked, raft.on_input = True, partial(self._unpark, group)
        for peer in peers:
            (self._followed if raft.leader is None else self._led).setdefault(peer, {})[group] = raft.term

    def _catch_up(self, group: GroupId) -> None:
        parked, last, leader = self._parked[group], self._acknowledged, self._node.rafts[group].leader
        if leader is not None and last.number > parked.known_round:
            parked.known_round, parked.tick = last.number, last.tick
            leader.on_coalesced_round(last.began_ms, parked.peers)

    def _unpark_others(self, parked: dict[GroupId, Term], kept: dict[GroupId, Term]) -> None:
        for group, _ in sorted(parked.items() - kept.items()):
            self._unpark(group)

    def _unpark(self, group: GroupId) -> None:
        self._last_indexes.pop(group, None)  # it must complete a round of its own before it parks again
        self._catch_up(group)
        raft, parked = self._node.rafts[group], self._parked.pop(group)
        by_peer = self._followed if raft.leader is None else self._led
        for peer in parked.peers:
            del by_peer[peer][group]
            if not by_peer[peer]:
                del by_peer[peer]
        if raft.leader is not None:
            raft.leader.catch_up = None
            raft.skip_ticks(self._ticks - parked.tick)
        elif parked.peers:
            raft.skip_ticks(self._ticks - self._heard_at[min(parked.peers)])
        if group != METADATA_GROUP:
            self._node.shards[shard_index_of(group)].on_unparking()
        raft.is_parked, raft.on_input = False, parked.on_input
        raft.on_input()

    def check(self) -> None:
        """Assert the invariant."""
        for group, raft in self._node.rafts.items():
            assert raft.is_parked == (group in self._parked)
            if raft.is_parked:
                assert not raft.has_ready(), f"group {group} is parked with work"
                for peer in self._parked[group].peers:
                    assert raft.leader_id in (peer, raft.id)
                    assert (self._followed if raft.leader is None else self._led)[peer][group] == raft.term
