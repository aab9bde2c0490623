"""Key eviction at `maxmemory` (Redis: evict.c).

The ready leader chooses keys by its own `maxmemory-policy` and logs their deletion, so all replicas delete the same
keys. As in Redis, it samples `maxmemory-samples` keys per eviction and keeps the best unused candidates in a pool,
which approximates the exact order. `volatile-ttl` needs no sampling, because deadlines are sorted.

Each tick evicts as much as the data has grown since the last one, which keeps pace with any load, and then continues
for as long as `maxmemory-eviction-tenacity` allows. Space for a large value is freed over several ticks. Proposed
writes and evictions count as already applied. CLIENT PAUSE suspends eviction, so that the data stays unchanged.

Evictions are logged like client commands, never inside a transaction. An earlier in-flight write may remove the TTL of
a chosen key, so under a `volatile` policy REDRAFT EVICT skips keys without one. Until all nodes support that command,
`PEXPIREAT key 0 XX` is used instead, or UNLINK for other policies.

Duplicates made by a migration do not count against `maxmemory` (`duplicate_keys`), and are not evicted. Writes are
rejected only if nothing can be evicted (`memory_quota`).

Invariant: a key with a pending eviction is not chosen again.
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
from redraft.keyspace.usage import Frequency, KeyspaceUsage
from redraft.levels import EVICTIONS
from redraft.node.base.state import NodeState, ShardState
from redraft.node.clients.pause import Pause
from redraft.node.replica.duplicate_keys import DuplicateKeys
from redraft.node.replica.memory_quota import MemoryQuota
from redraft.node.replica.watches import Watches
from redraft.node.transport.outbox import KeyUses, Outbox
from redraft.shard.batch import Batch
from redraft.slots import key_slot

POOL_KEYS = 16
"""How many candidates the pool keeps for the next eviction (EVPOOL_SIZE)."""
KEYS_PER_ROUND = 64
"""The maximum number of keys chosen per sampling round."""
GROWTH_BUDGET_NS = 100_000_000
"""The time budget per tick for offsetting recent growth, such as a large value; the next tick continues. It is several
times the clients' write budget, so eviction usually keeps pace."""
MAX_EXCESS_DIVISOR = 16
"""`GROWTH_BUDGET_NS` does not apply while the keys exceed `maxmemory` by more than `maxmemory` divided by this."""
MAX_SKIPPED_KEYS = 4096
"""How many duplicates `volatile-ttl` skips in search of a candidate."""
NEVER_NS = 1 << 62

DbKey = tuple[int, bytes]
"""A database number and a key."""


class PendingEviction(NamedTuple):
    """Keys whose eviction is proposed but not yet applied."""

    batch: Batch
    db_keys: list[DbKey]
    size_bytes: int
    logged_bytes: int
    """The size of the eviction commands in the log, which does not count as data growth."""


def slice_ns(tenacity: int) -> int:
    """How long a tick may evict beyond recent growth (evict.c, evictionTimeLimitUs)."""
    if tenacity >= 100:
        return NEVER_NS
    return 50_000 * tenacity if tenacity <= 10 else int(500_000 * 1.15 ** (tenacity - 10))


class Evictor:
    """Evicts keys while this node is the ready leader (`leadership`)."""

    def __init__(
        self,
        node: NodeState[ShardState],
        state: ShardState,
        duplicates: DuplicateKeys,
        pause: Pause,
        peers: Outbox,
        memory_quota: MemoryQuota,
        watches: Watches,
    ) -> None:
        self._node = node
        self._state = state
        self._shard = state.shard
        self._duplicates = duplicates
        self._pause = pause
        self._peers = peers
        self._memory_quota = memory_quota
        self._watches = watches
        self._uses: KeyspaceUsage | None = None
        """Key access statistics; None under `noeviction`."""
        self._pool: dict[DbKey, int] = {}
        """Candidates and their ranks. The lowest rank is evicted first."""
        self._pending: list[PendingEviction] = []
        self._over_bytes: int | None = 0
        """How many bytes the last check left to evict, not counting recent growth; None if nothing could be evicted."""
        self._limit_bytes = 0
        """The value of `maxmemory` at the last check."""
        self._growth_budget_ns = 0
        """How much of `GROWTH_BUDGET_NS` is left in this tick."""
        self._has_no_candidates = False
        """Whether every candidate was already being evicted at the last check."""
        self._exceeded_since_ms: int | None = None
        self._exceeded_ms = 0
        self.evicted_keys = 0
        self._commands = {name: _own_command(node.table, name) for name in (b"redraft|evict", b"unlink", b"pexpireat")}

    def apply_policy(self) -> None:
        """Apply the current eviction policy and LFU settings."""
        node, settings = self._node, self._node.settings
        policy = settings.maxmemory_policy
        counts = policy.endswith("-lfu")
        if policy == "noeviction":
            self._uses = None
        elif self._uses is None or (self._uses.frequency is not None) != counts:
            frequency = Frequency(node.random, settings.lfu_log_factor, settings.lfu_decay_time) if counts else None
            self._uses = KeyspaceUsage(frequency, node.steady_ms)
        elif self._uses.frequency is not None:
            self._uses.frequency.log_factor = settings.lfu_log_factor
            self._uses.frequency.decay_minutes = settings.lfu_decay_time
        self._pool.clear()
        self._shard.executor.track_usage(self._uses)

    def is_behind(self) -> bool:
        """Whether the excess is larger than the pending evictions, and the last search found candidates."""
        if not self._memory_quota.excess_bytes or self._has_no_candidates or self._pause.is_active:
            return False
        return self._memory_quota.excess_bytes > self._pending_bytes() and self._memory_quota.evictable_bytes() > 0

    def _pending_bytes(self) -> int:
        return sum(each.size_bytes for each in self._pending)

    def step(self, *, begins_tick: bool = False) -> None:
        """Evict for one time slice at the start of a tick and, after writes, as many bytes as they added."""
        node = self._node
        if self._uses is not None:
            self._uses.now_ms = node.steady_ms
            self._uses.keep(self._shard.keyspace.databases.values())
        if not node.settings.maxmemory and not self._pending:
            return
        self._collect_applied()
        over = self._memory_quota.excess_bytes
        self._measure(over > 0)
        if over and self._state.is_ready_leader and self._memory_quota.evictable_bytes() and not self._pause.is_active:
            written = sum(batch.logged_bytes for batch in self._shard.unapplied())
            written -= sum(each.logged_bytes for each in self._pending)
            if self._duplicate_slots():
                written = 0  # migrating keys need no quota; client writes count once they are applied
            self._evict(over + written - self._pending_bytes(), begins_tick=begins_tick)
        elif over or not self._state.is_ready_leader:
            self._over_bytes = None

    def _duplicate_slots(self) -> frozenset[int]:
        """The slots whose keys are copies of those in another shard of this node."""
        shard = self._shard
        return shard.keyspace.hidden() if shard.group in self._duplicates.bytes_by_shard else frozenset()

    def _collect_applied(self) -> None:
        if self._pending and self._pending[0].batch.applied:
            gone = [each for each in self._pending if each.batch.applied]
            self._pending = [each for each in self._pending if not each.batch.applied]
            self.evicted_keys += sum(len(each.db_keys) for each in gone if each.batch.index is not None)

    def on_leadership_lost(self) -> None:
        """Discard candidates and pending evictions, whose outcome this node will not learn."""
        self._pending.clear()
        self._pool.clear()

    def _evict(self, wanted_bytes: int, *, begins_tick: bool) -> None:
        """Evict up to `wanted_bytes`, as far as the time budget allows."""
        node = self._node
        limit_bytes, self._limit_bytes = self._limit_bytes, node.settings.maxmemory
        is_old = self._over_bytes is None or limit_bytes != self._limit_bytes
        grown = 0 if is_old else wanted_bytes - (self._over_bytes or 0)
        self._growth_budget_ns = GROWTH_BUDGET_NS if begins_tick else self._growth_budget_ns
        max_ns = slice_ns(node.settings.maxmemory_eviction_tenacity)
        began_ns = now_ns = node.clock.monotonic_ns()
        gone = {db_key for each in self._pending for db_key in each.db_keys}
        freed, mean_bytes = 0, self._memory_quota.mean_key_bytes()
        self._has_no_candidates = False
        while freed < wanted_bytes:
            has_time = (
                now_ns - began_ns < self._growth_budget_ns
                or wanted_bytes - freed > self._limit_bytes // MAX_EXCESS_DIVISOR
            )
            has_grown = freed < grown and has_time
            in_slice = not freed or now_ns - began_ns < max_ns
            if not has_grown and not (begins_tick and in_slice):
                break
            chosen = self._choose(wanted_bytes - freed, mean_bytes, gone)
            if not chosen:
                self._has_no_candidates = True
                break
            freed += self._remove(chosen)
            now_ns = node.clock.monotonic_ns()
        self._growth_budget_ns -= now_ns - began_ns
        self._over_bytes = max(0, wanted_bytes - max(freed, grown))

    def _remove(self, chosen: dict[DbKey, int]) -> int:
        """Propose the deletion of the chosen keys. Returns their total size."""
        node = self._node
        is_volatile = node.settings.maxmemory_policy.startswith("volatile")
        for number in sorted({number for number, _ in chosen}):
            db_keys = [db_key for db_key in chosen if db_key[0] == number]
            keys = [key for _, key in db_keys]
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
            self._pending.append(
                PendingEviction(batch, db_keys, sum(chosen[db_key] for db_key in db_keys), logged_bytes)
            )
        return sum(chosen.values())

    def _choose(self, wanted_bytes: int, mean_bytes: int, gone: set[DbKey]) -> dict[DbKey, int]:
        """Choose keys worth up to `wanted_bytes`, add them to `gone`, and return their sizes. The result is empty
        without candidates. `mean_bytes` is the mean size of a key."""
        keyspace = self._shard.keyspace
        count = min(KEYS_PER_ROUND, 1 + wanted_bytes // mean_bytes)
        chosen: dict[DbKey, int] = {}
        left = wanted_bytes
        overhead_bytes = {
            number: each.index_bytes() // max(1, each.size) for number, each in keyspace.databases.items()
        }
        for db_key in self._in_order(count, gone):
            size = keyspace.database(db_key[0]).content_bytes(db_key[1])
            chosen[db_key] = size and size + overhead_bytes[db_key[0]]
            left -= chosen[db_key]
            if left <= 0 or len(chosen) == count:
                break
        gone.update(chosen)
        return chosen

    def _in_order(self, count: int, gone: set[DbKey]) -> Iterator[DbKey]:
        """Yield candidates in eviction order, removing them from the pool."""
        policy = self._node.settings.maxmemory_policy
        if policy == "volatile-ttl":
            yield from self._by_deadline(gone)
            return
        self._sample(count, gone)
        pool, keyspace = self._pool, self._shard.keyspace
        if duplicates := self._duplicate_slots():
            pool = self._pool = {
                db_key: order for db_key, order in pool.items() if key_slot(db_key[1]) not in duplicates
            }
        in_order = sorted(pool.items(), key=itemgetter(1))
        for db_key, _ in in_order[count + POOL_KEYS :]:
            del pool[db_key]
        for db_key, order in in_order[: count + POOL_KEYS]:
            number, key = db_key
            del pool[db_key]
            used_since = self._order(number, key) > order
            if db_key not in gone and key in keyspace.database(number) and not used_since:
                yield db_key

    def _by_deadline(self, gone: set[DbKey]) -> Iterator[DbKey]:
        def deadlines(number: int, database: Database) -> Iterator[tuple[int, int, bytes]]:
            return ((deadline, number, key) for deadline, key in database.expiry_index)

        databases = self._shard.keyspace.databases
        parts = [deadlines(number, database) for number, database in databases.items() if database.deadlines]
        duplicates = self._duplicate_slots()
        for _, number, key in islice(merge(*parts), len(gone) + (MAX_SKIPPED_KEYS if duplicates else KEYS_PER_ROUND)):
            if (number, key) not in gone and not (duplicates and key_slot(key) in duplicates):
                yield number, key

    def _sample(self, count: int, gone: set[DbKey]) -> None:
        """Sample `maxmemory-samples` keys per database into the pool, for each key to evict."""
        node = self._node
        random, wanted = node.random, count * node.settings.maxmemory_samples
        is_volatile = node.settings.maxmemory_policy.startswith("volatile")
        for number, database in self._shard.keyspace.databases.items():
            if not (database.deadlines if is_volatile else database.size):
                continue
            if is_volatile:
                due = database.expiry_index
                keys = [due[int(random.random() * len(due))][1] for _ in range(min(wanted, 2 * len(due)))]
            else:
                assert self._uses is not None
                keys = self._uses.of(database).draw(random, min(wanted, 2 * database.size))
            if not keys and (key := database.random_key(random)) is not None:
                keys = [key]  # no key has access statistics yet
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

    def report_accesses(self) -> None:
        """Report the keys read on this node since the last call to the leader."""
        uses = self._uses
        if uses is None:
            return
        leader = self._shard.raft.leader_id
        uses.reports_reads = self._shard.raft.leader is None and leader != NO_NODE
        for number, counter in uses.take_read().items():
            if uses.reports_reads:
                self._peers.send_uses(leader, KeyUses(number, list(counter), list(counter.values()), self._shard.group))

    def on_uses(self, report: KeyUses) -> None:
        """Record the key accesses reported by a follower."""
        database = self._shard.keyspace.maybe_database(report.database)
        if self._uses is None or database is None:
            return
        uses = self._uses.of(database)
        for key, count in zip(report.keys, report.counts, strict=False):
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
        """Reset the count of evicted keys and the time spent over `maxmemory`."""
        self.evicted_keys = self._exceeded_ms = 0
        if self._exceeded_since_ms is not None:
            self._exceeded_since_ms = self._node.steady_ms

    def exceeded_ms(self) -> tuple[int, int]:
        """The time spent over `maxmemory`: in total, and in the current period."""
        now = 0 if self._exceeded_since_ms is None else self._node.steady_ms - self._exceeded_since_ms
        return self._exceeded_ms + now, now

    def check(self) -> None:
        """Assert the invariants."""
        db_keys = [db_key for each in self._pending for db_key in each.db_keys]
        assert len(db_keys) == len(set(db_keys))
        if self._uses is not None:
            self._uses.check()


def _own_command(table: CommandTable, name: bytes) -> Command:
    """A copy of a command for the node's own use, so that INFO does not count it among those of clients."""
    found = table.find(name)
    assert found is not None
    return found.copy()
