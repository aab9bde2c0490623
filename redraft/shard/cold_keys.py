"""Predicts the cold values and spilled keys that calls or a log entry will read. A wrong prediction costs only time."""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator, Sequence
from functools import partial

from redraft.commands.command import Command
from redraft.commands.context import Context
from redraft.commands.field_expiry import cold_hashes
from redraft.commands.replication import APPLY
from redraft.commands.scan_reads import of_listing
from redraft.commands.slot_moves import CLEARED_KEYS
from redraft.commands.table import CommandTable
from redraft.commands.traits import SELECTS
from redraft.commands.value_keys import may_read_values, named_keys, value_keys
from redraft.keyspace.cache.staging import cold_among
from redraft.keyspace.cold.store import ColdKey
from redraft.keyspace.database import Database
from redraft.keyspace.expiry_index import START, Position
from redraft.keyspace.keyspace import Keyspace
from redraft.keyspace.scan_index import CRC_BITS
from redraft.keyspace.spill import listing_reads
from redraft.shard import entry
from redraft.shard.reply_plans import decode_plan
from redraft.shard.source_effects import effects_of

_NUMBER = re.compile(rb"\d{1,10}")
_FIRST_WORDS = re.compile(rb"\*\d+\r\n\$\d+\r\n(\w+)\r\n\$\d+\r\n([\w-]{0,32})")


def command_of(table: CommandTable, argv: list[bytes]) -> Command | None:
    """The command of a client's, forwarded or logged call."""
    return table.maybe_called(argv) or table.find(b"|".join(argv[:2])) or table.find(argv[0])


def of_call(
    keyspace: Keyspace, command: Command, argv: list[bytes], database: int, reader: Context | None = None
) -> Sequence[ColdKey]:
    """The cold keys of one call. Those of KEYS and SCAN are found only with `reader`, the shard's read context."""
    if (found := keyspace.databases.get(database)) is None:
        return ()
    keys = value_keys(command, argv)
    if found.spilled:
        if reader is not None and not command.has_keys:
            return of_listing(reader, found, command, argv)
        return cold_among(found, keys, named_keys(command, argv))
    return cold_among(found, keys) if keys else ()


def of_calls(
    keyspace: Keyspace, table: CommandTable, argvs: Iterable[list[bytes]], database: int, reader: Context | None = None
) -> Iterator[Sequence[ColdKey]]:
    """Yield the cold keys of each call. The calls start in `database` and may select others."""
    for argv in argvs:
        if (command := command_of(table, argv)) is None:
            yield ()
            continue
        if command.internal and argv[:2] == APPLY:
            yield [key for number, call in effects_of(argv) for key in next(of_calls(keyspace, table, [call], number))]
            continue
        if SELECTS in command.traits and _NUMBER.fullmatch(argv[-1]):
            database = int(argv[-1])
        yield of_call(keyspace, command, argv, database, reader)


def of_entry(keyspace: Keyspace, table: CommandTable, data: bytes) -> list[ColdKey]:
    """The cold keys of a log entry's commands, and of the reads in its reply plan. Raises CorruptDataError."""
    found = _of_named_keys(keyspace, table, data) + _of_background_work(keyspace, data)
    plan = entry.plan_of(data)
    for read in decode_plan(plan).reads if plan else ():
        found += next(of_calls(keyspace, table, [read.argv], read.database))
    return found


def _of_background_work(keyspace: Keyspace, data: bytes) -> list[ColdKey]:
    time_ms = entry.header(data).time_ms
    databases = keyspace.databases
    may_read = any(database.spilled or database.field_deadlines.has_expired(time_ms) for database in databases.values())
    if not may_read or not (b"REAP" in data or b"CLEAR" in data):
        return []
    found: list[ColdKey] = []
    for number, argv in entry.commands(data):
        match argv if number in databases else None:
            case [b"REDRAFT", b"REAP", count] | [b"REDRAFT", b"REAP-UNLOCKED", count, _] if _NUMBER.fullmatch(count):
                found += of_expiry_cycle(databases[number], time_ms, int(count))
            case [b"REDRAFT", b"REAP-FROM" | b"REAP-UNLOCKED", count, key_ms, key, hash_ms, hash_key, *_] if (
                count.isdigit() and key_ms.isdigit() and hash_ms.isdigit()
            ):
                starts = (int(key_ms), key), (int(hash_ms), hash_key)
                found += of_expiry_cycle(databases[number], time_ms, int(count), *starts)
            case [b"REDRAFT", b"CLEAR", move] if _NUMBER.fullmatch(move):
                found += of_leftovers(keyspace, int(move))
    return found


def of_expiry_cycle(
    database: Database, now_ms: int, count: int, first_key: Position = START, first_hash: Position = START
) -> list[ColdKey]:
    """The spilled keys that a cycle of active expiry deletes, and the cold hashes that it may read."""
    spilled = listing_reads.of_first_deadlines(database, count, now_ms, first_key)
    return [*spilled, *cold_hashes(database, now_ms, count, first_hash)]


def of_leftovers(keyspace: Keyspace, move: int) -> Iterator[ColdKey]:
    """The spilled keys that the next REDRAFT CLEAR of a finished migration deletes."""
    if keyspace.ownership is None:
        return
    slots = keyspace.ownership.end(move).leftover_slots(move)

    def listed(database: Database, first: int, end: int) -> Sequence[ColdKey]:
        return listing_reads.records_of(database, database.first_keys_between(first, end, CLEARED_KEYS))

    for first_slot, last_slot in slots:
        for database in keyspace.databases.values():
            if database.spilled and not database.count_by_slot().keys().isdisjoint(range(first_slot, last_slot + 1)):
                first, end = first_slot << CRC_BITS, last_slot + 1 << CRC_BITS
                yield from listing_reads.by_position(database, first, partial(listed, database, first, end))
                return


def _of_named_keys(keyspace: Keyspace, table: CommandTable, data: bytes) -> list[ColdKey]:
    count = entry.header(data).commands
    if count == 1 and not keyspace.has_spilled_keys() and (words := _FIRST_WORDS.match(data, entry.HEADER_BYTES)):
        command = command_of(table, list(words.groups()))
        if command is not None and not may_read_values(command):  # do not decode coalesced SETs or a migration chunk
            return []
    return [
        key
        for database, argvs in entry.runs(data)
        for keys in of_calls(keyspace, table, argvs, database)
        for key in keys
    ]
