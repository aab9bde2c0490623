"""Decides when small collections are packed.

A new collection is packed almost at once, since many are written only once. One that a command had to decode stays live
for a few seconds, within an allowance, so that frequently used keys are not decoded for every command.
"""

from __future__ import annotations

from collections import deque
from typing import TYPE_CHECKING

from redraft.keyspace.cache.cold import Cold
from redraft.keyspace.segments import HASH_SHIFT, SEGMENT_MASK
from redraft.keyspace.sizes import PACKED_BYTES
from redraft.values.packed import Packed, maybe_pack, unpack
from redraft.values.value import Value

if TYPE_CHECKING:
    from redraft.keyspace.database import Database

LIVE_BYTES, LIVE_FACTOR = 600, 6
"""A decoded collection takes about `LIVE_BYTES` plus `LIVE_FACTOR` times the size of its record."""
PACKED_PER_TICK = 256
"""The number of decoded collections that are packed again in each Raft tick, in about 1 ms."""


def pack(database: Database, key: bytes) -> None:
    """Pack a key's value if it is a live small collection. Any other value is measured."""
    footprint, segment = database.footprint, database.segments[hash(key) >> HASH_SHIFT & SEGMENT_MASK]
    value = segment.get(key)
    if value is None or isinstance(value, (bytes, Cold)):
        return
    if (record := footprint.records.get(key) or maybe_pack(value)) is not None:
        footprint.forget(key, value)
        footprint.add(key, record)
        segment[key] = record
    elif key in footprint.uncounted:
        footprint.measure(key, value)


def pack_new(database: Database) -> None:
    """Pack the small collections that were stored, or became small, since the last call."""
    footprint = database.footprint
    keys, footprint.packable = footprint.packable, []
    for key in keys:
        if key not in footprint.decoded:
            pack(database, key)


class DecodedCollections:
    """The small collections of a node that are live because a command used them, oldest first."""

    __slots__ = ("_queue", "size_bytes")

    def __init__(self) -> None:
        self._queue: deque[tuple[Database, bytes, int]] = deque()
        self.size_bytes = 0
        """Their estimated memory, in addition to that of their records."""

    def decode(self, database: Database, key: bytes, record: Packed) -> Value:
        """Replace a packed value with a live one, and return that."""
        footprint = database.footprint
        value = database.segments[hash(key) >> HASH_SHIFT & SEGMENT_MASK][key] = unpack(record)
        value.counted_bytes = len(record) + PACKED_BYTES
        footprint.records[key] = record
        footprint.decoded.add(key)
        size = LIVE_BYTES + LIVE_FACTOR * len(record)
        self._queue.append((database, key, size))
        self.size_bytes += size
        return value

    def pack_oldest(self, max_bytes: int, at_least: int = 0) -> None:
        """Pack the oldest `at_least` collections, and more until the rest fit in `max_bytes`."""
        queue = self._queue
        while queue and (at_least > 0 or self.size_bytes > max_bytes):
            database, key, size = queue.popleft()
            self.size_bytes -= size
            at_least -= 1
            database.footprint.decoded.discard(key)
            pack(database, key)
