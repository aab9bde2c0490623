"""Round-robin polling, which bounds the cost of periodic checks over many shards or requests.

Little changes in a quiescent shard (see `quiescence`), so each poll visits all active shards but only a rotating subset
of the others.

Invariant: while the shard count N is constant, every shard is visited within ceil(N / `SHARDS_PER_POLL`) polls.
"""

from __future__ import annotations

from collections.abc import Sequence

SHARDS_PER_POLL = 64
"""The size of the rotating subset. A node with at most this many shards visits all of them in every poll."""


class RoundRobin:
    """One component's position in the rotation."""

    def __init__(self) -> None:
        self._next = 0

    def take[Shard](self, shards: Sequence[Shard], awake: Sequence[Shard] = ()) -> Sequence[Shard]:
        """Return the next shards in the rotation plus the `awake` ones, without duplicates."""
        if len(shards) <= SHARDS_PER_POLL:
            return shards
        first = self._next if self._next < len(shards) else 0
        self._next = first + SHARDS_PER_POLL
        return [*dict.fromkeys([*shards[first : self._next], *awake])]


def portion[Item](items: list[Item], turn: int, size: int) -> list[Item]:
    """Up to `size` consecutive items. Successive turns cover the whole list."""
    start = turn % (-(-len(items) // size) or 1) * size
    return items[start : start + size]
