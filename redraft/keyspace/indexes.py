"""The definitions of search indexes, and the hook that keeps their contents in step with the keys.

Definitions are replicated with the function libraries (`library`). Each replica derives the contents (`search`).
"""

from __future__ import annotations

from collections.abc import Generator, Iterable, Mapping
from typing import Any, Protocol

import msgspec

from redraft.keyspace.database import Database
from redraft.keyspace.lazy_free import LazyFreeQueue


class Definition(msgspec.Struct, frozen=True, array_like=True, cache_hash=True):
    """An index on the keys of database 0 that start with one of the prefixes."""

    prefixes: tuple[bytes, ...]
    schema: bytes
    """An encoded `search.schema.Schema`."""

    def distinct_prefixes(self) -> list[bytes]:
        """The prefixes that do not extend another, in order."""
        found: list[bytes] = []
        for prefix in sorted(self.prefixes):
            if not (found and prefix.startswith(found[-1])):
                found.append(prefix)
        return found


encode_definitions = msgspec.msgpack.Encoder().encode
decode_definitions = msgspec.msgpack.Decoder(dict[bytes, Definition]).decode


class Contents(Protocol):
    """What a keyspace needs to know of an index's contents."""

    database: Database
    prefixes: tuple[bytes, ...]
    stale: set[bytes]
    """The keys that have changed since they were indexed."""
    is_built: bool

    def mark(self, key: bytes) -> None:
        """Make a key stale."""

    def memory_bytes(self) -> int:
        """Estimated memory usage."""

    def share_bytes(self, key: bytes) -> int:
        """The part of `memory_bytes` that deleting a key frees."""

    def drop(self) -> list[object]:
        """End its snapshots, and return the large containers for lazy freeing."""


class OpenSearch(Protocol):
    """A search's snapshot of an index; see `search.execution`."""

    idle_sweeps: int

    @property
    def is_lost(self) -> bool: ...

    def answer(self, request: Any) -> Generator[float, None, Any]: ...

    def retains_too_much(self) -> bool: ...

    def replaced_segments(self) -> dict[object, int]: ...

    def close(self) -> None: ...


class Indexes:
    """The contents of one keyspace's indexes. During a speculation, it also has those that a rollback would need."""

    __slots__ = ("contents", "marks", "searches")

    def __init__(self) -> None:
        self.contents: dict[tuple[Definition, Database], Contents] = {}
        self.marks = 0
        """How often a key was marked stale in this tick."""
        self.searches: dict[int, OpenSearch] = {}
        """By token, oldest first."""

    def open_search(self, token: int, search: OpenSearch) -> None:
        """Keep a snapshot, in place of that of an earlier speculative run."""
        self.close_search(token)
        self.searches[token] = search

    def close_search(self, token: int) -> None:
        """Release a snapshot, if it is open."""
        if (search := self.searches.pop(token, None)) is not None:
            search.close()

    def on_write(self, database: Database, key: bytes, notify: bool = True) -> None:
        """Mark a key stale. Unlike an observer, this is also called for speculative writes."""
        for each in self.contents.values():
            if key.startswith(each.prefixes) and each.database is database:
                each.mark(key)
                self.marks += 1

    def on_rolled_back(self, database: Database, keys: Iterable[bytes]) -> None:
        """Mark restored keys stale, since a speculative search may have indexed their changes."""
        for key in keys if self.contents else ():
            self.on_write(database, key)

    def retain(self, definitions: Mapping[bytes, Definition], database: Database, lazy_free: LazyFreeQueue) -> None:
        """Drop all contents but those of these indexes on a database."""
        for name in [name for name in self.contents if name[1] is not database or name[0] not in definitions.values()]:
            lazy_free.retire_database([], *self.contents.pop(name).drop())
            self.searches = {token: each for token, each in self.searches.items() if not each.is_lost}

    def memory_bytes(self) -> int:
        """Estimated memory usage."""
        return sum([each.memory_bytes() for each in self.contents.values()])

    def share_bytes(self, database: Database, key: bytes) -> int:
        """The part of `memory_bytes` that deleting a key frees."""
        return sum([each.share_bytes(key) for each in self.contents.values() if each.database is database])
