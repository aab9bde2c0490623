"""Fills and frees disks at random. While most are nearly full, nodes stall and then reject writes that need space
(`redraft.node.loop.disk_quota`). With less room they drop entries, their flushes fail at any step, and a snapshot
replaces a halted replica. They must accept writes again once space is freed.

`sim.chaos` covers disks on which every write fails.
"""

from __future__ import annotations

from random import Random
from typing import TYPE_CHECKING

from redraft.errors import DiskFullError
from redraft.node.base.process_info import NoProcess, StoreNeeds
from sim.events import SECOND

if TYPE_CHECKING:
    from sim.cluster import Cluster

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

    def store_needs(self) -> StoreNeeds:
        return StoreNeeds(can_reclaim=self.can_reclaim)

    def write(self, failure_share: float) -> None:
        """Take a step of a flush. Raises DiskFullError."""
        if self.free_bytes < FLOOR_BYTES and self.random.random() < failure_share:
            raise DiskFullError("the simulated disk is full")

    def disk_size(self) -> tuple[int, int]:
        """Return the free and total bytes."""
        return self.free_bytes, DISK_BYTES


class FullDisks:
    """Fills and frees the disks during a run."""

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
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
            self._fill(self._random.choice((0.0, 0.0, 0.4, 0.8)))
            self.start()

    def _fill(self, share: float) -> None:
        full = [number for number in self._cluster.machines if self._random.random() < share]
        for number, machine in self._cluster.machines.items():
            machine.space.free_bytes = self._random.choice(FEW_BYTES) if number in full else DISK_BYTES
            machine.space.random, machine.space.can_reclaim = self._random, self._random.random() < 0.3
        self._cluster.note_event(None, f"the disks of {full} are nearly full")
