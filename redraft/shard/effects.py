"""Script effects: the writes recorded during speculative execution, which are logged and applied after commit.

Effects are grouped into parts. A part is either one script's transaction, or a run from consecutive scripts that each
made a single call of the same write command.
"""

from __future__ import annotations

import msgspec

from redraft.commands.command import Command, Kind
from redraft.shard import entry

WRITE = Kind.DATA_WRITE  # an enum member lookup costs as much as a call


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
                last, database = command, effect.database
                run = [effect]
                parts.append(Part(run, is_run=True))
                continue
        if effects:
            last = None
            parts.append(Part(effects, is_run=False))
    return parts


def logged(parts: list[Part], selected: int) -> tuple[bytes, int]:
    """Encode `parts` as a log fragment and return it with its command count. The fragment starts and ends in database
    `selected`."""
    fragments: list[bytes] = []
    count = 0
    database = selected
    for part in parts:
        effects = part.effects
        if part.is_run:
            if effects[0].database != database:
                database = effects[0].database
                fragments.append(entry.select(database))
                count += 1
            fragment, size = _run(effects)
            fragments.append(fragment)
            count += size
            continue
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
        count += len(writes) + 2
    if database != selected:
        fragments.append(entry.select(selected))
        count += 1
    return b"".join(fragments), count


def _run(effects: list[Effect]) -> tuple[bytes, int]:
    if len(effects) == 1:
        return entry.pack(tuple(effects[0].argv)), 1
    argvs, joined = [effect.argv for effect in effects], effects[0].command.joined
    if joined is not None and (call := joined.maybe_call(argvs)) is not None:
        return entry.pack(call), 1
    return b"".join(map(entry.pack, map(tuple, argvs))), len(argvs)
