"""A shard's locks: those of its prepared transactions and, on the leader, those granted or requested.

Requests wait in one queue, which `LockTable.step` serves by these rules:

* A request gets all its keys at once, in order of arrival among those that conflict (`_may_grant`).
* A request for the whole shard may go first, since all writes wait behind it (`enqueue`). So do pushes for a waiter
  (`_with_pushes_first`).
* A *blocked* request, whose wait may be long, delays no other (`_serve_queue`).
* An ordinary command takes no lock. It waits for a *turn*, which holds back later transactions until the command is in
  a batch, where `PendingKeys` finds it (`_serve_turn`).

Invariants (`check`): no two locks conflict; no unapplied ordinary command conflicts with a lock; `Shard.is_locked`
holds while a granted lock covers the whole shard.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from dataclasses import dataclass, field
from itertools import combinations
from operator import attrgetter

import msgspec

from redraft.commands.table import CommandTable
from redraft.keyspace.cold.store import ColdReadError
from redraft.keyspace.indexes import resolve
from redraft.keyspace.key_set import DOCUMENTS, INDEXES, PREFIXES, WHOLE_SHARD, KeySet
from redraft.keyspace.transactions import Ledger
from redraft.keyspace.waiters import DbKey
from redraft.node.base.events import Event
from redraft.node.replica.locks.pending_keys import PendingKeys
from redraft.node.replica.locks.starvation import StarvedRequests
from redraft.node.replica.locks.waiter_keys import WaiterKeys
from redraft.shard.batch import NEVER_MS, Batch
from redraft.shard.shard import Shard

MAX_TURN_TICKS = 2
"""A turn that is not used within this many heartbeat intervals ends."""
_FEEDS_WAITER = attrgetter("feeds_waiter")


@dataclass(slots=True, eq=False)
class Turn:
    """The place of an ordinary command in the queue."""

    keys: KeySet
    on_ready: Callable[[], object]
    """Called when the keys are free or overdue, or leadership is lost. Its owner must check which."""
    observed: KeySet = field(default_factory=KeySet)
    """The keys in which the command must not see an element that an unapplied write pushes for a blocked client."""
    may_fail: bool = False
    """Whether the turn ends when its keys are overdue, or when it times out."""
    feeds_waiter: bool = False
    """Whether the command pushes to an awaited key. It then goes first: if the served clients blocked again in the
    meantime, each push of a pipeline would cost a transaction."""
    ready_ticks: int | None = None
    """The heartbeat intervals since `on_ready` was called, or None while the turn is waiting."""
    queued_ticks: int = 0
    """The heartbeat intervals since the turn joined the queue."""
    inherited_ticks: int = 0
    """The longest waiting time among the starved transactions that this turn has let pass."""
    has_timed_out: bool = False


class KeyLock(msgspec.Struct, eq=False):
    """A transaction's lock, or its request for one."""

    keys: KeySet
    logs_nothing: bool
    """Whether the transaction is certain to log nothing."""
    serves_waiter: bool = False
    """Whether the lock may have keys that are reserved for blocked commands."""
    may_wait: bool = True
    """Whether the request waits for keys that others hold. If not, they move from `keys` to `denied`."""
    feeds_waiter: bool = False
    """Whether the transaction pushes to an awaited key, and so goes first like such a `Turn`."""
    is_read_only: bool = False
    """Whether the transaction's commands change no data."""
    max_added: int | None = None
    """How many elements the transaction expects to add to keys with waiters, at most."""
    is_limited: bool = False
    """Whether the lock covers only the waiters that `max_added` elements can serve, instead of all linked keys."""
    written: set[DbKey] | None = None
    """The exclusive keys of this lock and of the one that it extends, without those added for blocked commands."""
    extends: KeyLock | None = None
    """For an extension, the granted lock to which its keys are added."""
    denied: set[DbKey] = set()
    """The keys that a request which may not wait has not got."""
    is_paused: bool = False
    """Whether the shard accepts no such write for now, because of CLIENT PAUSE or a backlog of flushes."""
    is_blocked: bool = False
    """Whether the wait may be long. Later requests then need not wait behind this one."""
    behind: Batch | None = None
    """For a request for the whole shard, the last batch that must be proposed before the log stops."""
    time_ms: int = NEVER_MS
    """The earliest time at which the transaction may execute."""
    transaction_id: int = 0
    inherited_ticks: int = 0
    """The longest waiting time among the starved transactions that this request has let pass."""


class LockTable:
    """The locks and the queue of one shard. Once `needs_step` is emitted, the shard's `Participant` calls `step` and
    `tick` until `is_idle` holds."""

    def __init__(self, shard: Shard, table: CommandTable) -> None:
        self._shard = shard
        self._table = table
        self.waiter_keys = WaiterKeys(shard, table)
        self.pending = PendingKeys(shard, table)
        self._starved = StarvedRequests(self.waiter_keys)
        self._withheld: set[DbKey] = set()
        """The keys that others may not write, because a starved request needs them."""
        self.is_active = True
        """Whether any command may have to wait. While it is false, commands check nothing else here."""
        self.has_locks = True
        """Whether anything is locked or queued. Unlike `is_active`, it ignores cross-shard waiters, which may stay for
        hours."""
        self.was_used = False
        """Whether a lock on single keys has been requested here."""
        self.holders: dict[KeyLock, None] = {}
        """The locks that this leader has granted, in order."""
        self._queue: dict[KeyLock | Turn, None] = {}
        """The waiting requests, in the order in which they are served."""
        self._may_overtake = True
        """Whether the queue has been served without a request for the whole shard since the last such request arrived.
        Only then may the next go first, so a series of them cannot starve the others."""
        self._deferred: dict[tuple[tuple[bytes, ...], int], KeySet] = {}
        """The keys of the node's own writes that wait for locks, by call and database. These writes precede the
        queue."""
        self._deferred_sets: set[frozenset[DbKey]] = set()
        """The written keys of each deferred write. A later write to the same keys stays behind it."""
        self._deferred_keys = KeySet()
        """The keys of the deferred writes that wait for no stalled transaction."""
        self._may_log_deferred = False
        """Whether a lock has ended or stalled since the deferred writes were last examined."""
        self.wanted = KeySet()
        """The keys that are not locked yet, but for which new commands must wait behind a request."""
        self.contended = KeySet()
        """The keys for which anything but a blocked request is waiting."""
        self.stalled = KeySet()
        """The keys of transactions that have been committing for an election timeout."""
        self.overdue = KeySet()
        """The `stalled` keys that are no longer worth waiting for."""
        self.expired_until_ms = 0
        """The latest deadline that a proposed expiry cycle covers."""
        self.must_poll = False
        """Whether a request waits for a batch or a pause, either of which may end without an applied entry."""
        self._ledger: Ledger | None = None
        """The ledger from which `_prepared` was last derived, or None to derive it again."""
        self._prepared: dict[int, KeySet] = {}
        """By transaction id, the keys of the prepared transactions that are not among the `holders`."""
        self._held = KeySet()
        """The union of all locks. Only `held` brings it up to date with the ledger."""
        self._stalled_ids: tuple[set[int], set[int]] = set(), set()
        self._served_with: object = None
        """The state of the waiters when the queue was last served; None if anything else has changed since."""
        self.needs_step: Event[[]] = Event()
        """Emitted when the queue has changed."""
        self.logged: Event[[Batch, list[bytes], int]] = Event()
        """Emitted with a batch, a call and its database when `log` has added the call to the batch."""
        self.refresh()

    @property
    def is_idle(self) -> bool:
        """Whether nothing is granted or waiting."""
        return not (self.holders or self._queue or self._deferred or self._starved.leases)

    def refresh(self) -> None:
        """Update `has_locks` and `is_active` from the replicated state and the queue."""
        keyspace = self._shard.executor.keyspace
        self.has_locks = bool(self.holders or keyspace.ledger.keyed or keyspace.ledger.prepared) or not self.is_idle
        self.is_active = self.has_locks or bool(keyspace.waiters.placeholders)

    # Queries.

    def held(self) -> KeySet:
        """Return all locked keys, after following the transactions that the log has prepared or resolved."""
        ledger = self._shard.keyspace.ledger
        if self._ledger is not ledger and (self._prepared or ledger.keyed or ledger.prepared):
            self._ledger = ledger
            granted = {holder.transaction_id for holder in self.holders}
            prepared = {record.header.id: record for record in ledger.all_prepared() if record.header.id not in granted}
            for number in self._prepared.keys() - prepared.keys():
                self._unlock(self._prepared.pop(number))
            for number in prepared.keys() - self._prepared.keys():
                self._prepared[number] = prepared[number].locked_keys()
                self._held.update(self._prepared[number])
        return self._held

    def _unlock(self, keys: KeySet) -> None:
        self._served_with = None
        self._may_log_deferred = True
        self._held.writes -= keys.writes
        if keys.reads:
            still_shared = set[DbKey]().union(*[keys.reads & other.reads for other in self._locks()])
            self._held.reads -= keys.reads - still_shared

    def _locks(self, but: KeyLock | None = None) -> list[KeySet]:
        """The keys of each lock, except one."""
        return [*self._prepared.values(), *[holder.keys for holder in self.holders if holder is not but]]

    def may_block(self) -> bool:
        """Whether `blocks` can hold for any key."""
        return self.has_locks or self.waiter_keys.may_reserve()

    def blocks(self, keys: KeySet) -> bool:
        """Whether a command would meet a lock or a reserved key. A lock on the whole shard stops its log, so reads need
        to wait only for the keys that it changes (`PreparedKeys`)."""
        held = self.held()
        if keys.conflicts(held) and (keys.writes or WHOLE_SHARD not in held.writes):
            return True
        return self.waiter_keys.is_reserved(keys)

    def is_locked(self, key: DbKey) -> bool:
        """Whether a key is locked by name or prefix. A lock on the whole shard holds back the node's own writes."""
        if not self.is_active:
            return False
        held = self.held()
        return key in held.writes or key in held.reads or (held.has_prefixes and held.uses({key}))

    def fed_keys(self) -> set[DbKey]:
        """The awaited keys that an unapplied write may give data."""
        awaited = self.waiter_keys.awaited()
        return self.pending.written_among(awaited) if awaited else set()

    def obstacles(self, request: KeyLock) -> set[DbKey]:
        """The keys for which a request is waiting; only the overdue ones, if there are any."""
        keys = request.keys
        if request.is_paused:
            return keys.names()
        if request.is_blocked:
            found = keys.conflicting(self.overdue) or keys.conflicting(self.stalled)
            found = found or keys.conflicting(self._for_waiters(keys, self._withheld, self.waiter_keys.reserved()))
        else:
            found = keys.conflicting(self.held())
            for other in self._queue:
                if other is request:
                    break
                found |= keys.conflicting(other.keys)
        return self.waiter_keys.linked(found, keys)

    def _for_waiters(self, keys: KeySet, withheld: set[DbKey], reserved: set[DbKey]) -> KeySet:
        """Express the withheld keys as a shared lock and the reserved ones as an exclusive lock, as far as they concern
        `keys`."""
        return KeySet(self.waiter_keys.linked(withheld, keys), self.waiter_keys.linked(reserved, keys))

    def expiry_limit_ms(self, now_ms: int) -> int:
        """Return the latest deadline that a new expiry cycle may cover. A cycle skips prepared keys but knows no other
        lock, so it must stop at the time of any granted lock that has an expired key."""
        prepared = self._shard.keyspace.ledger.keyed
        for holder in self.holders:
            keys = holder.keys
            if holder.transaction_id not in prepared and (keys.has_prefixes or self._expiring(keys.names(), now_ms)):
                now_ms = min(now_ms, holder.time_ms)
        self.expired_until_ms = max(self.expired_until_ms, now_ms)
        return now_ms

    def _expiring(self, names: set[DbKey], by_ms: int) -> set[DbKey]:
        """The keys among `names` that expire by a time, or have a field that does."""
        found: set[DbKey] = set()
        for number, database in self._shard.keyspace.databases.items():
            if database.needs_expiry(by_ms):
                keys = [key for owner, key in names if owner == number]
                try:
                    timed = [(key, database.deadline(key) or 0) for key in database.volatile_among(keys)]
                except ColdReadError:
                    return set(names)
                firsts = database.field_deadlines.firsts
                timed += [(key, firsts[key]) for key in firsts.among(keys)]
                found.update([(number, key) for key, deadline_ms in timed if deadline_ms <= by_ms])
        return found

    # Changes.

    def log(self, argv: list[bytes], database: int, keys: KeySet, *, may_wait: bool = True) -> None:
        """Batch one of the node's own writes as soon as its keys are free, unless leadership is lost first."""
        if may_wait and self.is_active and (keys.conflicts(self.held()) or keys.writes in self._deferred_sets):
            self._defer((tuple(argv), database), keys)
            self._served_with = None
            self.needs_step.emit()
            return
        batch = self._shard.add_write(None, self._table.lookup_logged(argv), argv, database)
        batch.add_keys(keys)
        self.logged.emit(batch, argv, database)

    def _defer(self, write: tuple[tuple[bytes, ...], int], keys: KeySet) -> None:
        self._deferred.pop(write, None)
        self._deferred[write] = keys
        self._deferred_sets.add(frozenset(keys.writes))
        if not keys.conflicts(self.stalled):
            self._deferred_keys.update(keys)

    def is_wanted(self, keys: KeySet) -> bool:
        """Whether a new command would overtake a waiting transaction or a starved request."""
        return keys.conflicts(self.wanted) or self._writes_withheld(keys)

    def _writes_withheld(self, keys: KeySet) -> bool:
        return bool(self._withheld) and self.waiter_keys.reaches(KeySet(writes=keys.writes), self._withheld)

    def is_deferred(self, keys: KeySet) -> bool:
        """Whether a command would overtake one of the node's own writes that is about to be batched."""
        return bool(self._deferred) and keys.conflicts(self._deferred_keys)

    def enqueue(self, request: KeyLock | Turn) -> None:
        """Add a request to the queue, unless it already has a place there."""
        if isinstance(request, KeyLock):
            if not request.keys.is_whole:
                self.was_used = True
            elif self._may_overtake:
                ready = [turn for turn in self._queue if isinstance(turn, Turn) and turn.ready_ticks is not None]
                self._queue = dict.fromkeys([*ready, request, *self._queue])
                self._may_overtake = False
        self._queue[request] = None
        self._served_with = None
        self.is_active = True
        self.has_locks = True
        self.needs_step.emit()

    def set_starved(self, transaction_id: int, keys: KeySet, waited_ticks: int) -> None:
        """Renew a transaction's lease as a starved request or, without keys, end it because it has its locks.

        It then passes its waiting time on to the requests that it has held back, so that they do not wait for a whole
        series of starved transactions. They go first, as the turn of a push does, unless they are known to push
        nothing.
        """
        lease = self._starved.leases.get(transaction_id)
        if lease is not None and not keys:
            for request in self._queue:
                if request.keys.conflicts(lease.keys) and self._must_yield(request):
                    request.inherited_ticks = max(request.inherited_ticks, lease.waited_ticks)
                    if isinstance(request, KeyLock) and request.max_added != 0:
                        request.feeds_waiter = True
        self._starved.renew(transaction_id, keys, waited_ticks)
        self._served_with = None
        self.refresh()

    def is_queued(self, turn: Turn) -> bool:
        """Whether a turn has not ended."""
        return turn in self._queue

    def remove(self, request: KeyLock | Turn) -> None:
        """Withdraw a request, or release a lock."""
        self._queue.pop(request, None)
        self._served_with = None
        if isinstance(request, Turn):
            self._starved.leases.pop(request, None)
            self.needs_step.emit()
        if isinstance(request, KeyLock) and request in self.holders:
            del self.holders[request]
            self._unlock(request.keys)
            self._ledger = None

    def set_stalled(self, stalled: set[int], overdue: set[int]) -> None:
        """Set `stalled` and `overdue` to the keys of the transactions with these ids."""
        if (stalled, overdue) != self._stalled_ids:
            self._stalled_ids = stalled, overdue
            self._served_with = None
            self.stalled = KeySet()
            self.overdue = KeySet()
            self.held()
            self._may_log_deferred = True
            granted = [(holder.transaction_id, holder.keys) for holder in self.holders]
            for number, keys in [*self._prepared.items(), *granted]:
                if number in stalled or number in overdue:
                    self.stalled.update(keys)
                if number in overdue:
                    self.overdue.update(keys)

    def on_leadership_lost(self) -> None:
        """Forget everything that is not in the log."""
        turns = [turn for turn in self._queue if isinstance(turn, Turn) and turn.ready_ticks is None]
        self.holders = {}
        self._prepared = {}
        self._held = KeySet()
        self._ledger = None
        self._queue = {}
        self.wanted = KeySet()
        self.contended = KeySet()
        self._stalled_ids = set(), set()
        self.stalled = KeySet()
        self.overdue = KeySet()
        self._starved.leases = {}
        self._withheld = set()
        self._deferred = {}
        self._deferred_sets = set()
        self._deferred_keys = KeySet()
        self._shard.is_locked = False
        self.refresh()
        for turn in turns:
            turn.on_ready()

    def tick(self, is_late: Callable[[int], bool], max_ticks: int) -> None:
        """End the turns that are unused or have waited for `max_ticks`, and find the starved ones. Called once per
        heartbeat interval."""
        self._served_with = None
        self._starved.tick()
        for turn in [request for request in self._queue if isinstance(request, Turn)]:
            turn.queued_ticks += 1
            if turn.ready_ticks is not None:
                turn.ready_ticks += 1
                if turn.ready_ticks > MAX_TURN_TICKS:
                    del self._queue[turn]
                    continue
            elif turn.may_fail and turn.queued_ticks > max_ticks:
                turn.ready_ticks = 0
                turn.has_timed_out = True
                turn.on_ready()
            if is_late(turn.queued_ticks) and not (turn.has_timed_out or self._waits_for_fault(turn.keys)):
                self._starved.renew(turn, turn.keys, turn.queued_ticks)

    def _waits_for_fault(self, keys: KeySet) -> bool:
        """Whether a stalled transaction has a key that is linked to these. Their reservation then cannot end."""
        reaches = self.waiter_keys.reaches
        stalled = self.stalled
        return bool(stalled) and (reaches(stalled, keys.writes) or reaches(KeySet(writes=stalled.writes), keys.reads))

    # Granting.

    def step(self) -> list[KeyLock]:
        """Serve the queue. Returns the requests that were granted."""
        if self._queue or self._deferred:
            self.held()
            waiters = self._shard.keyspace.waiters.version, self.waiter_keys.reserved()
            if self._served_with == waiters and not self.must_poll:
                return []
            self._served_with = waiters
        was_locked = self._shard.is_locked
        if was_locked:
            self._shard.is_locked = any(holder.keys.is_whole for holder in self.holders)
        if self.contended:
            self.wanted = KeySet()
            self.contended = KeySet()
        if self._starved.leases or self._withheld:
            self._withheld = self._starved.find_withheld()
        if self._deferred:
            self._log_deferred()
        if not self._may_overtake:
            self._may_overtake = not any(request.keys.is_whole for request in (*self.holders, *self._queue))
        self.must_poll = False
        granted = self._serve_queue() if self._queue else []
        if was_locked and not self._shard.is_locked:
            self._shard.on_work()
        self.refresh()
        return granted

    def _log_deferred(self) -> None:
        """Batch the node's own writes whose keys have become free. Later requests wait behind the others."""
        if self._may_log_deferred:
            deferred = self._deferred
            self._deferred = {}
            self._deferred_sets = set()
            self._deferred_keys = KeySet()
            self._may_log_deferred = False
            for (argv, database), keys in deferred.items():
                if keys.conflicts(self.held()):
                    self._defer((argv, database), keys)
                else:
                    self.log([*argv], database, keys, may_wait=False)
        self.wanted.update(self._deferred_keys)
        self.contended.update(self._deferred_keys)

    def _serve_queue(self) -> list[KeyLock]:
        """Visit the queue in order. Each request that stays, unless it is blocked, adds its keys to `contended`, for
        which the later ones then wait."""
        granted = []
        reserved = self.waiter_keys.reserved()
        fed = self.fed_keys()
        self.must_poll = bool(fed)
        queue = self._with_pushes_first() if any(map(_FEEDS_WAITER, self._queue)) else [*self._queue]
        for request in queue:
            if isinstance(request, Turn):
                self._serve_turn(request, reserved, fed)
            elif self._may_grant(request, set() if request.serves_waiter else reserved):
                self._grant(request)
                granted.append(request)
            elif not request.is_blocked:
                self.wanted.update(request.keys)
                self.contended.update(request.keys)
        return granted

    def _with_pushes_first(self) -> list[KeyLock | Turn]:
        """The queue, with the pushes for a waiter at its front. Other ordinary commands on the pushed keys share the
        batch of the pushes, ahead of them: behind them they would meet the next reservation, and so on."""
        pushes = [*filter(_FEEDS_WAITER, self._queue)]
        pushed = set[DbKey]().union(*[push.keys.writes for push in pushes if isinstance(push, Turn)])
        other_turns = [turn for turn in self._queue if isinstance(turn, Turn) and not turn.feeds_waiter]
        on_pushed_keys = [turn for turn in other_turns if turn.keys.uses(pushed)]
        return [*dict.fromkeys([*on_pushed_keys, *pushes, *self._queue])]

    def _serve_turn(self, turn: Turn, reserved: set[DbKey], fed: set[DbKey]) -> None:
        """Wake a command if its keys are free, or if they are overdue and it may fail. `fed` has the awaited keys to
        which an unapplied write may give data."""
        keys = turn.keys
        reaches = self.waiter_keys.reaches
        if turn.ready_ticks is None:
            if reaches(keys, reserved) or keys.conflicts(self.stalled) or self._must_yield(turn):
                if turn.may_fail and keys.conflicts(self.overdue):
                    del self._queue[turn]
                    turn.on_ready()
                return
            if not (keys.conflicts(self.held()) or keys.conflicts(self.wanted) or reaches(turn.observed, fed)):
                turn.ready_ticks = 0
                turn.on_ready()
        self.contended.update(keys)

    def _must_yield(self, request: KeyLock | Turn) -> bool:
        """Whether a request must wait because it writes a key that is withheld for a starved one."""
        if not self._writes_withheld(request.keys):
            return False
        name = request if isinstance(request, Turn) else request.transaction_id
        return not self._starved.is_exempt(name, request.keys, request.inherited_ticks)

    def _may_grant(self, request: KeyLock, reserved: set[DbKey]) -> bool:
        """Whether a request can be granted now. It must not be blocked, and must conflict with no lock, no earlier
        request and no unapplied command. This also completes its keys, and sets its `is_blocked`."""
        keys = request.keys
        if request.written is None or not (request.may_wait and keys.conflicts(self._held)):
            self._complete(request)  # a request that cannot be granted yet need not follow the waiters
        if not request.may_wait:
            self._deny_taken(request, reserved)
        else:
            request.is_blocked = (
                request.is_paused or self.waiter_keys.reaches(keys, reserved) or keys.conflicts(self.stalled)
            )
            if self._withheld and not request.serves_waiter:
                request.is_blocked |= self._must_yield(request)
            self.must_poll |= request.is_paused
            if request.is_blocked or keys.conflicts(self._held) or keys.conflicts(self.contended):
                request.behind = None  # more batches may be accepted meanwhile
                return False
        is_free = self._stop_log(request) if keys.is_whole else not self.pending.conflict_with(keys)
        self.must_poll |= not is_free
        return is_free

    def _complete(self, request: KeyLock) -> None:
        """Add to a request the keys that the shard's state makes necessary: those of the waiters that it may serve and
        the prefixes of its indexes. A writing transaction gets its keys with a TTL exclusively."""
        keys = request.keys
        if self._shard.keyspace.waiters.by_token:
            if request.written is None:
                request.written = keys.writes.union((request.extends and request.extends.written) or ())
            request.is_limited = self.waiter_keys.add_linked(keys, request.written, request.max_added)
        if request.extends is not None or INDEXES in keys.reads or INDEXES in keys.writes:
            self._add_prefixes(request)
        if keys.reads and not request.logs_nothing:  # nobody may see a key expire that the transaction finds alive
            keys.writes |= self._expiring(keys.reads, NEVER_MS - 1)

    def _add_prefixes(self, request: KeyLock) -> None:
        """Add the prefixes of a request's indexes. Even those that it only reads are exclusive if it may see a key
        expire, or if it may create an index and delete its documents."""
        keys = request.keys
        database = self._shard.keyspace.databases[0]
        may_see_expiry = not request.is_read_only and bool(database.deadlines.size or database.field_deadlines.size)
        deletes = any(number == DOCUMENTS for number, _ in keys.writes)
        held = request.extends.keys.reads if deletes and request.extends else set()
        keys.add_prefixes(self._prefixes(keys.reads | held), writes=may_see_expiry or deletes)
        keys.add_prefixes(self._prefixes(keys.writes), writes=True)

    def _prefixes(self, names: set[DbKey]) -> list[bytes]:
        """The prefixes among these names, and those of the indexes among them."""
        indexes = self._shard.keyspace.library.indexes
        named = filter(None, [indexes.get(resolve(indexes, name)) for database, name in names if database == DOCUMENTS])
        own = [name for database, name in names if database == PREFIXES]
        return own + [prefix for index in named for prefix in index.prefixes]

    def _deny_taken(self, request: KeyLock, reserved: set[DbKey]) -> None:
        """Leave out the keys for which the request would have to wait."""
        keys = request.keys
        self.held()
        for_waiters = self._for_waiters(keys, set() if request.serves_waiter else self._withheld, reserved)
        others: Iterable[KeySet] = [*self._locks(but=request.extends), self.contended, for_waiters]
        if request.extends is None and request.is_paused:
            taken = keys.names()
        else:
            taken = self.waiter_keys.linked(set[DbKey]().union(*map(keys.conflicting, others)), keys)
        if KeySet(taken, taken).has_prefixes or any(database == PREFIXES for database, _ in taken):
            # The coordinator knows only an index's name, so that is granted with all its prefixes or not at all.
            taken |= {name for name in keys.names() if name[0] in (DOCUMENTS, PREFIXES)}
        request.denied |= taken
        keys.reads -= taken
        keys.writes -= taken

    def _stop_log(self, request: KeyLock) -> bool:
        """Hold back new entries once the batches so far are proposed. Returns whether all entries are applied."""
        shard = self._shard
        unproposed = shard.unproposed()
        if request.behind is None:
            request.behind = unproposed[-1] if unproposed else Batch()
            request.behind.is_urgent = True
            shard.on_work()
        if unproposed and (request.behind in unproposed or unproposed[0].data):
            return False
        shard.is_locked = True
        return not shard.has_in_flight()

    def _grant(self, request: KeyLock) -> None:
        """Make a request a lock, or add an extension's keys to its lock."""
        del self._queue[request]
        self._held.update(request.keys)
        if request.extends is None:
            self.holders[request] = None
        else:
            request.extends.keys.update(request.keys)
            request.extends.written = request.written or request.extends.written
            request.extends.is_limited |= request.is_limited

    def check(self) -> None:
        """Assert the invariants."""
        self.held()
        assert (self.is_active and self.has_locks) or self.is_idle
        assert self._shard.is_locked or not any(holder.keys.is_whole for holder in self.holders)
        if self._shard.raft.leader is not None:
            assert not any(one.conflicts(other) for one, other in combinations(self._locks(), 2)), "locks conflict"
            assert self._held.writes == set[DbKey]().union(*[keys.writes for keys in self._locks()])
