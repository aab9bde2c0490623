"""What a script calls: commands that read, those that write, and those of its session or its node (Redis: scriptCall).

The same calls are allowed everywhere, and different things become of them: a script that may write runs on trial
(`shard.speculation`), one that only reads runs as any read does, and one that runs without a leader sees no data.
"""

from __future__ import annotations

import logging
from collections.abc import Sequence
from typing import TYPE_CHECKING, Any, Protocol

from redraft.commands import parse
from redraft.commands.command import Command, Kind
from redraft.commands.traits import PUBLISHES, SELECTS, TELLS_OF_DATA, TELLS_TIME
from redraft.errors import CommandError
from redraft.resp.reply import OK

if TYPE_CHECKING:
    from redraft.commands.context import Context
    from redraft.node.scripts.busy_script import Busy
    from redraft.shard.lookups import Lookups
    from redraft.shard.speculation import Trial

log = logging.getLogger("redraft.scripts")
LEVELS = (logging.DEBUG, logging.DEBUG, logging.INFO, logging.WARNING)
"""Python's levels for those of `redis.log`."""

READ, WRITE = Kind.DATA_READ, Kind.DATA_WRITE  # to look a member up takes as long as a call

NOT_ALLOWED = "ERR This Redis command is not allowed from script"
READ_ONLY = "ERR Write commands are not allowed from read-only scripts."
STALE = "ERR Can not execute the command on a stale replica"


class Rules(Protocol):
    """What all scripts of a node go by."""

    blind: Command | None
    busy: Busy
    lookups: Lookups

    def find(self, argv: list[bytes]) -> Command:
        """The command that a script calls. Raises CommandError."""

    def look_up(self, argv: list[bytes]) -> Command:
        """The command that a script names, whether or not it may call it so. Raises CommandError."""

    def answer(self, command: Command, argv: list[bytes]) -> Any:
        """Execute a command of the session or the node. Returns its reply."""

    def foretell(self, command: Command, argv: list[bytes]) -> int:
        """How many clients will hear what a script publishes."""

    def surely_has_room(self) -> bool:
        """Whether nobody need ask `is_full` during this trial."""

    def is_full(self) -> bool:
        """Whether there is no room for more data."""

    @property
    def refusal(self) -> str:
        """The error for a command that needs room when there is none."""

    def next_us(self, state_ms: int) -> int:
        """The time for a script, not before the state's: no two see the same."""

    def show(self, database: int, argv: list[bytes]) -> None:
        """Show a command that a script has called to those who monitor."""


class Call:
    """One run of a script: the `Host` of the interpreter."""

    __slots__ = ("_scripts", "_time_us")

    def __init__(self, scripts: Rules) -> None:
        self._scripts = scripts
        self._time_us = 0

    def begin(self, position: int) -> None:
        """Do nothing: only scripts that may write run in series."""

    def write_blindly(self, position: int, keys: Sequence[bytes], values: Sequence[bytes]) -> None:
        """Do nothing: only a series of scripts that may write has blind writes."""

    def call(self, argv: list[bytes]) -> Any:
        """Nothing can be called while a library of functions is loaded."""
        raise CommandError(NOT_ALLOWED)

    def database(self) -> int:
        """The database that is selected."""
        return 0

    def state_ms(self) -> int:
        """The time of the state."""
        return 0

    def _own(self, command: Command, argv: list[bytes]) -> Any:
        """A command of the session or the node."""
        if TELLS_TIME in command.traits:
            self._time_us = self._time_us or self._scripts.next_us(self.state_ms())
            return [b"%d" % (self._time_us // 1_000_000), b"%d" % (self._time_us % 1_000_000)]
        return self._scripts.answer(command, argv)

    def may_call(self, argv: list[bytes]) -> bool:
        """There is one user, who may call everything."""
        try:
            self._scripts.look_up(argv)
        except CommandError as error:
            raise CommandError("ERR Invalid command passed to redis.acl_check_cmd()") from error
        return True

    def set_repl(self, flags: int) -> None:
        """Everything that a script writes is replicated; otherwise the replicas would diverge."""

    def log(self, level: int, text: bytes) -> None:
        """`redis.log`."""
        log.log(LEVELS[level], "%s", text.decode("utf-8", "backslashreplace"))

    def step(self) -> None:
        """The script is at work."""
        self._scripts.busy.step()


class WritingCall(Call):
    """A run of EVAL, or a series of them."""

    __slots__ = ("_argvs", "_flags", "_has_room", "_position", "_stepped", "_trial")

    def __init__(self, scripts: Rules, trial: Trial, flags: frozenset[str], argvs: list[list[bytes]]) -> None:
        """The first of the calls in `argvs` begins."""
        self._scripts = scripts  # without `super`, which would take as long as all the rest
        self._time_us = 0
        self._trial = trial
        self._flags = flags
        self._argvs = argvs
        self._has_room = scripts.surely_has_room()
        self._position = self._stepped = 0
        """The position of the running call, and of the last one that was reported to `busy`."""
        scripts.busy.begin(argvs[0], trial.has_written)

    def begin(self, position: int) -> None:
        """A later call of the series begins."""
        self._time_us, self._position = 0, position
        self._trial.begin_call(position)

    def write_blindly(self, position: int, keys: Sequence[bytes], values: Sequence[bytes]) -> None:
        """Later calls of the series have each begun with a plain SET, a *blind write* (`blind.lua`): do those."""
        command = self._scripts.blind
        assert command is not None
        name = command.name.upper().encode()
        self.begin(position)
        self._trial.write_each_blindly(command, [[name, key, value] for key, value in zip(keys, values, strict=True)])

    def step(self) -> None:
        """The script is at work."""
        if self._stepped != self._position:
            self._stepped = self._position
            self._scripts.busy.begin(self._argvs[self._position], self._trial.has_written)
        self._scripts.busy.step()

    def call(self, argv: list[bytes]) -> Any:
        """`redis.call`."""
        command = self._scripts.find(argv)
        kind = command.kind
        if kind is READ:
            return self._trial.read(command, argv)
        if kind is WRITE:
            if self._flags and "no-writes" in self._flags:
                raise CommandError(READ_ONLY)
            if self._has_room:
                if len(argv) == command.blind_argc:
                    return self._trial.write_blindly(command, argv)
            elif command.denies_oom and self._scripts.is_full() and self._may_not_grow():
                raise CommandError(self._scripts.refusal)
            return self._trial.write(command, argv)
        if SELECTS in command.traits:
            self._trial.select(argv[1])
            return OK
        if PUBLISHES in command.traits:
            if "no-writes" in self._flags:
                raise CommandError(READ_ONLY)
            self._trial.put_off(command, argv)
            return self._scripts.foretell(command, argv)
        self._trial.catch_up()
        return self._own(command, argv)

    def database(self) -> int:
        """The database that is selected."""
        return self._trial.database

    def state_ms(self) -> int:
        """The time of the state."""
        return self._trial.time_ms

    def _may_not_grow(self) -> bool:
        """Whether a script is refused where there is no room: it lacks `allow-oom`, and has not written yet."""
        return "allow-oom" not in self._flags and not self._trial.has_written()


class ReadingCall(Call):
    """A run of EVAL_RO."""

    __slots__ = ("_context",)

    def __init__(self, scripts: Rules, context: Context) -> None:
        super().__init__(scripts)
        self._context = context

    def call(self, argv: list[bytes]) -> Any:
        """`redis.call`."""
        command = self._scripts.find(argv)
        if command.kind is Kind.DATA_WRITE or PUBLISHES in command.traits:
            raise CommandError(READ_ONLY)
        if command.kind is Kind.DATA_READ:
            assert command.handler is not None
            reply = command.handler(self._context, argv)
            self._scripts.lookups.look_in_script(self._context, command, argv, reply)
            return reply
        if SELECTS in command.traits:
            self._context.select(parse.database_number(argv[1], self._context.keyspace.limit))
            return OK
        return self._own(command, argv)

    def database(self) -> int:
        """The database that is selected."""
        return self._context.database

    def state_ms(self) -> int:
        """The time of the state."""
        return self._context.now_ms


class StaleCall(Call):
    """A run at a node without a leader, of a script with the flag `allow-stale`."""

    __slots__ = ("_database", "_databases")

    def __init__(self, scripts: Rules, database: int, databases: int) -> None:
        super().__init__(scripts)
        self._database, self._databases = database, databases

    def call(self, argv: list[bytes]) -> Any:
        """`redis.call`, of commands with the flag `stale` that show no keys."""
        command = self._scripts.find(argv)
        shows_keys = command.needs_leader or (command.group == "cluster" and TELLS_OF_DATA in command.traits)
        if "stale" not in command.flags or shows_keys:
            raise CommandError(STALE)
        if PUBLISHES in command.traits:
            raise CommandError(READ_ONLY)
        if SELECTS in command.traits:
            self._database = parse.database_number(argv[1], self._databases)
            return OK
        return self._own(command, argv)

    def database(self) -> int:
        """The database that is selected."""
        return self._database


class ShownCall(Call):
    """A run while a client monitors: each command that is not refused is shown after the script, as in Redis."""

    __slots__ = ()

    def call(self, argv: list[bytes]) -> Any:
        """`redis.call`."""
        self._scripts.find(argv)
        try:
            return super().call(argv)
        finally:
            self._scripts.show(self.database(), argv)


class ShownWritingCall(ShownCall, WritingCall):
    """A run of EVAL that is shown."""

    __slots__ = ()


class ShownReadingCall(ShownCall, ReadingCall):
    """A run of EVAL_RO that is shown."""

    __slots__ = ()


class ShownStaleCall(ShownCall, StaleCall):
    """A run without a leader that is shown."""

    __slots__ = ()
