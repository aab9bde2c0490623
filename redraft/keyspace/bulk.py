"""The bulk of a move: the keys of a range of places, as one argument of a command.

Theory. A *recipe* says which keys are meant: those of a range of places (`key_places`), or one portion of a large
value. What it gives depends on nothing but the recipe and the keys, so replicas that have the same keys make the same
bytes of it. That is why a move between shards of the same nodes need not send them (`node.abridging`).

Strings without a deadline, which most keys have, stand in two lists of their own: no Python code runs for each of them.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Iterator
from itertools import accumulate
from operator import add
from typing import NamedTuple

import msgspec

from redraft.keyspace.database import Database
from redraft.keyspace.sizes import value_bytes
from redraft.values import codec
from redraft.values.value import AnyValue, Divisible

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
    """The keys of a span, due ones included. O(their number), besides putting one list of places in order."""
    keys: list[bytes] = []
    values: list[AnyValue] = []
    large: list[bytes] = []
    room_bytes, next_place = span.most_bytes, span.end
    for places, found in database.keys_between(span.first, span.end):
        room_keys = span.most_keys - len(keys) - len(large)
        found = found[: bisect_left(places, places[min(room_keys, len(places)) - 1] + 1)]
        held, sizes = _values_of(database, found)
        if max(sizes) > span.large_bytes:
            sizes = [-1 if size > span.large_bytes else size for size in sizes]
        used = list(accumulate(map(add, map(len, found), sizes)))
        last = min(bisect_left(used, room_bytes), len(found) - 1)
        count = min(len(found), bisect_left(places, places[last] + 1))  # keys of one place stay together
        room_bytes -= used[count - 1]
        if -1 in sizes:
            large += [found[at] for at in range(count) if sizes[at] < 0]
            keys += [found[at] for at in range(count) if sizes[at] >= 0]
            values += [held[at] for at in range(count) if sizes[at] >= 0]
        else:
            keys += found[:count]
            values += held[:count]
        if count >= room_keys or room_bytes <= 0 or count < len(places):
            next_place = places[count - 1] + 1
            break
    return Gathered(_bulk_of(span.database, keys, values, database.deadlines), large, next_place)


def _values_of(database: Database, keys: list[bytes]) -> tuple[list[AnyValue], list[int]]:
    """The values of keys that are there, and what each takes."""
    values = database.peek_all(keys)
    return values, list(map(len if {*map(type, values)} == {bytes} else value_bytes, values))


def _bulk_of(database: bytes, keys: list[bytes], values: list[AnyValue], deadlines: dict[bytes, int]) -> Bulk:
    if {*map(type, values)} <= {bytes} and deadlines.keys().isdisjoint(keys):
        return Bulk(database, keys, values, [], [])  # type: ignore[arg-type]
    bulk = Bulk(database, [], [], [], [])
    for key, value in zip(keys, values, strict=True):
        if type(value) is bytes and key not in deadlines:
            bulk.string_keys.append(key)
            bulk.strings.append(value)
        else:
            bulk.keys.append(key)
            bulk.records.append(codec.encode(value, deadlines.get(key)))
    return bulk


def portions(database: bytes, key: bytes, value: AnyValue, most_members: int, most_bytes: int) -> Iterator[Portion]:
    """The recipes for a large value, each for about so many bytes. An indivisible value has one."""
    if isinstance(value, bytes | bytearray):
        length, step = len(value), most_bytes
    elif isinstance(value, Divisible):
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
    elif isinstance(value, Divisible):
        value = value.portion(portion.start, portion.end)
    number = portion.database + MORE_OF_IT if portion.start else portion.database
    return Bulk(number, [], [], [portion.key], [codec.encode(value, database.deadlines.get(portion.key))])
