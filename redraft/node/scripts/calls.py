"""Implements `redis.call` for read, write, session and node commands (Redis: scriptCall).

All modes share the same checks. A script that may write executes speculatively (`shard.speculation`), a read-only
script runs like any read, and a script running without a leader has no access to data.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from redraft.commands import parse
from redraft.commands.command import Command, Kind
from redraft.commands.traits import PUBLISHES, REPORTS_DATA, RETURNS_TIME, SELECTS
from redraft.errors import CommandError
from redraft.node.replica.min_replicas import needs_replicas
from redraft.node.scripts.policy import NOT_ALLOWED, CallPolicy
from redraft.resp.reply import OK
from redraft.shard.invocation import invoke

if TYPE_CHECKING:
    from redraft.commands.context import Context
    from redraft.shard.script_context import ScriptContext
    from redraft.shard.speculation import Speculator

READ, WRITE = Kind.DATA_READ, Kind.DATA_WRITE  # an enum member lookup costs as much as a call

READ_ONLY = "ERR Write commands are not allowed from read-only scripts."
STALE = "ERR Can not execute the command on a stale replica"


class Call:
    """One script invocation; implements the interpreter's `Host`."""

    __slots__ = ("_policy", "_time_us", "local_prefix")

    def __init__(self, policy: CallPolicy) -> None:
        self._policy = policy
        self._time_us = 0
        self.local_prefix: bytes | None = None

    def begin(self, position: int) -> None:
        """Do nothing: only scripts that may write run in series."""

    def call(self, argv: list[bytes]) -> Any:
        """Reject the call: commands are not allowed while a library is loading."""
        raise CommandError(NOT_ALLOWED)

    def database(self) -> int:
        """Return the selected database."""
        return 0

    def state_ms(self) -> int:
        """Return the replicated clock's time."""
        return 0

    def _select(self, number: bytes) -> None:
        raise CommandError(NOT_ALLOWED)

    def _call_local(self, command: Command, argv: list[bytes]) -> Any:
        """Execute a session or node command."""
        reply: Any = OK
        if RETURNS_TIME in command.traits:
            self._time_us = self._time_us or self._policy.site.next_us(self.state_ms())
            reply = [b"%d" % (self._time_us // 1_000_000), b"%d" % (self._time_us % 1_000_000)]
        elif SELECTS in command.traits:
            try:
                self._select(argv[1])
            except CommandError as error:
                reply = error.as_reply()
        else:
            reply = self._policy.answer(command, argv, is_counted=False)
        return self._policy.site.tally().add_call(command, reply)

    def may_call(self, argv: list[bytes]) -> bool:
        """`redis.acl_check_cmd`."""
        return self._policy.may_call(argv)

    def set_repl(self, flags: int) -> None:
        """Everything that a script writes is replicated; otherwise the replicas would diverge."""

    def log(self, level: int, text: bytes) -> None:
        """`redis.log`."""
        self._policy.site.log(level, text)

    def step(self) -> None:
        """Periodic hook of the running script."""
        self._policy.site.step()


class WritingCall(Call):
    """An invocation of a script that may write."""

    __slots__ = ("_argvs", "_flags", "_has_called_write", "_position", "_skips_quota", "_speculation", "_stepped")

    def __init__(
        self, policy: CallPolicy, speculation: ScriptContext, flags: frozenset[str], argvs: list[list[bytes]]
    ) -> None:
        """Start the first invocation in `argvs`."""
        self._policy = policy  # calling `super` would double the constructor's cost
        self._time_us = 0
        self.local_prefix = None
        self._speculation = speculation
        self._flags = flags
        self._argvs = argvs
        self._skips_quota = policy.site.can_skip_quota_check()
        self._has_called_write = False
        self._position = self._stepped = 0
        """The position of the running call, and of the last one that was reported to `busy`."""
        policy.busy.begin(argvs[0], speculation.has_written)

    def call(self, argv: list[bytes]) -> Any:
        """`redis.call`."""
        command = self._policy.find(argv, self)
        if command.in_script is not None:
            argv = command.in_script(argv, self._speculation.type_of)
        kind = command.kind
        if kind is READ:
            return self._speculation.read(command, argv)
        if kind is WRITE:
            if self._flags and "no-writes" in self._flags:
                raise self._policy.rejection(argv, READ_ONLY)
            if self._skips_quota:
                if len(argv) == command.blind_argc:
                    return self._speculation.apply_blind_writes(command, argv)
            elif command.denies_oom and self._policy.site.is_full() and self._quota_applies():
                raise self._policy.rejection(argv, self._policy.site.refusal)
            elif needs_replicas(command):
                try:
                    self._policy.site.check_replicas()
                except CommandError as error:
                    raise self._policy.rejection(argv, error.text) from None
            self._has_called_write = True
            return self._speculation.write(command, argv)
        if PUBLISHES in command.traits:
            if "no-writes" in self._flags:
                raise self._policy.rejection(argv, READ_ONLY)
            self._speculation.defer(command, argv)
            return self._policy.predict_receivers(command, argv)
        self._speculation.flush_blind_writes()
        return self._call_local(command, argv)

    def database(self) -> int:
        """Return the selected database."""
        return self._speculation.database

    def _select(self, number: bytes) -> None:
        self._speculation.select(number)

    def state_ms(self) -> int:
        """Return the replicated clock's time."""
        return self._speculation.time_ms

    def _quota_applies(self) -> bool:
        """Whether the quota applies: the script lacks `allow-oom` and has not called a write command yet.
        As in Redis, a write that changed nothing counts too."""
        return "allow-oom" not in self._flags and not self._has_called_write


class SeriesCall(WritingCall):
    """Consecutive invocations of one script in one shard."""

    __slots__ = ()
    _speculation: Speculator

    def begin(self, position: int) -> None:
        """Start the next invocation of the series."""
        self._time_us = 0
        self._position = position
        self._has_called_write = False
        self._speculation.begin_call(position)

    def step(self) -> None:
        """Periodic hook of the running script."""
        if self._stepped != self._position:
            self._stepped = self._position
            self._policy.busy.begin(self._argvs[self._position], self._speculation.has_written)
        self._policy.site.step()


class ReadingCall(Call):
    """An invocation of a read-only script."""

    __slots__ = ("_context",)

    def __init__(self, policy: CallPolicy, context: Context) -> None:
        super().__init__(policy)
        self._context = context

    def call(self, argv: list[bytes]) -> Any:
        """`redis.call`."""
        command = self._policy.find(argv, self)
        if command.kind is Kind.DATA_WRITE or PUBLISHES in command.traits:
            raise self._policy.rejection(argv, READ_ONLY)
        if command.kind is Kind.DATA_READ:
            if command.in_script is not None:
                argv = command.in_script(argv, self._type_of)
            self._context.accesses.note_script_call(self._context, command, argv)
            return self._context.tally.add_call(command, invoke(self._context, command, argv))
        return self._call_local(command, argv)

    def database(self) -> int:
        """Return the selected database."""
        return self._context.database

    def _select(self, number: bytes) -> None:
        self._context.select(parse.database_number(number, self._context.keyspace.limit))

    def state_ms(self) -> int:
        """Return the replicated clock's time."""
        return self._context.now_ms

    def _type_of(self, key: bytes) -> bytes | None:
        return self._context.db.type_name(key, self._context.now_ms)


class StaleCall(Call):
    """An invocation of an `allow-stale` script on a node without a leader."""

    __slots__ = ("_database", "_databases")

    def __init__(self, policy: CallPolicy, database: int, databases: int) -> None:
        super().__init__(policy)
        self._database = database
        self._databases = databases

    def call(self, argv: list[bytes]) -> Any:
        """`redis.call`, limited to commands flagged `stale` that expose no keys."""
        command = self._policy.find(argv)
        shows_keys = command.needs_leader or (command.group == "cluster" and REPORTS_DATA in command.traits)
        if "stale" not in command.flags or shows_keys:
            raise CommandError(STALE)
        if PUBLISHES in command.traits:
            raise self._policy.rejection(argv, READ_ONLY)
        return self._call_local(command, argv)

    def database(self) -> int:
        """Return the selected database."""
        return self._database

    def _select(self, number: bytes) -> None:
        self._database = parse.database_number(number, self._databases)


class MonitoredCall(Call):
    """Mixin that feeds each accepted command to MONITOR clients, after the script itself as in Redis."""

    __slots__ = ()

    def call(self, argv: list[bytes]) -> Any:
        """`redis.call`."""
        self._policy.find(argv)
        try:
            return super().call(argv)
        finally:
            self._policy.feed_monitors(self.database(), argv)


class MonitoredWritingCall(MonitoredCall, WritingCall):
    """A writing invocation under MONITOR."""

    __slots__ = ()


class MonitoredReadingCall(MonitoredCall, ReadingCall):
    """A read-only invocation under MONITOR."""

    __slots__ = ()


class MonitoredStaleCall(MonitoredCall, StaleCall):
    """A leaderless invocation under MONITOR."""

    __slots__ = ()
