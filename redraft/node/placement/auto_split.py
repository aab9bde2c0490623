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
from redraft.node.base.state import NodeState
from redraft.node.peers.metadata_proposals import ConfigChanges
from redraft.node.shards.context import Side
from redraft.shard.slot_figures import SlotFigure, SlotFigures
from redraft.slots import in_ranges, ranges_of

log = logging.getLogger("redraft.cluster")

LOOK_TICKS = 100
"""Raft ticks between two checks of the shards."""
BUSY_LOOKS = 6
"""Consecutive overloaded checks before a shard is split (one minute)."""
MOST_OF_IT = 0.8
"""A shard is not split if one half would get more than this fraction of the load."""


class Load:
    """Load tracking state for one shard."""

    def __init__(self) -> None:
        self.commands = 0
        """The shard's command count at the last check."""
        self.busy_looks = 0
        """Number of consecutive overloaded checks."""
        self.sample: SlotFigures | None = None
        """The load by slot, sampled during the last of those checks."""


class Splitting:
    """Splits the shards that this node leads when they are too large or too busy."""

    def __init__(self, node: NodeState[Side], changes: ConfigChanges) -> None:
        self._node = node
        self._changes = changes
        self._ticks = 0
        self._looked_ms = 0
        self._loads: dict[GroupId, Load] = {}

    def tick(self) -> None:
        """Periodically check whether a locally led shard should be split. Called on each Raft tick."""
        node, table = self._node, self._node.config.table
        self._ticks = (self._ticks + 1) % LOOK_TICKS
        if self._ticks:
            return
        now_ms = node.monotonic_ms()
        passed_ms, self._looked_ms = now_ms - self._looked_ms, now_ms
        if not (node.settings.auto_split or node.settings.auto_split_load or self._loads):
            return
        may_ask = not (table.level < MOVES or table.moves or table.recovery or self._changes.pending())
        for side in node.sides:
            record, group = table.shards.get(side.shard.group), side.shard.group
            if record is None:
                continue
            slots = sorted(in_ranges(record.slots))
            parts = self._parts_of_large(side, slots) or self._parts_of_busy(side, slots, passed_ms)
            if may_ask and parts is not None and parts[1]:
                self._loads.pop(group, None)
                self._changes.ask(SplitShard(group, (ranges_of(parts[1]),), table.last_move), self._on_decided)
                may_ask = False

    def _parts_of_large(self, side: Side, slots: list[int]) -> Sequence[list[int]] | None:
        """Return the slot halves of an oversized shard, or None. Waits until migrated keys are deleted, since they
        still count as memory."""
        limit, keyspace = self._node.settings.auto_split, side.shard.keyspace
        if not limit or not side.is_in_charge() or keyspace.hidden() or keyspace.memory_bytes() <= limit:
            return None
        log.info(
            "shard %d exceeds auto-split (%d bytes); moving half of its slots to another shard", side.shard.group, limit
        )
        return into_parts(slots, 2)

    def _parts_of_busy(self, side: Side, slots: list[int], passed_ms: int) -> Sequence[list[int]] | None:
        """Return the slot halves of an overloaded shard, or None."""
        limit, executor = self._node.settings.auto_split_load, side.shard.executor
        load = self._loads.setdefault(side.shard.group, Load())
        if not limit:
            del self._loads[side.shard.group]  # sampling is still stopped below
        done, load.commands = executor.commands - load.commands, executor.commands
        is_busy = bool(limit) and side.is_in_charge() and done * 1000 > limit * passed_ms > 0
        load.busy_looks = load.busy_looks + 1 if is_busy else 0
        sample, load.sample = load.sample, None
        if sample is not None and executor.slots is sample:
            executor.slots = None
        if load.busy_looks == BUSY_LOOKS - 1 and executor.slots is None:
            load.sample = executor.slots = SlotFigures()
        if load.busy_looks < BUSY_LOOKS:
            return None
        load.busy_looks = 0
        figures = sample or executor.slots
        parts = None if figures is None else halves(slots, figures.by_slot)
        text = "shard %d exceeds auto-split-load (%d commands per second)"
        if parts is None:
            log.warning(text + "; not splitting it, because one slot has most of the load", side.shard.group, limit)
        else:
            log.info(text + "; moving half of the load to another shard", side.shard.group, limit)
        return parts

    @staticmethod
    def _on_decided(error: CommandError | None) -> None:
        if error is not None:
            log.info("automatic shard split failed: %s", error)


def halves(slots: list[int], figures: Mapping[int, SlotFigure]) -> tuple[list[int], list[int]] | None:
    """Divide slots into two halves of similar execution time; None if one half would dominate."""
    spent = list(accumulate(figures[slot].nanoseconds if slot in figures else 0 for slot in slots))
    if not spent or not spent[-1]:
        return None
    end = min(range(1, len(slots) + 1), key=lambda place: abs(2 * spent[place - 1] - spent[-1]))
    part = spent[end - 1] / spent[-1]
    return None if max(part, 1 - part) > MOST_OF_IT else (slots[:end], slots[end:])
