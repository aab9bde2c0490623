"""Read-only access to a stopped node's data directory. Not even modification times change.

A shared lock allows concurrent readers and keeps a node from starting. Unlike a node, the readers continue past
corruption and report it (`log_reader`, `image_reader`).
"""

from __future__ import annotations

import fcntl
import os
from pathlib import Path

from redraft.errors import DirectoryInUseError, StorageError, UserError
from redraft.ids import GroupId
from redraft.storage.directory import NodeIdentity, read_identity
from redraft.storage.image_reader import ImageReader
from redraft.storage.locked import LockedDirectory
from redraft.storage.log_reader import LogReader
from redraft.storage.markers import CLEAR_MARKER, NEW_IMAGE, NEW_IMAGE_MARKER, RESTORE_MARKER, SNAPSHOT_MARKER


class StoppedDirectory(LockedDirectory):
    """The data directory of a stopped node."""

    identity: NodeIdentity

    def __init__(self, path: Path) -> None:
        """Take a shared lock on the directory. Raises UserError if it is not a data directory, DirectoryInUseError,
        StorageError, CorruptDataError."""
        super().__init__(path)
        try:
            if not path.is_dir():
                raise UserError(f"{path} is not a directory")
            self._acquire()
            identity = read_identity(path)
            if identity is None:
                raise UserError(f"{path} is not a node's directory: it has no node.json")
            self.identity = identity
        except OSError as error:
            self.close()
            raise StorageError(f"the data directory {path} cannot be read: {error.strerror or error}") from error
        except StorageError, UserError:
            self.close()
            raise

    def _acquire(self) -> None:
        try:
            self._lock = os.open(self.path / "LOCK", os.O_RDONLY | os.O_CLOEXEC)
        except FileNotFoundError:
            # A copy without a lock file: no node has run here.
            return
        try:
            fcntl.flock(self._lock, fcntl.LOCK_SH | fcntl.LOCK_NB)
        except BlockingIOError as error:
            holder = os.read(self._lock, 32).decode(errors="replace").strip() or "unknown"
            raise DirectoryInUseError(
                f"a node is running on {self.path} (pid {holder}): stop it first, or look at a copy of the directory"
            ) from error

    def groups(self) -> list[GroupId]:
        """The groups that have an image, in order."""
        names = [path.name.partition("-")[2] for path in self.path.glob("shard-*")]
        return sorted(GroupId(int(name)) for name in names if name.isdecimal())

    def log(self) -> LogReader:
        """The log store. Raises StorageError, CorruptDataError."""
        return LogReader(self.path / "log")

    def image(self, group: GroupId) -> ImageReader:
        """Open a shard's image, or its pending replacement. Raises StorageError, CorruptDataError."""
        return ImageReader(self.image_path(group))

    def image_path(self, group: GroupId) -> Path:
        """The path of a shard's image, or of its pending replacement."""
        is_replaced = self._has(group, NEW_IMAGE_MARKER) and self._has(group, NEW_IMAGE)
        return self.path / f"shard-{group}" / (NEW_IMAGE if is_replaced else "image")

    def was_never_written(self, group: GroupId) -> bool:
        """Whether a shard's image directory exists but is empty. A node with many shards creates images lazily."""
        path = self.path / f"shard-{group}" / "image"
        return path.is_dir() and not any(path.iterdir())

    def installs_snapshot(self, group: GroupId) -> bool:
        """Whether the node stopped during a snapshot installation, which the next startup completes."""
        return self._has(group, SNAPSHOT_MARKER)

    def has_obsolete_log(self, group: GroupId) -> bool:
        """Whether the next startup will discard the shard's log."""
        return any(self._has(group, name) for name in (SNAPSHOT_MARKER, CLEAR_MARKER, RESTORE_MARKER))

    def _has(self, group: GroupId, name: str) -> bool:
        return (self.path / f"shard-{group}" / name).exists()
