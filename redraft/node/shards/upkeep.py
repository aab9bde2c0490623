"""A shard's background work in each tick: expiry, quotas, flushing and index maintenance."""

from __future__ import annotations

from redraft.node.base.state import NodeState, ShardState
from redraft.node.replica.access.expiry import ActiveExpiry
from redraft.node.replica.flush.flusher import Flusher
from redraft.node.replica.flush.replica_repair import ReplicaRepair
from redraft.node.replica.indexer import Indexer
from redraft.node.replica.memory.key_accesses import KeyAccesses
from redraft.node.replica.memory.memory_quota import MemoryQuota
from redraft.node.shards.ready_loop import ReadyLoop

QUIET_NS = 20_000_000
"""Idle time after which new keys are merged into the sorted key index, unless a command needs them sooner."""
SORT_BUDGET_NS = 1_000_000
"""Time budget per tick for sorting new keys."""
SORT_STEP_KEYS = 32


class ShardUpkeep:
    """Runs one shard's background work, and decides whether the shard needs another tick."""

    def __init__(
        self,
        node: NodeState[ShardState],
        state: ShardState,
        ready_loop: ReadyLoop,
        active_expiry: ActiveExpiry,
        memory_quota: MemoryQuota,
        key_accesses: KeyAccesses,
        flusher: Flusher,
        repair: ReplicaRepair,
        indexer: Indexer,
    ) -> None:
        self._node = node
        self._state = state
        self._shard = state.shard
        self._ready_loop = ready_loop
        self._active_expiry = active_expiry
        self._memory_quota = memory_quota
        self._key_accesses = key_accesses
        self._flusher = flusher
        self._repair = repair
        self._indexer = indexer
        self._last_input_ns = 0

    def begin_tick(self) -> None:
        """Advance the read clock, run active expiry, and refresh the quota and the access statistics."""
        if self._shard.raft.leader is not None:
            self._shard.read_clock.set_clock(self._state.state_ms)
        self._active_expiry.step()
        if self._node.settings.maxmemory:
            self._memory_quota.refresh()
        self._key_accesses.refresh()

    def end_tick(self, *, idle: bool) -> None:
        """Run this tick's background work. `idle` means that there was no input."""
        if self._repair.is_active and self._node.is_repairing_log:  # `drive_raft` is suspended meanwhile
            self._repair.step()
        self._shard.is_speculation_paused = False
        monotonic_ns = self._node.clock.monotonic_ns
        self._flusher.step(has_input=not idle)
        if self._shard.keyspace.library.indexes:
            self._indexer.step()
        if not idle:
            self._last_input_ns = monotonic_ns()
        elif self._may_sort_keys():
            keyspace = self._shard.keyspace
            end_ns = monotonic_ns() + SORT_BUDGET_NS
            while keyspace.has_index_backlog() and monotonic_ns() < end_ns:
                keyspace.maintain_indexes(SORT_STEP_KEYS)

    def _may_sort_keys(self) -> bool:
        """Whether there are unsorted keys and input has been idle long enough not to delay a busy client."""
        is_quiet = self._node.clock.monotonic_ns() - self._last_input_ns >= QUIET_NS
        # A flush goes first: index lists allocated among its temporary ones would keep their memory from being freed.
        return is_quiet and not self._flusher.in_progress and self._shard.keyspace.has_index_backlog()

    def wants_tick(self) -> bool:
        """Whether another tick should follow at once."""
        if self._ready_loop.is_behind or self._shard.may_propose() or self._flusher.active() or self._may_sort_keys():
            return True
        if self._shard.keyspace.library.indexes and self._indexer.has_work():
            return True
        return self._active_expiry.is_behind()

    def is_busy(self) -> bool:
        """Whether the next tick must visit this shard even if nothing new happens to it."""
        return self.wants_tick() or self._shard.congested or self._shard.raft.has_ready()
