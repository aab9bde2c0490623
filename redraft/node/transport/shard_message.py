"""The base classes of the commit protocol's messages."""

from __future__ import annotations

import msgspec

from redraft.ids import GroupId


class ShardMessage(msgspec.Struct, frozen=True, array_like=True, tag=True):
    """A message about one shard."""

    group: GroupId


class LockMessage(ShardMessage, frozen=True):
    """A message about one lock request."""

    ticket: int
    """Identifies one lock request of a coordinator. It is never reused."""
