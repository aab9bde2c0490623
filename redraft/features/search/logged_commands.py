"""The internal commands that change a shard's index definitions (`keyspace.indexes`). `features.search.commands` logs
them."""

from __future__ import annotations

from functools import partial
from itertools import takewhile

import msgspec

import redraft.commands.internal  # noqa: F401 - declares the container
from redraft.commands import errors
from redraft.commands.command import Reply
from redraft.commands.context import Context
from redraft.commands.effect_rules import Effect
from redraft.commands.scopes import Footprint
from redraft.commands.table import command
from redraft.errors import CommandError
from redraft.features.search.engine.conditions import maybe_condition
from redraft.features.search.engine.documents import InvalidDocumentError, maybe_source
from redraft.features.search.engine.schema import schema_of
from redraft.keyspace.cold.store import ColdReadError
from redraft.keyspace.indexes import Definition, decode_definitions, resolve
from redraft.keyspace.key_set import DOCUMENTS, INDEXES, KeySet
from redraft.levels import JSON_AND_SEARCH, SEARCH_SNAPSHOTS
from redraft.resp.reply import OK
from redraft.slots import key_slot

_internal = partial(command, flags="write admin", group="server", since="8.0.0", internal=True, level=JSON_AND_SEARCH)


def _decoded(data: bytes) -> dict[bytes, Definition]:
    try:
        return decode_definitions(data)
    except msgspec.DecodeError as error:
        raise CommandError(errors.SYNTAX) from error


@_internal("REDRAFT INDEX", 3, summary="Add or replace index definitions: <definitions>", effect=Effect.FINAL_STATE)
def add_indexes(context: Context, argv: list[bytes]) -> Reply:
    context.keyspace.define_indexes(context.keyspace.library.indexes | _decoded(argv[2]))
    return OK


@_internal(
    "REDRAFT EXPECT-INDEXES", 3, summary="Have a shard without slots index the keys that it imports: <definitions>",
    effect=Effect.NOTHING,
)  # fmt: skip
def expect_indexes(context: Context, argv: list[bytes]) -> Reply:
    if (ownership := context.keyspace.ownership) is not None and not ownership.slots:
        context.keyspace.define_indexes(_decoded(argv[2]))
    return OK


@_internal(
    "REDRAFT ALIAS", -3, summary="Assign an alias, or remove it: <alias> [<index>]", level=SEARCH_SNAPSHOTS,
    effect=Effect.FINAL_STATE,
)  # fmt: skip
def assign_alias(context: Context, argv: list[bytes]) -> Reply:
    definitions, alias = dict(context.keyspace.library.indexes), argv[2]
    for name, each in definitions.items():
        if (alias in each.aliases) != ([name] == argv[3:]):
            aliases = tuple(sorted({*each.aliases} ^ {alias}))
            definitions[name] = Definition(each.prefixes, each.schema, aliases, name if aliases else b"")
    context.keyspace.define_indexes(definitions)
    return OK


def drop_locks(name: bytes, *, deletes_keys: bool) -> KeySet:
    """The locks for dropping an index."""
    return KeySet(writes={INDEXES, (DOCUMENTS, name)} if deletes_keys else {INDEXES})


@_internal(
    "REDRAFT DROP-INDEX", -3, summary="Drop an index, and with DD delete its documents: <name> [DD]", events="g del",
    footprint=lambda found, argv, database: Footprint(writes=[(0, None)] if len(argv) > 3 else []),
    locks=lambda argv: drop_locks(argv[2], deletes_keys=len(argv) > 3), effect=Effect.FINAL_STATE,
)  # fmt: skip
def drop_index(context: Context, argv: list[bytes]) -> Reply:
    definitions = dict(context.keyspace.library.indexes)
    if (definition := definitions.pop(resolve(definitions, argv[2]), None)) is not None:
        context.select(0)
        keys = _documents(context, definition) if len(argv) > 3 else []
        context.keyspace.define_indexes(definitions)
        for key in context.db.in_batches(keys):
            context.delete(key)
    return OK


def _documents(context: Context, definition: Definition) -> list[bytes]:
    """The keys that an index has, found without its contents, which differ between replicas while they are built."""
    database, schema, hidden, found = context.db, schema_of(definition), context.keyspace.hidden(), []
    condition = maybe_condition(schema)
    for prefix in definition.distinct_prefixes():
        keys = list(takewhile(lambda key: key.startswith(prefix), database.keys_from(prefix)))  # noqa: B023
        for key in database.in_batches(keys):
            if not database.exists(key, context.now_ms):
                continue
            try:
                source = None if key_slot(key) in hidden else maybe_source(database, key, schema, context.now_ms)
                if source is not None and (condition is None or condition.holds(key, source)):
                    source.field_values(schema)
                    found.append(key)
            except InvalidDocumentError:
                continue
            except ColdReadError as error:
                if not error.is_lost:
                    raise
    return found
