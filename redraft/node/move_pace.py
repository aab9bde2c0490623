"""How much of a node's time moves of slots may take.

Theory. To copy keys, and to delete what a move has left behind, can fill all cores of all replicas, and then the
commands of clients queue up for as long as it lasts. So a node that has many commands to execute does one piece of
that work at a time, with a rest behind it; a piece takes a few milliseconds. One that has few goes as fast as it can.

What a move does once its keys are copied is never held back: it must be faster than the clients change them.
"""

from __future__ import annotations

BUSY_A_SECOND = 500
"""A node that executes so many commands is busy."""
LOOK_MS = 100
"""The shortest interval over which commands are counted."""
REST_MS = 25
"""The least time from the start of one piece of work to the start of the next, at a busy node."""


class MovePace:
    """The pace of one node's moves. Times are of the monotonic clock."""

    def __init__(self) -> None:
        self._is_busy = False
        self._commands = self._counted_ms = self._next_ms = 0

    def look(self, commands: int, now_ms: int) -> None:
        """The node has executed so many commands by now."""
        if (passed_ms := now_ms - self._counted_ms) >= LOOK_MS:
            self._is_busy = (commands - self._commands) * 1000 >= BUSY_A_SECOND * passed_ms
            self._commands, self._counted_ms = commands, now_ms

    def is_quiet(self) -> bool:
        """Whether the node has few commands to execute."""
        return not self._is_busy

    def take_turn(self, now_ms: int) -> bool:
        """Whether the next piece of work may be done now."""
        if self._is_busy and now_ms < self._next_ms:
            return False
        self._next_ms = now_ms + REST_MS
        return True
