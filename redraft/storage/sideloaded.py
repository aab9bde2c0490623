"""Stores large entry payloads in plain files next to RocksDB's (*sideloading*, as CockroachDB calls it).

RocksDB writes a value to its WAL, to an SST file, and again in each compaction. For a 512 KB entry that is much of a
replica's work. Such payloads are instead appended once to a file `entries-NUMBER`, and the entry's record holds a
*pointer*: file, offset, length and CRC-32 (`log_records`).

A payload is synced before its record is written, so a missing or invalid payload is corruption, never a torn tail.
Payloads orphaned by a crash are never read, because each process starts new files.

Each file belongs to one group, so that an idle group cannot pin a busy group's files. A file is deleted once all its
entries are durably compacted (`log_store`).
"""

from __future__ import annotations

import os
import struct
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import BinaryIO

from redraft.errors import CorruptDataError
from redraft.ids import GroupId, Index
from redraft.raft.messages import Entry
from redraft.storage.directory import sync_directory
from redraft.storage.log_records import crc_of
from redraft.storage.rocks import translated

SIDELOADED_BYTES = 256 << 10
"""Payloads above this size are sideloaded. For smaller ones the extra fsync costs more than it saves."""
FILE_BYTES = 16 << 20
"""Size at which a new file is started."""
PREFIX = "entries-"
POINTER = struct.Struct(">QQQI")
"""File number, offset, length and CRC-32."""


def numbers_in(directory: Path) -> list[int]:
    """The numbers of the files in a log's directory."""
    numbers = (file.name.removeprefix(PREFIX) for file in directory.glob(f"{PREFIX}*"))
    return [int(number) for number in numbers if number.isdecimal()]


def path_of(directory: Path, number: int) -> Path:
    """Return the path of the sideloaded file with this number."""
    return directory / f"{PREFIX}{number:06d}"


def read_sideloaded(directory: Path, pointer: bytes) -> bytes:
    """Read and verify the payload at `pointer`. Raises CorruptDataError, StorageError."""
    number, offset, length, crc = POINTER.unpack(pointer)
    path = path_of(directory, number)
    with translated(f"reading {path}"):
        try:
            with path.open("rb") as file:
                file.seek(offset)
                data = file.read(length)
        except FileNotFoundError:
            raise CorruptDataError(f"the file {path.name} is missing") from None
    if len(data) < length or crc_of(data) != crc:
        raise CorruptDataError(f"its payload in the file {path.name} is truncated or has a wrong checksum")
    return data


@contextmanager
def _appending(path: Path) -> Iterator[BinaryIO]:
    """Open a file for appending. A failure truncates it again, or a full disk would leave no room to restart."""
    file = path.open("ab")
    size_bytes = file.tell()
    try:
        with file:
            yield file
    except OSError:
        os.truncate(path, size_bytes)
        raise


class SideloadedFiles:
    """The files of one log store, and which entries need them."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        self._unneeded = set(numbers_in(directory))
        self.last_number = max(self._unneeded, default=0)
        self._last_entries: dict[GroupId, dict[int, Index]] = {}
        """For each group, its files by number, each with the last entry that has data in it."""
        self._pointers: dict[GroupId, dict[Index, bytes]] = {}
        self._open: dict[GroupId, int] = {}
        """The number of the file that each group is appending to."""

    def add(self, group: GroupId, entries: Sequence[Entry], file_bytes: int) -> dict[tuple[GroupId, Index], bytes]:
        """Write the data of a group's entries, durably, and return their pointers. `file_bytes` further
        limits the size of a file. Raises OSError."""
        is_new, pointers = group not in self._open, {}
        if is_new:
            self.last_number = self._open[group] = self.last_number + 1
        number = self._open[group]
        with _appending(path_of(self._directory, number)) as file:
            for entry in entries:
                pointer = POINTER.pack(number, file.tell(), len(entry.data), crc_of(entry.data))
                file.write(entry.data)
                self.note(group, entry.index, pointer)
                pointers[group, entry.index] = pointer
            file.flush()
            os.fdatasync(file.fileno())
            if file.tell() >= min(FILE_BYTES, file_bytes):
                del self._open[group]
                # The file is rarely read again, and the kernel fills freed pages twice as fast as new ones.
                os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)
        if is_new:
            sync_directory(self._directory)
        return pointers

    def note(self, group: GroupId, index: Index, pointer: bytes) -> None:
        """Register an entry's reference to a sideloaded file."""
        number, files = POINTER.unpack(pointer)[0], self._last_entries.setdefault(group, {})
        files[number] = max(index, files.get(number, index))
        self._unneeded.discard(number)
        self._pointers.setdefault(group, {})[index] = pointer

    def pointers(self) -> list[bytes]:
        """The pointers of all entries that are not compacted."""
        return [pointer for pointers in self._pointers.values() for pointer in pointers.values()]

    def on_compacted(self, group: GroupId, end: int) -> None:
        """Release a group's entries up to and including `end`."""
        self._pointers[group] = {index: each for index, each in self._pointers.get(group, {}).items() if index > end}
        files = self._last_entries.get(group, {})
        for number in [number for number, last in files.items() if last <= end]:
            del files[number]
            self._unneeded.add(number)
            if self._open.get(group) == number:
                del self._open[group]

    def take_unneeded(self) -> list[Path]:
        """The files that no entry needs. The caller removes them."""
        numbers, self._unneeded = self._unneeded, set()
        return [path_of(self._directory, number) for number in numbers]

    def forget_all(self) -> None:
        """Stop tracking all files, which are deleted with the corrupt store. Their numbers are not reused."""
        self._unneeded, self._last_entries, self._open, self._pointers = set(), {}, {}, {}
