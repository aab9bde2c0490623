"""What the cache needs from `Database` and `Keyspace`, which are built on top of it."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Protocol

from redraft.keyspace.cold.marker import ChangeSet, Stored
from redraft.keyspace.cold.store import ColdDatabase, ColdStore
from redraft.keyspace.deadlines import Deadlines
from redraft.keyspace.footprint import Footprint
from redraft.keyspace.lazy_free import LazyFreeQueue
from redraft.keyspace.stored_index import StoredIndex
from redraft.values.value import AnyValue


class CachedDatabase(ColdDatabase, Protocol):
    """A database whose values the cache packs, unloads and loads."""

    segments: list[dict[bytes, Stored]]
    size: int
    spilled: int
    deadlines: Deadlines
    stored_index: StoredIndex | None
    footprint: Footprint
    changes: int
    dirty: set[bytes]
    dirty_strings: dict[bytes, bytes]
    lazy_free: LazyFreeQueue
    in_flight: ChangeSet | None

    @property
    def flushing(self) -> object:
        """None unless a flush or a speculation follows the database's changes."""

    def get_resident(self, keys: list[bytes], now_ms: int) -> list[AnyValue | None]:
        """The values of keys. Cold ones are read one by one."""

    def existing(self, keys: list[bytes], now_ms: int) -> list[bytes]:
        """The keys that exist at `now_ms`."""

    def has_expired(self, now_ms: int) -> bool:
        """Whether any key has expired."""

    def is_flushed(self, key: bytes) -> bool:
        """Whether the image has the key's current value."""

    def has_unflushed_changes(self) -> bool:
        """Whether `is_flushed` may be false for any key."""

    def resident_bytes(self) -> int:
        """The memory that counts against the budget."""


class CachedKeyspace(Protocol):
    """The databases that share an image."""

    cold_store: ColdStore

    @property
    def databases(self) -> Mapping[int, CachedDatabase]:
        """The numbered databases."""

    @property
    def idempotency_records(self) -> CachedDatabase:
        """The database of idempotency records."""

    def remeasure(self, database: CachedDatabase) -> None:
        """Have the cache measure a database again."""

    def is_speculative(self, generation: int, key: bytes, value: object) -> bool:
        """Whether a value is under this key only until the running speculation is rolled back."""

    def parts(self) -> Sequence[CachedDatabase]:
        """The databases of both kinds."""
