"""Ranks the keys of one replica for eviction, without reading their values (Redis: evict.c).

As in Redis, `maxmemory-samples` keys are sampled per eviction, and the best unused ones stay in a pool. `volatile-ttl`
needs no sampling, because deadlines are sorted. Ranks are comparable between the shards of a node; the lowest is
evicted first. Duplicates made by a migration (`duplicate_keys`) and keys in frozen slots are never candidates.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator
from contextlib import suppress
from heapq import merge
from itertools import repeat
from operator import itemgetter

from redraft.keyspace.cold.store import ColdReadError
from redraft.keyspace.database import Database
from redraft.keyspace.spill import listing_reads
from redraft.node.base.state import NodeState, ShardState
from redraft.node.replica.access.prefetcher import Prefetcher
from redraft.node.replica.locks.table import LockTable
from redraft.node.replica.memory.duplicate_keys import DuplicateKeys
from redraft.node.replica.memory.key_accesses import KeyAccesses
from redraft.shard.shard import Shard
from redraft.slots import key_slot
from redraft.values.expiring_hash import ExpiringHash

POOL_KEYS = 16
"""How many candidates the pool keeps beyond those of the current sample (EVPOOL_SIZE)."""
EVICTIONS_PER_SAMPLE = 16
"""Keys are sampled for this many evictions at once, which is faster."""
MAX_SKIPPED_KEYS = 4096
"""How many duplicates are skipped in search of a candidate."""
PREFETCHED_KEYS = 1024
"""How many candidates of a database are read ahead while the disk is slow. That is repeated after half of them."""

DbKey = tuple[int, bytes]
"""A database number and a key."""


class EvictionCandidates:
    """The eviction pool of one shard."""

    def __init__(
        self,
        node: NodeState[ShardState],
        shard: Shard,
        locks: LockTable,
        accesses: KeyAccesses,
        duplicates: DuplicateKeys,
        prefetcher: Prefetcher,
    ) -> None:
        self._node = node
        self._shard = shard
        self._locks = locks
        self.is_locked = locks.is_locked
        self._accesses = accesses
        self._duplicates = duplicates
        self._prefetcher = prefetcher
        self._until_prefetch = 0
        self._pool: list[tuple[DbKey, int]] = []
        """Candidates and their ranks, best last."""
        self._until_sample = 0
        self.is_volatile = False
        """Whether only keys with a TTL are candidates."""
        self._is_random = False

    def apply_policy(self) -> None:
        """Start over under the current policy."""
        self._accesses.apply_policy()
        policy = self._node.settings.maxmemory_policy
        self.is_volatile, self._is_random = policy.startswith("volatile"), policy.endswith("random")
        self._pool.clear()

    def count(self) -> int:
        """The number of keys that the policy may evict."""
        return sum(map(self._count_in, self._shard.keyspace.databases.values()))

    def _count_in(self, database: Database) -> int:
        return len(database.deadlines) if self.is_volatile else database.size

    def duplicate_slots(self) -> frozenset[int]:
        """The slots whose keys are copies of those in another shard of this node."""
        shard = self._shard
        return shard.keyspace.hidden() if shard.group in self._duplicates.bytes_by_shard else frozenset()

    def frozen_slots(self) -> frozenset[int]:
        """The slots that are being handed over. Their keys could survive an eviction, at the destination."""
        ownership = self._shard.keyspace.ownership
        return self._shard.closed or (frozenset() if ownership is None else ownership.sealed)

    def age(self) -> None:
        """Bring the next sample closer, so that an unlucky pool cannot protect its shard for long."""
        self._until_sample -= 1

    def ranked(self, taken: Collection[DbKey]) -> Iterator[tuple[DbKey, int]]:
        """Yield candidates and their ranks, best first. The caller adds each to `taken` before it asks for the next."""
        with suppress(ColdReadError):  # the replica has halted
            yield from self._ranked(taken)

    def _ranked(self, taken: Collection[DbKey]) -> Iterator[tuple[DbKey, int]]:
        exempt = self.duplicate_slots()
        if frozen := self.frozen_slots():
            exempt |= frozen
        is_by_deadline = self._node.settings.maxmemory_policy == "volatile-ttl"
        skips_left = MAX_SKIPPED_KEYS
        hidden = self._shard.keyspace.hidden()
        for db_key, rank in self._by_deadline() if is_by_deadline else self._by_sampling(taken, exempt):
            if (
                self.is_locked(db_key)
                or (exempt and key_slot(db_key[1]) in exempt)
                or (hidden and self._may_be_partial(db_key, hidden))
            ):
                skips_left -= 1
                if not skips_left:
                    return
            elif db_key not in taken:
                self._until_prefetch -= 1
                if self._until_prefetch <= 0 and self._prefetcher.is_active:
                    self._prefetch(is_by_deadline=is_by_deadline)
                yield db_key, rank

    def _prefetch(self, *, is_by_deadline: bool) -> None:
        """Start reading the spilled keys that become candidates next. Eviction itself never waits for them."""
        self._until_prefetch = PREFETCHED_KEYS // (2 if is_by_deadline else 2 * self._node.settings.maxmemory_samples)
        reads = listing_reads.of_first_deadlines if is_by_deadline else listing_reads.of_samples
        for database in self._shard.keyspace.databases.values():
            self._prefetcher.read(reads(database, PREFETCHED_KEYS))

    def _may_be_partial(self, db_key: DbKey, hidden: frozenset[int]) -> bool:
        """Whether a key is a migrating hash with field TTLs. Its later portions would recreate it after an eviction,
        because the earlier ones might just have expired (`commands.slot_moves`)."""
        database = self._shard.keyspace.database(db_key[0])
        key = db_key[1]
        return key_slot(key) in hidden and (
            key in database.field_deadlines or isinstance(database.stored(key), ExpiringHash)
        )

    def _by_deadline(self) -> Iterator[tuple[DbKey, int]]:
        def deadlines(number: int, database: Database) -> Iterator[tuple[DbKey, int]]:
            return (((number, key), deadline) for deadline, key in database.by_deadline())

        databases = self._shard.keyspace.databases
        yield from merge(
            *[deadlines(*numbered) for numbered in databases.items() if numbered[1].deadlines], key=itemgetter(1)
        )

    def _by_sampling(self, taken: Collection[DbKey], exempt: frozenset[int]) -> Iterator[tuple[DbKey, int]]:
        fresh: Collection[DbKey] = ()
        while True:
            if self._until_sample <= 0 or not self._pool:
                fresh = self._sample(taken, exempt)
                if not self._pool:
                    return
            db_key, rank = self._pool[-1]
            if db_key not in taken and (db_key in fresh or self._is_current(db_key, rank)):
                yield db_key, rank
            self._pool.pop()
            self._until_sample -= 1

    def _is_current(self, db_key: DbKey, rank: int) -> bool:
        """Whether a pooled key may still be evicted, and has not been used since it was sampled."""
        number, key = db_key
        database = self._shard.keyspace.maybe_database(number)
        if database is None or key not in database or (self.is_volatile and database.deadline(key) is None):
            return False
        return self._ranks(database, [key])[0] <= rank

    def _sample(self, taken: Collection[DbKey], exempt: frozenset[int]) -> Collection[DbKey]:
        """Add a sample of each database to the pool, and return the sampled keys."""
        self._accesses.refresh()
        sample: dict[DbKey, int] = {}
        wanted = EVICTIONS_PER_SAMPLE * self._node.settings.maxmemory_samples
        databases = [numbered for numbered in self._shard.keyspace.databases.items() if self._count_in(numbered[1])]
        for number, database in databases:
            if exempt and database.skip_samples(self._node.random, exempt):
                self._until_prefetch = 0
            keys = self._draw(database, min(wanted, 2 * self._count_in(database)))
            if exempt:
                keys = [key for key in keys if key_slot(key) not in exempt]
            if self._locks.is_active:
                keys = [key for key in keys if not self.is_locked((number, key))]
            sample.update(zip(zip(repeat(number), keys), self._ranks(database, keys), strict=True))
        candidates = [candidate for candidate in (dict(self._pool) | sample).items() if candidate[0] not in taken]
        if len(databases) > 1:
            self._node.random.shuffle(candidates)  # equal ranks must not favor a database
        candidates.sort(key=itemgetter(1))
        self._pool = candidates[: POOL_KEYS + EVICTIONS_PER_SAMPLE][::-1]
        self._until_sample = EVICTIONS_PER_SAMPLE
        return sample

    def _draw(self, database: Database, count: int) -> list[bytes]:
        random = self._node.random
        uses = self._accesses.uses
        if self.is_volatile:
            return database.sample_volatile(random, count)
        assert uses is not None
        keys = uses.of(database).draw(random, count)
        if not keys and (key := database.random_key(random)) is not None:
            return [key]  # no key has access statistics yet
        return keys

    def _ranks(self, database: Database, keys: list[bytes]) -> list[int]:
        uses = self._accesses.uses
        if uses is None or self._is_random or not keys:
            return [0] * len(keys)
        return uses.of(database).orders(keys, self._node.steady_ms)
