"""A batch: the commands a shard executes, in order, for one log entry.

A batch is one tick's work for a shard and the unit of group commit. Its writes form the entry. On the leader it also
holds reads pipelined behind a write. Such a read must see that write and nothing later, so it runs in position when the
entry is applied, without being logged. A pipeline of alternating writes and reads thus costs one fsync.

Consecutive calls of one command form a run, across clients: fifty SETs execute in one loop and are logged as one MSET
(`commands.joined`). A script's log fragment is empty until speculative execution fills it (`shard.speculation`). A
transaction is dropped if a watched key expires by the entry's timestamp (`expire`). Pipelines of different commands
also share one item across clients (`shard.mixed`).

The calls of different clients in an open batch are concurrent, so any order is valid. That keeps scripts in one run,
which enters Lua once: a script may overtake plain calls, and the plain calls that precede a script may overtake a run.

Invariants: `items` is in execution order; `fragments` encodes exactly its writes in that order, possibly coalesced; a
batch with an `index` was proposed in `term` and accepts only unlogged items, until it is applied.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from functools import partial
from itertools import repeat
from typing import Any, NamedTuple

import msgspec

from redraft.commands.command import Command, Kind, Reply
from redraft.commands.joined import Joined
from redraft.errors import CommandError
from redraft.ids import Index, Term
from redraft.keyspace.key_set import KeySet
from redraft.keyspace.undo_log import KeyspaceUndoLog
from redraft.keyspace.waiters import DbKey
from redraft.levels import NEWEST
from redraft.resp.reply import NIL_ARRAY
from redraft.shard import entry
from redraft.shard.mixed import Mixed
from redraft.shard.reply_plans import Plan
from redraft.shard.watch_record import WatchRecord

NEVER_MS = 1 << 63
"""A deadline that is never reached."""
MAX_OVERTAKEN_ITEMS = 64


class KnownAnswer(msgspec.Struct, frozen=True):
    """The `answer` of a step whose reply is known before its transaction is logged."""

    reply: Reply
    script: Command | None = None
    logged_calls: int = 0
    apply: Callable[[], Reply] | None = None
    """Applies a script's effects, and returns its reply."""

    def __call__(self) -> Reply:
        """Run the step."""
        return self.reply if self.apply is None else self.apply()


class TransactionStep(NamedTuple):
    """One queued command of a transaction. If `command` is None, the step runs `answer` instead."""

    command: Command | None
    argv: list[bytes]
    database: int
    answer: Callable[[], Reply] = lambda: None
    """Runs a step that the node handles and returns its reply."""


class Transaction(NamedTuple):
    """A MULTI/EXEC transaction, stored in a batch item in place of a `Command`."""

    steps: list[TransactionStep]
    watched: Sequence[DbKey] = ()
    """The watched keys. If an earlier script in the batch changes one, the transaction aborts with a null array."""
    until_ms: int = NEVER_MS
    """Earliest expiry of a watched key. The transaction aborts if the entry's timestamp reaches it."""
    is_metered: bool = False
    """Whether the writes might exceed the memory limit. If so, they run speculatively and are all discarded on
    excess."""
    may_leave_shard: bool = False
    """Whether it has a read-only script that may need other shards. It is speculated to find that out."""
    watch_records: Sequence[WatchRecord] = ()
    """With these, it can be retried elsewhere although it has watched keys."""

    def before_speculation(self) -> Transaction:
        """The transaction with its scripts in place of their effects."""
        steps = [*self.steps]
        for position, (_, argv, database, answer) in enumerate(steps):
            if isinstance(answer, KnownAnswer) and answer.script is not None:
                steps[position] = TransactionStep(answer.script, argv, database)
        return self._replace(steps=steps)

    def commands(self) -> Iterator[Command]:
        """Its data commands, including the scripts that speculation has replaced."""
        for command, _, _, answer in self.steps:
            if command is not None:
                yield command
            elif isinstance(answer, KnownAnswer) and answer.script is not None:
                yield answer.script


class EffectReplay(msgspec.Struct, frozen=True):
    """Replaces a speculatively executed `Command` in a batch item, and applies its effects after commit."""

    repeat: Callable[[], list[Reply]]
    """Executes the writes again, and returns the replies to the commands."""
    replies: list[Reply]


ABORTED = EffectReplay(lambda: [NIL_ARRAY], [NIL_ARRAY])
"""Replaces an aborted transaction."""


class Expiring(NamedTuple):
    """Locates a non-speculative transaction that watches keys, so that it can be dropped."""

    item: int
    """Index into the batch's items."""
    first: int
    """Index of the transaction's first fragment."""
    fragments: int
    """How many fragments it has; 0 if it is not logged."""
    logged: int
    """How many commands these fragments hold, MULTI, EXEC and SELECT included."""
    database: int
    """The database selected in the log after the transaction."""


class SpeculativeItem(msgspec.Struct, gc=False):
    """Locates a batch item whose log fragment comes from speculative execution (`shard.speculation`)."""

    item: int
    """Index into the batch's items."""
    fragment: int
    """Index of the fragment to fill in."""
    database: int
    """The database selected in the log before and after the fragment."""


Recipients = list[tuple[Any, int]]
"""Recipients of a run's replies, in order, as (owner, count). An owner is opaque here, and None if no client waits."""


class Run(NamedTuple):
    """Consecutive calls of one command or mixed calls, from one or more clients, or a single transaction."""

    command: Command | Mixed | Transaction | EffectReplay
    argvs: list[list[bytes]]
    database: int
    recipients: Recipients

    def calls(self) -> list[tuple[Command, list[bytes], int]]:
        """The command, arguments and database of each call that the shard has yet to execute."""
        command, argvs, database, _ = self
        if isinstance(command, Command):
            return [(command, argv, database) for argv in argvs]
        if isinstance(command, Mixed):
            return [(inner, argv, database) for inner, argv in zip(command.commands, argvs, strict=True)]
        if isinstance(command, Transaction):
            return [(step.command, step.argv, step.database) for step in command.steps if step.command is not None]
        return []

    def as_withdrawn(self) -> list[WithdrawnCall]:
        """Each call with its owner. Mixed calls include MULTI and EXEC."""
        owners = [owner for owner, count in self.recipients for _ in range(count)]
        commands = self.command.commands if isinstance(self.command, Mixed) else repeat(self.command)
        return [*map(WithdrawnCall, owners, commands, self.argvs, repeat(self.database))]

    def refusals(self, error: CommandError) -> list[Reply]:
        """The replies if the batch fails."""
        return self.command.refusals(error) if isinstance(self.command, Mixed) else [error] * len(self.argvs)


new_run = partial(tuple.__new__, Run)
"""Builds a `Run` from a tuple, in half the time of its constructor."""


class WithdrawnCall(NamedTuple):
    """A call or transaction that was removed from its batch unexecuted."""

    owner: Any
    command: Command | Transaction | EffectReplay
    argv: list[bytes]
    database: int


class Batch(msgspec.Struct, eq=False):
    """The commands executed with one log entry."""

    items: list[Run] = []
    fragments: list[bytes] = []
    logged_bytes: int = 0
    logged: int = 0
    """How many commands the fragments hold, MULTI, EXEC and SELECT included."""
    writes: int = 0
    """Write commands among the items, each command of a transaction counted."""
    database: int = 0
    """The database that the fragments so far have selected."""
    joined: Joined | None = None
    joined_calls: int = 0
    joined_start: int = 0
    """The call count and first fragment of the latest coalesced command."""
    joined_items: set[int] = set()
    """The items that are logged as one such command."""
    effect_calls: dict[int, int] = {}
    """For each speculated item with effects, the number of its logged calls without MULTI, EXEC and SELECT."""
    plan: Plan | None = None
    """The leader's version of the entry's reply plan."""
    joins: Command | None = None
    """The command being coalesced; None once another item is added."""
    index: Index | None = None
    term: Term | None = None
    applied: bool = False
    is_urgent: bool = False
    """Whether to propose without waiting for more writes or for the in-flight entry."""
    is_exclusive: bool = False
    """Whether the batch is a step of a cross-shard transaction, which collects its `replies`."""
    on_executed: Callable[[list[Run], list[list[Reply]]], None] | None = None
    """Called with the items and their replies."""
    replies: list[list[Reply]] | None = None
    is_abandoned: bool = False
    """Whether this only stands for an entry in flight, which is applied from the log (`abandon_in_flight`)."""
    is_early: bool = False
    """Whether the batch was closed before it was full and awaits its first proposal. This is not congestion."""
    keeps_order: bool = False
    """Whether no call may overtake. It is set once an owner has left, since later calls may rely on that."""
    speculative: list[SpeculativeItem] = []
    """The items that need speculative execution before the batch can be logged."""
    expiring: list[Expiring] = []
    reserved_bytes: int = 0
    expected_bytes: int = 0
    inflow_bytes: int = 0
    """Memory estimates (`memory.write_quota`): growth from admitted writes, growth from writes awaiting
    speculation, and the most that both can add to one key."""
    relocates: bool = False
    """Whether its writes may move data of any size from one key to another."""
    replaces_keys: bool = False
    """Whether its writes may put a value under a key that no estimate has seen there."""
    possible_bytes: int = 0
    """The most that its writes to unknown values allocate (`Growth.max_bytes`). That much is not reserved."""
    grows: bool = False
    """For a part of a cross-shard transaction: whether any write has a `Command.growth`."""
    paged_bytes: int = 0
    redirects: bool = False
    """The most that its small writes hold of paged values, and whether it has a script or `Growth.redirects`."""
    linked: set[bytes | None] | None = None
    """The keys to which its writes may give links (`commands.links`). The element None stands for any key."""
    speculation_ns: int = 0
    """Expected duration of speculative execution, based on the commands' mean latency."""
    touched: KeyspaceUndoLog | None = None
    """The undo log of the speculative execution, which lists the keys it touched."""
    data: bytes = b""
    """The encoded entry, kept so that speculation is not repeated if Raft defers the proposal."""
    owners: list[Any] = []
    """For the node: the distinct owners of the items, in order of arrival."""
    keys: KeySet | None = None
    scanned: tuple[int, int] = 0, 0
    """For the lock table: the keys found so far, and the item and call at which to continue."""

    def add_keys(self, keys: KeySet) -> None:
        """Record keys that a command uses without naming them."""
        self.keys = self.keys or KeySet()
        self.keys.update(keys)

    def note_links(self, keys: list[bytes] | None) -> None:
        """Add to `linked`. None stands for any key."""
        if keys != []:
            self.linked = self.linked or set()
            self.linked.update([None] if keys is None else keys)

    def items_at_entry_time(self) -> int:
        """How many leading items execute at the entry's timestamp: all but the reads at the end, which may have joined
        long after the proposal. Nothing joins an exclusive batch."""
        if self.index is None:
            return 0
        count = len(self.items)
        while count and not self.is_exclusive and _is_read(self.items[count - 1].command):
            count -= 1
        return count

    def add_write(self, owner: Any, command: Command, argv: list[bytes], database: int) -> None:
        """Append a logged write."""
        self._add(owner, command, [argv], database)
        self._log(argv, database)

    def add_writes(self, owner: Any, command: Command, argvs: list[list[bytes]], database: int, packed: bytes) -> None:
        """Append a run of writes. `packed` is their encoding by `entry.pack`."""
        count = len(argvs)
        self.writes += count
        self.logged_bytes += len(packed)
        joined = command.joined
        arguments = None if joined is None else joined.maybe_arguments(argvs, packed)
        if arguments is not None and command is self.joins and database == self.database:
            _, all_argvs, _, recipients = self.items[-1]  # hot path: many clients sending the same command
            all_argvs += argvs
            recipients.append((owner, count))
            self.joined_calls += count
        else:
            if database != self.database:
                self._select(database)
            if joined is None or arguments is None:
                self._add(owner, command, argvs, database)
                self.fragments.append(packed)
                self.logged += count
                return
            self._begin_joined(joined, count)
            self.items.append(new_run((command, argvs, database, [(owner, count)])))
            self.joins = command
        self.fragments.append(arguments)

    def add_mixed(self, owner: Any, mixed: Mixed, argvs: list[list[bytes]], database: int, packed: bytes) -> None:
        """Append mixed calls, taking ownership of `mixed` and `argvs`. `packed` is the encoding of `mixed.logged`."""
        if packed:
            if database != self.database:
                self._select(database)
            self.fragments.append(packed)
            self.logged_bytes += len(packed)
            self.logged += len(mixed.logged)
            self.writes += mixed.writes
        last = self.items[-1] if self.items and self.index is None else None  # see `items_at_entry_time`
        if last is not None and type(earlier := last.command) is Mixed and last.database == database:
            earlier.commands += mixed.commands
            earlier.logged += mixed.logged
            last.argvs.extend(argvs)
            last.recipients.append((owner, len(argvs)))
        else:
            self.joins = None
            self.items.append(Run(mixed, argvs, database, [(owner, len(argvs))]))

    def add_mixed_before_scripts(
        self, owner: Any, mixed: Mixed, argvs: list[list[bytes]], database: int, packed: bytes
    ) -> None:
        """Like `add_mixed`, but overtake the run of scripts at the end, if there is one. The owner must have no pending
        call."""
        if self._last_scripts() != len(self.items) - 1:
            self.add_mixed(owner, mixed, argvs, database, packed)
            return
        scripts = self.items.pop()
        del self.speculative[-1], self.fragments[-1]
        self.scanned = min(self.scanned, (len(self.items) - 1, len(self.items[-1].argvs)) if self.items else (0, 0))
        self.add_mixed(owner, mixed, argvs, database, packed)
        self.items.append(scripts)
        self._speculate_last()

    def _last_scripts(self) -> int | None:
        """The position of the last speculative item, if that is a run of scripts."""
        if not self.speculative:
            return None
        position = self.speculative[-1].item
        command = self.items[position].command
        return position if isinstance(command, Command) and command.is_speculative else None

    def add_unlogged(self, owner: Any, command: Command | Transaction, argv: list[bytes], database: int) -> None:
        """Append a read or a read-only transaction, which executes in order but is not logged."""
        self._add(owner, command, [argv], database)
        if isinstance(command, Transaction):
            self._track_expiry(command, len(self.fragments), self.logged)

    def add_reads(self, owner: Any, command: Command, argvs: list[list[bytes]], database: int) -> None:
        """Append a run of reads, which execute in order but are not logged."""
        self._add(owner, command, argvs, database)

    def _add(self, owner: Any, command: Command | Transaction, argvs: list[list[bytes]], database: int) -> None:
        if self.joins is not None:
            self.joins = None
        elif self.items:
            last = self.items[-1]
            if (
                last.command is command
                and last.database == database
                and not (self.speculative and self._ends_metered())
            ):
                last.argvs.extend(argvs)
                last.recipients.append((owner, len(argvs)))
                return
        self.items.append(new_run((command, argvs, database, [(owner, len(argvs))])))

    def _ends_metered(self) -> bool:
        """Whether the last item was added by `add_metered`: no other call may join it."""
        command = self.items[-1].command
        return (
            isinstance(command, Command)
            and not command.is_speculative
            and self.speculative[-1].item == len(self.items) - 1
        )

    def add_metered(self, owner: Any, command: Command, argv: list[bytes], database: int) -> None:
        """Append a write that is logged only if speculative execution shows that it fits in memory."""
        self.joins = None
        self.items.append(Run(command, [argv], database, [(owner, 1)]))
        self._speculate_last()
        self.writes += 1
        self.logged_bytes += sum(map(len, argv))

    def add_transaction(self, owner: Any, transaction: Transaction, argv: list[bytes], database: int) -> None:
        """Append a transaction. Its writes are logged between MULTI and EXEC."""
        self._add(owner, transaction, [argv], database)
        writes = _writes_of(transaction)
        is_after_scripts = bool(self.speculative and transaction.watched)
        has_scripts = any(step.command is not None and step.command.is_speculative for step in writes)
        self.redirects |= has_scripts and any(map(_is_script, writes))
        if is_after_scripts or has_scripts or transaction.is_metered or transaction.may_leave_shard:
            self._speculate_last()
            self.logged_bytes += sum(len(word) for step in writes for word in step.argv)
            self.writes += len(writes) + transaction.may_leave_shard
        else:
            self._log_transaction(transaction, writes)

    def _log_transaction(self, transaction: Transaction, writes: list[TransactionStep]) -> None:
        first = len(self.fragments)
        logged = self.logged
        if writes:
            self.fragments.append(entry.MULTI)
            for step in writes:
                self._log(step.argv, step.database)
            self.fragments.append(entry.EXEC)
            self.logged += 2
        self._track_expiry(transaction, first, logged)

    def _track_expiry(self, transaction: Transaction, first: int, logged: int) -> None:
        """Track the transaction just added, whose fragments start at `first`, if it watches keys."""
        if transaction.watched or transaction.until_ms < NEVER_MS:
            count = len(self.fragments) - first
            self.expiring.append(Expiring(len(self.items) - 1, first, count, self.logged - logged, self.database))

    def expire(self, time_ms: int) -> None:
        """Leave out the transactions that watch a key which expires by `time_ms`, the time of the entry."""
        for item, first, count, logged, database in self.expiring:
            run = self.items[item]
            if isinstance(run.command, Transaction) and run.command.until_ms <= time_ms:
                self.items[item] = run._replace(command=ABORTED)
                if count:
                    self.fragments[first : first + count] = [entry.select(database), *[b""] * (count - 1)]
                    self.logged -= logged - 1

    def has_client_writes(self) -> bool:
        """Whether any write is a client's rather than the shard's own."""
        return any(
            not _is_read(run.command) for run in self.items if any(owner is not None for owner, _ in run.recipients)
        )

    def add_speculative(
        self, owner: Any, command: Command, argvs: list[list[bytes]], database: int, size: int, *, may_overtake: bool
    ) -> None:
        """Add a run of speculative commands totaling `size` bytes. `may_overtake` requires that the owner has no
        pending call."""
        items = len(self.items)
        if not (may_overtake and self.speculative and self._join_scripts(owner, command, argvs, database)):
            self._add(owner, command, argvs, database)
        if len(self.items) > items:
            self.redirects |= command.links is None
            self._speculate_last()
        self.writes += len(argvs)
        self.logged_bytes += size

    def _join_scripts(self, owner: Any, command: Command, argvs: list[list[bytes]], database: int) -> bool:
        """Extend the last run of scripts if only plain calls follow it, which then need no speculative execution."""
        if (position := self._last_scripts()) is None or len(self.items) - position > MAX_OVERTAKEN_ITEMS:
            return False
        run = self.items[position]
        if run.command is not command or run.database != database:
            return False
        for later in self.items[position + 1 :]:
            other = later.command
            if not (isinstance(other, Mixed) or (isinstance(other, Command) and other.role is not None)):
                return False
        self.scanned = min(self.scanned, (position, len(run.argvs)))
        run.argvs.extend(argvs)
        run.recipients.append((owner, len(argvs)))
        return True

    def take_out(self, owner: Any, item: int, position: int) -> list[list[bytes]]:
        """Remove and return an owner's calls from `position` in `item` onward. O(later calls).

        Nothing is removed unless all of them are reads or pending speculative calls, which have no fragments.
        """
        later = [
            at
            for at in range(item, len(self.items))
            if any(recipient is owner for recipient, _ in self.items[at].recipients)
        ]
        for at in later:
            command = self.items[at].command
            if not isinstance(command, Command) or not (command.is_speculative or command.kind is Kind.DATA_READ):
                return []
        taken: list[list[bytes]] = []
        for at in later:
            run = self.items[at]
            taken += _take_out(run, owner, position if at == item else 0)
            if not run.argvs:  # items keep their positions
                self.items[at] = Run(ABORTED, [[]], run.database, [(None, 1)])
        return taken

    def withdraw(self, is_selected: Callable[[Any], bool], item: int = 0, position: int = 0) -> list[WithdrawnCall]:
        """Remove and return all calls of the selected owners from `position` in `item` onward, logged or not. The batch
        must not be encoded yet. O(size of the batch)."""
        calls: list[WithdrawnCall] = []
        for at, run in enumerate(self.items[item:], item):
            owners = [owner for owner, count in run.recipients for _ in range(count)]
            taken = {index for index in range(position if at == item else 0, len(owners)) if is_selected(owners[index])}
            if taken:
                assert not isinstance(run.command, Mixed), "calls behind a script are batched one by one"
                calls += map(run.as_withdrawn().__getitem__, sorted(taken))
                run.argvs[:] = [argv for index, argv in enumerate(run.argvs) if index not in taken]
                run.recipients[:] = [(owner, 1) for index, owner in enumerate(owners) if index not in taken]
                if not run.argvs:
                    self.items[at] = Run(ABORTED, [[]], run.database, [(None, 1)])
        if calls:
            self._rebuild_fragments()
        return calls

    def _rebuild_fragments(self) -> None:
        """Encode the items again. The size estimates stay as they are."""
        items = self.items
        speculative = {speculated.item for speculated in self.speculative}
        estimates = self.writes, self.logged_bytes
        self.items = []
        self.fragments = []
        self.speculative = []
        self.expiring = []
        self.joined = self.joins = None
        self.joined_items.clear()
        self.logged = self.database = 0
        self.scanned = 0, 0
        for at, run in enumerate(items):
            self.items.append(run)
            if at in speculative:
                self._speculate_last()
            elif isinstance(run.command, Transaction):
                self._log_transaction(run.command, _writes_of(run.command))
            elif isinstance(run.command, Mixed):
                for argv in run.command.logged:
                    self._log(argv, run.database)
            elif isinstance(run.command, Command) and run.command.kind is Kind.DATA_WRITE:
                for argv in run.argvs:
                    self._log(argv, run.database)
        self.writes, self.logged_bytes = estimates

    def _speculate_last(self) -> None:
        self.relocates = self.replaces_keys = True
        self.speculative.append(SpeculativeItem(len(self.items) - 1, len(self.fragments), self.database))
        self.fragments.append(b"")

    def _begin_joined(self, joined: Joined, count: int) -> None:
        if self.joined is not None:
            self._end_joined()
        self.joined = joined
        self.joined_calls = count
        self.joined_start = len(self.fragments)
        self.joined_items.add(len(self.items))
        self.fragments.append(b"")
        self.logged += 1

    def _end_joined(self) -> None:
        """Write the header of the coalesced command, now that its call count is known."""
        if self.joined is not None:
            self.fragments[self.joined_start] = self.joined.begin(self.joined_calls)

    def encode(self, time_ms: int, seed: int, level: int = NEWEST) -> bytes:
        """The data of the entry that holds all writes of the batch."""
        if self.joined is not None:
            self._end_joined()
        return entry.encode(time_ms, seed, self.fragments, self.logged, level)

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


def _is_read(command: Command | Mixed | Transaction | EffectReplay) -> bool:
    if isinstance(command, Command):
        return command.kind is not Kind.DATA_WRITE
    if isinstance(command, Mixed):
        return not command.logged
    return isinstance(command, Transaction) and all(map(_is_read, command.commands()))


def _is_script(step: TransactionStep) -> bool:
    return step.command is not None and step.command.is_speculative and step.command.links is None


def _writes_of(transaction: Transaction) -> list[TransactionStep]:
    return [step for step in transaction.steps if step.command is not None and step.command.kind is Kind.DATA_WRITE]


def _take_out(run: Run, owner: Any, position: int) -> list[list[bytes]]:
    """Remove and return an owner's calls in `run` from `position` onward."""
    taken: list[list[bytes]] = []
    argvs: list[list[bytes]] = []
    recipients: Recipients = []
    start = 0
    for recipient, count in run.recipients:
        kept = min(count, max(0, position - start)) if recipient is owner else count
        if kept:
            argvs += run.argvs[start : start + kept]
            recipients.append((recipient, kept))
        taken += run.argvs[start + kept : start + count]
        start += count
    run.argvs[:] = argvs
    run.recipients[:] = recipients
    return taken
