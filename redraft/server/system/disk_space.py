"""How much room a node's disk has: a node that cannot write stops, so it says before that the disk is nearly full.

It says so when less than a tenth is free, and again each time the free space has halved. It also does when more is free
and will soon be gone, as on a small disk while an image is written.
"""

from __future__ import annotations

import logging
import os
from collections.abc import Callable

log = logging.getLogger("redraft.server")

NEARLY_FULL_PERCENT = 10.0
ROOM_AGAIN_PERCENT = 12.0
"""When more than this is free again, the log says so, and warns anew the next time that space runs low."""
LOOKS_LEFT = 5
"""A disk also counts as nearly full if, at the rate since the last look, it will be full within so many looks."""
MB = 1 << 20


class DiskRoom:
    """The disk that a directory is on."""

    def __init__(self, directory: str, stat: Callable[[str], os.statvfs_result] = os.statvfs) -> None:
        self._directory = directory
        self._stat = stat
        self._tell_below = NEARLY_FULL_PERCENT
        self.free_percent = 100.0
        """How much was free at the last look."""
        self._free_bytes = 0

    def size(self) -> tuple[int, int]:
        """How many bytes are free now, and how many there are; zeros where that cannot be told."""
        try:
            found = self._stat(self._directory)
        except OSError as error:
            log.debug("how full the disk is cannot be told: %s", error)
            return 0, 0
        return found.f_bavail * found.f_frsize, found.f_blocks * found.f_frsize

    def look(self) -> None:
        """See how much is free, and say so when it is little."""
        try:
            found = self._stat(self._directory)
        except OSError as error:
            log.debug("how full the disk is cannot be told: %s", error)
            return
        if not found.f_blocks:
            return  # a file system that reports no size
        self.free_percent = 100 * found.f_bavail / found.f_blocks
        free_bytes = found.f_bavail * found.f_frsize
        fills_up = free_bytes < LOOKS_LEFT * (self._free_bytes - free_bytes)
        self._free_bytes = free_bytes
        if self.free_percent < self._tell_below or (fills_up and self._tell_below == NEARLY_FULL_PERCENT):
            self._tell_below = min(self.free_percent, NEARLY_FULL_PERCENT) / 2
            log.warning(
                "the disk of %s %s: %.1f %% (%d MB) are free; a node that cannot write stops", self._directory,
                "is nearly full" if self.free_percent < NEARLY_FULL_PERCENT else "will soon be full", self.free_percent,
                free_bytes // MB,
            )  # fmt: skip
        elif self.free_percent > ROOM_AGAIN_PERCENT and not fills_up and self._tell_below < NEARLY_FULL_PERCENT:
            self._tell_below = NEARLY_FULL_PERCENT
            log.warning("the disk of %s has room again: %.1f %% are free", self._directory, self.free_percent)
