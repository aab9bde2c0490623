"""A simulated cluster for measurements: default settings, a fixed link delay, no faults and no invariant checks."""

from __future__ import annotations

from redraft.node.loop import quiescence
from redraft.node.shards.services import Factories
from sim.cluster import SETTINGS, Cluster
from sim.dials import address_of
from sim.events import MS, SECOND
from sim.invariants import require
from sim.machine import Machine
from sim.wires import CLIENTS, Host, Network

ROUND_TRIP_NS = 40 * MS
REPLICAS = 3
STARTUP_LIMIT_NS = 60 * SECOND


class FixedDelayNetwork(Network):
    """All nodes are equally far apart, and clients are local to their node."""

    def delay_ns(self, sender: Host, to: Host) -> int:
        return 0 if CLIENTS in (sender, to) else ROUND_TRIP_NS // 2


class PlainMachine(Machine):
    """A machine whose node has no instrumented components."""

    def _factories(self) -> Factories:
        return Factories()


class ScaleCluster(Cluster):
    """A cluster whose speed depends only on the network and on fsync: computation takes no virtual time."""

    def __init__(self, nodes: int, shards: int, seed: int) -> None:
        super().__init__(nodes, seed, shards=shards, copies=REPLICAS)
        self.settings = {"dir": SETTINGS["dir"]}
        self.network = FixedDelayNetwork(self.events, self.network.random)
        for machine in self.machines.values():
            machine.network = self.network

    def _machine(self) -> Machine:
        number = len(self.machines) + 1
        self.machines[number] = PlainMachine(self, number, address_of(number), self.random(f"machine {number}"))
        return self.machines[number]

    def opened(self, machine: Machine) -> None:
        """Restore the server's values of what the simulator varies to find bugs."""
        idle = machine.node.timing.quiescence
        idle.idle_threshold_ticks, idle.first_idle_threshold_ticks = quiescence.IDLE_TICKS, quiescence.FIRST_IDLE_TICKS
        idle.many_awake = quiescence.MANY_AWAKE
        for shard_ctx in machine.node.shards:
            shard_ctx.shard.speculator.verifies_replies = False

    def changed(self, machine: Machine) -> None:
        """Skip the invariants."""

    def start_balanced(self) -> None:
        """Start, and run until each shard has its preferred leader. This skips the balancer's minimum tenure."""
        self.start()
        while not all(self._is_ready(machine) for machine in self.machines.values()):
            require(self.events.now_ns < STARTUP_LIMIT_NS, "the shards do not get their preferred leaders")
            for machine in self.up():
                for shard_ctx in machine.node.shards:
                    if shard_ctx.is_effective_leader():
                        machine.node.placement.leader_balancer.transfer_leadership(shard_ctx)
                machine.wake()
            self.run(5 * ROUND_TRIP_NS)

    def _is_ready(self, machine: Machine) -> bool:
        if not machine.up or machine.node.config.metadata.level < machine.level:
            return False
        leaders = {shard_ctx.shard.group: shard_ctx.shard.raft.leader_id for shard_ctx in machine.node.shards}
        return leaders == machine.node.placement.leader_balancer.preferred_leaders()
