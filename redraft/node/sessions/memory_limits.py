"""The node-wide limits on what requests may allocate, given the memory that is left (docs/reference/limits.md)."""

from __future__ import annotations

from collections.abc import Callable

from redraft.config.settings import Settings
from redraft.ids import GroupId
from redraft.keyspace.cache.value_cache import AUTO_DIVISOR
from redraft.node.sessions.registry import SessionRegistry
from redraft.node.sessions.session import Segment, Session
from redraft.resp.budget import UNLIMITED, ReplyBudget
from redraft.shard.shard import AppliedPoint, Shard

MIN_REPLY_LIMIT_BYTES = 8 << 20
"""A full node still answers reads up to this size."""
REPLY_COPIES = 8
"""Free memory needed per byte of a reply: it is copied to be encoded, forwarded and sent, and others wait unsent."""
RESERVE_DIVISOR = 16
"""Large writes leave this fraction of the capacity free, whatever else occupies the process."""
WRITE_COPIES = 4
"""Free memory needed per byte of a write: speculative execution and the flush copy values."""


class MemoryLimits:
    """Computes the limits of one node."""

    def __init__(self, settings: Settings, registry: SessionRegistry) -> None:
        self._registry = registry
        self._settings = settings
        self.machine_bytes = UNLIMITED
        """The memory of the machine or container; the server sets it."""
        self.address_space_bytes = UNLIMITED
        """What the process's resource limits leave; the server sets it."""
        self.measure_free: Callable[[int], int] = lambda capacity_bytes: capacity_bytes
        """Returns how much of the capacity the process really has left; the server sets it."""
        self.replies = ReplyBudget(self.reply_limit_bytes, _pending_reply_bytes, self._held_bytes)
        self.committing: dict[object, int] = {}
        """The bytes reserved for the growth of submitted cross-shard transactions, by owner."""
        self._shards: dict[GroupId, Shard] = {}
        self._used: dict[GroupId, tuple[AppliedPoint, int]] = {}

    def add_shard(self, shard: Shard) -> None:
        """Count a shard's keys, and make its replies share the node's budget."""
        self._shards[shard.group] = shard
        shard.executor.limit_replies(self.replies)

    def capacity_bytes(self) -> int:
        """The memory that the node may use for keys and requests."""
        return min(self._settings.memory_capacity or self.machine_bytes, self.address_space_bytes)

    def used_bytes(self) -> int:
        """The size of all keys, as `maxmemory` counts it, including speculative writes. Only shards that have changed
        are measured again."""
        total = 0
        for group, shard in self._shards.items():
            if shard.keyspace.undo_log is not None:
                total += shard.keyspace.memory_bytes()
                continue
            cached = self._used.get(group)
            if cached is None or cached[0] is not shard.applied:
                cached = (shard.applied, shard.keyspace.memory_bytes())
                self._used[group] = cached
            total += cached[1]
        return total

    def resident_bytes(self) -> int:
        """The part of `used_bytes` that is in memory, and the transient copies of indexes."""
        keyspaces = [shard.keyspace for shard in self._shards.values()]
        return self.used_bytes() + sum(
            [keyspace.indexes.transient_bytes() - keyspace.cold_bytes() for keyspace in keyspaces]
        )

    def pending_bytes(self) -> int:
        """The estimated growth from writes that were admitted and are not applied yet."""
        shards = self._shards.values()
        sizes = [batch.reserved_bytes + batch.expected_bytes for shard in shards for batch in shard.unapplied()]
        return sum(sizes) + sum(self.committing.values())

    def reserved_bytes(self, *, without: Shard) -> int:
        """The part of `pending_bytes` in other shards and in transactions that can no longer be refused."""
        shards = [shard for shard in self._shards.values() if shard is not without]
        sizes = [batch.reserved_bytes for shard in shards for batch in shard.unapplied()]
        return sum(sizes) + sum(self.committing.values())

    def write_limit_bytes(self) -> int:
        """How much all unapplied writes together may allocate. Unless `maxmemory` stops the keys from growing to the
        capacity, its last third is kept free."""
        capacity = self.capacity_bytes()
        ceiling = capacity if 0 < self._settings.maxmemory < capacity else capacity * 2 // 3
        used_bytes = self.resident_bytes()
        if (budget := self._settings.value_cache_size) > capacity // AUTO_DIVISOR:
            # A large cache shrinks when memory is needed, so it must not rule out all large writes.
            values = sum([shard.keyspace.resident_bytes() for shard in self._shards.values()])
            used_bytes -= max(0, min(values, budget) - capacity // AUTO_DIVISOR)
        # With several shards, other leaders admit writes at the same time, and several flushes run at once.
        copies = WRITE_COPIES * min(2, len(self._shards))
        return min(ceiling - used_bytes, self.measure_free(capacity) - capacity // RESERVE_DIVISOR) // copies

    def reply_limit_bytes(self) -> int:
        """The limit for one client's pending replies."""
        return max(MIN_REPLY_LIMIT_BYTES, (self.capacity_bytes() - self.resident_bytes()) // REPLY_COPIES)

    def _held_bytes(self) -> int:
        registry = self._registry
        registry.holding_replies = {session for session in registry.holding_replies if session.out or session.segments}
        proxies = registry.holding_replies | (registry.proxies.keys() & registry.outgoing.keys())
        return sum([session.pending_reply_bytes() for session in (*proxies, *registry.sub_sessions.values())])


def _pending_reply_bytes(owner: object) -> int:
    session = owner.session if isinstance(owner, Segment) else owner
    return session.pending_reply_bytes() if isinstance(session, Session) else 0
