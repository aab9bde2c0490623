"""The internal commands by which slots move from one shard to another (`keyspace.ownership`): nodes put them into the
logs of both.

At the source: SEAL, then GIVE, or UNSEAL. At the destination: RECEIVE begins an attempt, BULK has the keys of some
places, BRING some that have changed since, OWN the last ones, and makes the shard the owner; or DECLINE. CLEAR deletes
at either what is left of a move that is over. SETTLE is logged only after a recovery. GENERATIONS precedes the keys of
a split, so that the new shard's image can begin as a checkpoint of the source's (`node.replica.flusher`).

A key is brought as its record, as the image has it (`values.codec`); an empty one says that the key is gone. A large
value comes in portions: behind the first one the number of the database has a `+`, and what comes is added. Each shard
has a clock of its own. RECEIVE, BULK and BRING answer the destination's time, so that the source can say by how much
deadlines are to be shifted.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial

from redraft.commands import parse
from redraft.commands.command import Reply
from redraft.commands.context import Context
from redraft.commands.table import command
from redraft.errors import CommandError
from redraft.keyspace import library
from redraft.keyspace.bulk import MORE_OF_IT, RECEIPTS
from redraft.keyspace.database import Database
from redraft.keyspace.ownership import ALL_SLOTS, STALE, Ownership
from redraft.keyspace.usage import decode_history
from redraft.levels import BULKS, CHECKPOINTS, MOVES, SETTLING, USAGE_HISTORY
from redraft.resp.reply import OK, Status
from redraft.slots import SlotRanges, in_ranges, key_slot
from redraft.values import codec
from redraft.values.value import is_divisible

CLEARED_KEYS = 250
"""About so many keys are deleted by one entry, two milliseconds' work."""
MEASURED_KEYS = 2048
"""More than one command brings, so that the size of its collections is measured and not extrapolated."""
LAST_MS = 2**63 - 1
"""The latest deadline that a record can hold."""
MORE = Status(b"MORE")
"""The reply where keys are left to delete: the command must be logged again."""
MISSED = Status(b"MISSED")
"""The reply to a bulk that has come without its keys."""
OWNED = Status(b"OWNED")
DECLINED = Status(b"DECLINED")

_word = partial(command, flags="write admin", group="server", since="7.0.0", internal=True, level=MOVES)


def pack_slots(ranges: SlotRanges) -> bytes:
    """Slots as an argument of these commands.

    >>> pack_slots(((0, 5), (7, 7)))
    b'0-5,7-7'
    """
    return b",".join([b"%d-%d" % each for each in ranges])


def unpack_slots(word: bytes) -> SlotRanges:
    """The reverse of `pack_slots`."""
    pairs = [each.partition(b"-") for each in word.split(b",") if each]
    return tuple((parse.positive(first), parse.positive(last)) for first, _, last in pairs)


def _owned(context: Context, slots: bytes) -> Ownership:
    """What the shard owns; `slots` are what it has if it never took part in a move."""
    return context.keyspace.ownership or Ownership(unpack_slots(slots))


def _known(context: Context) -> Ownership:
    if context.keyspace.ownership is None:
        raise CommandError(STALE)
    return context.keyspace.ownership


@contextmanager
def _accounted(context: Context, move: int) -> Iterator[None]:
    """Attribute the memory that is allocated or freed in the block to a move."""
    before_bytes = _measure(context)
    yield
    context.keyspace.migrations.add(move, _measure(context) - before_bytes)


def _measure(context: Context) -> int:
    for database in context.keyspace.databases.values():
        database.footprint.count(MEASURED_KEYS, database.peek)
    return context.keyspace.memory_bytes()


def _delete_some(context: Context, move: int, slots: SlotRanges) -> bool:
    """Delete some of the keys that a move has left behind. Returns whether more may be left."""
    with _accounted(context, move):
        deleted = context.keyspace.delete_slots(slots, CLEARED_KEYS)
        for database in context.keyspace.parts() if deleted else ():
            database.compact()
    return deleted >= CLEARED_KEYS


@_word(
    "REDRAFT SEAL", 5, traits="urgent",
    summary="Take slots from this shard: <move> <slots> <all slots that it began with>",
)  # fmt: skip
def seal(context: Context, argv: list[bytes]) -> Reply:
    slots = unpack_slots(argv[3])
    context.keyspace.ownership = _owned(context, argv[4]).seal(parse.positive(argv[2]), slots)
    context.keyspace.migrations.open(parse.positive(argv[2]))
    _send_on(context, in_ranges(slots))
    return OK


def _send_on(context: Context, gone: frozenset[int]) -> None:
    """End the waits for keys in slots that this shard no longer owns."""
    keyspace = context.keyspace
    for waiter in keyspace.waiters.replicated():
        if any(key_slot(key) in gone for key in waiter.keys):
            keyspace.remove_waiter(waiter.token)
            context.served.append((waiter.token, waiter))  # it may begin again elsewhere


@_word("REDRAFT UNSEAL", 3, summary="Give slots back to this shard, since the other one has declined: <move>")
def unseal(context: Context, argv: list[bytes]) -> Reply:
    context.keyspace.ownership = _known(context).unseal(parse.positive(argv[2]))
    return OK


@_word("REDRAFT GIVE", 3, summary="Another shard owns the slots that were taken from this one: <move>")
def give(context: Context, argv: list[bytes]) -> Reply:
    context.keyspace.ownership = _known(context).give(parse.positive(argv[2]))
    return OK


@_word(
    "REDRAFT RECEIVE", 6,
    summary="Begin to take the keys of slots: <move> <attempt> <slots> <all slots that this shard began with>",
)  # fmt: skip
def receive(context: Context, argv: list[bytes]) -> Reply:
    move, attempt, slots = parse.positive(argv[2]), parse.positive(argv[3]), unpack_slots(argv[4])
    ownership = _owned(context, argv[5])
    earlier = ownership.coming.get(move)
    if earlier is not None and earlier.is_owned:
        return OWNED
    received = ownership.receive(move, attempt, slots)
    context.keyspace.brought_bytes = 0
    if _delete_some(context, move, slots):  # of an earlier attempt
        context.keyspace.ownership = ownership.decline(move, attempt - 1, slots)
        return MORE
    context.keyspace.ownership = received
    context.keyspace.migrations.open(move)
    return context.now_ms


@_word(
    "REDRAFT GENERATIONS", -3, level=CHECKPOINTS,
    summary="If no key is here, give the databases these generations, but none that was dropped: <generations>",
)  # fmt: skip
def take_generations(context: Context, argv: list[bytes]) -> Reply:
    context.keyspace.take_generations([parse.positive(each) for each in argv[2:]])
    context.select(context.database)
    return OK


@_word(
    "REDRAFT BRING", -6, flags="write admin denyoom",
    summary="Some of the keys: <move> <attempt> <number> <ms that deadlines are later here>"
    " [<database> <key> <record> ...]",
)  # fmt: skip
def bring(context: Context, argv: list[bytes]) -> Reply:
    move, attempt, number = map(parse.positive, argv[2:5])
    context.keyspace.ownership = _known(context).bring(move, attempt, number)
    with _accounted(context, move):
        _take(context, argv[6:], parse.integer(argv[5]))
    return context.now_ms


@_word(
    "REDRAFT BULK", 8, flags="write admin denyoom", traits="alone", level=BULKS,
    summary="As BRING, with the keys in one argument: <move> <attempt> <number> <ms> <origin> <keys>",
)  # fmt: skip
def bring_bulk(context: Context, argv: list[bytes]) -> Reply:
    bring(context, argv[:6])
    if not any(argv[7:]):  # the argument is empty after a miss, and `redraft repair` leaves it out
        return MISSED
    brought = context.keyspace.at_hand.take(argv[6], argv[7])
    with _accounted(context, parse.positive(argv[2])):
        if brought.strings:
            database = _database(context, brought.database)
            database.bring_strings(brought.string_keys, brought.strings)
            _note_new(context, database, brought.string_keys)
        _take_records(context, [brought.database] * len(brought.keys), brought.keys, brought.records, int(argv[5]))
    if len(brought.keys) > 1:  # a portion of a large value comes alone, and its key may be gone
        _database(context, brought.database).dirty_by_slot(brought.keys)
    context.keyspace.brought_bytes += len(argv[7])
    return context.now_ms


@_word(
    "REDRAFT OWN", -7, traits="urgent",
    summary="As BRING, with the last of the keys, behind the other shard's scripts and functions: then the slots are"
    " this shard's",
)  # fmt: skip
def own(context: Context, argv: list[bytes]) -> Reply:
    bring(context, [*argv[:6], *argv[7:]])
    context.keyspace.library.merge(library.decode(argv[6]))
    context.keyspace.ownership = _known(context).own(parse.positive(argv[2]))
    return OK


@_word("REDRAFT USAGE", 4, level=USAGE_HISTORY, summary="The LRU or LFU history of migrated keys: <move> <history>")
def usage(context: Context, argv: list[bytes]) -> Reply:
    incoming, history = _known(context).coming.get(parse.positive(argv[2])), decode_history(argv[3])
    database = context.keyspace.maybe_database(history.database)
    if context.uses is not None and database is not None:
        # Once this shard owns the keys, its own clients may have used them since.
        context.uses.restore(database, history, replaces=incoming is not None and not incoming.is_owned)
    return OK


def _take(context: Context, brought: list[bytes], later_ms: int) -> None:
    """Set the keys that were brought; those that have a time to live keep what is left of it."""
    numbers, keys, records = brought[::3], brought[1::3], brought[2::3]
    if len({*numbers}) == 1 and numbers[0].isdigit() and (strings := codec.maybe_strings(records)) is not None:
        _take_strings(context, numbers[0], keys, strings)
    else:
        _take_records(context, numbers, keys, records, later_ms)


def _take_strings(context: Context, number: bytes, keys: list[bytes], strings: list[bytes]) -> None:
    database = _database(context, number)
    database.replace_all(keys, strings)
    _note_new(context, database, keys)


def _take_records(
    context: Context, numbers: list[bytes], keys: list[bytes], records: list[bytes], later_ms: int
) -> None:
    for number, key, record in zip(numbers, keys, records, strict=True):
        if number.endswith(MORE_OF_IT):
            _add(context.keyspace.database(parse.positive(number[:-1])), key, record, context.now_ms)
            continue
        database = _database(context, number)
        if not record:
            database.delete(key)
            continue
        value, deadline_ms = codec.decode(record)
        database.put(key, value, keeps_deadline=False)
        if deadline_ms is not None:
            database.set_deadline(key, min(deadline_ms + later_ms, LAST_MS))
        _note_new(context, database, [key])


def _database(context: Context, word: bytes) -> Database:
    """The database that keys are brought to; it is made if this shard has fewer."""
    keyspace = context.keyspace
    if word == RECEIPTS:
        return keyspace.receipts
    if (number := parse.positive(word)) >= len(keyspace.generations):
        limit = keyspace.limit
        keyspace.set_limit(number + 1)
        keyspace.limit = limit  # only REDRAFT DATABASES changes how many databases clients may name
    return keyspace.database(number)


def _note_new(context: Context, database: Database, keys: list[bytes]) -> None:
    """Note a use of keys that have just arrived, so that eviction treats them as any others."""
    if context.uses is not None and database is not context.keyspace.receipts:
        context.uses.of(database).note(keys, context.uses.now_ms)


def _add(database: Database, key: bytes, record: bytes, now_ms: int) -> None:
    """Add the next portion to a value. If its key is gone since the first one, its time was over."""
    value, portion = database.mutable(key, now_ms), codec.decode(record)[0]
    if isinstance(value, bytearray) and isinstance(portion, bytearray):
        value += portion
    elif is_divisible(value) and type(value) is type(portion):
        value.join(portion)


@_word("REDRAFT DECLINE", 6, summary="Take nothing more of a move: <move> <attempt> <slots> <all slots it began with>")
def decline(context: Context, argv: list[bytes]) -> Reply:
    move, attempt, slots = parse.positive(argv[2]), parse.positive(argv[3]), unpack_slots(argv[4])
    ownership = _owned(context, argv[5])
    context.keyspace.ownership = declined = ownership.decline(move, attempt, slots)
    return OWNED if declined is ownership else DECLINED


@_word("REDRAFT CLEAR", 3, summary="Delete what a move that is over has left behind: <move>")
def clear(context: Context, argv: list[bytes]) -> Reply:
    move, ownership = parse.positive(argv[2]), context.keyspace.ownership
    context.keyspace.at_hand.clear()
    context.keyspace.brought_bytes = 0
    if ownership is None:
        return OK
    context.keyspace.ownership = ownership = ownership.end(move)
    if _delete_some(context, move, ownership.left_by(move)):
        return MORE
    context.keyspace.ownership = ownership.forget(move)
    return OK


@_word(
    "REDRAFT SETTLE", 5, level=SETTLING,
    summary="After a recovery: own these slots and no others, whatever was under way: <move> <epoch> <slots>",
)  # fmt: skip
def settle(context: Context, argv: list[bytes]) -> Reply:
    move, epoch, slots = parse.positive(argv[2]), parse.positive(argv[3]), unpack_slots(argv[4])
    context.keyspace.ownership = (context.keyspace.ownership or Ownership(())).settle(move, slots, epoch)
    _send_on(context, ALL_SLOTS - in_ranges(slots))
    return OK
