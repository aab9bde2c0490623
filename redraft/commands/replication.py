"""The internal commands that read and change a shard's `ReplicationState`."""

from __future__ import annotations

from collections.abc import Iterator
from functools import partial
from itertools import islice

import msgspec

import redraft.commands.internal  # noqa: F401 - declares the container
from redraft.commands import errors, parse
from redraft.commands.command import Command
from redraft.commands.context import Context
from redraft.commands.effect_calls import written_scopes
from redraft.commands.effect_rules import Effect
from redraft.commands.scopes import ALL_DATABASES, Footprint
from redraft.commands.table import command
from redraft.errors import CommandError
from redraft.ids import SLOT_COUNT
from redraft.keyspace.database import Database
from redraft.keyspace.keyspace import Keyspace
from redraft.keyspace.ownership import has_slots
from redraft.keyspace.replication import Receipts, ReplicationState, Role, decode_state, encode
from redraft.keyspace.scan_index import CRC_BITS
from redraft.levels import OUTGOING_STREAM
from redraft.resp.reply import OK, Status
from redraft.values.paged.string import PagedString

ANY_VERSION = -1
"""Matches every version up to that of the new state."""
OUTDATED = "TRYAGAIN the replication state has changed meanwhile"
DIVERGED = "ERR a write of the source failed at the standby: "
"""The state and the other effects have been applied."""
MAX_VALUE_BYTES = 256 << 20
"""A larger result is left to a full copy, which sends it in portions."""
TOO_MUCH_TO_MOVE = "ERR a write of the source moves too much data between the standby's shards"
"""Nothing has been applied."""
READ_STATE = [b"REDRAFT", b"REPLICATION-STATE"]
INSTALL = b"*2\r\n$7\r\nREDRAFT\r\n$7\r\nINSTALL\r\n"
"""The effect that replaces all keys by the staged copy, and drops the functions and indexes."""
RECEIPTS_PER_STEP = 2000
APPLY = [b"REDRAFT", b"APPLY"]
_FOR_CLIENTS = {
    f"redraft|{name}" for name in ("store", "functions", "unload", "receipt", "index", "alias", "drop-index")
}

_internal = partial(command, group="server", since="7.0.0", internal=True, level=OUTGOING_STREAM)


class Report(msgspec.Struct, frozen=True, array_like=True):
    """The reply to `READ_STATE`."""

    state: ReplicationState
    owns_slots: bool
    """Otherwise its state may be outdated."""
    last_epoch: int
    """Its epoch, if it has handed over all slots."""
    is_empty: bool
    has_receipts_left: bool = False
    """Whether it needs another step in the phase `state.receipts`."""


decode_report = msgspec.msgpack.Decoder(Report).decode


@_internal("REDRAFT REPLICATION-STATE", 2, flags="readonly admin", summary="Get a shard's replication state")
def read_state(context: Context, argv: list[bytes]) -> bytes:
    keyspace = context.keyspace
    library, ownership = keyspace.library, keyspace.ownership
    has_data = library.functions or library.indexes or any(map(len, keyspace.visible_databases().values()))
    last_epoch = 0 if ownership is None or has_slots(ownership) else ownership.epoch
    owns_slots, has_receipts_left = ownership is None or bool(ownership.slots), any(_receipts_left(keyspace))
    return encode(Report(library.replication, owns_slots, last_epoch, not has_data, has_receipts_left))


def _receipts_left(keyspace: Keyspace) -> Iterator[tuple[Database, bytes]]:
    """Those that have yet to be dropped or moved, in the same order at all replicas."""
    state, ownership = keyspace.library.replication, keyspace.ownership
    is_dropping = state.receipts is Receipts.DROPPING_OLD
    database = keyspace.idempotency_records if is_dropping else keyspace.databases.get(2 * state.staging)
    if state.receipts and database:
        for first, last in ((0, SLOT_COUNT - 1),) if ownership is None else ownership.slots:
            for batch in database.keys_between(first << CRC_BITS, last + 1 << CRC_BITS):
                yield from ((database, key) for _, key in sorted(zip(*batch, strict=True)))


def _replace_some_receipts(keyspace: Keyspace) -> None:
    receipts = keyspace.records_for_write()
    for database, key in [*islice(_receipts_left(keyspace), RECEIPTS_PER_STEP)]:
        if database is not receipts and (answer := database.peek(key)) is not None:
            assert isinstance(answer, bytes | PagedString)  # a staged value may be paged, but a record may not
            receipts.put(key, bytes(answer))
            receipts.set_deadline(key, database.deadline(key))
        database.delete(key)


def is_fenced(command: Command) -> bool:
    """Whether only a primary executes a command: it is a client's write, or is logged for one."""
    if command.internal:
        return command.name in _FOR_CLIENTS or command.links is not None
    return "write" in command.flags


def is_state_change(argv: list[bytes]) -> bool:
    """Whether a call is a REDRAFT APPLY without a source's writes. Even a node that logs no deletion accepts it."""
    return argv[:2] == APPLY and (not argv[4] or argv[4].startswith(INSTALL))


def is_applicable(expected: int, old: ReplicationState, new: ReplicationState) -> bool:
    """Whether the condition of a REDRAFT APPLY holds."""
    return old.version <= new.version if expected == ANY_VERSION else old.version == expected


def apply_call(expected: int, state: ReplicationState, effects: bytes) -> list[bytes]:
    """The call for one shard."""
    return [*APPLY, b"%d" % expected, encode(state), effects]


def _footprint(named: Footprint, argv: list[bytes], database: int) -> Footprint:
    """Reads of other keys need not wait for a batch that is committing, or is in doubt."""
    state = parse.packed(argv[3], decode_state)
    if state.role is not Role.STANDBY or argv[4].startswith(INSTALL):
        return Footprint(writes=[ALL_DATABASES])
    return Footprint(writes=[] if state.staging else written_scopes(argv[4]))


@_internal(
    "REDRAFT APPLY", 5, flags="write admin", footprint=_footprint,
    summary="If the replication state has a version, apply effects and replace it: <version> <state> <effects>",
    effect=Effect.BY_HANDLER,
)  # fmt: skip
def apply(context: Context, argv: list[bytes]) -> Status:
    keyspace, old, selected = context.keyspace, context.keyspace.library.replication, context.database
    if not is_applicable(parse.integer(argv[2]), old, new := parse.packed(argv[3], decode_state)):
        raise CommandError(OUTDATED)
    assert context.apply_effects is not None
    failure = context.apply_effects(argv[4], new.staging and old.staging) if argv[4] else ""
    if old.receipts:
        _replace_some_receipts(keyspace)
    for staging in filter(None, (old.staging, new.staging)) if new.staging != old.staging else ():
        for number in [each for each, database in keyspace.databases.items() if each >= staging and database.size]:
            keyspace.flush_database(number)
    context.select(selected)
    if old.role is Role.PRIMARY and new.role is not Role.PRIMARY:
        _unblock_writers(context)
    # The error may be lost with its node. `Register.read` then finds the difference between the shards.
    context.set_replication(msgspec.structs.replace(new, needs_copy=True, position=old.position) if failure else new)
    if failure:
        raise CommandError(f"{DIVERGED}{failure}")
    return OK


def _unblock_writers(context: Context) -> None:
    for waiter in context.keyspace.waiters.replicated():
        if waiter.consumes:
            context.keyspace.remove_waiter(waiter.token)
            # The node of a placeholder is woken, and learns the role with its next lock.
            context.served.append((waiter.token, waiter if waiter.node else CommandError(errors.UNBLOCKED_BY_CHANGE)))
