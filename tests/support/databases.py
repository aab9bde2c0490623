"""All databases of a keyspace, for tests that compare them by number."""

from __future__ import annotations

from redraft.keyspace.database import Database
from redraft.keyspace.keyspace import Keyspace

_EMPTY = Database(0)


def by_number(keyspace: Keyspace) -> list[Database]:
    """Return all databases for inspection. Empty placeholders avoid creating the unused ones."""
    return [keyspace.databases.get(number, _EMPTY) for number in range(len(keyspace.generations))]
