"""Spreads out the two bursts of disk work in a compaction, during which the log's fsync would wait.

* RocksDB leaves an output file in the page cache until it is complete. Writing 64 MB then takes over 100 ms.
* RocksDB deletes all input files at once. A file system mounted with `discard` needs about 1 ms per megabyte for that.

RocksDB has settings for both, but rocksdict lacks the delete scheduler, and its `bytes_per_sync` has no effect. So each
step starts the writeback of the newest file. The other files are kept open, so that deleting them frees nothing, and
are then truncated in steps. Nothing depends on this: a file that is missed is written or freed at once.

Invariant: a file is truncated only if it has no name and no other descriptor in any process.
"""

from __future__ import annotations

import ctypes
import fcntl
import logging
import os
import resource
import signal
from collections.abc import Iterable
from contextlib import suppress
from pathlib import Path

from redraft.storage.rocks import max_open_files

log = logging.getLogger("redraft.storage")

STEP_BYTES = 4 << 20
"""The space that one step frees."""
MAX_DELETED_BYTES = 1 << 30
"""Beyond this backlog, a step frees a whole file."""
SYNC_FILE_RANGE_WRITE = 2
MOUNTS = Path("/proc/self/mountinfo")


class GradualIO:
    """The files of running and recent compactions. One thread at a time may use it."""

    def __init__(self, *, keeps_files: bool) -> None:
        self._max_files = max_open_files(resource.getrlimit(resource.RLIMIT_NOFILE)[0]) // 4 if keeps_files else 0
        self._open: dict[str, int] = {}
        """Descriptors by path."""
        self._deleted: dict[int, int] = {}
        """The remaining bytes of deleted files, by descriptor."""

    def step(self, directories: Iterable[Path]) -> bool:
        """Do a step for the databases that are compacting. Returns whether space is left to free."""
        try:
            self._follow(directories)
            self._free_some()
        except OSError as error:
            log.debug("could not spread out a compaction's disk work: %s", error)
            self.close()
        return bool(self._deleted)

    def _follow(self, directories: Iterable[Path]) -> None:
        paths: list[str] = []
        for directory in directories:
            names = [name for name in os.listdir(directory) if name.endswith(".sst") and name[:-4].isdigit()]
            newest_first = [f"{directory}/{name}" for name in sorted(names, key=lambda name: -int(name[:-4]))]
            if newest_first:
                start_writeback(newest_first[0])
            paths += newest_first
        for path in sorted(self._open.keys() - paths):
            status = os.fstat(self._open[path])
            descriptor = self._open.pop(path)
            if status.st_nlink:
                os.close(descriptor)
            else:
                self._deleted[descriptor] = status.st_size
        for path in paths:
            if path not in self._open and len(self._open) + len(self._deleted) < self._max_files:
                with suppress(FileNotFoundError):  # the compaction has just ended
                    self._open[path] = os.open(path, os.O_WRONLY | os.O_CLOEXEC)

    def _free_some(self) -> None:
        if not self._deleted:
            return
        descriptor, size_bytes = next(iter(self._deleted.items()))
        if size_bytes > STEP_BYTES and sum(self._deleted.values()) <= MAX_DELETED_BYTES and _is_only_user(descriptor):
            self._deleted[descriptor] -= STEP_BYTES
            os.ftruncate(descriptor, size_bytes - STEP_BYTES)
        else:
            del self._deleted[descriptor]
            os.close(descriptor)

    def close(self) -> None:
        """Free all space now."""
        while self._open:
            os.close(self._open.popitem()[1])
        while self._deleted:
            os.close(self._deleted.popitem()[0])


def _is_only_user(descriptor: int) -> bool:
    """Whether a file is open nowhere else, which is the kernel's condition for a write lease."""
    try:
        fcntl.fcntl(descriptor, fcntl.F_SETSIG, signal.SIGURG)  # a broken lease sends SIGIO otherwise, which is fatal
        fcntl.fcntl(descriptor, fcntl.F_SETLEASE, fcntl.F_WRLCK)
    except OSError:
        return False
    fcntl.fcntl(descriptor, fcntl.F_SETLEASE, fcntl.F_UNLCK)
    return True


_sync_file_range = getattr(ctypes.CDLL(None), "sync_file_range", None)


def start_writeback(path: str) -> None:
    """Start writing a file's dirty pages. Unlike an fsync, this leaves any error for the file's writer to find."""
    if _sync_file_range is not None:
        with suppress(FileNotFoundError), open(path, "rb", buffering=0) as file:
            _sync_file_range(file.fileno(), ctypes.c_int64(0), ctypes.c_int64(0), SYNC_FILE_RANGE_WRITE)


def discards_freed_space(path: Path) -> bool:
    """Whether the file system that holds `path` is known to be mounted with `discard`."""
    try:
        device, mounts = path.stat().st_dev, MOUNTS.read_bytes().splitlines()
    except OSError:
        return False
    number = b"%d:%d" % (os.major(device), os.minor(device))
    return any(number in fields[2:3] and b"discard" in fields[-1].split(b",") for fields in map(bytes.split, mounts))
