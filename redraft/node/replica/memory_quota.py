"""How much more clients may write before `maxmemory` is reached.

Theory. What counts is what the keys take (`keyspace.sizes`), not what the process has: so memory is full the moment a
write is executed, and is free again the moment a key is gone. But a write is let in before it is executed. So while all
that is under way surely fits, whatever becomes of it, writes are let in without a further look: that is what
`left_bytes` says, and without a limit nothing else is checked. When it may not fit, a client's next command waits
until its earlier writes are executed, and what the keys take then decides, as in Redis. What can be evicted is room,
too: as long as there is any, `node.replica.eviction` makes it, and nobody is refused.

Where the disks of most nodes are nearly full there is no room either (`node.loop.disk_quota`).

Only the node that governs (`leadership`) decides, by its own `maxmemory`; what it has let in every replica executes.

The limit is the node's. Where it has several shards, each evicts a part of the excess in proportion to its evictable
bytes, also where only the others are written to. A part of less than half an average key is dropped: else each write to
a shard that has few keys would cost it one of them.

Invariant: `left_bytes` is looked at anew in each tick, after each batch that was executed, after each change of the
limit or of the policy, and when the node begins to govern or to serve.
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
"""Keys from another shard must leave free the memory divided by this, so that clients can go on writing."""
MOST_GROWTH = 16
"""A write takes at most so many times the bytes in memory that it has in the log, but for the smallest collections: a
key and a value of a byte each are logged as 30 bytes and take 150."""


class Seen(NamedTuple):
    """A shard's cached memory figures. They are refreshed when the shard changes, so that other shards need not
    recompute them: with 64 shards that would take 2 ms a write."""

    held_bytes: int
    evictable_bytes: int
    """The bytes of the keys that may be evicted."""
    keys: int


class Room:
    """How much more the clients of one node may write."""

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
        """A write is let in without a look while the open batch has logged less than this."""
        self.over_bytes = 0
        """How many bytes of this shard's keys are to go, or would be if they could."""
        self.is_over = False
        """Whether all keys of the node take more than they may."""
        self.lacks_disk = False
        """Whether the disks have no room for more."""
        self._peak_bytes = 0
        self._seen: Seen | None = None

    def look(self) -> None:
        """Recompute how much room is left."""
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
        """This shard's memory figures, from the cache if it has them."""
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
        """What the keys take, and the most that they were ever seen to take."""
        used = sum([side.shard.keyspace.memory_bytes() for side in self._node.sides])
        self._peak_bytes = max(self._peak_bytes, used)
        return used, self._peak_bytes

    def peak_bytes(self, used: int) -> int:
        """Record `used`, which includes memory besides the keys, and return the highest use ever seen."""
        self._peak_bytes = max(self._peak_bytes, used)
        return self._peak_bytes

    def has_reserve(self) -> bool:
        """Whether keys of another shard may be brought here."""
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
        """What a client is answered whose command needs room."""
        return errors.NO_DISK if self.lacks_disk else errors.OUT_OF_MEMORY

    def may_be_full(self) -> bool:
        """Whether what is under way may not fit."""
        return self._shard.batch.logged_bytes >= self.left_bytes

    def is_full(self) -> bool:
        """Whether what needs room is refused."""
        return self.lacks_disk or self.is_memory_full()

    def is_memory_full(self) -> bool:
        """Whether the keys take more than they may, and none can go, of any shard that this node leads."""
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
        """What the keys take, receipts left out: those stay until their time is over."""
        return sum(each.memory_bytes() for each in self._shard.keyspace.databases.values() if each.size)

    def mean_key_bytes(self) -> int:
        keys = sum(database.size for database in self._shard.keyspace.databases.values())
        return max(1, self._held_bytes() // max(1, keys))
