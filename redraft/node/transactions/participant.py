"""A shard leader's side of the commit protocol: it grants the lock, logs the holder's entries, and recovers.

Everything here is lost with leadership. The next leader finds a prepared transaction in the shard's ledger.
"""

from __future__ import annotations

from contextlib import suppress
from functools import partial

from redraft.commands.scopes import Scope, covers
from redraft.error_codes import NO_DISK, NO_LEADER
from redraft.ids import NO_NODE, NodeId
from redraft.keyspace.transactions import Prepared, encode_header
from redraft.levels import TRANSACTIONS
from redraft.node.clients.no_touch import enable_exemptions
from redraft.node.forwarding.forwarder import HOLD_MS
from redraft.node.replica.access.proxy_sessions import MAX_ANSWER_BYTES
from redraft.node.shards.context import ShardContext
from redraft.node.shards.services import NodeServices
from redraft.node.transactions.availability import logged_slots
from redraft.node.transactions.ballot import Ballot
from redraft.node.transactions.messenger import Messenger
from redraft.node.transactions.prefetch import message_keys
from redraft.node.transactions.probes import run_probe
from redraft.node.transactions.reply_limits import ReplyLimit
from redraft.node.transactions.sections import batch_of_entry, build_batch, encode_replies
from redraft.node.transactions.shard_lock import LockRequest, ShardLock
from redraft.node.transactions.statistics import TransactionStatistics
from redraft.node.transport.probe_messages import Probe
from redraft.node.transport.transaction_messages import (
    Available,
    Capture,
    Decide,
    Done,
    Granted,
    Inquire,
    Lock,
    Mode,
    Poll,
    Release,
    Renew,
    Renewed,
    Revoked,
    Section,
    Submit,
    ToParticipant,
    Vote,
    WatchState,
)
from redraft.raft.errors import RaftError
from redraft.shard.batch import Batch
from redraft.slots import SlotRanges


class Participant:
    """Handles the protocol for one shard while this node leads it."""

    def __init__(
        self,
        node: NodeServices[ShardContext],
        shard_ctx: ShardContext,
        messenger: Messenger,
        statistics: TransactionStatistics,
    ) -> None:
        self._node = node
        self._shard_ctx = shard_ctx
        self._shard = shard_ctx.shard
        self._group = shard_ctx.shard.group
        self._messenger = messenger
        self._statistics = statistics
        self.lock = ShardLock(shard_ctx, messenger)
        self._logging: Batch | None = None
        """The PREPARE, COMMIT or ABORT entry in flight."""
        self._awaited_keys: set[Scope] = set()
        """The keys of blocked commands when that entry was proposed, which it may change by serving them."""
        self._ballot: Ballot | None = None
        """What is known about the outcome of the prepared transaction."""
        self._doubt_ms = 0
        """How long it has been undecided, counted in ticks."""
        self._has_inquired = False
        self._prefetched: list[Submit | Probe] = []
        """Messages that were put back into the inbox after waiting for their cold values."""
        self._pollers: dict[NodeId, None] = {}
        self._later_terms: dict[int, int] = {}
        """By transaction, the sequence number at which an inquiry first named a term above this leader's."""

    @property
    def is_idle(self) -> bool:
        """Whether `step` and `tick` have nothing to do."""
        return not (self.lock.requests or self._logging or self._ballot or self._pollers)

    def on_leadership_lost(self) -> None:
        """Give up all locks."""
        self.lock.revoke(list(self.lock.requests.values()))
        self._later_terms.clear()
        self._logging = self._ballot = None
        self._doubt_ms = 0
        self._pollers.clear()
        self._shard.is_locked = False

    # Messages.

    def receive(self, sender: NodeId, message: ToParticipant) -> None:
        """Handle a message from a coordinator or another participant."""
        if self._shard_ctx.leadership.is_lost():
            self._shard_ctx.leadership.refresh()
        if isinstance(message, Lock):
            if self._messenger.reaches(sender):
                self.lock.enqueue(sender, message)
        elif isinstance(message, Decide):
            if self._ballot is not None and self._ballot.header.id == message.transaction_id:
                self._ballot.commits = message.commits
        elif isinstance(message, Inquire):
            self._on_inquiry(sender, message)
        elif isinstance(message, Capture):
            self._shard_ctx.flusher.capture(message.token, message.index)
        elif isinstance(message, Poll):
            if self._shard.raft.leader is not None:
                self._pollers[sender] = None
        else:
            self._on_holder_message(sender, message)

    def _on_holder_message(self, sender: NodeId, message: Renew | Release | Probe | Submit) -> None:
        if has_waited := message in self._prefetched:
            self._prefetched = [each for each in self._prefetched if each != message]
        request = self.lock.requests.get((sender, message.ticket))
        if request is None:
            self._messenger.send(sender, Revoked(self._group, message.ticket))
            return
        request.silent_ticks = 0
        if isinstance(message, Submit | Probe) and not has_waited and self._awaits_values(request, message):
            return
        if isinstance(message, Submit):
            self._on_submit(request, message)
        elif isinstance(message, Probe):
            probed = run_probe(self._shard.speculator, message, self._reply_limit_bytes, self._node.clock.monotonic_ns)
            self._messenger.send(sender, probed)
        elif isinstance(message, Renew):
            self._messenger.send(sender, Renewed(self._group, message.ticket))
        elif request.submit is None:
            self.lock.remove(request)

    def _awaits_values(self, request: LockRequest, message: Submit | Probe) -> bool:
        """Whether a message must wait for cold values. To the protocol, it has not arrived until then."""
        keys = message_keys(self._shard.keyspace, self._node.table, message)
        return self._node.memory.prefetcher.defers(keys, partial(self._redeliver, request, message))

    def _redeliver(self, request: LockRequest, message: Submit | Probe) -> None:
        if request in self.lock.holders:
            self._prefetched.append(message)
            self._messenger.inbox.append((request.sender, message))

    def _reply_limit_bytes(self) -> int:
        return min(self._node.clients.limits.replies.limit_bytes(), MAX_ANSWER_BYTES)

    def _on_inquiry(self, sender: NodeId, inquiry: Inquire) -> None:
        """Vote, unless an unapplied entry may still accept the transaction. The sender asks again."""
        shard, leader = self._shard, self._shard.raft.leader
        if leader is None or shard.applied.index < leader.first_index:
            return
        if shard.raft.term < inquiry.term and not self._has_lost_term(inquiry):
            return
        accepts = shard.keyspace.ledger.has_accepted(inquiry.transaction_id)
        if not accepts:
            if any(each.submit and each.submit.header.id == inquiry.transaction_id for each in self.lock.holders):
                return
            self.lock.revoke_unused(NodeId(inquiry.coordinator))
        self._messenger.send(sender, Vote(self._group, inquiry.transaction_id, accepts))

    def _has_lost_term(self, inquiry: Inquire) -> bool:
        """Whether a majority has confirmed this leader since an inquiry named a later term. It is then not deposed:
        the shard has lost that term with its disks, and waiting for it would lock the other participants forever."""
        shard_ctx = self._shard_ctx
        arrival = self._later_terms.setdefault(inquiry.transaction_id, next(self._node.registry.sequence))
        if shard_ctx.leadership.sole_voter_permit or shard_ctx.reads.confirmed_as_of > arrival:
            return True
        shard_ctx.reads.confirm_leadership()
        shard_ctx.ready_loop.request_drive()
        return False

    def on_vote(self, vote: Vote) -> None:
        """Count another participant's reply to an inquiry."""
        ballot = self._ballot
        if (
            self._has_inquired
            and ballot is not None
            and ballot.commits is None
            and ballot.header.id == vote.transaction_id
        ):
            ballot.count(vote.group, accepts=vote.accepts)
            self._statistics.recoveries += ballot.commits is not None
            self.step()

    # Progress.

    def step(self) -> None:
        """Act on applied entries, decisions and waiting requests."""
        if self._logging is not None and self._logging.applied:
            self._on_logged(self._logging)
        prepared = self._shard.keyspace.ledger.prepared
        if prepared is not None and self._logging is None and self._shard.has_applied_earlier_terms():
            self._resolve(prepared)
        for holder in list(self.lock.holders):
            if holder.submit is not None and holder.submit.mode is Mode.READ:
                self._read(holder, holder.submit)
        if not (self.lock.holders or self._logging):
            self._shard.is_locked = False
        if self.lock.waiting or self._pollers:
            self._serve_requests()

    def tick(self) -> None:
        """Enforce timeouts. Called once per heartbeat interval."""
        self._shard_ctx.activate()
        self.lock.tick()
        refusal = next((self._messenger.busy_error(each.sender) for each in self.lock.holders), "")
        if self._ballot is not None and self._ballot.commits is None:
            self._doubt_ms += self._node.settings.heartbeat_interval
            self._inquire(self._ballot)
            refusal = NO_LEADER if self._doubt_ms >= HOLD_MS else ""
        if refusal:
            self._shard_ctx.delivery.deliver(self._shard.reject_held_back(refusal))

    # Granting.

    def _serve_requests(self) -> None:
        lock, shard = self.lock, self._shard
        if not self._shard_ctx.is_ready_leader or shard.closed or self._doubt_ms > self._node.settings.election_timeout:
            lock.revoke(lock.waiting)
            return
        for poller in self._pollers:
            self._messenger.send(poller, Available(self._group, self._slots()))
        self._pollers.clear()
        while lock.waiting and self._ballot is None and not self._is_paused(lock.waiting[0]):
            if (request := lock.grant_next()) is None:
                break
            self._send_grant(request)
        if lock.waiting:
            lock.report_contention()
        for request in lock.waiting:
            if not request.waits_since_ns:
                request.waits_since_ns = self._node.clock.monotonic_ns()
                self._statistics.lock_waits += 1

    def _is_paused(self, request: LockRequest) -> bool:
        return (
            self._node.clients.pause.is_active or self._node.storage.flush_pacer.is_overfull()
        ) and not request.lock.is_read_only

    def _send_grant(self, request: LockRequest) -> None:
        shard, quota, now_ms = self._shard, self._shard_ctx.memory_quota, self._shard_ctx.clocks.now_ms()
        if request.waits_since_ns:
            self._statistics.lock_wait_ns += self._node.clock.monotonic_ns() - request.waits_since_ns
        if request.lock.wants_commit_index:
            shard.raft.broadcast_commit()
            self._node.peers.send_raft(self._group, shard.raft.take_urgent())
        watches = {number: self._watch_state(request.sender, number, now_ms) for number in request.lock.watchers}
        grant = Granted(
            self._group,
            request.lock.ticket,
            shard.raft.term,
            shard.applied.index,
            now_ms,
            self._slots(),
            quota.refusal if quota.is_full() else "",
            watches,
            self._node.policy.min_replicas.refuses(shard),
        )
        self._messenger.send(request.sender, grant)

    def _slots(self) -> SlotRanges:
        return logged_slots(self._node.slot_map, self._shard)

    def _watch_state(self, node: NodeId, number: int, now_ms: int) -> WatchState:
        watches = self._shard_ctx.watches
        proxy = self._shard_ctx.proxies.sessions.get((node, number))
        session = watches.sessions.get(number if node == self._node.id else proxy.id if proxy else 0)
        if session is None or watches.must_abort(session, now_ms):
            return WatchState(0, [])
        return WatchState(watches.until_ms(session, now_ms), sorted(session.watch.keys))

    # Reading.

    def _read(self, holder: LockRequest, submit: Submit) -> None:
        """Execute submitted reads once leadership is confirmed and the keys that they see as expired are."""
        batch, shard_ctx = holder.batch, self._shard_ctx
        assert batch is not None
        if batch.index is None:
            permit = shard_ctx.leadership.permit()
            if holder not in self.lock.holders:
                return  # the lease check found leadership lost
            if permit is None and not holder.arrival:
                holder.arrival = next(self._node.registry.sequence)
                shard_ctx.reads.confirm_leadership()
                shard_ctx.ready_loop.request_drive()
            if permit is None and shard_ctx.reads.confirmed_as_of < holder.arrival:
                return
            clock_ms = self._shard.read_clock.clock_ms
            self._shard.read_clock.set_clock(submit.header.time_ms)
            if self._sees_expiry(batch, submit):
                batch.data = batch.encode(submit.header.time_ms, 0)
                if not self._propose(batch):
                    self.lock.revoke([holder])
            else:
                self._shard.read_exclusive(batch)
            self._shard.read_clock.set_clock(clock_ms)
        if batch.applied:
            self._finish(holder)

    def _sees_expiry(self, batch: Batch, submit: Submit) -> bool:
        """Whether reads at the transaction's time may miss a key that the log has not expired yet."""
        return self._shard.has_expiry_by(submit.header.time_ms) and (
            submit.was_speculated or any(self._shard_ctx.access.check_reads(run)[0] for run in batch.items)
        )

    # Writing.

    def _on_submit(self, request: LockRequest, submit: Submit) -> None:
        request.submit = submit
        if submit.mode is Mode.READ:
            request.batch = self._batch(submit.sections, request.sender)
            return
        header, time_ms = encode_header(submit.header), submit.header.time_ms
        batch = request.batch = self._entry(
            [b"COMMIT", header], time_ms, submit.seed, submit.sections, request.sender, submit.level
        )
        if submit.mode is Mode.PREPARE:
            batch = self._entry([b"PREPARE", header, batch.data], time_ms, 0, [])
        if not self._shard.admit_entry(len(batch.data) + (submit.mode is Mode.PREPARE) * len(request.batch.data)):
            self.lock.revoke([request], NO_DISK)
            return
        self._log(batch)
        if self._logging is None:
            self.lock.revoke([request])

    def _batch(self, sections: list[Section], coordinator: NodeId) -> Batch:
        for section in sections:
            if section.is_no_touch:
                enable_exemptions(self._node.touch_exemptions)
        batch = build_batch(self._node.table, sections, coordinator)
        if coordinator != NO_NODE:
            batch.on_executed = partial(self._node.stats.recorder.record_part, coordinator)
        return batch

    def _entry(
        self,
        step: list[bytes],
        time_ms: int,
        seed: int,
        sections: list[Section],
        coordinator: NodeId = NO_NODE,
        level: int = TRANSACTIONS,
    ) -> Batch:
        batch = self._batch([Section(0, 0, [[b"REDRAFT", *step]]), *sections], coordinator)
        batch.data = batch.encode(time_ms, seed, level)
        batch.fragments.clear()
        return batch

    def _log(self, batch: Batch) -> None:
        self._shard.is_locked = True
        if self._propose(batch):
            self._logging = batch
            self._awaited_keys = set()
            if self._shard.keyspace.waiters and (self._shard_ctx.watches.watchers or self._has_queued_watchers()):
                self._awaited_keys = self._shard_ctx.watches.targets_of(batch.data)

    def _propose(self, batch: Batch) -> bool:
        self._shard_ctx.ready_loop.request_drive()
        with suppress(RaftError):
            self._shard.propose_exclusive(batch)
        return batch.index is not None

    def _on_logged(self, batch: Batch) -> None:
        self._logging = self._ballot = None
        self._doubt_ms = 0
        self._shard_ctx.activate()
        if (prepared := self._shard.keyspace.ledger.prepared) is not None:
            for holder in self.lock.holders:
                self._messenger.send(holder.sender, Vote(self._group, prepared.header.id, accepts=True))
            return
        if self._has_queued_watchers():
            self._abort_overtaken(batch)
        for holder in list(self.lock.holders):
            self._finish(holder)

    def _has_queued_watchers(self) -> bool:
        return any(batch.has_watchers() for batch in self._shard.unproposed())

    def _abort_overtaken(self, committed: Batch) -> None:
        """Abort the held-back EXECs whose watched keys a commit may have changed after their watches were checked."""
        keys = self._shard_ctx.watches.targets_of(committed.data) | self._awaited_keys
        for batch in self._shard.unproposed():
            batch.abort_watching(lambda key: covers(keys, key))

    def _finish(self, holder: LockRequest) -> None:
        """Release a holder's lock, and send its replies if its commands were executed."""
        if holder.submit is None or holder.batch is None or holder.batch.replies is None:
            self.lock.revoke([holder])
            return
        self.lock.remove(holder)
        replies = encode_replies(holder.batch, holder.submit.sections)
        if holder.sender != self._node.id and sum(map(len, replies)) > MAX_ANSWER_BYTES:
            ReplyLimit(self._node.table, self._reply_limit_bytes).fit_encoded(holder.submit.sections, replies)
        self._messenger.send(holder.sender, Done(self._group, holder.lock.ticket, replies, self._shard.applied.index))

    # Resolving.

    def _resolve(self, prepared: Prepared) -> None:
        """Log the prepared transaction's outcome, once it is known."""
        if self._ballot is None:
            self._ballot, self._has_inquired = Ballot(prepared.header, self._messenger), False
            self._ballot.count(self._group, accepts=True)
            self._inquire(self._ballot)
        if self._ballot.commits:
            submitted = self.lock.holders[0].batch if self.lock.holders else None
            self._log(submitted or batch_of_entry(self._node.table, prepared.entry))
        elif self._ballot.commits is not None:
            self._log(self._entry([b"ABORT"], prepared.header.time_ms, 0, []))

    def _is_recovering(self) -> bool:
        """Whether to stop waiting for the coordinator: it is gone, or has not renewed its lock for two ticks."""
        return all(each.silent_ticks > 2 or not self._messenger.reaches(each.sender) for each in self.lock.holders)

    def _inquire(self, ballot: Ballot) -> None:
        if self._is_recovering() or self._doubt_ms > self._node.settings.election_timeout:
            self._has_inquired = True
            for group in ballot.missing:
                ballot.inquire(group)
