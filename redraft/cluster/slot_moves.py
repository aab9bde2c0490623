"""Slots on their way from one shard to another, as the config table has them.

Theory. The table says which slots are to go where; the source's leader carries that out (`node.migration.task`) and tells
the table when a move is over. Who owns a slot at any moment is in the shards' own logs (`keyspace.ownership`), not
here: the table only tells whom to ask. Moves that have a shard in common are made one after the other, in the order of
their numbers; others at the same time.

Each function makes the next state of the moves, or of the shards, from the last one. A move that is made already is no
error. Invariant (`check`): no slot is in two moves, and each is still of the source that its move names.
"""

from __future__ import annotations

from collections.abc import Mapping
from itertools import pairwise

import msgspec

from redraft.errors import RedraftError
from redraft.ids import SLOT_COUNT, GroupId
from redraft.slots import SlotRanges, in_ranges, ranges_of


class RefusedError(RedraftError):
    """A change cannot be made; the message is for people."""


class SlotMove(msgspec.Struct, frozen=True, array_like=True):
    """A move that is not over."""

    slots: SlotRanges
    source: GroupId
    to: GroupId
    is_cancelled: bool = False
    """Whether it shall end without having moved anything, if that can still be."""


class MoveSlots(msgspec.Struct, frozen=True, array_like=True, tag="move"):
    """Slots are to belong to a shard, wherever they are now."""

    slots: SlotRanges
    to: GroupId
    emptied: GroupId | None = None
    """For a merge, the shard that is to give all its slots. From feature level `FRESH_PLANS` on, the table takes those
    that the shard has then, and not `slots`, which the proposer may have from an old table."""


class SplitShard(msgspec.Struct, frozen=True, array_like=True, tag="split"):
    """Slots of a shard are to go to other shards: to those that have no slots, or else to new ones."""

    group: GroupId
    parts: tuple[SlotRanges, ...]
    """What each of the others gets."""
    last_move: int
    """The highest number that any move had when this was asked for, so that asking twice splits the shard once."""
    epoch: int | None = None
    """The shard's epoch in the table by which `parts` were planned. It counts from feature level `FRESH_PLANS` on."""


class CancelMove(msgspec.Struct, frozen=True, array_like=True, tag="cancel"):
    """A move is not wanted any more."""

    move: int


class Settle(msgspec.Struct, frozen=True, array_like=True, tag="settle"):
    """After a recovery: what each shard owns from now on, whatever moves were under way."""

    slots: dict[GroupId, SlotRanges]
    epoch: int
    """Higher than all that any shard has had."""
    last_move: int
    """Higher than the number of any move."""


class Settled(msgspec.Struct, frozen=True, array_like=True, tag="settled"):
    """All shards' logs say what `Settle` does."""


class EndMove(msgspec.Struct, frozen=True, array_like=True, tag="end"):
    """A move is over. Only the leader of its source knows."""

    move: int
    is_done: bool
    """Whether the slots are the other shard's now; else all is as it was."""
    keys: int = 0
    """How many keys were copied; a key that was copied again after a change counts again."""
    size_bytes: int = 0
    pause_us: int = 0
    """How long commands for these slots have waited."""
    attempts: int = 0
    began_ms: int = 0
    """When the source's leader began with it, by its clock."""
    ended_ms: int = 0


class EndedMove(msgspec.Struct, frozen=True, array_like=True):
    """A move that is over, as people are told of it."""

    move: SlotMove
    end: EndMove


HAVE_BEGUN = "slots have begun to move meanwhile: look again, and say it again"
"""The refusal of a split whose `last_move` or `epoch` is out of date."""
IS_DIVIDED = "is divided so already"
"""Part of the refusal of a split that repeats one that is over (`last_split`)."""
Moves = Mapping[int, SlotMove]
"""The moves under way, by their numbers."""


def begin(moves: Moves, last: int, change: MoveSlots, owned: Mapping[GroupId, SlotRanges]) -> dict[int, SlotMove]:
    """The moves with those that bring slots to a shard: one for each shard that has some. `last` is the highest number
    that any move ever had, `owned` has the slots of all shards. Raises RefusedError."""
    if change.to not in owned:
        raise RefusedError(f"there is no shard {change.to}")
    refuse_malformed(change.slots)
    wanted = in_ranges(change.slots) - in_ranges(owned[change.to])
    for number, move in moves.items():
        under_way = wanted & in_ranges(move.slots)
        if under_way and (move.to != change.to or move.is_cancelled):
            raise RefusedError(f"move {number} has slot {min(under_way)} on its way to shard {move.to}")
        wanted -= under_way
    leaving = in_ranges(change.slots) & in_ranges(owned[change.to])
    refuse_under_way({number: move for number, move in moves.items() if move.source == change.to}, leaving)
    begun = dict(moves)
    for source, slots in owned.items():
        if found := wanted & in_ranges(slots):
            last += 1
            begun[last] = SlotMove(ranges_of(found), source, change.to)
    return begun


def to_be_merged(moves: Moves, emptied: GroupId, owned: Mapping[GroupId, SlotRanges]) -> SlotRanges:
    """The slots that must leave a shard so that it has none. Raises RefusedError while it may still get others."""
    if emptied not in owned:
        raise RefusedError(f"there is no shard {emptied}")
    for number, move in moves.items():
        if move.to == emptied and move.is_cancelled:
            raise RefusedError(f"move {number} may still bring slots to shard {emptied}: wait for its end")
        if move.to == emptied:
            raise RefusedError(f"move {number} brings slots to shard {emptied}: wait for its end, or cancel it")
    return owned[emptied]


def refuse_malformed(slots: SlotRanges) -> None:
    """Raises RefusedError if there is no range, or one that is not a range of slots."""
    if not slots or not all(0 <= first <= last < SLOT_COUNT for first, last in slots):
        raise RefusedError(f"slots are whole numbers from 0 to {SLOT_COUNT - 1}")


def refuse_under_way(moves: Moves, slots: frozenset[int]) -> None:
    """Raises RefusedError if one of the moves has any of the slots."""
    for number, move in moves.items():
        if under_way := slots & in_ranges(move.slots):
            raise RefusedError(f"move {number} has slot {min(under_way)} on its way to shard {move.to}")


def into_parts(slots: list[int], count: int) -> list[list[int]]:
    """Slots in so many parts, in order; all have as many, but for one more or less.

    >>> into_parts([0, 1, 2, 7, 8], 2)
    [[0, 1, 2], [7, 8]]
    """
    ends = [-(-place * len(slots) // count) for place in range(count + 1)]
    return [slots[first:end] for first, end in pairwise(ends)]


def idle(moves: Moves, owned: Mapping[GroupId, SlotRanges]) -> list[GroupId]:
    """The shards that have no slots, and shall not get any."""
    busy = {group for move in moves.values() for group in (move.source, move.to)}
    return [group for group, slots in owned.items() if not slots and group not in busy]


def active(moves: Moves) -> list[int]:
    """The moves that may be carried out now: those that have no shard in common with an earlier move."""
    busy: set[GroupId] = set()
    found = []
    for number, move in sorted(moves.items()):
        if busy.isdisjoint((move.source, move.to)):
            found.append(number)
        busy |= {move.source, move.to}
    return found


def check(moves: Moves, last: int, owned: Mapping[GroupId, SlotRanges]) -> None:
    """Assert the invariant, and that each slot has one shard."""
    free = 0
    for first, last_slot in sorted(each for ranges in owned.values() for each in ranges):
        assert first == free <= last_slot
        free = last_slot + 1
    assert free == SLOT_COUNT
    seen: set[int] = set()
    for number, move in moves.items():
        slots = in_ranges(move.slots)
        assert slots, f"move {number} moves nothing"
        assert slots <= in_ranges(owned[move.source])
        assert seen.isdisjoint(slots)
        assert number <= last
        seen |= slots
