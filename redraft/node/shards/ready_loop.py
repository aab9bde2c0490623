"""The Raft Ready loop of one shard: proposes batches, applies committed entries and delivers replies.

`drive_raft` runs until a Ready must be persisted and returns it. It is called again once that Ready is durable.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Sequence
from typing import NamedTuple

from redraft.errors import DamagedDataError
from redraft.ids import CONFIG_GROUP, GroupId, NodeId
from redraft.node.base.slot_map import place_of
from redraft.node.base.state import NodeState, ShardState
from redraft.node.clients.registry import Desk
from redraft.node.clients.scheduler import Turns
from redraft.node.clients.session import Session
from redraft.node.clients.unknown_outcome import tells_of_lost_leader
from redraft.node.forwarding.forwarder import Forwarding
from redraft.node.forwarding.read_index import Reads
from redraft.node.forwarding.requeue import begin_again
from redraft.node.peers.amnesia import Memory
from redraft.node.replica.blocking import FOLLOW_MS, Blocking, Taker
from redraft.node.replica.durability_waits import DurabilityWaits
from redraft.node.replica.eviction import Evictor
from redraft.node.replica.expiry import Reaper
from redraft.node.replica.flusher import Flusher, ShardStorage
from redraft.node.replica.leadership import Leadership
from redraft.node.replica.memory_quota import Room
from redraft.node.replica.proxy_sessions import ProxySessions
from redraft.node.replica.shard_clock import Clocks
from redraft.node.replica.watches import Watches
from redraft.node.transport.outbox import Peers
from redraft.raft.member import RaftNode
from redraft.raft.messages import EntryKind, SnapshotMeta
from redraft.raft.ready import Ready
from redraft.resp.encoder import ENCODED_OK, encode, encode_all
from redraft.resp.reply import OK
from redraft.shard.batch import Batch
from redraft.shard.shard import Outcome

log = logging.getLogger("redraft.node")


QUIET_NS = 20_000_000
"""Idle time after which new keys are merged into the sorted key index, unless a command needs them sooner."""
SETTLE_NS = 1_000_000
"""Time budget per tick for sorting new keys."""
SETTLE_KEYS = 32
APPLY_MS = 20
"""Time budget per tick for applying entries committed by other leaders; the next tick follows immediately."""


class Persist(NamedTuple):
    """A group's Ready to be made durable before `on_persisted` is called with it."""

    group: GroupId
    raft: RaftNode
    ready: Ready

    def needs_fsync(self, appendfsync: str) -> bool:
        """Whether an fsync must precede `on_persisted`. With `everysec` and `no`, a power failure may lose acknowledged
        writes, but never a term, a vote or a membership change."""
        if appendfsync == "always" or self.ready.changes_vote or self.group == CONFIG_GROUP:
            return True
        return any(entry.kind is EntryKind.CHANGE for entry in self.ready.entries)


class Replica:
    """Drives the Raft group of one local shard replica."""

    def __init__(
        self,
        node: NodeState[ShardState],
        state: ShardState,
        blocking: Blocking,
        clocks: Clocks,
        desk: Desk,
        durability_waits: DurabilityWaits,
        evictor: Evictor,
        flusher: Flusher,
        flushers: Sequence[Flusher],
        forwarding: Forwarding,
        leadership: Leadership,
        memory: Memory,
        peers: Peers,
        proxies: ProxySessions,
        reads: Reads,
        reaper: Reaper,
        room: Room,
        turns: Turns,
        watches: Watches,
        storage: ShardStorage,
    ) -> None:
        self._node = node
        self._state = state
        self._shard = state.shard
        self._blocking = blocking
        self._clocks = clocks
        self._desk = desk
        self._durability_waits = durability_waits
        self._evictor = evictor
        self._flusher = flusher
        self._flushers = flushers
        self._forwarding = forwarding
        self._leadership = leadership
        self._memory = memory
        self._peers = peers
        self._proxies = proxies
        self._reads = reads
        self._reaper = reaper
        self._room = room
        self._turns = turns
        self._watches = watches
        shard = self._shard
        self._storage = storage
        self._last_input_ns = 0
        self._ownership, self._conf = shard.keyspace.ownership, shard.applied.conf
        """The shard's slots and members at the last slot map refresh."""
        self.lets_go = False
        """Whether the replica is to be dropped as soon as possible. Cannot be cancelled."""
        self.is_deaf = False
        """Whether incoming Raft messages are ignored because the replica may be about to be dropped."""
        self._applied_ms = -1
        """The start of the last tick that applied entries."""
        self.has_moved = False
        """Whether Raft has made progress since the last leadership check."""
        self._is_behind = False
        """Whether this tick left entries unapplied or messages unsent."""

    def begin_tick(self) -> None:
        """Advance the read clock, then run active expiry and eviction."""
        if self._shard.raft.leader is not None:
            self._shard.present.set_clock(self._state.state_ms)
        self._reaper.step()
        if self._node.settings.maxmemory:
            self._room.look()
        self._evictor.step(begins_tick=True)

    def end_tick(self, *, idle: bool) -> None:
        """Run this tick's background work. `idle` means that there was no input."""
        self._shard.tries_no_more = False
        monotonic_ns = self._node.clock.monotonic_ns
        self._flusher.step()
        if not idle:
            self._last_input_ns = monotonic_ns()
        elif self._may_settle():
            keyspace = self._shard.keyspace
            end_ns = monotonic_ns() + SETTLE_NS
            while keyspace.has_unsettled() and monotonic_ns() < end_ns:
                keyspace.settle(SETTLE_KEYS)

    def _may_settle(self) -> bool:
        """Whether there are unsorted keys and input has been idle long enough not to delay a busy client."""
        is_quiet = self._node.clock.monotonic_ns() - self._last_input_ns >= QUIET_NS
        return is_quiet and self._shard.keyspace.has_unsettled()

    def wants_tick(self) -> bool:
        """Whether another tick should follow at once."""
        if self._is_behind or self._shard.may_propose() or self._flusher.active() or self._may_settle():
            return True
        return self._reaper.is_behind() or self._evictor.is_behind()

    def is_busy(self) -> bool:
        """Whether the next tick must visit this shard even if nothing new happens to it."""
        return self.wants_tick() or self._shard.congested or self._shard.raft.has_ready()

    def drive_raft(self, *, entries_first: bool) -> Ready | None:
        """Propose, send, apply and reply until something must be persisted. Returns that Ready, or None. For
        `entries_first` see `Node.drive_raft`."""
        node = self._node
        shard, raft = self._shard, self._shard.raft
        if self.lets_go and not (self._flusher.uses_image() or self._state.reads_snapshot or raft.installs):
            self._let_go()
        self.propose()
        self._is_behind = False
        while raft.has_ready() and not node.is_repairing_log:
            self.has_moved = True
            if self._applied_ms == node.steady_ms and self._is_late():
                self._is_behind = True
                break
            if raft.leader is not None and not raft.is_alone and shard.has_writes():
                self._leadership.hold_commit()
            ready = raft.ready(entries_first=entries_first)
            self._peers.send_raft(shard.group, ready.urgent)
            if ready.wanting_snapshot:
                self._want_snapshot(ready.wanting_snapshot)
            if ready.snapshot is not None:
                self._install(ready.snapshot)
            if ready.committed or ready.snapshot is not None:
                self._applied_ms = node.steady_ms
                outcomes = shard.apply_committed(ready)
                while node.loading and shard.keyspace.graveyard:  # no tick frees deleted data during a replay
                    shard.keyspace.bury(1_000_000)
                if shard.keyspace.ownership is not self._ownership or shard.applied.conf is not self._conf:
                    if self._ownership is not None and not self._ownership.slots:
                        self._look_whether_split_off()
                    self._follow_slots()
                self.deliver(outcomes)
                node.entries_applied.emit()
                self._blocking.on_served(shard.executor.take_served())
            if ready.reads or not self._state.serves:
                self._forwarding.on_read_indexes(self._reads.on_read_states(ready.reads))
                self._reads.step()
            if ready.must_sync:
                return ready
            self._peers.send_raft(shard.group, ready.messages)
            raft.advance(ready)
        if self.has_moved:
            self.has_moved = False
            if not (self._state.serves and raft.is_alone):
                self._leadership.follow()
                if not self._state.serves and self._forwarding.held and raft.has_ready():
                    self._is_behind = True  # a read index request for held commands must still be sent
        if self._durability_waits.wanted:
            self._durability_waits.step()
        return None

    def _follow_slots(self) -> None:
        """Refresh the slot map, which trusts this replica's slots only while it is a group member."""
        self._ownership, self._conf = self._shard.keyspace.ownership, self._shard.applied.conf
        self._node.slots_changed.emit()

    def _look_whether_split_off(self) -> None:
        """If a migration gave this empty shard its first slots, tell the flusher which shard they came from."""
        node, ownership = self._node, self._shard.keyspace.ownership
        table = node.config.table
        for move in (*table.moves.values(), *(each.move for each in reversed(table.ended))):
            if ownership is not None and (move.to, move.slots) == (self._shard.group, ownership.slots):
                if place_of(move.source) < len(node.sides):
                    self._flusher.on_split_off(self._flushers[place_of(move.source)])
                return

    def _is_late(self) -> bool:
        """Whether the tick's budget for applying other leaders' entries is used up. A node that was down may be a
        million writes behind, even if it is the new leader."""
        node, leader = self._node, self._shard.raft.leader
        if node.loading or (leader is not None and self._shard.applied.index >= leader.first_index):
            return False
        return node.clock.monotonic_ns() // 1_000_000 - node.steady_ms >= APPLY_MS

    def propose(self, *, everything: bool = False) -> None:
        """Propose the batched commands. `everything` overrides the limit on in-flight entries."""
        shard = self._shard
        if everything or shard.may_propose() or shard.congested:
            if self._leadership.is_lost():
                self.has_moved = True  # recheck leadership, so that the batched writes are forwarded
                return
            outcomes = shard.propose(self._clocks.now_ms(), everything=everything)
            if outcomes:
                self.deliver(outcomes)

    def on_leadership_lost(self) -> None:
        """Requeue unproposed writes for the next leader. In-flight writes fail unless its log shows their outcome in
        time."""
        shard, term = self._shard, self._shard.raft.term
        self.deliver(shard.refuse_gathered())
        if shard.has_in_flight():
            deadline_ns = self._node.clock.monotonic_ns() + FOLLOW_MS * 1_000_000
            self._desk.timers.at(deadline_ns, lambda: self.deliver(shard.fail_in_flight(term)))

    def give_up(self) -> None:
        """Fail all batched and in-flight writes at shutdown."""
        self.deliver(self._shard.refuse_gathered() + self._shard.fail_in_flight(self._shard.raft.term))

    def _want_snapshot(self, peers: Sequence[NodeId]) -> None:
        """Schedule a snapshot for `peers`, flushing first if there is no image yet."""
        if self._shard.flushed:
            self._state.wanting_snapshot += peers
        else:
            self._flusher.request(lambda: self._state.wanting_snapshot.extend(peers))

    def let_go(self) -> None:
        """Schedule this replica to be dropped once no flush or snapshot is using it."""
        self.lets_go = True
        self._state.stir()

    def _let_go(self) -> None:
        log.info("shard %d: replica removed from this node; deleting local data", self._shard.group)
        self._memory.let_go(self._shard.group, self._shard.raft)
        self._replace(self._flusher.clear)
        self.lets_go = self.is_deaf = False

    def _install(self, meta: SnapshotMeta) -> None:
        log.info("shard %d: installing the snapshot of entry %d", self._shard.group, meta.index)
        self._replace(lambda: self._flusher.install(meta))

    def _replace(self, replace: Callable[[], None]) -> None:
        """Replace or clear the replica's data, and reset the state that depends on it."""
        self.deliver(self._shard.fail_in_flight(self._shard.raft.term))
        self._blocking.begin_reads_again()
        replace()
        self._follow_slots()
        self._state.prepared_snapshot = None
        self._blocking.on_log_skipped()
        self._watches.on_leadership_lost()
        self._watches.follow(self._shard.keyspace)

    def deliver(self, outcomes: list[Outcome]) -> None:
        """Deliver the replies of executed batches to their sessions."""
        if free := [outcome.batch for outcome in outcomes if outcome.is_free]:
            begin_again(self._desk, self._proxies, free)
        if outcomes and self._node.settings.maxmemory:
            self._room.look()
            self._evictor.step()
        outgoing, group = self._desk.outgoing, self._shard.group
        resumed: list[Session] = []
        for batch, replies, _ in outcomes:
            if replies and tells_of_lost_leader(replies[0][0]):
                self._hang_up(batch)
            for run, answers in zip(batch.items, replies, strict=True):
                takers = run.takers
                if answers[0] is OK and answers[-1] is OK and answers.count(OK) == len(answers):
                    for segment, count in takers:
                        if segment is not None:
                            segment.parts.append(ENCODED_OK * count)
                    continue
                position = 0
                for segment, count in takers:
                    if type(segment) is Taker:
                        self._blocking.on_reply(segment, answers[position])
                    elif segment is not None and count == 1:
                        segment.parts.append(encode(answers[position], segment.session.protocol))
                    elif segment is not None:
                        protocol = segment.session.protocol
                        segment.parts.append(encode_all(answers[position : position + count], protocol))
                    position += count
            index = batch.index
            for segment in batch.owners:
                segment.batch = None
                session = segment.session
                if index is not None:
                    session.written[group] = index
                if session.closed:
                    continue
                session.drain()
                outgoing[session] = None
                if session.backlog and not session.segments and not self._turns.rests(session):
                    resumed.append(session)
        if resumed:  # reply to the clients that these batches unblocked before resuming others
            self._blocking.on_served(self._shard.executor.take_served())
            for session in resumed:
                self._desk.resume(session)

    def _hang_up(self, batch: Batch) -> None:
        desk = self._desk
        for segment in batch.owners:
            if desk.hangs_up_on(segment.session) and not segment.session.closed:
                desk.hang_up(segment.session)

    def reload_keyspace(self) -> bool:
        """Flush, then reload the keyspace from the image (DEBUG RELOAD). Returns False if the image is corrupt; the
        next flush rebuilds it."""
        self._flusher.run_to_end()
        try:
            keyspace = self._storage.load()[0]
        except DamagedDataError as error:
            self._flusher.on_image_damaged(error)
            return False
        self._shard.executor.replace_keyspace(keyspace)
        self._watches.follow(keyspace)
        return True
