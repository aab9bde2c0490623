"""Images that are damaged while their node runs: it makes them anew of what is in memory (`node.ready_loop.flusher`).

The next flush finds the damage, or flushes pass it by and it is found when the image is copied for a snapshot. Once it
is found, no flush may enter that image again. That the new one is right shows when it is loaded, here or elsewhere.

The damage ends with the process, as that of a page in the system's cache does: a start finds the image as the last
flush that was finished left it, and the log must still go with that. Damage that a start finds is the end of the node,
which only a node that can be spared may come to: `sim.directory_chaos` has that.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from sim.events import SECOND
from sim.occasions import Occasions

if TYPE_CHECKING:
    from sim.chaos import Chaos
    from sim.clients import Clients
    from sim.machine import Machine


class ImageChaos(Occasions):
    """The damage of one run."""

    def __init__(self, clients: Clients, chaos: Chaos) -> None:
        super().__init__(clients, chaos, "damage_image", 0.3, 10 * SECOND)

    def happen(self, machine: Machine) -> bool:
        if self._chaos.only_loads:
            return False  # who finds damage gives up the lead
        shard_ctx = self._random.choice(machine.node.shards)
        group = shard_ctx.shard.group
        if machine.disk.images[group].point is None or shard_ctx.flusher.needs_rebuild:
            return False
        storage = machine.storages[group]
        storage.damage(stops_flushes=storage.is_damaged or self._random.random() < 0.5)
        self._cluster.tell(machine, f"CHAOS its image of shard {group} is damaged")
        return True
