"""The cluster's counters, as one gateway has observed them.

A plain sum over the nodes would fall whenever one restarts, leaves or fails to answer. Monitoring systems take a
falling counter for a restart, and then draw its whole value as a burst of traffic. So each report adds only its
increase since the same node's last report.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Hashable, Mapping

from redraft.features.monitoring.cluster_info.figures import Figures
from redraft.ids import NodeId
from redraft.node.stats.command_stats import CommandCounts

MAX_NODES = 1024
"""The last reports of this many nodes are remembered. Each start of a gateway is a new node."""


class _LastReport:
    """What has been counted of one epoch of a node."""

    def __init__(self, epoch: str) -> None:
        self.epoch = epoch
        self.commands: dict[str, CommandCounts] = {}
        self._counts: dict[Hashable, Mapping[str, int]] = {}

    def advance(self, group: Hashable, counts: Mapping[str, int]) -> Counter[str]:
        """Remember a group of counts, and return their increase."""
        increase = Counter(counts)
        increase.subtract(self._counts.get(group, {}))
        self._counts[group] = counts
        return increase


class ClusterCounters:
    """The sums of all nodes' counters."""

    def __init__(self) -> None:
        self.fields = Counter[str]()
        """By the name of their INFO field."""
        self.errors = Counter[str]()
        self.commands: dict[str, CommandCounts] = {}
        self._last: dict[NodeId, _LastReport] = {}
        """The node that has reported longest ago is first."""

    def add(self, node: NodeId, figures: Figures) -> None:
        """Count what a node has done since its last report."""
        last = self._last.pop(node, None)
        if last is None or last.epoch != figures.epoch:
            last = _LastReport(figures.epoch)
        self._last[node] = last
        if len(self._last) > MAX_NODES:
            del self._last[next(iter(self._last))]

        self.fields.update(last.advance("fields", figures.counters))
        self.errors.update(last.advance("errors", figures.errors))
        for replica in figures.replicas:
            counts = {"expired_keys": replica.keys.expired, "expired_subkeys": replica.keys.expired_fields}
            increase = last.advance(replica.keys.shard, counts)
            if replica.is_leader:  # every replica deletes an expired key
                self.fields.update(+increase)  # a replica that was rebuilt counts from zero
        for current in figures.commands or ():
            name = current.name
            added = current - last.commands[name] if name in last.commands else current
            self.commands[name] = self.commands[name] + added if name in self.commands else added
            last.commands[name] = current

    def reset(self) -> None:
        """Begin again at zero, from the nodes' last reports."""
        self.fields.clear()
        self.errors.clear()
        self.commands.clear()
