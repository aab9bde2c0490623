"""Records key accesses for the eviction policy (`keyspace.usage`)."""

from __future__ import annotations

from contextlib import suppress

from redraft.commands.command import Command
from redraft.commands.context import Context
from redraft.commands.traits import CROSS_DATABASE, NO_TOUCH
from redraft.errors import CommandError
from redraft.keyspace.usage import KeyspaceUsage


def note(uses: KeyspaceUsage, context: Context, command: Command, argvs: list[list[bytes]]) -> None:
    """Record in `uses` the keys of commands that were just executed in `context`."""
    if NO_TOUCH in command.traits:
        return
    if command.first_key == command.last_key == 1 and command.find_keys is None:
        keys = [argv[1] for argv in argvs]
    else:
        keys = []
        for argv in argvs:
            with suppress(CommandError):
                keys += [argv[position] for position in command.key_positions(argv)]
    if not context.writes:
        uses.read(context.database, context.db, keys)
        return
    uses.of(context.db).note(keys, uses.now_ms)
    if CROSS_DATABASE in command.traits:
        for database in context.keyspace.databases.values():
            if database.size and database is not context.db:
                uses.of(database).note(keys, uses.now_ms)
