"""Decides when an image has enough garbage for a pass of `storage.reclaim`, although the disk has room.

RocksDB compacts by the size of its levels. Deletions are small, so they start no compaction, and nor does the last
series of overwrites. But an image's files are compressed, and do not tell which records are obsolete. So the garbage is
estimated from the size of the shard's *live* keys and values: by how far that has fallen below its peak, or by how far
the files exceed it.

A pass rewrites at most the live records, and needs a fixed share of garbage, which bounds its write amplification.
"""

from __future__ import annotations

import re

from rocksdict import Rdict

MIN_GARBAGE_BYTES = 1 << 20
GARBAGE_DIVISOR = 4
"""An image has much garbage if that is this fraction of its size."""
SHRINKING_DIVISOR = 16
"""A pass waits while the live bytes fall by this fraction between two checks."""
QUIET_CHECKS = 6
"""Overwritten records are left to RocksDB until there has been no flush for this many checks."""


class GarbageEstimate:
    """Follows the sizes of one shard and its image."""

    def __init__(self) -> None:
        self._peak_bytes = self._live_bytes = 0
        self._residue_bytes = 0
        """By how much the files exceeded the live bytes after the last pass, so that it is not repeated in vain."""
        self._quiet_checks = 0

    def on_stored(self, size_bytes: int) -> None:
        """Note that the image has changed, and holds about this many uncompressed bytes, or more."""
        self._peak_bytes, self._quiet_checks = max(self._peak_bytes, size_bytes), 0

    def is_due(self, live_bytes: int, image_bytes: int) -> bool:
        """Make a periodic check, and return whether to flush and reclaim now."""
        is_shrinking = SHRINKING_DIVISOR * (self._live_bytes - live_bytes) > self._live_bytes
        self._peak_bytes, self._live_bytes = max(self._peak_bytes, live_bytes, 1), live_bytes
        self._quiet_checks += 1
        garbage_bytes = image_bytes - image_bytes * live_bytes // self._peak_bytes
        if self._quiet_checks > QUIET_CHECKS:
            garbage_bytes = max(garbage_bytes, image_bytes - live_bytes - self._residue_bytes)
        return not is_shrinking and garbage_bytes >= max(MIN_GARBAGE_BYTES, image_bytes // GARBAGE_DIVISOR)

    def on_reclaimed(self, compacted_bytes: int) -> None:
        """Note that a pass has followed the last check, and has left files of this size."""
        self._peak_bytes, self._residue_bytes = self._live_bytes, max(0, compacted_bytes - self._live_bytes)


def estimate_stored_bytes(database: Rdict, live_bytes: int) -> int:
    """Estimate the peak of an image whose history is unknown, from the uncompressed size of its records and from its
    share of deletions. RocksDB errors are not translated."""
    text = database.property_value("rocksdb.aggregated-table-properties") or ""
    totals = {name: int(value) for name, value in re.findall(r"([a-z][a-z ]+)=(\d+);", text)}
    deletions = totals.get("deletions", 0)
    records = totals.get("entries", 0) - deletions
    raw_bytes = totals.get("raw key size", 0) + totals.get("raw value size", 0)
    return max(raw_bytes, live_bytes * records // max(1, records - deletions))
