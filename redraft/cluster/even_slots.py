"""Which slots shall go from which shard to which, so that all shards have about as many keys, or as much of
something else that slots are weighed by: a pure function.

The goals, in order of priority:

1. no shard has more than `NEAR` of its share too much or too little, as far as slots can be divided so;
2. as few keys move as that takes: a shard gives only what exceeds its share, and one that has less gives nothing;
3. slots that lie side by side stay so: a shard gives from one end of what it has, the one nearer to the taker's.

Where there are fewer keys than slots, the slots themselves count: keys that are still to come will spread over these.
"""

from __future__ import annotations

from collections.abc import Mapping
from itertools import dropwhile
from typing import NamedTuple

from redraft.ids import SLOT_COUNT, GroupId
from redraft.slots import SlotRanges, in_ranges, ranges_of

NEAR = 0.02
"""As redis-cli --cluster rebalance has it (--cluster-threshold)."""


class SlotPlan(NamedTuple):
    """Slots that are to be moved."""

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
    within: float = NEAR,
) -> list[SlotPlan]:
    """What to move, given the slots of each shard and the keys of each slot that has any. With `weights`, these are
    evened out instead of keys. A shard may miss its share by the fraction `within`. O(slots · shards).

    >>> plan({GroupId(1): ((0, 99),), GroupId(2): ()}, {}, by_slots=True)
    [SlotPlan(slots=((50, 99),), source=1, to=2, keys=0)]
    """
    slots = {group: sorted(in_ranges(ranges)) for group, ranges in owned.items()}
    spares_weightless = weights is not None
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
        given = _give(slots[source], slots[to], weights, min(loads[source] - share, share - loads[to]), near)
        if spares_weightless:  # they may have many keys, and moving these would win nothing
            given = list(dropwhile(lambda slot: not weights.get(slot), given))
        moved = sum(weights.get(slot, 0) for slot in given)
        if not moved:  # one slot alone has more than a share: the others divide what is left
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


def _give(source: list[int], to: list[int], weights: Mapping[int, int], wanted: float, near: float) -> list[int]:
    """Slots of one shard that weigh about what is wanted, from the end that is nearer to the other's slots."""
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
