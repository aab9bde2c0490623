"""How long slots have stayed sealed where a move did not go straight through.

Theory. The source's leader measures the pause of a move exactly (`move_carrier`), but only of an attempt that it brings
to its end. The long pauses are the others: the leader dies with the slots sealed, or the destination does not answer.
So every replica of the source looks at each Raft tick whether they are sealed, and whoever ends the move reports the
longest pause that it has seen.

What this leaves out: up to a Raft tick at either end, and the time before a replica has heard of the seal.
"""

from __future__ import annotations

from collections.abc import Collection


class LongPauses:
    """The pauses that one node has seen of the moves under way."""

    def __init__(self) -> None:
        self._since_ns: dict[int, int] = {}
        """For each move whose slots are sealed, when that was first seen."""
        self._longest_us: dict[int, int] = {}

    def look(self, number: int, now_ns: int, *, is_sealed: bool) -> int:
        """Note whether the slots of a move are sealed now. Returns its longest pause so far, in microseconds."""
        if is_sealed:
            pause_us = (now_ns - self._since_ns.setdefault(number, now_ns)) // 1000
            self._longest_us[number] = max(pause_us, self._longest_us.get(number, 0))
        else:
            self._since_ns.pop(number, None)
        return self._longest_us.get(number, 0)

    def keep(self, numbers: Collection[int]) -> None:
        """Forget all moves but these."""
        for number in [each for each in self._longest_us if each not in numbers]:
            del self._longest_us[number]
            self._since_ns.pop(number, None)
