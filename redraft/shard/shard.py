"""A shard on one node: a Raft group's member, the keyspace it replicates, and the batches under way.

The road of a write: the node puts it into the open `batch`; `propose` closes the batch into one log entry; Raft's Ready
says what must be persisted; `apply_committed` executes what is committed, in log order, and returns each batch with its
replies. On a replica where nobody waits (a follower, a restart) an entry is decoded and executed for its effect alone;
the state is the same either way, since it depends on the entry only.

Time: the leader stamps each entry with its clock (`state_clock`), and an entry whose time is before an earlier one's
(its leader's clock was behind, and it had not applied that one yet) takes that one's. So the state has a time of its
own, `applied.time_ms`, the same on every replica, that never goes back; `present` is what reads make of it.

A replica that leads no more learns from its log what becomes of the batches in flight: each is executed, or another
leader's entry stands in its place.

Invariants (`check`): batches in flight are above the applied index, in the order of their terms and indexes;
`applied_index` never goes back; a batch's replies are handed out once, or its owners are told that it was not executed,
or that this is not known.

What this leaves out: sessions, encoding of replies, files (`begin_flush` is handed a writer), when to flush.

The file is long because a batch's way from proposal to reply can be broken off at each step, and all must know that.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from collections.abc import Set as AbstractSet
from itertools import chain
from random import Random
from typing import Any, NamedTuple

import msgspec
from msgspec import structs

from redraft.commands.command import Command, Reply
from redraft.commands.table import CommandTable
from redraft.errors import CommandError
from redraft.ids import GroupId, Index, Term
from redraft.keyspace.flush import Flush, RecordWriter
from redraft.keyspace.keyspace import Keyspace, KeyspaceMeta
from redraft.keyspace.ownership import Ownership
from redraft.levels import SLOTS_IN_IMAGES
from redraft.raft.errors import EntryTooBigError, NotLeaderError, TransferInProgressError, UncommittedFullError
from redraft.raft.member import RaftNode
from redraft.raft.membership import decode_change
from redraft.raft.messages import OUTSIDE, ConfState, Entry, EntryKind
from redraft.raft.ready import Ready
from redraft.shard import entry
from redraft.shard.batch import Batch, Takers, Transaction
from redraft.shard.executor import Executor
from redraft.shard.speculation import GivenUpError, Trial

BATCH_BYTES = 4 * 1024 * 1024
"""A batch that has logged this much is closed, so an entry exceeds this size by its last addition at most."""

FULL_BYTES = 32 * 1024
"""While an entry is on its way, what comes in gathers until it is this much (as Nagle's algorithm sends segments): an
entry costs each replica a frame, a log write and an fsync whatever is in it."""
MOST_IN_FLIGHT = 4
"""So many entries may be on their way at once."""
FEW_WRITES = 4
"""After an entry with at most this many writes, the shard proposes the next one at once. After a larger one it waits a
moment, so that the clients that were just answered can join the next entry."""

TRIAL_NS = 50_000_000
"""A batch is closed when its scripts are expected to take this long; reads are answered between two such batches."""

UNKNOWN_OUTCOME = (
    "UNKNOWN the leader was lost before the outcome of the write was known: it may or may not have been applied"
)

TOO_LARGE = "ERR the write is too large to be replicated"
NOT_PROPOSED = "CLUSTERDOWN the write was refused: this node leads no more"


class AppliedPoint(msgspec.Struct, frozen=True, array_like=True):
    """A point of the log as the state machine knows it."""

    index: Index = Index(0)
    term: Term = Term(0)
    time_ms: int = 0
    conf: ConfState = ConfState()
    """The group's members; none where nothing was ever said of them, and the node is alone."""
    table_version: int = 0
    """The version of the config table by which the members were last changed. A leader whose table is older changes
    nothing."""


class FlushPoint(msgspec.Struct, frozen=True, array_like=True):
    """What an image is of: written into its meta record."""

    applied: AppliedPoint
    keyspace: KeyspaceMeta


class Outcome(NamedTuple):
    """A batch that was executed, or whose outcome will never be known here."""

    batch: Batch
    replies: list[list[Reply]]
    """The replies for each item of the batch."""
    is_free: bool = False
    """Whether nothing of it was executed, nor ever will be, so that it may be sent to another leader."""


class Shard:
    """One replica of one shard.

    `seeds` gives the seed of each entry's randomness while this replica leads; it need not be the same anywhere else.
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
        self.executor = Executor(keyspace, table, monotonic_ns, reads)
        self.trial = Trial(self.executor, table, monotonic_ns, reads)
        self.present = self.executor.present
        self.present.set_state(applied.time_ms)
        self._monotonic_ns = monotonic_ns
        self.tries_no_more = False
        """Whether scripts have taken so long that no others are tried in this tick; the driver says when the tick is
        over."""
        self.batch = Batch()
        """The open batch: what arrives now is put into it."""
        self._closed: deque[Batch] = deque()
        self._in_flight: deque[Batch] = deque()
        self._writes_answered = 0
        """How many writes the last batch had that was executed: so many clients may be about to send the next one."""
        self._seeds = seeds
        self._time_ms = applied.time_ms
        self.flush: Flush | None = None
        self.first_ownership: Ownership | None = None
        """What the shard owned when it was made; None for a shard that the cluster was founded with."""
        self.closed: frozenset[int] = frozenset()
        """Slots that no commands are taken for any more, since their seal is on its way (see `keyspace.ownership`)."""
        self.logged_bytes_since_flush = 0
        self.flushed = applied.index
        """The log index of the image on disk."""

    @property
    def keyspace(self) -> Keyspace:
        """The replicated state."""
        return self.executor.keyspace

    def takes(self, slots: AbstractSet[int]) -> bool:
        """Whether commands for some slots are taken here: all are this shard's, and none is about to leave it."""
        ownership = self.keyspace.ownership
        return slots.isdisjoint(self.closed) and (ownership is None or all(map(ownership.owns, slots)))

    # Commands in.

    def add_write(self, owner: Any, command: Command, argv: list[bytes], database: int) -> Batch:
        """Put a write into the open batch; the batch it is in."""
        batch = self.batch
        batch.add_write(owner, command, argv, database)
        if batch.logged_bytes >= BATCH_BYTES:
            self._close_batch()
        return batch

    def add_writes(self, owner: Any, command: Command, argvs: list[list[bytes]], database: int, packed: bytes) -> Batch:
        """Put a run of writes into the open batch, with their bytes in RESP; the batch they are in."""
        batch = self.batch
        batch.add_writes(owner, command, argvs, database, packed)
        if batch.logged_bytes >= BATCH_BYTES:
            self._close_batch()
        return batch

    def add_transaction(self, owner: Any, transaction: Transaction, argv: list[bytes], database: int) -> Batch:
        """Put a transaction with writes into the open batch; the batch it is in."""
        batch = self.batch
        batch.add_transaction(owner, transaction, argv, database)
        if batch.logged_bytes >= BATCH_BYTES:
            self._close_batch()
        return batch

    def add_metered(self, owner: Any, command: Command, argv: list[bytes], database: int) -> None:
        """Put a write into the open batch that is logged only if its trial shows that it fits in memory."""
        self.batch.add_metered(owner, command, argv, database)
        if self.batch.logged_bytes >= BATCH_BYTES:
            self._close_batch()

    def add_tried(self, owner: Any, command: Command, argvs: list[list[bytes]], database: int) -> Batch:
        """Put a run of commands that must be tried (scripts) into the open batch; the batch they are in."""
        batch = self.batch
        words = argvs[0] if len(argvs) == 1 else chain.from_iterable(argvs)
        batch.add_tried(owner, command, argvs, database, sum(map(len, words)))
        if command.calls:
            batch.trial_ns += command.nanoseconds * len(argvs) // command.calls
        if batch.logged_bytes >= BATCH_BYTES or batch.trial_ns >= TRIAL_NS:
            self._close_batch()
        return batch

    def add_blocking(
        self, owner: Any, named: tuple[Command, list[bytes]], command: Command, argv: list[bytes], database: int
    ) -> Batch:
        """Put a write that may wait into the open batch, right behind the REDRAFT WAITER that names it."""
        batch = self.batch
        batch.add_write(None, *named, database)
        return self.add_write(owner, command, argv, database)

    def end_batch(self) -> None:
        """Have what comes from now on stand in another entry than what has come so far."""
        if self.batch.items:
            self.batch.is_early = True
            self._close_batch()

    def read_blocking(self, token: int, owner: Any, command: Command, argv: list[bytes], database: int) -> Reply:
        """Execute a read that may wait."""
        self.executor.read_context.waiter_token = token
        return self.executor.read([(owner, 1)], command, [argv], database)[0]

    def add_unlogged(self, owner: Any, command: Command | Transaction, argv: list[bytes], database: int) -> Batch:
        """Have something executed behind all writes that were added so far; the batch it is in."""
        batch = self.last_batch()
        batch.add_unlogged(owner, command, argv, database)
        return batch

    def last_batch(self) -> Batch:
        """The last batch that holds a write and is not applied, or else the open one."""
        if self.batch.items:
            return self.batch
        if self._closed:
            return self._closed[-1]
        return self._in_flight[-1] if self._in_flight else self.batch

    def read(self, owner: Any, command: Command, argvs: list[list[bytes]], database: int) -> list[Reply]:
        """Execute a run of reads now."""
        return self.executor.read([(owner, len(argvs))], command, argvs, database)

    def read_for(self, takers: Takers, command: Command, argvs: list[list[bytes]], database: int) -> list[Reply]:
        """Execute the same read for several owners now."""
        return self.executor.read(takers, command, argvs, database)

    def needs_no_entry(self, command: Command, argvs: list[list[bytes]], database: int) -> bool:
        """Whether calls of a write that `may_change_nothing` change nothing as things are, and no write is under way:
        they are executed as reads."""
        if self.batch.items or self._in_flight or self._closed:
            return False
        db = self.keyspace.maybe_database(database)
        if db is None:
            return False
        peek = db.peek
        if (changes_nothing := command.changes_nothing) is not None:
            # A key that is due would be removed.
            return not db.is_due(self.present.clock_ms) and all(changes_nothing(peek, argv) for argv in argvs)
        return all(peek(argv[position]) is None for argv in argvs for position in command.key_positions(argv))

    def unapplied(self) -> list[Batch]:
        """The batches whose effect is still to come, in order."""
        return [*self._in_flight, *self._closed, self.batch]

    def has_applied_earlier_terms(self) -> bool:
        """Whether this replica leads, and has applied all that earlier leaders have logged."""
        leader = self.raft.leader
        return leader is not None and self.applied.index + 1 >= leader.first_index

    def has_in_flight(self) -> bool:
        """Whether the log is still to tell what becomes of some batches."""
        return bool(self._in_flight)

    def waits_to_try(self) -> bool:
        """Whether there are scripts that wait until what is under way is done."""
        return bool(self.batch.tried) or any(batch.tried for batch in self._closed)

    def scripts_wait_ahead(self) -> bool:
        """Whether there are scripts still to be tried that are of earlier entries than what comes in now."""
        return any(batch.tried for batch in self._closed)

    @property
    def congested(self) -> bool:
        """Whether no more writes should be taken: Raft has refused the last proposal for now, or the batches that wait
        for their trial hold `BATCH_BYTES` or more."""
        closed = self._closed
        if not closed:
            return False
        return not (closed[0].tried or closed[0].is_early) or sum(each.logged_bytes for each in closed) >= BATCH_BYTES

    # Raft.

    def may_propose(self) -> bool:
        """Whether `propose` would make an entry of the open batch: it holds something, and no other is under way, or
        few are and it is full or urgent (and has no script, which must see what they do). A batch that was closed early
        is proposed at once."""
        if self._closed and self._closed[0].is_early:
            return True
        if not self._in_flight:
            return bool(self.batch.items or (self._closed and self._closed[0].tried))
        if self.batch.tried:
            return False
        return len(self._in_flight) < MOST_IN_FLIGHT and (self.batch.logged_bytes >= FULL_BYTES or self.batch.is_urgent)

    def expects_more(self) -> bool:
        """Whether the open batch should wait a moment, since those who were answered last have not all sent more; only
        where an entry goes to other replicas."""
        return (
            self._writes_answered > max(FEW_WRITES, self.batch.writes)
            and not self._in_flight
            and not self.raft.is_alone
        )

    def has_writes(self) -> bool:
        """Whether writes were gathered or are under way: once they are answered, others are likely to follow."""
        return bool(self._in_flight or self.batch.items)

    def propose(self, now_ms: int, *, everything: bool = False) -> list[Outcome]:
        """Make entries of the closed batches, and of the open one if `may_propose` or `everything` says so. Returns
        what could be answered at once: batches without writes, and batches that Raft refused (with the error as every
        reply)."""
        outcomes: list[Outcome] = []
        # The open batch is closed when no other is left: else one that waits for its scripts' turn would always be
        # followed by another, and whoever watches keys would fail for as long as scripts come.
        while self._closed or (self.batch.items and (everything or self.may_propose())):
            if not self._closed:
                self._close_batch()
            batch = self._closed.popleft()
            batch.is_early = False
            if not batch.writes:
                outcomes.append(self._execute(batch, entry.EntryHeader(self.applied.time_ms, 0)))
                continue
            if batch.tried and (self._in_flight or self.tries_no_more):
                self._closed.appendleft(batch)
                break
            self._time_ms = max(self._time_ms, now_ms)
            try:
                data = batch.data or self._encode(batch, has_turns=not everything)
            except GivenUpError:
                outcomes.append(_refused(batch, NOT_PROPOSED))
                continue
            if not data:
                outcomes.append(self._execute(batch, entry.EntryHeader(self.applied.time_ms, 0)))
                continue
            batch.term = self.raft.term
            try:
                batch.index = self.raft.propose(data)
            except (UncommittedFullError, TransferInProgressError):
                self._closed.appendleft(batch)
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

    def _encode(self, batch: Batch, *, has_turns: bool) -> bytes:
        """The data of a batch's entry; empty where its scripts have written nothing, and it needs none. Raises
        GivenUpError."""
        seed = self._seeds.getrandbits(64)
        batch.expire(self._time_ms)
        if not batch.tried:
            return batch.encode(self._time_ms, seed)
        started_ns = self._monotonic_ns()
        self.trial.hold(batch, self._time_ms, seed, has_turns=has_turns)
        self.tries_no_more = self._monotonic_ns() - started_ns >= TRIAL_NS
        if batch.logged or self._falls_due():
            batch.data = batch.encode(self._time_ms, seed)
        return batch.data

    def _falls_due(self) -> bool:
        """Whether there is a key that is due by the time of the next entry, and not yet by the state's."""
        return any(each.falls_due(self.applied.time_ms, self._time_ms) for each in self.keyspace.databases.values())

    def apply_committed(self, ready: Ready) -> list[Outcome]:
        """Execute the committed entries of a Ready, in log order; the batches that were waiting for them."""
        outcomes: list[Outcome] = []
        conf, time_ms, table_version = self.applied.conf, self.applied.time_ms, self.applied.table_version
        for committed in ready.committed:
            outcomes += self._overtaken_by(committed)
            if committed.kind is EntryKind.NORMAL and committed.data:
                header = entry.header(committed.data)
                if header.time_ms < time_ms:
                    header = header._replace(time_ms=time_ms)
                time_ms = header.time_ms
                if self._in_flight and self._in_flight[0].index == committed.index:
                    outcomes.append(self._execute(self._in_flight.popleft(), header))
                else:
                    self.logged_bytes_since_flush += len(committed.data)
                    self.executor.apply_logged(header, list(entry.runs(committed.data)))
                self._time_ms = max(self._time_ms, time_ms)
            elif committed.kind is EntryKind.CHANGE:
                conf = self.raft.apply_change(committed)
                table_version = int(decode_change(committed.data).context or table_version)
            self.applied = AppliedPoint(committed.index, committed.term, time_ms, conf, table_version)
        if ready.committed:
            self.raft.applied_to(self.applied.index)
        return outcomes

    def refuse_gathered(self) -> list[Outcome]:
        """This replica leads no more: refuse what Raft has not taken. What becomes of the rest, the log tells."""
        if self.batch.items:
            self._close_batch()
        outcomes = [_refused(batch, NOT_PROPOSED, is_free=True) for batch in self._closed]
        self._closed.clear()
        return outcomes

    def fail_in_flight(self, term: Term) -> list[Outcome]:
        """Give up on the batches that were proposed in a term or before it: the log does not tell in time what
        becomes of them."""
        outcomes: list[Outcome] = []
        while self._in_flight and (self._in_flight[0].term or 0) <= term:
            outcomes.append(_refused(self._in_flight.popleft(), UNKNOWN_OUTCOME))
        return outcomes

    def _close_batch(self) -> None:
        self._closed.append(self.batch)
        self.batch = Batch()

    def _execute(self, batch: Batch, header: entry.EntryHeader) -> Outcome:
        self._writes_answered = batch.writes
        replies = self.executor.apply_batch(batch, header)
        batch.applied = True
        return Outcome(batch, replies)

    def _overtaken_by(self, committed: Entry) -> list[Outcome]:
        """The batches that will not be executed any more. If another leader's entry stands in the place of one, neither
        that nor those behind it in the same term can ever be committed."""
        outcomes: list[Outcome] = []
        displaced: Term | None = None
        while self._in_flight:
            batch = self._in_flight[0]
            assert batch.index is not None
            if batch.index == committed.index and batch.term != committed.term:
                displaced = batch.term
            if displaced is not None and batch.term == displaced:
                outcomes.append(_refused(batch, NOT_PROPOSED, is_free=True))
            elif batch.index < committed.index:
                outcomes.append(_refused(batch, UNKNOWN_OUTCOME))
            else:
                break
            self._in_flight.popleft()
        return outcomes

    # The image.

    def begin_flush(self, writer: RecordWriter) -> FlushPoint:
        """Start writing the keyspace as of now to `writer`; `flush.step` does the work. Returns what it will be of."""
        assert self.flush is None, "one flush at a time"
        if self._table.level >= SLOTS_IN_IMAGES:
            self.keyspace.put_slots_into_image(is_empty=not self.flushed)
        point = FlushPoint(self.applied, self.keyspace.meta())
        self.flush = self.keyspace.begin_flush(writer)
        self.logged_bytes_since_flush = 0
        return point

    def break_off_flush(self) -> None:
        """The flush under way is not wanted any more, and the next one writes everything: its image is a new one."""
        if self.flush is not None:
            self.keyspace.end_flush()
            self.flush = None
        self.keyspace.dirty_all()

    def end_flush(self, point: FlushPoint) -> None:
        """The image of `point` is durable."""
        self.flush = None
        self.flushed = point.applied.index

    def install(self, keyspace: Keyspace, applied: AppliedPoint) -> None:
        """A snapshot takes the place of everything that is here; what is under way in the old state is over."""
        old = self.keyspace
        if self.flush is not None:
            old.end_flush()
            self.flush = None
        self.executor.install_keyspace(keyspace)
        keyspace.inherit(old)
        self.applied = applied
        self._time_ms = max(self._time_ms, applied.time_ms)
        self.present.set_state(applied.time_ms)
        self.flushed = applied.index
        self.logged_bytes_since_flush = 0

    def clear(self) -> None:
        """This replica was taken out of the group, and its log begins anew: let go of everything."""
        keyspace = Keyspace()
        keyspace.ownership = self.first_ownership
        self.install(keyspace, AppliedPoint(conf=OUTSIDE))
        self.raft.begin_anew()

    # Looking in.

    @property
    def is_held(self) -> bool:
        """Whether this replica has the shard's data: the configuration that it has applied names it as a member."""
        return self.applied.conf.has(self.raft.id)

    def statistics(self) -> dict[str, int]:
        """Counts for INFO."""
        return {
            "group": self.group,
            "applied_index": self.applied.index,
            "flushed_index": self.flushed,
            "batches_in_flight": len(self._in_flight) + len(self._closed),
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


def _refused(batch: Batch, text: str, *, is_free: bool = False) -> Outcome:
    batch.applied = True
    error = CommandError(text)
    return Outcome(batch, [[error] * len(run.argvs) for run in batch.items], is_free=is_free)
