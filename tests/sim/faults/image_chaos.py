"""Corrupts the image of a running node, which must rebuild it from memory (`node.replica.flush.image_repair`).

A flush or a snapshot copy detects the corruption. After that, no flush may write to the image. The rebuilt image is
verified when any node loads it. A replica with spilled keys needs a snapshot instead, so it finds the corruption only
while `ColdRecordChaos` would let a read fail.

Like a bad page in the OS cache, the corruption ends with the process: a restart finds the last completed flush, and the
log must still match it. Corruption found at startup is fatal and is covered by `sim.faults.directory_chaos`.
"""

from __future__ import annotations

from typing import TYPE_CHECKING
from zlib import crc32

from redraft.ids import GroupId
from sim.machines.events import SECOND
from sim.runs.recurring_events import RecurringEvents

if TYPE_CHECKING:
    from sim.faults.chaos import Chaos
    from sim.machines.machine import Machine
    from sim.workloads.clients import Clients


class ImageChaos(RecurringEvents):
    """Schedules the image corruption of a run."""

    def __init__(self, clients: Clients, chaos: Chaos) -> None:
        super().__init__(clients, chaos, "damage_image", 0.3, 10 * SECOND)

    def happen(self, machine: Machine) -> bool:
        if self._chaos.only_loads:
            return False  # a leader that detects corruption steps down
        shard_ctx = self._random.choice(machine.node.shards)
        group = shard_ctx.shard.group
        if machine.disk.images[group].point is None or shard_ctx.flusher.repair.needs_rebuild:
            return False
        storage = machine.storages[group]
        shard = shard_ctx.shard
        storage.may_find_damage = lambda: (
            not shard.keyspace.has_spilled_keys() or _may_halt(self._chaos, machine, group)
        )
        storage.damage(stops_flushes=storage.is_damaged or self._random.random() < 0.5)
        self._cluster.note_event(machine, f"CHAOS corrupt the image of shard {group}")
        return True


class ColdRecordChaos(RecurringEvents):
    """Makes half of an image's records unreadable, so that its replica needs a snapshot (`replica_repair`).

    Reads fail only while the shard has two other voters and no other replica is corrupt, since the history checks
    allow no lost values.
    """

    def __init__(self, clients: Clients, chaos: Chaos) -> None:
        super().__init__(clients, chaos, "damage_cold", 0.5, 5 * SECOND)

    def happen(self, machine: Machine) -> bool:
        group = self._random.choice(machine.node.shards).shard.group
        if self._chaos.only_loads or machine.disk.images[group].point is None:
            return False
        parity = self._random.randrange(2)
        machine.storages[group].is_unreadable = lambda key: (
            crc32(key) % 2 == parity and _may_halt(self._chaos, machine, group)
        )
        self._cluster.note_event(machine, f"CHAOS corrupt cold records of shard {group}")
        return True


def _may_halt(chaos: Chaos, machine: Machine, group: GroupId) -> bool:
    peers = {*machine.shard_ctx(group).shard.raft.conf.voters} - {machine.id}
    return (
        len(peers) >= 2
        and not chaos.stopped
        and not any(
            each is not machine and group in each.storages and each.shard_ctx(group).shard.raft.is_halted
            for each in machine.cluster.up()
        )
    )
