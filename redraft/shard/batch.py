"""A batch: what a shard executes with one log entry, in order.

Theory: the tick is the unit of group commit, and a batch is a tick's work for one shard. It holds
writes, which become the entry, and on the leader also *what stands behind a write in a client's pipeline*: a read after
a write on one connection must see that write and nothing later, so it is executed where it stands, when the entry is
applied, without being logged. A pipeline of alternating writes and reads thus costs one fsync.

Neighbours that call the same command make one run, whoever sent them: fifty clients that each send a SET are executed
in one loop, and logged as one MSET (`commands.joined`).

Invariants: `items` is in execution order; `fragments` packs exactly the writes among them in the same order, or one
call for several that were joined; a batch with `index` was proposed under `term` and takes no further writes, but may
still take unlogged items until it is applied.

A script is *tried* before it can be logged (`shard.speculation`): its place among the fragments is empty until then. A
transaction that watches a key with a deadline is left out if the key expires by the time of the entry (`expire`).
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any, NamedTuple

from redraft.commands.command import Command, Kind, Reply
from redraft.commands.joined import Joined
from redraft.ids import Index, Term
from redraft.keyspace.undo_log import KeyspaceTrial
from redraft.keyspace.waiters import Place
from redraft.resp.reply import NIL_ARRAY
from redraft.shard import entry

NEVER_MS = 1 << 63
"""A time that does not come."""


class TransactionStep(NamedTuple):
    """One command of an EXEC: either to be executed, or (`command` None) the node's own business."""

    command: Command | None
    argv: list[bytes]
    database: int
    answer: Callable[[], Reply] = lambda: None
    """Does the node's part when its turn comes, and returns the reply."""


class Transaction(NamedTuple):
    """What EXEC executes; it stands in an item where a plain command has its `Command`."""

    steps: list[TransactionStep]
    watched: Sequence[Place] = ()
    """The keys that it relies on. Scripts before it in its batch must not change them: else nothing of it is executed,
    and the reply is a null array."""
    until_ms: int = NEVER_MS
    """When the first watched key expires: an entry of that time or later does not execute the transaction either."""
    is_metered: bool = False
    """Whether its writes may not fit in memory. It is then tried, and discarded whole if they do not."""


class Repetition(NamedTuple):
    """What tried commands did, to be done again in earnest; it stands in an item where these had their `Command`."""

    repeat: Callable[[], list[Reply]]
    """Executes the writes again, and returns the replies to the commands."""


NOT_DONE = Repetition(lambda: [NIL_ARRAY])
"""Stands in the place of a transaction that is not executed."""


class Expiring(NamedTuple):
    """A transaction that is not tried, and is executed only until some time."""

    item: int
    """Its position among the items."""
    first: int
    """The position of the first of its fragments."""
    fragments: int
    """How many fragments it has; 0 if it is not logged."""
    logged: int
    """How many commands these fragments hold, MULTI, EXEC and SELECT included."""
    database: int
    """The database that the log has selected behind it."""


class Tried(NamedTuple):
    """An item of tried commands, or a transaction with some: what is logged of it is known after the trial
    (`shard.speculation`)."""

    item: int
    """Its position among the items."""
    fragment: int
    """The position of the fragment that is to be made."""
    database: int
    """The database that the log has selected there, before and after it."""


Takers = list[tuple[Any, int]]
"""Who gets the replies of a run, in order: (owner, how many). The owner is the node's; None when nobody waits."""


class Run(NamedTuple):
    """One command again and again, with different arguments, for one client or for several; or one transaction."""

    command: Command | Transaction | Repetition
    argvs: list[list[bytes]]
    database: int
    takers: Takers


class Batch:
    """Work to be executed together."""

    __slots__ = (
        "applied",
        "data",
        "database",
        "expected_bytes",
        "expiring",
        "fragments",
        "index",
        "inflow_bytes",
        "is_early",
        "is_urgent",
        "items",
        "joined",
        "joined_calls",
        "joined_end",
        "joined_start",
        "joins",
        "logged",
        "logged_bytes",
        "owners",
        "relocates",
        "reserved_bytes",
        "term",
        "touched",
        "trial_ns",
        "tried",
        "writes",
    )

    def __init__(self) -> None:
        self.items: list[Run] = []
        self.fragments: list[bytes] = []
        self.logged_bytes = 0
        self.logged = 0
        """How many commands the fragments hold, MULTI, EXEC and SELECT included."""
        self.writes = 0
        """Write commands among the items, each command of a transaction counted."""
        self.database = 0
        """The database that the fragments so far have selected."""
        self.joined: Joined | None = None
        self.joined_calls = self.joined_start = self.joined_end = 0
        """How many calls were last joined into one logged command (by `joined`), and the range of their fragments. More
        calls can join them as long as no other fragment follows."""
        self.joins: Command | None = None
        """The command of those calls, while nothing else was added behind them."""
        self.index: Index | None = None
        self.term: Term | None = None
        self.applied = False
        self.is_urgent = False
        """Whether it waits neither for more writes nor for the entry under way."""
        self.is_early = False
        """Whether it was closed before it was full, and has not had its turn yet: that is no congestion."""
        self.tried: list[Tried] = []
        """The items that must be tried before the batch can be logged."""
        self.expiring: list[Expiring] = []
        self.reserved_bytes = self.expected_bytes = self.inflow_bytes = 0
        """Estimates (`node.replica.write_quota`): the growth from admitted writes, the growth from writes that are still to be
        tried, and how much both can add to a single key."""
        self.relocates = False
        """Whether its writes may move data of any size from one key to another."""
        self.trial_ns = 0
        """How long the trial is expected to take, by what its commands have taken so far."""
        self.touched: KeyspaceTrial | None = None
        """Tells, after a trial, which keys it has touched."""
        self.data = b""
        """The entry's data after a trial. It is kept so that the trial is not repeated if Raft refuses it for now."""
        self.owners: list[Any] = []
        """For the node: the distinct owners of the items, in order of arrival."""

    def add_write(self, owner: Any, command: Command, argv: list[bytes], database: int) -> None:
        """Put a write last: it will be logged."""
        self._add(owner, command, [argv], database)
        self._log(argv, database)

    def add_writes(self, owner: Any, command: Command, argvs: list[list[bytes]], database: int, packed: bytes) -> None:
        """Put a run of writes last; `packed` is all of them as `entry.pack` would pack them."""
        count = len(argvs)
        self.writes += count
        self.logged_bytes += len(packed)
        joined = command.joined
        arguments = None if joined is None else joined.maybe_arguments(argvs, packed)
        if arguments is not None and command is self.joins and database == self.database:
            _, all_argvs, _, takers = self.items[-1]  # many clients send the same: this is what most of them cost
            all_argvs += argvs
            takers.append((owner, count))
            self.joined_calls += count
        else:
            self._add(owner, command, argvs, database)
            if database != self.database:
                self._select(database)
            if joined is None or arguments is None:
                self.fragments.append(packed)
                self.logged += count
                return
            if joined is self.joined and self.joined_end == len(self.fragments):
                self.joined_calls += count
            else:
                self._begin_joined(joined, count)
            self.joins = command
        self.fragments.append(arguments)
        self.joined_end = len(self.fragments)

    def add_unlogged(self, owner: Any, command: Command | Transaction, argv: list[bytes], database: int) -> None:
        """Put a read, or a transaction without writes, last: it is executed in its turn and not logged."""
        self._add(owner, command, [argv], database)
        if isinstance(command, Transaction):
            self._note_end(command, len(self.fragments), self.logged)

    def _add(self, owner: Any, command: Command | Transaction, argvs: list[list[bytes]], database: int) -> None:
        self.joins = None
        if self.items:
            last = self.items[-1]
            if last.command is command and last.database == database and not (self.tried and self._ends_metered()):
                last.argvs.extend(argvs)
                last.takers.append((owner, len(argvs)))
                return
        self.items.append(Run(command, argvs, database, [(owner, len(argvs))]))

    def _ends_metered(self) -> bool:
        """Whether the last item was added by `add_metered`: no other call may join it."""
        command = self.items[-1].command
        return self.tried[-1].item == len(self.items) - 1 and isinstance(command, Command) and not command.tried

    def add_metered(self, owner: Any, command: Command, argv: list[bytes], database: int) -> None:
        """Put a write last that is logged only if its trial shows that it fits in memory."""
        self.joins = None
        self.items.append(Run(command, [argv], database, [(owner, 1)]))
        self._try_last()
        self.writes += 1
        self.logged_bytes += sum(map(len, argv))

    def add_transaction(self, owner: Any, transaction: Transaction, argv: list[bytes], database: int) -> None:
        """Put a transaction last; its writes are logged between MULTI and EXEC."""
        self._add(owner, transaction, [argv], database)
        writes = [s for s in transaction.steps if s.command is not None and s.command.kind is Kind.DATA_WRITE]
        is_after_scripts = bool(self.tried and transaction.watched)
        has_scripts = any(step.command is not None and step.command.tried for step in writes)
        if is_after_scripts or has_scripts or transaction.is_metered:
            self._try_last()
            self.logged_bytes += sum(len(word) for step in writes for word in step.argv)
            self.writes += len(writes)
            return
        first, logged = len(self.fragments), self.logged
        if writes:
            self.fragments.append(entry.MULTI)
            for step in writes:
                self._log(step.argv, step.database)
            self.fragments.append(entry.EXEC)
            self.logged += 2
        self._note_end(transaction, first, logged)

    def _note_end(self, transaction: Transaction, first: int, logged: int) -> None:
        """The last item is a transaction; its fragments are those from the `first` on."""
        if transaction.until_ms < NEVER_MS:
            count = len(self.fragments) - first
            self.expiring.append(Expiring(len(self.items) - 1, first, count, self.logged - logged, self.database))

    def expire(self, time_ms: int) -> None:
        """Leave out the transactions that watch a key which expires by `time_ms`, the time of the entry."""
        for item, first, count, logged, database in self.expiring:
            run = self.items[item]
            if isinstance(run.command, Transaction) and run.command.until_ms <= time_ms:
                self.items[item] = run._replace(command=NOT_DONE)
                if count:
                    self.fragments[first : first + count] = [entry.select(database), *[b""] * (count - 1)]
                    self.logged -= logged - 1

    def add_tried(self, owner: Any, command: Command, argvs: list[list[bytes]], database: int, size: int) -> None:
        """Put a run of tried commands last, of `size` bytes in all."""
        items = len(self.items)
        self._add(owner, command, argvs, database)
        if len(self.items) > items:
            self._try_last()
        self.writes += len(argvs)
        self.logged_bytes += size

    def take_out(self, owner: Any, item: int, position: int) -> list[list[bytes]]:
        """Take out, and return in order, all that an owner has from a position of an item on. Nothing is taken unless
        all of it is reads and calls that are still to be tried, which have no fragments. O(calls behind that place)."""
        later = [at for at in range(item, len(self.items)) if any(each is owner for each, _ in self.items[at].takers)]
        for at in later:
            command = self.items[at].command
            if not isinstance(command, Command) or not (command.tried or command.kind is Kind.DATA_READ):
                return []
        taken: list[list[bytes]] = []
        for at in later:
            run = self.items[at]
            taken += _take_out(run, owner, position if at == item else 0)
            if not run.argvs:  # items keep their positions
                self.items[at] = Run(NOT_DONE, [[]], run.database, [(None, 1)])
        return taken

    def _try_last(self) -> None:
        self.relocates = True
        self.tried.append(Tried(len(self.items) - 1, len(self.fragments), self.database))
        self.fragments.append(b"")

    def _begin_joined(self, joined: Joined, count: int) -> None:
        self._end_joined()
        self.joined, self.joined_calls = joined, count
        self.joined_start = len(self.fragments)
        self.fragments.append(b"")
        self.logged += 1

    def _end_joined(self) -> None:
        """Write the head of the command that joins the last calls, now that their number is known."""
        if self.joined is not None:
            self.fragments[self.joined_start] = self.joined.begin(self.joined_calls)

    def encode(self, time_ms: int, seed: int) -> bytes:
        """The data of the entry that holds all writes of the batch."""
        self._end_joined()
        return entry.encode(time_ms, seed, self.fragments, self.logged)

    def _log(self, argv: list[bytes], database: int) -> None:
        if database != self.database:
            self._select(database)
        fragment = entry.pack(tuple(argv))
        self.fragments.append(fragment)
        self.logged_bytes += len(fragment)
        self.logged += 1
        self.writes += 1

    def _select(self, database: int) -> None:
        self.database = database
        self.fragments.append(entry.select(database))
        self.logged += 1


def _take_out(run: Run, owner: Any, position: int) -> list[list[bytes]]:
    """Take an owner's calls out of a run, from a position on."""
    taken: list[list[bytes]] = []
    argvs: list[list[bytes]] = []
    takers: Takers = []
    start = 0
    for each, count in run.takers:
        kept = min(count, max(0, position - start)) if each is owner else count
        if kept:
            argvs += run.argvs[start : start + kept]
            takers.append((each, kept))
        taken += run.argvs[start + kept : start + count]
        start += count
    run.argvs[:] = argvs
    run.takers[:] = takers
    return taken
