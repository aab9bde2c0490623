"""Internal commands that record the steps of a cross-shard transaction (docs/design/commit-protocol.md)."""

from __future__ import annotations

from functools import partial

import msgspec

from redraft.commands import parse
from redraft.commands.context import Context
from redraft.commands.effect_rules import Effect
from redraft.commands.table import command
from redraft.errors import CommandError
from redraft.keyspace.transactions import Prepared, TransactionHeader, decode_header
from redraft.levels import TRANSACTIONS
from redraft.resp.reply import OK, Status

_internal = partial(command, flags="write admin", group="server", since="7.0.0", internal=True, level=TRANSACTIONS)


def _header(data: bytes) -> TransactionHeader:
    try:
        return decode_header(data)
    except msgspec.DecodeError as error:
        raise CommandError(f"ERR invalid transaction header: {error}") from error


@_internal(
    "REDRAFT PREPARE", -4, summary="Store the entry that would commit a transaction: <header> <entry> [<keys>]",
    effect=Effect.NOTHING,
)  # fmt: skip
def prepare(context: Context, argv: list[bytes]) -> Status:
    context.keyspace.ledger = context.keyspace.ledger.with_prepared(Prepared(_header(argv[2]), *argv[3:5]))
    return OK


@_internal(
    "REDRAFT COMMIT", -3, summary="Record that the rest of this entry commits a transaction: [<time>] <header>",
    effect=Effect.NOTHING,
)  # fmt: skip
def commit(context: Context, argv: list[bytes]) -> Status:
    context.keyspace.ledger = context.keyspace.ledger.with_commit(_header(argv[-1]))
    return OK


@_internal("REDRAFT ABORT", -2, summary="Discard a prepared transaction: [<id>]", effect=Effect.NOTHING)
def abort(context: Context, argv: list[bytes]) -> Status:
    context.keyspace.ledger = context.keyspace.ledger.without(*map(parse.positive, argv[2:3]))
    return OK
