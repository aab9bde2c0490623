"""Joins the two lists that an RDB stream has of a group's pending entries: their deliveries, and then their owners."""

from __future__ import annotations

import sqlite3
from collections.abc import Iterable, Iterator
from contextlib import closing, contextmanager
from typing import Protocol

from redraft.errors import UserError
from redraft.rdb.contents import StreamPending
from redraft.rdb.errors import PayloadError
from redraft.rdb.part_size import batches

Delivery = tuple[bytes, int, int]
"""An entry's raw ID, delivery time and delivery count."""

_DUPLICATE = "duplicate pending entry"


class PendingJoin(Protocol):
    """Takes the groups of one stream in turn."""

    def begin(self, group: bytes, deliveries: Iterable[Delivery]) -> None:
        """Start a group, whose entries have no owner yet. Raises PayloadError."""

    def assign(self, raw_id: bytes, consumer: bytes) -> bool:
        """Give an entry its owner. Returns False if it has one, or is unknown."""

    def maybe_release(self, raw_id: bytes) -> int | None:
        """Remove an entry without an owner, and return its delivery count."""

    def end(self) -> list[StreamPending]:
        """Those of the group's entries that are kept in memory, in ID order."""


class MemoryJoin:
    """Keeps all entries in memory."""

    def __init__(self) -> None:
        self._unowned: dict[bytes, Delivery] = {}
        self._owned: list[StreamPending] = []

    def begin(self, group: bytes, deliveries: Iterable[Delivery]) -> None:
        self._unowned, self._owned = {}, []
        for each in deliveries:
            if each[0] in self._unowned:
                raise PayloadError(_DUPLICATE)
            self._unowned[each[0]] = each

    def assign(self, raw_id: bytes, consumer: bytes) -> bool:
        if (found := self._unowned.pop(raw_id, None)) is not None:
            self._owned.append(StreamPending(int.from_bytes(raw_id), consumer, *found[1:]))
        return found is not None

    def maybe_release(self, raw_id: bytes) -> int | None:
        return None if (found := self._unowned.pop(raw_id, None)) is None else found[2]

    def end(self) -> list[StreamPending]:
        return sorted(self._owned, key=lambda each: each.number)


class DiskJoin:
    """Keeps them in a temporary SQLite database, which moves to a file once it outgrows a cache of 2 MB."""

    _UNOWNED = "WHERE name = ? AND id = ? AND consumer IS NULL"

    def __init__(self, database: sqlite3.Connection) -> None:
        self._database, self._group = database, b""
        database.execute("CREATE TABLE pending (name, id, time, count, consumer, PRIMARY KEY (name, id)) WITHOUT ROWID")

    def begin(self, group: bytes, deliveries: Iterable[Delivery]) -> None:
        self._group, rows = group, ((group, *each) for each in deliveries)
        try:
            self._database.executemany("INSERT INTO pending VALUES (?, ?, ?, ?, NULL)", rows)
        except sqlite3.IntegrityError:
            raise PayloadError(_DUPLICATE) from None

    def assign(self, raw_id: bytes, consumer: bytes) -> bool:
        statement = f"UPDATE pending SET consumer = ? {self._UNOWNED}"
        return self._database.execute(statement, (consumer, self._group, raw_id)).rowcount == 1

    def maybe_release(self, raw_id: bytes) -> int | None:
        row = self._database.execute(f"SELECT count FROM pending {self._UNOWNED}", (self._group, raw_id)).fetchone()
        self._database.execute(f"DELETE FROM pending {self._UNOWNED}", (self._group, raw_id))
        return None if row is None else int(row[0])

    def end(self) -> list[StreamPending]:
        return []

    def parts_of(self, group: bytes) -> Iterator[list[StreamPending]]:
        """A group's entries, in ID order."""
        statement = "SELECT id, consumer, time, count FROM pending WHERE name = ? ORDER BY id"
        rows = self._database.execute(statement, (group,))
        entries = (StreamPending(int.from_bytes(raw_id), *rest) for raw_id, *rest in rows)
        return batches(entries, lambda each: len(each.consumer))


@contextmanager
def disk_join() -> Iterator[DiskJoin]:
    """Open a `DiskJoin`, and delete it afterwards. Raises UserError if its file cannot be written."""
    try:
        with closing(sqlite3.connect("", check_same_thread=False)) as database:  # any thread may finalize a generator
            yield DiskJoin(database)
    except sqlite3.OperationalError as error:
        raise UserError(f"cannot buffer a stream's pending entries: {error}; set TMPDIR") from error
