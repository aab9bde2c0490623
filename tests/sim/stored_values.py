"""Reads values for the simulator's checks, without touching the value cache or meeting injected corruption."""

from __future__ import annotations

from typing import TYPE_CHECKING

from redraft.keyspace.cold.marker import Cold
from redraft.keyspace.database import Database
from redraft.keyspace.image_keys import image_key
from redraft.keyspace.keyspace import Keyspace
from redraft.values import codec
from redraft.values.packed import Packed, unpack
from redraft.values.value import AnyValue

if TYPE_CHECKING:
    from sim.disk import Image


def image_record(image: Image, database: Database, key: bytes) -> bytes:
    """The record of a key that must be in the image."""
    has_slots = image.point is not None and image.point.keyspace.has_slots
    record = image.records.get(image_key(database.generation, key, has_slots=has_slots))
    assert record is not None, f"the image lacks the cold or flushed key {key!r}"
    return record


def value_of(image: Image, database: Database, key: bytes) -> AnyValue:
    """The value of an existing key. A packed or cold value is decoded into a copy."""
    stored = database.stored(key)
    assert stored is not None
    if isinstance(stored, Cold):
        return codec.decode(image_record(image, database, key))[0]
    return unpack(stored) if type(stored) is Packed else stored


def record_of(image: Image, database: Database, key: bytes) -> bytes:
    """Encode the value and deadline of an existing key."""
    return codec.encode(value_of(image, database, key), database.deadline(key))


def records_of(image: Image, keyspace: Keyspace) -> dict[tuple[int, bytes], bytes]:
    """Return the encoded record of each key, by database and key."""
    return {
        (number, key): record_of(image, database, key)
        for number, database in keyspace.databases.items()
        for key in database.keys_from(b"")
    }
