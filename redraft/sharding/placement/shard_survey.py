"""Collects the size and load of all shards from the members, and measures the slots of a local one."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable
from contextlib import suppress
from operator import attrgetter
from types import NoneType
from typing import Any

import msgspec

from redraft.ids import SLOT_COUNT, GroupId, NodeId, is_gateway
from redraft.keyspace.cold.store import ColdReadError
from redraft.keyspace.database_memory import usage_bytes
from redraft.keyspace.scan_index import CRC_BITS
from redraft.node.base.coroutines import Steps
from redraft.node.connections import NodeConnections
from redraft.node.resources import NodeResources
from redraft.node.shard_context import ShardContext
from redraft.node.transport.queries import QueryKind
from redraft.sharding.placement.room import is_short_of_room, migration_room_bytes
from redraft.slots import SlotRanges

MEASURED_KEYS = 64
REMEASURE_FACTOR = 1.25
"""A shard that could not be divided is measured again when its size has changed by this factor."""


class Obstacle(msgspec.Struct, frozen=True, array_like=True):
    """Requests that a split of a shard would slow down."""

    slots: SlotRanges
    """The slots that the shard had when they were seen."""
    prefixes: str
    is_lasting: bool
    """Whether they are transactions or scripts. Other requests for many keys may be those of a bulk load."""
    until_ms: int
    """The Unix time at which it is forgotten."""


class ShardFigures(msgspec.Struct, array_like=True):
    """What one node, or all of them, report."""

    sizes: dict[GroupId, int] = {}
    """From the leaders. A shard is missing while it has keys of another's slots, or a new replica catches up."""
    rates: dict[GroupId, float] = {}
    """Commands per second, from all replicas."""
    indivisible: list[GroupId] = []
    """The shards that have most of their data in one slot."""
    max_sizes: dict[GroupId, int] = {}
    """Upper bounds for the shards that have a leader but are missing from `sizes`."""
    obstacles: dict[GroupId, Obstacle] = {}
    """The obstacles that one node knows. They are not combined."""
    short_of_room: list[NodeId] = []
    """The nodes that are running out of memory or disk."""
    migration_room: dict[NodeId, int] = {}
    """The bytes of migrating keys that each node accepts."""


FIGURES = QueryKind("shard-figures", NoneType, ShardFigures)
OBSTACLES = QueryKind("split-obstacles", dict[GroupId, Obstacle], NoneType)
"""Passes obstacles to all members, so that they outlast a change of leader and a rolling restart."""


class ShardSurvey:
    """Asks all members for their figures, and answers that question."""

    def __init__(self, node: NodeResources[ShardContext]) -> None:
        self._node = node
        self._obstacles: dict[GroupId, Obstacle] = {}
        self.indivisible: dict[GroupId, int] = {}
        """The size at which each such shard was measured."""
        node.network.queries.serve(FIGURES, self._report)
        node.network.queries.serve(OBSTACLES, lambda sender, obstacles: self.add_obstacles(obstacles))
        node.network.peer_sync.connected.subscribe(self._inform)

    def add_obstacles(self, found: dict[GroupId, Obstacle]) -> None:
        """Remember those of some obstacles that have not expired.

        For one shard, a lasting one wins, and otherwise the later. One for other slots is kept if the shard has no
        current one, since this node's metadata may be behind.
        """
        known = self.obstacles()
        for group, obstacle in found.items():
            if obstacle.until_ms <= self._node.now_ms:
                continue
            if group not in known:
                self._obstacles[group] = obstacle
            elif known[group].slots == obstacle.slots:
                self._obstacles[group] = max(known[group], obstacle, key=attrgetter("is_lasting", "until_ms"))

    def _inform(self, peer: NodeId) -> None:
        """Send the obstacles to a member that may have restarted."""
        if not is_gateway(peer) and (obstacles := self.obstacles()):
            self._node.network.queries.tell(OBSTACLES, obstacles, [peer])

    def obstacles(self) -> dict[GroupId, Obstacle]:
        """The known obstacles that have not expired, and whose shards still have the same slots."""
        return dict(filter(self._is_current, self._obstacles.items()))

    def _is_current(self, item: tuple[GroupId, Obstacle]) -> bool:
        group, obstacle = item
        record = self._node.config.metadata.shards.get(group)
        return record is not None and record.slots == obstacle.slots and self._node.now_ms < obstacle.until_ms

    def ask(self, on_done: Callable[[ShardFigures], object]) -> None:
        """Pass the combined figures of the nodes that answer to `on_done`."""

        def combine(answers: dict[NodeId, ShardFigures]) -> None:
            total = ShardFigures()
            for answer in answers.values():
                total.sizes |= answer.sizes
                total.max_sizes |= answer.max_sizes
                total.rates |= {group: total.rates.get(group, 0) + rate for group, rate in answer.rates.items()}
                total.indivisible += answer.indivisible
                total.short_of_room += answer.short_of_room
                total.migration_room |= answer.migration_room
                self.add_obstacles(answer.obstacles)
            if obstacles := self.obstacles():
                unaware = [node for node, figures in answers.items() if figures.obstacles != obstacles]
                self._node.network.queries.tell(OBSTACLES, obstacles, unaware)
            on_done(total)

        self._node.network.queries.ask(FIGURES, None, self._node.config.metadata.nodes, combine)

    def _report(self, sender: NodeId, question: None) -> ShardFigures:
        found = ShardFigures(obstacles=self.obstacles())
        found.migration_room[self._node.id] = migration_room_bytes(self._node)
        if is_short_of_room(self._node):
            found.short_of_room.append(self._node.id)
        for shard_ctx in self._node.listed_shards():
            group = shard_ctx.shard.group
            keyspace = shard_ctx.shard.keyspace
            if rate := self._node.stats.shard_load.commands_per_second(shard_ctx):
                found.rates[group] = rate
            if shard_ctx.is_effective_leader() and not (keyspace.hidden() or shard_ctx.shard.raft.conf.learners):
                size = found.sizes[group] = keyspace.memory_bytes()
                if size / REMEASURE_FACTOR < self.indivisible.get(group, 0) < size * REMEASURE_FACTOR:
                    found.indivisible.append(group)
            elif shard_ctx.is_effective_leader():
                found.max_sizes[group] = keyspace.memory_bytes()
        return found


def bytes_by_slot(
    node: NodeConnections[ShardContext], shard_ctx: ShardContext, slots: range = range(SLOT_COUNT)
) -> Steps[Any]:
    """Return a Counter of the memory usage of a shard's slots. Visits every key, since one can dominate its slot."""
    found = Counter[int]()
    keyspace = shard_ctx.shard.keyspace
    for database in [database for database in keyspace.databases.values() if database.size]:
        for slot in [slot for slot in slots if node.slot_map.owners[slot] == shard_ctx.shard_index]:
            position, end = slot << CRC_BITS, slot + 1 << CRC_BITS
            while position < end and not shard_ctx.shard.raft.is_halted:
                with suppress(ColdReadError):  # the replica has halted
                    keys, position = database.next_batch(position, end, MEASURED_KEYS)
                    database.look_up(keys)
                    if size := sum([usage_bytes(database, key) for key in keys]):
                        found[slot] += size
                yield
    return found
