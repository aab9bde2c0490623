"""Internal commands for slot migration, logged by the source and destination shards (`keyspace.ownership`).

* The source logs SEAL, then GIVE to commit or UNSEAL to abort.
* The destination logs RECEIVE to start an attempt, BULK for each range of keys, BRING for keys changed since, and OWN
  for the last keys and the ownership transfer. DECLINE aborts.
* Both log CLEAR to delete the leftover keys of a finished migration.
* CLEAR-LIBRARY is logged by a shard without slots, when it has given up its last and before it owns any again.
* SETTLE is logged only after a recovery.
* GENERATIONS precedes the keys of a split, so that the new shard's image can start as a checkpoint of the source's
  (`node.replica.flush.flusher`).

Keys are transferred as image records (`values.codec`), and an empty record is a deletion. A large value is sent in
portions; after the first, a `+` follows the database number and the data is appended. Later changes of it can be
patches (`commands.slot_patches`). Each shard has its own clock, so RECEIVE, BULK and BRING return the destination's
time, from which the source computes an offset for deadlines. That of OWN is 0 only if all were.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial

from redraft.commands import parse
from redraft.commands.command import Reply
from redraft.commands.context import Context
from redraft.commands.effect_buffer import FULL_COPY
from redraft.commands.effect_rules import Effect
from redraft.commands.shared_effects import effects_of
from redraft.commands.shifted_deadlines import record_deadlines
from redraft.commands.slot_patches import PATCH_SUFFIX, MissingCopyError, apply_patch
from redraft.commands.table import command
from redraft.error_codes import STALE_MIGRATION
from redraft.errors import CommandError
from redraft.keyspace import database_memory, library, slot_transfer
from redraft.keyspace.bulk import CONTINUATION_SUFFIX, IDEMPOTENCY_DB
from redraft.keyspace.cache.value_cache import ValueCache
from redraft.keyspace.database import Database
from redraft.keyspace.expiry_index import NEVER_MS
from redraft.keyspace.keyspace import KeyIndexState
from redraft.keyspace.ownership import ALL_SLOTS, Ownership, has_slots
from redraft.keyspace.usage import decode_history
from redraft.levels import BULK_MIGRATION, CHECKPOINTS, MOVES, OWNER_EXPIRY, SLOT_RECOVERY, TRANSACTIONS, USAGE_HISTORY
from redraft.resp.reply import OK, Status
from redraft.slots import SlotRanges, in_ranges, key_slot
from redraft.values import codec
from redraft.values.expiring_hash import ExpiringHash, with_shifted_fields
from redraft.values.packed import from_untrusted
from redraft.values.paged.string import is_raw
from redraft.values.value import is_divisible

CLEARED_KEYS = 250
"""The approximate number of keys deleted per log entry, 2 ms of work."""
MEASURED_KEYS = 2048
"""Exceeds the number of keys in one command, so that all imported collections are measured and none is extrapolated."""
LAST_MS = 2**63 - 1
"""The latest deadline that a record can hold."""
MORE = Status(b"MORE")
"""The reply if keys remain to be deleted. The command must be logged again."""
MISSED = Status(b"MISSED")
"""The reply to a BULK whose payload is missing."""
OWNED = Status(b"OWNED")
DECLINED = Status(b"DECLINED")

_internal = partial(command, flags="write admin", group="server", since="7.0.0", internal=True, level=MOVES)


def pack_slots(ranges: SlotRanges) -> bytes:
    """Encode slot ranges as a command argument.

    >>> pack_slots(((0, 5), (7, 7)))
    b'0-5,7-7'
    """
    return b",".join([b"%d-%d" % each for each in ranges])


def unpack_slots(word: bytes) -> SlotRanges:
    """The reverse of `pack_slots`."""
    pairs = [each.partition(b"-") for each in word.split(b",") if each]
    return tuple((parse.positive(first), parse.positive(last)) for first, _, last in pairs)


def _owned(context: Context, slots: bytes) -> Ownership:
    """The shard's ownership record. Before its first migration, the record is built from the initial `slots`."""
    return context.keyspace.ownership or Ownership(unpack_slots(slots))


def _require_ownership(context: Context) -> Ownership:
    if context.keyspace.ownership is None:
        raise CommandError(STALE_MIGRATION)
    return context.keyspace.ownership


@contextmanager
def _accounted(context: Context, move: int) -> Iterator[None]:
    """Attribute the memory allocated or freed in the block to a migration, as well as the keys that become stale."""
    context.keyspace.update_hidden_slots()
    before_bytes = _measure(context)
    yield
    context.keyspace.migrations.add(move, _measure(context) - before_bytes)


@contextmanager
def _as_unused(cache: ValueCache) -> Iterator[None]:
    """Record no accesses in the block, so that its values are unloaded before those that clients use."""
    recency, cache.recency = cache.recency, None
    try:
        yield
    finally:
        cache.recency = recency


def _measure(context: Context) -> int:
    for database in context.keyspace.databases.values():
        database.footprint.count(MEASURED_KEYS, database.stored)
    return context.keyspace.memory_bytes()


def _delete_some(context: Context, move: int, slots: SlotRanges) -> bool:
    """Delete a batch of a migration's leftover keys. Returns whether more may remain."""
    with _accounted(context, move):
        deleted = context.keyspace.delete_slots(slots, CLEARED_KEYS)
        for database in context.keyspace.parts() if deleted else ():
            database_memory.compact(database)
    return deleted >= CLEARED_KEYS


@_internal(
    "REDRAFT SEAL", -5, traits="urgent",
    summary="Stop serving the slots of an outgoing migration: <move> <slots> <initial-slots> [<attempt>]",
    effect=Effect.NOTHING,
)  # fmt: skip
def seal(context: Context, argv: list[bytes]) -> Reply:
    slots, attempt = unpack_slots(argv[3]), parse.positive(argv[5]) if len(argv) > 5 else 0
    context.keyspace.ownership = _owned(context, argv[4]).seal(parse.positive(argv[2]), slots, attempt)
    context.keyspace.migrations.open(parse.positive(argv[2]))
    _unblock_waiters(context, in_ranges(slots))
    return OK


def _unblock_waiters(context: Context, gone: frozenset[int]) -> None:
    """Unblock the commands that wait for keys in slots that this shard no longer owns."""
    keyspace = context.keyspace
    for waiter in keyspace.waiters.replicated():
        if any(key_slot(key) in gone for key in waiter.keys):
            keyspace.remove_waiter(waiter.token)
            context.served.append((waiter.token, waiter))  # can be retried on the new owner


@_internal("REDRAFT UNSEAL", 3, summary="Take back the slots of a declined migration: <move>", effect=Effect.NOTHING)
def unseal(context: Context, argv: list[bytes]) -> Reply:
    context.keyspace.ownership = _require_ownership(context).unseal(parse.positive(argv[2]))
    return OK


@_internal(
    "REDRAFT GIVE", 3, summary="Record that the destination owns the sealed slots: <move>", effect=Effect.NOTHING,
)  # fmt: skip
def give(context: Context, argv: list[bytes]) -> Reply:
    context.keyspace.ownership = _require_ownership(context).give(parse.positive(argv[2]))
    return OK


@_internal(
    "REDRAFT RECEIVE", 6,
    summary="Start an attempt to import slots: <move> <attempt> <slots> <initial-slots>", effect=Effect.NOTHING,
)  # fmt: skip
def receive(context: Context, argv: list[bytes]) -> Reply:
    move, attempt, slots = parse.positive(argv[2]), parse.positive(argv[3]), unpack_slots(argv[4])
    ownership = _owned(context, argv[5])
    earlier = ownership.coming.get(move)
    if earlier is not None and earlier.is_owned:
        return OWNED
    received = ownership.receive(move, attempt, slots)
    context.keyspace.imported_bytes = 0
    if _delete_some(context, move, slots):  # keys left by an earlier attempt
        context.keyspace.ownership = ownership.decline(move, attempt - 1, slots)
        return MORE
    context.keyspace.ownership = received
    context.keyspace.migrations.open(move)
    return context.now_ms


@_internal(
    "REDRAFT GENERATIONS", -3, level=CHECKPOINTS,
    summary="Adopt database generations if the shard is empty, never reusing dropped ones: <generations>",
    effect=Effect.NOTHING,
)  # fmt: skip
def adopt_generations(context: Context, argv: list[bytes]) -> Reply:
    context.keyspace.adopt_generations([parse.positive(each) for each in argv[2:]])
    context.select(context.database)
    return OK


@_internal(
    "REDRAFT BRING", -6, flags="write admin denyoom",
    summary="Import a chunk of keys: <move> <attempt> <number> <clock-offset-ms> [<database> <key> <record> ...]",
    effect=Effect.NOTHING,
)  # fmt: skip
def bring(context: Context, argv: list[bytes]) -> Reply:
    move, attempt, number = map(parse.positive, argv[2:5])
    before = _require_ownership(context)
    context.keyspace.ownership = before.bring(move, attempt, number)
    with _accounted(context, move):
        try:
            _import(context, argv[6:], parse.integer(argv[5]))
        except MissingCopyError:
            context.keyspace.ownership = before  # so that all later chunks are refused too
    if context.keyspace.ownership is before:
        raise CommandError(STALE_MIGRATION)
    return context.now_ms


@_internal(
    "REDRAFT BULK", 8, flags="write admin denyoom", traits="alone", level=BULK_MIGRATION,
    summary="Import a packed chunk of keys: <move> <attempt> <number> <clock-offset-ms> <origin> <keys>",
    effect=Effect.NOTHING,
)  # fmt: skip
def import_bulk(context: Context, argv: list[bytes]) -> Reply:
    bring(context, argv[:6])
    if not any(argv[7:]):  # the argument is empty after a miss, and `redraft repair` leaves it out
        return MISSED
    payload = context.keyspace.bulk_cache.take(argv[6], argv[7])
    # While the cache has room, whole slots are marked dirty and flushed after the migration. Otherwise the values must
    # be flushed as they arrive, and a dirty slot would be rewritten by every flush and could not be unloaded.
    # A key index would need the rows of all those keys in memory at once.
    defers_flush = context.keyspace.cache.recency is None and context.keyspace.key_index_state is KeyIndexState.NONE
    with _accounted(context, parse.positive(argv[2])), _as_unused(context.keyspace.cache):
        if payload.strings:
            database = _database(context, payload.database)
            if defers_flush:
                slot_transfer.import_strings(database, payload.string_keys, payload.strings)
            else:
                database.replace_all(payload.string_keys, payload.strings)
            _record_access(context, database, payload.string_keys)
        _import_records(context, [payload.database] * len(payload.keys), payload.keys, payload.records, int(argv[5]))
    if defers_flush and len(payload.keys) > 1:  # a single key may be a portion of a large value that has since expired
        slot_transfer.dirty_by_slot(_database(context, payload.database), payload.keys)
    context.keyspace.imported_bytes = context.keyspace.imported_bytes + len(argv[7]) if defers_flush else 0
    return context.now_ms


@_internal(
    "REDRAFT OWN", -7, traits="urgent",
    summary="Import the source's scripts, functions and last keys, then take ownership of the slots",
    effect=Effect.BY_HANDLER,
)  # fmt: skip
def own(context: Context, argv: list[bytes]) -> Reply:
    bring(context, [*argv[:6], *argv[7:]])
    context.keyspace.library.merge(sources := parse.packed(argv[6], library.decode))
    if not _require_ownership(context).slots:  # it has missed the changes to the indexes
        context.keyspace.define_indexes(sources.indexes)
        context.set_replication(sources.replication)
    context.keyspace.ownership = _require_ownership(context).own(move := parse.positive(argv[2]))
    if context.effects is not None and parse.integer(argv[5]):
        record_deadlines(context, in_ranges(context.keyspace.ownership.coming[move].slots))
    return OK


@_internal(
    "REDRAFT USAGE", 4, level=USAGE_HISTORY, summary="The LRU or LFU history of migrated keys: <move> <history>",
    effect=Effect.NOTHING,
)  # fmt: skip
def usage(context: Context, argv: list[bytes]) -> Reply:
    incoming = _require_ownership(context).coming.get(parse.positive(argv[2]))
    history = parse.packed(argv[3], decode_history)
    database = context.keyspace.maybe_database(history.database)
    if (uses := context.accesses.uses) is not None and database is not None:
        # Once this shard owns the keys, its own clients may have used them since.
        uses.restore(database, history, replaces=incoming is not None and not incoming.is_owned)
    return OK


def _import(context: Context, payload: list[bytes], offset_ms: int) -> None:
    """Store imported keys, preserving their remaining TTLs."""
    numbers, keys, records = payload[::3], payload[1::3], payload[2::3]
    if len({*numbers}) == 1 and numbers[0].isdigit() and (strings := codec.maybe_strings(records)) is not None:
        _import_strings(context, numbers[0], keys, strings)
    else:
        _import_records(context, numbers, keys, records, offset_ms)


def _import_strings(context: Context, number: bytes, keys: list[bytes], strings: list[bytes]) -> None:
    database = _database(context, number)
    database.replace_all(keys, strings)
    _record_access(context, database, keys)


def _import_records(
    context: Context, numbers: list[bytes], keys: list[bytes], records: list[bytes], offset_ms: int
) -> None:
    now_ms = -NEVER_MS if context.level >= OWNER_EXPIRY else context.now_ms  # a copy does not expire
    if numbers and numbers[0].isdigit() and (first := context.keyspace.databases.get(int(numbers[0]))):
        first.look_up(keys)
    for number, key, record in zip(numbers, keys, records, strict=True):
        database = _database(context, number.removesuffix(CONTINUATION_SUFFIX).removesuffix(PATCH_SUFFIX))
        database.footprint.pages.stream_level = context.level
        if number.endswith(PATCH_SUFFIX):
            deadline_ms = apply_patch(context, database, key, record, offset_ms)
            database.set_deadline(key, None if deadline_ms is None else min(deadline_ms + offset_ms, LAST_MS))
            continue
        if not record:
            database.delete(key)
            continue
        shifted = with_shifted_fields(record, offset_ms)
        if number.endswith(CONTINUATION_SUFFIX) and add_portion(database, key, shifted, now_ms):
            continue
        value, deadline_ms = from_untrusted(shifted)
        database.put(key, value, keeps_deadline=False)
        if deadline_ms is not None:
            database.set_deadline(key, min(deadline_ms + offset_ms, LAST_MS))
        _record_access(context, database, [key])


def _database(context: Context, word: bytes) -> Database:
    """The destination database for imported keys, created if this shard has too few."""
    keyspace = context.keyspace
    if word == IDEMPOTENCY_DB:
        return keyspace.records_for_write()
    return keyspace.ensure_database(parse.positive(word))


def _record_access(context: Context, database: Database, keys: list[bytes]) -> None:
    """Record an access to imported keys, so that they become eviction candidates like any other key."""
    if database is not context.keyspace.idempotency_records:
        context.accesses.note_writes(database, keys)


def add_portion(database: Database, key: bytes, record: bytes, now_ms: int) -> bool:
    """Append the next portion to a value, unless the key is gone or has expired by `now_ms`.

    Returns False if the portion must be stored as a new hash, because the fields of all earlier ones may have expired.
    """
    value, portion = database.mutable(key, now_ms), codec.decode(record)[0]
    if is_raw(value) and isinstance(portion, bytearray):
        value.extend(portion)
    elif is_divisible(value) and is_divisible(portion) and value.tag == portion.tag:
        value.join(portion)
    if isinstance(value, ExpiringHash):
        database.field_deadlines.set(key, value.ttls.summary())
    return value is not None or not isinstance(portion, ExpiringHash)


@_internal(
    "REDRAFT DECLINE", 6, summary="Abort an incoming migration: <move> <attempt> <slots> <initial-slots>",
    effect=Effect.NOTHING,
)  # fmt: skip
def decline(context: Context, argv: list[bytes]) -> Reply:
    move, attempt, slots = parse.positive(argv[2]), parse.positive(argv[3]), unpack_slots(argv[4])
    ownership = _owned(context, argv[5])
    context.keyspace.ownership = declined = ownership.decline(move, attempt, slots)
    return OWNED if declined is ownership else DECLINED


@_internal(
    "REDRAFT CLEAR", 3, summary="Delete the leftover keys of a finished migration: <move>", effect=Effect.NOTHING,
)  # fmt: skip
def clear(context: Context, argv: list[bytes]) -> Reply:
    move, ownership = parse.positive(argv[2]), context.keyspace.ownership
    context.keyspace.bulk_cache.clear()
    context.keyspace.imported_bytes = 0
    if ownership is None:
        return OK
    context.keyspace.ownership = ownership = ownership.end(move)
    if _delete_some(context, move, ownership.leftover_slots(move)):
        return MORE
    context.keyspace.ownership = ownership.forget(move)
    return OK


@_internal(
    "REDRAFT CLEAR-LIBRARY", 2, level=TRANSACTIONS,
    summary="Delete the scripts and functions if the shard has no slots, since it then misses their changes",
    effect=Effect.NOTHING,
)  # fmt: skip
def clear_library(context: Context, argv: list[bytes]) -> Reply:
    if not has_slots(_require_ownership(context)):
        context.keyspace.library.clear()
    return OK


def _require_full_copy(context: Context, argv: list[bytes], reply: Reply) -> None:
    effects_of(context).needs |= FULL_COPY


@_internal(
    "REDRAFT SETTLE", 5, level=SLOT_RECOVERY,
    summary="Set slot ownership after a recovery, overriding running migrations: <move> <epoch> <slots>",
    effect=_require_full_copy,
)  # fmt: skip
def settle(context: Context, argv: list[bytes]) -> Reply:
    move, epoch, slots = parse.positive(argv[2]), parse.positive(argv[3]), unpack_slots(argv[4])
    context.keyspace.ownership = (context.keyspace.ownership or Ownership(())).settle(move, slots, epoch)
    _unblock_waiters(context, ALL_SLOTS - in_ranges(slots))
    return OK
