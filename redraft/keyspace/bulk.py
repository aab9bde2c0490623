"""The bulk of a move: the keys of a range of places, as one argument of a command.

Theory. A *recipe* says which keys are meant: those of a range of places (`key_places`), or one portion of a large
value. What it gives depends on nothing but the recipe and the keys, so replicas that have the same keys make the same
bytes of it. That is why a move between shards of the same nodes need not send them (`node.migration.payload_elision`).

Strings without a deadline, which most keys have, stand in two lists of their own: no Python code runs for each of them.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import NamedTuple, cast

import msgspec

from redraft.keyspace.database import Database
from redraft.keyspace.sizes import value_bytes
from redraft.values import codec
from redraft.values.value import AnyValue, is_divisible

MORE_OF_IT = b"+"
"""Stands behind the number of a database where the next portion of a key's value is brought."""
RECEIPTS = b"-"
"""Stands for the number of a database where receipts are brought."""
MOST_AT_HAND = 16


class Bulk(msgspec.Struct, frozen=True, array_like=True):
    """Keys of one database."""

    database: bytes
    """Its number in digits, or `RECEIPTS`; with `MORE_OF_IT` where the records are added to values that are there."""
    string_keys: list[bytes]
    strings: list[bytes]
    """The values of `string_keys`."""
    keys: list[bytes]
    """The other keys."""
    records: list[bytes]
    """The records of `keys` (`values.codec`)."""

    def add(self, key: bytes, value: AnyValue, deadline_ms: int | None) -> int:
        """Put a key last; how many bytes its value takes here."""
        if type(value) is bytes and deadline_ms is None:
            self.string_keys.append(key)
            self.strings.append(value)
            return len(value)
        self.keys.append(key)
        self.records.append(codec.encode(value, deadline_ms))
        return len(self.records[-1])

    def all_keys(self) -> list[bytes]:
        """The keys of both kinds."""
        return self.string_keys + self.keys

    def words(self) -> list[bytes]:
        """The same as a database, a key and a record for each key."""
        records = [*[codec.encode(each, None) for each in self.strings], *self.records]
        return [word for pair in zip(self.all_keys(), records, strict=True) for word in (self.database, *pair)]


class Span(msgspec.Struct, frozen=True, array_like=True, tag="span"):
    """The recipe for the first keys from a place on: so many that one of the limits is reached."""

    database: bytes
    first: int
    end: int
    """The first place that is not meant."""
    most_keys: int
    most_bytes: int
    large_bytes: int
    """Values that take more are left out."""


class Portion(msgspec.Struct, frozen=True, array_like=True, tag="portion"):
    """The recipe for a piece of a value: bytes of a string, members of a collection."""

    database: bytes
    key: bytes
    start: int
    end: int


Recipe = Span | Portion


class Gathered(NamedTuple):
    """What a span holds."""

    bulk: Bulk
    large: list[bytes]
    """The keys that were left out."""
    next_place: int
    """Where the next span begins."""


encode = msgspec.msgpack.Encoder().encode
decode = msgspec.msgpack.Decoder(Bulk).decode


class AtHand:
    """The last few bulks that were made on this node, by their origins. Whoever takes one from here, instead of
    decoding the same bytes from the log, shares its keys and strings with the source: they take no memory twice."""

    __slots__ = ("_bulks",)

    def __init__(self) -> None:
        self._bulks: dict[bytes, Bulk] = {}

    def add(self, origin: bytes, bulk: Bulk) -> None:
        """Keep a bulk, under a name that holds a digest of its bytes."""
        self._bulks[origin] = bulk
        if len(self._bulks) > MOST_AT_HAND:
            del self._bulks[next(iter(self._bulks))]

    def maybe_bulk(self, origin: bytes) -> Bulk | None:
        """The bulk of an origin, if it is here."""
        return self._bulks.get(origin)

    def take(self, origin: bytes, data: bytes) -> Bulk:
        """The bulk that some bytes hold."""
        return self._bulks.pop(origin, None) or decode(data)

    def clear(self) -> None:
        """Keep nothing."""
        self._bulks.clear()


def maybe_bulk(database: Database, recipe: Recipe) -> Bulk | None:
    """What a recipe gives; None where its key is not there."""
    return gather(database, recipe).bulk if isinstance(recipe, Span) else maybe_portion(database, recipe)


def gather(database: Database, span: Span) -> Gathered:
    """The keys of a span, due ones included. O(their number), besides putting lists of places in order.

    The span ends by the length of the records, not by `value_bytes`: that is an estimate, which overlooks a long member
    among short ones, and differs from replica to replica.
    """
    bulk = Bulk(span.database, [], [], [], [])
    large: list[bytes] = []
    room_keys, room_bytes, next_place = span.most_keys, span.most_bytes, span.first
    for places, keys in database.keys_between(span.first, span.end):
        some = keys[: max(0, room_keys)]
        strings, taken = _maybe_strings(database, some, span.large_bytes), 0
        if strings is not None and (size := sum(map(len, some)) + sum(map(len, strings))) < room_bytes:
            # The loop below would do the same, a key at a time.
            bulk.string_keys.extend(some)
            bulk.strings.extend(strings)
            taken = len(some)
            room_keys, room_bytes, next_place = room_keys - taken, room_bytes - size, places[taken - 1] + 1
        for place, key in zip(places[taken:], keys[taken:], strict=True):
            if (room_keys <= 0 or room_bytes <= 0) and place >= next_place:  # keys of one place stay together
                return Gathered(bulk, large, next_place)
            value = database.peek(key)
            assert value is not None
            if value_bytes(value) > span.large_bytes:
                large.append(key)
            else:
                room_bytes -= bulk.add(key, value, database.deadlines.get(key))
            room_keys, room_bytes, next_place = room_keys - 1, room_bytes - len(key), place + 1
    return Gathered(bulk, large, span.end)


def _maybe_strings(database: Database, keys: list[bytes], most_bytes: int) -> list[bytes] | None:
    """The values of keys that are there, if all are strings without a deadline, of at most so many bytes each."""
    values = database.peek_all(keys)
    is_plain = {*map(type, values)} == {bytes} and database.deadlines.keys().isdisjoint(keys)
    return cast(list[bytes], values) if is_plain and max(map(len, values)) <= most_bytes else None


def portions(database: bytes, key: bytes, value: AnyValue, most_members: int, most_bytes: int) -> Iterator[Portion]:
    """The recipes for a large value, each for about so many bytes. An indivisible value has one."""
    if isinstance(value, bytes | bytearray):
        length, step = len(value), most_bytes
    elif is_divisible(value):
        length, step = len(value), min(most_members, max(1, most_bytes * len(value) // value.memory_bytes()))
    else:
        length = step = 1
    # A stream without entries is a value, too.
    return (Portion(database, key, start, start + step) for start in range(0, max(1, length), step))


def maybe_portion(database: Database, portion: Portion) -> Bulk | None:
    """A portion of a value; None where the key is not there."""
    value = database.peek(portion.key)
    if value is None:
        return None
    if isinstance(value, bytes | bytearray):
        value = bytearray(value[portion.start : portion.end])
    elif is_divisible(value):
        value = value.portion(portion.start, portion.end)
    number = portion.database + MORE_OF_IT if portion.start else portion.database
    return Bulk(number, [], [], [portion.key], [codec.encode(value, database.deadlines.get(portion.key))])
