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
from typing import NamedTuple, Protocol

from redraft.commands import errors
from redraft.config.settings import Settings
from redraft.node.base.slot_map import place_of
from redraft.node.replica.duplicate_keys import DuplicateKeys
from redraft.shard.shard import Shard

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


class Side(Protocol):
    """A node's side of a shard."""

    room: Room
    shard: Shard
    governs: bool

    def visit(self) -> None:
        """Have the next tick look at this side."""


class Host(Protocol):
    """What this module needs from the node."""

    duplicates: DuplicateKeys
    settings: Settings
    shard: Shard
    governs: bool

    @property
    def sides(self) -> Sequence[Side]: ...

    def evictable_bytes(self) -> int:
        """The bytes of the keys that may be evicted."""


class Room:
    """How much more the clients of one node may write."""

    def __init__(self, host: Host) -> None:
        self._host = host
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
        host = self._host
        limit = host.settings.maxmemory
        self._seen = None
        if limit:
            for group in host.duplicates.refresh():
                host.sides[place_of(group)].room._seen = None
            evictable = self.seen().evictable_bytes
        if not limit or not host.governs:
            self.left_bytes, self.over_bytes, self.is_over = ANY_BYTES, 0, False
            return
        used = sum([side.room.seen().held_bytes for side in host.sides])
        self._peak_bytes = max(self._peak_bytes, used)
        left = limit - used
        self.over_bytes, self.is_over = max(0, -left), left < 0
        if self.over_bytes and len(host.sides) > 1:
            self._share(used)
        under_way = sum(batch.logged_bytes for batch in host.shard.unapplied()[:-1])
        left -= sum([batch.inflow_bytes for batch in host.shard.unapplied()])
        self.left_bytes = max(0, (left + evictable) // MOST_GROWTH - under_way)

    def _share(self, used: int) -> None:
        """Divide the excess among the shards, in proportion to their evictable bytes."""
        host, over = self._host, self.over_bytes
        seen = [side.room.seen() for side in host.sides]
        evictable, keys = sum([each.evictable_bytes for each in seen]), sum([each.keys for each in seen])
        for side, each in zip(host.sides, seen, strict=True):
            share = over * each.evictable_bytes // max(1, evictable)
            if 2 * share * keys < used:
                share = 0
            if side.room is self:
                self.over_bytes = share if evictable else over
            elif share and side.governs:
                side.visit()

    def seen(self) -> Seen:
        """This shard's memory figures, from the cache if it has them."""
        if self._seen is None:
            keyspace = self._host.shard.keyspace
            keys = sum(map(len, keyspace.databases.values()))
            held, evictable = keyspace.memory_bytes(), self._host.evictable_bytes()
            if held and (surplus := self._host.duplicates.bytes_by_shard.get(self._host.shard.group)):
                counted = max(0, held - surplus)
                held, evictable, keys = counted, evictable * counted // held, keys * counted // held
            self._seen = Seen(held, evictable, keys)
        return self._seen

    def used_bytes(self) -> tuple[int, int]:
        """What the keys take, and the most that they were ever seen to take."""
        used = sum([side.shard.keyspace.memory_bytes() for side in self._host.sides])
        self._peak_bytes = max(self._peak_bytes, used)
        return used, self._peak_bytes

    def peak_bytes(self, used: int) -> int:
        """Record `used`, which includes memory besides the keys, and return the highest use ever seen."""
        self._peak_bytes = max(self._peak_bytes, used)
        return self._peak_bytes

    def has_reserve(self) -> bool:
        """Whether keys of another shard may be brought here."""
        host, limit = self._host, self._host.settings.maxmemory
        if self.lacks_disk:
            return False
        if not limit or self.used_bytes()[0] < limit - limit // RESERVE:
            return True
        return host.evictable_bytes() > 0 or any(side.room.seen().evictable_bytes for side in host.sides)

    @property
    def refusal(self) -> str:
        """What a client is answered whose command needs room."""
        return errors.NO_DISK if self.lacks_disk else errors.OUT_OF_MEMORY

    def may_be_full(self) -> bool:
        """Whether what is under way may not fit."""
        return self._host.shard.batch.logged_bytes >= self.left_bytes

    def is_full(self) -> bool:
        """Whether what needs room is refused."""
        return self.lacks_disk or self.is_memory_full()

    def is_memory_full(self) -> bool:
        """Whether the keys take more than they may, and none can go, of any shard that this node leads."""
        if not self.may_be_full():
            return False
        self.look()
        return self.is_over and not any(side.room.seen().evictable_bytes for side in self._host.sides if side.governs)
