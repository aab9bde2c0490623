"""Speculative execution: the leader runs scripts first and replicates their effects.

Running a script on every replica would require identical interpreters and limits, and a runaway script would affect
them all. As in Redis 7, only a script's *effects*, the writes it called, are logged, and each replica applies them as a
transaction. Consecutive scripts with one write each are logged as an ordinary run.

Speculation needs exactly the state that the entry will be applied to. A batch with scripts therefore waits until no
entry is in flight. It runs up to its last script with the entry's timestamp and seed, and is then rolled back
(`keyspace.undo_log`). Random and time-dependent writes give the same result after commit, because the same writes
consume the same random numbers in the same order. Reads have a separate generator. A write that changes nothing and
consumes no randomness is not logged.

The client gets the reply from the speculative run once the effects are applied. A batch whose scripts wrote nothing
needs no entry. An effect is counted when it is applied, and the script's other calls (its `Tally`) at the same time.

* A blind write (`Command.blind_argc`) has a known reply, so it runs speculatively only if something reads the keyspace
  afterwards. Trailing blind writes are neither executed nor undone.
* Script time is charged to each owner. The node may defer the remaining calls of an owner that has used up its time
  slice (`node.sessions.time_slices`).
* Writes are sized before execution and rejected if they do not fit in memory (`speculation_meter`). An ordinary write
  or transaction that might not fit is speculated for this reason alone, and is called *metered*.
* A script that needs another shard raises `LeftShard`. It is rolled back, with its transaction if it is in one, and the
  node withdraws it from the batch (`node.scripts.handover`). So is one with a large reply, if its owner is shared.
* Shutdown may abort a long script. Its whole batch is then discarded, so an interrupted script has no effect.

This module knows nothing about Lua. On one shard, a speculative command's handler receives the `Speculator` as its
context (`script_context.py`).
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from copy import copy
from functools import partial
from operator import attrgetter
from random import Random
from typing import Any, Protocol

from redraft.commands import errors, parse
from redraft.commands.command import Command, RefusedWriteError, Reply
from redraft.commands.context import Context
from redraft.commands.links import LinkedCalls, needs_links
from redraft.commands.replication import is_fenced
from redraft.commands.script_state import find_receipt
from redraft.commands.table import CommandTable
from redraft.commands.tally import Tally
from redraft.errors import CommandError
from redraft.keyspace.keyspace import Keyspace
from redraft.keyspace.undo_log import KeyspaceUndoLog
from redraft.resp.budget import TOO_LARGE_AFTER_WRITE, reply_bytes
from redraft.resp.encoder import ENCODED_OK, encode, encode_error
from redraft.resp.reply import OK
from redraft.shard import entry
from redraft.shard.batch import (
    ABORTED,
    Batch,
    EffectReplay,
    KnownAnswer,
    Recipients,
    Run,
    Transaction,
    TransactionStep,
    new_run,
)
from redraft.shard.effects import WRITE, Effect, EffectApplier, Part, ScriptRun, logged, parts_of
from redraft.shard.executor import RUN_NS, Executor, recipient_at
from redraft.shard.interceptors import Fence
from redraft.shard.invocation import error_reply, invoke
from redraft.shard.mixed import Mixed
from redraft.shard.script_context import LeftShard, LoggedCall
from redraft.shard.speculation_meter import Quota, SpeculationMeter

BULK = 100
"""Maximum calls passed to a bulk handler at once."""


class SpeculationAbortedError(Exception):
    """Speculative execution was aborted because the node is shutting down or the replica has halted."""


class SpeculationServices(Protocol):
    """The node services that speculative execution needs."""

    @property
    def is_aborting(self) -> bool:
        """Whether the node is shutting down and running scripts must be aborted."""

    def answer(self, command: Command, argv: list[bytes]) -> Reply:
        """Execute a node-level command, such as PUBLISH."""

    def on_speculated(self, batch: Batch) -> None:
        """Called after speculation, when the keys that `batch` will change are known."""

    def hand_over(self, batch: Batch, item: int, position: int) -> None:
        """Withdraw the call at `position` in `item`, which has left the shard, and its client's later calls."""

    def linked_calls(self, speculator: Speculator) -> LinkedCalls:
        """The calls by which a write follows links."""

    def is_shared(self, owner: object) -> bool:
        """Whether an owner stands for several clients, so that a large reply must not count against its limits."""

    def charge_time_slice(self, owner: object, spent_ns: int, take_out: Callable[[], list[list[bytes]]]) -> bool:
        """Charge `spent_ns` of script time to `owner` and return whether its time slice is used up.

        If it is, the node may call `take_out` to remove the owner's remaining calls from the batch.
        """


class SpeculationContext(Context):
    """The context of speculative writes. It counts uses of the random generator."""

    __slots__ = ("draws",)

    def __init__(self, keyspace: Keyspace) -> None:
        super().__init__(keyspace)
        self.draws = 0

    @property
    def random(self) -> Random:
        """The entry's random generator, identical on every replica. Each access counts as a use."""
        self.draws += 1
        return super().random


def _no_owner() -> None:
    return None


_READ_SETTINGS = attrgetter("redis_version", "extends_replies", "has_redis_8_formats", "key_cursors")
_ITEM = attrgetter("item")
_SPECIAL_REPLIES = frozenset({LeftShard, CommandError})
_RETURNED = encode_error(errors.RETURNED)
"""The reply that makes a node send a shared call again. A shared script must never give it after it has written."""


class Speculator:
    """Executes batches speculatively and serves as the context for script handlers."""

    def __init__(
        self, apply_executor: Executor, table: CommandTable, monotonic_ns: Callable[[], int], reads: Random
    ) -> None:
        """`apply_executor` is the executor for committed entries, and `reads` the random generator for reads."""
        self.table = table
        self.is_halted = False
        """Whether the replica has halted, so that results may differ from those of other replicas."""
        self.verifies_replies = False
        """For tests: assert that each applied write returns the same reply as during speculation."""
        self.database = 0
        """The database that the script has selected."""
        self.services: Any = None
        """The node services: `SpeculationServices` plus whatever the speculative commands need."""
        self.quota: Quota | None = None
        """The node's memory limits."""
        self.on_indexes_changed: Callable[[], None] = lambda: None
        self.on_search_rolled_back: Callable[[], None] = lambda: None
        """Called after a rollback of a run that has searched, and that will be repeated."""
        self._meter: SpeculationMeter
        self._header: entry.EntryHeader
        self._parts: dict[int, list[Part]] = {}
        """The effects to log for each item speculated so far, by item index."""
        self._monotonic_ns = monotonic_ns
        self._apply_executor = apply_executor
        self._executor = Executor(apply_executor.keyspace, table, monotonic_ns, reads)
        self._executor.counts_calls = False
        self._context = SpeculationContext(apply_executor.keyspace)
        self._executor.write_context = self._context
        self._context.accesses = self._executor.read_context.accesses = apply_executor.accesses
        apply_executor.accesses.script_owner = self.script_owner
        self._undo: KeyspaceUndoLog
        self._run: ScriptRun
        self._applier: EffectApplier
        self._reading = self._executor.read_context
        """The context of scripts' reads. Its tally is the running script's."""
        self._effects: list[Effect] = []
        self._item: tuple[Batch, int] | None = None
        """The batch that is being speculated, and the index of its current item."""
        self._transaction_effects: list[Effect] = []
        """The effects of the current transaction's finished steps."""
        self._block_start: int | None = None
        """Inside `all_or_nothing`, the number of the script's effects before the block."""
        self._blind: list[Effect] = []
        """Blind writes that are not executed yet."""
        self._spent_ns: dict[object, int] = {}
        """Script time used by each owner in this batch."""
        self._uncharged_ns = 0
        """Script time not yet charged to an owner."""
        self._seed: int | None = None
        """This batch's seed for `math.random`, until a script takes it."""
        self._reports: list[tuple[list[Effect], Callable[[], None]]] = []
        """The actions passed to `report`, each with the effect list that identifies its script."""
        self.current_owner: Callable[[], object] = _no_owner
        """Returns the owner of the script that is being speculated, if any."""

    def script_owner(self) -> object:
        """The owner of the script that is being speculated or executed as a read, if any."""
        return self.current_owner() or self._apply_executor.script_caller

    def script_tally(self) -> Tally:
        """The tally of that script."""
        executor = self._executor if self._apply_executor.script_caller is None else self._apply_executor
        return executor.read_context.tally

    def new_tally(self) -> Tally:
        """Start a tally for the following calls."""
        tally = self._reading.tally = self._apply_executor.new_tally()
        return tally

    def take_seed(self) -> int | None:
        """Return 32 bits of the entry's seed for its scripts, or None if already taken."""
        seed = self._seed
        self._seed = None
        return seed

    # Speculating a batch.

    def speculate(self, batch: Batch, time_ms: int, seed: int, *, is_preemptible: bool) -> None:
        """Execute a batch speculatively and fill in its log fragments. `is_preemptible` allows deferring calls to a
        later batch. Raises SpeculationAbortedError."""
        speculative = {*map(_ITEM, batch.speculative)}
        self.begin(batch, time_ms, seed, self.table.entry_level)
        self._applier = EffectApplier(self._apply_executor, self.services.answer, self.verifies_replies)
        try:
            for position in range(batch.speculative[-1].item + 1):
                run = batch.items[position]
                command = run.command
                if self._blind:
                    self.flush_blind_writes()
                self.current_owner = _no_owner
                if position in speculative:
                    self._item = batch, position
                    if isinstance(command, Transaction) and self._is_watch_broken(command, time_ms):
                        parts = []
                        batch.items[position] = run._replace(command=ABORTED)
                    elif isinstance(command, Transaction):
                        parts = self._transaction_parts(command, batch, position)
                    elif not isinstance(command, Command):
                        parts = []  # all its calls were deferred
                    elif command.kind is WRITE and not command.is_speculative:
                        parts = self._metered(command, batch, position)
                    else:
                        parts = self._scripts(command, batch, position, is_preemptible=is_preemptible)
                    self._parts[position] = parts
                else:
                    self._execute_ordinary(run)
                if self.services.is_aborting:
                    raise SpeculationAbortedError
            for speculated in batch.speculative:
                batch.fragments[speculated.fragment], count, calls = logged(
                    self._parts[speculated.item], speculated.database
                )
                if self._parts[speculated.item]:
                    batch.effect_calls[speculated.item] = calls
                batch.logged += count
            for _, action in self._reports:
                action()
            if self._blind:
                self._undo.unexecuted = ((call.database, call.argv[call.command.first_key]) for call in self._blind)
            batch.touched = self._undo
        finally:
            self.roll_back()
        batch.speculative = []
        batch.reserved_bytes = self._meter.total_bytes()
        batch.expected_bytes = 0
        self.services.on_speculated(batch)

    def begin(self, batch: Batch, time_ms: int, seed: int, level: int) -> KeyspaceUndoLog:
        """Start executing speculatively, with an entry's timestamp, seed and level. `roll_back` must follow."""
        executor = self._executor
        if executor.keyspace is not self._apply_executor.keyspace:
            executor.install_keyspace(self._apply_executor.keyspace)
        executor.interceptor = executor.fence = self._apply_executor.fence
        own = self._reading
        real = self._apply_executor.read_context
        own.scripts = self.services
        own.redis_version, own.extends_replies, own.has_redis_8_formats, own.key_cursors = _READ_SETTINGS(real)
        if self._context.replies is not real.replies:
            executor.limit_replies(real.replies)
        self._meter = SpeculationMeter(self.quota, batch, executor.keyspace.cache.pages)
        self._undo = KeyspaceUndoLog(self._apply_executor.keyspace)
        self._seed = seed & 0xFFFFFFFF
        self._header = entry.EntryHeader(time_ms, seed, level=level)
        executor.begin(self._header)
        if self._reading.clock_ms > time_ms:  # an earlier trial has run at another leader's later time
            executor.read_clock.set_clock(time_ms)
        return self._undo

    def execute_items(self, items: list[Run]) -> list[list[Reply]]:
        """Execute items that contain no script, and return the replies of each."""
        return self._executor.execute_items(items)

    def seed_reads(self, seed: int) -> None:
        """Make random reads repeatable. Otherwise a script that acts on one would diverge from every probe."""
        self._reading.begin_reads(Random(seed << 1 | 1))

    def roll_back(self) -> None:
        """Undo everything since `begin`."""
        self._blind = []
        self._spent_ns = {}
        self._uncharged_ns = 0
        self._parts = {}
        self._effects = []
        self._item = None
        self._transaction_effects = []
        self._reports = []
        self.current_owner = _no_owner
        self._undo.undo()
        del self._undo  # it holds the values that the writes replace
        self._meter.release_batch()
        self._reading.tally = self._executor.tally
        self._context.served = []
        self._context.in_transaction = self._reading.in_transaction = False
        if self._apply_executor.keyspace.library.indexes:
            self.on_indexes_changed()

    def next_transaction(self) -> list[Effect]:
        """Serve the commands that the writes so far unblock, and start a transaction. Returns the list that collects
        its effects."""
        self._executor.enter_transaction(inside=False)
        self._executor.enter_transaction(inside=True)
        self._meter.begin_call()
        self._effects = []
        return self._effects

    def _execute_ordinary(self, run: Run) -> None:
        """Execute the writes of an item that is logged verbatim."""
        command = run.command
        self._reading.tally = self._executor.tally
        if isinstance(command, Transaction):
            writes = [step for step in command.steps if step.command and step.command.kind is WRITE]
            self._executor.transaction(None, Transaction(writes))
        elif isinstance(command, Mixed):
            self._executor.execute([], *command.without_reads(run.argvs), run.database)
        elif isinstance(command, Command) and command.kind is WRITE:
            self._executor.write(None, command, run.argvs, run.database)

    def _roll_back_to(self, batch: Batch, item: int) -> None:
        """Discard an item's writes by rolling back the whole batch and replaying the earlier items."""
        executor = self._executor
        executor.enter_transaction(inside=False)
        self._blind = []
        self._undo.undo()
        self._undo = KeyspaceUndoLog(self.keyspace)
        executor.begin(self._header)
        for position in range(item):
            if position not in self._parts:
                self._execute_ordinary(batch.items[position])
            for part in self._parts.get(position, ()):
                executor.enter_transaction(inside=not part.is_run)
                self._replay(part.effects)
                executor.enter_transaction(inside=False)

    def _replay(self, effects: list[Effect]) -> None:
        for effect in effects:
            if effect.command.kind is WRITE:
                self._executor.write(None, effect.command, [effect.argv], effect.database)

    def _discard_effects_from(self, start: int) -> None:
        """Undo the running script's writes, apart from the first `start` of its effects. It may then continue."""
        assert self._item is not None
        batch, item = self._item
        tally = self._reading.tally
        del self._effects[start:]
        if isinstance(batch.items[item].command, Transaction):
            self._roll_back_to(batch, item)
            unfinished = self._transaction_effects + self._effects
        else:
            self._parts[item] = parts_of(self._run.effects[:-1])
            self._roll_back_to(batch, item + 1)
            unfinished = self._effects
        self._executor.enter_transaction(inside=True)
        self._replay(unfinished)
        self._reading.tally = tally

    def _metered(self, command: Command, batch: Batch, item: int) -> list[Part]:
        """Admit or refuse an ordinary write. Returns what is logged for it."""
        _, argvs, database, _ = batch.items[item]
        self._meter.begin_call()
        try:
            if command.denies_oom and self.quota is not None and self.quota.is_full():
                raise CommandError(errors.OUT_OF_MEMORY)
            self._charge_growth(command, argvs[0], database)
        except CommandError as error:
            return self._refuse(batch, item, error)
        if self._is_invalid(command, argvs[0], database):
            replies = self._executor.write(None, command, argvs, database)
            if isinstance(replies[0], CommandError):
                command.statistics.calls += 1
                command.statistics.failed_calls += 1
                return self._refuse(batch, item, replies[0])
        elif item < batch.speculative[-1].item:  # otherwise nothing needs its result before the commit
            self._executor.write(None, command, argvs, database)
        return [Part([Effect(command, argvs[0], database)], is_run=True)]

    def _transaction_parts(self, transaction: Transaction, batch: Batch, item: int) -> list[Part]:
        """Speculate a transaction and return the effects to log: none if it is metered and does not fit."""
        self._meter.begin_call()
        meter = copy(self._meter)
        owner = batch.items[item].recipients[0][0]
        reported = len(self._reports)
        self.current_owner = lambda: owner
        self._apply_executor.exec_time_us = 0
        try:
            return [Part(self._transaction(transaction, owner), is_run=False)]
        except LeftShard:
            del self._reports[reported:]
            self._meter = meter
            self._roll_back_to(batch, item)
            self.services.hand_over(batch, item, 0)
            return []
        except CommandError as error:
            self._meter = meter
            self._roll_back_to(batch, item)
            return self._refuse(batch, item, errors.exec_aborted_by(error))
        finally:
            self._apply_executor.exec_time_us = None

    def _charge_growth(self, command: Command, argv: list[bytes], database: int) -> None:
        if database < self.keyspace.limit:  # otherwise the write will fail
            self._context.select(database)
            self._meter.charge_growth(self._context, command, argv)

    def _is_invalid(self, command: Command, argv: list[bytes], database: int) -> bool:
        """Whether a write's estimate raises RefusedWriteError."""
        if command.growth is not None and database < self.keyspace.limit:
            self._context.select(database)
            try:
                command.growth.stored_bytes(self._context, argv)
            except RefusedWriteError:
                return True
        return False

    def _refuse(self, batch: Batch, item: int, error: CommandError) -> list[Part]:
        self._apply_executor.errors.count(error.text)
        replies = [error.as_reply()]
        batch.items[item] = batch.items[item]._replace(command=EffectReplay(lambda: replies, replies))
        return []

    def _is_watch_broken(self, transaction: Transaction, time_ms: int) -> bool:
        """Whether a watched key has expired or was modified earlier in the batch."""
        return transaction.until_ms <= time_ms or any(map(self._undo.has_touched, transaction.watched))

    def _scripts(self, command: Command, batch: Batch, item: int, *, is_preemptible: bool) -> list[Part]:
        """Execute a run of scripts and return the effects to log."""
        _, argvs, database, recipients = batch.items[item]
        first_ns = self._monotonic_ns()
        run = self._run = ScriptRun(database, self._executor.keyspace.waiters.by_key, first_ns, first_ns, recipients)
        replies = run.replies
        budget = self._context.replies
        self.current_owner = lambda: recipient_at(recipients, run.position)
        is_in_bulk = len(argvs) > 1 and command.run is not None and self._apply_executor.slow_ns >= RUN_NS
        is_behind_fence = self._executor.interceptor is not None
        self._executor.enter_transaction(inside=True)
        while (done := len(replies)) < len(argvs):
            self.begin_call(0)
            began_ns = run.started_ns
            some = (
                self._attempt_some(command, argvs[done : done + BULK]) if is_in_bulk and not is_behind_fence else None
            )
            try:
                some = some or [self.attempt(command, argvs[done])]
            except LeftShard:
                some = [LeftShard()]
            if is_behind_fence and errors.is_read_only(some[0]):  # a retry would publish its messages again
                self._effects[:] = [effect for effect in self._effects if effect.command.kind is WRITE]
            if len(some) > 1 and _SPECIAL_REPLIES.isdisjoint(map(type, some)):
                size = reply_bytes(some, is_regular=False)
                if size <= budget.unmetered_bytes:  # then no reply of the series needs a measure of its own
                    budget.unmetered_bytes -= size
                    replies += some
                    some = []
            for reply in some:
                if type(reply) is not int and reply is not OK and reply is not None:
                    if type(reply) is LeftShard:
                        self._hand_over_call(batch, item)
                        break
                    looks_returned = type(reply) is CommandError and encode_error(reply.text) == _RETURNED
                    if (size := reply_bytes(reply, is_regular=False)) <= budget.unmetered_bytes and not looks_returned:
                        budget.unmetered_bytes -= size  # finding the owner would take linear time
                    elif self.services.is_shared(owner := recipient_at(recipients, len(replies))):
                        reply = LeftShard()
                        self._hand_over_call(batch, item)
                        break
                    else:
                        reply = self._executor.limited(command, owner, reply)
                replies.append(reply)
            now_ns = self._monotonic_ns()
            last = len(replies) - 1
            if some and type(reply) is LeftShard:
                run.started_ns = now_ns
                continue
            if now_ns - run.started_ns >= self._apply_executor.slow_ns and (on_slow := self._apply_executor.on_slow):
                on_slow(recipient_at(recipients, last), command, argvs[last], now_ns - run.started_ns)
            run.started_ns = now_ns
            self._uncharged_ns += now_ns - began_ns
            if self._uncharged_ns >= RUN_NS and is_preemptible:
                self._charge(recipient_at(recipients, last), batch, item, last + 1)
        if run.waiters:
            self.flush_blind_writes()
        if run.waiters or len(batch.items) > 1:  # otherwise only the rollback follows
            self._executor.enter_transaction(inside=False)
        del self._run
        parts = parts_of(run.effects)
        if replies:  # otherwise all its calls were withdrawn
            repeat = partial(self._applier.apply_run, command, argvs, run, parts)
            batch.items[item] = new_run((EffectReplay(repeat, replies), argvs, database, recipients))
        return parts

    def _hand_over_call(self, batch: Batch, item: int) -> None:
        """Undo the calls of a run that have no reply yet, and pass the first of them to the node."""
        run = self._run
        undone = []
        while run.tallies and next(reversed(run.tallies)) >= len(run.replies):
            run.tallies.popitem()
            undone.append(run.effects.pop())
        self._reports = [report for report in self._reports if not any(report[0] is effects for effects in undone)]
        if any(undone):
            self._parts[item] = parts_of(run.effects)
            self._roll_back_to(batch, item + 1)
            self._executor.enter_transaction(inside=True)
        self.services.hand_over(batch, item, len(run.replies))

    def _charge(self, owner: object, batch: Batch, item: int, position: int) -> None:
        """Charge about the last millisecond to the owner of the latest call; `item` and `position` locate the next
        call. Exact accounting would cost more than most calls do."""
        spent_ns = self._spent_ns.pop(owner, 0) + self._uncharged_ns
        self._uncharged_ns = 0
        if not self.services.charge_time_slice(owner, spent_ns, partial(batch.take_out, owner, item, position)):
            self._spent_ns[owner] = spent_ns

    def _attempt_some(self, command: Command, argvs: list[list[bytes]]) -> list[Reply] | None:
        """Execute a prefix of the calls with the command's bulk handler. Return their replies, or None if it does not
        apply."""
        assert command.run is not None
        if self.database >= self.keyspace.limit:
            return None
        try:
            replies = command.run(self, argvs) if len(argvs) > 1 else None
        except Exception as error:  # noqa: BLE001 - see the module `shard.executor`
            begun = self._run.position + 1 - len(self._run.replies)  # never rerun a call that had effects
            return [error_reply(command, argvs[0], error)] * begun
        if replies and isinstance(replies[-1], BaseException) and type(replies[-1]) is not LeftShard:
            if not isinstance(replies[-1], Exception):
                raise replies[-1]
            replies[-1] = error_reply(command, argvs[len(replies) - 1], replies[-1])
        return replies

    def begin_call(self, position: int) -> None:
        """Start the next call of a run. A bulk handler must do this before any call but its first uses this context;
        `position` is that call's index in the handler's input."""
        run = self._run
        if run.waiters:
            self.flush_blind_writes()
            self._executor.enter_transaction(inside=False)
            self._executor.enter_transaction(inside=True)
        if run.effects or self._parts:  # a new meter is ready for the first call
            self._meter.begin_call()
        run.position = len(run.replies) + position
        self.database = run.database
        self._effects = []
        run.effects.append(self._effects)
        run.tallies[run.position] = self._reading.tally = self._apply_executor.new_tally()

    def run_position(self) -> tuple[Recipients, int]:
        """The owners of the current run of scripts, and the index of the current call in it."""
        return self._run.recipients, self._run.position

    def report(self, action: Callable[[], None]) -> None:
        """Run `action` when the batch has been speculated, unless the current script leaves the shard."""
        self._reports.append((self._effects, action))

    def on_last_call(self, began_ns: int) -> None:
        """Record when a bulk handler's last call began. It starts no call after `RUN_NS`, so only the last can be
        slow."""
        self._run.started_ns = began_ns

    def _transaction(self, transaction: Transaction, owner: object) -> list[Effect]:
        """Speculate a transaction, replace its script steps with their effects, and return all its writes."""
        executor = self._executor
        steps = [*transaction.steps]
        effects: list[Effect] = []
        self._transaction_effects = effects
        returned_bytes = 0
        is_behind_fence = executor.interceptor is not None
        if is_behind_fence and any(map(Fence.refuses, transaction.commands())):
            raise CommandError(errors.READ_ONLY)
        executor.enter_transaction(inside=True)
        for position, (command, argv, database, _) in enumerate(steps):
            if command is None or not (command.kind is WRITE or command.is_scripting):
                continue
            if command.kind is WRITE and not command.is_speculative:
                if transaction.is_metered:
                    self._charge_growth(command, argv, database)
                replies = executor.write(None, command, [argv], database)
                if transaction.is_metered and command.growth is not None and command.growth.paged is not None:
                    returned_bytes += reply_bytes(replies[0])
                    self._meter.check_pages(returned_bytes)
                effects.append(Effect(command, argv, database))
                continue
            self._effects = []
            self.database = database
            tally = self.new_tally()
            started_ns = self._monotonic_ns()
            reply = executor.limited(command, owner, self.attempt(command, argv))
            if is_behind_fence and errors.is_read_only(reply):
                raise CommandError(errors.READ_ONLY)
            self.flush_blind_writes()
            took_ns = self._monotonic_ns() - started_ns
            count = partial(self._apply_executor.count_script, owner, command, argv, reply, took_ns, tally)
            effects += self._effects
            writes = sum([effect.command.kind is WRITE for effect in self._effects])
            answer = KnownAnswer(reply, command, writes, partial(self._applier.apply_step, self._effects, count))
            steps[position] = TransactionStep(None, argv, database, answer)
        executor.enter_transaction(inside=False)
        transaction.steps[:] = steps
        return effects

    # `script_context.ScriptContext`.

    @property
    def time_ms(self) -> int:
        """The entry's timestamp, which is constant while a script runs."""
        return self._context.now_ms

    @property
    def keyspace(self) -> Keyspace:
        """The speculative keyspace, excluding blind writes since the last `flush_blind_writes`."""
        return self._apply_executor.keyspace

    scripts_version = property(attrgetter("_apply_executor.keyspace.library.scripts_version"))
    """A token that is replaced whenever the logged scripts change."""

    def function_sources(self) -> dict[str, bytes]:
        """The code of each function library, by name."""
        return self._apply_executor.keyspace.library.functions

    def find_receipt(self, key: bytes) -> tuple[bytes | None, int]:
        """An idempotency record, if it exists, and the number of records."""
        return find_receipt(self._context, key)

    def has_written(self) -> bool:
        """Whether the script has written something."""
        return any(effect.command.kind is WRITE and not effect.command.internal for effect in self._effects)

    def effects_from(self, start: int) -> list[LoggedCall]:
        """The script's effects, without the first `start`."""
        return [(effect.command, effect.argv, effect.database) for effect in self._effects[start:]]

    def select(self, number: bytes) -> None:
        """Select the database for the script's following commands. Raises CommandError."""
        self.database = parse.database_number(number, self.keyspace.limit)

    def record(self, argv: list[bytes], key: bytes | None = None) -> None:
        """Execute an internal command (REDRAFT SCRIPT, for example), and log it with what the script writes."""
        self.flush_blind_writes()
        command = self.table.lookup_logged(argv)
        if self._executor.interceptor is not None and is_fenced(command):
            raise CommandError(errors.READ_ONLY)
        reply = self._executor.write(None, command, [argv], self.database)[0]
        self._effects.append(Effect(command, argv, self.database, encode(reply, 3)))

    def attempt(self, command: Command, argv: list[bytes]) -> Reply:
        """Execute a speculative command or a read-only script, and return its reply or error."""
        if self.database >= self.keyspace.limit:  # only the client's node has that database
            return CommandError(errors.DB_INDEX_OUT_OF_RANGE)
        try:
            if command.is_speculative:
                return command.handler(self, argv)  # type: ignore[misc]
            self._reading.select(self.database)
            return invoke(self._reading, command, argv)
        except Exception as error:  # noqa: BLE001 - see the module `shard.executor`
            return error_reply(command, argv, error)

    def storable(self, command: Command, reply: Reply) -> Reply:
        """The reply of a write that is to be logged and stored in both protocols, or an error if that does not fit."""
        if not command.keeps_reply:
            try:
                self._meter.charge_bytes(4 * reply_bytes(reply, is_regular=False))
            except CommandError:
                return CommandError(TOO_LARGE_AFTER_WRITE)
        return reply

    def defer(self, command: Command, argv: list[bytes]) -> None:
        """Defer a node command (PUBLISH) until the script's writes commit, since it may announce them."""
        self._meter.charge_effect(command, argv)
        self._effects.append(Effect(command, argv, self.database))

    def type_of(self, key: bytes) -> bytes | None:
        """The name of a key's type."""
        self.flush_blind_writes()
        return self.keyspace.database(self.database).type_name(key, self.time_ms)

    def read(self, command: Command, argv: list[bytes]) -> Reply:
        """Execute a script's read and return its reply or error. The caller has checked the arity."""
        if self._blind:
            self.flush_blind_writes()
        context = self._reading
        if self.database != context.database or context.db is not context.keyspace.databases.get(self.database):
            context.select(self.database)
        if command.touches_keys:
            context.accesses.note_script_call(context, command, argv)
        return context.tally.add_call(command, invoke(context, command, argv))

    def write(self, command: Command, argv: list[bytes], *, follows_links: bool = True) -> Reply:
        """Execute a script's write and return its reply or error. The caller has checked the arity."""
        if self._blind:
            self.flush_blind_writes()
        context = self._context
        undo = self._undo
        database = self.database
        touches = undo.touches
        draws = context.draws
        was_reshaped = not command.first_key and undo.is_reshaped  # a second SWAPDB can restore the shape
        if database != context.database or context.db is not context.keyspace.databases.get(database):
            context.select(database)
        size = 0
        try:
            if self._executor.interceptor is not None and is_fenced(command):
                raise CommandError(errors.READ_ONLY)
            size = self._meter.charge_effect(command, argv)
            if command.growth is not None:
                self._meter.charge_growth(context, command, argv)
        except CommandError as refusal:
            self._meter.refund_effect(size)
            return self._reading.tally.add_error(command, refusal.as_reply())
        if command.counts_lookups:
            context.tally = self._apply_executor.new_tally()
        reply = invoke(context, command, argv)
        if command.links is not None and needs_links(reply):
            self._meter.refund_effect(size)
            return self._follow_links(command, argv) if follows_links else reply
        if touches != undo.touches or draws != context.draws or was_reshaped or undo.is_reshaped:
            self._effects.append(Effect(command, argv, database, encode(reply, 3) if self.verifies_replies else b""))
            if isinstance(reply, CommandError):
                self._reading.tally.last_error = reply.text
            return reply
        self._meter.refund_effect(size)
        context.accesses.note_script_call(context, command, argv)
        if command.counts_lookups:
            self._reading.tally.add_lookups(*context.tally.lookups())
        return self._reading.tally.add_call(command, reply)

    def _follow_links(self, command: Command, argv: list[bytes]) -> Reply:
        """Execute a write as the calls of its `Links.follow`. Raises LeftShard."""
        assert command.links is not None
        assert command.links.follow is not None
        tally = self._reading.tally
        first = len(self._effects)
        self._reading.tally = tally.fresh()  # only the write itself counts
        try:
            reply = command.links.follow(self.services.linked_calls(self), argv)
        except CommandError as error:
            reply = error.as_reply()
        finally:
            self._reading.tally = tally
        is_logged = any(effect.command is command for effect in self._effects[first:])
        return reply if is_logged else tally.add_call(command, reply)

    @contextmanager
    def all_or_nothing(self) -> Iterator[None]:
        """Undo the writes of a block that raises CommandError. That replays the batch; `write_step` makes it rare."""
        start = self._block_start = len(self._effects)
        try:
            yield
        except CommandError:
            if len(self._effects) > start:
                self._discard_effects_from(start)
            raise
        finally:
            self._block_start = None
            self._meter.end_overdraft()

    def write_step(self, command: Command, argv: list[bytes]) -> Reply:
        """As `write`, for a call of a `Links.follow`. In `all_or_nothing`, the limits apply to the first write."""
        if self._block_start is not None and len(self._effects) > self._block_start:
            self._meter.begin_overdraft()
        return self.write(command, argv, follows_links=False)

    def apply_blind_writes(self, command: Command, argv: list[bytes]) -> Reply:
        """As `write`, for a blind write. Raises CommandError if it does not fit in memory."""
        if self._executor.interceptor is not None:
            raise CommandError(errors.READ_ONLY)
        self._meter.charge_effect(command, argv)
        effect = Effect(command, argv, self.database, ENCODED_OK)
        self._effects.append(effect)
        self._blind.append(effect)
        return OK

    def flush_blind_writes(self) -> None:
        """Execute the pending blind writes before the keyspace is read."""
        for effect in self._blind:
            self._context.select(effect.database)
            invoke(self._context, effect.command, effect.argv)
        self._blind.clear()
