"""What a database must know to keep its part of the image's key index current."""

from __future__ import annotations

from typing import NamedTuple

import msgspec

from redraft.keyspace.scan_index import POSITIONS


class Summary(msgspec.Struct, frozen=True, array_like=True):
    """A database's totals in the meta record, which let a restart skip its keys."""

    indexed_to: int
    """The keys below this scan position have rows. The other fields are valid once it is `POSITIONS`."""
    keys: int = 0
    key_bytes: int = 0
    value_bytes: int = 0
    """An estimate of the values' size in memory."""
    deadlines: int = 0
    """The number of keys that have a deadline."""
    first_deadline_ms: int = 0
    """A lower bound of those deadlines."""
    mean_deadline_ms: int = 0
    keys_by_slot: dict[int, int] = {}


type Summaries = dict[int, Summary]
"""The summary of each non-empty database, by generation."""


def is_complete(summaries: Summaries | None) -> bool:
    """Whether an image has a key index that covers all its keys."""
    return summaries is not None and all(summary.indexed_to == POSITIONS for summary in summaries.values())


class OldKey(NamedTuple):
    """The state of a key that is older than the key index, from which it gets its rows."""

    deadline_ms: int | None
    size_bytes: int | None
    """The size of its value, unless that follows from its record."""
    is_pinned: bool


class IndexChanges(msgspec.Struct):
    """The changes between the beginnings of two flushes that affect the rows."""

    toggled: set[bytes] = set()
    """The keys that were created or deleted."""
    outdated: dict[bytes, int] = {}
    """For each key whose deadline was changed or cleared, the first of its former deadlines."""
    old_keys: dict[bytes, OldKey] = {}


class StoredIndex:
    """The state of one database's rows."""

    __slots__ = ("changes", "frozen", "indexed_to", "is_usable", "pinned")

    def __init__(self, indexed_to: int, *, is_usable: bool) -> None:
        self.indexed_to = indexed_to
        """The keys below this scan position have rows, or get them from the next flush."""
        self.is_usable = is_usable
        """Whether the image has the rows of all keys of the shard, so that keys may spill."""
        self.changes = IndexChanges()
        """The changes since the last flush began."""
        self.frozen: list[IndexChanges] = []
        """Those of the running flush, and of any failed ones before it, whose ingestion may have taken effect."""
        self.pinned: set[bytes] = set()
        """The keys that have a pinned row, or may have one after the running flush."""

    def is_toggled(self, key: bytes) -> bool:
        """Whether a key was created or deleted since the last durable flush began."""
        return key in self.changes.toggled or any(key in changes.toggled for changes in self.frozen)

    def untoggled(self, keys: list[bytes]) -> list[bytes]:
        """Those of `keys` for which `is_toggled` is false."""
        for changes in (self.changes, *self.frozen):
            if toggled := changes.toggled:
                keys = [key for key in keys if key not in toggled]
        return keys

    def freeze(self) -> None:
        """Set the changes aside for a flush that begins now."""
        self.frozen.append(self.changes)
        self.changes = IndexChanges()
