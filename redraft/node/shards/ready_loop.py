"""A node's replica of a shard: what was gathered is proposed, what is committed is executed and answered.

`drive_raft` goes on as long as there is something to do before anything must be durable. Then it returns that Ready,
and is called again once the Ready is durable.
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
"""New keys are sorted into the key order when no input has come for so long, if nobody has asked for them before."""
SETTLE_NS = 1_000_000
"""How much of a tick goes into sorting new keys."""
SETTLE_KEYS = 32
APPLY_MS = 20
"""How long a tick applies entries that other leaders have committed; the next tick follows at once."""


class Persist(NamedTuple):
    """A group's Ready to be made durable before `on_persisted` is called with it."""

    group: GroupId
    raft: RaftNode
    ready: Ready

    def needs_fsync(self, appendfsync: str) -> bool:
        """Whether an fsync must come before `on_persisted`. By `everysec` and `no` a power cut may lose what was
        acknowledged, but never a term or a vote, nor who belongs to the cluster."""
        if appendfsync == "always" or self.ready.changes_vote or self.group == CONFIG_GROUP:
            return True
        return any(entry.kind is EntryKind.CHANGE for entry in self.ready.entries)


class Replica:
    """One shard at one node."""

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
        """The shard's slots and members when the map of slots followed them last."""
        self.lets_go = False
        """Whether it lets go of all that it has as soon as it can. That is not taken back."""
        self.is_deaf = False
        """Whether it takes nothing from other members, since it may be about to let go of all that it has."""
        self._applied_ms = -1
        """The start of the last tick that applied entries."""
        self.has_moved = False
        """Whether the group has advanced since the last check of who leads it."""
        self._is_behind = False
        """Whether Raft has more to apply or to send, and this tick has not come to it."""

    def begin_tick(self) -> None:
        """Do what has come due."""
        if self._shard.raft.leader is not None:
            self._shard.present.set_clock(self._state.state_ms)
        self._reaper.step()
        if self._node.settings.maxmemory:
            self._room.look()
        self._evictor.step(begins_tick=True)

    def end_tick(self, *, idle: bool) -> None:
        """Do the tick's share of background work. `idle`: there was no input."""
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
        """Whether there are new keys to put in order, and time for it: not between two commands of a busy client."""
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
                    self._is_behind = True  # it has asked a majority for what is held, and the question must leave
        if self._durability_waits.wanted:
            self._durability_waits.step()
        return None

    def _follow_slots(self) -> None:
        """Have the map of slots follow this replica: it goes by the replica's slots only while that is a member."""
        self._ownership, self._conf = self._shard.keyspace.ownership, self._shard.applied.conf
        self._node.slots_changed.emit()

    def _look_whether_split_off(self) -> None:
        """The shard had no slots. If a move has given it some, tell the flusher where they come from."""
        node, ownership = self._node, self._shard.keyspace.ownership
        table = node.config.table
        for move in (*table.moves.values(), *(each.move for each in reversed(table.ended))):
            if ownership is not None and (move.to, move.slots) == (self._shard.group, ownership.slots):
                if place_of(move.source) < len(node.sides):
                    self._flusher.on_split_off(self._flushers[place_of(move.source)])
                return

    def _is_late(self) -> bool:
        """Whether the tick has lasted long, and what earlier leaders have committed is still to be applied: a node that
        was away may lack a million writes, also when it is the one that leads next."""
        node, leader = self._node, self._shard.raft.leader
        if node.loading or (leader is not None and self._shard.applied.index >= leader.first_index):
            return False
        return node.clock.monotonic_ns() // 1_000_000 - node.steady_ms >= APPLY_MS

    def propose(self, *, everything: bool = False) -> None:
        """Propose what was gathered so far, if not too much is under way, or `everything`."""
        shard = self._shard
        if everything or shard.may_propose() or shard.congested:
            if self._leadership.is_lost():
                self.has_moved = True  # check who leads, so that the gathered writes go there
                return
            outcomes = shard.propose(self._clocks.now_ms(), everything=everything)
            if outcomes:
                self.deliver(outcomes)

    def on_leadership_lost(self) -> None:
        """Leave the gathered writes to the next leader. Its log shows the outcome of the writes in flight, if it
        arrives in time."""
        shard, term = self._shard, self._shard.raft.term
        self.deliver(shard.refuse_gathered())
        if shard.has_in_flight():
            deadline_ns = self._node.clock.monotonic_ns() + FOLLOW_MS * 1_000_000
            self._desk.timers.at(deadline_ns, lambda: self.deliver(shard.fail_in_flight(term)))

    def give_up(self) -> None:
        """The node stops, and does not learn any more what becomes of the writes under way."""
        self.deliver(self._shard.refuse_gathered() + self._shard.fail_in_flight(self._shard.raft.term))

    def _want_snapshot(self, peers: Sequence[NodeId]) -> None:
        """Members need a copy of the image, which is made if there is none yet."""
        if self._shard.flushed:
            self._state.wanting_snapshot += peers
        else:
            self._flusher.request(lambda: self._state.wanting_snapshot.extend(peers))

    def let_go(self) -> None:
        """Others hold the shard: let go of what is here, once nothing is being made durable or read in a thread."""
        self.lets_go = True
        self._state.stir()

    def _let_go(self) -> None:
        log.info("shard %d: this node was taken out, and lets go of what it had", self._shard.group)
        self._memory.let_go(self._shard.group, self._shard.raft)
        self._replace(self._flusher.clear)
        self.lets_go = self.is_deaf = False

    def _install(self, meta: SnapshotMeta) -> None:
        log.info("shard %d: the snapshot of entry %d is installed", self._shard.group, meta.index)
        self._replace(lambda: self._flusher.install(meta))

    def _replace(self, replace: Callable[[], None]) -> None:
        """Have other data, or none, take the place of those that are here."""
        self.deliver(self._shard.fail_in_flight(self._shard.raft.term))
        self._blocking.begin_reads_again()
        replace()
        self._follow_slots()
        self._state.prepared_snapshot = None
        self._blocking.on_log_skipped()
        self._watches.on_leadership_lost()
        self._watches.follow(self._shard.keyspace)

    def deliver(self, outcomes: list[Outcome]) -> None:
        """Give the replies of executed batches to their sessions."""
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
        if resumed:  # answer the waits that these batches have served, before other sessions go on
            self._blocking.on_served(self._shard.executor.take_served())
            for session in resumed:
                self._desk.resume(session)

    def _hang_up(self, batch: Batch) -> None:
        desk = self._desk
        for segment in batch.owners:
            if desk.hangs_up_on(segment.session) and not segment.session.closed:
                desk.hang_up(segment.session)

    def reload_keyspace(self) -> bool:
        """Write what changed to the image, read the image back, and go on with what it says (DEBUG RELOAD). False: the
        image is damaged, and the next flush makes it anew."""
        self._flusher.run_to_end()
        try:
            keyspace = self._storage.load()[0]
        except DamagedDataError as error:
            self._flusher.on_image_damaged(error)
            return False
        self._shard.executor.replace_keyspace(keyspace)
        self._watches.follow(keyspace)
        return True
