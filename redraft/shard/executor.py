"""Executes and times commands on a keyspace, and contains handler failures.

Handlers are deterministic, so an unexpected exception occurs on every replica of the same version. It is logged, the
client gets `-ERR internal error`, and the node continues. Machine-dependent errors (memory, OS, disk) propagate and
stop the node.

No client input can stop a replica, whatever the settings of the node that accepted it: an invalid logged command yields
an error that depends only on the log. An unknown command does stop the replica, because the leader executed it and
skipping it would cause divergence.

Reads and writes have separate contexts over one keyspace. Reads run on only one replica, so they have their own random
generator and cannot affect later writes.

Blocked commands (`keyspace.waiters`) are retried immediately after the command or transaction that touched their key.
Keys are processed in the order touched and waiters in arrival order, including the keys that served waiters touch. The
result depends only on the log. A placeholder is reported instead of retried (`commands.reservations`).
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from functools import partial
from itertools import compress, groupby, repeat
from operator import itemgetter, length_hint
from random import Random

from redraft.commands import errors
from redraft.commands.command import ALLOCATES_LITTLE, Command, Handler, Kind, Reply
from redraft.commands.context import STILL_WAITING, Context
from redraft.commands.effect_calls import CONTAINERS
from redraft.commands.reservations import Action, QueueScan, missing_stream_error, value_of_type
from redraft.commands.table import CommandTable
from redraft.commands.tally import Tally
from redraft.commands.traits import NAMES_WAITER
from redraft.commands.value_keys import named_keys
from redraft.errors import CommandError, StorageError
from redraft.keyspace.cold.store import ColdReadError
from redraft.keyspace.keyspace import Keyspace
from redraft.keyspace.replication import Effects, Role
from redraft.keyspace.waiters import Waiter
from redraft.levels import SHARED_WAITS
from redraft.resp.budget import TOO_LARGE, TOO_LARGE_AFTER_WRITE, ReplyBudget, reply_bytes
from redraft.resp.reply import OK, QUEUED
from redraft.shard.batch import Batch, Recipients, Run, Transaction, TransactionStep
from redraft.shard.entry import EntryHeader, LoggedRun
from redraft.shard.error_counts import ErrorCounts
from redraft.shard.event_emitter import EventEmitter, Listener
from redraft.shard.interceptors import EffectRecorder, Fence, Interceptor
from redraft.shard.invocation import count_keys, count_read, count_run, error_reply, invoke
from redraft.shard.key_recorder import KeyRecorder
from redraft.shard.mixed import BEGIN, EXEC, MULTI, READ, UNLIMITED_NS, WRITE, Mixed
from redraft.shard.read_clock import ReadClock
from redraft.shard.slot_figures import SlotStats
from redraft.shard.source_effects import SourceEffects

SlowCallback = Callable[[object, Command, list[bytes], int], None]
"""(owner, command, argv, duration in ns), called for a command that took at least `slow_ns`."""

_UNCOUNTED = Tally()
"""Absorbs the lookups that handlers report for entries without a local client."""
_MARKS = (MULTI, EXEC)
_DATA_WRITE = Kind.DATA_WRITE
RUN_NS = 1_000_000
"""If the threshold for slow commands is below this, commands are timed one by one and not run in bulk."""


class Executor:
    """Runs commands on one keyspace.

    `monotonic_ns` only measures (SLOWLOG, INFO commandstats): no result depends on it.
    """

    __slots__ = (
        "_monotonic_ns",
        "_records",
        "_table",
        "accesses",
        "commands",
        "counts_calls",
        "emits_misses",
        "errors",
        "event_emitter",
        "exec_time_us",
        "fence",
        "followed",
        "has_grown",
        "interceptor",
        "key_recorder",
        "keyspace",
        "on_replication_changed",
        "on_slow",
        "peak_bytes",
        "read_clock",
        "read_context",
        "recorder",
        "script_caller",
        "slots",
        "slow_ns",
        "tally",
        "write_context",
    )

    def __init__(
        self,
        keyspace: Keyspace,
        table: CommandTable,
        monotonic_ns: Callable[[], int],
        read_random: Random,
        *,
        records: bool = False,
    ) -> None:
        """With `records`, the caller must call `take_effects` while the cluster is recording."""
        self.keyspace = keyspace
        self._table = table
        self._monotonic_ns = monotonic_ns
        self.write_context = Context(keyspace)
        self.read_context = Context(keyspace, writes=False)
        self.read_context.begin_reads(read_random)
        self.read_clock = ReadClock(self.read_context)
        self.accesses = self.read_context.accesses = self.write_context.accesses
        self.event_emitter: EventEmitter | None = None
        """Emits keyspace events; None while they are disabled."""
        self.emits_misses = False
        self.script_caller: object = None
        """The owner of the running read-only script."""
        self.exec_time_us: int | None = None
        """What TIME returns to the scripts of the running EXEC: 0 until one calls it, and None outside EXEC."""
        self.key_recorder: KeyRecorder | None = None
        """Records changed keys; None unless a node needs them."""
        self.slow_ns = 1 << 62
        self.counts_calls = True
        """Whether to update command statistics. False while applying entries that have no local client."""
        self.on_slow: SlowCallback | None = None
        self.commands = 0
        """How many commands were counted."""
        self.has_grown = False
        """Set by a write that may be far larger than its log entry, so that the value cache measures it."""
        self.peak_bytes = 0
        """The highest observed keyspace size that a log replay would reach."""
        self.followed = 0
        """Approximate number of commands applied without a local client."""
        self.errors = ErrorCounts()
        """Error replies by code."""
        self.tally = self.read_context.tally = self.write_context.tally
        """The shard's keyspace hits and misses."""
        self.slots: SlotStats | None = None
        """Per-slot statistics; None if disabled."""
        self.on_replication_changed: Callable[[], None] = lambda: None
        """Called when a committed entry or a new keyspace has replaced `Library.replication`."""
        self.write_context.on_replication_changed = self._follow_replication
        self.write_context.apply_effects = self._apply_effects
        self._records = records
        self.recorder: EffectRecorder | None = None
        self.interceptor: Interceptor | None = None
        """None at a primary without followers."""
        self.fence: Fence | None = None
        """For speculation, unless the cluster is a primary."""
        self._follow_replication()

    def _follow_replication(self) -> None:
        state = self.keyspace.library.replication
        if self._records:
            if not state.is_recording:
                self.recorder = self.write_context.effects = None
            elif self.recorder is None:
                self.recorder = EffectRecorder(self.write_context)
            self.keyspace.observe_expiry(None if self.recorder is None else self.recorder.on_expired)
        is_primary = state.role is Role.PRIMARY
        self.interceptor, self.fence = (self.recorder, None) if is_primary else (Fence(self.recorder), Fence())
        self.on_replication_changed()

    def take_effects(self) -> Effects | None:
        """What the entries since the last call have changed, if the cluster is recording."""
        return None if self.recorder is None else self.recorder.take()

    def _apply_effects(self, effects: bytes, staging: int) -> str:
        with self.write_context.applying_effects():
            return SourceEffects(self.write_context, self._execute_effects, staging).apply(effects)

    def _execute_effects(self, argvs: list[list[bytes]], database: int, is_hidden: bool) -> list[Reply]:
        """Execute a source's calls without the fence and without a limit for their replies."""
        context = self.write_context
        budget = self.write_context.replies
        saved = self.interceptor, self.event_emitter, context.effects, self.counts_calls, context.tally, self.on_slow
        for argv in {(argv[0], len(argv), argv[0] in CONTAINERS and argv[1]): argv for argv in argvs}.values():
            try:
                self._table.lookup_logged(argv)
            except CommandError as error:  # unlike an unknown command in the log, it must not stop the replica
                return [error.as_reply() if call is argv else None for call in argvs]
        runs = [LoggedRun(database, [*run]) for _, run in groupby(argvs, itemgetter(0))]
        self.interceptor = self.recorder
        self.on_slow = None
        if is_hidden:
            self.interceptor = self.event_emitter = context.effects = None
        self.limit_replies(ReplyBudget())
        try:
            return self.apply_runs(runs)
        finally:
            self.limit_replies(budget)
            self.interceptor, self.event_emitter, context.effects, self.counts_calls, context.tally, self.on_slow = (
                saved
            )

    def replace_keyspace(self, keyspace: Keyspace) -> None:
        """Switch to a keyspace reloaded from disk, keeping the current blocked commands."""
        old = self.keyspace
        keyspace.adopt_waiters(old.waiters)
        self.install_keyspace(keyspace)
        keyspace.inherit(old)

    def install_keyspace(self, keyspace: Keyspace) -> None:
        """Switch to a keyspace that has its own blocked commands, such as one from a snapshot."""
        self.keyspace.cache.replace(self.keyspace, keyspace)
        keyspace.cold_store.failures = self.keyspace.cold_store.failures
        self.keyspace = keyspace
        self.write_context.keyspace = keyspace
        self.read_context.keyspace = keyspace
        self.accesses.on_keyspace_replaced()
        if self.event_emitter is not None:
            self.event_emitter.follow(keyspace)
        if self.key_recorder is not None:
            self.key_recorder.follow(keyspace)
        self._follow_replication()

    def record_keys(self, *, enabled: bool) -> None:
        """Start or stop recording changed keys in `key_recorder`."""
        if self.key_recorder is not None:
            self.key_recorder.leave()
        self.key_recorder = KeyRecorder(self.keyspace) if enabled else None

    def set_event_listener(
        self, listener: Listener | None, *, on_misses: Listener | None = None, overwrites: bool = False
    ) -> None:
        """Send keyspace events to `listener`, or disable them with None. For the options see `EventEmitter`."""
        if self.event_emitter is not None:
            self.event_emitter.leave()
        self.event_emitter = None if listener is None else EventEmitter(self.keyspace, listener, on_misses, overwrites)
        self.emits_misses = on_misses is not None

    def limit_replies(self, budget: ReplyBudget) -> None:
        """Charge all replies to `budget` from now on."""
        self.read_context.replies = self.write_context.replies = budget

    def read(self, recipients: Recipients, command: Command, argvs: list[list[bytes]], database: int) -> list[Reply]:
        """Execute a run of reads now; an error is returned as its reply."""
        replies = self._run(self.read_context, command, argvs, database, recipients)
        if command.reply_implies_hit and all(replies):
            self.tally.hits += len(replies)
        else:
            count_run(self.read_context, command, argvs, replies)
        return replies

    def try_read(self, command: Command, argv: list[bytes], database: int, tally: Tally) -> Reply:
        """Execute a read that may be run again. The caller counts it and publishes `tally` if it is not."""
        context = self.read_context
        if database >= self.keyspace.limit:
            return CommandError(errors.DB_INDEX_OUT_OF_RANGE)
        context.select(database)
        self.accesses.note(context, command, [argv], ())
        self.commands += 1
        context.tally = tally
        try:
            return invoke(context, command, argv)
        finally:
            context.tally = self.tally

    def write(self, owner: object, command: Command, argvs: list[list[bytes]], database: int) -> list[Reply]:
        """Execute a run of writes in the current entry. Errors are returned as replies."""
        return self._write(command, argvs, database, [(owner, len(argvs))])

    def _write(self, command: Command, argvs: list[list[bytes]], database: int, recipients: Recipients) -> list[Reply]:
        context = self.write_context
        if command.growth is not None and command.growth.basis not in ALLOCATES_LITTLE and self.keyspace.lazy_free:
            self._free_ahead(command, argvs, database)
        if not self.keyspace.waiters.by_token or context.in_transaction:
            return self._run(context, command, argvs, database, recipients)
        replies: list[Reply] = []
        for position, argv in enumerate(argvs):
            replies += self._run(context, command, [argv], database, [(recipient_at(recipients, position), 1)])
            self._serve()
        return replies

    def execute(
        self,
        recipients: Recipients,
        commands: list[Command],
        argvs: list[list[bytes]],
        database: int,
        until_ns: int = UNLIMITED_NS,
        needs_replies: bool = True,
    ) -> list[Reply]:
        """Execute mixed calls (`shard.mixed`) and return a reply for each. Stops after the call or transaction that
        passes the monotonic time `until_ns`. Without `needs_replies`, the calls must be writes, and their replies may
        be dropped instead of being charged."""
        keyspace = self.keyspace
        reading = self.read_context
        writing = self.write_context
        monotonic_ns, counts_calls, budget, cache = (
            self._monotonic_ns,
            self.counts_calls,
            reading.replies,
            keyspace.cache,
        )
        db = keyspace.databases.get(database)
        if db is not None:
            reading.db = writing.db = db
            reading.database = writing.database = database
            if db.spilled:
                db.look_up([key for call in zip(commands, argvs, strict=False) for key in named_keys(*call)])
        needs_runs = db is None or self.event_emitter is not None or self.slots is not None
        replies: list[Reply] = []
        reply: Reply
        queue_start = 0
        accesses = self.accesses
        slow_ns = self.slow_ns
        is_recording = accesses.idle_times is not None or accesses.uses is not None
        has_exemptions = accesses.exemptions.includes is not None
        times = None
        if db is not None and not has_exemptions and not needs_runs and accesses.idle_times is not None:
            times = accesses.idle_times.admit(db, len(commands), True)
            is_recording = times is not None
        started = monotonic_ns()
        for position, command in enumerate(commands):
            if started >= until_ns and position and not reading.in_transaction:
                break
            argv = argvs[position]
            role = command.role
            if role is READ or role is WRITE:
                if needs_runs or command.growth is not None:
                    replies += self._execute_as_run(recipient_at(recipients, position), command, argv, database)
                    started = monotonic_ns()
                    continue
                context = reading if role is READ else writing
                if cache.is_urgent:
                    cache.trim()
                if command.counts_lookups and counts_calls:
                    count_keys(context, command, argv)
                try:
                    handler = self.interceptor[command][0] if self.interceptor is not None else command.handler
                    reply = handler(context, argv)  # type: ignore[misc]
                    if reply is not None and (kind := type(reply)) is not int and reply is not OK:
                        if needs_replies:
                            size = len(reply) if kind is bytes else reply_bytes(reply)
                            budget.unmetered_bytes -= size
                            if budget.unmetered_bytes < 0:
                                _charge(budget, recipient_at(recipients, position), command, size)
                        else:
                            reply = None
                except Exception as error:  # noqa: BLE001 - see the module's docstring
                    reply = self.failed(command, argv, error)
                if times is not None and command.touches_first_key:
                    times.touch(argv[1], role is READ)
                elif is_recording and command.touches_keys:
                    owners = [(recipient_at(recipients, position), 1)] if has_exemptions else ()
                    accesses.note(context, command, [argv], owners)
                if role is READ:
                    if reply and command.reply_implies_hit:
                        self.tally.hits += 1
                    else:
                        count_read(context, command, argv, reply)
                elif keyspace.waiters.by_token and not context.in_transaction:
                    self._serve()
                self.commands += counts_calls
            elif role is BEGIN:
                self.enter_transaction(inside=True)
                reply = OK
                queue_start = position + 1
            else:
                self.enter_transaction(inside=False)
                reply = replies[queue_start:]
                replies[queue_start:] = [QUEUED] * len(reply)
                if self.fence is not None and any(map(errors.is_read_only, reply)):
                    reply = errors.exec_read_only()
            replies.append(reply)
            ended = monotonic_ns()
            took = ended - started
            started = ended
            if counts_calls:
                command.statistics.calls += 1
                command.statistics.nanoseconds += took
                command.statistics.latency_buckets[took.bit_length()] += 1
            if took >= slow_ns and self.on_slow is not None:
                self.on_slow(recipient_at(recipients, position), command, argv, took)
        if cache.is_urgent:
            cache.trim()
        return replies

    def _execute_as_run(self, owner: object, command: Command, argv: list[bytes], database: int) -> list[Reply]:
        """Execute one call with keyspace events, slot statistics, growth tracking and the check of its database."""
        if command.kind is _DATA_WRITE:
            return self._write(command, [argv], database, [(owner, 1)])
        return self.read([(owner, 1)], command, [argv], database)

    def _free_ahead(self, command: Command, argvs: list[list[bytes]], database: int) -> None:
        """Free about as much garbage as some writes will allocate. Otherwise a loop that overwrites one key with large
        copies outruns lazy freeing."""
        context = self.write_context
        if command.growth is not None and self.keyspace.undo_log is None and database < self.keyspace.limit:
            context.select(database)
            self.keyspace.lazy_free.free_some(sum([command.growth.bytes_for(context, argv) for argv in argvs]) // 8)

    def _run(
        self, context: Context, command: Command, argvs: list[list[bytes]], database: int, recipients: Recipients
    ) -> list[Reply]:
        try:
            context.db = self.keyspace.databases[database]
        except KeyError:  # this is its first use, or there is no such database
            if self.keyspace.maybe_database(database) is None:
                if not command.internal:
                    context.waiter_token = None
                    return self._refuse(command, argvs)
                database = 0  # of the internal commands only REAP uses a database, and it does no harm there
            context.db = self.keyspace.databases[database]
        context.database = database
        if self.interceptor is not None:
            handler, run = self.interceptor[command]
        else:
            handler, run = command.handler, command.run  # type: ignore[assignment]
        if self.event_emitter is not None and (watched := self.event_emitter.maybe_handler(command)) is not None:
            handler, run = (
                (watched, None) if self.interceptor is None else self.interceptor.wrap(command, watched, None)
            )
        monotonic_ns = self._monotonic_ns
        slow_ns = self.slow_ns
        replies: list[Reply] = []
        cache = context.db.cache
        if cache.is_urgent:
            cache.trim()
        first = started = monotonic_ns()
        if context.db.spilled:
            context.db.look_up([key for argv in argvs for key in named_keys(command, argv)])
        if run is not None and len(argvs) > 1 and slow_ns >= RUN_NS:
            try:
                together = run(context, argvs)
            except ColdReadError:
                together = None  # bulk handlers read before they write, so each call can get its own reply
            except Exception as error:  # noqa: BLE001 - see the module's docstring
                together = [self.failed(command, argvs[0], error)] * len(argvs)
            if together is not None:
                if not context.writes:  # the bulk forms of writes answer OK or numbers
                    context.replies.unmetered_bytes -= sum(map(length_hint, together))
                    if context.replies.unmetered_bytes < 0:
                        owners = [owner for owner, count in recipients for _ in range(count)]
                        together = list(map(partial(self.limited, command), owners, together))
                if self.counts_calls:
                    ended = monotonic_ns() - first
                    command.statistics.calls += len(argvs)
                    self.commands += len(argvs)
                    command.statistics.nanoseconds += ended
                    command.statistics.latency_buckets[(ended // len(argvs)).bit_length()] += len(argvs)
                    if self.slots is not None:
                        self.slots.note(command, argvs, ended, together)
                context.waiter_token = None
                self.accesses.note(context, command, argvs, recipients)
                return together
        if command.counts_lookups and self.counts_calls and any(map(command.looked_up, argvs)):
            handler = partial(_count_before, command, handler)
        if command.has_inner_calls and not context.writes:
            for argv in argvs:
                replies.append(self._try_script(recipient_at(recipients, len(replies)), command, argv, database)())
            return replies
        refusals: list[str] = []
        for argv in argvs:
            try:
                reply = handler(context, argv)
                if reply is not OK and type(reply) is not int and reply is not None:
                    size = len(reply) if type(reply) is bytes else _size(command, reply)
                    budget = context.replies
                    budget.unmetered_bytes -= size
                    if budget.unmetered_bytes < 0:
                        _charge(budget, recipient_at(recipients, len(replies)), command, size)
                replies.append(reply)
            except CommandError as error:
                replies.append(error.as_reply())
                refusals.append(error.args[0])
            except Exception as error:  # noqa: BLE001 - see the module's docstring
                replies.append(self.failed(command, argv, error))
            ended = monotonic_ns()
            if ended - started >= slow_ns and self.on_slow is not None and not isinstance(replies[-1], Waiter):
                self.on_slow(recipient_at(recipients, len(replies) - 1), command, argv, ended - started)
            started = ended
            if cache.is_urgent:
                cache.trim()
        if command.growth is not None and command.denies_oom and command.growth.basis not in ALLOCATES_LITTLE:
            self.peak_bytes = max(self.peak_bytes, self.keyspace.memory_bytes())
            self.has_grown = True
        if context.waiter_token is not None and NAMES_WAITER not in command.traits:
            context.waiter_token = None  # the token applied only to this command, whether or not it blocked
        if self.counts_calls:
            if refusals:
                command.statistics.failed_calls += len(refusals)
                self.errors.count_all(refusals)
            took = started - first
            calls = len(argvs)
            command.statistics.calls += calls
            self.commands += calls
            command.statistics.nanoseconds += took
            command.statistics.latency_buckets[(took // calls).bit_length()] += calls
            if self.slots is not None:
                self.slots.note(command, argvs, took, replies)
        self.accesses.note(context, command, argvs, recipients)
        return replies

    def limited(self, command: Command, owner: object, reply: Reply) -> Reply:
        """Charge a reply to its owner. Returns it, or an error if it exceeds the reply budget."""
        return reply if self._fits(command, owner, reply) else self.failed(command, [], too_large(command))

    def _fits(self, command: Command, owner: object, reply: Reply) -> bool:
        return command.keeps_reply or self.read_context.replies.admits(owner, _size(command, reply))

    def _refuse(self, command: Command, argvs: list[list[bytes]]) -> list[Reply]:
        """Reject commands for a database beyond the replicated limit, sent by a node with different settings."""
        error = CommandError(errors.DB_INDEX_OUT_OF_RANGE)
        return [self.failed(command, argv, error) for argv in argvs]

    def apply_batch(self, batch: Batch, header: EntryHeader) -> list[list[Reply]]:
        """Execute a batch with its entry's header and return the replies of each run."""
        self.begin(header)
        if self.read_context.clock_ms == header.time_ms:
            return self.execute_items(batch.items)
        count = batch.items_at_entry_time()
        clock_ms = self.read_context.clock_ms
        self.read_clock.set_clock(header.time_ms)
        try:
            replies = self.execute_items(batch.items[:count])
        finally:
            self.read_clock.set_clock(clock_ms)
        return replies + self.execute_items(batch.items[count:]) if count < len(batch.items) else replies

    def execute_items(self, items: list[Run]) -> list[list[Reply]]:
        """Execute the items of a batch at the current time, and return the replies of each."""
        if self.recorder is not None:
            self.recorder.count_items(items)
        replies: list[list[Reply]] = []
        for command, argvs, database, recipients in items:
            if not isinstance(command, Command):
                if isinstance(command, Mixed):
                    replies.append(self.execute(recipients, command.commands, argvs, database))
                elif isinstance(command, Transaction):
                    replies.append([self.transaction(recipients[0][0], command)])
                else:
                    replies.append(command.repeat())
            elif command.kind is _DATA_WRITE:
                replies.append(self._write(command, argvs, database, recipients))
            else:
                replies.append(self.read(recipients, command, argvs, database))
        return replies

    def transaction(self, owner: object, transaction: Transaction) -> Reply:
        """Execute a transaction and return the EXEC reply."""
        if is_refused := self.fence is not None and any(map(Fence.refuses, transaction.commands())):
            # Its logged steps still pass through the fence, as they do at the other replicas.
            logged = [step for step in transaction.steps if step.command and step.command.kind is _DATA_WRITE]
            transaction = Transaction(logged)
        replies: list[Reply] = []
        self.enter_transaction(inside=True)
        self.exec_time_us = 0
        try:
            steps = self._scripts_first(owner, transaction) if transaction.may_leave_shard else transaction.steps
            for command, argv, database, answer in steps:
                if command is None:
                    replies.append(answer())
                else:
                    replies += self._execute_as_run(owner, command, argv, database)
        finally:
            self.exec_time_us = None
        self.enter_transaction(inside=False)
        return errors.exec_read_only() if is_refused else replies

    def enter_transaction(self, *, inside: bool) -> None:
        """Enter or leave a transaction. On leaving, serve the blocked commands whose keys it has made ready."""
        self.write_context.in_transaction = self.read_context.in_transaction = inside
        self.write_context.waiter_token = None
        if not inside and self.keyspace.waiters.by_token:
            self._serve()

    def apply_logged(self, header: EntryHeader, runs: list[LoggedRun]) -> None:
        """Apply an entry that has no local client, on a follower or during replay."""
        self.begin(header)
        self.apply_runs(runs)

    def apply_runs(self, runs: list[LoggedRun]) -> list[Reply]:
        """Apply runs of such an entry. Returns a reply for each call except MULTI and EXEC."""
        if self.recorder is not None:
            self.recorder.count_runs(runs)
        self.counts_calls = False
        self.write_context.tally = _UNCOUNTED
        replies: list[Reply] = []
        commands: list[Command] = []  # consecutive single writes, which execute as mixed calls
        calls: list[list[bytes]] = []
        selected = 0
        for database, argvs in runs:
            command = self._table.lookup_run(argvs) if len(argvs) == 1 and len(argvs[0]) > 1 else None
            if command is not None and (command.role is not WRITE or self.write_context.waiter_token is not None):
                command = None
            if commands and (command is None or database != selected):
                replies += self.execute([], commands, calls, selected)
                commands = []
                calls = []
            if command is None:
                replies += self._apply_run(argvs, database)
            else:
                commands.append(command)
                calls += argvs
                selected = database
                self.followed += len(argvs[0]) // 2  # an MSET stands for many SETs
        if commands:
            replies += self.execute([], commands, calls, selected)
        self.counts_calls = True
        self.write_context.tally = self.tally
        return replies

    def repeat_read(self, argv: list[bytes], database: int) -> Reply:
        """Execute a read of a reply plan at the entry's time. It is not counted, and never blocks."""
        context = self.read_context
        command = self._logged(argv)
        if database >= self.keyspace.limit:
            return CommandError(errors.DB_INDEX_OUT_OF_RANGE)
        context.select(database)
        saved = context.tally, context.clock_ms, context.in_transaction
        context.tally = _UNCOUNTED
        context.clock_ms = context.now_ms
        context.in_transaction = True
        try:
            return invoke(context, command, argv)
        finally:
            context.tally, context.clock_ms, context.in_transaction = saved

    def _apply_run(self, argvs: list[list[bytes]], database: int) -> list[Reply]:
        if argvs[0] in _MARKS:
            self.enter_transaction(inside=argvs[0] == MULTI)
            return []
        command = self._logged(argvs[0])
        if "|" in command.name and len(argvs) == 1:
            return self.write(None, command, argvs, database)
        if "|" not in command.name and all(map(command.accepts, set(map(len, argvs)))):
            self.followed += len(argvs) if len(argvs) > 1 else len(argvs[0]) // 2
            token = self.write_context.waiter_token
            replies = self.write(None, command, argvs, database)
            if token is not None and command.blocking and not isinstance(replies[0], Waiter):
                # The client may be connected here, and the leader it was forwarded to may have failed.
                self.write_context.served.append((token, replies[0]))
            return replies
        return [self.write(None, self._logged(argv), [argv], database)[0] for argv in argvs]

    def abort_entry(self) -> None:
        """Reset the execution state after an entry was interrupted."""
        self.counts_calls = True
        self.write_context.tally = self.tally
        self.write_context.in_transaction = self.read_context.in_transaction = False

    def _logged(self, argv: list[bytes]) -> Command:
        try:
            return self._table.lookup_logged(argv)
        except CommandError as error:
            raise StorageError(
                f"the log contains a command from a newer version ({error.text}); upgrade this node"
            ) from error

    def begin(self, header: EntryHeader) -> None:
        """Use this entry's timestamp, seed and feature level for the following commands."""
        self.write_context.begin(header.time_ms, header.seed, header.level)
        self.read_clock.set_state(header.time_ms)

    # Scripts.

    def _scripts_first(self, owner: object, transaction: Transaction) -> list[TransactionStep]:
        """Run a read-only transaction's scripts ahead of its other steps, so that nothing has been counted if one
        leaves the shard. Those of any other transaction were replaced during speculation."""
        steps = [*transaction.steps]
        for at, (command, argv, database, _) in enumerate(steps):
            if command is not None and command.has_inner_calls:
                steps[at] = TransactionStep(None, argv, database, self._try_script(owner, command, argv, database))
        return steps

    def _try_script(self, owner: object, command: Command, argv: list[bytes], database: int) -> Callable[[], Reply]:
        """Run a read-only script. Returns a function that counts it and gives its reply. Raises LeftShard."""
        self.script_caller = owner
        tally = self.new_tally()
        started_ns = self._monotonic_ns()
        try:
            reply = self.try_read(command, argv, database, tally)
        finally:
            self.script_caller = None
        if not self._fits(command, owner, reply):
            reply = too_large(command)
        return partial(self.count_script, owner, command, argv, reply, self._monotonic_ns() - started_ns, tally)

    def script_time_us(self, now_us: int) -> int:
        """The TIME of a script that first asks at `now_us`. The scripts of one EXEC share theirs."""
        if self.exec_time_us == 0:
            self.exec_time_us = now_us
        return self.exec_time_us or now_us

    # Blocked commands.

    def take_served(self) -> list[tuple[int, Reply]]:
        """Return (token, reply) for each blocked command completed since the last call."""
        served = self.write_context.served
        self.write_context.served = []
        return served

    def _serve(self) -> None:
        """Retry the commands blocked on touched keys. The selected database stays the same."""
        waiters = self.keyspace.waiters
        context = self.write_context
        selected = context.database, context.db
        places = deque(waiters.take_touched().items())
        while places:
            place, groups = places.popleft()
            self.write_context.select(place[0])
            scan = QueueScan(context, place[1], has_changed=groups is None) if waiters.placeholders else None
            for waiter in waiters.at(place, groups if context.level >= SHARED_WAITS else None):
                if scan is not None and (action := scan.action_for(waiter)) is not Action.RETRY:
                    if action is Action.WAKE:
                        self.write_context.served.append((waiter.token, waiter))
                        if not waiter.consumes and context.level >= SHARED_WAITS:  # or every write would wake it again
                            self.keyspace.remove_waiter(waiter.token)
                            waiters.take_touched()  # it has delayed nobody
                    continue
                reply = self._retry(waiter, place[1])
                touched = waiters.take_touched()
                if reply is not STILL_WAITING:
                    self.keyspace.remove_waiter(waiter.token)
                    self.write_context.served.append((waiter.token, reply))
                    places += touched.items()
        context.database, context.db = selected

    def _retry(self, waiter: Waiter, key: bytes) -> Reply:
        context = self.write_context
        if value_of_type(context, key, waiter.type_name) is None:
            if not waiter.needs_key:
                return STILL_WAITING
            if not context.follows_redis_8():
                return missing_stream_error(context, key)
        command = self._table.lookup_logged(waiter.argv)
        handler = (self.event_emitter and self.event_emitter.maybe_handler(command)) or command.handler
        assert handler is not None
        if self.interceptor is not None:
            handler, _ = self.interceptor.wrap(command, handler, None)
        context.serving = key
        try:
            reply = handler(context, waiter.argv)
            self.accesses.note(context, command, [waiter.argv], ())
            return self.limited(command, waiter.token, reply)
        except Exception as error:  # noqa: BLE001 - see the module's docstring
            return self.failed(command, waiter.argv, error)
        finally:
            context.serving = None

    # Statistics.

    def failed(self, command: Command, argv: list[bytes], error: Exception) -> CommandError:
        """Like `error_reply`, but also count the error."""
        reply = error_reply(command, argv, error)
        if self.counts_calls:
            command.statistics.failed_calls += 1
            self.errors.count(reply.text)
        return reply

    def new_tally(self) -> Tally:
        """A tally for calls that may be run again."""
        return Tally([] if self.emits_misses else None)

    def publish(self, tally: Tally, reply: Reply = None) -> None:
        """Add a final run's tally to the statistics and emit its events. `reply` is that of its script."""
        self.tally.hits += tally.hits
        if tally.misses:
            self.tally.misses += tally.misses
            if tally.missed_keys and self.event_emitter is not None:
                self.event_emitter.emit_misses(tally.missed_keys)
        for command, calls in tally.calls.items():
            command.statistics.forwarded_calls += calls
        if tally.last_error:
            for (failed, code, is_rejection), count in tally.errors.items():
                self.errors.count(f"{code} ", count)
                if failed is not None and is_rejection:
                    failed.statistics.rejected_calls += count
                elif failed is not None:
                    failed.statistics.failed_calls += count
            if isinstance(reply, CommandError) and reply.text.startswith(tally.last_error):
                self.errors.count(reply.text, -1)  # it is also counted as the script's reply

    def count_calls(self, command: Command, argvs: list[list[bytes]], replies: list[Reply], took_ns: int) -> None:
        """Count and time a run of clients' calls that were executed by `invoke` or as scripts."""
        command.statistics.calls += len(argvs)
        command.statistics.nanoseconds += took_ns
        command.statistics.latency_buckets[(took_ns // len(argvs)).bit_length()] += len(argvs)
        for error in compress(replies, map(isinstance, replies, repeat(CommandError))):
            self.failed(command, [], error)
        if self.slots is not None:
            self.slots.note(command, argvs, took_ns, replies)

    def count_script(
        self, owner: object, command: Command, argv: list[bytes], reply: Reply, took_ns: int, tally: Tally
    ) -> Reply:
        """Account for the final run of a single script, and return its reply."""
        if self.counts_calls:
            self.count_calls(command, [argv], [reply], took_ns)
            self.publish(tally, reply)
        if took_ns >= self.slow_ns and self.on_slow is not None:
            self.on_slow(owner, command, argv, took_ns)
        return reply


def _count_before(command: Command, handler: Handler, context: Context, argv: list[bytes]) -> Reply:
    count_keys(context, command, argv)
    return handler(context, argv)


def _size(command: Command, reply: Reply) -> int:
    return reply_bytes(reply, is_regular=not command.has_inner_calls)


def _charge(budget: ReplyBudget, owner: object, command: Command, size: int) -> None:
    """Charge a reply to its owner. Raises CommandError if it does not fit."""
    if not (command.keeps_reply or budget.charge(owner, size)):
        raise too_large(command)


def too_large(command: Command) -> CommandError:
    """The error that replaces a reply which exceeds the reply budget."""
    return CommandError(TOO_LARGE_AFTER_WRITE if command.kind is Kind.DATA_WRITE else TOO_LARGE)


def recipient_at(recipients: Recipients, position: int) -> object:
    """The owner that gets the reply at a position of a run."""
    for owner, count in recipients:
        if position < count:
            return owner
        position -= count
    return None
