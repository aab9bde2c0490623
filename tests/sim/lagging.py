"""One replica of a node gets no entries for a while, and its other replicas go on.

Cuts and pauses hold back all groups of a node alike, so its config table and its shards are nearly always of the same
age. In earnest a snapshot of one group may take minutes. Most often it is the config group here: the node then routes
by an old table, while it takes shards, leads them, and sees slots come and go.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from redraft.ids import METADATA_GROUP
from sim.events import SECOND
from sim.occasions import Occasions

if TYPE_CHECKING:
    from sim.chaos import Chaos
    from sim.clients import Clients
    from sim.machine import Machine

LONGEST_NS = 20 * SECOND


class LaggingReplicas(Occasions):
    """Those of one run, one at a time."""

    def __init__(self, clients: Clients, chaos: Chaos) -> None:
        super().__init__(clients, chaos, "lagging_replica", 0.4, 3 * SECOND)

    def happen(self, machine: Machine) -> bool:
        cluster, random = self._cluster, self._random
        if cluster.stays_whole or self._chaos.only_loads or cluster.lagging is not None:
            return False
        group = METADATA_GROUP if random.random() < 0.7 else random.choice(cluster.groups[1:])
        lagging = cluster.lagging = (group, machine.id)

        def end(_: object) -> None:
            if cluster.lagging == lagging:
                cluster.lagging = None

        cluster.events.after(random.randint(SECOND, LONGEST_NS), end)
        cluster.tell(machine, f"CHAOS it gets no entries of group {group} for a while")
        return True
