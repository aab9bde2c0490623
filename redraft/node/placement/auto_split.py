"""Dividing shards that have grown too large (`auto-split`), or have too much to do (`auto-split-load`).

Whoever leads a shard sees what its keys take and what is asked of it, and has some of its slots go to another shard,
as `redraft split` does. The whole cluster splits one shard at a time, and only while no slots move: each part is well
below the limit then, so nothing goes to and fro.

Load comes and goes, so it must last. Towards the end of that time the leader measures the work by slot, and divides the
shard so that each part gets half of it. A single slot cannot be divided: if most of the work is for one, nothing would
be won.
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
"""A shard is split after this many checks in a row have found too much load: a minute."""
MOST_OF_IT = 0.8
"""A shard is not divided if one part would have more of the load than this."""


class Load:
    """The load on a shard since it was first checked."""

    def __init__(self) -> None:
        self.commands = 0
        """How many commands it had executed at the last check."""
        self.busy_looks = 0
        """How many checks in a row have found too much load."""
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
        """A Raft tick: see now and then whether a shard that is led here is to be divided."""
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
        """How a shard is to be divided whose keys take too much. Keys that have left take memory until they are
        deleted, so nothing is decided before that."""
        limit, keyspace = self._node.settings.auto_split, side.shard.keyspace
        if not limit or not side.is_in_charge() or keyspace.hidden() or keyspace.memory_bytes() <= limit:
            return None
        log.info("shard %d has more than %d bytes: half of its slots go to another", side.shard.group, limit)
        return into_parts(slots, 2)

    def _parts_of_busy(self, side: Side, slots: list[int], passed_ms: int) -> Sequence[list[int]] | None:
        """How a shard is to be divided that has too much to do."""
        limit, executor = self._node.settings.auto_split_load, side.shard.executor
        load = self._loads.setdefault(side.shard.group, Load())
        if not limit:
            del self._loads[side.shard.group]  # this check still ends its sample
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
        text = "shard %d executes more than %d commands a second"
        if parts is None:
            log.warning(text + ", most of them for one slot: it cannot be divided", side.shard.group, limit)
        else:
            log.info(text + ": half of them go to another", side.shard.group, limit)
        return parts

    @staticmethod
    def _on_decided(error: CommandError | None) -> None:
        if error is not None:
            log.info("the shard is not divided: %s", error)


def halves(slots: list[int], figures: Mapping[int, SlotFigure]) -> tuple[list[int], list[int]] | None:
    """Slots in two parts for which about as much time was spent; None if one would have most of it."""
    spent = list(accumulate(figures[slot].nanoseconds if slot in figures else 0 for slot in slots))
    if not spent or not spent[-1]:
        return None
    end = min(range(1, len(slots) + 1), key=lambda place: abs(2 * spent[place - 1] - spent[-1]))
    part = spent[end - 1] / spent[-1]
    return None if max(part, 1 - part) > MOST_OF_IT else (slots[:end], slots[end:])
