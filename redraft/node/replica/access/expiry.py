"""Active expiry: deletes keys as fast as they expire.

A key becomes invisible to readers at its deadline (`shard.read_clock`), so deletion only frees its memory. The leader
proposes one entry per *cycle*, which deletes expired keys in deadline order, identically on every replica. A cycle
covers up to `MAX_KEYS` keys, or fewer if the last one exceeded `SLICE_NS`. Once it is applied, the next follows
immediately if expired keys remain, and otherwise after `INTERVAL_MS`. If clients add more keys with a TTL than that
between cycles, a cycle covers 25% more than they added. That costs less than their writes did, and prevents a backlog.

The size of a cycle is also its budget for expired hash fields (`commands.field_expiry`). If the disk is slow, the cycle
waits until its cold hashes and spilled keys have been prefetched.

With `active-expire` off, only expired idempotency records trigger a cycle, because clients cannot delete them and they
count against `once-limit`. That cycle also deletes the expired keys of database 0.

Only the owner of a slot removes its expired keys and fields, so each is reported and counted once during a migration.
Cycles skip those of hidden slots (`expiry_cursor`). They also spare locked keys, since a transaction may execute at a
time before their deadlines.

Only a primary removes expired keys. Elsewhere a cycle just advances the time and removes idempotency records.

Invariant: each database has at most one cycle in flight.
"""

from __future__ import annotations

from functools import partial
from itertools import chain
from operator import attrgetter

from redraft.keyspace.cold.store import ColdReadError
from redraft.keyspace.expiry_index import NEVER_MS, START
from redraft.keyspace.key_set import whole_shard
from redraft.keyspace.spill import listing_reads
from redraft.levels import OWNER_EXPIRY
from redraft.node.base.state import ShardState
from redraft.node.base.timers import NEVER_NS, Timer
from redraft.node.connections import NodeConnections
from redraft.node.replica.access.expiry_cursor import ExpiryCursor
from redraft.node.replica.access.prefetcher import Prefetcher
from redraft.node.replica.locks.table import LockTable
from redraft.shard.batch import Batch
from redraft.shard.cold_keys import of_expiry_cycle
from redraft.slots import key_slot

INTERVAL_MS = 10
"""The interval between checks for expired keys while there is no backlog."""
MAX_TIMER_MS = 1000
"""The longest wait for a deadline, in case the replicated clock is stepped."""
MIN_KEYS = 200
"""The minimum size of a cycle, since more keys will have expired by the time it is applied."""
MAX_KEYS = 1000
MIN_FIELDS = 500
"""The minimum size of a cycle with expired fields, about 2 ms of work."""
MAX_FIELDS = 5000
"""The largest cycle that new field TTLs can cause."""
SLICE_NS = 4_000_000
"""The target duration of a cycle, during which no client is served."""


_DEADLINE_COUNTS = attrgetter("deadlines.size", "field_deadlines.size")


class ActiveExpiry:
    """Deletes expired keys while this node is the ready leader (`leadership`)."""

    def __init__(
        self, node: NodeConnections[ShardState], state: ShardState, locks: LockTable, prefetcher: Prefetcher
    ) -> None:
        self._node = node
        self._state = state
        self._shard = state.shard
        self._locks = locks
        self._pause = node.clients.pause
        self._prefetcher = prefetcher
        self._prefetching: set[int] = set()
        """The databases whose next cycle waits for the disk."""
        self._prefetched: set[int] = set()
        """The databases whose next cycle has already waited for its records."""
        self._proposed_ms: dict[int, int] = {}
        """The leader's clock at each database's last cycle."""
        self._checked_ms = node.steady_ms
        self._behind: set[int] = set()
        """The databases with more expired keys than their last cycle covers."""
        self._volatile_keys: dict[int, int] = {}
        """Each database's count of keys with a TTL at the last check, minus those that its cycle deletes."""
        self._in_flight: dict[int, Batch] = {}
        """The batch that contains each database's last cycle. An applied one is dropped: it holds clients' values."""
        self._cursors: dict[int, ExpiryCursor] = {}
        container = node.table.find(b"redraft")
        assert container is not None
        self._reaps = {name: container.subcommands[name.lower()] for name in (b"REAP", b"REAP-FROM", b"REAP-UNLOCKED")}
        self._max_keys = MAX_KEYS
        """The key limit per cycle, unless clients have added more since the last one."""
        self._cycle_keys = 0
        """The size of the last cycle."""
        self._measured_ns = self._total_ns()
        """The total duration of all cycles when `_max_keys` was last computed."""
        self._timer = Timer(None)
        self._due_ns = NEVER_NS
        self._continue = node.scheduler.begin.task(self.step)

    def watch(self) -> None:
        """Have the deadlines checked soon: they may have changed, or expiry may have become possible."""
        keyspace = self._shard.keyspace
        if self._behind and self.is_behind():
            self._continue()
        elif (
            self._in_flight
            or keyspace.idempotency_records.size
            or any(map(any, map(_DEADLINE_COUNTS, keyspace.databases.values())))
        ) and (due_ns := (self._checked_ms + INTERVAL_MS) * 1_000_000) < self._due_ns:
            self._set_timer(due_ns)

    def _set_timer(self, due_ns: int) -> None:
        self._timer.cancel()
        self._timer = self._node.scheduler.deferrable_timers.at(due_ns, self.step)
        self._due_ns = due_ns

    def next_deadline_ms(self) -> int:
        """The first deadline of a key or hash field that is subject to active expiry, or `NEVER_MS`."""
        keyspace = self._shard.keyspace
        first_ms = NEVER_MS
        removes_keys = self._node.settings.active_expire and self._shard.executor.fence is None
        for part in keyspace.parts() if removes_keys else [keyspace.idempotency_records]:
            if part.deadlines.size or part.field_deadlines.size:
                first_ms = min(first_ms, part.first_deadline_ms(), part.field_deadlines.first_ms())
        return first_ms

    def check(self) -> None:
        """Assert that a deadline has a timer."""
        if self._may_expire() and self.next_deadline_ms() < NEVER_MS:
            assert self._due_ns < NEVER_NS or self.step in self._node.scheduler.begin, "lost wake-up of expiry"

    def is_behind(self) -> bool:
        """Whether a database has a backlog of expired keys and no cycle in flight."""
        return bool(self._behind) and any(not self._is_in_flight(number) for number in self._behind)

    def step(self) -> None:
        """Propose a cycle for each database with expired keys, and set the timer for the next."""
        node = self._node
        self._timer.cancel()
        self._checked_ms = node.steady_ms
        self._due_ns = NEVER_NS
        if self._in_flight:
            self._in_flight = {number: batch for number, batch in self._in_flight.items() if not batch.applied}
        if (first_ms := self.next_deadline_ms()) == NEVER_MS or not self._may_expire():
            self._behind.clear()
            self._volatile_keys.clear()
            self._cursors.clear()
            return
        wait_ms = min(max(INTERVAL_MS, first_ms - self._state.state_ms), MAX_TIMER_MS)
        self._set_timer((node.steady_ms + wait_ms) * 1_000_000)
        clock_ms = self._shard.read_clock.clock_ms
        databases = self._shard.keyspace.databases
        removes_keys = node.settings.active_expire and self._shard.executor.fence is None
        self._behind.intersection_update(databases)  # a reloaded keyspace omits empty databases
        for number, database in databases.items():
            if self._is_in_flight(number) or (
                removes_keys and database.spilled and self._awaits_rows(number, clock_ms)
            ):
                continue
            # A cycle in any database also deletes expired idempotency records.
            has_keys_to_remove = removes_keys and database.needs_expiry(clock_ms)
            if has_keys_to_remove and (cursor := self._maybe_cursor(number)):
                has_keys_to_remove = cursor.has_due(clock_ms)
            if has_keys_to_remove and self._locks.is_active:
                has_keys_to_remove = self._has_unlocked_due(number, self._locks.expiry_limit_ms(clock_ms))
            if has_keys_to_remove or (not number and self._shard.keyspace.idempotency_records.has_expired(clock_ms)):
                if not self._prefetch(number, clock_ms):
                    self.propose_cycle(number)
            else:
                database.field_deadlines.added_work = 0
                self._behind.discard(number)
                if database.deadlines:
                    self._volatile_keys[number] = len(database.deadlines)

    def _has_unlocked_due(self, number: int, clock_ms: int) -> bool:
        database = self._shard.keyspace.database(number)
        due = chain(database.due(clock_ms), database.field_deadlines.firsts.index.due(clock_ms))
        try:
            return not all(self._locks.is_locked((number, key)) for key in due)
        except ColdReadError:
            return False  # the replica has halted

    def _maybe_cursor(self, number: int) -> ExpiryCursor | None:
        """A database's cursor, if cycles have to skip hidden slots."""
        keyspace = self._shard.keyspace
        cursor = self._cursors.get(number)
        if (
            not (hidden := keyspace.hidden())
            or self._node.table.log_level < OWNER_EXPIRY
            or self._shard.executor.fence is not None
        ):
            self._cursors.clear()
            return None
        database = keyspace.database(number)
        if (
            cursor is None
            or cursor.database is not database
            or (cursor.hidden is not hidden and cursor.hidden != hidden)
        ):
            cursor = ExpiryCursor(database, hidden)
            self._cursors[number] = cursor
        return cursor

    def _awaits_rows(self, number: int, clock_ms: int) -> bool:
        """Start reading a database's first deadline rows if they are due soon, and return whether to wait for that.
        Reads need them too once they are due, and do not wait."""
        database = self._shard.keyspace.database(number)
        if (
            self._prefetcher.is_active
            and listing_reads.may_be_due(database, clock_ms + MAX_TIMER_MS)
            and self._prefetcher.defers(listing_reads.by_deadline(database), partial(self._resume, number))
        ):
            self._prefetching.add(number)
        return number in self._prefetching

    def _prefetch(self, number: int, clock_ms: int) -> bool:
        """Start reading the records for a database's next cycle, and return whether the cycle must wait."""
        if self._prefetcher.is_active and number not in self._prefetched:
            cursor = self._maybe_cursor(number)
            starts = (cursor.first_key, cursor.first_hash) if cursor else (START, START)
            database = self._shard.keyspace.database(number)
            keys = of_expiry_cycle(database, clock_ms, max(MIN_FIELDS, self._max_keys), *starts)
            if self._prefetcher.defers(keys, partial(self._on_prefetched, number)):
                self._prefetching.add(number)
        return number in self._prefetching

    def _on_prefetched(self, number: int) -> None:
        self._prefetched.add(number)
        self._resume(number)

    def _resume(self, number: int) -> None:
        self._prefetching.remove(number)
        self._behind.add(number)
        self._state.activate()
        self._continue()

    def _may_expire(self) -> bool:
        return self._state.is_ready_leader and not (self._pause.is_active or self._state.is_quiesced)

    def _is_in_flight(self, number: int) -> bool:
        batch = self._in_flight.get(number)
        return (batch is not None and not batch.applied) or number in self._prefetching

    def propose_cycle(self, number: int) -> Batch:
        """Propose the removal of a database's expired keys, and return its batch. While clients are paused nothing is
        removed, and the entry only advances the time."""
        self._measure()
        database = self._shard.keyspace.database(number)
        due = database.count_expired(self._shard.read_clock.clock_ms)
        held = len(database.deadlines)
        added = held - self._volatile_keys.get(number, held)
        key_count = min(max(due, MIN_KEYS), max(self._max_keys, added + added // 4))
        last_ms = self._proposed_ms.get(number, 0)
        field_count, has_field_backlog = self._plan_fields(number)
        count = 0 if self._pause.is_active else max(key_count, field_count)
        self._volatile_keys[number] = held - min(due, count)
        self._cycle_keys = count
        limit_ms = self._shard.read_clock.clock_ms
        if spares_locks := self._locks.was_used or self._shard.keyspace.ledger.keyed:
            limit_ms = self._locks.expiry_limit_ms(limit_ms)
        if cursor := self._maybe_cursor(number):
            cursor.advance(self._shard.applied.time_ms, count)
            argv = [b"REDRAFT", b"REAP-FROM", b"%d" % count, *cursor.arguments()]
            # The cursor cannot pass a locked key or the limit, so another cycle at once would do nothing.
            next_keys = cursor.next_due(min(last_ms, limit_ms))
            has_backlog = not all(self._locks.is_locked((number, key)) for key in next_keys)
        else:
            argv = [b"REDRAFT", b"REAP", b"%d" % count]
            has_backlog = due > count + MIN_KEYS or has_field_backlog
        if has_backlog and self._shard.executor.fence is None:
            self._behind.add(number)
        else:
            self._behind.discard(number)
        if spares_locks:
            argv = [b"REDRAFT", b"REAP-UNLOCKED", *argv[2:], b"%d" % limit_ms]
        batch = self._shard.add_write(None, self._reaps[argv[1]], argv, number)
        if not spares_locks:
            batch.add_keys(whole_shard())
        self._in_flight[number] = batch
        return batch

    def _plan_fields(self, number: int) -> tuple[int, bool]:
        """Return the cycle size that hash fields need, and whether the last cycle left expired ones behind."""
        keyspace = self._shard.keyspace
        clock_ms = self._shard.read_clock.clock_ms
        fields = keyspace.database(number).field_deadlines
        added = fields.added_work
        fields.added_work = 0
        last_ms = self._proposed_ms.get(number, 0)
        self._proposed_ms[number] = clock_ms
        self._prefetched.discard(number)
        if not fields.has_expired(clock_ms):
            return 0, False
        oldest = next(fields.firsts.index.due(last_ms), None)
        ownership = keyspace.ownership
        has_backlog = oldest is not None and not (ownership is not None and key_slot(oldest) in ownership.sealed)
        return max(MIN_FIELDS, self._max_keys, min(MAX_FIELDS, added + added // 4)), has_backlog

    def _total_ns(self) -> int:
        return sum([reap.statistics.nanoseconds for reap in self._reaps.values()])

    def _measure(self) -> None:
        """Adapt the cycle size to the time spent on expiry since the last proposal."""
        took_ns = self._total_ns() - self._measured_ns
        self._measured_ns += took_ns
        if took_ns > SLICE_NS:
            keys = max(self._max_keys, self._cycle_keys) * SLICE_NS // took_ns
            self._max_keys = min(max(MIN_KEYS, keys), MAX_KEYS)
        elif self._behind:
            self._max_keys = min(MAX_KEYS, self._max_keys + MIN_KEYS // 4)
