"""Looking after many shards at the cost of a few.

Some parts of a node look at its shards again and again, in case there is something to do. Little changes in a shard
that rests (`resting`), so such a part looks at those that are awake, and at the others in turns.

Invariant: while their number stays the same, N sides have all had their turn after N / `AT_A_TIME` looks, rounded up.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import TypeVar

AT_A_TIME = 64
"""So many sides have their turn at each look; a node that has no more looks at all of them."""

_Side = TypeVar("_Side")


class Rota:
    """Whose turn it is, for one part of a node."""

    def __init__(self) -> None:
        self._next = 0

    def take(self, sides: Sequence[_Side], awake: Sequence[_Side] = ()) -> Sequence[_Side]:
        """The sides to look at now, each once: those whose turn it is, and the `awake` ones."""
        if len(sides) <= AT_A_TIME:
            return sides
        first = self._next if self._next < len(sides) else 0
        self._next = first + AT_A_TIME
        return [*dict.fromkeys([*sides[first : self._next], *awake])]
