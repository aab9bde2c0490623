"""Plans slot migrations that balance shards by key count or another per-slot weight.

The goals, in order of priority:

1. Every shard is within `TOLERANCE` of the mean load, as far as slot granularity allows.
2. As few keys as possible move: a shard gives up only its excess over the mean.
3. Ranges stay contiguous: a shard gives slots from the end nearest to the destination's.

With fewer keys than slots, slot counts are balanced instead, since future keys will spread evenly over slots.
"""

from __future__ import annotations

from collections.abc import Mapping
from itertools import dropwhile
from typing import NamedTuple

from redraft.ids import SLOT_COUNT, GroupId
from redraft.slots import SlotRanges, in_ranges, ranges_of

TOLERANCE = 0.02
"""Tolerated imbalance. Matches the default --cluster-threshold of redis-cli --cluster rebalance."""


class SlotPlan(NamedTuple):
    """One planned slot migration."""

    slots: SlotRanges
    source: GroupId
    to: GroupId
    keys: int


def plan(
    owned: Mapping[GroupId, SlotRanges],
    keys: Mapping[int, int],
    *,
    by_slots: bool = False,
    weights: Mapping[int, int] | None = None,
    within: float = TOLERANCE,
) -> list[SlotPlan]:
    """Plan migrations from each shard's slots and the key count of each non-empty slot. O(slots · shards).

    `weights`, if given, are balanced instead of key counts. `within` is the tolerated relative imbalance.

    >>> plan({GroupId(1): ((0, 99),), GroupId(2): ()}, {}, by_slots=True)
    [SlotPlan(slots=((50, 99),), source=1, to=2, keys=0)]
    """
    slots = {group: sorted(in_ranges(ranges)) for group, ranges in owned.items()}
    skips_zero_weight = weights is not None
    if weights is None:
        weights = dict.fromkeys(range(SLOT_COUNT), 1) if by_slots or sum(keys.values()) < SLOT_COUNT else keys
    loads = {group: sum(weights.get(slot, 0) for slot in each) for group, each in slots.items()}
    while loads:
        share = sum(loads.values()) / len(loads)
        near = max(within * share, 1)
        source = max(loads, key=lambda group: (loads[group], -group))
        to = min(loads, key=lambda group: (loads[group], group))
        if loads[source] <= share + near and loads[to] >= share - near:
            break
        given = _pick_slots(slots[source], slots[to], weights, min(loads[source] - share, share - loads[to]), near)
        if skips_zero_weight:  # zero-weight slots may hold many keys, and moving them gains nothing
            given = list(dropwhile(lambda slot: not weights.get(slot), given))
        moved = sum(weights.get(slot, 0) for slot in given)
        if not moved:  # a single slot exceeds the mean load, so balance the other shards
            del loads[source]
            continue
        loads[source] -= moved
        loads[to] += moved
        slots[source] = sorted({*slots[source]} - {*given})
        slots[to] = sorted([*slots[to], *given])
    moves = ((source, to, in_ranges(owned[source]) & {*slots[to]}) for source in owned for to in owned if to != source)
    return [
        SlotPlan(ranges_of(each), source, to, sum(keys.get(slot, 0) for slot in each))
        for source, to, each in moves
        if each
    ]


def _pick_slots(source: list[int], to: list[int], weights: Mapping[int, int], wanted: float, near: float) -> list[int]:
    """Pick source slots with a total weight near `wanted`, from the end nearest to the destination's slots."""
    is_behind = not to or to[0] > source[0]
    given = []
    for slot in reversed(source) if is_behind else source:
        weight = weights.get(slot, 0)
        if weight / 2 < wanted:
            given.append(slot)
            wanted -= weight
        elif wanted <= near:
            break
    return given
