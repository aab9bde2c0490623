"""Executes data commands in the importing process, on an in-memory keyspace in which nothing expires."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

from redraft.cli.importing.command_keys import DatabaseKey, database_positions
from redraft.commands.command import Command, Kind
from redraft.commands.context import Context
from redraft.commands.dump_contents import content_of, value_of
from redraft.datatypes.all import TABLE
from redraft.errors import CommandError
from redraft.keyspace.keyspace import Keyspace
from redraft.rdb.contents import Content, has_expired


def _needs_node(command: Command) -> bool:
    """Whether a command's handler uses more than a keyspace."""
    return command.kind is Kind.SESSION or command.is_scripting or command.is_speculative or command.is_coordinated


class LocalData:
    """A scratch keyspace."""

    def __init__(self) -> None:
        self._databases = 1
        self._keyspace = Keyspace()
        self._context = Context(self._keyspace)
        self._context.in_transaction = True

    def execute(self, database: int, *words: bytes) -> Any:
        """The reply to a command. Raises CommandError, also for a command that needs a node."""
        argv = list(words)
        command = TABLE.lookup(argv)
        if command.handler is None or _needs_node(command):
            raise CommandError("ERR the command needs all its keys in one shard")
        for at in (1, 2) if argv[0].upper() == b"SWAPDB" else database_positions(argv):
            if argv[at].isdigit():
                self._select(int(argv[at]))
        self._select(database)
        return command.handler(self._context, argv)

    def put(self, database: int, key: bytes, content: Content) -> None:
        """Set a key's value, and keep its deadline."""
        self._select(database)
        self._context.db.put(key, value_of(content, self._keyspace.thresholds))

    def get(self, database: int, key: bytes, now_ms: int = 0) -> Content | None:
        """A key's value without the fields that expire by `now_ms`, valid until the next write."""
        self._select(database)
        value = self._context.get(key)
        return None if value is None or has_expired(content := content_of(value, now_ms)) else content

    def __iter__(self) -> Iterator[DatabaseKey]:
        for number, database in list(self._keyspace.databases.items()):
            yield from ((number, key) for key in database.all_keys())

    def _select(self, database: int) -> None:
        if database >= self._databases:
            self._databases = database + 1
            self._keyspace.set_limit(self._databases)
        self._context.select(database)
