"""The Raft Ready loop of one shard: proposes batches, applies committed entries and delivers replies.

`drive_raft` runs until a Ready must be persisted and returns it. It is called again once that Ready is durable.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Sequence
from typing import NamedTuple

from redraft.errors import CorruptDataError, DiskFullError
from redraft.ids import METADATA_GROUP, GroupId, NodeId
from redraft.node.base.slot_map import shard_index_of
from redraft.node.base.state import NodeState, ShardState
from redraft.node.clients.registry import SessionRegistry
from redraft.node.clients.scheduler import Scheduler
from redraft.node.clients.session import Session
from redraft.node.clients.unknown_outcome import is_lost_leader_error
from redraft.node.forwarding.forwarder import Forwarder
from redraft.node.forwarding.read_index import ReadIndexReads
from redraft.node.forwarding.requeue import reroute
from redraft.node.peers.amnesia import StateLossDetector
from redraft.node.replica.access import WaitReceiver
from redraft.node.replica.blocking import FOLLOW_MS, Blocking
from redraft.node.replica.durability_waits import DurabilityWaits
from redraft.node.replica.expiry import ActiveExpiry
from redraft.node.replica.flusher import Flusher
from redraft.node.replica.key_accesses import KeyAccesses
from redraft.node.replica.leadership import Leadership
from redraft.node.replica.memory_quota import MemoryQuota
from redraft.node.replica.proxy_sessions import ProxySessions
from redraft.node.replica.replica_repair import ReplicaRepair
from redraft.node.replica.shard_clock import ShardClock
from redraft.node.replica.storage import ShardStorage
from redraft.node.replica.watches import Watches
from redraft.node.transport.outbox import Outbox
from redraft.raft.member import RaftNode
from redraft.raft.messages import EntryKind, SnapshotMeta
from redraft.raft.ready import Ready
from redraft.resp.encoder import ENCODED_OK, encode, encode_all
from redraft.resp.reply import OK
from redraft.shard.batch import Batch
from redraft.shard.shard import Outcome
from redraft.shard.transaction_entries import is_prepare

log = logging.getLogger("redraft.node")


QUIET_NS = 20_000_000
"""Idle time after which new keys are merged into the sorted key index, unless a command needs them sooner."""
SORT_BUDGET_NS = 1_000_000
"""Time budget per tick for sorting new keys."""
SORT_STEP_KEYS = 32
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
        if appendfsync == "always" or self.ready.changes_vote or self.group == METADATA_GROUP:
            return True
        return any(entry.kind is EntryKind.CHANGE for entry in self.ready.entries)


class MultiNodePersist(Persist):
    """A shard's Ready in a cluster of several nodes, whose logs a power failure may cut off at different times."""

    __slots__ = ()

    def needs_fsync(self, appendfsync: str) -> bool:
        """With `everysec`, a PREPARE is fsynced too. Otherwise another node's COMMIT could outlive it."""
        return super().needs_fsync(appendfsync) or (
            appendfsync == "everysec" and any(is_prepare(entry.data) for entry in self.ready.entries)
        )


class ReadyLoop:
    """Drives the Raft group of one local shard replica."""

    def __init__(
        self,
        node: NodeState[ShardState],
        state: ShardState,
        blocking: Blocking,
        clocks: ShardClock,
        registry: SessionRegistry,
        durability_waits: DurabilityWaits,
        key_accesses: KeyAccesses,
        flusher: Flusher,
        flushers: Sequence[Flusher],
        forwarder: Forwarder,
        leadership: Leadership,
        state_loss: StateLossDetector,
        peers: Outbox,
        proxies: ProxySessions,
        reads: ReadIndexReads,
        repair: ReplicaRepair,
        active_expiry: ActiveExpiry,
        memory_quota: MemoryQuota,
        scheduler: Scheduler,
        watches: Watches,
        storage: ShardStorage,
    ) -> None:
        self._node = node
        self._state = state
        self._shard = state.shard
        self._blocking = blocking
        self._clocks = clocks
        self._registry = registry
        self._durability_waits = durability_waits
        self._key_accesses = key_accesses
        self._flusher = flusher
        self._flushers = flushers
        self._forwarding = forwarder
        self._leadership = leadership
        self._state_loss = state_loss
        self._peers = peers
        self._proxies = proxies
        self._reads = reads
        self._repair = repair
        self._reaper = active_expiry
        self._memory_quota = memory_quota
        self._scheduler = scheduler
        self._watches = watches
        shard = self._shard
        self._storage = storage
        self._last_input_ns = 0
        self._ownership, self._conf = shard.keyspace.ownership, shard.applied.conf
        """The shard's slots and members at the last slot map refresh."""
        self.drop_pending = False
        """Whether the replica is to be dropped as soon as possible. Cannot be cancelled."""
        self.ignores_raft = False
        """Whether incoming Raft messages are ignored because the replica may be about to be dropped."""
        self._applied_ms = -1
        """The start of the last tick that applied entries."""
        self.has_advanced = False
        """Whether Raft has made progress since the last leadership check."""
        self._is_behind = False
        """Whether this tick left entries unapplied or messages unsent."""

    def begin_tick(self) -> None:
        """Advance the read clock, run active expiry, and refresh the quota and the access statistics."""
        if self._shard.raft.leader is not None:
            self._shard.read_clock.set_clock(self._state.state_ms)
        self._reaper.step()
        if self._node.settings.maxmemory:
            self._memory_quota.refresh()
        self._key_accesses.refresh()

    def end_tick(self, *, idle: bool) -> None:
        """Run this tick's background work. `idle` means that there was no input."""
        if self._repair.is_active and self._node.is_repairing_log:  # `drive_raft` is suspended meanwhile
            self._repair.step()
        self._shard.is_speculation_paused = False
        monotonic_ns = self._node.clock.monotonic_ns
        self._flusher.step(has_input=not idle)
        if not idle:
            self._last_input_ns = monotonic_ns()
        elif self._may_sort_keys():
            keyspace = self._shard.keyspace
            end_ns = monotonic_ns() + SORT_BUDGET_NS
            while keyspace.has_index_backlog() and monotonic_ns() < end_ns:
                keyspace.maintain_indexes(SORT_STEP_KEYS)

    def _may_sort_keys(self) -> bool:
        """Whether there are unsorted keys and input has been idle long enough not to delay a busy client."""
        is_quiet = self._node.clock.monotonic_ns() - self._last_input_ns >= QUIET_NS
        # A flush goes first: index lists allocated among its temporary ones would keep their memory from being freed.
        return is_quiet and not self._flusher.in_progress and self._shard.keyspace.has_index_backlog()

    def wants_tick(self) -> bool:
        """Whether another tick should follow at once."""
        if self._is_behind or self._shard.may_propose() or self._flusher.active() or self._may_sort_keys():
            return True
        return self._reaper.is_behind()

    def request_drive(self) -> None:
        """Make sure that `drive_raft` is called without delay, after Raft was given work outside of it."""
        self._is_behind = True
        self._state.activate()

    def is_busy(self) -> bool:
        """Whether the next tick must visit this shard even if nothing new happens to it."""
        return self.wants_tick() or self._shard.congested or self._shard.raft.has_ready()

    def drive_raft(self, *, entries_first: bool) -> Ready | None:
        """Propose, send, apply and reply until something must be persisted. Returns that Ready, or None. For
        `entries_first` see `Node.drive_raft`."""
        node = self._node
        shard, raft = self._shard, self._shard.raft
        if self.drop_pending and not (
            self._flusher.uses_image() or self._state.reads_snapshot or raft.has_pending_snapshot
        ):
            self._drop_replica()
        self.propose()
        self._is_behind = False
        if self._repair.is_active:
            self._repair.step()
            if self._repair.can_install():
                self._replace(self._flusher.replace_image)
        while raft.has_ready() and not node.is_repairing_log:
            self.has_advanced = True
            if self._applied_ms == node.steady_ms and self._is_over_apply_budget():
                self._is_behind = True
                break
            if raft.leader is not None and not raft.is_alone and shard.has_writes():
                self._leadership.defer_commit_broadcast()
            ready = raft.ready(entries_first=entries_first)
            if ready.urgent:
                self._peers.send_raft(shard.group, ready.urgent)
            if ready.snapshot_requests:
                self._want_snapshot(ready.snapshot_requests)
            if ready.snapshot is not None:
                self._install(ready.snapshot)
            if ready.committed or ready.snapshot is not None:
                self._applied_ms = node.steady_ms
                outcomes = shard.apply_committed(ready)
                self._repair.step()  # before anything can see a partly applied entry
                while node.loading and shard.keyspace.lazy_free:  # no tick frees deleted data during a replay
                    shard.keyspace.free_some(1_000_000)
                if shard.keyspace.ownership is not self._ownership or shard.applied.conf is not self._conf:
                    if self._ownership is not None and not self._ownership.slots:
                        self._detect_split()
                    self._refresh_routing()
                if outcomes:
                    self.deliver(outcomes)
                node.entries_applied.emit()
                self._blocking.on_served(shard.executor.take_served())
            if ready.reads or not self._state.holds_lease:
                self._forwarding.on_read_indexes(self._reads.on_read_states(ready.reads))
                self._reads.step()
            if ready.must_sync:
                return ready
            if ready.messages:
                self._peers.send_raft(shard.group, ready.messages)
            raft.advance(ready)
        if self.has_advanced:
            self.has_advanced = False
            if not (self._state.holds_lease and raft.is_alone):
                self._leadership.refresh()
                if not self._state.holds_lease and self._forwarding.held and raft.has_ready():
                    self._is_behind = True  # a read index request for held commands must still be sent
        if self._durability_waits.wanted:
            self._durability_waits.step()
        return None

    def _refresh_routing(self) -> None:
        """Refresh the slot map, which trusts this replica's slots only while it is a group member."""
        self._ownership, self._conf = self._shard.keyspace.ownership, self._shard.applied.conf
        self._node.slots_changed.emit()

    def _detect_split(self) -> None:
        """If a migration gave this empty shard its first slots, tell the flusher which shard they came from."""
        node, ownership = self._node, self._shard.keyspace.ownership
        table = node.config.table
        for move in (*table.moves.values(), *(each.move for each in reversed(table.ended))):
            if ownership is not None and (move.to, move.slots) == (self._shard.group, ownership.slots):
                if shard_index_of(move.source) < len(node.shards):
                    self._flusher.on_split_off(self._flushers[shard_index_of(move.source)])
                return

    def _is_over_apply_budget(self) -> bool:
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
                self.has_advanced = True  # recheck leadership, so that the batched writes are forwarded
                return
            outcomes = shard.propose(self._clocks.now_ms(), everything=everything)
            if outcomes:
                self.deliver(outcomes)

    def on_leadership_lost(self) -> None:
        """Requeue unproposed writes for the next leader. In-flight writes fail unless its log shows their outcome in
        time."""
        shard = self._shard
        self.deliver(shard.reject_unproposed())
        if shard.has_in_flight():
            term = max(batch.term for batch in shard.unapplied() if batch.term)  # this node may lead the current term
            deadline_ns = self._node.clock.monotonic_ns() + FOLLOW_MS * 1_000_000
            self._registry.timers.at(deadline_ns, lambda: self.deliver(shard.fail_in_flight(term)))

    def fail_all(self) -> None:
        """Fail all batched and in-flight writes at shutdown."""
        self.deliver(self._shard.reject_unproposed() + self._shard.abandon_in_flight())

    def _want_snapshot(self, peers: Sequence[NodeId]) -> None:
        """Schedule a snapshot for `peers`, flushing first if there is no image yet or it is too old for a repair."""
        if self._shard.flushed:
            self._state.snapshot_requests += [peer for peer in peers if self._repair.prepare_image_for(peer)]
        else:
            self._flusher.request(lambda: self._state.snapshot_requests.extend(peers))

    def let_go(self) -> None:
        """Schedule this replica to be dropped once no flush or snapshot is using it."""
        self.drop_pending = True
        self._state.activate()

    def _drop_replica(self) -> None:
        log.info("shard %d: replica removed from this node; deleting local data", self._shard.group)
        self._state_loss.on_replica_dropped(self._shard.group, self._shard.raft)
        self._replace(self._flusher.clear)
        self.drop_pending = self.ignores_raft = False

    def _install(self, meta: SnapshotMeta) -> None:
        log.info("shard %d: installing the snapshot of entry %d", self._shard.group, meta.index)
        self._replace(lambda: self._flusher.install(meta))

    def _replace(self, replace: Callable[[], None]) -> None:
        """Replace or clear the replica's data, and reset the state that depends on it."""
        self.deliver(self._shard.fail_in_flight(self._shard.raft.term))
        self._blocking.retry_reads()
        replace()
        self._refresh_routing()
        self._state.prepared_snapshot = None
        self._blocking.on_log_skipped()
        self._watches.on_leadership_lost()
        self._watches.attach(self._shard.keyspace)

    def deliver(self, outcomes: list[Outcome]) -> None:
        """Deliver the replies of executed batches to their sessions."""
        if free := [outcome.batch for outcome in outcomes if outcome.is_retryable]:
            reroute(self._registry, self._proxies, free)
        if outcomes and self._node.settings.maxmemory:
            self._memory_quota.refresh()
        outgoing, group = self._registry.outgoing, self._shard.group
        resumed: list[Session] = []
        for batch, replies, _ in outcomes:
            if batch.is_exclusive:
                continue
            if replies and is_lost_leader_error(replies[0][-1]):
                self._disconnect_clients(batch)
            for run, answers in zip(batch.items, replies, strict=True):
                recipients = run.recipients
                if answers[0] is OK and answers[-1] is OK and answers.count(OK) == len(answers):
                    for segment, count in recipients:
                        if segment is not None:
                            segment.parts.append(ENCODED_OK * count)
                    continue
                position = 0
                for segment, count in recipients:
                    if type(segment) is WaitReceiver:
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
                if session.backlog and not session.segments and not self._scheduler.is_preempted(session):
                    resumed.append(session)
        if resumed:  # reply to the clients that these batches unblocked before resuming others
            self._blocking.on_served(self._shard.executor.take_served())
            for session in resumed:
                self._registry.resume(session)

    def _disconnect_clients(self, batch: Batch) -> None:
        registry = self._registry
        for segment in batch.owners:
            if registry.should_disconnect(segment.session) and not segment.session.closed:
                registry.disconnect(segment.session)

    def reload_keyspace(self) -> bool:
        """Flush, then reload the keyspace from the image (DEBUG RELOAD). Returns False if that needs another flush,
        because the disk is full or the image is corrupt or in use."""
        if self._flusher.uses_image() and self._shard.applied.index != self._shard.flushed:
            return False  # a flush in this thread would wait for that job
        try:
            self._flusher.run_to_end()
        except DiskFullError:
            return False
        try:
            keyspace = self._storage.load(cache_bytes=self._shard.keyspace.resident_bytes())[0]
        except CorruptDataError as error:
            self._flusher.repair.on_corrupt(error)
            return False
        self._shard.executor.replace_keyspace(keyspace)
        self._watches.attach(keyspace)
        return True
