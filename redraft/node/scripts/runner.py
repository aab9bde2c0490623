"""Runs Lua scripts and functions, and decides which commands they may call.

The leader executes a script speculatively (`shard.speculation`). A read-only script runs like any read, on any node
that may serve reads. Both use the same interpreter and Redis's rules (script.c, scriptCall). A node without a leader
runs scripts flagged `no-writes` and `allow-stale`, without access to data.

A script's source is logged with its first effects (`keyspace.library`), so EVALSHA works on every node and survives
failover. Sources missing from the log may be in the node's cache (`script_cache`) or in another shard (`handover`). A
shard with many scripts logs a new one only on its second call, so that generated one-off scripts do not fill memory.

As in Redis, TIME is constant within a script. No two writing scripts see the same microsecond, because many use it as a
unique id.
"""

from __future__ import annotations

import logging
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from itertools import chain, groupby, islice
from operator import itemgetter
from typing import Any

from redraft.acl.messages import script_denial_text
from redraft.acl.permissions import Permissions
from redraft.commands import described, errors, parse
from redraft.commands.command import Command
from redraft.commands.context import Context
from redraft.commands.traits import BLOCKS_BY_OPTION, CARRIES_SCRIPT, MAY_WAIT, NAMES_SCRIPT, PICKS
from redraft.errors import CommandError
from redraft.keyspace.library import MAX_SCRIPT_BYTES
from redraft.levels import REDIS_8
from redraft.node.admission.access_control import AccessControl
from redraft.node.admission.redirect import Redirect
from redraft.node.admission.session_commands import CallContext, SessionCommands
from redraft.node.base.state import NodeState, ShardState
from redraft.node.clients.internal_sessions import new_internal_session
from redraft.node.clients.pubsub import Channels, kind_of
from redraft.node.clients.registry import SessionRegistry
from redraft.node.clients.scheduler import TIME_SLICE_NS, Scheduler
from redraft.node.clients.script_reads import ScriptReads
from redraft.node.clients.session import Origin, Segment, Session, SessionKind
from redraft.node.replica.memory_quota import MemoryQuota
from redraft.node.replica.min_replicas import TOO_FEW_REPLICAS, MinReplicas
from redraft.node.replica.shard_clock import ShardClock
from redraft.node.replica.watches import Watches
from redraft.node.scripts.busy_script import BusyScript
from redraft.node.scripts.caller import count_untracked, count_with_permissions, permissions_of, running_caller
from redraft.node.scripts.calls import (
    NOT_ALLOWED,
    Call,
    MonitoredReadingCall,
    MonitoredStaleCall,
    MonitoredWritingCall,
    ReadingCall,
    SeriesCall,
    StaleCall,
    WritingCall,
)
from redraft.node.scripts.functions import FunctionLibraries
from redraft.node.scripts.handover import Handover
from redraft.node.scripts.script_cache import ReceivedScripts
from redraft.node.scripts.slot_check import SingleSlotCall
from redraft.node.scripts.tracked_call import TrackedCall
from redraft.node.stats.recorder import StatsRecorder
from redraft.scripting.interpreter import Interpreter
from redraft.scripting.library import Library as Functions
from redraft.scripting.script import Script, flags_of
from redraft.scripting.state import VALUES_PER_CALL, Series
from redraft.shard.batch import Batch
from redraft.shard.executor import RUN_NS
from redraft.shard.script_context import ScriptContext
from redraft.shard.shard import Shard
from redraft.shard.speculation import Speculator

log = logging.getLogger("redraft.scripts")
LEVELS = (logging.DEBUG, logging.DEBUG, logging.INFO, logging.WARNING)
"""Python log levels, indexed by `redis.log` level."""

SHA_BYTES = 40
"""Length of a hex SHA-1; an argument of any other length cannot identify a script."""
NO_COUNT = "ERR Bad number of keys provided"
NO_SCRIPT = "NOSCRIPT No matching script. Please use EVAL."
ADMIN = frozenset({"admin", "loading"})
"""Flags of the admin commands that the node answers locally and immediately."""
UNKNOWN_COMMAND = "ERR Unknown Redis command called from script"
WRONG_ARITY = "ERR Wrong number of args calling Redis command from script"
NO_CLUSTER = "ERR Can not run script on cluster, 'no-cluster' flag is set."
NO_FLAGS: frozenset[str] = frozenset()
QUOTA_EXEMPT_FLAGS = ("no-writes", "allow-oom")
LEADERLESS_FLAGS = frozenset({"no-writes", "allow-stale"})
MAY_WRITE = "ERR Can not execute a script with write flag using *_ro command."
MAX_COMPILED = 1000
"""The size limit of the caches of compiled scripts and of allowed calls."""
MANY_SCRIPTS = 5000
"""A shard with this many scripts no longer logs the source of an EVAL at its first call."""


class Scripts:
    """Runs a shard's scripts on this node."""

    def __init__(
        self,
        node: NodeState[ShardState],
        state: ShardState,
        registry: SessionRegistry,
        channels: Channels,
        clocks: ShardClock,
        recorder: StatsRecorder,
        redirect: Redirect,
        memory_quota: MemoryQuota,
        script_cache: ReceivedScripts,
        session_commands: SessionCommands,
        scheduler: Scheduler,
        watches: Watches,
        busy: BusyScript,
        handover: Handover,
        access: AccessControl,
        script_reads: ScriptReads,
        min_replicas: MinReplicas,
    ) -> None:
        self._access = access
        self._min_replicas = min_replicas
        self._script_reads = script_reads
        self._permissions: Permissions | None = None
        """The permissions of the running script; None if it is unrestricted."""
        self._stale_caller: Session | None = None
        self.handover = handover
        self._node = node
        self._shard = state.shard
        self._registry = registry
        self._channels = channels
        self._clocks = clocks
        self._recorder = recorder
        self._redirect = redirect
        self._memory_quota = memory_quota
        self._seen_scripts = script_cache
        self._session_commands = session_commands
        self._scheduler = scheduler
        self._watches = watches
        self.settings = node.settings
        self.busy = busy
        self._interpreter = self._new_interpreter()
        node.settings.on_change("lua-memory-limit", self._replace_interpreter)
        node.settings.on_change("redis-version", self._follow_version)
        node.slots_changed.subscribe(self._follow_version)  # also emitted for a new feature level
        self._compiled: dict[bytes, Script] = {}
        """Compiled scripts, by source."""
        self._compiled_bytes = 0
        self._known: tuple[dict[bytes, Script], dict[bytes, Script]] = {}, {}
        """Cache of called scripts that the shard has logged: by source, and by SHA-1 as sent."""
        self._known_version: object = None
        """The `Library.scripts_version` for which `_known` is valid."""
        self.functions = FunctionLibraries(self._run_source)
        self.blind = next((each for each in node.table.by_name.values() if each.blind_argc == 3), None)
        """The command for blind key-value writes (SET); None if it was renamed."""
        self.check_keys: Callable[[Command, list[bytes]], None] | None = None
        """Rejects keys of other shards. None with a single shard."""
        self.allows_admin = False
        """Whether scripts may call admin commands (DEBUG SET-DISABLE-DENY-SCRIPTS)."""
        self._callable: dict[tuple[bytes, int], Command] = {}
        """Cache of validated calls, by command name as sent and argument count."""

    @property
    def is_aborting(self) -> bool:
        """Whether shutdown is aborting scripts."""
        return self.busy.is_aborting

    def allow_admin(self, *, yes: bool) -> None:
        """Allow or deny admin commands in scripts."""
        self.allows_admin = yes
        self._callable.clear()

    def follow(self, shard: Shard) -> None:
        """Make this the runner of the shard's scripts."""
        shard.speculator.services = self
        shard.executor.read_context.scripts = self
        self.lookups = shard.executor.lookups

    def memory_bytes(self) -> int:
        """Return the bytes allocated by Lua."""
        return self._interpreter.memory_bytes()

    def _new_interpreter(self) -> Interpreter:
        """Create an interpreter. Scripts share one random sequence, reseeded by each entry. The initial seed is
        node-specific, because scripts use random numbers as ids."""
        node = self._node
        return Interpreter(
            memory_limit=node.settings.lua_memory_limit,
            seed=node.clock.monotonic_ns(),
            take_seed=self._take_seed,
            version=node.redis_version(),
        )

    def _take_seed(self) -> int | None:
        return self._shard.speculator.take_seed()

    def _follow_version(self) -> None:
        self._callable.clear()
        if self._interpreter.version != self._node.redis_version():
            self._replace_interpreter()

    def _replace_interpreter(self) -> None:
        self._interpreter = self._new_interpreter()
        self._compiled, self._compiled_bytes = {}, 0

    # Sources.

    def _run_source(self, code: bytes, has_alias: bool) -> Functions:
        return self._interpreter.load(code, Call(self), has_alias=has_alias)

    def compile(self, source: bytes) -> Script:
        """Compile a script's source. Raises CommandError."""
        script = self._compiled.get(source)
        if script is None:
            if len(self._compiled) >= MAX_COMPILED or self._compiled_bytes > MAX_SCRIPT_BYTES:
                self._compiled, self._compiled_bytes = {}, 0
                self._interpreter.reset()
            script = self._compiled[source] = self._interpreter.compile(source)
            self._compiled_bytes += len(source)
        return script

    def declares_no_writes(self, command: Command, argv: list[bytes]) -> bool:
        """Whether a call runs a script or function that this node knows to be flagged `no-writes`."""
        return "no-writes" in (self._declared_flags(command, argv) or NO_FLAGS)

    def declares_writes(self, command: Command, argv: list[bytes]) -> bool:
        """Whether a call runs a function or `#!lua` script that this node knows to lack that flag."""
        flags = self._declared_flags(command, argv)
        return flags is not None and "no-writes" not in flags

    def _declared_flags(self, command: Command, argv: list[bytes]) -> frozenset[str] | None:
        """Look up flags without running the call. Loading reaches all shards, so any local replica can stand in for a
        shard that this node lacks."""
        if command.group != "scripting" or not command.has_keys:
            return None
        shards = chain([self._shard], (each.shard for each in self._node.shards))
        libraries = (shard.keyspace.library for shard in shards if shard.is_held)
        try:
            if CARRIES_SCRIPT in command.traits:
                return flags_of(argv[1])
            if NAMES_SCRIPT in command.traits:
                sha = argv[1].lower().decode("latin-1")
                logged = next(filter(None, (each.scripts.get(sha) for each in libraries)), None)
                return flags_of(logged or self._seen_scripts.maybe_get(sha) or b"")
            sources = next((each.functions for each in libraries if each.functions), {})
            return self.functions.find(sources, argv[1])[1].flags
        except CommandError:
            return None  # the call itself reports the error

    def function_sources(self) -> dict[str, bytes]:
        """The code of each function library, by name."""
        return self._shard.keyspace.library.functions

    def source_of(self, sha: bytes) -> bytes | None:
        """The source of a script that can be called by its SHA-1."""
        name = sha.lower().decode("latin-1")
        source = self._shard.keyspace.library.scripts.get(name)
        return self._seen_scripts.maybe_get(name) if source is None else source

    def _source(self, sha: bytes) -> bytes:
        source = self.source_of(sha)
        if source is None:
            self.handover.leave()  # another shard may have it
            raise CommandError(NO_SCRIPT)
        return source

    # Execution.

    def write(self, speculation: ScriptContext, argv: list[bytes], *, by_sha: bool) -> Any:
        """EVAL and EVALSHA."""
        script = self._known[by_sha].get(argv[1]) if speculation.scripts_version is self._known_version else None
        if by_sha and script is None and len(argv[1]) != SHA_BYTES:
            raise CommandError(NO_SCRIPT)
        first = 3 + _SMALL_KEY_COUNTS.get(argv[2], MANY)
        if first > len(argv):
            first = 3 + _count_keys(argv)
        if script is None:
            script = self._look_up_script(speculation, argv[1], by_sha=by_sha)
        if script.flags is not None:
            self._admit(script.flags)
        call = self._begin_writing(speculation, argv, script.flags)
        try:
            return self._interpreter.run(script, argv[3:first], argv[first:], call)
        finally:
            self.busy.end()

    def _look_up_script(self, speculation: ScriptContext, word: bytes, *, by_sha: bool) -> Script:
        """Look up a script by source or SHA-1, and log its source if the shard lacks it."""
        library = self._shard.keyspace.library
        source = self._source(word) if by_sha else word
        is_reused = by_sha or source in self._compiled
        script = self.compile(source)
        self._seen_scripts.put(script.sha, source)
        if script.sha not in library.scripts:
            if is_reused or library.script_count() < MANY_SCRIPTS:
                speculation.record([b"REDRAFT", b"SCRIPT", source])
            return script
        if library.scripts_version is not self._known_version or len(self._known[by_sha]) >= MAX_COMPILED:
            self._known, self._known_version = ({}, {}), library.scripts_version
        self._known[by_sha][word] = script
        return script

    def call(self, speculation: ScriptContext, argv: list[bytes]) -> Any:
        """Execute an FCALL speculatively."""
        library, function = self.functions.find(speculation.function_sources(), argv[1])
        count = _count_keys(argv, NO_COUNT)
        self._admit(function.flags)
        call = self._begin_writing(speculation, argv, function.flags)
        try:
            return self._interpreter.call(library, function.name, argv[3 : 3 + count], argv[3 + count :], call)
        finally:
            self.busy.end()

    def _admit(self, flags: frozenset[str]) -> None:
        """Check a script's flags before it starts. Raises CommandError for `no-cluster` in cluster mode, or for a
        script that may write while the quota is exceeded or replicas are lacking."""
        if "no-cluster" in flags and self._redirect.mode == "cluster":
            raise CommandError(NO_CLUSTER)
        if self._min_replicas.refusing and "no-writes" not in flags:
            self.check_replicas()
        if flags.isdisjoint(QUOTA_EXEMPT_FLAGS) and self.is_full():
            raise CommandError(self.refusal)

    def _begin_writing(self, speculation: ScriptContext, argv: list[bytes], flags: frozenset[str] | None) -> Call:
        if self._access.has_restricted:
            self._permissions = permissions_of(self.caller())
        kind = MonitoredWritingCall if self._recorder.monitors else WritingCall
        call: Call = kind(self, speculation, flags or NO_FLAGS, [argv])
        if self._script_reads.is_used:
            call = self._with_tracking(call, argv)
        return call if self.check_keys is None else self._with_slot_check(call, flags, [argv])

    def _with_tracking(self, call: Call, argv: list[bytes]) -> Call:
        caller = self.caller()
        if caller is None or not caller.reports_reads:
            return call
        return TrackedCall(self, call, argv, partial(self._script_reads.report, caller))

    def _with_slot_check(self, call: Call, flags: frozenset[str] | None, argvs: list[list[bytes]]) -> Call:
        """Wrap a call in the single-slot check if that applies (`slot_check`)."""
        if self.check_keys is None or flags is None or "allow-cross-slot-keys" in flags:
            return call
        return SingleSlotCall(self, call, argvs) if self.settings.redirect == "moved" else call

    def write_series(self, speculation: Speculator, argvs: list[list[bytes]], *, by_sha: bool) -> list[Any] | None:
        """Run the leading EVALs or EVALSHAs that call the same, already known script as one series."""
        if argvs[0][1] != argvs[1][1]:
            return None
        is_current = speculation.scripts_version is self._known_version
        script = self._known[by_sha].get(argvs[0][1]) if is_current else None
        return None if script is None else self._series(speculation, argvs, script.sha, None, script.flags)

    def call_series(self, speculation: Speculator, argvs: list[list[bytes]]) -> list[Any] | None:
        """Like `write_series`, for FCALLs."""
        library, function = self.functions.find(speculation.function_sources(), argvs[0][1])
        return self._series(speculation, argvs, library.sha, function.name, function.flags)

    def _series(
        self,
        speculation: Speculator,
        argvs: list[list[bytes]],
        sha: str,
        function: str | None,
        flags: frozenset[str] | None,
    ) -> list[Any] | None:
        if self._access.has_restricted:
            self._permissions = permissions_of(self.caller())
            argvs = argvs[: count_with_permissions(*speculation.run_position(), self._permissions)]
        if self._script_reads.is_used and not (argvs := argvs[: count_untracked(*speculation.run_position())]):
            return None
        if self._recorder.monitors or not self.can_skip_quota_check() or len(calls := _series_prefix(argvs)) < 2:
            return None
        words, blind = list(chain.from_iterable(map(_ARGUMENTS, calls))), None
        if flags:
            self._admit(flags)
        elif self.blind is not None and not (self.check_keys or self._permissions or speculation.keyspace.waiters):
            blind = self.blind.name.encode()  # nothing can reject these SETs or run between them
        key_count, monotonic_ns = _SMALL_KEY_COUNTS[argvs[0][2]], self._node.clock.monotonic_ns
        series = Series(len(calls), key_count, words, monotonic_ns, RUN_NS, speculation.on_last_call, blind)
        try:
            call = self._with_slot_check(SeriesCall(self, speculation, flags or NO_FLAGS, argvs), flags, argvs)
            return self._interpreter.run_series(sha, function, series, call)
        finally:
            self.busy.end()

    def read(self, context: Context, argv: list[bytes], *, by_sha: bool) -> Any:
        """EVAL_RO and EVALSHA_RO."""
        if by_sha and len(argv[1]) != SHA_BYTES:
            raise CommandError(NO_SCRIPT)
        count = _count_keys(argv)
        source = self._source(argv[1]) if by_sha else argv[1]
        script = self.compile(source)
        if not by_sha:
            self._seen_scripts.put(script.sha, source)
        if script.flags is not None:
            self._admit(script.flags)
            if "no-writes" not in script.flags:
                raise CommandError(MAY_WRITE)
        run = partial(self._interpreter.run, script, argv[3 : 3 + count], argv[3 + count :])
        return self._run_read_only(context, argv, script.flags, run)

    def call_reading(self, context: Context, argv: list[bytes]) -> Any:
        """Run the function that an FCALL_RO names."""
        library, function = self.functions.find(self.function_sources(), argv[1])
        count = _count_keys(argv, NO_COUNT)
        self._admit(function.flags)
        if "no-writes" not in function.flags:
            raise CommandError(MAY_WRITE)
        run = partial(self._interpreter.call, library, function.name, argv[3 : 3 + count], argv[3 + count :])
        return self._run_read_only(context, argv, function.flags, run)

    def _run_read_only(
        self, context: Context, argv: list[bytes], flags: frozenset[str] | None, run: Callable[[Call], Any]
    ) -> Any:
        if self._access.has_restricted:
            self._permissions = permissions_of(self.caller())
        database = context.database
        self.busy.begin(argv)
        try:
            call: Call = (MonitoredReadingCall if self._recorder.monitors else ReadingCall)(self, context)
            if self._script_reads.is_used:
                call = self._with_tracking(call, argv)
            reply = run(self._with_slot_check(call, flags, [argv]))
        finally:
            self.busy.end()
            context.select(database)
        if isinstance(reply, CommandError):
            raise reply  # so that it counts as an error
        return reply

    def allows_stale(self, command: Command, argv: list[bytes]) -> bool:
        """Whether a command calls a script or a function that this node knows, and that may run without a leader."""
        if "stale" not in command.flags or command.group != "scripting" or not command.has_keys:
            return False
        try:
            return self._look_up_locally(command, argv)[0] >= LEADERLESS_FLAGS
        except CommandError:
            return False  # only the leader can tell that a script does not exist

    def run_without_data(self, command: Command, context: CallContext, argv: list[bytes]) -> Any:
        """Run a script for which `allows_stale` holds, at a node without a leader. Raises CommandError."""
        flags, run = self._look_up_locally(command, argv)
        self._admit(flags)
        self._seen_scripts.record_source(context.session, command, argv)
        kind = MonitoredStaleCall if self._recorder.monitors else StaleCall
        self._stale_caller, self._permissions = context.session, context.session.permissions
        self.busy.begin(argv)
        try:
            return run(kind(self, context.session.database, self._shard.keyspace.limit))
        finally:
            self._stale_caller = None
            self.busy.end()

    def _look_up_locally(self, command: Command, argv: list[bytes]) -> tuple[frozenset[str], Callable[[Call], Any]]:
        """Look up a script or function locally; return its flags and a callable that runs it. Raises CommandError."""
        first = 3 + _count_keys(argv)
        keys, arguments = argv[3:first], argv[first:]
        if command.traits.isdisjoint((CARRIES_SCRIPT, NAMES_SCRIPT)):
            functions, function = self.functions.find(self.function_sources(), argv[1])
            return function.flags, partial(self._interpreter.call, functions, function.name, keys, arguments)
        script = self.compile(self._source(argv[1]) if NAMES_SCRIPT in command.traits else argv[1])
        return script.flags or NO_FLAGS, partial(self._interpreter.run, script, keys, arguments)

    # Commands called by scripts.

    def find(self, argv: list[bytes]) -> Command:
        """Look up a command and check that a script may call it. Raises CommandError."""
        command = self._callable.get((argv[0], len(argv))) or self._validate(argv)
        if self._permissions is not None and (violation := self._permissions.check(command, argv)):
            if caller := self.caller():
                self._report(partial(self._access.denials.record, caller, violation, "lua"))
            raise CommandError(script_denial_text(violation))
        if self.check_keys is not None:
            self.confine(command, argv)
        return command

    def may_call(self, argv: list[bytes]) -> bool:
        """Whether the script's user may make a call. Raises CommandError for an invalid one."""
        try:
            command = self.look_up(argv)
        except CommandError as error:
            raise CommandError("ERR Invalid command passed to redis.acl_check_cmd()") from error
        if self._permissions is None:
            return True
        if not command.accepts(len(argv)):
            return self._permissions.allows_command(command)
        return self._permissions.check(command, argv, self._node.table) is None

    def caller(self) -> Session | None:
        """The session for which a script or REDRAFT ONCE is running; None if nobody gets the reply."""
        return self._stale_caller or running_caller(self._shard)

    def _report(self, action: Callable[[], None]) -> None:
        """Run a side effect of the script, unless the script will be run again."""
        self.handover.report(action)

    def _validate(self, argv: list[bytes]) -> Command:
        command = self.look_up(argv)
        if not command.accepts(len(argv)):
            raise CommandError(WRONG_ARITY)
        is_exempt = MAY_WAIT in command.traits or (self.allows_admin and command.flags >= ADMIN)
        if "noscript" in described.flags(command, is_extended=self._node.extends_replies()) and not is_exempt:
            raise CommandError(NOT_ALLOWED)
        if BLOCKS_BY_OPTION in command.traits and self._node.table.level < REDIS_8:
            if _has_block_option(argv):
                name = argv[0].decode("latin-1")
                raise CommandError(f"ERR {name} command is not allowed with BLOCK option from scripts")
        elif "|" not in command.name:
            if len(self._callable) >= MAX_COMPILED:
                self._callable.clear()
            self._callable[argv[0], len(argv)] = command
        return command

    def confine(self, command: Command, argv: list[bytes]) -> None:
        """Check that a call needs no other shard. Raises LeftShard, or CommandError if the script may not leave."""
        if self.check_keys is not None:
            try:
                self.check_keys(command, argv)
            except CommandError:
                if MAY_WAIT in command.traits:
                    return  # in a script, WAIT asks no other shard
                self.handover.leave()
                raise
            if PICKS in command.traits:
                self.handover.leave()

    def confine_record(self, key: bytes) -> None:
        """Raise LeftShard if an idempotency record belongs to another shard and the call may leave."""
        call = [b"REDRAFT", b"GET-RECEIPT", key]
        with suppress(CommandError):
            self.confine(self._node.table.lookup_logged(call), call)

    def hand_over(self, batch: Batch, item: int, position: int) -> None:
        """Pass a call that has left the shard to the coordinator."""
        self.handover.withdraw(batch, item, position)

    def for_forwarding(self, argv: list[bytes]) -> list[bytes]:
        """A command as the leader should get it: with the script's source, if the leader may lack that."""
        return self._seen_scripts.for_forwarding(self._shard, self._node.table.lookup_forwarded(argv), argv)

    def look_up(self, argv: list[bytes]) -> Command:
        """Look up a command without checking whether a script may call it. Raises CommandError."""
        command = self._node.table.maybe_get(argv[0])
        if command is not None and command.subcommands and len(argv) > 1:
            command = command.subcommands.get(argv[1].lower())
        if command is None or command.internal:
            raise CommandError(UNKNOWN_COMMAND)
        return command

    def next_us(self, state_ms: int) -> int:
        """Return a unique timestamp for a script, no earlier than the replicated clock."""
        return self.busy.unique_us(max(self._clocks.now_us(), state_ms * 1000))

    def feed_monitors(self, database: int, argv: list[bytes]) -> None:
        """Feed a command called by a script to MONITOR clients."""
        self._report(partial(self._recorder.feed_monitors_of_script, database, self.look_up(argv).redacted(argv)))

    def log(self, level: int, text: bytes) -> None:
        """`redis.log`."""
        log.log(LEVELS[level], "%s", text.decode("utf-8", "backslashreplace"))

    def step(self) -> None:
        """Periodic hook of the running script. Raises CommandError to abort it."""
        self.busy.step()

    def can_skip_quota_check(self) -> bool:
        """Whether `is_full` and `check_replicas` can be skipped during this speculative execution."""
        return not (self._memory_quota.may_be_full() or self._min_replicas.refusing)

    def check_replicas(self) -> None:
        """Raise CommandError if `min-replicas-to-write` refuses the shard's writes."""
        if self._min_replicas.refuses(self._shard):
            raise CommandError(TOO_FEW_REPLICAS)

    def is_full(self) -> bool:
        """Whether the memory or disk quota is exceeded."""
        return self._memory_quota.is_full()

    @property
    def refusal(self) -> str:
        """The error for a write rejected by the quota."""
        return self._memory_quota.refusal

    def answer(self, command: Command, argv: list[bytes]) -> Any:
        """Execute a command of the session or the node; it runs for a dummy client, as in Redis."""
        client = new_internal_session(self._registry, SessionKind.SCRIPT, Origin(self._node.id), 0)
        return self._session_commands.execute(client, command, argv, None, in_transaction=True)

    def on_speculated(self, batch: Batch) -> None:
        """Update watches after speculative execution has revealed which keys a batch changes."""
        self._watches.on_speculated(batch)

    def charge_time_slice(self, owner: object, spent_ns: int, take_out: Callable[[], list[list[bytes]]]) -> bool:
        """Return whether a client's scripts have used up their time slice. If so, its remaining calls are deferred,
        unless MONITOR has already reported them."""
        if spent_ns < TIME_SLICE_NS:
            return False
        if type(owner) is Segment and not self._recorder.monitors:
            self._scheduler.requeue(owner, take_out)
        return True

    def predict_receivers(self, command: Command, argv: list[bytes]) -> int:
        """Predict the receiver count of a script's PUBLISH, which is deferred until its writes are visible."""
        return self._channels.count_receivers(kind_of(command), argv[1])


_SMALL_KEY_COUNTS = {b"%d" % count: count for count in range(32)}
MANY = 1 << 62
_SCRIPT_AND_KEY_COUNT = itemgetter(1, 2)
_ARGUMENTS = itemgetter(slice(3, None))


def _series_prefix(argvs: list[list[bytes]]) -> list[list[bytes]]:
    """Return the leading calls with the same script, key count and argument count that fit in one series."""
    size = len(argvs[0])
    if 3 + _SMALL_KEY_COUNTS.get(argvs[0][2], MANY) > size or size - 3 > VALUES_PER_CALL:
        return []
    _, equally_long = next(groupby(islice(argvs, VALUES_PER_CALL // max(1, size - 3)), len))
    return list(next(groupby(equally_long, _SCRIPT_AND_KEY_COUNT))[1])


def _has_block_option(argv: list[bytes]) -> bool:
    """Whether an XREAD or an XREADGROUP has the option BLOCK."""
    at = 1
    while at < len(argv):
        word = argv[at].lower()
        if word in (b"block", b"streams"):
            return word == b"block"
        at += 3 if word == b"group" else 1 if word == b"noack" else 2
    return False


def _count_keys(argv: list[bytes], error_text: str = errors.NOT_AN_INTEGER) -> int:
    """Parse and validate numkeys; `error_text` is the error for a non-integer."""
    count = parse.integer(argv[2], error_text)
    if count > len(argv) - 3:
        raise CommandError("ERR Number of keys can't be greater than number of args")
    if count < 0:
        raise CommandError("ERR Number of keys can't be negative")
    return count
