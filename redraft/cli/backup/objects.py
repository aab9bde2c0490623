"""The storage interface of backups, and its implementation on a directory."""

from __future__ import annotations

import fcntl
import os
from collections.abc import Iterable, Iterator
from contextlib import AbstractContextManager, contextmanager, suppress
from pathlib import Path
from typing import Protocol

from redraft.errors import UserError, reason_of
from redraft.storage.directory import make_directory, sync_directory

UNFINISHED = ".redraft-part"
"""The suffix of a file that is still being written."""


class StoreError(UserError):
    """The backup location failed. A failed write may have taken effect."""


class MissingError(StoreError):
    """An object does not exist."""


class InUseError(UserError):
    """Another process holds the lock."""


class Objects(Protocol):
    """Files by key, with `/` between folders. All methods are thread-safe and raise StoreError."""

    name: str
    is_local: bool
    """Whether `append` is available and reading is cheap."""
    parallel_reads: int = 1
    """How many objects one reader should fetch at a time."""

    def sizes(self, prefix: str = "") -> dict[str, int]:
        """List objects and their sizes. `prefix` is a key, a folder ending in `/` (listed recursively), or empty for
        the top level only."""

    def fetch(self, key: str) -> AbstractContextManager[Path]:
        """Provide an object as a local file. Raises MissingError."""

    def put(self, key: str, pieces: Iterable[bytes]) -> None:
        """Create or replace an object, atomically and durably."""

    def append(self, key: str, offset: int, data: bytes) -> None:
        """Durably extend an object, which must be `offset` bytes long."""

    def delete(self, key: str) -> None:
        """Delete an object if it exists."""

    def lock(self, purpose: str, *, waits: bool) -> AbstractContextManager[None]:
        """Exclude other processes, where the location supports it. Raises InUseError unless `waits`."""

    def reattach(self) -> None:
        """Accept the volume that is mounted at the location now."""


class Directory(Objects):
    """Objects in a directory. Operations fail once the path leads to another directory, as after an unmount."""

    is_local = True

    def __init__(self, path: Path, *, create: bool = False) -> None:
        self.name, self._path = str(path), path
        if create:
            with explained(path):
                make_directory(path)
        elif not path.is_dir():
            raise StoreError(f"there is no directory {path}")
        self._attached = self._identity()

    def reattach(self) -> None:
        self._attached = self._identity()

    def sizes(self, prefix: str = "") -> dict[str, int]:
        with self._access(prefix) as path:
            if not prefix or prefix.endswith("/"):
                return dict(_walk(path, prefix))
            return {prefix: path.stat().st_size} if path.is_file() else {}

    def fetch(self, key: str) -> AbstractContextManager[Path]:
        return self._access(key)

    def put(self, key: str, pieces: Iterable[bytes]) -> None:
        with self._access(key) as path:
            part = path.with_name(f".{path.name}{UNFINISHED}")
            make_directory(path.parent)
            try:
                with part.open("wb") as file:
                    file.writelines(pieces)
                    file.flush()
                    os.fsync(file.fileno())
                part.rename(path)
            finally:
                part.unlink(missing_ok=True)
            sync_directory(path.parent)

    def append(self, key: str, offset: int, data: bytes) -> None:
        with self._access(key) as path, path.open("r+b") as file:
            if file.seek(0, os.SEEK_END) != offset:
                raise StoreError(f"{path} was changed by another program")
            file.write(data)
            file.flush()
            os.fsync(file.fileno())

    def delete(self, key: str) -> None:
        with self._access(key) as path, suppress(FileNotFoundError):
            path.unlink()
            sync_directory(path.parent)

    @contextmanager
    def lock(self, purpose: str, *, waits: bool) -> Iterator[None]:
        with self._access(f".{purpose}.lock") as path:
            file = path.open("ab")
        with file:
            with explained(path):
                try:
                    fcntl.flock(file, fcntl.LOCK_EX | (0 if waits else fcntl.LOCK_NB))
                except BlockingIOError as error:
                    raise InUseError(f"another process is already archiving to {self.name}") from error
            yield

    def _identity(self) -> tuple[int, int]:
        with explained(self._path, missing=StoreError):
            status = self._path.stat()
        return status.st_dev, status.st_ino

    def _require_attached(self) -> None:
        if self._identity() != self._attached:
            raise StoreError(f"{self.name} was unmounted or replaced")

    @contextmanager
    def _access(self, key: str) -> Iterator[Path]:
        self._require_attached()
        try:
            with explained(self._path / key):
                yield self._path / key
        finally:
            self._require_attached()


def _walk(path: Path, prefix: str) -> Iterator[tuple[str, int]]:
    with suppress(FileNotFoundError), os.scandir(path) as children:
        for child in children:
            with suppress(FileNotFoundError):  # deleted while we list
                if child.is_file():
                    yield prefix + child.name, child.stat().st_size
                elif prefix and child.is_dir():
                    yield from _walk(path / child.name, f"{prefix}{child.name}/")


@contextmanager
def explained(path: Path, missing: type[StoreError] = MissingError) -> Iterator[None]:
    """Turn an OSError into a StoreError that names `path`."""
    try:
        yield
    except OSError as error:
        kind = missing if isinstance(error, FileNotFoundError) else StoreError
        raise kind(f"{path}: {reason_of(error)}") from error
