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
    aliases: tuple[bytes, ...] = ()
    name: bytes = b""
    """The index's own name, if it has aliases."""

    def without_aliases(self) -> Definition:
        """What identifies its contents."""
        return Definition(self.prefixes, self.schema) if self.aliases else self

    def own_name(self, used: bytes) -> bytes:
        """The index's name, given the name or alias by which it was found."""
        return self.name if self.aliases else used

    def distinct_prefixes(self) -> list[bytes]:
        """The prefixes that do not extend another, in order."""
        found: list[bytes] = []
        for prefix in sorted(self.prefixes):
            if not (found and prefix.startswith(found[-1])):
                found.append(prefix)
        return found


def resolve(definitions: Mapping[bytes, Definition], name: bytes) -> bytes:
    """The name of the index with an alias. Any other name is returned as it is."""
    if name in definitions:
        return name
    return min([own for own, each in definitions.items() if name in each.aliases], default=name)


encode_definitions = msgspec.msgpack.Encoder().encode
decode_definitions = msgspec.msgpack.Decoder(dict[bytes, Definition]).decode


class Contents(Protocol):
    """What a keyspace needs to know of an index's contents."""

    database: Database
    prefixes: tuple[bytes, ...]
    stale: dict[bytes, None]
    """The keys that have changed since they were indexed."""
    is_built: bool

    def precedes(self, definition: Definition) -> bool:
        """Whether it is built, and FT.ALTER turns its definition into this one."""

    def mark(self, key: bytes) -> None:
        """Make a key stale."""

    def memory_bytes(self) -> int:
        """Estimated memory usage."""

    def share_bytes(self, key: bytes) -> int:
        """The part of `memory_bytes` that deleting a key frees."""

    def drop(self) -> list[object]:
        """End its snapshots, and return the large containers for lazy freeing."""


class OpenSearch(Protocol):
    """A search's snapshot of an index; see `search.execution.requests`."""

    idle_sweeps: int

    @property
    def is_lost(self) -> bool: ...

    def reads(self, contents: object) -> bool: ...

    def answer(self, request: Any) -> Generator[float, None, Any]: ...

    def retains_too_much(self) -> bool: ...

    def replaced_segments(self) -> dict[object, int]: ...

    def close(self) -> None: ...


class Indexes:
    """The contents of one keyspace's indexes. During a speculation, it also has those that a rollback would need."""

    __slots__ = ("contents", "marks", "searches")

    def __init__(self) -> None:
        self.contents: dict[tuple[Definition, Database], Contents] = {}
        """By definition without aliases."""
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
        """Drop all contents but those of these indexes on a database, and earlier ones that are still in use."""
        current = {each.without_aliases() for each in definitions.values()}
        for name, contents in [*self.contents.items()]:
            if name[1] is database and (name[0] in current or self._is_in_use(contents, current)):
                continue
            lazy_free.retire_database([], *self.contents.pop(name).drop())
            self.searches = {token: each for token, each in self.searches.items() if not each.is_lost}

    def _is_in_use(self, earlier: Contents, current: set[Definition]) -> bool:
        """After FT.ALTER, the earlier contents last until the new ones are built and their own snapshots are closed."""
        later = [self.contents.get((each, earlier.database)) for each in current if earlier.precedes(each)]
        if any(each is None or not each.is_built for each in later):
            return True
        return bool(later) and any(each.reads(earlier) for each in self.searches.values())

    def memory_bytes(self) -> int:
        """Estimated memory usage."""
        return sum([each.memory_bytes() for each in self.contents.values()])

    def share_bytes(self, database: Database, key: bytes) -> int:
        """The part of `memory_bytes` that deleting a key frees."""
        return sum([each.share_bytes(key) for each in self.contents.values() if each.database is database])
