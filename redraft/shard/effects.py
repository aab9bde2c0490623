"""Script effects: the writes recorded during speculative execution, which are logged and applied after commit.

Effects are grouped into parts. A part is either one script's transaction, or a run from consecutive scripts that each
made a single call of the same write command.
"""

from __future__ import annotations

from collections.abc import Callable, Sized
from itertools import chain, groupby
from operator import attrgetter

import msgspec

from redraft.commands.command import Command, Kind, Reply
from redraft.commands.tally import Tally
from redraft.resp.encoder import encode
from redraft.shard import entry
from redraft.shard.batch import Recipients
from redraft.shard.executor import Executor

WRITE = Kind.DATA_WRITE  # an enum member lookup costs as much as a call
_SESSION = Kind.SESSION
_COMMAND, _ARGV, _KIND = attrgetter("command"), attrgetter("argv"), attrgetter("command.kind")
_ROLE_AND_DATABASE = attrgetter("command.role", "database")

MIN_MEAN_RUN = 8
"""With fewer scripts for each part, applying all effects as one part costs less than applying the runs."""
_EMPTY_TALLY = Tally()


class Effect(msgspec.Struct, gc=False):
    """A write called by a script, or a node command deferred until commit (PUBLISH)."""

    command: Command
    argv: list[bytes]
    database: int
    reply: bytes = b""
    """The encoded reply from speculative execution, for `Speculator.verifies_replies`."""


class Part(msgspec.Struct, gc=False):
    """Effects that are logged together, as a run or as a transaction."""

    effects: list[Effect]
    is_run: bool


class ScriptRun(msgspec.Struct):
    """The state of a run of scripts during speculation."""

    database: int
    waiters: Sized
    """The blocked commands, which are served between scripts."""
    first_ns: int
    started_ns: int
    """The most recent known start time of a call."""
    recipients: Recipients
    position: int = 0
    """Index of the current call in the run."""
    replies: list[Reply] = []
    effects: list[list[Effect]] = []
    tallies: dict[int, Tally] = {}
    """By the position of their call."""


def parts_of(scripts: list[list[Effect]]) -> list[Part]:
    """Group the effects of consecutive scripts into parts."""
    parts: list[Part] = []
    run: list[Effect] = []
    last: Command | None = None
    database = 0
    for effects in scripts:
        if len(effects) == 1:
            [effect] = effects
            command = effect.command
            if command is last and effect.database == database:
                run.append(effect)
                continue
            if command.kind is WRITE and not command.blocking:
                last = command
                database = effect.database
                run = [effect]
                parts.append(Part(run, is_run=True))
                continue
        if effects:
            last = None
            parts.append(Part(effects, is_run=False))
    return parts


def logged(parts: list[Part], selected: int) -> tuple[bytes, int, int]:
    """Encode `parts` as a log fragment that starts and ends in database `selected`. Returns it with its command count,
    and that count without MULTI, EXEC and SELECT."""
    fragments: list[bytes] = []
    count = calls = 0
    database = selected
    for part in parts:
        effects = part.effects
        if part.is_run:
            if effects[0].database != database:
                database = effects[0].database
                fragments.append(entry.select(database))
                count += 1
            fragment, size = _run(effects) if len(effects) > 1 else (entry.pack(tuple(effects[0].argv)), 1)
            fragments.append(fragment)
            calls += size
            continue
        writes = effects
        if _SESSION in map(_KIND, effects):  # deferred node commands are not logged
            writes = [effect for effect in effects if effect.command.kind is WRITE]
        if not writes:
            continue
        fragments.append(entry.MULTI)
        for effect in writes:
            if effect.database != database:
                database = effect.database
                fragments.append(entry.select(database))
                count += 1
            fragments.append(entry.pack(tuple(effect.argv)))
        fragments.append(entry.EXEC)
        calls += len(writes)
        count += 2
    if database != selected:
        fragments.append(entry.select(selected))
        count += 1
    return b"".join(fragments), count + calls, calls


def _run(effects: list[Effect]) -> tuple[bytes, int]:
    argvs = [*map(_ARGV, effects)]
    joined = effects[0].command.joined
    if joined is not None and (call := joined.maybe_call(argvs)) is not None:
        return entry.pack(call), 1
    return b"".join(map(entry.pack, map(tuple, argvs))), len(argvs)


class EffectApplier(msgspec.Struct):
    """Applies committed effects on the node that speculated them, and accounts for their scripts."""

    executor: Executor
    answer: Callable[[Command, list[bytes]], Reply]
    """Executes a node command."""
    verifies_replies: bool

    def apply_run(self, command: Command, argvs: list[list[bytes]], run: ScriptRun, parts: list[Part]) -> list[Reply]:
        """Apply the effects of a run of scripts, and return its saved replies."""
        executor = self.executor
        replies = run.replies
        executor.count_calls(command, argvs, replies, run.started_ns - run.first_ns)
        for position, tally in run.tallies.items():
            if tally != _EMPTY_TALLY:
                executor.publish(tally, replies[position])
        # Without waiters, nothing can run between two scripts.
        if len(parts) > 1 and len(run.effects) < MIN_MEAN_RUN * len(parts) and not executor.keyspace.waiters:
            parts = [Part([*chain.from_iterable(run.effects)], is_run=False)]
        for part in parts:
            effects = part.effects
            if part.is_run:
                argvs = [*map(_ARGV, effects)]
                results = executor.write(None, effects[0].command, argvs, effects[0].database)
                if self.verifies_replies:
                    self._compare(effects, results)
            else:
                executor.enter_transaction(inside=True)
                self._apply(effects)
                executor.enter_transaction(inside=False)
        return replies

    def apply_step(self, effects: list[Effect], count: Callable[[], Reply]) -> Reply:
        """Apply the effects of a transaction's script. `count` accounts for it and returns its reply."""
        reply = count()
        self._apply(effects)
        return reply

    def _apply(self, effects: list[Effect]) -> None:
        for (role, database), group in groupby(effects, _ROLE_AND_DATABASE):
            some = [*group]
            if role is not None:
                commands = [*map(_COMMAND, some)]
                argvs = [*map(_ARGV, some)]
                replies = self.executor.execute([], commands, argvs, database, needs_replies=self.verifies_replies)
                self._compare(some, replies)
                continue
            for effect in some:
                if effect.command.kind is Kind.SESSION:
                    self.answer(effect.command, effect.argv)
                else:
                    self._compare([effect], self.executor.write(None, effect.command, [effect.argv], database))

    def _compare(self, effects: list[Effect], replies: list[Reply]) -> None:
        if self.verifies_replies:
            for effect, reply in zip(effects, replies, strict=True):
                assert encode(reply, 3) == effect.reply, (effect, reply)
