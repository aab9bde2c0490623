"""Reads a RocksDB directory without modifying it.

RocksDB and rocksdict write to a directory even in read-only mode, and in write mode they discard what they cannot read.
They are therefore given a *mirror*: a temporary directory of symbolic links to the real files. Offline tools and the
startup checks both use one.
"""

from __future__ import annotations

import os
import tempfile
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from types import TracebackType
from typing import Self

from rocksdict import DBRecoveryMode

from redraft.errors import CorruptDataError, StorageError
from redraft.storage.manifest_edits import manifest_path
from redraft.storage.rocks import base_options, open_database, translated

_CHANGED_BY_READING = "rocksdict-config.json"


class Mirror:
    """A database opened for reading only; a context manager."""

    def __init__(
        self,
        path: Path,
        what: str,
        action: str = "reading",
        *,
        skip_corruption: bool = False,
        skip_wal: bool = False,
        max_files: int = 0,
        manifest: bytes | None = None,
    ) -> None:
        """Open the database at `path`, called `what` in errors. Raises StorageError, CorruptDataError.

        `skip_corruption` skips corrupt WAL records and continues, leaving holes. `skip_wal` ignores the WAL.
        `max_files` overrides the limit on open files. `manifest` replaces the contents of the manifest.
        """
        self.path = path
        self._action = f"{action} the {what} {path}"
        self._copy = ""
        self._stack = ExitStack()
        try:
            with self.translate_errors():
                if not (path / "CURRENT").exists():
                    raise CorruptDataError(f"{self._action}: no database found")
                self._copy = self._stack.enter_context(_temporary_directory(path))
                for file in path.resolve().iterdir():
                    if file.name != _CHANGED_BY_READING and not (skip_wal and file.suffix == ".log"):
                        os.symlink(file, Path(self._copy) / file.name)
                if manifest is not None:
                    replaced = manifest_path(Path(self._copy))
                    replaced.unlink()
                    replaced.write_bytes(manifest)
                options = base_options()
                options.create_if_missing(False)
                if max_files:
                    options.set_max_open_files(max_files)
                if skip_corruption:
                    options.set_wal_recovery_mode(DBRecoveryMode.skip_any_corrupted_record())
                self.db = open_database(self._copy, options, is_read_only=True)
                self._stack.callback(self.db.close)
        except BaseException:
            self.close()
            raise

    @contextmanager
    def translate_errors(self, action: str = "") -> Iterator[None]:
        """Translate RocksDB errors in the block to StorageError, with real paths instead of the mirror's."""
        try:
            with translated(action or self._action):
                yield
        except StorageError as error:
            if self._copy and self._copy in str(error):
                raise type(error)(str(error).replace(self._copy, str(self.path))) from error
            raise

    def count_missing_writes(self, sequence: int) -> int:
        """Return a lower bound on the missing writes up to `sequence`. Raises StorageError, CorruptDataError.

        RocksDB silently skips a missing WAL file, zeroed blocks, and an SST file absent from a stale manifest, yet
        reports the right latest sequence number. But every write has a number, and a read-only database holds all
        unflushed writes in one memtable, so they can be counted.

        Never delete an empty range: it consumes a sequence number and would count as missing.
        """
        with Mirror(self.path, "SST files of", skip_wal=True) as sorted_files:
            flushed: int = sorted_files.db.latest_sequence_number()
        replayed = self.db.property_int_value("rocksdb.num-entries-active-mem-table") or 0
        return max(0, sequence - flushed - replayed)

    def close(self) -> None:
        """Close the files, and remove the mirror."""
        self._stack.close()

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        self.close()


def _temporary_directory(path: Path) -> tempfile.TemporaryDirectory[str]:
    """Create a mirror's directory in the system's temporary location, or next to the database if that fails."""
    try:
        return tempfile.TemporaryDirectory(prefix="redraft-")
    except OSError:
        return tempfile.TemporaryDirectory(prefix="looking-", dir=path.parent)
