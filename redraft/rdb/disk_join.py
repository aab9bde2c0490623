"""The `PendingJoin` for a stream that is read in parts. Only imports use it, so a node does not load SQLite."""

from __future__ import annotations

import marshal
import sqlite3
from collections.abc import Iterable, Iterator
from contextlib import closing, contextmanager

from redraft.errors import UserError
from redraft.rdb.contents import StreamGroup, StreamPending, StreamProducers
from redraft.rdb.errors import PayloadError
from redraft.rdb.part_size import batches
from redraft.rdb.stream_pending import DUPLICATE, Delivery

_SCHEMA = """
    CREATE TABLE pending (name, id, time, count, consumer, PRIMARY KEY (name, id)) WITHOUT ROWID;
    CREATE TABLE released (name, id, count);
    CREATE INDEX released_in_order ON released (name);
    CREATE TABLE consumers (name, consumer, seen, active, PRIMARY KEY (name, consumer)) WITHOUT ROWID;
    CREATE TABLE producers (producer UNIQUE, records);
"""


class DiskJoin:
    """Keeps everything in a `temporary_database`."""

    _UNOWNED = "WHERE name = ? AND id = ? AND consumer IS NULL"

    def __init__(self, database: sqlite3.Connection) -> None:
        self._database, self._group = database, b""
        self.records: dict[bytes, dict[bytes, int]] = {}
        database.executescript(_SCHEMA)

    def begin(self, group: StreamGroup, deliveries: Iterable[Delivery]) -> None:
        self._group, rows = group.name, ((group.name, *each) for each in deliveries)
        try:
            self._database.executemany("INSERT INTO pending VALUES (?, ?, ?, ?, NULL)", rows)
        except sqlite3.IntegrityError:
            raise PayloadError(DUPLICATE) from None

    def add_consumer(self, consumer: bytes, seen_ms: int, active_ms: int) -> bool:
        statement = "INSERT OR IGNORE INTO consumers VALUES (?, ?, ?, ?)"
        return self._database.execute(statement, (self._group, consumer, seen_ms, active_ms)).rowcount == 1

    def assign(self, raw_id: bytes, consumer: bytes) -> bool:
        statement = f"UPDATE pending SET consumer = ? {self._UNOWNED}"
        return self._database.execute(statement, (consumer, self._group, raw_id)).rowcount == 1

    def release(self, raw_id: bytes) -> bool:
        key = self._group, raw_id
        self._database.execute(f"INSERT INTO released SELECT name, id, count FROM pending {self._UNOWNED}", key)
        return self._database.execute(f"DELETE FROM pending {self._UNOWNED}", key).rowcount == 1

    def end(self) -> None:
        pass

    def has_producer(self, producer: bytes) -> bool:
        return any(self._database.execute("SELECT 1 FROM producers WHERE producer = ?", (producer,)))

    def add_producer(self, producer: bytes, records: dict[bytes, int]) -> None:
        self._database.execute("INSERT INTO producers VALUES (?, ?)", (producer, marshal.dumps(records)))

    def parts_of(self, name: bytes) -> Iterator[StreamGroup]:
        """A group's owned entries, then its released ones, and then its consumers."""
        select = self._database.execute
        rows = select("SELECT id, consumer, time, count FROM pending WHERE name = ? ORDER BY id", (name,))
        for some in batches(rows, lambda row: len(row[1])):
            yield StreamGroup(name, 0, None, {}, [StreamPending(int.from_bytes(raw), *rest) for raw, *rest in some])
        rows = select("SELECT id, count FROM released WHERE name = ? ORDER BY rowid", (name,))
        for some in batches(rows, lambda row: len(row[0])):
            yield StreamGroup(name, 0, None, {}, [], released={int.from_bytes(raw): count for raw, count in some})
        rows = select("SELECT consumer, seen, active FROM consumers WHERE name = ? ORDER BY consumer", (name,))
        for some in batches(rows, lambda row: len(row[0])):
            activity = {consumer: (seen_ms, active_ms) for consumer, seen_ms, active_ms in some if active_ms != seen_ms}
            yield StreamGroup(name, 0, None, {consumer: seen_ms for consumer, seen_ms, _ in some}, [], activity)

    def producer_parts(self) -> Iterator[StreamProducers]:
        """The producers' records, in the order in which they were added."""
        rows = self._database.execute("SELECT producer, records FROM producers ORDER BY rowid")
        for some in batches(rows, lambda row: sum(map(len, row))):
            yield StreamProducers(records={producer: marshal.loads(records) for producer, records in some})


@contextmanager
def temporary_database() -> Iterator[sqlite3.Connection]:
    """A database that moves to a file once it outgrows a cache of 2 MB. Raises UserError if that cannot be written."""
    try:
        with closing(sqlite3.connect("", check_same_thread=False)) as database:  # any thread may finalize a generator
            yield database
    except sqlite3.OperationalError as error:
        raise UserError(f"cannot buffer a stream: {error}; set TMPDIR") from error
