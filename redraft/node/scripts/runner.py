"""Runs Lua scripts and functions.

The leader executes a script speculatively (`shard.speculation`). A read-only script runs like any read, on any node
that may serve reads. Both use the same interpreter and Redis's rules (script.c, scriptCall). A node without a leader
runs scripts flagged `no-writes` and `allow-stale`, without access to data.

As in Redis, TIME is constant within a script. No two writing scripts see the same microsecond, because many use it as a
unique id.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from functools import partial
from itertools import chain, groupby, islice
from operator import attrgetter, itemgetter
from typing import Any

from redraft.commands import errors, parse
from redraft.commands.command import Command, Kind
from redraft.commands.context import Context
from redraft.commands.traits import CARRIES_SCRIPT, NAMES_SCRIPT
from redraft.errors import CommandError
from redraft.lua.state import VALUES_PER_CALL, Series
from redraft.node.admission.access_control import AccessControl
from redraft.node.admission.session_commands import CallContext
from redraft.node.base.state import NodeState, ShardState
from redraft.node.replica.access.watches import Watches
from redraft.node.scripts.caller import count_untracked, count_with_permissions, permissions_of
from redraft.node.scripts.calls import (
    Call,
    MonitoredReadingCall,
    MonitoredStaleCall,
    MonitoredWritingCall,
    ReadingCall,
    SeriesCall,
    StaleCall,
    WritingCall,
)
from redraft.node.scripts.linked_calls import ShardLinkedCalls
from redraft.node.scripts.policy import CallPolicy
from redraft.node.scripts.sampled_call import with_sampling
from redraft.node.scripts.sources import NO_SCRIPT, ScriptSources
from redraft.node.sessions.script_reads import ScriptReads, tracked_keys
from redraft.node.sessions.session import Segment
from redraft.node.sessions.time_slices import TIME_SLICE_NS, TimeSlices
from redraft.node.sessions.write_digests import KeyAccess, write_accesses
from redraft.node.stats.recorder import StatsRecorder
from redraft.shard.batch import Batch
from redraft.shard.executor import RUN_NS
from redraft.shard.script_context import ScriptContext
from redraft.shard.shard import Shard
from redraft.shard.speculation import Speculator
from redraft.slots import key_slot

SHA_BYTES = 40
"""Length of a hex SHA-1; an argument of any other length cannot identify a script."""
NO_COUNT = "ERR Bad number of keys provided"
NO_FLAGS: frozenset[str] = frozenset()
LEADERLESS_FLAGS = frozenset({"no-writes", "allow-stale"})
MAY_WRITE = "ERR Can not execute a script with write flag using *_ro command."
ANOTHER_SLOT = "ERR Script attempted to access keys that do not hash to the same slot"


class SingleSlotCall(Call):
    """Wraps a script invocation or series, restricting each invocation to one slot.

    A migration can separate two slots of a shard at any time, breaking scripts that access both. So with `redirect
    moved`, functions and shebang scripts are always denied a second slot unless flagged `allow-cross-slot-keys`. The
    allowed slot is that of the first declared key, or else of the first key accessed.

    The check is a wrapper, so it costs other scripts nothing.
    """

    __slots__ = ("_argvs", "_inner", "_slot")

    def __init__(self, policy: CallPolicy, inner: Call, argvs: list[list[bytes]]) -> None:
        super().__init__(policy)
        self._inner = inner
        self._argvs = argvs
        self._slot = _declared_slot(argvs[0])

    def begin(self, position: int) -> None:
        """Start the next invocation of the series."""
        self._slot = _declared_slot(self._argvs[position])
        self._inner.begin(position)

    def step(self) -> None:
        """Periodic hook of the running script."""
        self._inner.step()

    def call(self, argv: list[bytes]) -> Any:
        """`redis.call`."""
        command = self._policy.find(argv)
        try:
            slots = [key_slot(argv[position]) for position in command.key_positions(argv)]
        except CommandError:
            slots = []  # the command reports its own error
        for slot in slots:
            if self._slot is None:
                self._slot = slot
            elif slot != self._slot:
                raise self._policy.rejection(argv, ANOTHER_SLOT)
        return self._inner.call(argv)


def _declared_slot(argv: list[bytes]) -> int | None:
    return key_slot(argv[3]) if int(argv[2]) else None


class TrackedCall(Call):
    """Wraps one script invocation."""

    __slots__ = ("_context", "_effects", "_inner", "_known", "_send")

    def __init__(
        self, policy: CallPolicy, inner: Call, context: ScriptContext | None, send: Callable[[list[KeyAccess]], None]
    ) -> None:
        """`context` is None for a read-only script."""
        super().__init__(policy)
        self._inner = inner
        self._context = context
        self._send = send
        self._effects = 0
        self._known: set[bytes] = set()
        """The keys whose last reported access is a read."""
        self._report([])  # the receiver counts the runs

    def call(self, argv: list[bytes]) -> Any:
        """`redis.call`."""
        command = self._policy.find(argv)
        if keys := [key for key in tracked_keys(command, argv) if key not in self._known]:
            self._known.update(keys)
            self._report([*map(KeyAccess, keys)])
        reply = self._inner.call(argv)
        if command.kind is Kind.DATA_WRITE and self._context is not None:
            effects = self._context.effects_from(self._effects)
            self._effects += len(effects)
            if writes := [access for effect in effects for access in write_accesses(*effect)]:
                self._known.difference_update([write.key for write in writes])
                self._report(writes)
        return reply

    def _report(self, accesses: list[KeyAccess]) -> None:
        self._policy.site.report(partial(self._send, accesses))  # a discarded run may have used other keys


@dataclass(eq=False)
class Scripts:
    """Runs the scripts of a shard or of the coordinator."""

    sources: ScriptSources
    policy: CallPolicy
    _node: NodeState[ShardState]
    _shard: Shard
    _access: AccessControl
    _recorder: StatsRecorder
    _script_reads: ScriptReads
    _slices: TimeSlices
    _watches: Watches

    def __post_init__(self) -> None:
        self.settings = self._node.settings
        self.busy = self.policy.busy
        self.handover = self.policy.handover
        self.answer = self.policy.answer

    def follow(self, shard: Shard) -> None:
        """Make this the runner of the shard's scripts."""
        shard.speculator.services = self
        shard.executor.read_context.scripts = self

    def memory_bytes(self) -> int:
        """Return the bytes allocated by Lua."""
        return self.sources.interpreter.memory_bytes()

    def write(self, speculation: ScriptContext, argv: list[bytes], *, by_sha: bool) -> Any:
        """EVAL and EVALSHA."""
        sources = self.sources
        script = sources.known[by_sha].get(argv[1]) if speculation.scripts_version is sources.known_version else None
        first = 3 + _SMALL_KEY_COUNTS.get(argv[2], MANY)
        if script is None or first > len(argv):
            if by_sha and len(argv[1]) != SHA_BYTES:
                raise CommandError(NO_SCRIPT)
            first = 3 + _count_keys(argv)
            script = script or sources.look_up(speculation, argv[1], by_sha=by_sha)
        if script.flags is not None:
            self.policy.admit(script.flags)
        call = self._begin_writing(speculation, argv, script.flags)
        try:
            return sources.interpreter.run(script, argv[3:first], argv[first:], call)
        finally:
            self.busy.end()

    def call(self, speculation: ScriptContext, argv: list[bytes]) -> Any:
        """Execute an FCALL speculatively."""
        library, function = self.sources.functions.find(speculation.function_sources(), argv[1])
        count = _count_keys(argv, NO_COUNT)
        self.policy.admit(function.flags)
        call = self._begin_writing(speculation, argv, function.flags)
        try:
            return self.sources.interpreter.call(library, function.name, argv[3 : 3 + count], argv[3 + count :], call)
        finally:
            self.busy.end()

    def _begin_writing(self, speculation: ScriptContext, argv: list[bytes], flags: frozenset[str] | None) -> Call:
        if self._access.has_restricted:
            self.policy.permissions = permissions_of(self.policy.site.caller())
        kind = MonitoredWritingCall if self._recorder.monitors else WritingCall
        call: Call = kind(self.policy, speculation, flags or NO_FLAGS, [argv])
        if self._script_reads.is_used:
            call = self._with_tracking(call, speculation)
        if self._recorder.script_keys is not None:
            call = with_sampling(self.policy, call, self._recorder.script_keys)
        return call if flags is None else self._with_slot_check(call, flags, [argv])

    def _with_tracking(self, call: Call, speculation: ScriptContext | None = None) -> Call:
        caller = self.policy.site.caller()
        if caller is None or not caller.reports_reads:
            return call
        return TrackedCall(self.policy, call, speculation, self._script_reads.begin_run(caller, self._node.table.level))

    def _with_slot_check(self, call: Call, flags: frozenset[str] | None, argvs: list[list[bytes]]) -> Call:
        """Wrap a call in the single-slot check if that applies."""
        if self.policy.check_keys is None or flags is None or "allow-cross-slot-keys" in flags:
            return call
        return SingleSlotCall(self.policy, call, argvs) if self.settings.redirect == "moved" else call

    def write_series(self, speculation: Speculator, argvs: list[list[bytes]], *, by_sha: bool) -> list[Any] | None:
        """Run the leading EVALs or EVALSHAs that call the same, already known script as one series."""
        if argvs[0][1] != argvs[1][1]:
            return None
        is_current = speculation.scripts_version is self.sources.known_version
        script = self.sources.known[by_sha].get(argvs[0][1]) if is_current else None
        return None if script is None else self._series(speculation, argvs, script.sha, None, script.flags)

    def call_series(self, speculation: Speculator, argvs: list[list[bytes]]) -> list[Any] | None:
        """Like `write_series`, for FCALLs."""
        library, function = self.sources.functions.find(speculation.function_sources(), argvs[0][1])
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
            self.policy.permissions = permissions_of(self.policy.site.caller())
            argvs = argvs[: count_with_permissions(*speculation.run_position(), self.policy.permissions)]
        if self._script_reads.is_used:
            argvs = argvs[: count_untracked(*speculation.run_position())]
            if not argvs:
                return None
        if (
            self._recorder.monitors
            or not self.policy.site.can_skip_quota_check()
            or len(calls := _series_prefix(argvs)) < 2
        ):
            return None
        words = list(chain.from_iterable(map(_ARGUMENTS, calls)))
        if flags:
            self.policy.admit(flags)
        key_count = _SMALL_KEY_COUNTS[argvs[0][2]]
        monotonic_ns = self._node.clock.monotonic_ns
        series = Series(len(calls), key_count, words, monotonic_ns, RUN_NS, speculation.on_last_call)
        try:
            call = self._with_slot_check(SeriesCall(self.policy, speculation, flags or NO_FLAGS, argvs), flags, argvs)
            if self._recorder.script_keys is not None:
                call = with_sampling(self.policy, call, self._recorder.script_keys)
            return self.sources.interpreter.run_series(sha, function, series, call)
        finally:
            self.busy.end()

    def read(self, context: Context | ScriptContext, argv: list[bytes], *, by_sha: bool | None) -> Any:
        """EVAL_RO and EVALSHA_RO, or FCALL_RO if `by_sha` is None."""
        flags, run = self._prepare(argv, by_sha=by_sha, caches=by_sha is False)
        if flags is not None:
            self.policy.admit(flags)
            if "no-writes" not in flags:
                raise CommandError(MAY_WRITE)
        if not isinstance(context, Context):  # a coordinator reads through its transaction
            try:
                return run(self._begin_writing(context, argv, frozenset({"no-writes"})))
            finally:
                self.busy.end()
        if self._access.has_restricted:
            self.policy.permissions = permissions_of(self.policy.site.caller())
        database = context.database
        self.busy.begin(argv)
        try:
            call: Call = (MonitoredReadingCall if self._recorder.monitors else ReadingCall)(self.policy, context)
            if self._script_reads.is_used:
                call = self._with_tracking(call)
            if self._recorder.script_keys is not None:
                call = with_sampling(self.policy, call, self._recorder.script_keys)
            return run(self._with_slot_check(call, flags, [argv]))
        finally:
            self.busy.end()
            context.select(database)

    def allows_stale(self, command: Command, argv: list[bytes]) -> bool:
        """Whether a command calls a script or a function that this node knows, and that may run without a leader."""
        if "stale" not in command.flags or not command.runs_script:
            return False
        try:
            return self._look_up_locally(command, argv)[0] >= LEADERLESS_FLAGS
        except CommandError:
            return False  # only the leader can tell that a script does not exist

    def run_without_data(self, command: Command, context: CallContext, argv: list[bytes]) -> Any:
        """Run a script for which `allows_stale` holds, at a node without a leader. Raises CommandError."""
        flags, run = self._look_up_locally(command, argv)
        self.policy.admit(flags)
        self.sources.received.record_source(context.session, command, argv)
        kind = MonitoredStaleCall if self._recorder.monitors else StaleCall
        self.policy.stale_caller = context.session
        self.policy.permissions = context.session.permissions
        self.busy.begin(argv)
        try:
            return run(kind(self.policy, context.session.database, self._shard.keyspace.limit))
        finally:
            self.policy.stale_caller = None
            self.busy.end()

    def _look_up_locally(self, command: Command, argv: list[bytes]) -> tuple[frozenset[str], Callable[[Call], Any]]:
        by_sha = None if command.traits.isdisjoint((CARRIES_SCRIPT, NAMES_SCRIPT)) else NAMES_SCRIPT in command.traits
        flags, run = self._prepare(argv, by_sha=by_sha, caches=False)
        return flags or NO_FLAGS, run

    def _prepare(
        self, argv: list[bytes], *, by_sha: bool | None, caches: bool
    ) -> tuple[frozenset[str] | None, Callable[[Call], Any]]:
        """Return the flags of a script or function and a callable that runs it. Logs nothing. Raises CommandError."""
        sources = self.sources
        if by_sha is None:
            library, found = sources.functions.find(self.policy.site.function_sources(), argv[1])
            first = 3 + _count_keys(argv, NO_COUNT)
            return found.flags, partial(sources.interpreter.call, library, found.name, argv[3:first], argv[first:])
        if by_sha and len(argv[1]) != SHA_BYTES:
            raise CommandError(NO_SCRIPT)
        first = 3 + _count_keys(argv)
        script = sources.compile(sources.source(argv[1]) if by_sha else argv[1])
        if caches:
            sources.received.put(script.sha, script.source)
        return script.flags, partial(sources.interpreter.run, script, argv[3:first], argv[first:])

    # `speculation.NodeResources`.

    is_aborting = property(attrgetter("busy.is_aborting"))

    def hand_over(self, batch: Batch, item: int, position: int) -> None:
        self.handover.withdraw(batch, item, position)

    def linked_calls(self, speculator: Speculator) -> ShardLinkedCalls:
        return ShardLinkedCalls(speculator, self.policy)

    @staticmethod
    def is_shared(owner: object) -> bool:
        return type(owner) is Segment and owner.session.forwarding.has_shared_scripts

    def on_speculated(self, batch: Batch) -> None:
        if self._watches.watchers:
            self._watches.on_speculated(batch)

    def charge_time_slice(self, owner: object, spent_ns: int, take_out: Callable[[], list[list[bytes]]]) -> bool:
        """Return whether a client's scripts have used up their time slice. If so, its remaining calls are deferred,
        unless MONITOR has already reported them."""
        if spent_ns < TIME_SLICE_NS or self.is_shared(owner):
            return False
        if type(owner) is Segment and not self._recorder.monitors:
            self._slices.requeue(owner, take_out)
        return True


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


def _count_keys(argv: list[bytes], error_text: str = errors.NOT_AN_INTEGER) -> int:
    """Parse and validate numkeys; `error_text` is the error for a non-integer."""
    count = parse.integer(argv[2], error_text)
    if count > len(argv) - 3:
        raise CommandError("ERR Number of keys can't be greater than number of args")
    if count < 0:
        raise CommandError("ERR Number of keys can't be negative")
    return count
