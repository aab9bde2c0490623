"""What a node does in threads takes many seconds, as it does to finish the image of a large shard.

Other jobs are over within a second, mostly within 20 ms. But whatever waits for a job, as installing a snapshot or
letting go of a shard does, may find that the cluster has changed meanwhile.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from sim.events import SECOND
from sim.machine import Speeds
from sim.occasions import Occasions

if TYPE_CHECKING:
    from sim.chaos import Chaos
    from sim.clients import Clients
    from sim.machine import Machine

SHARE = 0.4
FIRST_SEED = 466_800
"""Earlier seeds have found faults, and tests repeat their runs as they were."""
JOB_NS = (2 * SECOND, 15 * SECOND)
LASTS_NS = 5 * SECOND
"""The jobs are long that begin within this time."""


class LongJobs(Occasions):
    """Those of one run."""

    def __init__(self, clients: Clients, chaos: Chaos) -> None:
        super().__init__(clients, chaos, "long_jobs", SHARE if clients.cluster.seed >= FIRST_SEED else 0.0, 15 * SECOND)

    def happen(self, machine: Machine) -> bool:
        slow_down_jobs(machine)
        flush(machine)
        return True


def slow_down_jobs(machine: Machine) -> None:
    """Have the jobs take long that a machine begins soon."""

    def undo(_: object) -> None:
        machine.speeds = machine.speeds._replace(job_ns=Speeds().job_ns)

    machine.cluster.tell(machine, "CHAOS its jobs take long")
    machine.speeds = machine.speeds._replace(job_ns=JOB_NS)
    machine.events.after(LASTS_NS, undo)


def flush(machine: Machine) -> None:
    """Have a running machine flush all its shards."""
    for shard_ctx in machine.node.shards:
        shard_ctx.flusher.request()
        shard_ctx.visit()
    machine.wake()
