"""Values that stand for 512 MB: each takes seconds on every link and disk, longer than an election timeout.

All that is sent behind one waits for it, heartbeats too, and that must cost nobody the lead. A value is huge for as
long as its way takes, and is deleted then: else a node that joins would spend minutes on those of an old log.

Left out: runs in which keys must live for as long as they were to. `sim.expiry` allows for words of clocks that are
late only where it knows by how much.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from sim.asking import Asking
from sim.events import MS, SECOND
from sim.occasions import Occasions
from sim.wires import HUGE_WORD

if TYPE_CHECKING:
    from sim.chaos import Chaos
    from sim.clients import Clients
    from sim.machine import Machine

WORDS = 128
STAGES = 4
"""The link to the leader, its disk, the links to its followers, their disks."""


class HugeValues(Occasions):
    """Those of one run, one at a time."""

    def __init__(self, clients: Clients, chaos: Chaos) -> None:
        super().__init__(clients, chaos, "huge_value", 1.0 if chaos.only_loads else 0.4, 45 * SECOND)

    def happen(self, machine: Machine) -> bool:
        cluster, network = self._cluster, self._cluster.network
        if self._chaos.checks_time or not self._chaos.has_begun or cluster.events.now_ns < network.huge_until_ns:
            return False
        takes_ns = self._random.randint(SECOND, 4 * SECOND)
        network.huge_word_ns = takes_ns // WORDS
        network.huge_until_ns = cluster.events.now_ns + STAGES * takes_ns
        key = f"huge:{self._random.randrange(4)}"
        cluster.tell(machine, f"CHAOS is sent a value that takes {takes_ns // MS} ms on each link and disk")
        Asking(cluster, machine, ("SET", key, HUGE_WORD.decode() * WORDS))
        cluster.events.at(network.huge_until_ns, lambda _: self._delete(machine, key))
        return True

    def _delete(self, machine: Machine, key: str) -> None:
        if machine.up and not self._chaos.stopped:
            Asking(self._cluster, machine, ("DEL", key))
