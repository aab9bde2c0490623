"""The free space of a data directory's file system, and the file sizes that suit it.

Thread safety: any thread may use a `Disk`.
"""

from __future__ import annotations

import os
from contextlib import suppress
from pathlib import Path

from redraft.errors import DiskFullError

UNKNOWN_BYTES = 1 << 60
"""The free space of a file system that reports no size."""
FILES_PER_DISK = 512
MIN_FILE_BYTES, MAX_FILE_BYTES = 256 << 10, 64 << 20
CHECK_BYTES = 256 << 10
"""A writer checks the free space after this many bytes."""


def disk_size(path: Path | str) -> tuple[int, int]:
    """The free and total bytes of the file system that holds `path`; zeros if unknown."""
    with suppress(OSError):
        found = os.statvfs(path)
        return found.f_bavail * found.f_frsize, found.f_blocks * found.f_frsize
    return 0, 0


class Disk:
    """The space that the stores of one node share."""

    def __init__(self, path: Path, used_bytes: int = 0, processes: int = 1) -> None:
        """`used_bytes` is the current size of the stores. `processes` counts the nodes on this file system."""
        self.processes = processes
        self._path = path
        self.floor_bytes = 0
        """The free space that only the Raft log may use, because a failed log write stops the node."""
        self.margin_bytes = 0
        """The space above the floor that flushes and compactions leave too, until the node is full."""
        self.compacting_bytes = 0
        """The space that a running compaction may take. Unlike a flush, it cannot be stopped."""
        self.file_bytes = 0
        """The target size of an SST file. The size of a compaction is proportional to it."""
        self.has_changed = True
        """Set when `file_bytes` or the state of a store's compactions changes."""
        self.rescale(used_bytes)

    def room_bytes(self) -> int:
        """The space that flushes, compactions and snapshots may use; negative below the floor."""
        free, total = disk_size(self._path)
        return free - self.floor_bytes - self.margin_bytes if total else UNKNOWN_BYTES

    def share_bytes(self) -> int:
        """The room for work that cannot stop at the floor, even if all processes start such work at once."""
        return self.room_bytes() // self.processes

    def rescale(self, used_bytes: int) -> None:
        """Adapt the file size to the space that the stores have or could take, if that has changed much."""
        wanted = min(max((used_bytes + self.share_bytes()) // FILES_PER_DISK, MIN_FILE_BYTES), MAX_FILE_BYTES)
        if not wanted * 2 // 3 <= self.file_bytes <= wanted * 3 // 2:
            self.file_bytes, self.has_changed = wanted, True


class WriteMeter:
    """Stops a writer at the disk's floor. A small file always passes, so that deletions can still be flushed."""

    def __init__(self, disk: Disk, action: str) -> None:
        self._disk = disk
        self._action = action
        self._unchecked_bytes = 0

    def add(self, size_bytes: int, *, frees_space: bool = False) -> None:
        """Count bytes that are about to be written. Those that free space may use half of the floor. Raises
        DiskFullError."""
        self._unchecked_bytes += size_bytes
        if self._unchecked_bytes >= CHECK_BYTES:
            extra_bytes = self._disk.floor_bytes // 2 if frees_space else -self._disk.compacting_bytes
            if self._disk.room_bytes() + extra_bytes < self._unchecked_bytes:
                raise DiskFullError(f"{self._action}: the disk is full")
            self._unchecked_bytes = 0
