"""The description of a watch that lets any leader decide whether its key has changed."""

from __future__ import annotations

import msgspec

from redraft.ids import GroupId, Index, Term
from redraft.keyspace.waiters import DbKey


class WatchRecord(msgspec.Struct, frozen=True, array_like=True):
    """A key and its shard at the time of WATCH."""

    db_key: DbKey
    group: GroupId
    index: Index
    """The last applied entry."""
    term: Term
    """That entry's term."""
    exists: bool
    field_deadline_ms: int | None
    """When the next of its hash fields expires, by the shard's clock."""
    is_traceable: bool
    """Whether every change, except for expiry, is in the footprint of a later entry."""
