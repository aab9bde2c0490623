"""Dispatches client commands within one shard.

A session's commands take effect in order:

* A read executes immediately if the session has nothing pending.
* A write joins the shard's open batch, and a segment reserves the position of its reply.
* A read after such a write joins the same batch, unlogged, and executes in sequence.
* A session command executes immediately; its reply is queued behind the pending ones.
* A command that blocks, or would affect how earlier replies are encoded or sent (HELLO, RESET, CLIENT REPLY), waits in
  the backlog with all later commands until no replies are pending.

`route` is the fast path and is deliberately flat. If the session (authenticated, no MULTI, …) and the node (no MONITOR,
not paused, not loading) are eligible, a command costs one table lookup and one arity check before its handler.
Everything else takes the slow path, `dispatch_resolved`. Both paths must give the same replies.
"""

from __future__ import annotations

import logging
from collections.abc import Iterator
from functools import partial
from itertools import chain, islice

from redraft.commands import errors
from redraft.commands.command import Command, Kind
from redraft.commands.traits import EXECUTES_QUEUE, NOT_QUEUED, STATELESS
from redraft.errors import CommandError
from redraft.node.admission.session_commands import SessionCommands
from redraft.node.base.events import Event
from redraft.node.base.read_permit import PermitKind, ReadPermit, StalePermitError
from redraft.node.base.state import NodeState, ShardState
from redraft.node.clients.level_wait import LevelWait
from redraft.node.clients.pause import Pause
from redraft.node.clients.registry import SessionRegistry
from redraft.node.clients.scheduler import PIECE_BYTES, Scheduler, walk_ns
from redraft.node.clients.session import ReplyMode, Session
from redraft.node.dispatch.read_batcher import ReadBatcher
from redraft.node.dispatch.resolver import HTTP, Destination, Resolved, Resolver
from redraft.node.replica.blocking import Blocking
from redraft.node.replica.expiry import ActiveExpiry
from redraft.node.replica.memory_quota import MemoryQuota
from redraft.node.replica.watches import Watches
from redraft.node.replica.write_quota import Verdict, WriteQuota
from redraft.node.scripts.busy_script import BusyScript
from redraft.node.scripts.runner import Scripts
from redraft.node.stats.counters import NodeStatistics
from redraft.node.stats.recorder import StatsRecorder
from redraft.resp.encoder import encode, encode_all, encode_error, encode_errors
from redraft.resp.reply import QUEUED
from redraft.shard.batch import Batch
from redraft.shard.entry import pack_all

log = logging.getLogger("redraft.node")

READ, WRITE = Kind.DATA_READ, Kind.DATA_WRITE  # an enum member lookup costs as much as a call
LEADER = PermitKind.LEADER

REPLIES_PER_CHECK = 64
"""Number of replies between checks of a client's output buffer size."""
MAX_PACKED = 1000
"""Maximum length of a run of writes that is re-encoded to be logged as a unit."""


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

    def __init__(
        self,
        node: NodeState[ShardState],
        state: ShardState,
        blocking: Blocking,
        busy: BusyScript,
        read_batcher: ReadBatcher,
        registry: SessionRegistry,
        recorder: StatsRecorder,
        level_wait: LevelWait,
        pause: Pause,
        quota: WriteQuota,
        active_expiry: ActiveExpiry,
        resolver: Resolver,
        memory_quota: MemoryQuota,
        scripts: Scripts,
        session_commands: SessionCommands,
        statistics: NodeStatistics,
        scheduler: Scheduler,
        watches: Watches,
    ) -> None:
        self._node = node
        self._state = state
        self._shard = state.shard
        self._blocking = blocking
        self._busy = busy
        self._read_batcher = read_batcher
        self._registry = registry
        self._recorder = recorder
        self._level_wait = level_wait
        self._pause = pause
        self._quota = quota
        self._reaper = active_expiry
        self._resolver = resolver
        self._memory_quota = memory_quota
        self._scripts = scripts
        self._session_commands = session_commands
        self._statistics = statistics
        self._scheduler = scheduler
        self._watches = watches
        self.permit_missing: Event[[Session, list[list[bytes]], bytes | None]] = Event()
        """Commands arrived that this node may not execute as the leader."""
        """The context passed to session command handlers."""

    def route(
        self, session: Session, commands: list[list[bytes]], packed: bytes | None, permit: ReadPermit | None
    ) -> None:
        """Dispatch a session's commands in order; those that must wait go to its backlog.

        `packed` is their `entry.pack` encoding, if available. Without a `permit`, data commands take the follower
        path. Raises OutdatedPermissionError.
        """
        if session.backlog or session.blocked is not None:
            session.backlog.extend(commands)
            return
        node = self._node
        if permit is None:
            self._state.activate()
            self.permit_missing.emit(session, commands, packed)
            return
        if permit.as_of < session.arrival:
            raise StalePermitError(permit, session.arrival)
        if session.fast_path and node.fast_path and self._route_run(session, commands, packed, permit):
            return
        self._state.activate()
        shard = self._shard
        scheduler = self._scheduler
        memory_quota = self._memory_quota
        by_name = node.table.by_name
        position = after_error = 0
        for argv in (rest := iter(commands)):
            if position and scheduler.is_exhausted():
                session.backlog.extend(commands[position:])
                scheduler.preempt(session)
                return
            position += 1
            if not position % REPLIES_PER_CHECK:
                self._enforce_output_limit(session)
            command = by_name.get(argv[0])
            if (
                command is not None
                and session.fast_path
                and node.fast_path
                and not (command.subcommands or command.is_unbatched)
            ):
                arity = command.arity
                if arity == len(argv) or 0 > arity >= -len(argv):
                    kind = command.kind
                    if kind is READ:
                        due = shard.read_clock.has_newly_expired(command, [argv], session.database)
                        if due or session.segments:
                            batch = self.batch_for_reads(session.database, due=due)
                            shard.add_unlogged(session.segment_for(batch), command, argv, session.database)
                        else:
                            replies = shard.read(session, command, [argv], session.database)
                            session.out.append(encode(replies[0], session.protocol))
                        continue
                    if kind is WRITE and not (
                        command.denies_oom and shard.batch.logged_bytes >= memory_quota.remaining_bytes
                    ):
                        if command.growth is not None:
                            if self._write(session, command, argv):
                                continue
                            session.backlog.extend(commands[position - 1 :])
                            return
                        batch = shard.batch
                        shard.add_write(session.segment_for(batch), command, argv, session.database)
                        scheduler.charge(command)
                        if self._watches.watchers:
                            self._watches.on_batched(command, argv, session.database, batch)
                        continue
            is_isolated = (
                position != after_error and session.fast_path and node.fast_path
            )  # consecutive errors are batched
            if is_isolated and (text := self._resolver.validation_error(session, command, argv)) is not None:
                self._statistics.errors.count(text)
                session.answer_encoded(encode_error(text))
                command, after_error = None, position + 1
                continue
            found = self._resolver.resolve(session, argv, may_serve=True)
            if not self.dispatch_resolved(session, found, argv, permit):
                session.backlog.extend(commands[position - 1 :])
                return
            if session.is_blocked():
                session.backlog.extend(commands[position:])
                return
            if position < len(commands) and (count := self.answer_run(session, found, commands, position)):
                position += count
                if position == len(commands):
                    return
                skip(rest, count)
        if commands and command is not None and not command.subcommands:
            session.last_command = command

    def _route_run(
        self, session: Session, commands: list[list[bytes]], packed: bytes | None, permit: ReadPermit
    ) -> bool:
        """Route a chunk that calls only one command, once or in a pipeline. Returns whether it did.

        A run of writes whose bytes are canonical is logged as those bytes.
        """
        if not commands:
            return True
        command = self._node.table.lookup_run(commands)
        if command is None or command.is_unbatched:
            return command is not None and command.is_speculative and self._route_scripts(session, command, commands)
        size = len(commands)
        shard = self._shard
        if command.kind is READ:
            if session.segments:
                return False
            if (
                self._registry.should_batch_reads
                and permit.right is LEADER
                and (size == 1 or size <= self._scheduler.reads_until_check(command))
            ):
                self._read_batcher.enqueue(session, commands, command)
                session.last_command = command
                return True
            database = session.database
            if shard.read_clock.has_newly_expired(command, commands, database):
                return False
            if size == 1 or size <= self._scheduler.reads_until_check(command):
                session.out.append(encode_all(shard.read(session, command, commands, database), session.protocol))
            else:
                self._read_run(session, command, commands)
        elif command.may_be_noop and not session.segments and shard.needs_no_entry(command, commands, session.database):
            session.out.append(encode_all(shard.read(session, command, commands, session.database), session.protocol))
        else:
            if self._watches.watchers or (packed is None and (packed := _maybe_packed(commands)) is None):
                return False
            if not self._state.is_activated:
                self._state.activate()
            if command.denies_oom and shard.batch.logged_bytes + len(packed) >= self._memory_quota.remaining_bytes:
                return False
            if command.growth is not None:
                calls = [(command, argv, session.database) for argv in commands[: self._scheduler.max_calls(command)]]
                if self._quota.admit(calls, may_wait=True) is not Verdict.LOG:
                    return False
            if size > 1 and size > (most := self._scheduler.max_calls(command)):
                session.backlog.extend(commands[most:])
                self._scheduler.preempt(session)
                commands = commands[:most]
                packed = pack_all(commands)
            shard.add_writes(session.segment_for(shard.batch), command, commands, session.database, packed)
        session.last_command = command
        return True

    def _route_scripts(self, session: Session, command: Command, commands: list[list[bytes]]) -> bool:
        """Add a run of scripts to the batch, unless keys are watched. Returns whether it was handled."""
        if self._watches.watchers:
            return False
        if session.segments and self._shard.scripts_wait_ahead():
            session.backlog.extend(commands)  # batching these would prevent deferring earlier scripts (`scheduler`)
            return True
        if len(commands) > 1 and len(commands) > (most := self._scheduler.max_calls(command)):
            session.backlog.extend(commands[most:])
            self._scheduler.preempt(session)
            commands = commands[:most]
        if not self._state.is_activated:
            self._state.activate()
        self._shard.add_speculative(session.segment_for(self._shard.batch), command, commands, session.database)
        session.last_command = command
        return True

    def _read_run(self, session: Session, command: Command, commands: list[list[bytes]]) -> None:
        """Execute a run of reads until the session's time slice ends."""
        database = session.database
        position, look = 0, self._scheduler.reads_until_check(command)
        while position < len(commands):
            if position:
                if self._enforce_output_limit(session):
                    return
                if self._scheduler.is_exhausted():
                    session.backlog.extend(commands[position:])
                    self._scheduler.preempt(session)
                    return
            run, began_ns = commands[position : position + look], self._node.clock.monotonic_ns()
            session.out.append(encode_all(self._shard.read(session, command, run, database), session.protocol))
            position += look
            look = self._scheduler.adapt_reads_until_check(look, began_ns)

    def _enforce_output_limit(self, session: Session) -> bool:
        """Close a session whose replies in this tick alone exceed client-output-buffer-limit. Returns whether it did.
        For a proxy session, the client's node enforces the limit."""
        if session.is_internal and session.parent is None:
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

    # The slow path.

    def answer_run(self, session: Session, found: Resolved, commands: list[list[bytes]], start: int) -> int:
        """Bulk-answer the commands from `start` that have the same outcome as the previous one (`found`): errors after
        an error, PINGs after a PING. Returns the number answered, at most `REPLIES_PER_CHECK`."""
        node = self._node
        where, command, error = found
        if error is not None and session.reply_mode is ReplyMode.ON:
            following = node.table.lookup_run([commands[start]]) if session.fast_path and node.fast_path else None
            if where is Destination.MOVED and following is not None and following is command:
                texts = self._resolver.redirections(session, following, commands[start : start + REPLIES_PER_CHECK])
            elif following is not None and not following.denies_oom:
                return 0  # skip the scan for an isolated error
            else:
                texts = self._resolver.refusals(session, commands, start, REPLIES_PER_CHECK)
            if count := len(texts):
                self._statistics.errors.count_all(texts)
                session.answer_encoded(encode_errors(texts))
        elif command is not None and STATELESS in command.traits and session.fast_path and node.fast_path:
            count = 0
            for position in range(start, min(start + REPLIES_PER_CHECK, len(commands))):
                argv = commands[position]
                if node.table.by_name.get(argv[0]) is not command or not command.accepts(len(argv)):
                    break
                session.answer(self._session_commands.execute(session, command, argv, None))
                count += 1
        else:
            return 0
        if start // REPLIES_PER_CHECK != (start + count) // REPLIES_PER_CHECK:
            self._enforce_output_limit(session)
        return count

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
        if where is Destination.PAUSED:
            self._pause.defer(session)
            return False
        if session.multi is not None and NOT_QUEUED not in command.traits:
            session.queue(command, argv)
            session.reply(QUEUED)
            return True
        if command.kind is Kind.SESSION:
            session.reply(self._session_commands.execute(session, command, argv, permit))
        elif where is Destination.NO_DATA:
            self.feed_monitors(session, command, argv)
            run = partial(self._scripts.run_without_data, command)
            session.reply(self._session_commands.execute(session, command, argv, None, handler=run))
            return True
        elif permit is None:
            raise AssertionError(f"{command.name} needs data, which this node does not serve")
        elif command.group == "scripting":
            self._read_batcher.execute()  # a script may take long
            self._busy.caller = session.id  # other clients' commands may just have been dispatched
            self.feed_monitors(session, command, argv)  # before the commands that the script calls
            (self._write if command.kind is Kind.DATA_WRITE else self._read)(session, command, argv)
            return True
        elif command.blocks(argv):
            if command.growth and (error := self._quota.admit_blocking(command, argv, session.database)):
                return self.dispatch_resolved(session, Resolved(Destination.REFUSED, command, error), argv, permit)
            self._blocking.start(session, command, argv)
        elif command.kind is Kind.DATA_WRITE:
            if not self._write(session, command, argv):
                return False
        else:
            self._read(session, command, argv)
        self.feed_monitors(session, command, argv)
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

    def feed_monitors(self, session: Session, command: Command, argv: list[bytes]) -> None:
        """Feed an executed or batched command to MONITOR clients. Scripts are included despite `skip_monitor`, which
        Redis sets only because it reports them earlier than other commands."""
        if not self._recorder.monitors or "admin" in command.flags:
            return
        if "skip_monitor" not in command.flags or command.group == "scripting":
            self._recorder.feed_monitors(session, command.redacted(argv))

    def refuse(self, session: Session, argv: list[bytes], error: CommandError) -> CommandError:
        """Reject a command and return the error reply. Inside MULTI this marks the transaction as failed. A rejected
        EXEC discards the transaction and returns EXECABORT, even outside MULTI, as in Redis."""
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
        batch = self._shard.batch
        verdict = Verdict.LOG
        if command.growth is not None:
            verdict = self._quota.admit([(command, argv, session.database)], may_wait=bool(session.segments))
        if verdict is Verdict.WAIT:
            return False
        if verdict is Verdict.TRY:
            self._shard.add_metered(session.reply_segment(batch), command, argv, session.database)
        elif command.is_speculative:
            self._shard.add_speculative(session.reply_segment(batch), command, [argv], session.database)
        else:
            self._shard.add_write(session.reply_segment(batch), command, argv, session.database)
        self._scheduler.charge(command, walk_ns(self._shard.keyspace, session, command, argv))
        if self._watches.watchers:
            self._watches.on_batched(command, argv, session.database, batch)
        return True

    def _read(self, session: Session, command: Command, argv: list[bytes]) -> None:
        shard = self._shard
        due = shard.read_clock.has_newly_expired(command, [argv], session.database)
        if due or session.segments:
            batch = self.batch_for_reads(session.database, due=due)
            shard.add_unlogged(session.reply_segment(batch), command, argv, session.database)
        else:
            session.reply(shard.read(session, command, [argv], session.database)[0])

    def batch_for_reads(self, database: int, *, due: bool) -> Batch:
        """The batch that reads must join: the last one or, if they name expired keys, one that has no timestamp yet and
        will get one after their deadlines."""
        shard = self._shard
        return self._reaper.propose_cycle(database) if due and not shard.batch.writes else shard.last_batch()
