"""The removal of expired hash fields by a cycle of active expiry (REDRAFT REAP).

A cycle has a budget, in units of one removed field. It visits hashes in the order of their first deadline. The costs
decide what an entry removes, so they must be the same in every version and must not depend on the value cache.
"""

from __future__ import annotations

from collections.abc import Container
from itertools import filterfalse, islice

from redraft.commands.context import Context
from redraft.commands.hash_access import HashEditor
from redraft.keyspace.cache.staging import cold_among
from redraft.keyspace.cold.marker import Cold, cold_marker, ttl_summary
from redraft.keyspace.cold.store import ColdKey, ColdReadError
from redraft.keyspace.database import Database
from redraft.keyspace.expiry_index import START, Position
from redraft.keyspace.field_deadlines import HASH_COST
from redraft.slots import key_slot
from redraft.values.expiring_hash import ExpiringHash

FREED_FIELDS_PER_UNIT = 32
"""A hash whose fields have all expired is deleted whole, which is this much cheaper per field."""


def _due_hashes(
    database: Database, now_ms: int, budget: int, start: Position, locked: Container[bytes] = ()
) -> list[bytes]:
    fields = database.field_deadlines
    due = filterfalse(locked.__contains__, fields.firsts.index.due(now_ms, start))
    return list(islice(due, -(-budget // HASH_COST))) if fields.size else []


def cold_hashes(database: Database, now_ms: int, budget: int, start: Position = START) -> list[ColdKey]:
    """The cold values that a cycle may read."""
    return cold_among(database, database.existing(_due_hashes(database, now_ms, budget, start), now_ms))


def remove_expired_fields(
    context: Context,
    budget: int,
    start: Position = START,
    skipped_slots: Container[int] = (),
    locked: Container[bytes] = (),
) -> int:
    """Run a cycle in the selected database. Returns the number of hashes that it deleted."""
    database, ownership = context.db, context.keyspace.ownership
    deleted = 0
    for key in _due_hashes(database, context.now_ms, budget, start, locked):
        if budget <= 0:
            break
        if skipped_slots and key_slot(key) in skipped_slots:
            continue
        removed_before = database.expired_fields
        if database.delete_if_expired(key, context.now_ms):
            deleted += 1
            budget -= (database.expired_fields - removed_before) // FREED_FIELDS_PER_UNIT
        elif ownership is None or key_slot(key) not in ownership.sealed:  # a change would restart its last transfer
            budget -= _remove_from(context, key, budget)
        budget -= HASH_COST
    return deleted


def _remove_from(context: Context, key: bytes, limit: int) -> int:
    try:
        value = context.db.mutable(key, context.now_ms)
    except ColdReadError as error:
        if not error.is_lost:
            raise
        _skip_lost(context.db, key)
        return 0
    context.db.changes -= 1  # clients already saw the fields as deleted
    assert isinstance(value, ExpiringHash)
    return HashEditor(context, key, value).remove_expired(limit)


def _skip_lost(database: Database, key: bytes) -> None:
    """Reduce the field deadlines of a lost value to the one that ends the hash, so that it does not block cycles."""
    marker = database.stored(key)
    summary = ttl_summary(marker)
    assert isinstance(marker, Cold)
    assert summary is not None
    remaining = summary._replace(first_ms=summary.last_ms) if summary.covers_all else None
    database.put(key, cold_marker(marker.type_name, marker.counted_bytes, remaining))
