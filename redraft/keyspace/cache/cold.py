"""Cold values: the marker that replaces a value in memory, and reading the value back from the image.

Invariant: the image has the current payload of every cold key. Its deadline there may be out of date.
"""

from __future__ import annotations

from collections.abc import Callable, Container
from functools import lru_cache
from typing import NamedTuple, TypeAlias

import msgspec

from redraft.errors import CorruptDataError
from redraft.keyspace.image_keys import image_key
from redraft.slots import key_slot
from redraft.values import codec
from redraft.values.packed import Packed
from redraft.values.value import AnyValue


class Cold(msgspec.Struct, frozen=True, gc=False):
    """Stands for a value that is only in the image."""

    type_name: bytes
    counted_bytes: int
    """The value's size when it is in memory. It still counts against `maxmemory`."""


cold_marker = lru_cache(maxsize=16_384)(Cold)
"""Values of equal type and size share one marker."""

Stored: TypeAlias = AnyValue | Packed | Cold
"""A value in any of its states."""


def type_name_of(stored: Stored) -> bytes:
    """A value's type as reported by TYPE, without decoding or reading it."""
    if isinstance(stored, Cold):
        return stored.type_name
    if type(stored) is Packed:
        return codec.COLLECTIONS[stored[0] & codec.TYPE_MASK].type_name
    return codec.type_name(stored)


class ChangeSet(NamedTuple):
    """Keys whose changes are not in the image yet, so that their values must stay in memory."""

    keys: Container[bytes]
    string_keys: Container[bytes]
    slots: int
    """A bitmap of slots that count as changed in full."""

    def includes(self, key: bytes) -> bool:
        return key in self.keys or key in self.string_keys or bool(self.slots and self.slots >> key_slot(key) & 1)


class ColdReadError(CorruptDataError):
    """The record of a cold key is corrupt or missing."""

    def __init__(self, generation: int, key: bytes, reason: str) -> None:
        super().__init__(f"a value cannot be read from disk: {reason}")
        self.generation, self.key = generation, key


class ColdStore:
    """Reads the records of one keyspace's cold keys."""

    __slots__ = ("has_slots", "source")

    def __init__(self) -> None:
        self.source: Callable[[bytes], bytes | None] = lambda _: None
        """Returns the record under an image key. Raises StorageError."""
        self.has_slots = False
        """Whether the image's keys included the slot after the last completed flush."""

    def read(self, generation: int, key: bytes) -> bytes:
        """The record of a cold key. Raises ColdReadError, StorageError."""
        try:
            record = self.source(image_key(generation, key, has_slots=self.has_slots))
            if record is None and not self.has_slots:  # a flush is just converting the image
                record = self.source(image_key(generation, key, has_slots=True))
        except CorruptDataError as error:
            raise ColdReadError(generation, key, str(error)) from None
        if not record:
            raise ColdReadError(generation, key, "its record is missing")
        return record
