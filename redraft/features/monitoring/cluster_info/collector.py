"""Collects the figures of all nodes at a gateway, when a client asks for them.

Many client libraries send INFO on every new connection, so the cost is bounded in three ways:

* One round of queries runs at a time, and serves all callers that have arrived before its start. A caller thus sees
  the effects of its earlier commands. The next round waits as long as the members ask, which grows with their cost.
* Other gateways are asked at most once a second, and less often if there are many.
* A member that has missed a round is asked at most once a second, and no caller waits for it until it answers.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial

from redraft.features.monitoring.cluster_info.counters import ClusterCounters
from redraft.features.monitoring.cluster_info.figures import FIGURES, Figures, node_figures
from redraft.features.monitoring.everyone import ask_other_gateways
from redraft.ids import NodeId
from redraft.levels import GATEWAY_ADMINISTRATION
from redraft.node.node import Node

MIN_ROUND_GAP_NS = 10_000_000
"""The minimum time between the starts of two rounds."""
MIN_GATEWAYS_GAP_NS = 1_000_000_000
GAP_PER_GATEWAY_NS = 100_000_000


class ClusterInfo:
    """What a gateway knows about the other nodes. A member only answers."""

    def __init__(self, node: Node) -> None:
        self._node = node
        self.counters = ClusterCounters()
        self.members: dict[NodeId, Figures] = {}
        """The last report of each member, which stands in for one that does not answer."""
        self.responding: list[NodeId] = []
        """The members that have answered in the last round."""
        self._late: set[NodeId] = set()
        self._probed: set[NodeId] = set()
        """The late members with an unanswered query."""
        self._gateway_rates: dict[NodeId, int] = {}
        """The commands per second of the other gateways."""
        self._waiting: list[Callable[[], None]] = []
        self._wants_commands = False
        self._is_busy = False
        """Whether a round is running or scheduled."""
        self._next_round_ns = 0
        self._next_gateways_ns = 0
        node.network.queries.serve(FIGURES, lambda sender, with_commands: node_figures(node, with_commands))

    @property
    def describes_cluster(self) -> bool:
        """Whether this node's reports describe the cluster: it is a gateway, and all members can answer it."""
        return self._node.is_gateway and self._node.config.metadata.level >= GATEWAY_ADMINISTRATION

    def refresh(self, on_done: Callable[[], None], *, with_commands: bool = False) -> None:
        """Call `on_done` once the figures are newer than this call. Statistics by command are updated on request."""
        self._waiting.append(on_done)
        self._wants_commands |= with_commands
        if not self._is_busy:
            self._schedule_round()

    def reset(self, on_done: Callable[[], None]) -> None:
        """Count from zero, as CONFIG RESETSTAT asks. The other nodes keep their own counts."""

        def on_refreshed() -> None:
            self.counters.reset()
            on_done()

        self._next_gateways_ns = 0
        self.refresh(on_refreshed, with_commands=True)

    def commands_per_second(self) -> int:
        """The rate of commands in the whole cluster."""
        own = self._node.stats.counters.distinct_operations_per_second()
        of_members = sum(self.members[member].commands_per_second for member in self.responding)
        return max(0, own + of_members + sum(self._gateway_rates.values()))

    def _schedule_round(self) -> None:
        self._is_busy = True
        if self._node.clock.monotonic_ns() >= self._next_round_ns:
            self._ask_members()
        else:
            self._node.registry.timers.at(self._next_round_ns, self._ask_members)

    def _ask_members(self) -> None:
        node = self._node
        callers = self._waiting
        with_commands = self._wants_commands
        self._waiting = []
        self._wants_commands = False
        now_ns = node.clock.monotonic_ns()
        self._next_round_ns = now_ns + MIN_ROUND_GAP_NS
        asks_gateways = now_ns >= self._next_gateways_ns
        if asks_gateways:
            self._next_gateways_ns = now_ns + max(MIN_GATEWAYS_GAP_NS, len(self._gateway_rates) * GAP_PER_GATEWAY_NS)
        reachable = node.network.members.reachable()
        awaited = [member for member in reachable if member not in self._late]

        def on_members(answers: dict[NodeId, Figures]) -> None:
            self._late.update(awaited)
            self._on_members(answers)
            self.responding = [*answers]
            pause_ns = max((figures.pause_ns for figures in answers.values()), default=0)
            self._next_round_ns = max(self._next_round_ns, node.clock.monotonic_ns() + pause_ns)
            self.counters.add(node.id, node_figures(node, with_commands))
            if asks_gateways:
                # They are asked so rarely that a later caller could not get their statistics by command.
                ask_other_gateways(node, FIGURES, True, self.responding, partial(self._on_gateways, callers))
            else:
                self._finish(callers)

        for member in sorted(self._late.intersection(reachable) - self._probed):
            self._probed.add(member)
            node.network.queries.ask(FIGURES, with_commands, [member], partial(self._on_probed, member))
        node.network.queries.ask(FIGURES, with_commands, awaited, on_members)

    def _on_probed(self, member: NodeId, answers: dict[NodeId, Figures]) -> None:
        self._probed.discard(member)
        self._on_members(answers)

    def _on_members(self, answers: dict[NodeId, Figures]) -> None:
        self._late.difference_update(answers)
        self.members |= answers
        for member, figures in answers.items():
            self.counters.add(member, figures)

    def _on_gateways(self, callers: list[Callable[[], None]], answers: dict[NodeId, Figures]) -> None:
        self._gateway_rates = {gateway: figures.commands_per_second for gateway, figures in answers.items()}
        for gateway, figures in answers.items():
            self.counters.add(gateway, figures)
        self._finish(callers)

    def _finish(self, callers: list[Callable[[], None]]) -> None:
        current = self._node.config.metadata.nodes
        self.members = {member: figures for member, figures in self.members.items() if member in current}
        self.responding = [member for member in self.responding if member in current]
        self._late.intersection_update(current)
        for on_done in callers:
            on_done()
        self._is_busy = False
        if self._waiting:
            self._schedule_round()
