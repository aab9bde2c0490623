"""Geometry of the slot map: over the slots that it owns, each shard has a bar as high as its size or load."""

from __future__ import annotations

from collections.abc import Sequence
from typing import NamedTuple

from redraft.cluster.view import ShardSummary
from redraft.http.plots import Axis, Tick, format_quantity, value_axis
from redraft.ids import SLOT_COUNT

MIN_HEIGHT = 2
"""In percent; keeps an empty shard visible."""
MIN_LABELLED_SLOTS = SLOT_COUNT // 16
"""A narrower range has no room for its shard's ID."""
SLOT_TICKS = [Tick(25 * at, str(min(SLOT_COUNT * at // 4, SLOT_COUNT - 1))) for at in range(5)]


class Bar(NamedTuple):
    """One shard in the slot map."""

    shard: ShardSummary
    value: str
    path: str
    column: str
    """The same ranges at full height, which show the shard's state and tooltip."""


class SlotMap(NamedTuple):
    """The slot map for one measure."""

    title: str
    subtitle: str
    slots: list[Tick]
    axis: Axis
    bars: list[Bar]
    labels: list[Tick]
    highest: Bar | None


def slot_maps(shards: Sequence[ShardSummary]) -> list[SlotMap]:
    """Lay out the maps by size and by load."""
    owners = [shard for shard in shards if shard.slots]
    return [
        _slot_map("Size", "per shard", "B", [(each, each.size_bytes) for each in owners]),
        _slot_map("Load", "commands per second and shard", "", [(each, each.commands_per_second) for each in owners]),
    ]


def _slot_map(title: str, subtitle: str, unit: str, values: list[tuple[ShardSummary, float | None]]) -> SlotMap:
    peak = max((value or 0 for _, value in values), default=0)
    axis = value_axis(peak, unit)
    bars, highest = [], None
    for shard, value in values:
        top = min(axis.position(value or 0), 100 - MIN_HEIGHT)
        text = "unknown" if value is None else format_quantity(value, unit)
        bars.append(Bar(shard, text, _rectangles(shard, top), _rectangles(shard, 0)))
        if value and value == peak:
            highest = bars[-1]
    labels = [
        Tick(_position((first + last + 1) / 2), str(shard.id))
        for shard, _ in values
        for first, last in shard.slots
        if last + 1 - first >= MIN_LABELLED_SLOTS
    ]
    return SlotMap(title, subtitle, SLOT_TICKS, axis, bars, labels, highest)


def _rectangles(shard: ShardSummary, top: float) -> str:
    return "".join(f"M{_position(first)},100V{top:.1f}H{_position(last + 1)}V100z" for first, last in shard.slots)


def _position(slot: float) -> float:
    return round(100 * slot / SLOT_COUNT, 3)
