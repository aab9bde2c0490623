"""Eviction: which keys go when `maxmemory` is reached (Redis: evict.c).

Theory. The node that governs chooses, by its own `maxmemory-policy`, and writes into the log what removes the keys: so
every replica removes the same ones, and needs no knowledge of its own. As in Redis some keys are drawn,
`maxmemory-samples` for each that has to go, and a pool keeps the best of those that were not needed, which comes close
to the true order. Only what expires next is known without drawing (`volatile-ttl`), since deadlines are kept in order.

A tick evicts as much as the keys have grown since the last one, which keeps pace with any load (room for a large value
is made over several ticks), and beyond that for as long as `maxmemory-eviction-tenacity` allows. Proposed writes count
as done, and keys whose removal is proposed (they are *leaving*) as gone. While clients are paused nothing goes, so that
what they see stays as it is.

What removes keys stands in the log like any client's command: between two commands, and never inside a transaction. A
write that is under way may stand before it, and have taken the time to live from a key that was chosen for having one.
So under a `volatile` policy the command leaves such a key alone. (Until all nodes know it, it is `PEXPIREAT key 0 XX`,
and UNLINK under other policies.)

Duplicates made by a migration do not count against `maxmemory` (`duplicate_keys`), and are not evicted.

Writes are refused only where nothing can be evicted (`node.replica.memory_quota`).

Invariant: a key that is leaving is not chosen again.
"""

from __future__ import annotations

from collections.abc import Iterator
from heapq import merge
from itertools import islice
from operator import itemgetter
from random import Random
from typing import NamedTuple, Protocol

from redraft.commands.command import Command
from redraft.commands.table import CommandTable
from redraft.common.clock import Clock
from redraft.config.settings import Settings
from redraft.ids import NO_NODE
from redraft.keyspace.database import Database
from redraft.keyspace.sizes import content_bytes
from redraft.keyspace.usage import Frequency, KeyspaceUses
from redraft.levels import EVICTIONS
from redraft.node.clients.pause import Pause
from redraft.node.replica.duplicate_keys import DuplicateKeys
from redraft.node.replica.eviction_hold import EvictionHold
from redraft.node.replica.memory_quota import Room
from redraft.node.replica.watches import Watches
from redraft.node.transport.outbox import KeyUses, Peers
from redraft.shard.batch import Batch
from redraft.shard.shard import Shard
from redraft.slots import key_slot

POOL_KEYS = 16
"""How many candidates the pool keeps for the next eviction (EVPOOL_SIZE)."""
CHOSEN_AT_ONCE = 64
"""How many keys are chosen each time that some were drawn."""
GROWN_NS = 100_000_000
"""The longest that a tick evicts to make up for recent growth, such as a large value; the next tick goes on. It is a
few times as long as clients may write in a tick, so eviction mostly keeps pace with them."""
MOST_OVER = 16
"""`GROWN_NS` does not apply while the keys exceed `maxmemory` by more than `maxmemory` divided by this."""
MAX_SKIPPED_KEYS = 4096
"""How many duplicates `volatile-ttl` skips in search of a candidate."""
NEVER_NS = 1 << 62

Place = tuple[int, bytes]
"""The number of a database, and a key of it."""


class Host(Protocol):
    """What this module needs from the node."""

    settings: Settings
    clock: Clock
    random: Random
    table: CommandTable
    shard: Shard
    peers: Peers
    room: Room
    eviction_hold: EvictionHold
    duplicates: DuplicateKeys
    pause: Pause
    watches: Watches
    governs: bool
    steady_ms: int


class Leaving(NamedTuple):
    """Keys that a batch in the log removes."""

    batch: Batch
    places: list[Place]
    size_bytes: int
    logged_bytes: int
    """The size of the removal in the log; it does not count as a write that needs room."""


def slice_ns(tenacity: int) -> int:
    """How long a tick may evict beyond recent growth (evict.c, evictionTimeLimitUs)."""
    if tenacity >= 100:
        return NEVER_NS
    return 50_000 * tenacity if tenacity <= 10 else int(500_000 * 1.15 ** (tenacity - 10))


class Evictor:
    """Evicts keys while this node governs (`leadership`)."""

    def __init__(self, host: Host) -> None:
        self._host = host
        self._uses: KeyspaceUses | None = None
        """When keys were used; None while the policy evicts nothing."""
        self._pool: dict[Place, int] = {}
        """Candidates with their ranks, lowest first: those go next."""
        self._leaving: list[Leaving] = []
        self._over_bytes: int | None = 0
        """How many bytes the last check left to evict, not counting recent growth; None if nothing could be evicted."""
        self._limit_bytes = 0
        """The value of `maxmemory` at the last check."""
        self._grown_ns = 0
        """How much of `GROWN_NS` is left in this tick."""
        self._finds_none = False
        """Whether every candidate was already being evicted at the last check."""
        self._exceeded_since_ms: int | None = None
        self._exceeded_ms = 0
        self.evicted_keys = 0
        self._commands = {name: _own_command(host.table, name) for name in (b"redraft|evict", b"unlink", b"pexpireat")}

    def follow_policy(self) -> None:
        """The settings of the policy may have changed."""
        host, settings = self._host, self._host.settings
        policy = settings.maxmemory_policy
        counts = policy.endswith("-lfu")
        if policy == "noeviction":
            self._uses = None
        elif self._uses is None or (self._uses.frequency is not None) != counts:
            frequency = Frequency(host.random, settings.lfu_log_factor, settings.lfu_decay_time) if counts else None
            self._uses = KeyspaceUses(frequency, host.steady_ms)
        elif self._uses.frequency is not None:
            self._uses.frequency.log_factor = settings.lfu_log_factor
            self._uses.frequency.decay_minutes = settings.lfu_decay_time
        self._pool.clear()
        host.shard.executor.note_uses(self._uses)

    def evictable_bytes(self) -> int:
        """The bytes of the keys that the policy may evict, estimated from the mean size of a key."""
        policy = self._host.settings.maxmemory_policy
        if policy == "noeviction" or self._host.eviction_hold.is_active:
            return 0
        if not policy.startswith("volatile"):
            return self._held_bytes()
        return self._mean_bytes() * sum(len(each.deadlines) for each in self._host.shard.keyspace.databases.values())

    def _held_bytes(self) -> int:
        """What the keys take, receipts left out: those stay until their time is over."""
        return sum(each.memory_bytes() for each in self._host.shard.keyspace.databases.values() if each.size)

    def _mean_bytes(self) -> int:
        keys = sum(database.size for database in self._host.shard.keyspace.databases.values())
        return max(1, self._held_bytes() // max(1, keys))

    def is_behind(self) -> bool:
        """Whether there is more to evict than is leaving, and something was found when it was looked for last."""
        host = self._host
        if not host.room.over_bytes or self._finds_none or host.pause.in_force:
            return False
        return host.room.over_bytes > self._leaving_bytes() and self.evictable_bytes() > 0

    def _leaving_bytes(self) -> int:
        return sum(each.size_bytes for each in self._leaving)

    def step(self, *, begins_tick: bool = False) -> None:
        """Evict a tick's share when the tick begins, and after writes as many bytes as they have added."""
        host = self._host
        if self._uses is not None:
            self._uses.now_ms = host.steady_ms
            self._uses.keep(host.shard.keyspace.databases.values())
        if not host.settings.maxmemory and not self._leaving:
            return
        self._look_after_leaving()
        over = host.room.over_bytes
        self._measure(over > 0)
        if over and host.governs and self.evictable_bytes() and not host.pause.in_force:
            written = sum(batch.logged_bytes for batch in host.shard.unapplied())
            written -= sum(each.logged_bytes for each in self._leaving)
            if self._duplicate_slots():
                written = 0  # migrating keys need no room; client writes count once they are applied
            self._evict(over + written - self._leaving_bytes(), begins_tick=begins_tick)
        elif over or not host.governs:
            self._over_bytes = None

    def _duplicate_slots(self) -> frozenset[int]:
        """The slots whose keys are copies of those in another shard of this node."""
        shard = self._host.shard
        return shard.keyspace.hidden() if shard.group in self._host.duplicates.bytes_by_shard else frozenset()

    def _look_after_leaving(self) -> None:
        if self._leaving and self._leaving[0].batch.applied:
            gone = [each for each in self._leaving if each.batch.applied]
            self._leaving = [each for each in self._leaving if not each.batch.applied]
            self.evicted_keys += sum(len(each.places) for each in gone if each.batch.index is not None)

    def on_leadership_lost(self) -> None:
        """This node no longer leads, and does not learn whether the last keys it evicted are gone."""
        self._leaving.clear()
        self._pool.clear()

    def _evict(self, wanted_bytes: int, *, begins_tick: bool) -> None:
        """Evict keys that take so many bytes, or some of them."""
        host = self._host
        limit_bytes, self._limit_bytes = self._limit_bytes, host.settings.maxmemory
        is_old = self._over_bytes is None or limit_bytes != self._limit_bytes
        grown = 0 if is_old else wanted_bytes - (self._over_bytes or 0)
        self._grown_ns = GROWN_NS if begins_tick else self._grown_ns
        most_ns = slice_ns(host.settings.maxmemory_eviction_tenacity)
        began_ns = now_ns = host.clock.monotonic_ns()
        gone = {place for each in self._leaving for place in each.places}
        freed, mean_bytes = 0, self._mean_bytes()
        self._finds_none = False
        while freed < wanted_bytes:
            has_time = now_ns - began_ns < self._grown_ns or wanted_bytes - freed > self._limit_bytes // MOST_OVER
            has_grown = freed < grown and has_time
            in_slice = not freed or now_ns - began_ns < most_ns
            if not has_grown and not (begins_tick and in_slice):
                break
            chosen = self._choose(wanted_bytes - freed, mean_bytes, gone)
            if not chosen:
                self._finds_none = True
                break
            freed += self._remove(chosen)
            now_ns = host.clock.monotonic_ns()
        self._grown_ns -= now_ns - began_ns
        self._over_bytes = max(0, wanted_bytes - max(freed, grown))

    def _remove(self, chosen: dict[Place, int]) -> int:
        """Propose that keys are removed. Returns how many bytes they take."""
        host = self._host
        is_volatile = host.settings.maxmemory_policy.startswith("volatile")
        for number in sorted({number for number, _ in chosen}):
            places = [place for place in chosen if place[0] == number]
            keys = [key for _, key in places]
            if host.table.level >= EVICTIONS:
                name, argvs = b"redraft|evict", [[b"REDRAFT", b"EVICT", b"VOLATILE" if is_volatile else b"ANY", *keys]]
            elif is_volatile:
                name, argvs = b"pexpireat", [[b"PEXPIREAT", key, b"0", b"XX"] for key in keys]
            else:
                name, argvs = b"unlink", [[b"UNLINK", *keys]]
            command = self._commands[name]
            batch, logged_bytes = host.shard.batch, 0
            for argv in argvs:
                logged_bytes -= host.shard.batch.logged_bytes
                batch = host.shard.add_write(None, command, argv, number)
                logged_bytes += batch.logged_bytes
                if host.watches.watchers:
                    host.watches.on_batched(command, argv, number, batch)
            self._leaving.append(Leaving(batch, places, sum(chosen[place] for place in places), logged_bytes))
        return sum(chosen.values())

    def _choose(self, wanted_bytes: int, mean_bytes: int, gone: set[Place]) -> dict[Place, int]:
        """Choose the keys that go next, and say how many bytes each takes, up to what is wanted; none if there is no
        candidate. They are added to `gone`. A key takes `mean_bytes` on average."""
        keyspace = self._host.shard.keyspace
        count = min(CHOSEN_AT_ONCE, 1 + wanted_bytes // mean_bytes)
        chosen: dict[Place, int] = {}
        left = wanted_bytes
        of_places = {number: each.places_bytes() // max(1, each.size) for number, each in keyspace.databases.items()}
        for place in self._in_order(count, gone):
            value = keyspace.database(place[0]).peek(place[1])
            chosen[place] = 0 if value is None else content_bytes(place[1], value) + of_places[place[0]]
            left -= chosen[place]
            if left <= 0 or len(chosen) == count:
                break
        gone.update(chosen)
        return chosen

    def _in_order(self, count: int, gone: set[Place]) -> Iterator[Place]:
        """The candidates in the order in which they go. Those that are taken leave the pool."""
        policy = self._host.settings.maxmemory_policy
        if policy == "volatile-ttl":
            yield from self._by_deadline(gone)
            return
        self._draw(count, gone)
        pool, keyspace = self._pool, self._host.shard.keyspace
        if duplicates := self._duplicate_slots():
            pool = self._pool = {place: order for place, order in pool.items() if key_slot(place[1]) not in duplicates}
        in_order = sorted(pool.items(), key=itemgetter(1))
        for place, _ in in_order[count + POOL_KEYS :]:
            del pool[place]
        for place, order in in_order[: count + POOL_KEYS]:
            number, key = place
            del pool[place]
            used_since = self._order(number, key) > order
            if place not in gone and keyspace.database(number).peek(key) is not None and not used_since:
                yield place

    def _by_deadline(self, gone: set[Place]) -> Iterator[Place]:
        def deadlines(number: int, database: Database) -> Iterator[tuple[int, int, bytes]]:
            return ((deadline, number, key) for deadline, key in database.due)

        databases = self._host.shard.keyspace.databases
        parts = [deadlines(number, database) for number, database in databases.items() if database.deadlines]
        duplicates = self._duplicate_slots()
        for _, number, key in islice(merge(*parts), len(gone) + (MAX_SKIPPED_KEYS if duplicates else CHOSEN_AT_ONCE)):
            if (number, key) not in gone and not (duplicates and key_slot(key) in duplicates):
                yield number, key

    def _draw(self, count: int, gone: set[Place]) -> None:
        """Draw `maxmemory-samples` keys of each database into the pool, for each key that has to go."""
        host = self._host
        random, wanted = host.random, count * host.settings.maxmemory_samples
        is_volatile = host.settings.maxmemory_policy.startswith("volatile")
        for number, database in host.shard.keyspace.databases.items():
            if not (database.deadlines if is_volatile else database.size):
                continue
            if is_volatile:
                due = database.due
                keys = [due[int(random.random() * len(due))][1] for _ in range(min(wanted, 2 * len(due)))]
            else:
                assert self._uses is not None
                keys = self._uses.of(database).draw(random, min(wanted, 2 * database.size))
            if not keys and (key := database.random_key(random)) is not None:
                keys = [key]  # none of them is marked yet
            orders = [0] * len(keys)
            if self._uses is not None and not host.settings.maxmemory_policy.endswith("random"):
                orders = self._uses.of(database).orders(keys, self._uses.now_ms)
            for key, order in zip(keys, orders, strict=True):
                if (number, key) not in gone:
                    self._pool[number, key] = order

    def _order(self, number: int, key: bytes) -> int:
        if self._uses is None or self._host.settings.maxmemory_policy.endswith("random"):
            return 0
        return self._uses.of(self._host.shard.keyspace.database(number)).order(key, self._uses.now_ms)

    # Reads at other nodes.

    def tell(self) -> None:
        """Tell the leader which keys were read here since the last time."""
        uses, host = self._uses, self._host
        if uses is None:
            return
        leader = host.shard.raft.leader_id
        uses.tells = host.shard.raft.leader is None and leader != NO_NODE
        for number, counter in uses.take_read().items():
            if uses.tells:
                host.peers.send_uses(leader, KeyUses(number, list(counter), list(counter.values()), host.shard.group))

    def on_uses(self, told: KeyUses) -> None:
        """Another node has read keys."""
        database = self._host.shard.keyspace.maybe_database(told.database)
        if self._uses is None or database is None:
            return
        uses = self._uses.of(database)
        for key, count in zip(told.keys, told.counts, strict=False):
            uses.note([key] * min(count, 256 if self._uses.frequency is not None else 1), self._uses.now_ms)

    # Statistics.

    def _measure(self, exceeded: bool) -> None:
        now_ms = self._host.steady_ms
        if exceeded and self._exceeded_since_ms is None:
            self._exceeded_since_ms = now_ms
        elif not exceeded and self._exceeded_since_ms is not None:
            self._exceeded_ms += now_ms - self._exceeded_since_ms
            self._exceeded_since_ms = None

    def reset_statistics(self) -> None:
        """Count anew what was evicted, and how long memory was exceeded."""
        self.evicted_keys = self._exceeded_ms = 0
        if self._exceeded_since_ms is not None:
            self._exceeded_since_ms = self._host.steady_ms

    def exceeded_ms(self) -> tuple[int, int]:
        """How long the keys have taken more than they may: in all, and at a stretch until now."""
        now = 0 if self._exceeded_since_ms is None else self._host.steady_ms - self._exceeded_since_ms
        return self._exceeded_ms + now, now

    def check(self) -> None:
        """Assert the invariants."""
        places = [place for each in self._leaving for place in each.places]
        assert len(places) == len(set(places))
        if self._uses is not None:
            self._uses.check()


def _own_command(table: CommandTable, name: bytes) -> Command:
    """A copy of a command for the node's own use, so that INFO does not count it among those of clients."""
    found = table.find(name)
    assert found is not None
    return found.copy()
