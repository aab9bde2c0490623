"""Fills and frees disks at random. While most are nearly full, nodes stall and then reject writes that need space
(`redraft.node.loop.disk_quota`). With less room they drop entries, their flushes fail at any step, and a snapshot
replaces a discarded image, often after a crash. They must accept writes again once space is freed.

`sim.faults.chaos` covers disks on which every write fails.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from random import Random
from typing import TYPE_CHECKING

from redraft.errors import DiskFullError
from redraft.node.base.process_info import NoProcess, StoreNeeds
from sim.machines.events import SECOND

if TYPE_CHECKING:
    from sim.faults.chaos import Chaos
    from sim.machines.machine import Machine
    from sim.runs.cluster import Cluster

DISK_BYTES = 1 << 40
FEW_BYTES = (0, 10 << 20, 10 << 20, 50 << 20)
"""Free space on a nearly full disk: none, enough for deletions, or enough for flushes too."""
FLOOR_BYTES = 16 << 20
MEAN_NS = 8 * SECOND


class DiskSpace(NoProcess):
    """The disk space reported to a machine's processes."""

    def __init__(self) -> None:
        self.free_bytes = DISK_BYTES
        self.random = Random(0)
        self.can_reclaim = False
        self._measurements = 0
        self.on_discard: Callable[[], None] = lambda: None
        """Called when the process starts to discard an image."""

    def store_needs(self) -> StoreNeeds:
        self._measurements += 1
        return StoreNeeds(can_reclaim=self.can_reclaim, reclaim_round=self._measurements // 20)

    def write(self, failure_share: float) -> None:
        """Take a step of a flush. Raises DiskFullError."""
        if self.free_bytes < FLOOR_BYTES and self.random.random() < failure_share:
            raise DiskFullError("the simulated disk is full")

    def disk_size(self) -> tuple[int, int]:
        """Return the free and total bytes."""
        return self.free_bytes, DISK_BYTES


def free_disks(cluster: Cluster) -> None:
    """Give every machine all of its space."""
    for machine in cluster.machines.values():
        machine.space.free_bytes = DISK_BYTES


class FullDisks:
    """Fills and frees the disks during a run."""

    def __init__(self, cluster: Cluster, chaos: Callable[[], Chaos]) -> None:
        self._cluster = cluster
        self._chaos = chaos
        self._random = cluster.random("full disks")
        self._stopped = False

    def start(self) -> None:
        """Schedule the next change."""
        self._cluster.events.after(int(self._random.expovariate(1.0) * MEAN_NS), self._change)

    def stop(self) -> None:
        """Free all disks permanently."""
        self._stopped = True
        self._fill(0.0)

    def _change(self, _: object) -> None:
        if not self._stopped:
            self._fill(0.0 if self._cluster.is_calm else self._random.choice((0.0, 0.0, 0.4, 0.8)))
            self.start()

    def _fill(self, share: float) -> None:
        full = [number for number in self._cluster.machines if self._random.random() < share]
        for number, machine in self._cluster.machines.items():
            machine.space.free_bytes = self._random.choice(FEW_BYTES) if number in full else DISK_BYTES
            if machine.space.free_bytes < FEW_BYTES[-1]:
                self._cluster.invariants.has_exhausted_disks = True
            machine.space.random, machine.space.can_reclaim = self._random, self._random.random() < 0.3
            machine.space.on_discard = partial(self._on_discard, machine)
        self._cluster.note_event(None, f"the disks of {full} are nearly full")

    def _on_discard(self, machine: Machine) -> None:
        self._count("discard")
        if self._random.random() < 0.5:
            self._cluster.events.after(self._random.randint(0, SECOND // 2), self._crash, machine)

    def _crash(self, machine: Machine) -> None:
        chaos = self._chaos()
        if (
            machine.running
            and chaos.copied is None
            and not (chaos.stopped or chaos.only_loads or self._cluster.is_calm)
        ):
            self._count("crash_after_discard")
            self._cluster.note_event(machine, "CHAOS crash after discarding an image")
            chaos.crash_for(machine, 2 * SECOND)

    def _count(self, kind: str) -> None:
        injected = self._chaos().injected
        injected[kind] = injected.get(kind, 0) + 1
