"""Active expiry: deletes keys as fast as they expire.

A key becomes invisible to readers at its deadline (`shard.read_clock`), so deletion only frees its memory. The leader
proposes one entry per *cycle*, which deletes expired keys in deadline order, identically on every replica. A cycle
covers up to `MOST_KEYS` keys, or fewer if the last one exceeded `SLICE_NS`. Once it is applied, the next follows
immediately if expired keys remain, and otherwise after `INTERVAL_MS`. If clients add more keys with a TTL than that
between cycles, a cycle covers 25% more than they added. That costs less than their writes did, and prevents a backlog.

With `active-expire` off, only expired idempotency records trigger a cycle, because clients cannot delete them and they
count against `once-limit`. That cycle also deletes the expired keys of database 0.

Invariant: each database has at most one cycle in flight.
"""

from __future__ import annotations

from redraft.node.base.state import NodeState, ShardState
from redraft.node.clients.pause import Pause
from redraft.shard.batch import Batch

INTERVAL_MS = 10
"""The interval between checks for expired keys while there is no backlog."""
FEW_KEYS = 200
"""The minimum size of a cycle, since more keys will have expired by the time it is applied."""
MOST_KEYS = 1000
SLICE_NS = 4_000_000
"""The target duration of a cycle, during which no client is served."""


class Reaper:
    """Deletes expired keys while this node is the ready leader (`leadership`)."""

    def __init__(self, node: NodeState[ShardState], state: ShardState, pause: Pause) -> None:
        self._node = node
        self._state = state
        self._shard = state.shard
        self._pause = pause
        self._looked_ms = node.steady_ms
        self._behind: set[int] = set()
        """The databases with more expired keys than their last cycle covers."""
        self._held: dict[int, int] = {}
        """Each database's count of keys with a TTL at the last check, minus those that its cycle deletes."""
        self._under_way: dict[int, Batch] = {}
        """The batch that contains each database's last cycle."""
        command = node.table.find(b"redraft|reap")
        assert command is not None
        self._command = command
        self._most_keys = MOST_KEYS
        """The key limit per cycle, unless clients have added more since the last one."""
        self._slice_keys = 0
        """The size of the last cycle."""
        self._measured_ns = command.nanoseconds
        """The total duration of all cycles when `_most_keys` was last computed."""

    def is_behind(self) -> bool:
        """Whether a database has a backlog of expired keys and no cycle in flight."""
        return bool(self._behind) and any(not self._is_under_way(number) for number in self._behind)

    def step(self) -> None:
        """Propose a cycle for each database with expired keys; called every tick."""
        node = self._node
        if node.steady_ms - self._looked_ms < INTERVAL_MS and not self.is_behind():
            return
        if not self._may_reap():
            self._behind.clear()
            self._held.clear()
            return
        self._looked_ms = node.steady_ms
        clock_ms = self._shard.present.clock_ms
        databases = self._shard.keyspace.databases
        self._behind.intersection_update(databases)  # a reloaded keyspace omits empty databases
        for number, database in databases.items():
            if self._is_under_way(number):
                continue
            # A cycle in any database also deletes expired idempotency records.
            has_keys_to_remove = node.settings.active_expire and database.is_due(clock_ms)
            if has_keys_to_remove or (not number and self._shard.keyspace.receipts.is_due(clock_ms)):
                self.reap(number)
            else:
                self._behind.discard(number)
                if database.deadlines:
                    self._held[number] = len(database.deadlines)

    def _may_reap(self) -> bool:
        return self._state.governs and not self._pause.in_force

    def _is_under_way(self, number: int) -> bool:
        batch = self._under_way.get(number)
        return batch is not None and not batch.applied

    def reap(self, number: int) -> Batch:
        """Propose the removal of a database's expired keys, and return its batch. While clients are paused nothing is
        removed, and the entry only advances the time."""
        self._measure()
        database = self._shard.keyspace.database(number)
        due, held = database.count_due(self._shard.present.clock_ms), len(database.deadlines)
        come = held - self._held.get(number, held)
        count = 0 if self._pause.in_force else min(max(due, FEW_KEYS), max(self._most_keys, come + come // 4))
        self._held[number] = held - min(due, count)
        self._slice_keys = count
        if due > count + FEW_KEYS:
            self._behind.add(number)
        else:
            self._behind.discard(number)
        batch = self._shard.add_write(None, self._command, [b"REDRAFT", b"REAP", b"%d" % count], number)
        self._under_way[number] = batch
        return batch

    def _measure(self) -> None:
        """Adapt the cycle size to the time spent on expiry since the last proposal."""
        took_ns = self._command.nanoseconds - self._measured_ns
        self._measured_ns = self._command.nanoseconds
        if took_ns > SLICE_NS:
            keys = max(self._most_keys, self._slice_keys) * SLICE_NS // took_ns
            self._most_keys = min(max(FEW_KEYS, keys), MOST_KEYS)
        elif self._behind:
            self._most_keys = min(MOST_KEYS, self._most_keys + FEW_KEYS // 4)
