"""Runs a command's own handler on a temporary keyspace, to learn its reply, changes and events."""

from __future__ import annotations

from functools import cache

from redraft.commands.command import Command, Reply
from redraft.commands.context import Context
from redraft.commands.events import Event
from redraft.errors import CommandError
from redraft.keyspace.keyspace import Keyspace
from redraft.keyspace.waiters import DbKey
from redraft.levels import KEEPS_REDIS_7
from redraft.node.replica.memory.write_quota import NO_MEMORY
from redraft.shard.event_emitter import EventEmitter
from redraft.shard.invocation import invoke
from redraft.sharding.transactions.prediction.calls import ShardCalls
from redraft.values.value import AnyValue

_empty_keyspace = cache(Keyspace)


def reply_without_keys(calls: ShardCalls, command: Command, argv: list[bytes]) -> Reply:
    """The reply of a call that changes nothing if none of its keys exist. Raises CommandError for invalid arguments."""
    context = Context(_empty_keyspace())
    context.begin(calls.time_ms, 0, calls.table.entry_level)
    reply = invoke(context, command, argv)
    if isinstance(reply, CommandError):
        raise reply
    return reply


class ScratchContext(Context):
    """An initially empty keyspace with the time and settings of a real one. It runs one command."""

    __slots__ = ("_loaded", "events", "unknown_keys")

    def __init__(self, real: Context) -> None:
        super().__init__(Keyspace(real.keyspace.limit))
        self.keyspace.thresholds = real.keyspace.thresholds
        self.replies = real.replies
        self.tally = real.tally.fresh()
        self.begin(real.now_ms, real.seed, real.level if real.follows_redis_8() else real.level | KEEPS_REDIS_7)
        self.select(real.database)
        self._loaded: set[bytes] = set()
        self.unknown_keys: dict[bytes, None] = {}
        """Keys that the command read but that were not loaded. If there are any, its result is invalid."""
        self.events: list[Event] = []

    def load(self, key: bytes, value: AnyValue | None, deadline_ms: int | None) -> None:
        """Provide a key of the selected database. A value of None means that it does not exist."""
        self._loaded.add(key)
        if value is not None:
            self.db.put(key, value)
            if deadline_ms is not None:
                self.db.set_deadline(key, deadline_ms)

    def load_placeholder(self, database: int, key: bytes) -> None:
        """Provide an existing key whose value the command only overwrites. A later `load` replaces it."""
        found = self.keyspace.maybe_database(database)
        if found is not None:
            found.put(key, b"")

    def get(self, key: bytes) -> AnyValue | None:
        if key not in self._loaded:
            self.unknown_keys[key] = None
        return super().get(key)

    def run(self, command: Command, argv: list[bytes]) -> Reply:
        """Return the command's reply or error. Raises CommandError if its result would not fit in memory."""
        if command.growth is not None and self.replies.exceeds_limit(command.growth.bytes_for(self, argv)):
            raise CommandError(NO_MEMORY)
        for database in self.keyspace.databases.values():
            database.dirty.clear()
        emitter = EventEmitter(self.keyspace, self.events.extend)
        try:
            return invoke(self, command, argv, emitter.maybe_handler(command))
        finally:
            emitter.leave()

    def close(self) -> None:
        """Drop the values now, since they may hold pages."""
        for database in self.keyspace.databases.values():
            database.drop_values()

    def written_keys(self) -> list[DbKey]:
        """The keys that `run` changed or deleted."""
        databases = self.keyspace.databases.items()
        return sorted(
            (number, key) for number, database in databases for key in database.dirty.union(database.dirty_strings)
        )
