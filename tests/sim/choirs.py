"""Times in which clients ask one node, in step, and for the same kind of thing.

It finds what several have sent in one tick then, and passes it on, answers it and reads for it together
(`redraft.node.forwarder.write_batcher`, `reads`). By themselves the few clients of a simulation hardly ever meet, as
thousands of real ones always do.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from sim.events import MS, SECOND
from sim.machine import WAKE_NS

if TYPE_CHECKING:
    from sim.clients import Clients

MEAN_NS = 15 * SECOND
"""From the end of one to the begin of the next."""
LONGEST_S = 8
GATHERS_NS = 8 * MS
"""So long nodes wait with a tick for what else will come."""


class Choirs:
    """Those of one run."""

    def __init__(self, clients: Clients) -> None:
        self._clients, self._events = clients, clients.cluster.events
        self._random = clients.cluster.random("choirs")

    def start(self) -> None:
        """Have the first one some time from now."""
        self._events.after(int(self._random.expovariate(1.0) * MEAN_NS), self._begin)

    def _begin(self, _: object) -> None:
        clients = self._clients
        if clients.stopped:
            return
        seconds = self._random.randint(1, LONGEST_S)
        clients.beat_ns = self._random.choice((20, 50, 200)) * MS
        clients.common_kind = self._random.choice(clients.kinds)
        clients.common_machine = self._random.choice(list(clients.cluster.machines))
        place = f"m{clients.common_machine}"
        clients.cluster.tell(None, f"clients ask {place} in step for {clients.common_kind} for {seconds} s")
        self._set_wake(WAKE_NS, GATHERS_NS)
        self._events.after(seconds * SECOND, self._end)

    def _end(self, _: object) -> None:
        self._clients.beat_ns, self._clients.common_kind, self._clients.common_machine = 0, "", 0
        self._set_wake(GATHERS_NS, WAKE_NS)
        self.start()

    def _set_wake(self, before_ns: int, wake_ns: int) -> None:
        """Not at machines that something else has made slow."""
        for machine in self._clients.cluster.machines.values():
            if machine.wake_ns == before_ns:
                machine.wake_ns = wake_ns
