"""Handles a coordinator's messages to a shard's leader, and executes what it submits."""

from __future__ import annotations

from functools import partial

from redraft.error_codes import NO_LEADER
from redraft.ids import NodeId
from redraft.node.base.wait_limit import leader_wait_ms
from redraft.node.replica.access.proxy_sessions import MAX_ANSWER_BYTES
from redraft.node.resources import NodeResources
from redraft.node.shard_context import ShardContext
from redraft.node.transport.transaction_messages import (
    Available,
    Capture,
    Decide,
    Done,
    Inquire,
    Lock,
    Mode,
    Poll,
    Probe,
    Release,
    Renew,
    Renewed,
    Revoked,
    Starved,
    Submit,
    ToParticipant,
)
from redraft.shard.batch import Batch
from redraft.shard.shard import AppliedPoint
from redraft.sharding.transactions.availability import logged_slots
from redraft.sharding.transactions.collaborators import PublishOrder
from redraft.sharding.transactions.messenger import Messenger
from redraft.sharding.transactions.participant.branches import Branch, Branches
from redraft.sharding.transactions.participant.entries import (
    admit,
    client_batch,
    commit_batch,
    encoded,
    prepare_batch,
    propose,
)
from redraft.sharding.transactions.participant.outcomes import Outcomes
from redraft.sharding.transactions.participant.preview import check_preview
from redraft.sharding.transactions.prediction.probes import run_probe
from redraft.sharding.transactions.prefetch import message_keys
from redraft.sharding.transactions.reply_limits import ReplyLimit
from redraft.sharding.transactions.sections import encode_replies
from redraft.sharding.transactions.statistics import TransactionStatistics


class Participant:
    """Handles the protocol for one shard while this node leads it."""

    def __init__(
        self,
        node: NodeResources[ShardContext],
        shard_ctx: ShardContext,
        messenger: Messenger,
        statistics: TransactionStatistics,
        message_order: PublishOrder,
    ) -> None:
        self._message_order = message_order
        self._node = node
        self._shard_ctx = shard_ctx
        self._shard = shard_ctx.shard
        self._group = shard_ctx.shard.group
        self._messenger = messenger
        self._locks = shard_ctx.locks
        self.branches = Branches(node, shard_ctx, messenger, statistics)
        self.outcomes = Outcomes(node, shard_ctx, self.branches, messenger, statistics)
        self._prefetched: list[Submit | Probe] = []
        """Messages that were put back into the inbox after waiting for their cold values."""
        self._stepped_at: AppliedPoint | None = None
        """The log position at the last step, if only an applied entry can give the next one work."""
        self._deferred: list[Decide] = []
        """Decisions that wait to share a Raft round with the next entry. To the protocol, they have not arrived."""
        self._pollers: dict[NodeId, None] = {}
        """The coordinators to tell once the shard can grant locks."""

    @property
    def is_idle(self) -> bool:
        """Whether `step` and `tick` have nothing to do."""
        return self._locks.is_idle and not (self.outcomes.doubts or self._pollers)

    @property
    def must_step(self) -> bool:
        """Whether `step` may have work although no message has arrived."""
        return self._stepped_at is not self._shard.applied

    def on_leadership_lost(self) -> None:
        """Give up all locks."""
        self.branches.revoke(self.branches.by_ticket.values())
        self.outcomes.on_leadership_lost()
        self._pollers.clear()
        self._deferred.clear()
        self._stepped_at = None

    # Messages.

    def receive(self, sender: NodeId, message: ToParticipant) -> None:
        """Handle a message from a coordinator or another participant. `step` must follow."""
        if self._shard_ctx.leadership.is_lost():
            self._shard_ctx.leadership.refresh()
        if isinstance(message, Lock):
            if self._messenger.reaches(sender):
                self.branches.enqueue(sender, message)
        elif isinstance(message, Decide):
            if message.may_wait and message.transaction_id in self.outcomes.doubts:
                self._deferred.append(message)
            else:
                self.outcomes.on_decision(message)
        elif isinstance(message, Inquire):
            vote = self.outcomes.answer(message)
            if vote is not None:
                self._messenger.send(sender, vote)
        elif isinstance(message, Capture):
            self._shard_ctx.flusher.capture(message.token, message.index)
        elif isinstance(message, Starved):
            if self._shard.raft.leader is not None:
                self._locks.set_starved(message.transaction_id, message.keys, message.waited_ticks)
        elif isinstance(message, Poll):
            if self._shard.raft.leader is not None:
                self._pollers[sender] = None
        else:
            self._on_holder_message(sender, message)

    def _on_holder_message(self, sender: NodeId, message: Renew | Release | Probe | Submit) -> None:
        """Handle a message about an existing request. If the request is unknown here, the answer is `Revoked`."""
        has_waited = message in self._prefetched
        if has_waited:
            self._prefetched = [other for other in self._prefetched if other != message]
        branch = self.branches.by_ticket.get((sender, message.ticket))
        if branch is None:
            self._messenger.send(sender, Revoked(self._group, message.ticket))
            return
        branch.silent_ticks = 0
        if isinstance(message, Submit | Probe) and not has_waited and self._awaits_values(branch, message):
            return
        if isinstance(message, Submit):
            self._on_submit(branch, message)
        elif isinstance(message, Probe):
            branch.unused_ticks = 0
            probed = run_probe(self._shard.speculator, message, self._reply_limit_bytes, self._node.clock.monotonic_ns)
            self._messenger.send(sender, probed)
        elif isinstance(message, Renew):
            self._messenger.send(sender, Renewed(self._group, message.ticket))
        elif branch.submit is None:
            self.branches.remove(branch)

    def _awaits_values(self, branch: Branch, message: Submit | Probe) -> bool:
        """Whether a message must wait for cold values. To the protocol, it has not arrived until then."""
        keys = message_keys(self._shard, self._node.table, message)
        return self._node.memory.prefetcher.defers(keys, partial(self._redeliver, branch, message))

    def _redeliver(self, branch: Branch, message: Submit | Probe) -> None:
        if branch.lock in self._locks.holders:
            self._prefetched.append(message)
            self._messenger.inbox.append((branch.sender, message))
            self._messenger.schedule()

    def _reply_limit_bytes(self) -> int:
        return min(self._node.clients.limits.replies.limit_bytes(), MAX_ANSWER_BYTES)

    # Progress.

    def step(self) -> None:
        """Act on applied entries, decisions and waiting requests."""
        if self._shard_ctx.leadership.is_lost():
            self._shard_ctx.leadership.refresh()
        is_settled = self.outcomes.step()
        for branch in list(self.branches.by_ticket.values()):
            submit = branch.submit
            if submit is None or branch.lock not in self._locks.holders:
                continue
            if submit.mode is Mode.READ:
                self._read(branch, submit)
                is_settled = is_settled and branch.lock not in self._locks.holders
            elif branch.entry is not None and branch.entry.applied and submit.header.id not in self.outcomes.doubts:
                self._finish(branch)
        if self._locks.stalled:
            self._find_stalled()
        if self.branches.waiting or self._pollers:
            self._check_available()
        self.branches.step()
        if self._deferred and not self._may_defer():
            self._take_deferred()
            is_settled &= self.outcomes.step()
        is_settled = is_settled and not (self._pollers or self._locks.must_poll)
        self._stepped_at = self._shard.applied if is_settled else None

    def _may_defer(self) -> bool:
        """Whether nothing waits for a lock or is being logged, and another transaction is about to submit."""
        if self._locks.contended or self.branches.waiting or self._shard.has_writes():
            return False
        return any(branch.submit is None for branch in self.branches.by_ticket.values())

    def _take_deferred(self) -> None:
        while self._deferred:
            self.outcomes.on_decision(self._deferred.pop())

    def tick(self) -> None:
        """Enforce timeouts. Called once per heartbeat interval."""
        self._shard_ctx.activate()
        self._take_deferred()
        self.outcomes.tick()
        self._find_stalled()
        self.branches.tick()
        self._locks.tick(self._messenger.is_late, self._messenger.max_wait_ticks)
        self._shard_ctx.access.gate.tick()
        if self._locks.overdue.is_whole:
            self._shard_ctx.delivery.deliver(self._shard.reject_held_back(NO_LEADER))

    def _find_stalled(self) -> None:
        """Tell the lock table which transactions have been committing for an election timeout, and which are
        overdue."""
        timeout_ms = self._node.settings.election_timeout
        branches = self.branches.by_ticket.values()
        stalled = {branch.lock.transaction_id for branch in branches if branch.submitted_ms > timeout_ms}
        waits_ms = {
            number: doubt.ballot.waited_ms
            for number, doubt in self.outcomes.doubts.items()
            if doubt.ballot.commits is None
        }
        stalled |= {number for number, waited_ms in waits_ms.items() if waited_ms > timeout_ms}
        overdue = {number for number, waited_ms in waits_ms.items() if waited_ms >= leader_wait_ms(self._node.settings)}
        self._locks.set_stalled(stalled, overdue)

    def _check_available(self) -> None:
        """Answer the polls if the shard can grant locks, and otherwise refuse the requests."""
        shard = self._shard
        is_stopped = shard.keyspace.ledger.prepared is not None and self._locks.stalled.is_whole
        if not self._shard_ctx.is_ready_leader or shard.closed or is_stopped:
            self.branches.revoke(self.branches.waiting.values())
            return
        for poller in self._pollers:
            self._messenger.send(poller, Available(self._group, logged_slots(self._node.slot_map, shard)))
        self._pollers.clear()

    # Submitted commands.

    def _on_submit(self, branch: Branch, submit: Submit) -> None:
        """Propose the PREPARE or COMMIT of a lock holder's writes, or keep its reads for `_read`."""
        branch.submit = submit
        branch.lock.transaction_id = submit.header.id
        if submit.mode is Mode.READ:
            branch.batch = client_batch(self._node, submit.sections, branch.sender)
            return
        branch.batch = commit_batch(self._node, submit, branch.sender)
        branch.entry = branch.batch
        size = len(branch.batch.data)
        if submit.mode is Mode.PREPARE:
            branch.entry = prepare_batch(self._node, submit, branch.batch, branch.lock.keys)
            size += len(branch.entry.data)
        refusal = admit(self._node, self._shard_ctx, branch, submit, branch.batch, size)
        if refusal:
            self.branches.revoke([branch], refusal)
        elif not propose(self._shard_ctx, branch.entry):
            self.branches.revoke([branch])

    # Reads and replies.

    def _read(self, branch: Branch, submit: Submit) -> None:
        """Execute submitted reads, once leadership is confirmed and the log has expired the keys that they would see as
        expired."""
        batch = branch.batch
        shard_ctx = self._shard_ctx
        time_ms = submit.header.time_ms
        assert batch is not None
        permit = shard_ctx.leadership.permit()
        if branch.lock not in self._locks.holders:
            return  # the lease check found leadership lost
        if permit is None and not branch.arrival:
            branch.arrival = next(self._node.registry.sequence)
            shard_ctx.reads.confirm_leadership()
        if permit is None and shard_ctx.reads.confirmed_as_of < branch.arrival:
            return
        if not self._sees_expiry(batch, submit):
            self._shard.read_exclusive(batch, time_ms)
            self._finish(branch)
        elif branch.entry is None:
            branch.entry = encoded(Batch(), time_ms)
            if not propose(shard_ctx, branch.entry):
                self.branches.revoke([branch])

    def _sees_expiry(self, batch: Batch, submit: Submit) -> bool:
        """Whether reads at the transaction's time may miss a key that the log has not expired yet."""
        clock = self._shard.read_clock
        time_ms = submit.header.time_ms
        if time_ms <= self._shard.applied.time_ms or not self._shard.has_expiry_by(time_ms):
            return False
        clock_ms = clock.clock_ms
        clock.set_clock(time_ms)
        sees_expiry = submit.was_speculated or any(self._shard_ctx.access.check_reads(run)[0] for run in batch.items)
        clock.set_clock(clock_ms)
        return sees_expiry

    def _finish(self, branch: Branch) -> None:
        """Release a branch's lock, and send its replies if its commands were executed."""
        if branch.submit is None or branch.batch is None or branch.batch.replies is None:
            self.branches.revoke([branch])
            return
        replies = encode_replies(branch.batch, branch.submit.sections)
        applied = self._shard.applied
        if branch.preview is not None and self._shard.speculator.verifies_replies:
            check_preview(branch.preview, replies)
        if branch.sender != self._node.id and sum(map(len, replies)) > MAX_ANSWER_BYTES:
            ReplyLimit(self._node.table, self._reply_limit_bytes).fit_encoded(branch.submit.sections, replies)
        if branch.submit.publishes:
            self._shard_ctx.quota.release_commit(branch)
            branch.submit = None
            branch.submitted_ms = 0
            messages = self._message_order.recent()
        else:
            messages = []
            self.branches.remove(branch)
        done = Done(self._group, branch.request.ticket, replies, applied.index, applied.time_ms, messages)
        self._messenger.send(branch.sender, done)
