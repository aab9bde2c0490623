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
from typing import NamedTuple

from redraft.commands.command import Command
from redraft.commands.table import CommandTable
from redraft.ids import NO_NODE
from redraft.keyspace.database import Database
from redraft.keyspace.sizes import content_bytes
from redraft.keyspace.usage import Frequency, KeyspaceUses
from redraft.levels import EVICTIONS
from redraft.node.base.state import NodeState, ShardState
from redraft.node.clients.pause import Pause
from redraft.node.replica.duplicate_keys import DuplicateKeys
from redraft.node.replica.memory_quota import Room
from redraft.node.replica.watches import Watches
from redraft.node.transport.outbox import KeyUses, Peers
from redraft.shard.batch import Batch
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

    def __init__(
        self,
        node: NodeState[ShardState],
        state: ShardState,
        duplicates: DuplicateKeys,
        pause: Pause,
        peers: Peers,
        room: Room,
        watches: Watches,
    ) -> None:
        self._node = node
        self._state = state
        self._shard = state.shard
        self._duplicates = duplicates
        self._pause = pause
        self._peers = peers
        self._room = room
        self._watches = watches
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
        self._commands = {name: _own_command(node.table, name) for name in (b"redraft|evict", b"unlink", b"pexpireat")}

    def follow_policy(self) -> None:
        """The settings of the policy may have changed."""
        node, settings = self._node, self._node.settings
        policy = settings.maxmemory_policy
        counts = policy.endswith("-lfu")
        if policy == "noeviction":
            self._uses = None
        elif self._uses is None or (self._uses.frequency is not None) != counts:
            frequency = Frequency(node.random, settings.lfu_log_factor, settings.lfu_decay_time) if counts else None
            self._uses = KeyspaceUses(frequency, node.steady_ms)
        elif self._uses.frequency is not None:
            self._uses.frequency.log_factor = settings.lfu_log_factor
            self._uses.frequency.decay_minutes = settings.lfu_decay_time
        self._pool.clear()
        self._shard.executor.note_uses(self._uses)

    def is_behind(self) -> bool:
        """Whether there is more to evict than is leaving, and something was found when it was looked for last."""
        if not self._room.over_bytes or self._finds_none or self._pause.in_force:
            return False
        return self._room.over_bytes > self._leaving_bytes() and self._room.evictable_bytes() > 0

    def _leaving_bytes(self) -> int:
        return sum(each.size_bytes for each in self._leaving)

    def step(self, *, begins_tick: bool = False) -> None:
        """Evict a tick's share when the tick begins, and after writes as many bytes as they have added."""
        node = self._node
        if self._uses is not None:
            self._uses.now_ms = node.steady_ms
            self._uses.keep(self._shard.keyspace.databases.values())
        if not node.settings.maxmemory and not self._leaving:
            return
        self._look_after_leaving()
        over = self._room.over_bytes
        self._measure(over > 0)
        if over and self._state.governs and self._room.evictable_bytes() and not self._pause.in_force:
            written = sum(batch.logged_bytes for batch in self._shard.unapplied())
            written -= sum(each.logged_bytes for each in self._leaving)
            if self._duplicate_slots():
                written = 0  # migrating keys need no room; client writes count once they are applied
            self._evict(over + written - self._leaving_bytes(), begins_tick=begins_tick)
        elif over or not self._state.governs:
            self._over_bytes = None

    def _duplicate_slots(self) -> frozenset[int]:
        """The slots whose keys are copies of those in another shard of this node."""
        shard = self._shard
        return shard.keyspace.hidden() if shard.group in self._duplicates.bytes_by_shard else frozenset()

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
        node = self._node
        limit_bytes, self._limit_bytes = self._limit_bytes, node.settings.maxmemory
        is_old = self._over_bytes is None or limit_bytes != self._limit_bytes
        grown = 0 if is_old else wanted_bytes - (self._over_bytes or 0)
        self._grown_ns = GROWN_NS if begins_tick else self._grown_ns
        most_ns = slice_ns(node.settings.maxmemory_eviction_tenacity)
        began_ns = now_ns = node.clock.monotonic_ns()
        gone = {place for each in self._leaving for place in each.places}
        freed, mean_bytes = 0, self._room.mean_key_bytes()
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
            now_ns = node.clock.monotonic_ns()
        self._grown_ns -= now_ns - began_ns
        self._over_bytes = max(0, wanted_bytes - max(freed, grown))

    def _remove(self, chosen: dict[Place, int]) -> int:
        """Propose that keys are removed. Returns how many bytes they take."""
        node = self._node
        is_volatile = node.settings.maxmemory_policy.startswith("volatile")
        for number in sorted({number for number, _ in chosen}):
            places = [place for place in chosen if place[0] == number]
            keys = [key for _, key in places]
            if node.table.level >= EVICTIONS:
                name, argvs = b"redraft|evict", [[b"REDRAFT", b"EVICT", b"VOLATILE" if is_volatile else b"ANY", *keys]]
            elif is_volatile:
                name, argvs = b"pexpireat", [[b"PEXPIREAT", key, b"0", b"XX"] for key in keys]
            else:
                name, argvs = b"unlink", [[b"UNLINK", *keys]]
            command = self._commands[name]
            batch, logged_bytes = self._shard.batch, 0
            for argv in argvs:
                logged_bytes -= self._shard.batch.logged_bytes
                batch = self._shard.add_write(None, command, argv, number)
                logged_bytes += batch.logged_bytes
                if self._watches.watchers:
                    self._watches.on_batched(command, argv, number, batch)
            self._leaving.append(Leaving(batch, places, sum(chosen[place] for place in places), logged_bytes))
        return sum(chosen.values())

    def _choose(self, wanted_bytes: int, mean_bytes: int, gone: set[Place]) -> dict[Place, int]:
        """Choose the keys that go next, and say how many bytes each takes, up to what is wanted; none if there is no
        candidate. They are added to `gone`. A key takes `mean_bytes` on average."""
        keyspace = self._shard.keyspace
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
        policy = self._node.settings.maxmemory_policy
        if policy == "volatile-ttl":
            yield from self._by_deadline(gone)
            return
        self._draw(count, gone)
        pool, keyspace = self._pool, self._shard.keyspace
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

        databases = self._shard.keyspace.databases
        parts = [deadlines(number, database) for number, database in databases.items() if database.deadlines]
        duplicates = self._duplicate_slots()
        for _, number, key in islice(merge(*parts), len(gone) + (MAX_SKIPPED_KEYS if duplicates else CHOSEN_AT_ONCE)):
            if (number, key) not in gone and not (duplicates and key_slot(key) in duplicates):
                yield number, key

    def _draw(self, count: int, gone: set[Place]) -> None:
        """Draw `maxmemory-samples` keys of each database into the pool, for each key that has to go."""
        node = self._node
        random, wanted = node.random, count * node.settings.maxmemory_samples
        is_volatile = node.settings.maxmemory_policy.startswith("volatile")
        for number, database in self._shard.keyspace.databases.items():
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
            if self._uses is not None and not node.settings.maxmemory_policy.endswith("random"):
                orders = self._uses.of(database).orders(keys, self._uses.now_ms)
            for key, order in zip(keys, orders, strict=True):
                if (number, key) not in gone:
                    self._pool[number, key] = order

    def _order(self, number: int, key: bytes) -> int:
        if self._uses is None or self._node.settings.maxmemory_policy.endswith("random"):
            return 0
        return self._uses.of(self._shard.keyspace.database(number)).order(key, self._uses.now_ms)

    # Reads at other nodes.

    def tell(self) -> None:
        """Tell the leader which keys were read here since the last time."""
        uses = self._uses
        if uses is None:
            return
        leader = self._shard.raft.leader_id
        uses.tells = self._shard.raft.leader is None and leader != NO_NODE
        for number, counter in uses.take_read().items():
            if uses.tells:
                self._peers.send_uses(leader, KeyUses(number, list(counter), list(counter.values()), self._shard.group))

    def on_uses(self, told: KeyUses) -> None:
        """Another node has read keys."""
        database = self._shard.keyspace.maybe_database(told.database)
        if self._uses is None or database is None:
            return
        uses = self._uses.of(database)
        for key, count in zip(told.keys, told.counts, strict=False):
            uses.note([key] * min(count, 256 if self._uses.frequency is not None else 1), self._uses.now_ms)

    # Statistics.

    def _measure(self, exceeded: bool) -> None:
        now_ms = self._node.steady_ms
        if exceeded and self._exceeded_since_ms is None:
            self._exceeded_since_ms = now_ms
        elif not exceeded and self._exceeded_since_ms is not None:
            self._exceeded_ms += now_ms - self._exceeded_since_ms
            self._exceeded_since_ms = None

    def reset_statistics(self) -> None:
        """Count anew what was evicted, and how long memory was exceeded."""
        self.evicted_keys = self._exceeded_ms = 0
        if self._exceeded_since_ms is not None:
            self._exceeded_since_ms = self._node.steady_ms

    def exceeded_ms(self) -> tuple[int, int]:
        """How long the keys have taken more than they may: in all, and at a stretch until now."""
        now = 0 if self._exceeded_since_ms is None else self._node.steady_ms - self._exceeded_since_ms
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
