"""Keeps a replica's LRU or LFU statistics current.

Every replica sees the writes. Each reports the reads that it served to the others once per Raft tick, so that any of
them can choose eviction victims.
"""

from __future__ import annotations

from redraft.keyspace.usage import Frequency, KeyspaceUsage
from redraft.node.base.state import NodeState, ShardState
from redraft.node.transport.outbox import KeyUses, Outbox
from redraft.shard.shard import Shard

MAX_COUNTED_READS = 256
"""How many reads of one key in one report can raise its LFU counter."""


class KeyAccesses:
    """Owns the access statistics of one replica."""

    def __init__(self, node: NodeState[ShardState], shard: Shard, peers: Outbox) -> None:
        self._node = node
        self._shard = shard
        self._peers = peers
        self.uses: KeyspaceUsage | None = None
        """None under `noeviction`."""

    def apply_policy(self) -> None:
        """Apply the current eviction policy and LFU settings."""
        node, settings = self._node, self._node.settings
        policy = settings.maxmemory_policy
        counts = policy.endswith("-lfu")
        if policy == "noeviction":
            self.uses = None
        elif self.uses is None or (self.uses.frequency is not None) != counts:
            frequency = Frequency(node.random, settings.lfu_log_factor, settings.lfu_decay_time) if counts else None
            self.uses = KeyspaceUsage(frequency, node.steady_ms)
        elif self.uses.frequency is not None:
            self.uses.frequency.log_factor = settings.lfu_log_factor
            self.uses.frequency.decay_minutes = settings.lfu_decay_time
        self._shard.executor.track_usage(self.uses)
        self.refresh()

    def refresh(self) -> None:
        """Advance the statistics' clock, and follow changes to the databases and the group's members."""
        if (uses := self.uses) is not None:
            uses.now_ms = self._node.steady_ms
            uses.reports_reads = not self._shard.raft.is_alone
            uses.keep(self._shard.keyspace.databases.values())

    def report(self) -> None:
        """Send the keys read here since the last call to the other replicas."""
        if self.uses is None:
            return
        for number, counter in self.uses.take_read().items():
            report = KeyUses(number, list(counter), list(counter.values()), self._shard.group)
            for member in sorted(self._shard.raft.conf.members()):
                if member != self._node.id:
                    self._peers.send_uses(member, report)

    def on_report(self, report: KeyUses) -> None:
        """Record the reads that another replica served."""
        database = self._shard.keyspace.maybe_database(report.database)
        if self.uses is None or database is None:
            return
        keys = report.keys
        if self.uses.frequency is not None:
            counted = zip(keys, report.counts, strict=False)
            keys = [key for key, count in counted for _ in range(min(count, MAX_COUNTED_READS))]
        self.uses.of(database).note(keys, self.uses.now_ms)

    def check(self) -> None:
        """Assert the invariants."""
        if self.uses is not None:
            self.uses.check()
