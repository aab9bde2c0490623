"""The marker of a cold value, and the sets of keys that must not become cold."""

from __future__ import annotations

from collections.abc import Container
from functools import lru_cache

import msgspec

from redraft.slots import key_slot
from redraft.values import codec
from redraft.values.expiring_hash import ExpiringHash, decode_times
from redraft.values.field_times import MAX_DEADLINE_MS, TtlSummary, summarize
from redraft.values.packed import Packed
from redraft.values.value import AnyValue


class Cold(msgspec.Struct, frozen=True, gc=False):
    """Stands for a value that is only in the image."""

    type_name: bytes
    counted_bytes: int
    """The value's size when it is in memory. It still counts against `maxmemory`."""
    packed_ttls: int = 0
    """`field_ttls` as one integer. A tuple of them would make the marker larger than a small hash."""

    @property
    def field_ttls(self) -> TtlSummary | None:
        """The summary of a hash's field TTLs, or None if it has none."""
        if not (bits := self.packed_ttls):
            return None
        return TtlSummary(bits & MAX_DEADLINE_MS, bits >> 63 & MAX_DEADLINE_MS, bits >> 127, bool(bits >> 126 & 1))


_shared_marker = lru_cache(maxsize=16_384)(Cold)


def cold_marker(type_name: bytes, counted_bytes: int, ttls: TtlSummary | None = None) -> Cold:
    """A value's marker. Values of equal type and size share one, unless they have field TTLs."""
    if ttls is None:
        return _shared_marker(type_name, counted_bytes)
    bits = ttls.first_ms | ttls.last_ms << 63 | ttls.covers_all << 126 | ttls.fields << 127
    return Cold(type_name, counted_bytes, bits)


type Stored = AnyValue | Packed | Cold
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
        return _shared_marker(b"string", counted_bytes)
    return cold_marker(type_name_of(stored), counted_bytes, ttl_summary(stored))


class ChangeSet(msgspec.Struct, frozen=True):
    """Keys whose changes are not in the image yet, so that their values must stay in memory."""

    keys: Container[bytes]
    string_keys: Container[bytes]
    slots: int
    """A bitmap of slots that count as changed in full."""

    def includes(self, key: bytes) -> bool:
        return key in self.keys or key in self.string_keys or bool(self.slots and self.slots >> key_slot(key) & 1)
