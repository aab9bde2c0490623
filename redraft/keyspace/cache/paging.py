"""Converts values that have grown large to their paged form (`values.paged`), and small ones back.

A conversion changes no contents, but the key must be flushed again. It takes time in proportion to the value, which is
just above the threshold unless a single command, or an image of an older format, has made it larger.
"""

from __future__ import annotations

from contextlib import suppress
from typing import cast

from redraft.keyspace.cache.interfaces import CachedDatabase
from redraft.keyspace.cold.marker import Cold, Stored
from redraft.keyspace.cold.store import ColdReadError
from redraft.keyspace.segments import segment_of
from redraft.keyspace.sizes import counted_bytes, needs_other_form, value_bytes
from redraft.values.btree.paged import Paged
from redraft.values.packed import Packed
from redraft.values.paged.header import maybe_paged
from redraft.values.value import AnyValue

STEP_BYTES = 4 << 20
"""After converting this much, a step ends."""


def convert_resized(database: CachedDatabase) -> None:
    """Convert some of the values that have crossed a threshold. No handler, flush or speculation may hold one."""
    footprint, converted_bytes = database.footprint, 0
    while footprint.resized and converted_bytes < STEP_BYTES:
        key = footprint.resized.popitem()[0]
        value = database.resident(key)
        if value is None or isinstance(value, Cold) or type(value) is Packed:
            continue
        size = value_bytes(value)
        if needs_other_form(value, size, footprint.pages):
            converted_bytes += size
            with suppress(ColdReadError):  # the replica has halted, or the value is lost
                _convert(database, key, value)


def _convert(database: CachedDatabase, key: bytes, value: AnyValue) -> None:
    new: Stored | None
    if not isinstance(value, Paged):
        new = maybe_paged(value, database.cold_store.pages.store)
    elif value.needs_repaging():
        value.repage()
        new = cast(AnyValue, value)
    else:
        new = value.to_plain()
    if new is not None:
        replace(database, key, new)


def replace(database: CachedDatabase, key: bytes, new: Stored) -> None:
    """Give a key another form of its value, unnoticed by observers, a flush and speculation."""
    footprint, segment = database.footprint, database.segments[segment_of(key)]
    old, segment[key] = segment[key], new
    if type(old) is bytes:
        footprint.held_bytes -= counted_bytes(old)
    else:
        footprint.forget(key, old)
    if type(new) is bytes:
        footprint.held_bytes += counted_bytes(new)
    else:
        footprint.add(key, new)
    if key in footprint.uncounted:
        footprint.measure(key, new)
    database.dirty.add(key)
    database.dirty_strings.pop(key, None)
    if not isinstance(new, Cold) and new is not old:
        database.lazy_free.retire(old, objects=0)
