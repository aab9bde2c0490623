"""A shard's last split, as the versions of the config table show it: by this a node knows a split that is said twice.

Theory. "Divide shard 1 into four" names no end state, so to do it twice would leave seven shards. The table does not
note splits, but every node has all its versions. A split is a version that begins moves from a shard to shards without
slots. It is the shard's *last split* as long as no later move has begun to take slots from the shard, and the shard
has, or will have, just the slots that the split leaves it. So after a merge, or a cancel of one of the split's moves,
the shard has no last split.

What this leaves out: who asked. A split that `auto-split` made counts, and so does a move to a shard without slots.
Nothing here is part of the state machine; a node whose table is old is stopped by `SplitShard.last_move` and
`SplitShard.epoch`, and catches up before it says that there is nothing to do.
"""

from __future__ import annotations

from collections.abc import Sequence
from itertools import pairwise
from typing import NamedTuple

from redraft.cluster.table import Table
from redraft.ids import GroupId
from redraft.slots import in_ranges


class LastSplit(NamedTuple):
    """How a shard was divided, or is being divided."""

    parts: list[list[int]]
    """The slots that the shard keeps, and then those that each move takes."""
    moves: list[int]
    """The numbers of its moves, in order."""

    def slots(self) -> list[int]:
        """The slots that the shard had before, in order."""
        return sorted(slot for part in self.parts for slot in part)


def maybe_last_split(tables: Sequence[Table], group: GroupId) -> LastSplit | None:
    """The last split of a shard that the newest of all versions of the table has. O(versions + slots)."""
    for after, before in pairwise(reversed(tables)):
        numbers = range(before.last_move + 1, after.last_move + 1)
        begun = {number: each for number, each in after.moves.items() if number in numbers} if numbers else {}
        if any(each.source == group for each in begun.values()):
            break
    else:
        return None
    if any(each.to in before.shards and before.shards[each.to].slots for each in begun.values()):
        return None
    given = [in_ranges(each.slots) for each in begun.values() if each.source == group]
    kept = in_ranges(before.shards[group].slots).difference(*given)
    leaving = [
        in_ranges(each.slots) for each in tables[-1].moves.values() if each.source == group and not each.is_cancelled
    ]
    if len(given) < len(begun) or kept != in_ranges(tables[-1].shards[group].slots).difference(*leaving):
        return None
    return LastSplit([sorted(part) for part in (kept, *given)], list(begun))
