"""The background scrub (`server.store.scrubber`): finds injected corruption between two ticks, in any state of the node."""

from __future__ import annotations

from typing import TYPE_CHECKING

from redraft.errors import DamagedDataError
from sim.events import SECOND
from sim.occasions import Occasions

if TYPE_CHECKING:
    from sim.chaos import Chaos
    from sim.clients import Clients
    from sim.machine import Machine


class Scrubs(Occasions):
    """The scrub passes of one run. Only those that find corruption are counted."""

    def __init__(self, clients: Clients, chaos: Chaos) -> None:
        super().__init__(clients, chaos, "scrub", 0.6, SECOND // 2)

    def happen(self, machine: Machine) -> bool:
        node = machine.node
        sides = [
            side for side in node.sides
            if machine.storages[side.shard.group].is_damaged and side.flusher.has_stable_image()
        ]  # fmt: skip
        rebuilds_log = machine.log_store.has_latent_damage() and not node.is_repairing_log
        if not (sides or rebuilds_log):
            return False
        self._cluster.tell(machine, "the scrub finds corruption")
        self._cluster.before(machine)
        for side in sides:
            try:
                machine.storages[side.shard.group].verify()
            except DamagedDataError as error:
                side.stir()
                side.flusher.on_image_damaged(error)
        if rebuilds_log:
            machine.log_store.renew()
        self._cluster.changed(machine)
        machine.wake()
        return True
