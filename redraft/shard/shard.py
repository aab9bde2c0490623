"""A shard replica: a Raft member, the keyspace it replicates, and its pending batches.

The node adds a write to the open `batch`. `propose` turns the batch into a log entry, and Raft's Ready has it
persisted. `apply_committed` executes committed entries in order and returns each batch with its replies. A follower or
restarting node decodes the entry instead and reaches the same state, which depends only on the entry.

The leader timestamps each entry (`state_clock`). A timestamp is raised to that of the preceding entry if it is lower,
which can happen after a leader change. The replicated time, `applied.time_ms`, is thus the same on every replica and
never decreases. Reads see it through `read_clock`.

A former leader learns the outcome of its in-flight batches from the log: each is either applied or overwritten.
Sessions, reply encoding, files and flush scheduling belong to the caller.

Invariants (`check`): in-flight batches are above the applied index and ordered by term and index; the applied index
never decreases; each batch gets exactly one outcome: executed, not executed, or unknown.
"""

from __future__ import annotations

import traceback
from collections import deque
from collections.abc import Callable
from collections.abc import Set as AbstractSet
from itertools import chain
from random import Random
from typing import Any, Protocol

import msgspec
from msgspec import structs

from redraft.commands.command import Command, Reply
from redraft.commands.table import CommandTable
from redraft.commands.traits import MUST_LOG
from redraft.error_codes import NO_DISK, NOT_PROPOSED, UNKNOWN_OUTCOME
from redraft.errors import CommandError, StorageError
from redraft.ids import GroupId, Index, Term
from redraft.keyspace.cold.lost_values import RETRY
from redraft.keyspace.cold.store import ColdReadError
from redraft.keyspace.flush import Flush
from redraft.keyspace.keyspace import Keyspace, KeyspaceMeta
from redraft.keyspace.ownership import Ownership
from redraft.keyspace.record_writer import RecordWriter
from redraft.levels import PAGES, SLOTS_IN_IMAGES
from redraft.raft.errors import EntryTooBigError, NotLeaderError, TransferInProgressError, UncommittedFullError
from redraft.raft.member import RaftNode
from redraft.raft.membership import decode_change
from redraft.raft.messages import NON_MEMBER, ConfState, Entry, EntryKind
from redraft.raft.ready import Ready
from redraft.shard import entry
from redraft.shard.batch import Batch, Transaction
from redraft.shard.executor import Executor
from redraft.shard.mixed import Mixed
from redraft.shard.reply_plans import READS, decode_plan
from redraft.shard.reply_recording import abort_fenced_transactions, apply_with_reads, record_plan, record_served
from redraft.shard.speculation import SpeculationAbortedError, Speculator
from redraft.shard.transaction_entries import TIMED_COMMIT, execution_header

BATCH_BYTES = 4 * 1024 * 1024
"""Size at which a batch is closed. An entry exceeds it by at most its last addition."""

FULL_BYTES = 32 * 1024
"""While an entry is in flight, writes accumulate up to this size, as in Nagle's algorithm. Every entry costs each
replica a frame, a log write and an fsync."""
MAX_IN_FLIGHT = 4
"""Maximum number of entries in flight."""
FEW_WRITES = 4
"""After an entry with at most this many writes, the shard proposes the next one at once. After a larger one it waits a
moment, so that the clients that were just answered can join the next entry."""

MAX_SPECULATION_NS = 50_000_000
"""A batch is closed when its scripts are expected to take this long; reads are answered between two such batches."""

NO_WRITES, SOME_WRITES, MORE_WRITES_EXPECTED, PIPELINED_WRITES, URGENT_WRITES = range(5)
"""What pending writes demand of the tick before they are proposed: to read the input that has arrived meanwhile, to
wait briefly for more, to read without waiting, or neither. The highest demand counts."""
TOO_LARGE = "ERR the write is too large to be replicated"


class AppliedPoint(msgspec.Struct, frozen=True, array_like=True):
    """The state machine's position in the log."""

    index: Index = Index(0)
    term: Term = Term(0)
    time_ms: int = 0
    conf: ConfState = ConfState()
    """The group's configuration; empty for a single node that never recorded one."""
    table_version: int = 0
    """The metadata version behind the last membership change. A leader with older metadata makes no changes."""


class FlushPoint(msgspec.Struct, frozen=True, array_like=True):
    """The log position and keyspace metadata stored in an image's meta record."""

    applied: AppliedPoint
    keyspace: KeyspaceMeta
    stamp: str = ""
    """Names the search indexes that were saved with this flush (`features.search.runtime.saved_indexes`). Not
    replicated."""


class _EntryAbortedError(StorageError):
    """The replica halted while it was applying an entry."""


class Outcome(msgspec.Struct, frozen=True):
    """The result of a batch: executed, rejected or unknown."""

    batch: Batch
    replies: list[list[Reply]]
    """The replies for each item of the batch."""
    is_retryable: bool = False
    """Whether the batch is certain never to execute, so it can be retried on another leader."""


class LogObserver(Protocol):
    """Follows a replica's progress through its log."""

    def on_applied(self, shard: Shard) -> None:
        """Called after each applied entry, before its replies are delivered."""

    def on_discontinuity(self, shard: Shard) -> None:
        """Called after the state was replaced, or an entry was left partly applied."""


class Shard:
    """One replica of one shard.

    `seeds` generates each entry's random seed while this replica leads. It need not match on other replicas.
    """

    def __init__(
        self,
        group: GroupId,
        raft: RaftNode,
        keyspace: Keyspace,
        applied: AppliedPoint,
        table: CommandTable,
        monotonic_ns: Callable[[], int],
        seeds: Random,
    ) -> None:
        self.group = group
        self.raft = raft
        if not applied.conf.members():
            applied = structs.replace(applied, conf=raft.applied_conf)
        self.applied = applied
        reads = Random(seeds.getrandbits(64))
        self._table = table
        self.executor = Executor(keyspace, table, monotonic_ns, reads, records=True)
        self.keyspace = keyspace
        self.speculator = Speculator(self.executor, table, monotonic_ns, reads)
        self.read_clock = self.executor.read_clock
        self.read = self.executor.read
        self.read_clock.set_state(applied.time_ms)
        self._monotonic_ns = monotonic_ns
        self.is_speculation_paused = False
        """Whether scripts have used up this tick's time budget. The node resets it after each tick."""
        self.batch = Batch()
        """The open batch, which receives new commands."""
        self.queued: deque[Batch] = deque()
        """The closed batches that have yet to be proposed."""
        self.on_work: Callable[[], None] = lambda: None
        """Schedules `propose`; set by the node. Must follow whatever else makes `may_propose` true."""
        self._in_flight: deque[Batch] = deque()
        self._steps_in_flight = 0
        """How many of those belong to cross-shard transactions. Their keys are locked, so no batch waits for them."""
        self._writes_answered = 0
        """Writes in the last executed batch: an estimate of how many clients are about to write again."""
        self._is_applying = False
        self._seeds = seeds
        self._time_ms = applied.time_ms
        self.flush: Flush | None = None
        self.first_ownership: Ownership | None = None
        """The shard's initial slot ownership; None for a shard created at bootstrap."""
        self.closed: frozenset[int] = frozenset()
        """Slots that accept no new commands because their seal is pending (see `keyspace.ownership`)."""
        self.is_locked = False
        """Whether a cross-shard transaction has locked the whole shard, which stops all other entries."""
        self.logged_bytes_since_flush = 0
        self.flushed = applied.index
        """The log index of the image on disk."""
        self.breakpoint: tuple[Index, Callable[[], None]] | None = None
        """An entry, and a function to call between applying it and the next."""
        self.after_entry: Callable[[Shard], bool] = lambda _: False
        """Called after each applied entry. Returns whether it has called `RaftNode.pause_apply`."""
        self.admit_entry: Callable[[int], bool] = lambda _: True
        """Whether the disk has room for a new entry of this size."""
        self.plan_replies: Callable[[Batch], bytes] | None = None
        """Returns the encoded reply plan of a batch, if it needs one."""
        self.log_observers: tuple[LogObserver, ...] = ()
        self.flushing_bytes = 0
        """The log bytes that the running flush covers."""

    def accepts_slots(self, slots: AbstractSet[int]) -> bool:
        """Whether the shard accepts commands for `slots`: it owns all of them and none is being sealed."""
        ownership = self.keyspace.ownership
        return slots.isdisjoint(self.closed) and (ownership is None or all(map(ownership.owns, slots)))

    # Submitting commands.

    def add_write(self, owner: Any, command: Command, argv: list[bytes], database: int) -> Batch:
        """Add a write to the open batch and return that batch."""
        self.on_work()
        batch = self.batch
        batch.add_write(owner, command, argv, database)
        if batch.logged_bytes >= BATCH_BYTES:
            self._close_batch()
        return batch

    def add_writes(self, owner: Any, command: Command, argvs: list[list[bytes]], database: int, packed: bytes) -> Batch:
        """Add a run of writes, RESP-encoded in `packed`, to the open batch and return that batch."""
        self.on_work()
        batch = self.batch
        batch.add_writes(owner, command, argvs, database, packed)
        if batch.logged_bytes >= BATCH_BYTES:
            self._close_batch()
        return batch

    def add_mixed(
        self,
        owner: Any,
        mixed: Mixed,
        argvs: list[list[bytes]],
        database: int,
        packed: bytes,
        may_overtake: bool = False,
    ) -> None:
        """Add mixed calls, whose writes are RESP-encoded in `packed`, to the open batch."""
        self.on_work()
        if may_overtake:
            self.batch.add_mixed_before_scripts(owner, mixed, argvs, database, packed)
        else:
            self.batch.add_mixed(owner, mixed, argvs, database, packed)
        if self.batch.logged_bytes >= BATCH_BYTES:
            self._close_batch()

    def add_transaction(self, owner: Any, transaction: Transaction, argv: list[bytes], database: int) -> Batch:
        """Add a transaction with writes to the open batch and return that batch."""
        self.on_work()
        batch = self.batch
        batch.add_transaction(owner, transaction, argv, database)
        if batch.logged_bytes >= BATCH_BYTES:
            self._close_batch()
        return batch

    def add_metered(self, owner: Any, command: Command, argv: list[bytes], database: int) -> None:
        """Add a write that is logged only if speculative execution shows that it fits in memory."""
        self.on_work()
        self.batch.add_metered(owner, command, argv, database)
        if self.batch.logged_bytes >= BATCH_BYTES:
            self._close_batch()

    def add_speculative(
        self, owner: Any, command: Command, argvs: list[list[bytes]], database: int, may_overtake: bool = False
    ) -> Batch:
        """Add a run of speculative commands (scripts) to the open batch and return that batch."""
        self.on_work()
        batch = self.batch
        words = argvs[0] if len(argvs) == 1 else chain.from_iterable(argvs)
        batch.add_speculative(owner, command, argvs, database, sum(map(len, words)), may_overtake=may_overtake)
        if command.statistics.calls:
            batch.speculation_ns += command.statistics.nanoseconds * len(argvs) // command.statistics.calls
        if batch.logged_bytes >= BATCH_BYTES or batch.speculation_ns >= MAX_SPECULATION_NS:
            self._close_batch()
        return batch

    def add_blocking(
        self, owner: Any, named: tuple[Command, list[bytes]], command: Command, argv: list[bytes], database: int
    ) -> Batch:
        """Add a blocking write, preceded by the REDRAFT WAITER command that identifies it."""
        batch = self.batch
        batch.add_write(None, *named, database)
        return self.add_write(owner, command, argv, database)

    def end_batch(self) -> None:
        """Close the open batch, so that later commands go into a new entry."""
        self.on_work()
        if self.batch.items:
            self.batch.is_early = True
            self._close_batch()

    def read_blocking(self, token: int, owner: Any, command: Command, argv: list[bytes], database: int) -> Reply:
        """Execute a read that may block."""
        self.executor.read_context.waiter_token = token
        return self.executor.read([(owner, 1)], command, [argv], database)[0]

    def add_unlogged(self, owner: Any, command: Command | Transaction, argv: list[bytes], database: int) -> Batch:
        """Queue an unlogged command behind all pending writes and return its batch."""
        batch = self.last_batch()
        batch.add_unlogged(owner, command, argv, database)
        return batch

    def last_batch(self) -> Batch:
        """The last batch that holds a write and is not applied, or else the open one."""
        self.on_work()
        if self.batch.items:
            return self.batch
        if self.queued:
            return self.queued[-1]
        for batch in reversed(self._in_flight):
            if not batch.is_exclusive:
                return batch
        return self.batch

    def needs_no_entry(self, command: Command, argvs: list[list[bytes]], database: int) -> bool:
        """Whether these calls of a `may_be_noop` write can run as reads: they are no-ops on the current state
        and no write is pending."""
        if self.batch.items or self._in_flight or self.queued:
            return False
        db = self.keyspace.maybe_database(database)
        if db is None:
            return False
        try:
            if (is_noop := command.is_noop) is not None:
                # Deleting an expired key would be a change.
                return not db.has_expired(self.read_clock.clock_ms) and all(is_noop(db.peek, argv) for argv in argvs)
            return all(argv[position] not in db for argv in argvs for position in command.key_positions(argv))
        except ColdReadError:
            return False

    def unapplied(self) -> list[Batch]:
        """Return the unapplied batches in order."""
        return [*self._in_flight, *self.queued, self.batch]

    def has_applied_earlier_terms(self) -> bool:
        """Whether this replica leads, and has applied all that earlier leaders have logged."""
        leader = self.raft.leader
        return leader is not None and self.applied.index + 1 >= leader.first_index

    def has_in_flight(self) -> bool:
        """Whether any proposed batch is awaiting its outcome."""
        return bool(self._in_flight)

    def has_pending_speculation(self) -> bool:
        """Whether any batch is awaiting speculative execution."""
        return bool(self.batch.speculative) or any(batch.speculative for batch in self.queued)

    def scripts_wait_ahead(self) -> bool:
        """Whether a batch ahead of the open one is awaiting speculative execution."""
        return any(batch.speculative for batch in self.queued)

    @property
    def congested(self) -> bool:
        """Whether writes need backpressure: Raft deferred the last proposal, or batches awaiting speculation hold at
        least `BATCH_BYTES`."""
        closed = self.queued
        if not closed:
            return False
        return (
            not (closed[0].speculative or closed[0].is_early)
            or sum(closed_batch.logged_bytes for closed_batch in closed) >= BATCH_BYTES
        )

    # Raft.

    def may_propose(self) -> bool:
        """Whether `propose` has a batch to propose.

        With no entry in flight, any non-empty batch qualifies. Below the in-flight limit it must be full or urgent and
        contain no script, since a script must see all earlier writes. A batch closed early always qualifies.
        """
        if not (self.batch.items or self.queued):
            return False
        return self._is_batch_due() and not (self.holds_back() or self.raft.is_halted)

    def _is_batch_due(self) -> bool:
        if self.queued and self.queued[0].is_early:
            return True
        if not (in_flight := len(self._in_flight) - self._steps_in_flight):
            return bool(self.batch.items or (self.queued and self.queued[0].speculative))
        if self.batch.speculative:
            return False
        return in_flight < MAX_IN_FLIGHT and (self.batch.logged_bytes >= FULL_BYTES or self.batch.is_urgent)

    def holds_back(self) -> bool:
        """Whether batches must wait for a cross-shard transaction, which a new leader may yet find in its log."""
        return self.raft.leader is not None and (
            self.is_locked or self.keyspace.ledger.prepared is not None or not self.has_applied_earlier_terms()
        )

    def unproposed(self) -> list[Batch]:
        """Return the batches that are waiting to be proposed, in order."""
        return [*self.queued, self.batch] if self.batch.items else [*self.queued]

    @property
    def time_ms(self) -> int:
        """The latest timestamp that this replica has applied or assigned."""
        return self._time_ms

    def propose_exclusive(self, batch: Batch) -> None:
        """Propose a lock holder's encoded batch ahead of all others. Its replies are left in `batch.replies`.

        It gets no index while the scripts of a deferred batch depend on that batch's timestamp. Raises RaftError.
        """
        if self._has_deferred_entry():
            return
        batch.index = self.raft.propose(batch.data)
        batch.term = self.raft.term
        batch.is_exclusive = True
        self._time_ms = max(self._time_ms, entry.header(batch.data).time_ms)
        self.logged_bytes_since_flush += len(batch.data)
        self._in_flight.append(batch)
        self._steps_in_flight += 1

    def accepts_exclusive(self, batch: Batch) -> bool:
        """Whether `propose_exclusive` would give the batch an index now."""
        return not self._has_deferred_entry() and self.raft.accepts_proposal(len(batch.data))

    def _has_deferred_entry(self) -> bool:
        return bool(self.queued and self.queued[0].data)

    def read_exclusive(self, batch: Batch, time_ms: int) -> None:
        """Execute a lock holder's batch of reads at its transaction's time, without a log entry."""
        batch.is_exclusive = True
        clock = self.read_clock
        clock_ms = self.read_clock.clock_ms
        state_ms = min(time_ms, self.applied.time_ms)
        clock.set_state(state_ms)
        clock.set_clock(time_ms)
        self._execute(batch, entry.EntryHeader(state_ms, 0))
        clock.set_state(self.applied.time_ms)
        clock.set_clock(clock_ms)

    def has_writes(self) -> bool:
        """Whether writes are queued or in flight, which suggests that more will follow."""
        return bool(self._in_flight or self.batch.items)

    def pending_writes(self) -> int:
        """What the unproposed writes demand of the tick. A single voter never waits for the clients just answered."""
        batch = self.batch
        if not (self.may_propose() if self._in_flight or self.queued or self.is_locked else batch.items):
            return NO_WRITES
        if batch.is_urgent:
            return URGENT_WRITES
        expects_more = self._writes_answered > max(FEW_WRITES, batch.writes) and not (
            self._in_flight or self.raft.is_alone
        )
        return MORE_WRITES_EXPECTED if expects_more else SOME_WRITES

    def propose(self, now_ms: int, *, everything: bool = False) -> list[Outcome]:
        """Propose the closed batches, and the open one if `may_propose` or `everything` is true.

        Return the immediate outcomes: batches without writes, and rejected batches with the error as every reply.
        """
        outcomes: list[Outcome] = []
        if self.holds_back():
            return outcomes
        # Close the open batch only when no other is queued. Otherwise a steady stream of scripts would always keep a
        # batch queued, and every WATCH would fail.
        while self.queued or (self.batch.items and (everything or not self._in_flight or self._is_batch_due())):
            if self.raft.is_halted:
                break  # the batches go to the next leader
            if self.queued:
                batch = self.queued.popleft()
                batch.is_early = False
            else:
                batch = self.batch
                self.batch = Batch()
            if not batch.writes:
                outcomes.append(self._execute(batch, entry.EntryHeader(self.applied.time_ms, 0)))
                continue
            if batch.speculative and (len(self._in_flight) > self._steps_in_flight or self.is_speculation_paused):
                self.queued.appendleft(batch)
                break
            self._time_ms = max(self._time_ms, now_ms)
            try:
                data = batch.data or self._encode(batch, is_preemptible=not everything)
            except SpeculationAbortedError:
                outcomes.append(_refused(batch, RETRY if self.raft.is_halted else NOT_PROPOSED))
                continue
            # A script that only publishes must not be repeated either.
            if self.plan_replies is not None and (plan := self.plan_replies(batch)):
                data = entry.with_plan(data or batch.encode(self._time_ms, 0, self._table.entry_level), plan)
            if not data:
                outcomes.append(self._execute(batch, entry.EntryHeader(self.applied.time_ms, 0)))
                continue
            if not self.admit_entry(len(data)) and batch.has_client_writes():
                outcomes += self._reject([batch], NO_DISK)
                continue
            batch.term = self.raft.term
            try:
                batch.index = self.raft.propose(data)
            except UncommittedFullError, TransferInProgressError:
                self.queued.appendleft(batch)
                break
            except NotLeaderError as error:
                outcomes.append(_refused(batch, f"CLUSTERDOWN the write was refused: {error}"))
                continue
            except EntryTooBigError as error:
                outcomes.append(_refused(batch, f"{TOO_LARGE}: {error}"))
                continue
            batch.fragments.clear()
            self.logged_bytes_since_flush += len(data)
            self._in_flight.append(batch)
        return outcomes

    def _encode(self, batch: Batch, *, is_preemptible: bool) -> bytes:
        """Encode a batch's entry, or return b"" if its scripts wrote nothing and it needs none. Raises
        SpeculationAbortedError."""
        seed = self._seeds.getrandbits(64)
        if batch.expiring:
            batch.expire(self._time_ms)
        if not batch.speculative:
            return batch.encode(self._time_ms, seed, self._table.entry_level)
        level = self._table.entry_level  # the batch may change it with CONFIG SET
        started_ns = self._monotonic_ns()
        self.speculator.speculate(batch, self._time_ms, seed, is_preemptible=is_preemptible)
        if self.raft.is_halted:
            raise SpeculationAbortedError
        self.is_speculation_paused = self._monotonic_ns() - started_ns >= MAX_SPECULATION_NS
        if batch.logged or self.has_expiry_by(self._time_ms):
            batch.data = batch.encode(self._time_ms, seed, level)
        return batch.data

    def has_expiry_by(self, time_ms: int) -> bool:
        """Whether any key expires between the replicated time and `time_ms`."""
        return any(
            database.expires_between(self.applied.time_ms, time_ms) for database in self.keyspace.databases.values()
        )

    def apply_committed(self, ready: Ready) -> list[Outcome]:
        """Apply a Ready's committed entries in order and return the outcomes of local batches. If the replica halts,
        the current entry stays partly applied and the rest are skipped."""
        outcomes: list[Outcome] = []
        self._is_applying = True
        try:
            self._apply(ready, outcomes)
        except _EntryAbortedError as error:
            traceback.clear_frames(error.__traceback__)  # they hold values until the next garbage collection
            self.executor.abort_entry()
            for observer in self.log_observers:
                observer.on_discontinuity(self)
        self._is_applying = False
        return outcomes

    def halt(self) -> None:
        """Stop applying and serving until a snapshot arrives. Does not return while an entry is being applied."""
        self.raft.halt()
        self.speculator.is_halted = True
        if self._is_applying:
            raise _EntryAbortedError

    def _apply(self, ready: Ready, outcomes: list[Outcome]) -> None:
        conf = self.applied.conf
        time_ms = self.applied.time_ms
        table_version = self.applied.table_version
        in_flight = self._in_flight
        for committed in ready.committed:
            if in_flight and (
                (oldest := in_flight[0]).index != committed.index
                or oldest.term != committed.term
                or oldest.is_abandoned
            ):
                outcomes += self._superseded_by(committed)
            if committed.kind is EntryKind.NORMAL and committed.data:
                header = entry.header(committed.data)
                if header.time_ms < time_ms:
                    header = structs.replace(header, time_ms=time_ms)
                time_ms = header.time_ms
                if committed.data.startswith(TIMED_COMMIT, entry.HEADER_BYTES):
                    header = execution_header(committed.data, header)
                if outcome := self._execute_entry(committed, header, time_ms):
                    outcomes.append(outcome)
                if header.time_ms < time_ms:
                    self.read_clock.set_state(time_ms)
                self._time_ms = max(self._time_ms, time_ms)
                if has_grown := self.executor.has_grown:
                    self.executor.has_grown = False
                self.keyspace.cache.on_applied(self.keyspace, len(committed.data), has_grown)
            elif committed.kind is EntryKind.CHANGE:
                conf = self.raft.apply_change(committed)
                table_version = int(decode_change(committed.data).context or table_version)
            self.applied = AppliedPoint(committed.index, committed.term, time_ms, conf, table_version)
            for observer in self.log_observers:
                observer.on_applied(self)
            if self.breakpoint is not None and self.breakpoint[0] == committed.index:
                self.breakpoint[1]()
            if self.after_entry(self):
                break
        if ready.committed:
            self.raft.applied_to(self.applied.index)

    def _execute_entry(self, committed: Entry, header: entry.EntryHeader, time_ms: int) -> Outcome | None:
        """Execute an entry's commands. Returns the outcome of its batch, if this replica has proposed it."""
        in_flight = self._in_flight
        outcome = None
        batch = in_flight[0] if in_flight and in_flight[0].index == committed.index else None
        if batch is None:
            self.logged_bytes_since_flush += len(committed.data)
        if self.executor.recorder is not None:
            self.executor.recorder.entries.append(committed.data)
        if committed.data[0] & entry.HAS_PLAN or (batch is not None and batch.plan is not None):
            outcome = self._execute_with_plan(committed, batch, header, time_ms)
        elif batch is not None:
            outcome = self._execute(batch, header)
        else:
            self.executor.apply_logged(header, entry.runs(committed.data))
        if batch is not None:
            self._pop_in_flight().applied = True
        cache = self.keyspace.replies
        if cache.waits:
            record_served(cache, self.executor.write_context.served, (committed.term, committed.index), time_ms)
        cache.time_ms = time_ms
        if cache.by_session:
            cache.trim(time_ms)
        return outcome

    def _execute_with_plan(
        self, committed: Entry, batch: Batch | None, header: entry.EntryHeader, time_ms: int
    ) -> Outcome | None:
        """Execute an entry, and record the replies that its plan asks for."""
        executor = self.executor
        data = committed.data
        position = (committed.term, committed.index)
        budget = executor.read_context.replies
        outcome = None
        size = len(data) + budget.unmetered_bytes  # the replies are subtracted from that budget
        if batch is not None and (plan := batch.plan) is not None:
            if plan.reads:
                executor.begin(header)
            repeated = apply_with_reads(executor, [], plan.reads)[READS] if plan.reads else []
            outcome = self._execute(batch, header)
            sources = [repeated, *outcome.replies]
        else:  # also for a COMMIT that an earlier leader has prepared
            executor.begin(header)
            plan = decode_plan(entry.plan_of(data))
            sources = apply_with_reads(executor, entry.runs(data), plan.reads)
            if executor.fence is not None:
                abort_fenced_transactions(plan, sources)
        record_plan(self.keyspace.replies, plan, sources, position, time_ms, size - budget.unmetered_bytes)
        return outcome

    def reject_unproposed(self) -> list[Outcome]:
        """Reject all unproposed batches after losing leadership. The log decides the outcome of the others."""
        if self.batch.items:
            self._close_batch()
        outcomes = [_refused(batch, NOT_PROPOSED, is_retryable=True) for batch in self.queued]
        self.queued.clear()
        return outcomes

    def reject_held_back(self, text: str) -> list[Outcome]:
        """Reject the batches that a stalled transaction holds back, but keep the commands that must be logged."""
        batches = self.unproposed()
        self.queued.clear()
        self.batch = Batch()
        return self._reject(batches, text)

    def _reject(self, batches: list[Batch], text: str) -> list[Outcome]:
        for command, argvs, database, _ in [run for batch in batches for run in batch.items]:
            if isinstance(command, Command) and MUST_LOG in command.traits:
                for argv in argvs:
                    self.add_write(None, command, argv, database)
        return [_refused(batch, text) for batch in batches]

    def fail_in_flight(self, term: Term) -> list[Outcome]:
        """Time out the batches proposed in `term` or earlier, with an unknown outcome."""
        self.on_work()
        outcomes: list[Outcome] = []
        while self._in_flight and (self._in_flight[0].term or 0) <= term:
            outcomes.append(_refused(self._pop_in_flight(), UNKNOWN_OUTCOME))
        return outcomes

    def abandon_in_flight(self) -> list[Outcome]:
        """Give the clients of all in-flight batches an unknown outcome, at shutdown.

        The entries may still commit while this replica leads. They therefore stay in flight, without their clients:
        votes, locks and scripts all rely on knowing about every unapplied entry.
        """
        outcomes: list[Outcome] = []
        for position, batch in enumerate(list(self._in_flight)):
            if not batch.is_exclusive:
                placeholder = self._in_flight[position] = Batch()
                placeholder.index = batch.index
                placeholder.term = batch.term
                placeholder.is_exclusive = placeholder.is_abandoned = True
                outcomes.append(_refused(batch, UNKNOWN_OUTCOME))
        return outcomes

    def _pop_in_flight(self) -> Batch:
        batch = self._in_flight.popleft()
        if batch.is_exclusive and not batch.is_abandoned:
            self._steps_in_flight -= 1
        return batch

    def _close_batch(self) -> None:
        self.queued.append(self.batch)
        self.batch = Batch()

    def _execute(self, batch: Batch, header: entry.EntryHeader) -> Outcome:
        self._writes_answered = batch.writes
        replies = self.executor.apply_batch(batch, header)
        if batch.on_executed is not None:
            batch.on_executed(batch.items, replies)
        if batch.is_exclusive:
            batch.replies = replies
        batch.applied = True
        return Outcome(batch, replies)

    def _superseded_by(self, committed: Entry) -> list[Outcome]:
        """Fail the in-flight batches that `committed` supersedes. Once a batch is overwritten, neither it nor later
        batches of its term can commit."""
        outcomes: list[Outcome] = []
        displaced: Term | None = None
        while self._in_flight:
            batch = self._in_flight[0]
            assert batch.index is not None
            is_outdated = batch.index > committed.index and (batch.term or 0) < committed.term
            if is_outdated or (batch.index == committed.index and batch.term != committed.term):
                displaced = batch.term
            if displaced is not None and batch.term == displaced:
                outcomes.append(_refused(batch, NOT_PROPOSED, is_retryable=True))
            elif batch.index < committed.index or (batch.is_abandoned and batch.index == committed.index):
                outcomes.append(_refused(batch, UNKNOWN_OUTCOME))
            else:
                break
            self._pop_in_flight()
        return outcomes

    # The image.

    def begin_flush(self, writer: RecordWriter, *, is_new_image: bool = False) -> FlushPoint:
        """Start flushing the current keyspace to `writer` and return the flush point. `flush.step` does the work."""
        assert self.flush is None, "one flush at a time"
        if self._table.level >= SLOTS_IN_IMAGES:
            self.keyspace.enable_slot_prefixes(is_empty=not self.flushed)
        pages = self.keyspace.cold_store.pages
        pages.is_used |= self._table.level >= PAGES
        pages.skip_to(self.applied.index)
        meta = self.keyspace.meta(has_key_index=not is_new_image)
        point = FlushPoint(self.applied, meta)
        self.flush = self.keyspace.begin_flush(writer, is_new_image=is_new_image)
        self.flushing_bytes = self.logged_bytes_since_flush
        self.logged_bytes_since_flush = 0
        return point

    def abort_flush(self) -> None:
        """Abort any running flush and mark all keys dirty, so that the next flush fills a new image."""
        if self.flush is not None:
            self.keyspace.end_flush()
            self.flush = None
        self.keyspace.dirty_all()

    def undo_flush(self) -> None:
        """Abort any running flush, and leave its keys to the next one."""
        if self.flush is not None:
            self.flush.undo()
            self.flush = None
            self.logged_bytes_since_flush += self.flushing_bytes

    def end_flush(self, point: FlushPoint) -> None:
        """Record that the flush at `point` is durable."""
        self.flush = None
        self.flushed = point.applied.index
        self.keyspace.on_flushed()

    def install(self, keyspace: Keyspace, applied: AppliedPoint) -> None:
        """Replace the state with a snapshot and abandon any running flush."""
        self.on_work()
        old = self.keyspace
        if self.flush is not None:
            old.end_flush()
            self.flush = None
        self.executor.install_keyspace(keyspace)
        self.keyspace = keyspace
        keyspace.inherit(old)
        self.applied = applied
        self._time_ms = max(self._time_ms, applied.time_ms)
        self.read_clock.set_state(applied.time_ms)
        self.flushed = applied.index
        self.logged_bytes_since_flush = 0
        if self.raft.is_halted:
            self.raft.resume_at(applied.index)
            self.speculator.is_halted = False
        for observer in self.log_observers:
            observer.on_discontinuity(self)

    def reload(self, keyspace: Keyspace) -> None:
        """Switch to the same state as loaded from the image."""
        self.executor.replace_keyspace(keyspace)
        self.keyspace = keyspace

    def clear(self) -> None:
        """Discard all state after this replica was removed from the group."""
        keyspace = Keyspace()
        keyspace.ownership = self.first_ownership
        self.install(keyspace, AppliedPoint(conf=NON_MEMBER))
        self.raft.reset()

    # Inspection.

    @property
    def has_data(self) -> bool:
        """Whether this replica has the shard's data: its applied configuration names it, and it has not halted."""
        return self.applied.conf.has(self.raft.id) and not self.raft.is_halted

    def statistics(self) -> dict[str, int]:
        """Counts for INFO."""
        return {
            "group": self.group,
            "applied_index": self.applied.index,
            "flushed_index": self.flushed,
            "batches_in_flight": len(self._in_flight) + len(self.queued),
            "logged_bytes_since_flush": self.logged_bytes_since_flush,
            **self.keyspace.statistics(),
        }

    def check(self) -> None:
        """Assert the invariants."""
        places = [(batch.term or 0, batch.index or 0) for batch in self._in_flight]
        assert all(index > self.applied.index for _, index in places)
        assert places == sorted(places)
        assert self.flushed <= self.applied.index
        self.keyspace.check()
        self.keyspace.replies.check()
        assert self.raft.is_halted or self.keyspace.replies.waits.keys() <= self.keyspace.waiters.by_token.keys()


def _refused(batch: Batch, text: str, *, is_retryable: bool = False) -> Outcome:
    batch.applied = True
    error = CommandError(text)
    return Outcome(batch, [run.refusals(error) for run in batch.items], is_retryable=is_retryable)
