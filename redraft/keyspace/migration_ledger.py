"""How much memory each slot migration has added to a replica, or freed there.

The figures are local estimates. They are neither replicated nor stored in the image.
"""

from __future__ import annotations

MAX_MOVES = 256
"""Figures outlive their move, because its other shard may finish later. This many are kept."""


class MigrationLedger:
    """Net bytes by move number: positive at the destination, negative at the source."""

    __slots__ = ("_net_bytes",)

    def __init__(self) -> None:
        self._net_bytes: dict[int, int] = {}

    def open(self, move: int) -> None:
        """Start counting at zero."""
        self._net_bytes[move] = 0
        if len(self._net_bytes) > MAX_MOVES:
            del self._net_bytes[min(self._net_bytes)]

    def add(self, move: int, size_bytes: int) -> None:
        """Count a change, unless the total is unknown."""
        if move in self._net_bytes:
            self._net_bytes[move] += size_bytes

    def net_bytes(self, move: int) -> int | None:
        """The total, or None if this replica did not see the move begin, as after a restart."""
        return self._net_bytes.get(move)
