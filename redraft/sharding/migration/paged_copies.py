"""Lets a paged value migrate while it is written to.

Its portions come from a snapshot, which is kept once the destination has all of them. After a change, only a patch from
that snapshot to a new one is sent (`commands.slot_patches`). Meanwhile the image keeps the pages of the snapshots.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator
from typing import cast

from redraft.commands.slot_patches import patches_of
from redraft.keyspace import bulk
from redraft.keyspace.bulk import Bulk, Portion
from redraft.keyspace.cold.stored_pages import StoredPages
from redraft.keyspace.database import Database
from redraft.sharding.migration.internal_client import JobFailedError
from redraft.values.btree.paged import Paged
from redraft.values.paged.comparison import are_comparable, edits_between
from redraft.values.value import AnyValue

NamedKey = tuple[bytes, bytes]
"""A database number and a key."""


class PagedCopies:
    """The paged values of one attempt. Its generators raise JobFailedError if the image is rewritten."""

    def __init__(self, pages: StoredPages, changed: Collection[NamedKey]) -> None:
        self._pages = pages
        self._changed = changed
        self._sent: dict[NamedKey, Paged] = {}
        """What the destination has."""
        self._missed: set[NamedKey] = set()
        self._rewrites: int | None = None
        """`StoredPages.rewrites` at the first snapshot."""
        self.chunks = 0
        """The number of portions and patches so far."""

    def close(self) -> None:
        self._sent.clear()
        self._pages.pins = {owner: pins for owner, pins in self._pages.pins.items() if owner[0] is not self}

    def forget(self, named: NamedKey) -> None:
        """Note that the destination gets another value for a key."""
        self._sent.pop(named, None)
        self._pages.pins.pop((self, named), None)

    def on_missed(self, named: NamedKey) -> None:
        """Note that the destination has missed a portion."""
        self._sent.pop(named, None)
        self._missed.add(named)

    def portions(
        self, database: Database, named: NamedKey, value: Paged, max_members: int, max_bytes: int
    ) -> Iterator[tuple[Portion, Bulk]]:
        """Yield a value's present state. Ends early only if the key will be sent again."""
        self.forget(named)
        self._missed.discard(named)
        snapshot = self._snapshot(named, value)
        deadline_ms = database.deadline(named[1])
        for portion in self._counted(
            bulk.portions(*named, cast(AnyValue, snapshot), deadline_ms, max_members, max_bytes)
        ):
            yield portion
            current: object = database.stored(named[1])
            if named in self._missed or (named in self._changed and type(current) is not type(value)):
                return
        self._sent[named] = snapshot

    def can_patch(self, named: NamedKey, value: Paged) -> bool:
        return named in self._sent and are_comparable(self._sent[named], value)

    def patches(
        self, named: NamedKey, value: Paged, deadline_ms: int | None, times_ms: tuple[int, int], limits: tuple[int, int]
    ) -> Iterator[bytes]:
        """Yield the changes since a value was sent. See `edits_between` for the times, and `patches_of` for the
        limits."""
        snapshot = self._snapshot(named, value)
        edits = edits_between(self._sent.pop(named), snapshot, *times_ms)
        yield from self._counted(patches_of(edits, deadline_ms, *limits))
        self._sent[named] = snapshot
        self._pages.pins[self, named] = [snapshot]

    def _snapshot(self, named: NamedKey, value: Paged) -> Paged:
        if self._rewrites is None:
            self._rewrites = self._pages.rewrites
        self._require_pages()
        snapshot = value.copy()
        self._pages.pins.setdefault((self, named), []).append(snapshot)
        return snapshot

    def _counted[T](self, chunks: Iterable[T]) -> Iterator[T]:
        for chunk in chunks:
            self.chunks += 1
            yield chunk
            self._require_pages()

    def _require_pages(self) -> None:
        if self._rewrites != self._pages.rewrites:
            raise JobFailedError
