"""Log stores that are damaged while their node runs: it goes on without what cannot be read (`node.log_damage`).

Somebody reads the damaged entries, or RocksDB meets them and refuses the next write. From then on Raft must do without
them, wherever it was just then. The log is cut behind them once the image has them, not before, and before the node
stops in order.

Only entries that are applied are damaged: others are the end of the node. And the damage ends with the process, as that
of an image does (`sim.image_chaos`).
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from redraft.ids import Index
from sim.events import SECOND
from sim.occasions import Occasions

if TYPE_CHECKING:
    from sim.chaos import Chaos
    from sim.clients import Clients
    from sim.machine import Machine


class LogChaos(Occasions):
    """The damage of one run."""

    def __init__(self, clients: Clients, chaos: Chaos) -> None:
        super().__init__(clients, chaos, "damage_log", 0.3, 4 * SECOND)

    def happen(self, machine: Machine) -> bool:
        if self._chaos.only_loads:
            return False  # who finds damage gives up the lead
        random, store = self._random, machine.log_store
        damaged = []
        for side in machine.node.sides:
            shard = side.shard
            first, applied = shard.raft.first_index, shard.applied.index
            if first <= applied and random.random() < 0.7:
                # The newest entries are those that others are most likely to lack.
                last = applied if random.random() < 0.5 else random.randint(first, applied)
                store.logs[shard.group].damage(Index(random.randint(first, last)), Index(last))
                damaged.append(shard.group)
        if not damaged:
            return False
        store.refuses_writes = store.refuses_writes or random.random() < 0.5
        self._cluster.tell(machine, f"CHAOS its log is damaged, of shards {damaged}")
        return True
