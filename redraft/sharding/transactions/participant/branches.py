"""The lock requests of coordinators at one shard. A *branch* is one attempt's part in the shard.

The shard's `LockTable` decides which request is granted. This module puts the requests there, and tells their
coordinators (`commit/lock_set.py`) what happens:

| Message | Sent when |
|---|---|
| `Granted` | The request has its keys |
| `Waiting` | It has become blocked, or is still queued at a heartbeat |
| `Contended` | Another request waits for a lock whose holder has submitted nothing |
| `Revoked` | The request has ended against the coordinator's will, for example by a timeout (`Branches.tick`) |

Invariant: a branch that has submitted its commands keeps its lock until their outcome is applied or leadership is lost.
"""

from __future__ import annotations

from collections.abc import Iterable
from functools import partial
from itertools import product, takewhile
from operator import is_not

import msgspec

from redraft.error_codes import NO_LEADER
from redraft.ids import NodeId
from redraft.keyspace.key_set import INDEXES, REQUESTS, KeySet, whole_shard
from redraft.keyspace.transactions import Mark
from redraft.keyspace.waiters import DbKey
from redraft.node.replica.locks.table import KeyLock
from redraft.node.resources import NodeResources
from redraft.node.sessions.session import Session
from redraft.node.shard_context import ShardContext
from redraft.node.transport.transaction_messages import Contended, Granted, Lock, Revoked, Submit, Waiting, WatchState
from redraft.shard.batch import Batch
from redraft.shard.watch_record import WatchRecord
from redraft.sharding.transactions.availability import logged_slots
from redraft.sharding.transactions.messenger import Messenger
from redraft.sharding.transactions.statistics import TransactionStatistics


class Branch(msgspec.Struct, eq=False):
    """A coordinator's request, from its arrival until the lock is released."""

    sender: NodeId
    request: Lock
    lock: KeyLock
    queued: KeyLock | None
    """The lock, or an extension of it, while it is not granted."""
    mark: Mark | None = None
    """Tells which transactions the shard had finished at the first grant, so that ledgers can forget them."""
    waits_since_ns: int = 0
    silent_ticks: int = 0
    """The heartbeat intervals since the coordinator's last message about this request."""
    unused_ticks: int = 0
    """The heartbeat intervals since the last grant or probe. Renewals do not count, since a timer sends them."""
    contention: Contended | None = None
    """The last notice to the coordinator that others wait for this lock."""
    knows_blocked: bool = False
    """Whether the request was blocked when its wait was last reported."""
    submit: Submit | None = None
    """The shard's part of the transaction, once the coordinator has sent it."""
    submitted_ms: int = 0
    """How long ago `submit` arrived, counted in ticks."""
    batch: Batch | None = None
    """The submitted commands."""
    entry: Batch | None = None
    """The entry that is in flight for `submit`."""
    preview: list[bytes] | None = None
    """The replies that were announced with the vote, before the commit."""
    is_aborted: bool = False
    """Whether the decision to abort arrived before the PREPARE was applied."""
    arrival: int = 0
    """The sequence number at which submitted reads began to wait for a read index."""


class Branches:
    """Queues requests in the lock table, and tells their coordinators what becomes of them."""

    def __init__(
        self,
        node: NodeResources[ShardContext],
        shard_ctx: ShardContext,
        messenger: Messenger,
        statistics: TransactionStatistics,
    ) -> None:
        self._node = node
        self._shard_ctx = shard_ctx
        self._shard = shard_ctx.shard
        self._locks = shard_ctx.locks
        self._messenger = messenger
        self._statistics = statistics
        self.by_ticket: dict[tuple[NodeId, int], Branch] = {}
        """All branches in order of arrival, by coordinator and ticket."""
        self.waiting: dict[KeyLock, Branch] = {}
        """The branches whose lock or extension is not granted yet, by that request."""
        self._expiry_state: object = None
        self._last_expiry_ms = 0
        """No key has expired later than this, while `_expiry_state` stays the same."""
        node.stats.recorder.was_reset.subscribe(self._on_counters_reset)

    def _on_counters_reset(self) -> None:
        self._expiry_state = None  # the counts of expired keys may return to their recorded values

    def of_transaction(self, transaction_id: int) -> list[Branch]:
        """The branches that are known to belong to a transaction."""
        return [branch for branch in self.by_ticket.values() if branch.lock.transaction_id == transaction_id]

    def tried_keys(self) -> dict[int, set[DbKey]]:
        """By node, the keys of its blocked commands' repeated tries, unless they are silent, blocked or stalled."""
        found: dict[int, set[DbKey]] = {}
        for branch in self.by_ticket.values():
            is_stuck = branch.lock.is_blocked or branch.submitted_ms > self._node.settings.election_timeout
            if branch.request.serves_waiter and not (is_stuck or self._messenger.is_late(branch.silent_ticks)):
                found.setdefault(branch.sender, set()).update(branch.request.keys.writes if branch.request.keys else ())
        return found

    def enqueue(self, sender: NodeId, request: Lock) -> None:
        """Queue a request, or the extension of one."""
        lock = KeyLock(
            self._keys_of(sender, request),
            request.logs_nothing,
            request.serves_waiter,
            request.may_wait,
            request.feeds_waiter,
            request.is_read_only,
            request.max_added,
        )
        if INDEXES in lock.keys.reads or INDEXES in lock.keys.writes:
            self._node.routing_needed.emit()  # only then do scripts check the locks of keys that they do not declare
        if not request.extends:
            lock.transaction_id = request.transaction_id
            branch = Branch(sender, request, lock, lock)
            self.by_ticket[sender, request.ticket] = branch
        elif (held := self.by_ticket.get((sender, request.ticket))) is not None:
            # Writing to the key of a waiter that is locked already may concern further waiters.
            again = {name for name in lock.keys.writes if name[0] >= 0} if held.lock.is_limited else set()
            branch = held
            lock.extends = held.lock
            lock.keys = lock.keys.without(held.lock.keys)
            lock.keys.writes |= again
            branch.request = request
            branch.queued = lock
            branch.silent_ticks = 0
        else:
            self._messenger.send(sender, Revoked(request.group, request.ticket))
            return
        self.waiting[lock] = branch
        self._locks.enqueue(lock)

    def _keys_of(self, sender: NodeId, request: Lock) -> KeySet:
        """The keys to lock for a request: those that it names, and those that its sessions watch."""
        keys = request.keys
        if keys is None or keys.is_whole:
            return whole_shard(is_shared=request.logs_nothing)
        keys = KeySet({*keys.reads}, {*keys.writes})
        for number in request.watchers:
            _, records = self._watcher(sender, request, number)
            keys.reads.update(record.db_key for record in records)
        names = keys.reads if request.logs_nothing else keys.writes
        if not names or not request.may_wait:  # a private name makes it conflict with a lock on the whole shard
            names.add((REQUESTS, b"%d" % request.ticket))
        return keys

    def step(self) -> None:
        """Serve the lock table's queue."""
        node = self._node
        locks = self._locks
        if self.waiting:
            is_paused = node.clients.pause.is_active or node.storage.flush_pacer.is_overfull()
            for lock, branch in self.waiting.items():
                lock.is_paused = is_paused and not branch.request.is_read_only
        for lock in locks.step():
            self._send_grant(self.waiting.pop(lock), lock)
        for lock, branch in self.waiting.items():
            if not branch.waits_since_ns:
                branch.waits_since_ns = node.clock.monotonic_ns()
                self._statistics.lock_waits += 1
            if lock.is_blocked and not branch.knows_blocked:
                self._report_wait(branch)
        if locks.contended:
            self._report_contention()

    def _report_contention(self) -> None:
        """Tell each holder that has submitted nothing if others wait for its lock. A holder is told again only if the
        news is more urgent: the other request is for the whole shard, or has priority."""
        whole = [branch for lock, branch in self.waiting.items() if lock.keys.is_whole and not lock.is_blocked]
        is_whole = bool(whole)
        preempts = is_whole and any(branch.request.has_priority for branch in whole)
        for branch in self.by_ticket.values():
            if branch.submit is None and branch.queued is None:
                told = branch.contention
                is_new = told is None or preempts > told.preempts or is_whole > told.for_whole_shard
                if is_new and branch.lock.keys.conflicts(self._locks.contended):
                    branch.contention = Contended(self._shard.group, branch.request.ticket, preempts, is_whole)
                    self._messenger.send(branch.sender, branch.contention)

    def _report_wait(self, branch: Branch) -> None:
        """Tell a coordinator for which keys its request waits, and whether that may take long."""
        lock = branch.lock
        branch.knows_blocked = lock.is_blocked
        if branch.request.keys is None or not branch.request.may_wait:
            return
        keys = self._locks.obstacles(lock)
        if not keys:
            return
        waiting = Waiting(
            self._shard.group,
            branch.request.ticket,
            keys,
            is_blocked=lock.is_blocked,
            refusal=NO_LEADER if not lock.is_paused and lock.keys.conflicts(self._locks.overdue) else "",
            is_reserved=lock.is_blocked and not (lock.is_paused or lock.keys.conflicts(self._locks.stalled)),
            is_paused=lock.is_paused and self._node.clients.pause.is_active,
            is_next=not lock.is_blocked and self._is_next(branch),
        )
        self._messenger.send(branch.sender, waiting)

    def _is_next(self, branch: Branch) -> bool:
        """Whether all conflicting branches that arrived before this one are already committing."""
        ahead = takewhile(partial(is_not, branch), self.by_ticket.values())
        return not any(other.submit is None and other.lock.keys.conflicts(branch.lock.keys) for other in ahead)

    def _send_grant(self, branch: Branch, granted: KeyLock) -> None:
        """Tell a coordinator that it has a lock or an extension, and the state of the shard that it needs for its
        plan."""
        shard = self._shard
        quota = self._shard_ctx.memory_quota
        request = branch.request
        if branch.waits_since_ns:
            self._statistics.lock_wait_ns += self._node.clock.monotonic_ns() - branch.waits_since_ns
        branch.queued = None
        branch.waits_since_ns = 0
        branch.unused_ticks = 0
        if granted.denied and not branch.lock.keys:  # an extension has met a lock on the whole shard
            self.remove(branch)
        if request.wants_commit_index and branch.sender != self._node.id:
            shard.raft.send_commit(branch.sender)
            self._node.peers.send_raft(shard.group, shard.raft.take_urgent())
        time_ms = self._earliest_time_ms(request, granted)
        branch.lock.time_ms = min(branch.lock.time_ms, time_ms)
        branch.mark = branch.mark or self._new_mark(branch)
        awaited = self._locks.waiter_keys.awaited()
        if awaited and not granted.keys.is_whole:
            awaited = awaited & granted.keys.writes
        watches = {}
        for number in request.watchers:
            watches[number] = self._watch_state(branch.sender, request, number, time_ms)
        grant = Granted(
            shard.group,
            request.ticket,
            term=shard.raft.term,
            index=shard.applied.index,
            time_ms=time_ms,
            slots=logged_slots(self._node.slot_map, shard),
            refusal=quota.refusal if quota.is_full() else "",
            watches=watches,
            lacks_replicas=self._node.policy.min_replicas.refuses(shard),
            mark=branch.mark,
            denied=granted.denied,
            awaited=awaited,
            popped_ends=self._locks.waiter_keys.popped_ends.intersection(product(awaited, (True, False))),
            limited=self._locks.waiter_keys.queues_among(granted.written or set()) if granted.is_limited else {},
            is_fenced=shard.executor.fence is not None,
            databases=shard.keyspace.limit,
        )
        self._messenger.send(branch.sender, grant)

    def _earliest_time_ms(self, request: Lock, granted: KeyLock) -> int:
        """The earliest time at which a transaction may execute in this shard. An extension changes that only if it
        must, since a new time makes scripts run again."""
        floor_ms = max(self._shard.time_ms, self._locks.expired_until_ms)
        databases = self._shard.keyspace.databases
        if request.may_wait:
            return max(floor_ms, self._shard_ctx.clocks.now_ms())
        if request.extends and all(number == REQUESTS for number, _ in granted.keys.names()):
            return 0  # all its keys were denied
        keeps_time = request.keeps_time and not granted.keys.has_prefixes
        if keeps_time and not self._shard.keyspace.has_any(granted.keys.names()):
            # An absent key may have expired after the transaction's time.
            counts = [
                (database.generation, database.expired, database.expired_fields) for database in databases.values()
            ]
            state = self._shard.raft.term, counts
            if self._expiry_state != state:
                self._expiry_state = state
                self._last_expiry_ms = floor_ms
            return self._last_expiry_ms
        return floor_ms

    def _new_mark(self, branch: Branch) -> Mark:
        """The applied index, with the marks of the writing transactions that have not finished here."""
        if branch.lock.logs_nothing:
            return Mark()
        indexes = {other.mark.index for other in self.by_ticket.values() if other.mark and not other.lock.logs_nothing}
        for prepared in self._shard.keyspace.ledger.keyed.values():
            indexes.add(prepared.header.marks[self._shard.group].index)
        return Mark(self._shard.applied.index, (*indexes,))

    def _watcher(self, node: NodeId, request: Lock, number: int) -> tuple[Session | None, list[WatchRecord]]:
        """The session that observes keys here for a coordinator's session, if any, and the records to check."""
        if node == self._node.id:
            session = self._shard_ctx.watches.sessions.get(number)
        else:
            session = self._shard_ctx.proxies.sessions.get((node, number))
        return session, request.watch_records.get(number) or ([*session.watch.records.values()] if session else [])

    def _watch_state(self, node: NodeId, request: Lock, number: int, now_ms: int) -> WatchState:
        watches = self._shard_ctx.watches
        session, records = self._watcher(node, request, number)
        if not records or (session is not None and watches.must_abort(session, now_ms)):
            return WatchState(0, [])
        unobserved = [record for record in records if session is None or not session.watch.observes(record)]
        if watches.may_have_changed(unobserved, now_ms):
            return WatchState(0, [])
        keys = sorted(record.db_key for record in records)
        return WatchState(watches.until_ms(keys, now_ms), keys)

    def remove(self, branch: Branch) -> None:
        """Forget a branch, and release its lock."""
        del self.by_ticket[branch.sender, branch.request.ticket]
        self._shard_ctx.quota.release_commit(branch)
        self._node.report_barrier.on_ended(branch)
        self._locks.remove(branch.lock)
        if branch.queued is not None:
            del self.waiting[branch.queued]
            self._locks.remove(branch.queued)

    def revoke(self, branches: Iterable[Branch], refusal: str = "", *, has_expired: bool = False) -> None:
        """Forget branches and tell their coordinators."""
        for branch in list(branches):
            self.remove(branch)
            self._messenger.send(branch.sender, Revoked(self._shard.group, branch.request.ticket, refusal, has_expired))

    def revoke_unused(self, sender: NodeId) -> None:
        """Revoke a coordinator's branches for which it has submitted nothing."""
        self.revoke([branch for branch in self.by_ticket.values() if branch.sender == sender and branch.submit is None])

    def tick(self) -> None:
        """Revoke the requests of silent coordinators, and repeat the reports to waiting ones. A coordinator that
        reports a stall, or has not used a lock for `node-stall-timeout`, keeps only the requests that delay nothing."""
        settings = self._node.settings
        for branch in list(self.by_ticket.values()):
            branch.silent_ticks += 1
            branch.unused_ticks += 1
            if branch.submit is not None:
                branch.submitted_ms += settings.heartbeat_interval
                if branch.submitted_ms > settings.election_timeout:
                    self._node.report_barrier.on_ended(branch)
            elif self._messenger.has_timed_out(branch.sender, branch.silent_ticks):
                self.revoke([branch])
            elif self._messenger.is_late(branch.silent_ticks) and self._delays_others(branch):
                self.revoke([branch], has_expired=branch.queued is None)
            elif branch.queued is not None:
                self._report_wait(branch)
            elif branch.unused_ticks * settings.heartbeat_interval > settings.node_stall_timeout:
                self.revoke([branch] if self._delays_others(branch) else [])

    def _delays_others(self, branch: Branch) -> bool:
        keys = branch.lock.keys
        return keys.conflicts(self._locks.contended) or (keys.is_whole and bool(self._shard.unproposed()))
