"""Moves keys between memory and the image: spills them, starts a restarted database without them, and warms it up.

Only a key with a cold value spills. So the value cache's choice of the least recently used serves for keys too, and
`KeyTotals.value_limit_bytes` makes sure that enough values are cold.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator
from itertools import compress, repeat
from operator import is_
from typing import cast

from redraft.keyspace.cache.value_cache import ValueCache
from redraft.keyspace.cold.marker import Cold
from redraft.keyspace.database import Database
from redraft.keyspace.expiry_index import Position
from redraft.keyspace.segments import SEGMENTS, segment_of
from redraft.keyspace.slot_counts import SlotCounts
from redraft.keyspace.spill.spilled_database import SpilledDatabase, as_spilled
from redraft.keyspace.stored_index import Summary

SPILLED_KEYS = 256
"""The number of keys that spill in one step."""
WARMED_KEYS = 256
"""The number of rows that one step of a warm-up reads."""


def spill(database: Database, number: int, keys: list[bytes]) -> int:
    """Remove those keys of one segment from memory that may spill. Returns their number."""
    index, segment, store = database.stored_index, database.segments[number], database.cold_store
    if index is None or not index.is_usable or store.failures.lost or store.withdrawn:
        return 0
    keys = [
        key
        for key in index.untoggled(keys)
        if type(segment.get(key)) is Cold and key not in index.pinned and database.is_flushed(key)
    ]
    if not keys:
        return 0
    database = as_spilled(database)
    markers = cast("list[Cold]", list(map(segment.pop, keys)))
    database.spilled += len(keys)
    database.footprint.spilled_key_bytes += sum(map(len, keys))
    database.footprint.spilled_value_bytes += sum([marker.counted_bytes for marker in markers])
    database.order.discard_all(keys)
    database.positions.prepare(len(keys))
    database.positions.discard(database.size - database.spilled, len(keys))
    deadlines: list[Position] = database.deadlines.spill(keys)
    database.spill.deadline_sum_ms += sum([deadline_ms for deadline_ms, _ in deadlines])
    database.spill.is_pass_empty = False
    database.spill.orders.on_spilled(keys, min(deadlines, default=None))
    for key in keys if store.staged else ():
        store.staged.pop((database.generation, key), None)  # its deadline may be out of date
    database.cache.keys.spills += len(keys)
    database.cache.keys.measure(database)
    return len(keys)


def sweep(cache: ValueCache) -> Iterator[int]:
    """Spill all keys of a node that may spill. Yields the number of each step. Databases take turns, by segment."""
    for number in range(SEGMENTS):
        for database in cast("list[Database]", [*cache.keys.sizes]):
            has_candidates = database.footprint.cold_values > database.spilled and database not in cache.keys.unindexed
            if has_candidates and (segment := database.segments[number]):
                keys = list(compress(segment, map(is_, map(type, segment.values()), repeat(Cold))))
                yield 0
                for first in range(0, len(keys), SPILLED_KEYS):
                    yield spill(database, number, keys[first : first + SPILLED_KEYS])


def add_unloaded(database: Database, summary: Summary) -> None:
    """Count the keys of an image that were not loaded as spilled."""
    counts = database.slot_counts = SlotCounts(database.segments, segment_of)
    counts.adopt(Counter(summary.keys_by_slot))
    if not (spilled := summary.keys - database.size):
        return
    database.footprint.count(database.size, database.resident)
    loaded_sum_ms = sum(database.deadlines.values())
    database = as_spilled(database)
    database.size, database.spilled = summary.keys, spilled
    database.footprint.add_spilled(spilled, summary.key_bytes, summary.value_bytes)
    deadlines = database.deadlines
    deadlines.size, deadlines.spilled = summary.deadlines, summary.deadlines - deadlines.size
    if deadlines.spilled:
        database.spill.deadline_sum_ms = summary.mean_deadline_ms * summary.deadlines - loaded_sum_ms
        database.spill.orders.on_spilled([], (summary.first_deadline_ms, b""))


def keys_to_warm(database: SpilledDatabase) -> list[bytes]:
    """The next spilled keys for `warm_up`; possibly none. Raises ColdReadError, StorageError."""
    state = database.spill
    if not state.warmed_to:
        if state.is_pass_empty:
            raise database.cold_store.halt_replica(f"{database.spilled} keys are missing from the key index")
        state.is_pass_empty = True
    keys, following = state.orders.spilled_from(state.warmed_to, WARMED_KEYS)
    state.warmed_to = following or b""
    state.is_pass_empty &= not keys
    return keys


def warm_up(database: SpilledDatabase, keys: list[bytes]) -> list[bytes]:
    """Bring some of these keys back, with their values while the cache has room. Returns those that are left. Raises
    ColdReadError, StorageError."""
    cache, stored = database.cache, database.spill.keys
    keys = stored.not_in_memory(keys) if database.spilled else []
    stored.look_up(keys)
    room_bytes = cache.limit_bytes // 2 - cache.resident_bytes
    misses = cache.misses
    count = 0
    for key in keys:
        if count and key not in stored.found:  # the records are large, so the step has read enough
            break
        if (found := stored.find(key)) is None:
            raise database.cold_store.halt_replica("the record of a key in the key index is missing")
        room_bytes -= found.marker.counted_bytes
        database.admit(key, found, with_value=room_bytes > 0)
        count += 1
    cache.misses = misses
    return keys[count:]
