"""One of the two clusters, and what its logs say about its role."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace
from typing import Any

from redraft.commands.dump_contents import content_of
from redraft.keyspace.replication import INITIAL, ReplicationState, Role
from redraft.rdb.contents import ListContent, StreamContent
from redraft.shard.shard import Shard
from redraft.slots import key_slot
from redraft.values.value import AnyValue
from sim.checkers.owners import slots_of
from sim.checkers.stored_values import deadline_of, has_key, keys_of, value_of
from sim.machines.clocks import START_MS
from sim.machines.events import MS
from sim.machines.machine import Machine
from sim.runs.run import Run
from support.effects import comparable

Contents = dict[tuple[bytes, bytes], Any]
"""Values and deadlines, by the label of their database and their key."""


class Region:
    """Each shard is judged at the latest entry that any replica has applied."""

    def __init__(self, name: str, run: Run, on_changed: Callable[[Region, ReplicationState], None]) -> None:
        """`on_changed` also gets the previous `state`."""
        self.name, self.run, self.cluster, self._on_changed = name, run, run.cluster, on_changed
        self.other: Region
        self.state = INITIAL
        self._indexes: dict[int, int] = {}
        self.writable: set[int] = set()
        """The shards that have slots, and the role of a primary."""
        self.writable_until_ns = 0
        self.clock_error_ms = 0
        """The largest so far, of a wall clock or a replicated clock."""
        self.cluster.on_applied = self._on_applied

    @property
    def cluster_id(self) -> str:
        identity = self.cluster.machines[1].disk.identity
        assert identity is not None
        return identity.cluster_id

    def _on_applied(self, machine: Machine, shard: Shard) -> None:
        now_ns = machine.events.now_ns
        self.clock_error_ms = max(self.clock_error_ms, *[abs(each.clock.wall_offset_ms) for each in self.cluster.up()])
        if shard.applied.index <= self._indexes.get(shard.group, 0):
            return
        self._indexes[shard.group] = shard.applied.index
        errors_ms = [shard.applied.time_ms - START_MS - now_ns // MS]
        if not machine.node.loading and (shard_ctx := machine.shard_ctx(shard.group)).is_ready_leader:
            errors_ms.append(abs(shard_ctx.clocks.now_ms() - machine.node.now_ms))
        self.clock_error_ms = max(self.clock_error_ms, *errors_ms)
        if self.writable:
            self.writable_until_ns = now_ns
        old, new = self.state, shard.keyspace.library.replication
        self.writable.discard(shard.group)
        if new.role is Role.PRIMARY and slots_of(machine, shard):
            self.writable.add(shard.group)
        if new.version > old.version:
            self.state = new
        self._on_changed(self, old)

    def maybe_contents(self) -> Contents | None:
        """The keys, receipts, functions and indexes at the leaders, if all shards have one. Expired keys count."""
        found: Contents = {}
        for group in self.cluster.groups[1:]:
            if (leader := self.cluster.leader(group)) is None:
                return None
            shard, image = leader.shard_ctx(group).shard, leader.disk.images[group]
            if not (slots := slots_of(leader, shard)):
                continue
            found[b"library", b""] = shard.keyspace.library.functions, shard.keyspace.library.indexes
            for label, database in shard.keyspace.by_label().items():
                for key in keys_of(image, database):
                    if key_slot(key) in slots:
                        found[label, key] = (
                            self.comparable(value_of(image, database, key)),
                            deadline_of(image, database, key),
                        )
        return found

    def maybe_list(self, key: str) -> list[bytes] | None:
        """The elements of a list in database 0; None if it does not exist or its shard has no leader."""
        group = self.cluster.group_of(key)
        if group not in self.cluster.groups or (leader := self.cluster.leader(group)) is None:
            return None
        database = leader.shard_ctx(group).shard.keyspace.databases.get(0)
        if database is None or not has_key(leader.disk.images[group], database, key.encode()):
            return None
        content = content_of(value_of(leader.disk.images[group], database, key.encode()))
        assert isinstance(content, ListContent)
        return [*content.elements]

    def comparable(self, value: AnyValue) -> Any:
        """A value without the expired records of idempotent XADD, which each copy reclaims by its own clock."""
        if isinstance(content := content_of(value), StreamContent):
            now_ms = START_MS + self.cluster.events.now_ns // MS + max(self.clock_error_ms, self.other.clock_error_ms)
            oldest_ms = now_ms - 1000 * content.producers.duration_s
            records = {
                producer: kept
                for producer, ids in content.producers.records.items()
                if (kept := {name: each for name, each in ids.items() if each >> 64 > oldest_ms})
            }
            content = replace(content, producers=replace(content.producers, records=records))
        return comparable(content)

    def describe(self) -> str:
        """Its state, and the progress that its nodes report."""
        return f"{self.name}: {self.state}, {[each.node.standby.status.progress for each in self.cluster.up()]}"
