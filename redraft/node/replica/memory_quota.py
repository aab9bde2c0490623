"""The memory quota: how much clients may write before `maxmemory` is reached.

The quota counts the size of keys (`keyspace.sizes`), not process memory, so writes and deletions affect it immediately.
But writes are admitted before they execute. While all in-flight writes fit even in the worst case (`left_bytes`), new
ones need no further check. Otherwise a client's next command waits for its earlier writes, and the actual usage
decides, as in Redis. Evictable keys count as free space, so no write is rejected while `eviction` can free memory. The
quota is also exhausted if a majority of disks are nearly full (`node.loop.disk_quota`).

Only the ready leader (`leadership`) decides, using its own `maxmemory`; every replica applies what it admits.

The limit is per node. Each shard evicts a share of the excess in proportion to its evictable bytes, even if only other
shards are written to. A share below half an average key is ignored; otherwise a shard with few keys would lose one on
every write.

Invariant: `left_bytes` is recomputed every tick, after each applied batch, after a change of the limit or policy, and
when the node becomes the ready leader or gains a lease.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import NamedTuple

from redraft.commands import errors
from redraft.node.base.slot_map import place_of
from redraft.node.base.state import NodeState, ShardState
from redraft.node.replica.duplicate_keys import DuplicateKeys
from redraft.node.replica.eviction_hold import EvictionHold

ANY_BYTES = 1 << 62
RESERVE = 16
"""Incoming migrations must leave `maxmemory` divided by this free, so that clients can keep writing."""
MOST_GROWTH = 16
"""The maximum ratio of a write's size in memory to its size in the log, except for tiny collections. A one-byte key and
value take 30 bytes in the log and 150 in memory."""


class Seen(NamedTuple):
    """A shard's cached memory usage, refreshed when the shard changes. Without the cache, each write would cost 2 ms
    with 64 shards."""

    held_bytes: int
    evictable_bytes: int
    """The bytes of the keys that may be evicted."""
    keys: int


class Room:
    """Enforces the node's `maxmemory` for the writes of one shard."""

    def __init__(
        self,
        node: NodeState[ShardState],
        state: ShardState,
        duplicates: DuplicateKeys,
        eviction_hold: EvictionHold,
        rooms: Sequence[Room],
    ) -> None:
        self._node = node
        self._state = state
        self._shard = state.shard
        self._duplicates = duplicates
        self._eviction_hold = eviction_hold
        self._rooms = rooms
        self.left_bytes = ANY_BYTES
        """Writes are admitted unchecked while the open batch is smaller than this."""
        self.over_bytes = 0
        """The bytes that this shard should evict, whether or not it can."""
        self.is_over = False
        """Whether the node's keys exceed `maxmemory`."""
        self.lacks_disk = False
        """Whether writes are rejected for lack of disk space."""
        self._peak_bytes = 0
        self._seen: Seen | None = None

    def look(self) -> None:
        """Recompute the remaining quota."""
        self._look_at_memory()
        if self.lacks_disk:
            self.left_bytes = 0

    def _look_at_memory(self) -> None:
        node = self._node
        limit = node.settings.maxmemory
        self._seen = None
        if limit:
            for group in self._duplicates.refresh():
                self._rooms[place_of(group)]._seen = None
            evictable = self.seen().evictable_bytes
        if not limit or not self._state.governs:
            self.left_bytes, self.over_bytes, self.is_over = ANY_BYTES, 0, False
            return
        used = sum([self._rooms[side.place].seen().held_bytes for side in node.sides])
        self._peak_bytes = max(self._peak_bytes, used)
        left = limit - used
        self.over_bytes, self.is_over = max(0, -left), left < 0
        if self.over_bytes and len(node.sides) > 1:
            self._share(used)
        under_way = sum(batch.logged_bytes for batch in self._shard.unapplied()[:-1])
        left -= sum([batch.inflow_bytes for batch in self._shard.unapplied()])
        self.left_bytes = max(0, (left + evictable) // MOST_GROWTH - under_way)

    def _share(self, used: int) -> None:
        """Divide the excess among the shards, in proportion to their evictable bytes."""
        node, over = self._node, self.over_bytes
        seen = [self._rooms[side.place].seen() for side in node.sides]
        evictable, keys = sum([each.evictable_bytes for each in seen]), sum([each.keys for each in seen])
        for side, each in zip(node.sides, seen, strict=True):
            share = over * each.evictable_bytes // max(1, evictable)
            if 2 * share * keys < used:
                share = 0
            if side.place == self._state.place:
                self.over_bytes = share if evictable else over
            elif share and side.governs:
                side.visit()

    def seen(self) -> Seen:
        """This shard's memory usage, cached."""
        if self._seen is None:
            keyspace = self._shard.keyspace
            keys = sum(map(len, keyspace.databases.values()))
            held, evictable = keyspace.memory_bytes(), self.evictable_bytes()
            if held and (surplus := self._duplicates.bytes_by_shard.get(self._shard.group)):
                counted = max(0, held - surplus)
                held, evictable, keys = counted, evictable * counted // held, keys * counted // held
            self._seen = Seen(held, evictable, keys)
        return self._seen

    def used_bytes(self) -> tuple[int, int]:
        """The current and peak memory usage of the node's keys."""
        used = sum([side.shard.keyspace.memory_bytes() for side in self._node.sides])
        self._peak_bytes = max(self._peak_bytes, used)
        return used, self._peak_bytes

    def peak_bytes(self, used: int) -> int:
        """Record `used`, which includes memory besides the keys, and return the highest use ever seen."""
        self._peak_bytes = max(self._peak_bytes, used)
        return self._peak_bytes

    def has_reserve(self) -> bool:
        """Whether there is enough space to accept keys migrating from another shard."""
        limit = self._node.settings.maxmemory
        if self.lacks_disk:
            return False
        if not limit or self.used_bytes()[0] < limit - limit // RESERVE:
            return True
        return self.evictable_bytes() > 0 or any(
            self._rooms[side.place].seen().evictable_bytes for side in self._node.sides
        )

    @property
    def refusal(self) -> str:
        """The error for a command that exceeds the quota."""
        return errors.NO_DISK if self.lacks_disk else errors.OUT_OF_MEMORY

    def may_be_full(self) -> bool:
        """Whether the in-flight writes may exceed the quota."""
        return self._shard.batch.logged_bytes >= self.left_bytes

    def is_full(self) -> bool:
        """Whether commands that need memory or disk space are rejected."""
        return self.lacks_disk or self.is_memory_full()

    def is_memory_full(self) -> bool:
        """Whether the keys exceed `maxmemory` and no locally led shard can evict any."""
        if not self.may_be_full():
            return False
        self.look()
        return self.is_over and not any(
            self._rooms[side.place].seen().evictable_bytes for side in self._node.sides if side.governs
        )

    def evictable_bytes(self) -> int:
        """The bytes of the keys that the policy may evict, estimated from the mean size of a key."""
        policy = self._node.settings.maxmemory_policy
        if policy == "noeviction" or self._eviction_hold.is_active:
            return 0
        if not policy.startswith("volatile"):
            return self._held_bytes()
        return self.mean_key_bytes() * sum(len(each.deadlines) for each in self._shard.keyspace.databases.values())

    def _held_bytes(self) -> int:
        """The memory used by keys, excluding idempotency records, which stay until they expire."""
        return sum(each.memory_bytes() for each in self._shard.keyspace.databases.values() if each.size)

    def mean_key_bytes(self) -> int:
        keys = sum(database.size for database in self._shard.keyspace.databases.values())
        return max(1, self._held_bytes() // max(1, keys))
