"""Decides when small collections are packed.

A new collection is packed almost at once, since many are written only once. One that a command had to decode stays live
for a few seconds, within an allowance, so that frequently used keys are not decoded for every command.
"""

from __future__ import annotations

from collections import deque

from redraft.keyspace.cache.interfaces import CachedDatabase
from redraft.keyspace.cold.marker import Cold
from redraft.keyspace.decoded import DecodedCharge, DecodedTotal
from redraft.keyspace.segments import HASH_SHIFT, SEGMENT_MASK
from redraft.keyspace.sizes import PACKED_BYTES
from redraft.values.packed import Packed, maybe_pack, unpack
from redraft.values.value import Value

LIVE_TICKS = 60
"""The number of Raft ticks after which a decoded collection is packed again."""
TICK_BYTES = 256 << 10
"""The estimated memory of the collections that are packed again in one Raft tick, in about 1 ms."""


def pack(database: CachedDatabase, key: bytes) -> None:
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


def pack_new(database: CachedDatabase) -> None:
    """Pack the small collections that were stored, or became small, since the last call."""
    footprint = database.footprint
    keys, footprint.packable = footprint.packable, []
    for key in keys:
        if key not in footprint.decoded:
            pack(database, key)


class DecodedCollections(DecodedTotal):
    """The small collections of a node that are live because a command used them, oldest first."""

    __slots__ = ("_changed", "_queue", "_ticks")

    def __init__(self, changed: dict[CachedDatabase, None]) -> None:
        """`changed` receives the databases in which collections are packed."""
        super().__init__()
        self._changed = changed
        self._queue: deque[tuple[CachedDatabase, bytes, DecodedCharge, int]] = deque()
        """Each collection's database, key and size, and the tick in which it was decoded."""
        self._ticks = 0

    def decode(self, database: CachedDatabase, key: bytes, record: Packed) -> Value:
        """Replace a packed value with a live one, and return that."""
        footprint = database.footprint
        value = database.segments[hash(key) >> HASH_SHIFT & SEGMENT_MASK][key] = unpack(record)
        value.counted_bytes = len(record) + PACKED_BYTES
        footprint.records[key] = record
        charge = footprint.decoded[key] = DecodedCharge(self)
        charge.update(record, value)
        self._queue.append((database, key, charge, self._ticks))
        return value

    def tick(self) -> None:
        """Pack some of the collections that have been live for `LIVE_TICKS`."""
        self._ticks += 1
        self.pack_oldest(self.size_bytes - TICK_BYTES, LIVE_TICKS)

    def needs_ticks(self) -> bool:
        """Whether so much is decoded that an idle node should not skip Raft ticks."""
        return self.size_bytes > TICK_BYTES

    def pack_oldest(self, max_bytes: int, min_ticks: int = 0) -> None:
        """Pack the oldest collections until the rest fit in `max_bytes`, or are younger than `min_ticks`."""
        queue = self._queue
        while queue and self.size_bytes > max_bytes and self._ticks - queue[0][3] >= min_ticks:
            database, key, charge, _ = queue.popleft()
            self.size_bytes -= charge.size_bytes
            self._changed[database] = None
            database.footprint.decoded.pop(key, None)
            pack(database, key)
