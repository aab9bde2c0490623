"""Slot migration payloads: a *bulk* packs a range of keys into one command argument.

A *recipe* selects the data: the keys in a range of scan positions (`scan_index`), or one portion of a large value. The
result depends only on the recipe and the keys, so replicas with the same keys produce identical bytes. A node that
holds both shards can therefore build the payload locally (`sharding.migration.payload_elision`).

Packed and cold values are copied as records, without decoding them or changing the value cache.

Most keys are strings without a TTL. They have two lists of their own, so that no Python code runs per key.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Iterator
from itertools import accumulate
from operator import add
from typing import NamedTuple, cast

import msgspec

from redraft.keyspace.cold.marker import Cold
from redraft.keyspace.database import Database
from redraft.keyspace.sizes import counted_bytes, plain_bytes
from redraft.values import codec
from redraft.values.composite import Composite
from redraft.values.packed import Packed, unpack
from redraft.values.paged.string import PagedString
from redraft.values.stream import Stream
from redraft.values.value import AnyValue, is_divisible

CONTINUATION_SUFFIX = b"+"
"""Suffix of the database number in a bulk that continues a large value."""
IDEMPOTENCY_DB = b"-"
"""Replaces the database number in a bulk of idempotency records."""
MAX_CACHED_BULKS = 16
ITEMS_PER_MEMBER = 8
"""Copying this many items of a composite value takes about as long as copying a member, which must be indexed."""


class Bulk(msgspec.Struct, frozen=True, array_like=True):
    """A batch of migrating keys from one database."""

    database: bytes
    """The database number in decimal, or `IDEMPOTENCY_DB`. Ends in `CONTINUATION_SUFFIX` if the records extend existing
    values."""
    string_keys: list[bytes]
    strings: list[bytes]
    """The values of `string_keys`."""
    keys: list[bytes]
    """The keys that have a TTL or are not plain strings."""
    records: list[bytes]
    """The records of `keys` (`values.codec`)."""

    def add(self, database: Database, key: bytes) -> int:
        """Append an existing key and return the encoded size of its value. Raises ColdReadError."""
        value = database.stored(key)
        if type(value) is not bytes or key in database.deadlines:
            record = database.record(key)
            if record[0] != codec.TAG_STRING:
                self.keys.append(key)
                self.records.append(record)
                return len(record)
            value = record[1:]
        self.string_keys.append(key)
        self.strings.append(value)
        return len(value)

    def all_keys(self) -> list[bytes]:
        """All keys in the bulk."""
        return self.string_keys + self.keys


class Span(msgspec.Struct, frozen=True, array_like=True, tag="span"):
    """A recipe that selects keys from a scan position onward, until one of its limits is reached."""

    database: bytes
    first: int
    end: int
    """The end of the position range, exclusive."""
    max_keys: int
    max_bytes: int
    large_bytes: int
    """Larger values are skipped."""
    skipped: list[bytes] | None = None
    """The keys that the sender skipped. This overrides `large_bytes`, since size estimates differ between replicas."""


class Portion(msgspec.Struct, frozen=True, array_like=True, tag="portion"):
    """A recipe that selects part of one value: a byte range of a string, or a member range of a collection."""

    database: bytes
    key: bytes
    start: int
    end: int


Recipe = Span | Portion


class SpanResult(NamedTuple):
    """The result of reading a span."""

    bulk: Bulk
    large: list[bytes]
    """The keys that were skipped because their values are too large."""
    cursor: int
    """The scan position at which the next span starts."""


encode = msgspec.msgpack.Encoder().encode
decode = msgspec.msgpack.Decoder(Bulk).decode


class BulkCache:
    """A cache of the bulks most recently built on this node, keyed by origin.

    Unlike a bulk decoded from the log, a cached one shares its keys and strings with the source shard, so they are not
    held in memory twice.
    """

    __slots__ = ("_bulks",)

    def __init__(self) -> None:
        self._bulks: dict[bytes, Bulk] = {}

    def add(self, origin: bytes, bulk: Bulk) -> None:
        """Cache a bulk. `origin` includes a digest of its encoding."""
        self._bulks[origin] = bulk
        if len(self._bulks) > MAX_CACHED_BULKS:
            del self._bulks[next(iter(self._bulks))]

    def maybe_bulk(self, origin: bytes) -> Bulk | None:
        """The cached bulk for `origin`, or None."""
        return self._bulks.get(origin)

    def take(self, origin: bytes, data: bytes) -> Bulk:
        """Remove and return the cached bulk, or decode `data` on a cache miss."""
        return self._bulks.pop(origin, None) or decode(data)

    def clear(self) -> None:
        """Empty the cache."""
        self._bulks.clear()


def maybe_bulk(database: Database, recipe: Recipe) -> Bulk | None:
    """Build the bulk for a recipe. Raises ColdReadError.

    Returns None for a portion of a missing value, or of a cold one, which would have to be read in full each time.
    """
    if isinstance(recipe, Span):
        return gather(database, recipe).bulk
    value = database.stored(recipe.key)
    if value is None or isinstance(value, Cold):
        return None
    return portion_of(unpack(value) if type(value) is Packed else value, database.deadline(recipe.key), recipe)


def estimated_bytes(database: Database, key: bytes) -> int:
    """The resident size of an existing key's value, without reading it. A small collection counts as packed."""
    value = database.stored(key)
    assert value is not None
    if isinstance(value, (bytes, Cold)):
        return counted_bytes(value)
    packed = database.maybe_packed(key, value)
    return plain_bytes(value) if packed is None else counted_bytes(packed)


def gather(database: Database, span: Span) -> SpanResult:
    """Read the keys of a span, including expired ones. Linear in their number, plus any sorting in the scan index.

    The byte limit applies to encoded records, not to `value_bytes`: that estimate differs between replicas.
    Raises ColdReadError.
    """
    bulk = Bulk(span.database, [], [], [], [])
    large: list[bytes] = []
    skipped = None if span.skipped is None else set(span.skipped)
    keys_left, bytes_left, cursor = span.max_keys, span.max_bytes, span.first
    for positions, keys in database.keys_between(span.first, span.end):
        some = keys[: max(0, keys_left)]
        strings, taken = _maybe_strings(database, some, span.large_bytes), 0
        if strings is not None and bytes_left > 0:
            # Fast path, equivalent to the loop below.
            sizes = list(accumulate(map(add, map(len, some), map(len, strings))))
            taken = min(len(some), bisect_left(sizes, bytes_left) + 1)
            bulk.string_keys.extend(some[:taken])
            bulk.strings.extend(strings[:taken])
            keys_left, bytes_left, cursor = keys_left - taken, bytes_left - sizes[taken - 1], positions[taken - 1] + 1
        for position, key in zip(positions[taken:], keys[taken:], strict=True):
            if (keys_left <= 0 or bytes_left <= 0) and position >= cursor:  # never split a scan position
                return SpanResult(bulk, large, cursor)
            if estimated_bytes(database, key) > span.large_bytes if skipped is None else key in skipped:
                large.append(key)
            else:
                bytes_left -= bulk.add(database, key)
            keys_left, bytes_left, cursor = keys_left - 1, bytes_left - len(key), position + 1
    return SpanResult(bulk, large, span.end)


def _maybe_strings(database: Database, keys: list[bytes], max_bytes: int) -> list[bytes] | None:
    """The values of existing keys if all are strings of at most `max_bytes` without a TTL, otherwise None."""
    values = database.stored_all(keys)
    is_plain = {*map(type, values)} == {bytes} and not database.volatile_among(keys)
    strings = cast(list[bytes], values)
    return strings if is_plain and max(map(len, strings)) <= max_bytes else None


def length_of(value: AnyValue) -> int:
    """The number of positions that a value's portions cover. Even an empty value needs one portion."""
    if isinstance(value, Stream):
        return max(1, value.positions)
    return max(1, len(value)) if isinstance(value, bytes | bytearray | PagedString) or is_divisible(value) else 1


def portions(
    database: bytes,
    key: bytes,
    value: AnyValue,
    deadline_ms: int | None,
    max_members: int,
    max_bytes: int,
    start: int = 0,
) -> Iterator[tuple[Portion, Bulk]]:
    """Split a large value into bulks of about `max_bytes` each, with their recipes. An indivisible value gets a single
    one. Any change to the value invalidates the iterator."""
    length = length_of(value)
    if not is_divisible(value):
        step = max_bytes if isinstance(value, bytes | bytearray | PagedString) else 1
        for first in range(start, length, step):
            portion = Portion(database, key, first, first + step)
            yield portion, portion_of(value, deadline_ms, portion)
        return
    if isinstance(value, Composite):
        max_members *= ITEMS_PER_MEMBER
    step = mean_step = min(max_members, max(1, max_bytes * length // plain_bytes(value)))
    while start < length:
        part = value.portion(start, start + step)
        if step > 1 and part.memory_bytes() > 2 * max_bytes:
            step //= 2
            continue
        portion = Portion(database, key, start, start + step)
        yield portion, _bulk_of(part, deadline_ms, portion)
        start, step = portion.end, min(mean_step, 2 * step)


def portion_of(value: AnyValue, deadline_ms: int | None, portion: Portion) -> Bulk:
    """Build the bulk for a portion of a value."""
    if isinstance(value, bytes | bytearray | PagedString):
        value = bytearray(value[portion.start : portion.end])
    elif is_divisible(value):
        value = value.portion(portion.start, portion.end)
    return _bulk_of(value, deadline_ms, portion)


def _bulk_of(part: AnyValue, deadline_ms: int | None, portion: Portion) -> Bulk:
    number = portion.database + CONTINUATION_SUFFIX if portion.start else portion.database
    return Bulk(number, [], [], [portion.key], [codec.encode(part, deadline_ms)])
