"""How much of a node's time moves of slots may take.

Theory. To copy keys, and to delete what a move has left behind, can fill all cores of all replicas, and then the
commands of clients queue up for as long as it lasts. So a node that has many commands to execute does one piece of
that work at a time, with a rest behind it (`move-rest`); a piece takes a few milliseconds. One that has few goes as
fast as it can.

Once its keys are copied, a move must be faster than the clients change them. So its *haste* rises with each round that
has not halved what is left, and each step of haste halves its rests.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from redraft.config.settings import Settings

BUSY_A_SECOND = 500
"""A node that executes so many commands is busy."""
LOOK_MS = 100
"""The shortest interval over which commands are counted."""
LONGEST_LOOK_MS = 1000
"""Commands of a longer interval count as if they had all come within this one."""
FULL_HASTE = 64
"""The haste of a move that never rests."""


class MovePace:
    """The pace of one node's moves. Times are of the monotonic clock."""

    def __init__(self, settings: Settings) -> None:
        self._settings = settings
        self._is_busy = False
        self._commands = self._counted_ms = self._began_ms = 0

    def look(self, commands: int, now_ms: int) -> None:
        """The node has executed so many commands by now."""
        if (passed_ms := now_ms - self._counted_ms) >= LOOK_MS:
            # Nobody looks between moves, and what came since the last look may all have come just now.
            self._is_busy = (commands - self._commands) * 1000 >= BUSY_A_SECOND * min(passed_ms, LONGEST_LOOK_MS)
            self._commands, self._counted_ms = commands, now_ms

    def is_quiet(self) -> bool:
        """Whether the node has few commands to execute."""
        return not self._is_busy

    def take_turn(self, now_ms: int, haste: int = 0) -> bool:
        """Whether the next piece of work may be done now."""
        if self._is_busy and now_ms < self._began_ms + (self._settings.move_rest >> haste):
            return False
        self._began_ms = now_ms
        return True
