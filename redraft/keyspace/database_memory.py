"""Measures single keys and auxiliary tables of a database, and reclaims the capacity that deleted keys leave."""

from __future__ import annotations

from redraft.keyspace import sizes
from redraft.keyspace.database import Database
from redraft.keyspace.footprint import is_oversized, is_sparse
from redraft.keyspace.segments import (
    rebuild,
)


def slot_counts_bytes(database: Database) -> int:
    """Memory used by the per-slot counts. Not all replicas have them, so they are excluded from `memory_bytes`,
    which drives eviction and OOM errors."""
    return 0 if database.slot_counts is None else database.slot_counts.memory_bytes()


def usage_bytes(database: Database, key: bytes) -> int:
    """Memory used by a key, its value and its share of the indexes; 0 if the key is missing."""
    return content_bytes(database, key) + database.index_bytes() // database.size if key in database else 0


def content_bytes(database: Database, key: bytes) -> int:
    """Like `usage_bytes`, without the indexes."""
    value = database.stored(key)
    if key in database.footprint.uncounted:
        database.footprint.measure(key, value)
    return 0 if value is None else sizes.content_bytes(key, value)


def shrink(database: Database) -> None:
    """Reclaim some of the capacity left by deleted keys. Python's dicts do not shrink on deletion."""
    database.footprint.shrink()
    database.newest_key = b""
    fields = database.field_deadlines
    for segments in (database.segments, database.deadlines.segments, fields.firsts.segments, fields.ends.segments):
        if is_sparse(segments[-1]):  # representative of all segments, and shrunk last
            rebuild(segments, is_sparse)


def compact(database: Database) -> None:
    """A stricter `shrink`, for keys that have migrated: their dict entries would otherwise count against
    `maxmemory` in both shards. Each copy at least halves a dict, so the cost is amortized over the deletions."""
    if rebuild(database.segments, is_oversized) + rebuild(database.deadlines.segments, is_oversized):
        database.footprint.shrink()
