"""Decoded RDB values, independent of their encoding.

`compact` selects the compact encoding (listpack, intset) when writing. Readers leave it False, because the consumer
applies its own thresholds.

Each class in `Content` has `split`, which divides a value into parts as `rdb.parts` reads them, and `canonical`, whose
`repr` is equal for equal data, whether that came from a dump or an AOF. Code in higher layers matches on `Content`
exhaustively, so that mypy reports each place that lacks a new class.

A stream entry ID is one integer: milliseconds << 64 | sequence.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Iterator
from dataclasses import dataclass, field, replace
from itertools import repeat

from redraft.rdb.part_size import batches, row_bytes, scored_bytes

type HashRow = tuple[bytes, bytes, int]
"""A field, its value, and its deadline or 0."""


@dataclass(frozen=True, slots=True)
class StringContent:
    """A decoded string value."""

    data: bytes

    def split(self) -> Iterator[StringContent]:
        """A string is one part."""
        yield self

    def canonical(self) -> object:
        """The bytes."""
        return self.data


@dataclass(frozen=True, slots=True)
class ListContent:
    """A decoded list. Like every collection except a stream, it is never empty."""

    elements: list[bytes]

    def split(self) -> Iterator[ListContent]:
        """Parts with consecutive elements."""
        return map(ListContent, batches(iter(self.elements), len))

    def canonical(self) -> object:
        """The elements in order."""
        return self.elements


@dataclass(frozen=True, slots=True)
class SetContent:
    """A decoded set. `compact` requires all members to be 64-bit integers."""

    members: list[bytes]
    compact: bool = False

    def split(self) -> Iterator[SetContent]:
        """Parts with consecutive members."""
        return map(SetContent, batches(iter(self.members), len))

    def canonical(self) -> object:
        """The sorted members."""
        return sorted(self.members)


@dataclass(frozen=True, slots=True)
class HashContent:
    """A decoded hash, as parallel lists of unique fields and their values."""

    fields: list[bytes]
    values: list[bytes]
    compact: bool = False
    deadlines: list[int] = field(default_factory=list)
    """Each field's expiry time in milliseconds, or 0. Empty if no field has one."""

    @classmethod
    def from_rows(cls, rows: list[HashRow], compact: bool = False) -> HashContent:
        """The inverse of `rows`."""
        deadlines = [row[2] for row in rows]
        return cls([row[0] for row in rows], [row[1] for row in rows], compact, deadlines if any(deadlines) else [])

    def rows(self) -> Iterator[HashRow]:
        """Each field with its value and deadline."""
        return zip(self.fields, self.values, self.deadlines or repeat(0), strict=False)

    def unexpired(self, now_ms: int) -> HashContent:
        """The hash without its expired fields. It may be empty."""
        if not any(0 < deadline_ms <= now_ms for deadline_ms in self.deadlines):
            return self
        return self.from_rows([row for row in self.rows() if not 0 < row[2] <= now_ms], self.compact)

    def split(self) -> Iterator[HashContent]:
        """Parts with consecutive fields."""
        return map(HashContent.from_rows, batches(self.rows(), row_bytes))

    def canonical(self) -> object:
        """The sorted rows."""
        return sorted(self.rows())


@dataclass(frozen=True, slots=True)
class SortedSetContent:
    """A decoded sorted set: sorted (score, member) pairs, with unique members and no NaN."""

    pairs: list[tuple[float, bytes]]
    compact: bool = False

    def split(self) -> Iterator[SortedSetContent]:
        """Parts with consecutive pairs."""
        return map(SortedSetContent, batches(iter(self.pairs), scored_bytes))

    def canonical(self) -> object:
        """The pairs, with a score of -0 as 0."""
        return [(score + 0.0, member) for score, member in self.pairs]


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
    """Pending entries that have a consumer, in ID order."""
    activity: dict[bytes, tuple[int, int]] = field(default_factory=dict)
    """The times of a consumer's last attempt and last success (-1 for never), unless both equal `seen_ms`."""
    released: dict[int, int] = field(default_factory=dict)
    """The delivery count of each entry that XNACK has released, in order of release."""

    def times_of(self, consumer: bytes) -> tuple[int, int]:
        """A consumer's seen time and active time, as Redis 7.2 defines them."""
        return self.activity.get(consumer) or (self.seen_ms[consumer], self.seen_ms[consumer])


@dataclass(frozen=True, slots=True)
class StreamProducers:
    """The settings, counters and records of idempotent XADD. The defaults are those of a new stream."""

    duration_s: int = 100
    max_size: int = 100
    added: int = 0
    duplicates: int = 0
    records: dict[bytes, dict[bytes, int]] = field(default_factory=dict)
    """Entry IDs by producer and idempotent ID, oldest first."""


@dataclass(frozen=True, slots=True)
class StreamContent:
    """A decoded stream, possibly empty."""

    nodes: list[StreamNode]
    last_id: int
    max_deleted_id: int
    entries_added: int
    groups: list[StreamGroup]
    producers: StreamProducers = field(default_factory=StreamProducers)

    def split(self) -> Iterator[StreamContent]:
        """One part per node, then one with the counters and groups."""
        for node in self.nodes:
            yield StreamContent([node], node.last, 0, 0, [])
        yield replace(self, nodes=[])

    def canonical(self) -> object:
        """The entries and groups, without the consumer statistics that an AOF does not reproduce."""
        groups = [
            (group.name, group.last_id, [(each.number, each.consumer) for each in group.pending], [*group.released])
            for group in self.groups
        ]
        return [entry for node in self.nodes for entry in node.entries], self.last_id, groups


class ModuleContent(ABC):
    """A decoded value of a module's type (`rdb.module_values`). Each such type has a subclass in its own package."""

    __slots__ = ()

    def split(self) -> Iterator[ModuleContent]:
        """Divide the value into parts for `write_commands`. By default it is one part."""
        yield self

    @abstractmethod
    def canonical(self) -> object:
        """An object whose `repr` is equal for equal data."""

    @abstractmethod
    def encode(self) -> bytes:
        """Encode the value, including its type byte."""

    @abstractmethod
    def display(self) -> bytes:
        """The value as `redraft image dump --values` shows it."""

    @abstractmethod
    def write_commands(self, key: bytes) -> Iterator[tuple[bytes, ...]]:
        """The commands by which an import writes this part of a value that is too large for one RESTORE."""


type Content = StringContent | ListContent | SetContent | HashContent | SortedSetContent | StreamContent | ModuleContent


def has_expired(content: Content) -> bool:
    """Whether a value is a hash that `HashContent.unexpired` has emptied, so that its key does not exist."""
    return isinstance(content, HashContent) and not content.fields
