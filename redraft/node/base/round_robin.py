"""Round-robin polling, which bounds the cost of periodic checks over many shards.

Little changes in a quiescent shard (see `quiescence`), so each poll visits all active shards but only a rotating subset
of the others.

Invariant: while the shard count N is constant, every shard is visited within ceil(N / `AT_A_TIME`) polls.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import TypeVar

AT_A_TIME = 64
"""The size of the rotating subset. A node with at most this many shards visits all of them in every poll."""

_Side = TypeVar("_Side")


class Rota:
    """One component's position in the rotation."""

    def __init__(self) -> None:
        self._next = 0

    def take(self, sides: Sequence[_Side], awake: Sequence[_Side] = ()) -> Sequence[_Side]:
        """Return the next shards in the rotation plus the `awake` ones, without duplicates."""
        if len(sides) <= AT_A_TIME:
            return sides
        first = self._next if self._next < len(sides) else 0
        self._next = first + AT_A_TIME
        return [*dict.fromkeys([*sides[first : self._next], *awake])]
