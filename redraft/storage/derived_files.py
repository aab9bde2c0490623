"""A shard's saved search indexes, or its recorded effects. No data depends on them, so they take only spare space."""

from __future__ import annotations

import os
from collections.abc import Collection, Iterable
from contextlib import suppress
from errno import ENOSPC
from pathlib import Path

from redraft.storage.directory import sync_directory
from redraft.storage.space.disk import Disk, disk_size

SYNC_BYTES = 4 << 20
"""A larger burst would delay the log's fsync."""
SPARE_FLOORS, SPARE_DIVISOR, MAX_SPARE_BYTES = 8, 16, 2 << 30
"""A write leaves a multiple of the disk's floor, and a limited fraction of its size. That is twice the reserves at
which clients' writes wait."""


class DiskDerivedFiles:
    """Implements `node.replica.flush.storage.DerivedFiles`."""

    def __init__(self, path: Path, disk: Disk) -> None:
        self.path, self._disk = path, disk

    def names(self) -> list[str]:
        """Those of all files, if they can be listed."""
        with suppress(OSError):
            return sorted(os.listdir(self.path))
        return []

    def read(self, name: str) -> bytes:
        """A file's contents. Raises OSError."""
        return (self.path / name).read_bytes()

    def write(self, name: str, pieces: Iterable[bytes]) -> None:
        """Replace a file atomically and durably. Raises OSError."""
        disk, temporary, synced_bytes = self._disk, self.path / f"{name}.new", 0
        self.path.mkdir(exist_ok=True)
        spare_bytes = SPARE_FLOORS * disk.floor_bytes + min(disk_size(self.path)[1] // SPARE_DIVISOR, MAX_SPARE_BYTES)
        try:
            with temporary.open("wb") as file:
                for piece in pieces:
                    if disk.share_bytes() - disk.compacting_bytes < len(piece) + spare_bytes:
                        raise OSError(ENOSPC, "the disk has no space to spare")
                    file.write(piece)
                    if file.tell() >= synced_bytes + SYNC_BYTES:
                        os.fsync(file.fileno())
                        synced_bytes = file.tell()
                file.flush()
                os.fsync(file.fileno())
            temporary.replace(self.path / name)
        finally:
            temporary.unlink(missing_ok=True)
        sync_directory(self.path)

    def retain(self, names: Collection[str]) -> None:
        """Delete all other files. Raises OSError."""
        for name in self.names():
            if name.removesuffix(".new") not in names:
                (self.path / name).unlink(missing_ok=True)
