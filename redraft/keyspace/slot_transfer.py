"""Adds and removes the keys of migrating slots in batches.

These functions write to a database's segments directly, and keep the invariants of `keyspace.database`.
"""

from __future__ import annotations

from collections import Counter, deque
from collections.abc import Iterable
from operator import contains, setitem

from redraft.keyspace.database import Database
from redraft.keyspace.segments import (
    HASH_SHIFT,
    SEGMENT_MASK,
    allocate,
)
from redraft.slots import slots_of


def import_strings(database: Database, keys: list[bytes], values: list[bytes]) -> None:
    """Import distinct migrating keys: `replace_all` plus `dirty_by_slot`, with a fast path if all are new."""
    assert database.stored_index is None
    allocate(database.segments)
    segments = database.segments_of(keys)
    if database.flushing is not None or database.on_change is not None or any(map(contains, segments, keys)):
        database.replace_all(keys, values)
        dirty_by_slot(database, keys)
        return
    deque(map(setitem, segments, keys, values), maxlen=0)
    database.changes += len(keys)
    database.size += len(keys)
    database.footprint.key_bytes += sum(map(len, keys))
    database.footprint.held_bytes += sum(map(len, values))
    database.order.add_all(keys)
    counts = Counter(slots_of(keys))
    _dirty_between(database, min(counts), max(counts))
    if database.slot_counts is not None:
        database.slot_counts.add_counted(keys, counts)


def dirty_by_slot(database: Database, keys: list[bytes]) -> None:
    """Mark existing keys dirty by slot instead of individually. A migration imports millions of keys in a few
    slots, and a set of them would stall the node on every resize."""
    slots = list(slots_of(keys))
    _dirty_between(database, min(slots), max(slots))
    for key in keys:
        database.dirty.discard(key)
        database.dirty_strings.pop(key, None)


def _dirty_between(database: Database, first_slot: int, last_slot: int) -> None:
    database.dirty_slots |= (2 << last_slot) - (1 << first_slot)


def delete_first(database: Database, first: int, end: int, limit: int) -> int:
    """Delete the first `limit` keys in a position range, ordered by position and name. Returns the count."""
    keys = database.first_keys_between(first, end, limit)
    if database.flushing is not None or database.on_change is not None or database.spilled:
        database.look_up(keys)
        others = keys
    else:
        others = take_strings(database, keys)
        database.dirty.update(keys)
        database.changes += len(keys) - len(others)
    for key in others:
        database.delete(key)
    return len(keys)


def take_strings(database: Database, keys: Iterable[bytes]) -> list[bytes]:
    """Remove the keys that hold a string without a TTL, three times as fast as `take`. Returns the other keys.

    Observers and the dirty set are bypassed.
    """
    segments, deadlines, discard = database.segments, database.deadlines, database.order.discard
    others: list[bytes] = []
    taken: list[bytes] = []
    size = 0
    for key in keys:
        segment = segments[hash(key) >> HASH_SHIFT & SEGMENT_MASK]
        value = segment.get(key)
        if type(value) is not bytes or (deadlines.size and key in deadlines):
            others.append(key)
            continue
        del segment[key]
        discard(key)
        taken.append(key)
        size += len(value)
    database.size -= len(taken)
    database.positions.discard(database.size, len(taken))
    if database.slot_counts is not None:
        database.slot_counts.add_all(taken, -1)
    if database.stored_index is not None:
        database.stored_index.changes.toggled.update(taken)
    database.footprint.held_bytes -= size
    database.footprint.key_bytes -= sum(map(len, taken))
    return others
