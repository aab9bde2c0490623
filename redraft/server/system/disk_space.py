"""Warns about low disk space.

A warning is logged below 10% free, each time the free space halves again, and when the disk is filling fast, as a small
disk does during a flush.
"""

from __future__ import annotations

import logging
import os
from collections.abc import Callable

log = logging.getLogger("redraft.server")

NEARLY_FULL_PERCENT = 10.0
RECOVERED_PERCENT = 12.0
"""Above this free percentage, the recovery is logged and the warning is re-armed."""
FORECAST_SAMPLES = 5
"""Also warn if the disk will be full within this many samples at the current rate."""
MB = 1 << 20


class DiskSpaceMonitor:
    """Monitors free space on a directory's file system."""

    def __init__(self, directory: str, stat: Callable[[str], os.statvfs_result] = os.statvfs) -> None:
        self._directory = directory
        self._stat = stat
        self._warn_below = NEARLY_FULL_PERCENT
        self.free_percent = 100.0
        """Free percentage at the last sample."""
        self._free_bytes = 0
        self._forecast_below = 100.0
        """A small disk fills and empties with each flush, so a forecast is repeated only at half the space."""

    def sample(self) -> None:
        """Sample the free space and warn if it is low."""
        try:
            found = self._stat(self._directory)
        except OSError as error:
            log.debug("could not read disk usage: %s", error)
            return
        if not found.f_blocks:
            return  # a file system that reports no size
        self.free_percent = 100 * found.f_bavail / found.f_blocks
        free_bytes = found.f_bavail * found.f_frsize
        fills_up = free_bytes < FORECAST_SAMPLES * (self._free_bytes - free_bytes)
        self._free_bytes = free_bytes
        forecasts = fills_up and self._warn_below == NEARLY_FULL_PERCENT and self.free_percent < self._forecast_below
        if self.free_percent < self._warn_below or forecasts:
            self._forecast_below = max(self.free_percent / 2, NEARLY_FULL_PERCENT)
            self._warn_below = min(self.free_percent, NEARLY_FULL_PERCENT) / 2
            log.warning(
                "the disk of %s %s: %.1f%% (%d MB) free; writes that add data may be refused", self._directory,
                "is nearly full" if self.free_percent < NEARLY_FULL_PERCENT else "will soon be full", self.free_percent,
                free_bytes // MB,
            )  # fmt: skip
        elif self.free_percent > RECOVERED_PERCENT and not fills_up and self._warn_below < NEARLY_FULL_PERCENT:
            self._warn_below = NEARLY_FULL_PERCENT
            log.warning("the disk of %s has enough space again: %.1f%% free", self._directory, self.free_percent)
