"""Decoded RDB values, independent of their encoding.

`compact` selects the compact encoding (listpack, intset) when writing. Readers leave it False, because the consumer
applies its own thresholds.

A stream entry ID is one integer: milliseconds << 64 | sequence.
"""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import TypeAlias


@dataclass(frozen=True, slots=True)
class StringContent:
    """A decoded string value."""

    data: bytes


@dataclass(frozen=True, slots=True)
class ListContent:
    """A decoded list. Like every collection except a stream, it is never empty."""

    elements: list[bytes]


@dataclass(frozen=True, slots=True)
class SetContent:
    """A decoded set. `compact` requires all members to be 64-bit integers."""

    members: list[bytes]
    compact: bool = False


@dataclass(frozen=True, slots=True)
class HashContent:
    """A decoded hash, as parallel lists of unique fields and their values."""

    fields: list[bytes]
    values: list[bytes]
    compact: bool = False


@dataclass(frozen=True, slots=True)
class SortedSetContent:
    """A decoded sorted set: sorted (score, member) pairs, with unique members and no NaN."""

    pairs: list[tuple[float, bytes]]
    compact: bool = False


@dataclass(frozen=True, slots=True)
class StreamNode:
    """Consecutive stream entries stored in one listpack."""

    first: int
    """The ID of the node's first entry, even if that entry was deleted."""
    last: int
    """The highest ID ever stored in the node."""
    deleted: int
    """The number of entries marked as deleted."""
    names: tuple[bytes, ...]
    """The field names of the node's first entry."""
    entries: list[tuple[int, tuple[bytes, ...]]]
    """Live entries in ID order, at least one: (ID, alternating fields and values)."""
    size_bytes: int = field(default=0, compare=False)
    """The node's encoded size. Ignored when writing."""


@dataclass(frozen=True, slots=True)
class StreamPending:
    """An entry that was delivered to a consumer and not yet acknowledged."""

    number: int
    """The entry ID. The entry may have been deleted from the stream."""
    consumer: bytes
    delivered_ms: int
    deliveries: int


@dataclass(frozen=True, slots=True)
class StreamGroup:
    """A consumer group."""

    name: bytes
    last_id: int
    entries_read: int | None
    seen_ms: dict[bytes, int]
    """Last-seen time by consumer name."""
    pending: list[StreamPending]
    """Pending entries in ID order."""


@dataclass(frozen=True, slots=True)
class StreamContent:
    """A decoded stream, possibly empty."""

    nodes: list[StreamNode]
    last_id: int
    max_deleted_id: int
    entries_added: int
    groups: list[StreamGroup]


Content: TypeAlias = StringContent | ListContent | SetContent | HashContent | SortedSetContent | StreamContent
