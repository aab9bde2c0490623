"""Removing expired keys, as fast as they expire.

Theory. A key is gone for every reader at its deadline (`shard.read_clock`); what is left to do is to let go of its memory.
The leader proposes that, an entry for a slice of the keys that are due, earliest deadline first, so that every replica
removes the same ones. A slice is large enough for what is due, up to `MOST_KEYS`, and fewer where the last one took
longer than `SLICE_NS`; the next one is proposed when it is applied, at once while more is due, and otherwise after
`INTERVAL_MS`. Where clients bring more keys with a deadline than that between two slices, a slice holds a quarter more
than they brought: it takes less time than their writes did, and what is due cannot pile up.

Where `active-expire` is off, only receipts that are due make the leader propose a slice of its own accord: no client
can delete them, and they count against `once-limit`. That slice also removes expired keys of database 0.

Invariant: a database has one slice under way.
"""

from __future__ import annotations

from redraft.node.base.state import NodeState, ShardState
from redraft.node.clients.pause import Pause
from redraft.shard.batch import Batch

INTERVAL_MS = 10
"""The time between two checks for expired keys, if one slice was enough last time."""
FEW_KEYS = 200
"""The least size of a slice: more keys will be due by the time that it is executed."""
MOST_KEYS = 1000
SLICE_NS = 4_000_000
"""How long a slice should take: nobody is served meanwhile."""


class Reaper:
    """Removes keys whose time is over, while this node governs (`leadership`)."""

    def __init__(self, node: NodeState[ShardState], state: ShardState, pause: Pause) -> None:
        self._node = node
        self._state = state
        self._shard = state.shard
        self._pause = pause
        self._looked_ms = node.steady_ms
        self._behind: set[int] = set()
        """The databases in which more was due than their last slice holds."""
        self._held: dict[int, int] = {}
        """How many keys with a deadline each database had at the last look, less those that the slice removes."""
        self._under_way: dict[int, Batch] = {}
        """The batch that has the last slice of each database, by its number."""
        command = node.table.find(b"redraft|reap")
        assert command is not None
        self._command = command
        self._most_keys = MOST_KEYS
        """The most keys in a slice, unless more have come since the last one."""
        self._slice_keys = 0
        """How many keys the last slice had."""
        self._measured_ns = command.nanoseconds
        """The total time of all slices when `_most_keys` was last computed."""

    def is_behind(self) -> bool:
        """Whether more was due than the last slice holds, so that the next one follows as soon as it is applied."""
        return bool(self._behind) and any(not self._is_under_way(number) for number in self._behind)

    def step(self) -> None:
        """A tick's share: propose a slice of each database that has one."""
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
        self._behind.intersection_update(databases)  # a keyspace that was read anew has not made the empty ones
        for number, database in databases.items():
            if self._is_under_way(number):
                continue
            # Receipts go with any database's keys.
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
        """Size the next slice by the time that reaping has taken since the last one was proposed."""
        took_ns = self._command.nanoseconds - self._measured_ns
        self._measured_ns = self._command.nanoseconds
        if took_ns > SLICE_NS:
            keys = max(self._most_keys, self._slice_keys) * SLICE_NS // took_ns
            self._most_keys = min(max(FEW_KEYS, keys), MOST_KEYS)
        elif self._behind:
            self._most_keys = min(MOST_KEYS, self._most_keys + FEW_KEYS // 4)
