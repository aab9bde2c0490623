"""Lets active expiry pass the expired keys of hidden slots, which stay in the expiry index until a migration ends.

Only the leader has cursors. It logs their positions with each cycle, so a cycle's work is bounded however many keys are
hidden. A hash that is renamed or copied with already expired fields may land behind a cursor; those fields are removed
once the hidden slots change.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import suppress
from itertools import islice

from redraft.keyspace.cold.store import ColdReadError
from redraft.keyspace.database import Database
from redraft.keyspace.expiry_index import Position
from redraft.slots import key_slot


class ExpiryCursor:
    """The positions in one database before which all keys, and all hashes with field TTLs, are in `hidden`."""

    def __init__(self, database: Database, hidden: frozenset[int]) -> None:
        self.database = database
        self.hidden = hidden
        self.first_key: Position = 0, b""
        self.first_hash: Position = 0, b""

    def advance(self, applied_ms: int, limit: int) -> None:
        """Pass up to `limit` hidden keys. Later entries set only deadlines after `applied_ms`, the replicated time."""
        with suppress(ColdReadError):  # the replica has halted
            keys = self.database.by_deadline(self.first_key)
            self.first_key = self._after_hidden(keys, self.first_key, applied_ms, limit)
        hashes = self.database.field_deadlines.firsts.in_order(self.first_hash)
        self.first_hash = self._after_hidden(hashes, self.first_hash, applied_ms, limit)

    def _after_hidden(self, following: Iterator[Position], position: Position, applied_ms: int, limit: int) -> Position:
        for deadline_ms, key in islice(following, limit):
            if deadline_ms > applied_ms or key_slot(key) not in self.hidden:
                break
            position = deadline_ms, key + b"\0"
        return position

    def has_due(self, now_ms: int) -> bool:
        """Whether a key or field beyond the positions has expired."""
        return bool(self.next_due(now_ms))

    def next_due(self, now_ms: int) -> list[bytes]:
        """The first such key and the first such hash, if there are any."""
        keys = self.database.due(now_ms, self.first_key)
        hashes = self.database.field_deadlines.firsts.index.due(now_ms, self.first_hash)
        try:
            return [*islice(keys, 1), *islice(hashes, 1)]
        except ColdReadError:
            return []  # the replica has halted

    def arguments(self) -> list[bytes]:
        """The positions as REDRAFT REAP-FROM takes them."""
        return [word for time_ms, key in (self.first_key, self.first_hash) for word in (b"%d" % time_ms, key)]
