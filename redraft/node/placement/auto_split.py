"""Splits shards that exceed a size limit (`auto-split`) or a load limit (`auto-split-load`).

A shard's leader monitors its memory and command rate, and requests a split as `redraft split` does. The cluster splits
one shard at a time, and only while no migration is running. Both halves end up well below the limit, which prevents
oscillation.

High load must be sustained. Near the end of the observation period, the leader samples load by slot and picks the
boundary that halves it. A shard dominated by one hot slot is not split, since that would not help.
"""

from __future__ import annotations

import logging
from collections.abc import Mapping, Sequence
from itertools import accumulate

from redraft.cluster.slot_moves import SplitShard, into_parts
from redraft.errors import CommandError
from redraft.ids import GroupId
from redraft.levels import MOVES
from redraft.node.core import NodeCore
from redraft.node.shards.context import ShardContext
from redraft.shard.executor import Executor
from redraft.shard.slot_figures import SlotStats, SlotUsage
from redraft.slots import in_ranges, ranges_of

log = logging.getLogger("redraft.cluster")

CHECK_INTERVAL_TICKS = 100
"""Raft ticks between two checks of the shards."""
OVERLOADED_CHECKS = 6
"""Consecutive overloaded checks before a shard is split: 30 seconds at the default `heartbeat-interval`."""
MAX_LOAD_FRACTION = 0.8
"""A shard is not split if one half would get more than this fraction of the load."""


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

    def tick(self) -> None:
        """Check whether a locally led shard should be split."""
        node, table = self._node, self._node.config.metadata
        now_ms = node.monotonic_ms()
        passed_ms, self._checked_ms = now_ms - self._checked_ms, now_ms
        if not (node.settings.auto_split or node.settings.auto_split_load or self._loads):
            return
        may_propose = not (table.level < MOVES or table.moves or table.recovery or self._proposals.pending())
        for shard_ctx in node.shards:
            record, group = table.shards.get(shard_ctx.shard.group), shard_ctx.shard.group
            if record is None:
                continue
            slots = sorted(in_ranges(record.slots))
            parts = self._split_by_size(shard_ctx, slots) or self._split_by_load(shard_ctx, slots, passed_ms)
            if may_propose and parts is not None and parts[1]:
                self._loads.pop(group, Load()).end_sample(shard_ctx.shard.executor)
                self._proposals.propose(SplitShard(group, (ranges_of(parts[1]),), table.last_move), self._on_decided)
                may_propose = False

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
        if not limit:
            del self._loads[shard_ctx.shard.group]  # sampling is still stopped below
        done, load.commands = executor.commands - load.commands, executor.commands
        is_busy = bool(limit) and shard_ctx.is_effective_leader() and done * 1000 > limit * passed_ms > 0
        load.overloaded_checks = load.overloaded_checks + 1 if is_busy else 0
        sample = load.end_sample(executor)
        if load.overloaded_checks == OVERLOADED_CHECKS - 1 and executor.slots is None:
            load.sample = executor.slots = SlotStats()
        if load.overloaded_checks < OVERLOADED_CHECKS:
            return None
        load.overloaded_checks = 0
        stats = sample or executor.slots
        parts = None if stats is None else halves(slots, stats.by_slot)
        text = "shard %d exceeds auto-split-load (%d commands per second)"
        if parts is None:
            log.warning(
                text + "; not splitting it, because one slot has most of the load", shard_ctx.shard.group, limit
            )
        else:
            log.info(text + "; moving half of the load to another shard", shard_ctx.shard.group, limit)
        return parts

    @staticmethod
    def _on_decided(error: CommandError | None) -> None:
        if error is not None:
            log.info("automatic shard split failed: %s", error)


def halves(slots: list[int], stats: Mapping[int, SlotUsage]) -> tuple[list[int], list[int]] | None:
    """Divide slots into two halves of similar execution time; None if one half would dominate."""
    spent = list(accumulate(stats[slot].nanoseconds if slot in stats else 0 for slot in slots))
    if not spent or not spent[-1]:
        return None
    end = min(range(1, len(slots) + 1), key=lambda position: abs(2 * spent[position - 1] - spent[-1]))
    part = spent[end - 1] / spent[-1]
    return None if max(part, 1 - part) > MAX_LOAD_FRACTION else (slots[:end], slots[end:])
