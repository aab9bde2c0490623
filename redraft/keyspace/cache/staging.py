"""Staged records: cold records that were read ahead of the commands that need them.

Invariant: if a key is cold, its staged record has its current payload. A key is reserved only while cold, and after a
change it cannot become cold again until a flush completes. At that moment all records and reservations of keys that are
not cold are dropped. A keyspace from a snapshot has its own `ColdStore`, and so starts with nothing staged.

The record of a key that may be spilled is staged too, and is empty if the key is missing. Its deadline is current as
well, because a key loses its staged record when it spills, and at the end of each flush while it is not in memory.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Sequence

from redraft.keyspace.cache.interfaces import CachedDatabase
from redraft.keyspace.cold.marker import Cold
from redraft.keyspace.cold.store import ColdKey
from redraft.keyspace.segments import HASH_SHIFT, SEGMENT_MASK

RECORD_OVERHEAD_BYTES = 1024
"""Charged for each record, so that a limit on bytes also limits their number."""


def cold_among(
    database: CachedDatabase, keys: Sequence[bytes], looked_up: Sequence[bytes] | None = None
) -> list[ColdKey]:
    """Those of `keys` whose values are cold, and those of `looked_up` (by default the same) that may be spilled."""
    segments = database.segments
    found = [
        ColdKey(database, key, stored.counted_bytes + RECORD_OVERHEAD_BYTES)
        for key in keys
        if type(stored := segments[hash(key) >> HASH_SHIFT & SEGMENT_MASK].get(key)) is Cold
    ]
    if database.spilled:
        size = max(0, database.footprint.spilled_value_bytes) // database.spilled + RECORD_OVERHEAD_BYTES
        found += [
            ColdKey(database, key, size) for key in database.unknown_among(keys if looked_up is None else looked_up)
        ]
    return found


class Staging:
    """Tracks the staged records of a node, oldest first."""

    def __init__(self) -> None:
        self._queue: deque[ColdKey] = deque()
        self.size_bytes = 0

    @staticmethod
    def reserve(cold: ColdKey) -> ColdKey | None:
        """Register a read that is about to start. Returns the key's reservation, which may be an earlier one, or None
        if the key is no longer cold."""
        database = cold.database
        if type(database.resident(cold.key)) is not Cold and not database.unknown_among([cold.key]):
            return None
        return database.cold_store.staged.setdefault((database.generation, cold.key), cold)

    def add(self, cold: ColdKey, record: bytes | None) -> None:
        """Complete a reservation. If that was dropped meanwhile, the record is never used."""
        cold.record, cold.is_read = record, True
        self._queue.append(cold)
        self.size_bytes += cold.size_bytes

    def shrink(self, max_bytes: int) -> None:
        """Drop the oldest records until the rest fit in `max_bytes`."""
        while self._queue and self.size_bytes > max_bytes:
            cold = self._queue.popleft()
            self.size_bytes -= cold.size_bytes
            staged, name = cold.database.cold_store.staged, (cold.database.generation, cold.key)
            if staged.get(name) is cold:
                del staged[name]
