"""Gives the nodes different, tiny value cache budgets and pages, which change at every restart and through CONFIG SET.

Each change also decides anew whether the disk counts as slow, in which case background jobs prefetch the cold values.
With `spills_keys`, it also draws a tiny limit for the keys.
"""

from __future__ import annotations

from collections import Counter
from typing import TYPE_CHECKING

from redraft.assembly.node import FullNode
from redraft.keyspace.cache.value_cache import NO_LIMIT
from sim.machines.events import SECOND
from sim.runs.profiles import parameter
from sim.runs.recurring_events import RecurringEvents
from sim.workloads.single_request import SingleRequest

if TYPE_CHECKING:
    from sim.faults.chaos import Chaos
    from sim.machines.machine import Machine
    from sim.workloads.clients import Clients

AUTO = 0
"""The default setting, which no simulated data set exceeds."""
BUDGETS = (1, 1, 200, 600, 2000, 8000, 30_000, AUTO)
SLOW_READ_SHARE = 0.6
PAGED_VALUE_SIZES = (1, 1, 30, 100, 400, 2000, 1 << 20)
KEY_LIMITS = (1, 1, 1, 500, 2000, 10_000, NO_LIMIT, NO_LIMIT)
PAGE_SIZES = (64, 64, 64, 100, 256)


class CacheBudgets(RecurringEvents):
    """Draws the budgets of one run, and counts their effects."""

    is_fault = False

    def __init__(self, clients: Clients, chaos: Chaos, *, spills_keys: bool) -> None:
        super().__init__(clients, chaos, "resize_cache", 1.0, 8 * SECOND)
        self._page_random = clients.cluster.random("pages")
        self._key_random = clients.cluster.random("key limits") if spills_keys else None
        self._counts: Counter[str] = Counter()

    def draw(self) -> int:
        """Return a value for `value-cache-size`."""
        return self._random.choice(BUDGETS)

    def draw_page_sizes(self) -> dict[str, int]:
        """Return values for `paged-value-size` and `page-size`."""
        choice = self._page_random.choice
        return {
            "paged_value_size": choice(parameter("paged_value_sizes", PAGED_VALUE_SIZES)),
            "page_size": choice(PAGE_SIZES),
        }

    def draw_read_speed(self, machine: Machine) -> None:
        """Choose between prefetching and reading on the event loop."""
        machine.node.memory.prefetcher.latency.forced = self._random.random() < SLOW_READ_SHARE

    def draw_key_limit(self, machine: Machine) -> None:
        """Choose how many keys a node may keep in memory."""
        if self._key_random is not None:
            totals = machine.node.memory.value_cache.keys
            totals.max_limit_bytes = self._key_random.choice(parameter("key_limits", KEY_LIMITS))
            machine.node.memory.guard.reset()

    def happen(self, machine: Machine) -> bool:
        self.draw_key_limit(machine)
        self.draw_read_speed(machine)
        budget = self.draw() or "auto"
        SingleRequest(self._cluster, machine, ("CONFIG", "SET", "value-cache-size", budget))
        for name, size in self.draw_page_sizes().items():
            machine.node.settings.set_many([(name.replace("_", "-").encode(), b"%d" % size)])
        self._cluster.note_event(machine, f"CHAOS value-cache-size {budget}")
        return True

    def on_closed(self, machine: Machine) -> None:
        """Keep the counts of a process that has exited."""
        self._counts += _counts_of(machine.node)

    def counts(self) -> dict[str, int]:
        """The cold reads, unloads and write stalls of all processes so far."""
        return dict(sum([_counts_of(machine.node) for machine in self._cluster.up()], self._counts))


def _counts_of(node: FullNode) -> Counter[str]:
    cache = node.memory.value_cache
    counts = {"cold reads": cache.misses, "unloads": cache.unloads, "write stalls": node.stats.counters.write_stalls}
    return Counter(
        counts | {"page reads": cache.pages.reads, "page writes": cache.pages.writes, "spills": cache.keys.spills}
    )
