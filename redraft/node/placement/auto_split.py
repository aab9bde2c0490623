"""Splits shards that exceed a size limit (`auto-split`) or a load limit (`auto-split-load`), or that keep data or load
from spreading over the nodes (`auto-spread`, `cluster.spreading`).

A shard's leader monitors its memory and command rate, and requests a split as `redraft split` does. The cluster splits
one shard at a time, and only while no migration is running. Both halves end up well below the limit, which prevents
oscillation.

High load must be sustained. Near the end of the observation period, the leader samples load by slot and picks the
boundary that halves it. A shard dominated by one hot slot is not split, since that would not help.

For `auto-spread`, only the leaders of large shards ask for the other shards' figures, so a small database pays nothing.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Mapping, Sequence
from functools import partial
from itertools import accumulate

from msgspec import structs

from redraft.cluster.slot_moves import SplitShard, into_parts
from redraft.cluster.spreading import overloaded_shards, shard_to_split
from redraft.errors import CommandError
from redraft.ids import GroupId
from redraft.levels import CLUSTER_SETTINGS, MOVES
from redraft.node.core import NodeCore
from redraft.node.placement.shard_survey import ShardFigures, ShardSurvey, bytes_by_slot
from redraft.node.placement.traffic_survey import TrafficSurvey
from redraft.node.sessions.incremental import Steps
from redraft.node.shards.context import ShardContext
from redraft.shard.executor import Executor
from redraft.shard.slot_figures import SlotStats
from redraft.slots import in_ranges, ranges_of

log = logging.getLogger("redraft.cluster")

CHECK_INTERVAL_TICKS = 100
"""Raft ticks between two checks of the shards."""
OVERLOADED_CHECKS = 6
"""Consecutive overloaded checks before a shard is split: 30 seconds at the default `heartbeat-interval`."""
MAX_LOAD_FRACTION = 0.8
"""A shard is not split if one half would get more than this fraction of the load or data."""
SATURATED_SHARE = 0.8
"""A node is saturated if its event loop works for this share of the time."""
INDEXED_KEYS = 500
"""Keys that one step adds to the slot index."""


class Load:
    """Load tracking state for one shard."""

    def __init__(self) -> None:
        self.commands = 0
        """The shard's command count at the last check."""
        self.overloaded_checks = 0
        """Number of consecutive overloaded checks."""
        self.sample: SlotStats | None = None
        """The load by slot, sampled during the last of those checks."""

    def end_sample(self, executor: Executor) -> SlotStats | None:
        """Stop sampling, and return the sample if there is one."""
        sample, self.sample = self.sample, None
        if sample is not None and executor.slots is sample:
            executor.slots = None
        return sample


class AutoSplit:
    """Splits the shards that this node leads when they are too large or too busy."""

    def __init__(self, node: NodeCore[ShardContext]) -> None:
        self._node = node
        self._proposals = node.network.proposals
        node.scheduler.every(CHECK_INTERVAL_TICKS, self.tick)
        self._checked_ms = 0
        self._loads: dict[GroupId, Load] = {}
        self._survey = ShardSurvey(node)
        self._traffic = TrafficSurvey(node)
        self._is_measuring = False
        self._overloaded: set[GroupId] = set()
        """The large shards that saturated this node at the last survey, with load that a split would move."""
        self._work = 0, 0

    def tick(self) -> None:
        """Check whether a locally led shard should be split."""
        node, table = self._node, self._node.config.metadata
        now_ms = node.monotonic_ms()
        passed_ms, self._checked_ms = now_ms - self._checked_ms, now_ms
        has_limits = node.settings.auto_split or node.settings.auto_split_load or self._overloaded or self._loads
        for shard_ctx in node.shards if has_limits else ():
            if (record := table.shards.get(shard_ctx.shard.group)) is not None:
                slots = sorted(in_ranges(record.slots))
                parts = self._split_by_size(shard_ctx, slots) or self._split_by_load(shard_ctx, slots, passed_ms)
                self._split(shard_ctx, parts)
        self._overloaded.clear()
        self._traffic.expire()
        if node.settings.auto_spread and self._may_spread() and any(map(self._is_large, node.shards)):
            self._survey.ask(partial(self._on_figures, table.version))

    def _may_split(self) -> bool:
        table = self._node.config.metadata
        return not (table.level < MOVES or table.moves or table.recovery or self._proposals.pending())

    def _split(self, shard_ctx: ShardContext, parts: Sequence[list[int]] | None) -> None:
        if parts is not None and parts[1] and self._may_split():
            group, last_move = shard_ctx.shard.group, self._node.config.metadata.last_move
            self._loads.pop(group, Load()).end_sample(shard_ctx.shard.executor)
            change = SplitShard(group, (ranges_of(parts[1]),), last_move, is_automatic=True)
            self._proposals.propose(change, self._on_decided)

    def _may_spread(self) -> bool:
        """Whether the cluster has nodes to spread over, and is not busy with a fault or another change."""
        node, table = self._node, self._node.config.metadata
        if len(table.nodes) < 2 or table.level < CLUSTER_SETTINGS or not node.settings.auto_rebalance:
            return False
        if not node.is_sharded() and self._keeps_single_shard():
            return False
        is_changing = self._is_measuring or table.leaving() or any(each.leaving for each in table.shards.values())
        return not is_changing and self._may_split() and all(map(node.network.members.is_reachable, table.nodes))

    def _keeps_single_shard(self) -> bool:
        """Whether a second shard would end the order of SCAN, or bring CROSSSLOT errors."""
        return self._node.settings.scan_order == "key" or self._node.settings.redirect == "moved"

    def _is_large(self, shard_ctx: ShardContext) -> bool:
        limit = self._node.settings.auto_spread
        return shard_ctx.is_effective_leader() and 0 < limit < shard_ctx.shard.keyspace.memory_bytes()

    def _on_figures(self, version: int, figures: ShardFigures) -> None:
        node, table = self._node, self._node.config.metadata
        if table.version != version or figures.sizes.keys() != table.listed_shards().keys() or self._is_measuring:
            return
        large = {each.shard.group: each for each in node.shards if self._is_large(each)}
        if self._is_saturated() and (overloaded := overloaded_shards(table, figures.rates) & large.keys()):
            self._traffic.ask(partial(self._overloaded.update, overloaded))
        group = shard_to_split(table, figures.sizes, node.settings.auto_spread, figures.indivisible)
        if group is not None and group in large:
            node.clients.incremental.start(self._split_for_room(large[group]), lambda _: None)

    def _is_saturated(self) -> bool:
        """Whether this node has been saturated since the last call."""
        before, self._work = self._work, (self._node.monotonic_ms() * 1000, self._node.stats.counters.tick_us)
        passed_us, worked_us = (now - then for now, then in zip(self._work, before, strict=True))
        return worked_us > SATURATED_SHARE * passed_us

    def _split_for_room(self, shard_ctx: ShardContext) -> Steps:
        """Halve a shard's data. Its slots may differ widely in size, because of hash tags and large values."""
        node, shard, table = self._node, shard_ctx.shard, self._node.config.metadata
        keyspace, self._is_measuring = shard.keyspace, True
        try:
            while keyspace is shard.keyspace and keyspace.prepare_slots(INDEXED_KEYS):
                yield
            sizes = yield from bytes_by_slot(node, shard_ctx)
        finally:
            self._is_measuring = False
        if table is not node.config.metadata or not self._is_large(shard_ctx):
            return
        if (parts := halves(sorted(in_ranges(table.shards[shard.group].slots)), sizes)) is None:
            self._survey.indivisible[shard.group] = keyspace.memory_bytes()
            log.warning("shard %d cannot be spread over more nodes, because one slot has most of its data", shard.group)
        else:
            log.info("moving half of the data of shard %d to another shard, to spread it over the nodes", shard.group)
            self._split(shard_ctx, parts)

    def check_merge(self, to: GroupId, emptied: GroupId, on_done: Callable[[str], None]) -> None:
        """Pass `on_done` the option that would split the merged shard again, or an empty string, in a later tick."""
        node = self._node
        settings, table = node.settings, node.config.metadata

        def decide(figures: ShardFigures) -> str:
            sizes = figures.max_sizes | figures.sizes
            sizes[to] = sizes.get(to, 0) + sizes.pop(emptied, 0)
            merged = structs.replace(table, shards={g: each for g, each in table.shards.items() if g != emptied})
            stays_whole = len(merged.listed_shards()) == 1 and self._keeps_single_shard()
            spreads = settings.auto_spread and settings.auto_rebalance and not stays_whole
            if spreads and shard_to_split(merged, sizes, settings.auto_spread, figures.indivisible) == to:
                return "auto-spread"
            min_size = figures.sizes.get(to, 0) + figures.sizes.get(emptied, 0)
            return "auto-split" if 0 < settings.auto_split < min_size else ""

        node.registry.timers.at(
            node.clock.monotonic_ns(), lambda: self._survey.ask(lambda found: on_done(decide(found)))
        )

    def _split_by_size(self, shard_ctx: ShardContext, slots: list[int]) -> Sequence[list[int]] | None:
        """Return the slot halves of an oversized shard, or None. Waits until migrated keys are deleted, since they
        still count as memory."""
        limit, keyspace = self._node.settings.auto_split, shard_ctx.shard.keyspace
        if not limit or not shard_ctx.is_effective_leader() or keyspace.hidden() or keyspace.memory_bytes() <= limit:
            return None
        log.info(
            "shard %d exceeds auto-split (%d bytes); moving half of its slots to another shard",
            shard_ctx.shard.group,
            limit,
        )
        return into_parts(slots, 2)

    def _split_by_load(self, shard_ctx: ShardContext, slots: list[int], passed_ms: int) -> Sequence[list[int]] | None:
        """Return the slot halves of an overloaded shard, or None."""
        limit, executor = self._node.settings.auto_split_load, shard_ctx.shard.executor
        load = self._loads.setdefault(shard_ctx.shard.group, Load())
        if not (is_saturating := shard_ctx.shard.group in self._overloaded) and not limit:
            del self._loads[shard_ctx.shard.group]  # sampling is still stopped below
        done, load.commands = executor.commands - load.commands, executor.commands
        is_busy = (is_saturating or done * 1000 > limit * passed_ms > 0) and shard_ctx.is_effective_leader()
        load.overloaded_checks = load.overloaded_checks + 1 if is_busy else 0
        sample = load.end_sample(executor)
        if load.overloaded_checks == OVERLOADED_CHECKS - 1 and executor.slots is None:
            load.sample = executor.slots = SlotStats()
        if load.overloaded_checks < OVERLOADED_CHECKS:
            return None
        load.overloaded_checks = 0
        stats = sample or executor.slots
        parts = halves(slots, {slot: each.nanoseconds for slot, each in stats.by_slot.items()} if stats else {})
        why = "saturates its leader" if is_saturating else f"exceeds auto-split-load ({limit} commands per second)"
        if parts is None:
            log.warning(
                "shard %d %s; not splitting it, because one slot has most of the load", shard_ctx.shard.group, why
            )
        else:
            log.info("shard %d %s; moving half of the load to another shard", shard_ctx.shard.group, why)
        return parts

    @staticmethod
    def _on_decided(error: CommandError | None) -> None:
        if error is not None:
            log.info("automatic shard split failed: %s", error)


def halves(slots: list[int], weights: Mapping[int, int]) -> tuple[list[int], list[int]] | None:
    """Divide slots into two halves of similar weight; None if one half would dominate."""
    spent = list(accumulate(weights.get(slot, 0) for slot in slots))
    if not spent or not spent[-1]:
        return None
    end = min(range(1, len(slots) + 1), key=lambda position: abs(2 * spent[position - 1] - spent[-1]))
    part = spent[end - 1] / spent[-1]
    return None if max(part, 1 - part) > MAX_LOAD_FRACTION else (slots[:end], slots[end:])
