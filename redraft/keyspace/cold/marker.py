"""The marker of a cold value, and the sets of keys that must not become cold."""

from __future__ import annotations

from collections.abc import Container
from functools import lru_cache
from typing import NamedTuple, TypeAlias

import msgspec

from redraft.slots import key_slot
from redraft.values import codec
from redraft.values.expiring_hash import ExpiringHash, decode_times
from redraft.values.field_times import TtlSummary, summarize
from redraft.values.packed import Packed
from redraft.values.value import AnyValue


class Cold(msgspec.Struct, frozen=True, gc=False):
    """Stands for a value that is only in the image."""

    type_name: bytes
    counted_bytes: int
    """The value's size when it is in memory. It still counts against `maxmemory`."""
    field_ttls: TtlSummary | None = None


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


def ttl_summary(stored: Stored | None) -> TtlSummary | None:
    """A hash's field TTLs, without decoding or reading it. None for any value that has none."""
    if type(stored) is Packed:
        return summarize(decode_times(stored[1:])) if stored[0] & codec.TYPE_MASK == codec.TAG_EXPIRING_HASH else None
    if type(stored) is Cold:
        return stored.field_ttls
    return stored.ttls.summary() if isinstance(stored, ExpiringHash) else None


def marker_of(stored: Stored, counted_bytes: int) -> Cold:
    """The marker that replaces a value when it becomes cold."""
    if type(stored) is bytes:
        return cold_marker(b"string", counted_bytes)
    return cold_marker(type_name_of(stored), counted_bytes, ttl_summary(stored))


class ChangeSet(NamedTuple):
    """Keys whose changes are not in the image yet, so that their values must stay in memory."""

    keys: Container[bytes]
    string_keys: Container[bytes]
    slots: int
    """A bitmap of slots that count as changed in full."""

    def includes(self, key: bytes) -> bool:
        return key in self.keys or key in self.string_keys or bool(self.slots and self.slots >> key_slot(key) & 1)
