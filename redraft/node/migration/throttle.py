"""Throttles slot migration in favor of client traffic.

Copying keys and deleting leftovers can saturate every replica's CPU and delay clients. So a busy node does one step of
a few milliseconds at a time, followed by a pause (`move-rest`). A lightly loaded node is not throttled.

After the initial copy, a migration must outpace client writes. Its urgency rises with each round that fails to halve
the remaining changes, and each level halves the pause.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from redraft.config.settings import Settings

BUSY_COMMANDS_PER_SECOND = 500
"""Commands per second at which a node counts as busy."""
MIN_SAMPLE_MS = 100
"""The shortest interval over which commands are counted."""
MAX_SAMPLE_MS = 1000
"""Longer sampling intervals are capped to this when computing the command rate."""
MAX_URGENCY = 64
"""The urgency at which a migration is not throttled."""


class MigrationThrottle:
    """Paces a node's migration work. Times are monotonic."""

    def __init__(self, settings: Settings) -> None:
        self._settings = settings
        self._is_busy = False
        self._commands = self._counted_ms = self._began_ms = 0

    def sample(self, commands: int, now_ms: int) -> None:
        """Update the load estimate from the node's cumulative command count."""
        if (passed_ms := now_ms - self._counted_ms) >= MIN_SAMPLE_MS:
            # Nothing is sampled between migrations, so all commands since the last sample may be recent.
            self._is_busy = (commands - self._commands) * 1000 >= BUSY_COMMANDS_PER_SECOND * min(
                passed_ms, MAX_SAMPLE_MS
            )
            self._commands, self._counted_ms = commands, now_ms

    def is_quiet(self) -> bool:
        """Whether the node is lightly loaded."""
        return not self._is_busy

    def try_acquire(self, now_ms: int, urgency: int = 0) -> bool:
        """Return whether the next step may run now, and if so start a new interval."""
        if self._is_busy and now_ms < self._began_ms + (self._settings.move_rest >> urgency):
            return False
        self._began_ms = now_ms
        return True
