"""The slot planner balances key counts across shards with minimal movement."""

from __future__ import annotations

from random import Random

import pytest

from redraft.cluster.even_slots import TOLERANCE, SlotPlan, plan
from redraft.cluster.records import ALL_SLOTS, slot_ranges
from redraft.ids import SLOT_COUNT, GroupId
from redraft.slots import SlotRanges, in_ranges, ranges_of

Owned = dict[GroupId, SlotRanges]


def owned_by(*ranges: SlotRanges) -> Owned:
    return {GroupId(number): each for number, each in enumerate(ranges, 1)}


def after(owned: Owned, steps: list[SlotPlan]) -> dict[GroupId, set[int]]:
    """Return each shard's slots after applying the plan."""
    slots = {group: {*in_ranges(ranges)} for group, ranges in owned.items()}
    for step in steps:
        moved = in_ranges(step.slots)
        assert moved <= slots[step.source]
        slots[step.source] -= moved
        slots[step.to] |= moved
    return slots


def test_balanced_shards_need_no_migration() -> None:
    assert plan(owned_by(*((each,) for each in slot_ranges(3))), {}) == []
    assert plan(owned_by(ALL_SLOTS), {}) == []


def test_a_new_shard_receives_slots_from_all_others() -> None:
    owned = owned_by(*((each,) for each in slot_ranges(3)), ())
    steps = plan(owned, {})
    assert [step.to for step in steps] == [4, 4, 4]
    assert {len(slots) for slots in after(owned, steps).values()} == {4096}
    assert all(len(step.slots) == 1 for step in steps), "what lies side by side stays so"


def test_slot_counts_are_balanced_on_request_or_when_keys_are_few() -> None:
    halves = owned_by(((0, 8191),), ((8192, 16383),))
    few, many = dict.fromkeys(range(100), 1), dict.fromkeys(range(8192), 3)
    assert plan(halves, few) == []
    assert plan(halves, many, by_slots=True) == []
    (step,) = plan(halves, many)
    assert step == SlotPlan(((4096, 8191),), GroupId(1), GroupId(2), 3 * 4096)


@pytest.mark.slow(quick_cases=9)
@pytest.mark.parametrize("seed", range(20))
def test_key_counts_are_balanced_with_minimal_movement(seed: int) -> None:
    random = Random(seed)
    shards = random.randint(2, 7)
    cuts = sorted(random.sample(range(1, SLOT_COUNT), shards - 1))
    owned = owned_by(*(((first, last - 1),) for first, last in zip([0, *cuts], [*cuts, SLOT_COUNT], strict=True)))
    keys = {slot: random.randint(0, 40) for slot in range(SLOT_COUNT)}
    steps = plan(owned, keys)
    loads = [sum(keys[slot] for slot in slots) for slots in after(owned, steps).values()]
    share = sum(loads) / shards
    assert all(abs(load - share) <= TOLERANCE * share for load in loads)
    too_much = sum(max(0, sum(keys[slot] for slot in in_ranges(ranges)) - share) for ranges in owned.values())
    assert sum(step.keys for step in steps) <= too_much + 40 * shards
    assert len(steps) < 2 * shards


def test_an_oversized_slot_stays_and_the_other_slots_move_away() -> None:
    owned = owned_by(((0, 8191),), ((8192, 12000),), ((12001, 16383),))
    keys = {**dict.fromkeys(range(SLOT_COUNT), 1), 5: 100_000}
    slots = after(owned, plan(owned, keys))
    assert 5 in slots[GroupId(1)]
    assert abs(len(slots[GroupId(2)]) - len(slots[GroupId(3)])) <= 2 * TOLERANCE * SLOT_COUNT
    assert ranges_of(slot for each in slots.values() for slot in each) == ALL_SLOTS
