"""The internal commands with which a standby moves values between its shards (`features.standby.renames`)."""

from __future__ import annotations

from functools import partial
from itertools import islice

import msgspec

import redraft.commands.internal  # noqa: F401 - declares the container
from redraft.commands import errors, parse
from redraft.commands.context import Context
from redraft.commands.effect_rules import Effect
from redraft.commands.events import Call, Event
from redraft.commands.replication import MAX_VALUE_BYTES, TOO_MUCH_TO_MOVE
from redraft.commands.table import command
from redraft.errors import CommandError
from redraft.keyspace import bulk
from redraft.keyspace.cold.marker import type_name_of
from redraft.keyspace.replication import encode
from redraft.levels import OUTGOING_STREAM
from redraft.resp.reply import OK, Status
from redraft.slots import key_slot
from redraft.values import codec
from redraft.values.group_table import GroupTable
from redraft.values.linked import Linked
from redraft.values.stream import Stream
from redraft.values.stream_groups import SEEN
from redraft.values.stream_node import MAX_ID

READ_RECORDS, READ_PORTION, ADOPT = ([b"REDRAFT", name] for name in (b"RECORDS", b"PORTION", b"ADOPT"))
STAGED_BYTES = 512 << 10
"""A value that takes more memory is moved in portions."""
PORTION_MEMBERS, PORTION_BYTES = 4000, 512 << 10

_internal = partial(command, group="server", since="7.0.0", internal=True, level=OUTGOING_STREAM)


class Found(msgspec.Struct, frozen=True, array_like=True):
    """An element of the reply to `READ_RECORDS`."""

    database: int
    key: bytes
    size_bytes: int
    record: bytes
    """Empty for a value beyond `STAGED_BYTES`."""
    type_name: bytes | None = None


class Cursor(msgspec.Struct, frozen=True, array_like=True):
    """Where a portion starts. Unlike a stream's own positions, it does not depend on how a replica stores the value."""

    position: int = 0
    group: bytes | None = None
    """After a stream's entries, the next group."""
    min_id: bytes = b"0"
    """The number of its next pending entry."""


class Part(msgspec.Struct, frozen=True, array_like=True):
    """The reply to `READ_PORTION` of the shard that has the key. The other replies are empty."""

    record: bytes
    following: Cursor | None


decode_records, decode_part = msgspec.msgpack.Decoder(list[Found]).decode, msgspec.msgpack.Decoder(Part).decode
_decode_cursor = msgspec.msgpack.Decoder(Cursor).decode


@_internal(
    "REDRAFT RECORDS", -3, flags="readonly admin",
    summary="Get the records of keys in all databases, even if they have expired: <key> [<key> ...]",
)  # fmt: skip
def read_records(context: Context, argv: list[bytes]) -> bytes:
    hidden, databases = context.keyspace.hidden(), context.keyspace.visible_databases()
    keys = [key for key in argv[2:] if key_slot(key) not in hidden]
    sizes = {
        (number, key): bulk.estimated_bytes(each, key)
        for number, each in databases.items()
        for key in keys
        if key in each
    }
    if sum([size for size in sizes.values() if size <= STAGED_BYTES]) > MAX_VALUE_BYTES:
        raise CommandError(TOO_MUCH_TO_MOVE)
    return encode(
        [
            Found(
                number, key, size, databases[number].record(key) if size <= STAGED_BYTES else b"",
                type_name_of(stored),
            )
            for (number, key), size in sizes.items()
            if (stored := databases[number].stored(key)) is not None
        ]
    )  # fmt: skip


@_internal(
    "REDRAFT PORTION", 5, flags="readonly admin",
    summary="Get a portion of a value, even if it has expired: <database> <key> <cursor>",
)  # fmt: skip
def read_portion(context: Context, argv: list[bytes]) -> bytes:
    number, key, cursor = parse.positive(argv[2]), argv[3], parse.packed(argv[4], _decode_cursor)
    database = context.keyspace.databases.get(number)
    if database is None or key_slot(key) in context.keyspace.hidden() or (value := database.peek(key)) is None:
        return b""
    deadline_ms, start = database.deadline(key), cursor.position
    if isinstance(value, Stream) and start >= value.size:
        part, following = _groups_from(value, cursor)
        return encode(Part(codec.encode(part, deadline_ms), following))
    portion, found = next(bulk.portions(b"", key, value, deadline_ms, PORTION_MEMBERS, PORTION_BYTES, start))
    if isinstance(value, Stream):
        end = min(portion.end, value.size)
        record = found.records[0] if end == portion.end else codec.encode(value.portion(start, end), deadline_ms)
        return encode(Part(record, Cursor(end)))
    return encode(Part(found.records[0], Cursor(portion.end) if portion.end < bulk.length_of(value) else None))


def _groups_from(stream: Stream, cursor: Cursor) -> tuple[Stream, Cursor | None]:
    """A portion of a stream's groups. A group's consumers are not divided, nor are the producers, which come last."""
    part, room = stream.without_nodes(GroupTable()), PORTION_MEMBERS
    part.producers = None if stream.producers is None else stream.producers.portion(0, 0)
    for name in stream.groups.names_from(cursor.group or b""):
        group, min_id = stream.groups[name], int(cursor.min_id) if name == cursor.group else 0
        if room <= 0:
            return part, Cursor(stream.size, name)
        pending = [*islice(group.pending_between(min_id, MAX_ID, None), room + 1)]
        clone = group.bare() if min_id else group.without_pending()
        for number, state in pending[:room]:
            if state.consumer is not None and state.consumer not in clone.seen_ms:
                clone.set_time(SEEN, state.consumer, group.seen_ms[state.consumer])
            clone.assign(number, state)
        part.groups[name] = clone
        if len(pending) > room:
            return part, Cursor(stream.size, name, b"%d" % pending[-1][0])
        room -= 1 + len(pending) + len(clone.seen_ms)
    if stream.producers is not None:
        part.producers = stream.producers.portion(0, stream.positions)
    return part, None


def _events(call: Call) -> None:
    if call.changed:
        call.events.append(Event("g", call.argv[4], call.database, call.argv[2]))


@_internal(
    "REDRAFT ADOPT", 5, flags="write denyoom admin", keys=(2, 2, 1), access="OW update", events=_events,
    summary="Replace a key by a value that a standby has staged: <key> <staged key> <event>", effect=Effect.FINAL_STATE,
)  # fmt: skip
def adopt(context: Context, argv: list[bytes]) -> Status:
    key, name, staging = argv[2], argv[3], context.keyspace.library.replication.staging
    if not staging or (value := (staged := context.keyspace.ensure_database(staging)).peek(name)) is None:
        raise CommandError(errors.NO_SUCH_KEY)
    deadline_ms = staged.deadline(name)
    staged.take(name)
    context.delete(key)
    if isinstance(value, Linked):
        value.place_at(key)
    context.db.put(key, value, keeps_deadline=False)
    if deadline_ms is not None:
        context.db.set_deadline(key, deadline_ms)
    return OK
