"""The messages with which nodes coordinate eviction (`node.replica.memory.node_eviction`). Any of them may be lost."""

from __future__ import annotations

import msgspec

from redraft.ids import GroupId


class EvictionStatus(msgspec.Struct, frozen=True, array_like=True, tag=1):
    """What the sender can evict. The default value means nothing."""

    limit_bytes: int = 0
    is_volatile: bool = False
    """Whether its policy evicts only keys with a TTL."""
    started_us: int = 0
    """When it started, and so how far back its access statistics go."""
    held: tuple[GroupId, ...] = ()
    led: dict[GroupId, tuple[int, int]] = {}
    """The applied index and the size in bytes of each shard for which it accepts requests."""


class EvictionRequest(msgspec.Struct, frozen=True, array_like=True, tag=2):
    """Asks a shard's leader to evict keys."""

    group: GroupId
    series: int
    """Shared by the requests that the sender counts as pending at the same time."""
    number: int
    applied_index: int
    """The state of the shard in which the sender measured its excess."""
    is_volatile: bool
    keys: list[tuple[int, bytes]]
    """Database numbers and keys, in eviction order."""
    size_bytes: int


class EvictionReply(msgspec.Struct, frozen=True, array_like=True, tag=3):
    """Tells the requester that the log up to `index` contains all effects of its request."""

    group: GroupId
    series: int
    number: int
    index: int


EvictionMessage = EvictionStatus | EvictionRequest | EvictionReply
