"""Predicts a remote shard's replies by executing its calls on copies of their keys.

Without copies, a script that repeatedly reads a key and writes back a new value needs one probe per iteration.
"""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import suppress

from redraft.commands.command import Reply
from redraft.commands.context import Context
from redraft.commands.footprint import footprint
from redraft.commands.scopes import Scope
from redraft.commands.table import CommandTable
from redraft.errors import CommandError
from redraft.keyspace import database_memory
from redraft.keyspace.cold.store import ColdReadError
from redraft.keyspace.keyspace import Keyspace
from redraft.keyspace.waiters import DbKey
from redraft.node.transport.probe_messages import Call
from redraft.shard.invocation import invoke
from redraft.shard.speculation_meter import UNCHECKED_BYTES
from redraft.shard.trial import WAS_CHANGED
from redraft.values import codec

MAX_KEY_BYTES = 1 << 20
MAX_TOTAL_BYTES = 4 << 20
"""The memory usage up to which one key, and all keys of a probe, are copied."""

UNKNOWN: Reply = object()


def _scopes_of(table: CommandTable, database: int, argv: list[bytes]) -> list[Scope]:
    with suppress(CommandError):
        command = table.lookup_logged(argv)
        if not command.internal and argv[0] != WAS_CHANGED:
            return footprint(command, argv, database).scopes
    return []


def copy_keys(table: CommandTable, keyspace: Keyspace, calls: list[Call]) -> dict[DbKey, bytes]:
    """The records of the small keys that the calls use. A missing key has an empty record."""
    records, total = {}, 0
    for number, key in dict.fromkeys(scope for call in calls for scope in _scopes_of(table, *call)):
        if number is None or key is None:
            continue
        database = keyspace.maybe_database(number)
        if database is not None and (size := database_memory.usage_bytes(database, key)) <= min(
            MAX_KEY_BYTES, MAX_TOTAL_BYTES - total
        ):
            total += size
            with suppress(ColdReadError):  # the call itself reports it
                records[number, key] = database.record(key) if key in database else b""
    return records


class ShadowKeys:
    """The copies during one run."""

    def __init__(self, table: CommandTable, records: Mapping[DbKey, bytes], time_ms: int, seed: int) -> None:
        self._table = table
        self._records = records
        keyspace = Keyspace(max(number for number, _ in records) + 1)
        for (number, key), record in records.items():
            if record:
                value, deadline_ms = codec.decode(record)
                keyspace.database(number).put(key, value)
                keyspace.database(number).set_deadline(key, deadline_ms)
        self._context = Context(keyspace)
        self._context.begin(time_ms, seed)

    def call(self, database: int, argv: list[bytes]) -> Reply:
        """Execute a call. Returns UNKNOWN if a key was not copied, or the call would allocate much memory."""
        keys = _scopes_of(self._table, database, argv)
        if not keys or not all(map(self._records.__contains__, keys)):
            return UNKNOWN
        command = self._table.lookup_logged(argv)
        self._context.select(database)
        if command.handler is None or (
            command.growth and command.growth.bytes_for(self._context, argv) > UNCHECKED_BYTES
        ):
            return UNKNOWN
        return invoke(self._context, command, argv)
