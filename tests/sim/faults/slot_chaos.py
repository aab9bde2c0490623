"""Randomly migrates slots, mostly populated ones, and splits, merges and rebalances shards. Some migrations are
cancelled, and `sim.faults.move_chaos` injects faults into many."""

from __future__ import annotations

from collections import Counter
from typing import TYPE_CHECKING

from redraft.cluster.descriptions import format_slots
from redraft.cluster.even_slots import plan
from redraft.ids import FIRST_SHARD_GROUP, SLOT_COUNT
from redraft.slots import key_slot
from sim.checkers.stored_values import keys_of
from sim.faults.quiescence_chaos import MAX_GROUPS
from sim.machines.events import SECOND
from sim.runs.profiles import parameter
from sim.workloads.single_request import SingleRequest

if TYPE_CHECKING:
    from sim.machines.machine import Machine
    from sim.runs.cluster import Cluster

MEAN_NS = 2 * SECOND
MERGING = REBALANCING = 0.1
"""Probability that a merge or a rebalance replaces a plain migration."""


class SlotChaos:
    """Schedules the slot migrations of a run."""

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self._random = cluster.random("slots")
        self._kinds = cluster.random("kinds of moves")
        self.busy_keys: list[str] = []
        """Keys that are always in use. Their slots often migrate alone, which is quick."""
        self._busy_random = cluster.random("moves of busy keys")
        self._busy_share = self._busy_random.choice((0.2, 0.9))
        self._stopped = False
        self.asked: Counter[str] = Counter()
        """Request counts by kind."""
        cluster.moves_slots = True

    def start(self) -> None:
        """Start the workload."""
        mean_ns = parameter("migration_interval_ns", MEAN_NS)
        self._cluster.events.after(int(self._random.expovariate(1.0) * mean_ns), self._move)

    def stop(self) -> None:
        """Stop the workload."""
        self._stopped = True

    def _move(self, _: object) -> None:
        if self._stopped:
            return
        random, cluster = self._random, self._cluster
        up = [machine for machine in cluster.up() if not machine.paused]
        if up:
            slot = self._slot_in_use(random.choice(up)) if random.random() < 0.8 else random.randrange(SLOT_COUNT)
            size = random.choice((0, 500, 4000, SLOT_COUNT))
            first = max(0, slot - random.randint(0, size))
            last = min(SLOT_COUNT - 1, max(slot, first + size))
            shard = random.randrange(len(cluster.groups) - 1) + FIRST_SHARD_GROUP
            command: tuple[object, ...] = ("REDRAFT", "MOVE", f"{first}-{last}", shard)
            moves = [number for machine in up for number in machine.node.config.metadata.moves]
            if moves and random.random() < 0.3:
                command = ("REDRAFT", "CANCEL", random.choice(moves))
            elif random.random() < 0.1 + (len(cluster.groups) == 2) and len(cluster.groups) < MAX_GROUPS:
                command = ("REDRAFT", "SPLIT", shard, "AGAIN")
            machine = random.choice(up)
            kind, commands = str(command[1]).lower(), [command]
            if kind == "move":
                other = self._maybe_of_busy_key() or self._maybe_of_whole_shards(machine)
                kind, commands = other or (kind, commands)
            for each in commands:
                cluster.note_event(None, " ".join(map(str, each)))
                SingleRequest(cluster, machine, each, lambda reply: cluster.note_event(None, f"migration: {reply!r}"))
            self.asked[kind] += 1
        self.start()

    def _maybe_of_busy_key(self) -> tuple[str, list[tuple[object, ...]]] | None:
        cluster, random = self._cluster, self._busy_random
        if not self.busy_keys or len(cluster.groups) < 3 or random.random() >= self._busy_share:
            return None
        key = random.choice(self.busy_keys)
        others = [group for group in cluster.groups[1:] if group != cluster.group_of(key)]
        return "move", [("REDRAFT", "MOVE", key_slot(key.encode()), random.choice(others))]

    def _maybe_of_whole_shards(self, machine: Machine) -> tuple[str, list[tuple[object, ...]]] | None:
        """Occasionally return a merge, an undone split, or the migrations that `redraft rebalance` would request."""
        shards, drawn = machine.node.config.metadata.shards, self._kinds.random()
        owned = {group: record.slots for group, record in shards.items() if record.slots}
        if len(owned) < 2 or drawn >= MERGING + REBALANCING:
            return None
        if drawn < MERGING / 3:
            return "merge", [
                ("REDRAFT", "UNSPLIT", self._kinds.choice(sorted(owned)), *self._kinds.choice(((), ("ALL",))))
            ]
        if drawn < MERGING:
            return "merge", [("REDRAFT", "MERGE", *self._kinds.sample(sorted(owned), 2))]
        steps = plan(owned, {})
        commands: list[tuple[object, ...]] = [("REDRAFT", "MOVE", format_slots(each.slots), each.to) for each in steps]
        return ("rebalance", commands) if commands else None

    def counts(self) -> dict[str, int]:
        """Return the request counts by kind, and the numbers of completed and cancelled migrations."""
        tables = max((machine.node.config.versions for machine in self._cluster.up()), key=len, default=[])
        ends = {each.end.move: each.end.is_done for table in tables for each in table.ended}
        return {**self.asked, "done": sum(ends.values()), "cancelled": len(ends) - sum(ends.values())}

    def _slot_in_use(self, machine: Machine) -> int:
        """Return the slot of a random key on a node."""
        shards = [shard_ctx.shard for shard_ctx in machine.node.shards if shard_ctx.shard.keyspace.databases[0].size]
        if not shards:
            return self._random.randrange(SLOT_COUNT)
        shard = self._random.choice(shards)
        keys = keys_of(machine.disk.images[shard.group], shard.keyspace.databases[0])
        return key_slot(self._random.choice(keys))
