"""The `PendingJoin` for a stream that is read in parts. Only imports use it, so a node does not load SQLite."""

from __future__ import annotations

import sqlite3
from collections.abc import Iterable, Iterator
from contextlib import closing, contextmanager

from redraft.errors import UserError
from redraft.rdb.contents import StreamPending
from redraft.rdb.errors import PayloadError
from redraft.rdb.part_size import batches
from redraft.rdb.stream_pending import DUPLICATE, Delivery


class DiskJoin:
    """Keeps the entries in a temporary SQLite database, which moves to a file once it outgrows a cache of 2 MB."""

    _UNOWNED = "WHERE name = ? AND id = ? AND consumer IS NULL"

    def __init__(self, database: sqlite3.Connection) -> None:
        self._database, self._group = database, b""
        database.execute("CREATE TABLE pending (name, id, time, count, consumer, PRIMARY KEY (name, id)) WITHOUT ROWID")

    def begin(self, group: bytes, deliveries: Iterable[Delivery]) -> None:
        self._group, rows = group, ((group, *each) for each in deliveries)
        try:
            self._database.executemany("INSERT INTO pending VALUES (?, ?, ?, ?, NULL)", rows)
        except sqlite3.IntegrityError:
            raise PayloadError(DUPLICATE) from None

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
