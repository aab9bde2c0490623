"""Starts a cluster at an older feature level, and upgrades it node by node under load."""

from __future__ import annotations

from typing import TYPE_CHECKING

from redraft.levels import NEWEST
from sim.events import SECOND

if TYPE_CHECKING:
    from sim.chaos import Chaos
    from sim.cluster import Cluster


class RollingUpgrade:
    """Restarts one outdated machine every few seconds, and the remaining ones when the faults end."""

    def __init__(self, cluster: Cluster, chaos: Chaos, level: int) -> None:
        self._cluster, self._chaos = cluster, chaos
        self._random = cluster.random("rolling upgrade")
        cluster.initial_level = level
        for machine in cluster.machines.values():
            machine.level = cluster.initial_level

    def start(self) -> None:
        """Schedule the next restart."""
        self._cluster.events.after(self._random.randint(SECOND, 6 * SECOND), self._on_due)

    def stop(self) -> None:
        """Finish the upgrade."""
        while self._upgrade_next():
            pass

    def _on_due(self, _: object) -> None:
        if self._chaos.copied is not None or self._upgrade_next():
            self.start()

    def _upgrade_next(self) -> bool:
        for machine in self._cluster.machines.values():
            if machine.level < NEWEST:
                machine.level = NEWEST
                if machine.up:
                    machine.kill()
                    machine.start()
                return True
        return False
