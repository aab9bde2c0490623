"""Dispatches client commands within one shard.

A session's commands take effect in order:

* A read executes immediately if the session has nothing pending.
* A write joins the shard's open batch, and a segment reserves the position of its reply.
* A read after such a write joins the same batch, unlogged, and executes in sequence.
* A session command executes immediately; its reply is queued behind the pending ones.
* A command that blocks, or would affect how earlier replies are encoded or sent (HELLO, RESET, CLIENT REPLY), waits in
  the backlog with all later commands until no replies are pending.

`route` handles a chunk that `Admission.admit_run` admits as one run, and is deliberately flat. A chunk of different
commands goes to `_dispatch_mixed`. What remains is dispatched call by call, and any call that is not an admitted data
command goes through the resolver to `dispatch_resolved`. All paths give the same replies, and reach the shard only
through `ShardAccess`.

A pipeline of different commands is dispatched as one unit (`shard.mixed`). The reads before the first write execute at
once, and the other calls join the open batch as one item. A complete transaction is among them, and leaves no state in
the session. Calls that might be rejected are dispatched singly.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Iterator
from functools import partial
from itertools import chain, groupby, islice
from operator import itemgetter

from redraft.commands import errors
from redraft.commands.command import Command, Kind
from redraft.commands.traits import EXECUTES_QUEUE, NOT_QUEUED, SELECTS, STATELESS, WALKS_VALUES
from redraft.commands.unfinished import Unfinished
from redraft.error_codes import NO_LEADER
from redraft.errors import CommandError
from redraft.node.admission.access_control import AccessDeniedError
from redraft.node.base.events import Event
from redraft.node.base.read_permit import PermitKind, ReadPermit
from redraft.node.base.state import ShardState
from redraft.node.dispatch.read_batcher import ReadBatcher
from redraft.node.dispatch.resolver import Destination, Resolved, Resolver
from redraft.node.dispatch.transaction_plan import REQUEUED_EXEC, Queued, database_after
from redraft.node.local_replica import LocalReplica
from redraft.node.replica.access.lock_gate import Refusal
from redraft.node.replica.memory.write_quota import Verdict
from redraft.node.resources import NodeResources
from redraft.node.scripts.linked_calls import speculative_form
from redraft.node.sessions.batching import encode_returned
from redraft.node.sessions.origin import SessionKind
from redraft.node.sessions.session import Session
from redraft.node.sessions.time_slices import CHECK_INTERVAL_NS, MAX_READS_PER_CHECK, PIECE_BYTES, walk_ns
from redraft.resp.encoder import encode, encode_all
from redraft.resp.reply import QUEUED
from redraft.shard.entry import pack_all
from redraft.shard.mixed import Mixed

log = logging.getLogger("redraft.node")

READ = Kind.DATA_READ  # an enum member lookup costs as much as a call
LEADER = PermitKind.LEADER

REPLIES_PER_CHECK = 64
"""Number of replies between checks of a client's output buffer size."""
MAX_PACKED = 1000
"""Maximum length of a run of writes that is re-encoded to be logged as a unit."""
HTTP = (b"post", b"host:")
"""Command names that indicate an HTTP request."""
_NAME = itemgetter(0)
MAX_TRANSACTION_CALLS = 1000
"""A longer transaction is queued in its session."""
MAX_MIXED_BYTES = 4 * PIECE_BYTES
"""Larger writes are batched one by one, so that the batch can close between them."""


def skip(rest: Iterator[object], count: int) -> None:
    """Advance an iterator by `count` items."""
    next(islice(rest, count, count), None)


def _maybe_packed(commands: list[list[bytes]]) -> bytes | None:
    """Encode an inline or backlogged run as RESP; None for a single command or an oversized run."""
    if not 1 < len(commands) <= MAX_PACKED or sum(map(len, chain.from_iterable(commands))) > PIECE_BYTES:
        return None
    return pack_all(commands)


class Dispatcher:
    """Dispatches commands to the shard or to session command handlers."""

    route_as_follower: Callable[[Session, list[list[bytes]], bytes | None], None]
    """Takes the commands that this node may not execute as the leader: `FollowerDispatch.route`."""

    def __init__(
        self, node: NodeResources[ShardState], state: LocalReplica, read_batcher: ReadBatcher, resolver: Resolver
    ) -> None:
        self._node = node
        self._state = state
        self._shard = state.shard
        self._access = state.access
        self._may_execute = state.access.check.allows
        self._locks = state.access.locks
        self._unlocked: list[list[bytes]] | None = None
        """The commands that have just passed the lock gate."""
        self._cold_databases = state.shard.keyspace.cache.cold_databases
        self._admit_run = node.policy.admission.admit_run
        self._admit_in_multi = node.policy.admission.admit_in_multi
        self._blocking = state.blocking
        self._busy = node.scripting.busy
        self._read_batcher = read_batcher
        self._registry = node.registry
        self._recorder = node.stats.recorder
        self._level_wait = node.policy.level_wait
        self._admit_prefix = node.policy.admission.admit_prefix
        self._pause = node.clients.pause
        self._quota = state.quota
        self._resolver = resolver
        self._memory_quota = state.memory_quota
        self._scripts = state.scripts
        self._session_commands = state.session_commands
        self._statistics = node.stats.counters
        self._slices = node.clients.slices
        self._watches = state.watches
        self.misrouted: Event[[Session, list[list[bytes]]]] = Event()
        """Commands arrived with a key that this shard does not own."""

    def route(
        self, session: Session, commands: list[list[bytes]], packed: bytes | None, permit: ReadPermit | None
    ) -> None:
        """Dispatch a session's commands in order; those that must wait go to its backlog.

        `packed` is their `entry.pack` encoding, if available. Without a `permit`, data commands take the follower
        path. Raises StalePermitError.
        """
        if session.backlog or session.blocked is not None:
            session.defer(commands)
            return
        if self._state.cache_epoch != self._node.cache_epoch:
            self._state.refresh()
        if permit is None or not self._may_execute(session, commands, permit):
            self._state.activate()
            if permit is None or (permit.kind is LEADER and not self._state.holds_lease):
                self.route_as_follower(session, commands, packed)
            else:
                self.misrouted.emit(session, commands)
            return
        if self._locks.is_active and commands and self._awaits_locks(session, commands, permit):
            return
        if self._cold_databases and commands and self._awaits_values(session, commands, permit):
            return
        command = self._admit_run(session, commands)
        if command is None or command.is_unbatched:
            if command is not None and command.is_speculative and not self._watches.watchers:
                self._route_scripts(session, command, commands)
            elif command is None and len(commands) > 1:
                self._state.activate()
                if (done := self._dispatch_mixed(session, commands, 0, packed)) < len(commands):
                    self._route_each(session, None, commands, permit, done)
            elif commands and (len(commands) > 1 or not self.transaction_step(session, command, commands[0], permit)):
                self._route_each(session, command, commands, permit)
            return
        session.last_command = command
        if command.kind is READ:
            if session.segments:
                self._route_each(session, command, commands, permit)
            elif len(commands) > 1 and len(commands) > self._slices.reads_until_check(command):
                self._read_long_run(session, command, commands, permit)
            elif self._registry.should_batch_reads and permit.kind is LEADER:
                self._read_batcher.enqueue(session, commands, command)
            elif replies := self._access.read([(session, len(commands))], command, commands, session.database):
                session.out.append(encode_all(replies, session.protocol))
            else:
                self._route_each(session, command, commands, permit)
            return
        if command.may_be_noop and self._answer_noops(session, command, commands):
            return
        self._state.activate()
        if (
            self._watches.watchers
            or (packed is None and (packed := _maybe_packed(commands)) is None)
            or (
                command.denies_oom
                and self._shard.batch.logged_bytes + len(packed) >= self._memory_quota.remaining_bytes
            )
        ):
            self._route_each(session, command, commands, permit)
            return
        if command.growth is not None and self._divert_writes(session, command, commands, permit):
            return
        if len(commands) > 1 and len(commands) > (limit := self._slices.max_calls(command)):
            self._slices.preempt(session, commands[limit:])
            commands = commands[:limit]
            packed = pack_all(commands)
        self._access.write(session, command, commands, packed)

    def _awaits_locks(self, session: Session, commands: list[list[bytes]], permit: ReadPermit) -> bool:
        """Whether some commands must wait for locks. If so, the ones before them have been dispatched."""
        if commands is self._unlocked or (count := self._access.gate.admit(session, commands)) == len(commands):
            return False
        if count is Refusal.SHARED:
            session.out.append(encode_returned(len(commands)))
        elif count is Refusal.OVERDUE:
            self._time_out(session, commands)
        elif count:
            self._route_prefix(session, commands[:count], commands[count:], permit)
        else:
            session.defer(commands)
        return True

    def _awaits_values(self, session: Session, commands: list[list[bytes]], permit: ReadPermit) -> bool:
        """Whether some commands must wait for cold values. If so, the ones before them have been dispatched."""
        count = self._access.prefetch.admit(session, commands)
        if count is None:
            self._time_out(session, commands)
            return True
        if count >= len(commands):
            return False
        if not count:
            session.defer(commands)
            return True
        session.prefetched = commands[0], count
        self._route_prefix(session, commands[:count], commands[count:], permit)
        return True

    def _time_out(self, session: Session, commands: list[list[bytes]]) -> None:
        """Fail the first command without executing it, and leave the rest for later."""
        error = CommandError(NO_LEADER)
        self._statistics.errors.count(error.text)
        session.defer(commands[1:])
        self.refuse(session, commands[0], error)
        session.last_command = self._node.table.maybe_called(commands[0])
        self._registry.unblock(session, error)

    def _route_prefix(
        self, session: Session, prefix: list[list[bytes]], rest: list[list[bytes]], permit: ReadPermit
    ) -> None:
        """Dispatch commands that have passed the lock gate, and leave the rest for later."""
        self._unlocked = prefix
        self.route(session, prefix, None, permit)
        self._unlocked = None
        if session.is_blocked():
            session.defer(rest)
        elif not (session.closed or session.close_after_reply):
            self._slices.preempt(session, rest)

    def _route_each(
        self, session: Session, run: Command | None, commands: list[list[bytes]], permit: ReadPermit, start: int = 0
    ) -> None:
        """Dispatch the commands from `start`, one by one unless they qualify as mixed calls. `run` is their common
        command if they were admitted as a run."""
        self._state.activate()
        access = self._access
        admit_run = self._admit_run
        slices = self._slices
        command = None
        check_at = REPLIES_PER_CHECK
        mixed_at = 1 if run is None else len(commands)
        rest = enumerate(commands[start:], start)
        for position, argv in rest:
            if position:
                if slices.is_exhausted():
                    self._slices.preempt(session, commands[position:])
                    return
                if position >= check_at:
                    if self.enforce_output_limit(session):
                        return
                    check_at = position - position % REPLIES_PER_CHECK + REPLIES_PER_CHECK
            command = run or admit_run(session, [argv])
            if position >= mixed_at and command is not None and command.role is not None:
                count = self._dispatch_mixed(session, commands, position, None)
                if count < 2:
                    mixed_at = check_at  # classifying is wasted on this part of the pipeline
                if count:
                    skip(rest, count - 1)
                    command = None
                    continue
            if command is not None and not command.is_unbatched:
                if command.kind is READ:
                    if replies := access.read([(session, 1)], command, [argv], session.database, session):
                        session.out.append(encode(replies[0], session.protocol))
                    continue
                if not (command.denies_oom and self._shard.batch.logged_bytes >= self._memory_quota.remaining_bytes):
                    if command.growth is None:
                        access.write(session, command, [argv])
                        slices.charge(command)
                    elif not self._write(session, command, argv):
                        session.defer(commands[position:])
                        return
                    continue
            elif (
                command is not None
                and command.is_speculative
                and self._may_batch_script(session)
                and not (self._watches.watchers or self._memory_quota.may_be_full())
            ):
                access.write(session, command, [argv])
                slices.charge(command)
                continue
            if session.multi is None or not self.transaction_step(session, None, argv, permit):
                found = self._resolver.resolve(session, argv, may_serve=True)
                if not self.dispatch_resolved(session, found, argv, permit):
                    session.defer(commands[position:])
                    return
            if session.is_blocked():
                session.defer(commands[position + 1 :])
                return
            if command is not None and STATELESS in command.traits and position + 1 < len(commands):
                skip(rest, self.answer_repeats(session, command, commands, position + 1))
        if command is not None:
            session.last_command = command

    def transaction_step(
        self, session: Session, command: Command | None, argv: list[bytes], permit: ReadPermit | None
    ) -> bool:
        """Dispatch MULTI, a queued data command or EXEC if nothing can reject or delay it. Returns whether it did.
        `command` is the result of `admit_run`."""
        if session.multi is not None:
            command = self._admit_in_multi(session, argv, self._memory_quota)
        if command is None or command.role is None:
            return False
        session.last_command = command
        if NOT_QUEUED not in command.traits:
            session.queue(command, argv)
            session.answer(QUEUED)
        elif session.segments or (session.multi and self._resolver.barrier.concerns(session)):
            return False
        else:
            self._state.activate()
            self._busy.caller = session.id
            is_counted = argv is not REQUEUED_EXEC
            session.reply(self._session_commands.execute(session, command, argv, permit, is_counted=is_counted))
        return True

    def _answer_noops(self, session: Session, command: Command, commands: list[list[bytes]]) -> bool:
        """Execute a run of writes as reads if they would change nothing. Returns whether it did."""
        if session.segments or not self._shard.needs_no_entry(command, commands, session.database):
            return False
        if replies := self._access.read([(session, len(commands))], command, commands, session.database):
            session.out.append(encode_all(replies, session.protocol))
        return replies is not None

    def _divert_writes(
        self, session: Session, command: Command, commands: list[list[bytes]], permit: ReadPermit
    ) -> bool:
        """Dispatch a run of writes that cannot be logged as they are, and return True. Otherwise only reserve memory
        for one time slice of them."""
        limit = self._slices.max_calls(command)
        verdict = self._quota.admit_run(command, commands[:limit], session.database)
        if verdict is Verdict.FOLLOW:
            if len(commands) > limit:
                self._slices.preempt(session, commands[limit:])
            self._access.write(session, speculative_form(command), commands[:limit])
        elif verdict is not Verdict.LOG:
            self._route_each(session, command, commands, permit)
        return verdict is not Verdict.LOG

    def _may_batch_script(self, session: Session) -> bool:
        """Calls in a later batch would prevent deferring the session's earlier scripts (`time_slices`)."""
        return not (session.segments and self._shard.scripts_wait_ahead())

    def _route_scripts(self, session: Session, command: Command, commands: list[list[bytes]]) -> None:
        """Add a run of scripts to the open batch."""
        if session.segments and self._shard.scripts_wait_ahead():  # see `_may_batch_script`
            session.defer(commands)
            return
        is_pipeline = len(commands) > 1 and not session.forwarding.has_shared_scripts
        if is_pipeline and len(commands) > (limit := self._slices.max_calls(command)):
            if not self._recorder.monitors:  # a call that MONITOR has shown cannot be returned
                limit = max(limit, self._slices.returnable_scripts(session, command, len(commands)))
            self._slices.preempt(session, commands[limit:])
            commands = commands[:limit]
        self._state.activate()
        self._access.write(session, command, commands)
        session.last_command = command

    def _read_long_run(
        self, session: Session, command: Command, commands: list[list[bytes]], permit: ReadPermit
    ) -> None:
        """Execute a run of reads in parts, until the session's time slice ends."""
        position = 0
        count = self._slices.reads_until_check(command)
        while position < len(commands):
            if position:
                if self.enforce_output_limit(session):
                    return
                if self._slices.is_exhausted():
                    self._slices.preempt(session, commands[position:])
                    return
            part = commands[position : position + count]
            began_ns = self._node.clock.monotonic_ns()
            replies = self._access.read([(session, len(part))], command, part, session.database)
            if replies is None:
                self._route_each(session, command, commands[position:], permit)
                return
            session.out.append(encode_all(replies, session.protocol))
            position += count
            count = self._slices.adapt_reads_until_check(count, began_ns)

    def enforce_output_limit(self, session: Session) -> bool:
        """Close a session whose replies in this tick alone exceed client-output-buffer-limit. Returns whether it did.
        For a proxy session, the client's node enforces the limit."""
        if session.kind is SessionKind.PROXY:
            return False
        limit = self._node.settings.output_limit_normal.hard_bytes
        size = sum(map(len, session.out)) if limit else 0
        if size <= limit or session.killed:
            return session.killed
        self._node.log_throttle.warning(
            log,
            session.host,
            "disconnected client %s: output buffer limit exceeded with %d bytes of replies in one tick",
            session.address,
            size,
        )
        session.kill()
        session.out.clear()
        return True

    def answer_repeats(self, session: Session, command: Command, commands: list[list[bytes]], start: int) -> int:
        """Answer the calls from `start` that repeat a stateless command, such as PING. Returns their number. Stops
        before the position at which the caller next checks the output buffer."""
        candidates = commands[start : start + -start % REPLIES_PER_CHECK]
        if not candidates or candidates[0][0] != commands[start - 1][0]:
            return 0
        run = list(next(groupby(candidates, _NAME))[1])
        if self._admit_run(session, run) is not command:
            return 0
        for argv in run:
            session.answer(self._session_commands.execute(session, command, argv, None))
        return len(run)

    def dispatch_resolved(
        self, session: Session, found: Resolved, argv: list[bytes], permit: ReadPermit | None
    ) -> bool:
        """Carry out the resolver's decision for a local command. Returns False if it must wait in the backlog."""
        self._busy.caller = session.id
        where, command, error = found
        if error is not None:
            if command is None and argv[0].lower() in HTTP:
                self._refuse_http(session)
                return True
            self._statistics.errors.count(error.text)
            session.reply(self.refuse(session, argv, error))
            return True
        if command is None:
            return where is Destination.IGNORED  # otherwise deferred
        if where is Destination.LEVEL_UNKNOWN:
            self._level_wait.defer(session)
            return False
        if where is Destination.UNROUTED:
            self._slices.preempt(session)
            return False
        if where is Destination.COMMITTING:
            if session.unapplied_commits:
                self._registry.await_commits(session)
            else:
                self._resolver.barrier.wait(session)
            return False
        if where is Destination.PAUSED:
            self._pause.defer(session)
            return False
        if session.multi is not None and NOT_QUEUED not in command.traits:
            session.queue(command, argv)
            session.reply(QUEUED)
            return True
        if command.kind is Kind.SESSION:
            is_counted = argv is not REQUEUED_EXEC  # which was counted and shown when the client sent it
            session.reply(self._session_commands.execute(session, command, argv, permit, is_counted=is_counted))
            if not is_counted:
                return True
        elif where is Destination.NO_DATA:
            self._recorder.feed_monitors(session, command, argv)
            run = partial(self._scripts.run_without_data, command)
            session.reply(self._session_commands.execute(session, command, argv, None, handler=run))
            return True
        elif permit is None:
            raise AssertionError(f"{command.name} needs data, which this node does not serve")
        elif command.is_scripting:
            self._read_batcher.execute()  # a script may take long
            self._busy.caller = session.id  # other clients' commands may just have been dispatched
            self._recorder.feed_monitors(session, command, argv)  # before the commands that the script calls
            if command.kind is READ and (not session.segments or self._scripts.handover.is_enabled):
                session.reply(self._scripts.handover.read(session, command, argv))
            else:
                (self._write if command.kind is Kind.DATA_WRITE else self._read)(session, command, argv)
            return True
        elif command.blocks(argv):
            if command.growth and (error := self._quota.admit_blocking(command, argv, session.database)):
                return self.dispatch_resolved(session, Resolved(Destination.REFUSED, command, error), argv, permit)
            if command.kind is READ and self._access.defer_blocking_read(session, command, argv):
                return False
            self._blocking.start(session, command, argv)
        elif command.kind is Kind.DATA_WRITE:
            if not self._write(session, command, argv):
                return False
        else:
            self._read(session, command, argv)
        self._recorder.feed_monitors(session, command, argv)
        return True

    def _refuse_http(self, session: Session) -> None:
        """Disconnect a client that sends HTTP, most likely a browser driven by a web page (server.c,
        processCommand)."""
        self._node.log_throttle.warning(
            log, "",
            "disconnected client %s: HTTP request (POST or Host:) on the RESP port; this may be a cross-protocol "
            "attack from a web page",
            session.address,
        )  # fmt: skip
        session.kill()

    def feed_forwarded(self, session: Session, calls: Queued) -> None:
        """Feed calls to MONITOR clients before they are forwarded. They are not shown again if they come back."""
        if not self._recorder.monitors:
            return
        database = session.database
        for command, argv in calls:
            if SELECTS in command.traits:
                database = database_after(argv, self._state.databases(), database)
            self._recorder.feed_monitors(session, command, argv, database)
        self._recorder.mark_shown(session, [REQUEUED_EXEC, *(argv for _, argv in calls)])

    def refuse(self, session: Session, argv: list[bytes], error: CommandError) -> CommandError:
        """Reject a command and return the error reply. Inside MULTI this marks the transaction as failed. A rejected
        EXEC discards the transaction and returns EXECABORT, even outside MULTI, as in Redis."""
        if isinstance(error, AccessDeniedError):
            error.record()
        if self._resolver.write_order.starts_refusal(session, argv, error):
            self._registry.refuse_queued_writes(session)
        command = self._node.table.maybe_called(argv)
        if command is not None and not command.accepts(len(argv)) and not command.internal:
            self._node.table.reject(command)
            session.last_command = command
        if command is None or EXECUTES_QUEUE not in command.traits:
            session.multi_failed = session.multi is not None
            return error
        self._registry.unwatching.emit(session)
        session.end_multi()
        return errors.exec_aborted_by(error)

    def _write(self, session: Session, command: Command, argv: list[bytes]) -> bool:
        """Put a write into the open batch. Returns False if it must wait for the session's earlier writes."""
        verdict = Verdict.LOG
        if command.growth is not None:
            verdict = self._quota.admit([(command, argv, session.database)], may_wait=bool(session.segments))
            if verdict is Verdict.FOLLOW:
                command = speculative_form(command)
        if verdict is Verdict.WAIT:
            return False
        self._access.write(session, command, [argv], is_metered=verdict is Verdict.TRY)
        self._slices.charge(command, walk_ns(self._shard.keyspace, session, command, argv))
        return True

    def _read(self, session: Session, command: Command, argv: list[bytes]) -> None:
        if WALKS_VALUES in command.traits:
            self._read_in_slices(session, command, argv)
        elif replies := self._access.read([(session, 1)], command, [argv], session.database, session):
            session.reply(replies[0])

    def _read_in_slices(self, session: Session, command: Command, argv: list[bytes]) -> None:
        """Execute a read that may return `Unfinished`, which blocks its session until the reply is complete."""
        context = self._shard.executor.read_context
        context.continues_in = session.protocol
        try:
            replies = self._access.read([(session, 1)], command, [argv], session.database, session)
        finally:
            context.continues_in = 0
        if replies and isinstance(replies[0], Unfinished):
            try:
                replies = [self._node.clients.incremental.answer(session, replies[0].steps, whole=False)]
            except Exception as error:  # noqa: BLE001 - `failed` logs or raises it
                replies = [self._shard.executor.failed(command, argv, error)]
        if replies:
            session.reply(replies[0])

    # Mixed calls. The caller must hold a read permit.

    def _dispatch_mixed(self, session: Session, chunk: list[list[bytes]], start: int, packed: bytes | None) -> int:
        """Dispatch calls from `start`, at most until the time slice and the output buffer must be checked. Returns
        their number, which may be 0. `packed` is the encoding of the whole chunk, if available."""
        if session.segments and self._shard.has_pending_speculation():
            return 0  # the calls that follow a script may have to be withdrawn from the batch
        argvs = chunk[start : start + MAX_READS_PER_CHECK]
        mixed = self._admit_prefix(session, argvs, CHECK_INTERVAL_NS)
        if mixed is None and len(argvs) == MAX_READS_PER_CHECK:
            argvs = chunk[start : start + MAX_TRANSACTION_CALLS]
            mixed = self._admit_prefix(session, argvs, CHECK_INTERVAL_NS)
        if mixed is None:
            return 0
        logged = mixed.logged
        commands = mixed.commands
        if (packed is None or len(packed) > MAX_MIXED_BYTES) and sum(
            map(len, chain.from_iterable(logged))
        ) > MAX_MIXED_BYTES:
            return 0
        if packed is None or logged != chunk:
            packed = pack_all(logged)
        if not self._has_room(packed):
            return 0
        count = len(commands)
        reads = mixed.leading_reads
        if reads:
            done = self._read_mixed(session, commands[:reads], argvs[:reads])
            if done < reads or done == count:
                session.last_command = commands[done - 1]
                return done
            del commands[:reads]
        argvs = argvs[reads:count]
        if mixed.grows and not self._reserve_for_mixed(session, mixed, argvs):
            return reads
        session.last_command = commands[-1]
        self._slices.ends_ns -= mixed.apply_ns
        precedes_script = start + count < len(chunk) and self._is_script(chunk[start + count])
        self._access.write(session, mixed, argvs, packed, precedes_script=precedes_script)
        return count

    def _is_script(self, argv: list[bytes]) -> bool:
        command = self._node.table.lookup_run([argv])
        return command is not None and command.is_speculative

    def dispatch_whole(self, session: Session, argvs: list[list[bytes]], packed: bytes | None) -> bool:
        """Add calls with a write among them to one entry, unless any might wait or be rejected. Returns whether it did.
        The session must be one that does not wait for locks (`Refusal.SHARED`)."""
        access = self._access
        mixed = self._admit_prefix(session, argvs)
        if mixed is None or not mixed.writes or len(mixed.commands) < len(argvs):
            return False
        if access.locks.is_active and access.gate.admit(session, argvs) != len(argvs):
            return False
        if access.prefetch.is_active and any(
            access.prefetch.must_wait(command, [argv], session.database)
            for command, argv in zip(mixed.commands, argvs, strict=True)
        ):
            return False
        if packed is None or mixed.logged != argvs:
            packed = pack_all(mixed.logged)
        if not self._has_room(packed) or (mixed.grows and not self._reserve_for_mixed(session, mixed, argvs)):
            return False
        access.write(session, mixed, [*argvs], packed)
        return True

    def _has_room(self, packed: bytes) -> bool:
        return self._shard.batch.logged_bytes + len(packed) < self._memory_quota.remaining_bytes

    def _read_mixed(self, session: Session, commands: list[Command], argvs: list[list[bytes]]) -> int:
        """Execute reads until the time slice ends, or queue them behind a log entry. Returns their number."""
        count = len(argvs)
        replies = self._access.read(
            [(session, count)], Mixed(commands), argvs, session.database, session, until_ns=self._slices.ends_ns
        )
        if replies is None:
            for command in commands:
                self._slices.charge(command)
            return count
        session.out.append(encode_all(replies, session.protocol))
        return len(replies)

    def _reserve_for_mixed(self, session: Session, mixed: Mixed, argvs: list[list[bytes]]) -> bool:
        """Reserve memory for the writes. Returns whether they are certain to fit."""
        calls = [(command, argv, session.database) for command, argv in zip(mixed.commands, argvs, strict=True)]
        return self._quota.admit(calls, may_wait=True) is Verdict.LOG
