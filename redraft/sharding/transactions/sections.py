"""Turns a shard's part of a transaction into an ordinary batch, and that batch's replies into RESP."""

from __future__ import annotations

from collections.abc import Iterator
from itertools import groupby, islice, repeat
from operator import attrgetter, itemgetter

from redraft.commands.command import Kind, Reply
from redraft.commands.lock_keys import Call
from redraft.commands.table import CommandTable
from redraft.ids import NO_NODE, NodeId
from redraft.node.sessions.no_touch import NoTouchOwner
from redraft.node.transport.transaction_messages import Section
from redraft.resp.encoder import encode_each
from redraft.shard import entry
from redraft.shard.batch import Batch, Recipients, Transaction, TransactionStep
from redraft.shard.mixed import classify

MULTI = [b"MULTI"]
EXEC = [b"EXEC"]
LONG_RUN = 12
"""Runs of this mean length execute faster than mixed calls."""
_NAME = itemgetter(0)
_GROWTH = attrgetter("command.growth")


def calls_of(table: CommandTable, sections: list[Section]) -> list[Call]:
    """The calls of the sections, without MULTI and EXEC."""
    return [
        (table.lookup_logged(argv), argv, section.database)
        for section in sections
        for argv in section.commands
        if argv not in (MULTI, EXEC)
    ]


def build_batch(
    table: CommandTable, sections: list[Section], coordinator: NodeId = NO_NODE, first: list[bytes] | None = None
) -> Batch:
    """Build the batch that executes the internal write `first`, and then the sections in order. A reply's owner is
    (coordinator, session id)."""
    batch = Batch()
    if first:
        batch.add_write(None, table.lookup_logged(first), first, 0)
    steps: list[TransactionStep] | None = None
    for section in sections:
        database = section.database
        owners = zip(zip(repeat(coordinator), section.clients) if section.clients else repeat(None), repeat(1))
        if section.is_no_touch:
            owners = zip(map(NoTouchOwner, repeat(coordinator), section.clients), repeat(1))
        start = _add_mixed(batch, table, section, owners) if steps is None and len(section.commands) > 1 else 0
        for _, calls in groupby(section.commands[start:], _NAME):
            argvs = list(calls)
            recipients: Recipients = list(islice(owners, len(argvs)))
            if argvs[0] == MULTI:
                steps = []
            elif steps is None:
                _add_run(batch, table, argvs, database, recipients)
            elif argvs[0] == EXEC:
                batch.add_transaction(recipients[0][0], Transaction(steps), EXEC, database)
                batch.grows |= any(map(_GROWTH, steps))
                steps = None
            else:
                steps += [TransactionStep(table.lookup_logged(argv), argv, database) for argv in argvs]
    return batch


def _add_mixed(batch: Batch, table: CommandTable, section: Section, owners: Iterator[tuple[object, int]]) -> int:
    """Add a section's leading data commands as one item, unless they form long runs. Returns their number."""
    argvs = section.commands
    if not any(islice(groupby(argvs, _NAME), 1 + len(argvs) // LONG_RUN, None)):
        return 0
    mixed = classify(table, argvs, transactions=not section.protocol)
    count = len(mixed.commands)
    if count:
        batch.add_mixed(None, mixed, argvs[:count], section.database, entry.pack_all(mixed.logged))
        batch.items[-1].recipients[-1:] = islice(owners, count)
        batch.grows |= mixed.grows
    return count


def _add_run(batch: Batch, table: CommandTable, argvs: list[list[bytes]], database: int, owners: Recipients) -> None:
    common = table.lookup_run(argvs) if len(argvs) > 1 else table.lookup_logged(argvs[0])
    runs = [(common, argvs)] if common else [(table.lookup_logged(argv), [argv]) for argv in argvs]
    for position, (command, run) in enumerate(runs):
        if command.kind is Kind.DATA_WRITE:
            batch.add_writes(None, command, run, database, entry.pack_all(run))
            batch.grows |= command.growth is not None
        else:
            batch.add_reads(None, command, run, database)
        batch.items[-1].recipients[-1:] = owners if common else [owners[position]]


def batch_of_entry(table: CommandTable, data: bytes) -> Batch:
    """Rebuild the batch of an encoded entry."""
    batch = build_batch(table, [Section(database, 0, argvs) for database, argvs in entry.runs(data)])
    batch.data = data
    return batch


def encode_replies(batch: Batch, sections: list[Section]) -> list[bytes]:
    """One reply for each command of the sections that want replies. The sections are the end of the executed batch."""
    assert batch.replies is not None
    values: list[Reply] = []
    for run, replies in zip(batch.items, batch.replies, strict=True):
        values += [None, *replies[0], None] if isinstance(run.command, Transaction) else replies
    encoded: list[bytes] = []
    end = len(values) - sum(map(len, map(attrgetter("commands"), sections)))
    for section in sections:
        start = end
        end += len(section.commands)
        if section.protocol:
            encoded += encode_each(values[start:end], section.protocol)
    return encoded
