"""The data of large log entries, in plain files beside RocksDB's (CockroachDB calls such entries *sideloaded*).

Theory. RocksDB writes a value to its write-ahead log, then to a sorted file, and again in each compaction. For an entry
of half a megabyte that is much of all that a replica does. So such data are appended to a file `entries-NUMBER`,
once, and the entry's record holds a *pointer* to them: file, offset, length and CRC-32 (`log_records`).

The data are durable before the record is written. So a record whose data are missing or wrong is damaged, and never a
torn tail. What a power cut leaves of data without a record is never read: each process begins files of its own.

A file has entries of one group, or those of a quiet group would keep the files of a busy one. It is removed when the
log has let go of them all, and that is durable (`log_store`).
"""

from __future__ import annotations

import os
import struct
from collections.abc import Sequence
from pathlib import Path

from redraft.errors import DamagedDataError
from redraft.ids import GroupId, Index
from redraft.raft.messages import Entry
from redraft.storage.directory import sync_directory
from redraft.storage.log_records import crc_of
from redraft.storage.rocks import translated

SIDELOADED_BYTES = 256 << 10
"""An entry with more data is sideloaded. For a smaller one the further fsync would cost more than is saved."""
FILE_BYTES = 16 << 20
"""A file of this size takes no more."""
PREFIX = "entries-"
POINTER = struct.Struct(">QQQI")
"""File number, offset, length and CRC-32."""


def numbers_in(directory: Path) -> list[int]:
    """The numbers of the files in a log's directory."""
    numbers = (file.name.removeprefix(PREFIX) for file in directory.glob(f"{PREFIX}*"))
    return [int(number) for number in numbers if number.isdecimal()]


def path_of(directory: Path, number: int) -> Path:
    """Where a file is."""
    return directory / f"{PREFIX}{number:06d}"


def read_sideloaded(directory: Path, pointer: bytes) -> bytes:
    """The data that a pointer names. Raises DamagedDataError, StorageError."""
    number, offset, length, crc = POINTER.unpack(pointer)
    path = path_of(directory, number)
    with translated(f"reading {path}"):
        try:
            with path.open("rb") as file:
                file.seek(offset)
                data = file.read(length)
        except FileNotFoundError:
            raise DamagedDataError(f"the file {path.name} is missing") from None
    if len(data) < length or crc_of(data) != crc:
        raise DamagedDataError(f"its data in the file {path.name} are cut short, or their checksum differs")
    return data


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
        """For each group, the number of the file that takes more."""

    def add(self, group: GroupId, entries: Sequence[Entry]) -> dict[tuple[GroupId, Index], bytes]:
        """Write the data of a group's entries, durably, and return their pointers. Raises OSError."""
        is_new, pointers = group not in self._open, {}
        if is_new:
            self.last_number = self._open[group] = self.last_number + 1
        number = self._open[group]
        with path_of(self._directory, number).open("ab") as file:
            for entry in entries:
                pointer = POINTER.pack(number, file.tell(), len(entry.data), crc_of(entry.data))
                file.write(entry.data)
                self.note(group, entry.index, pointer)
                pointers[group, entry.index] = pointer
            file.flush()
            os.fdatasync(file.fileno())
            if file.tell() >= FILE_BYTES:
                del self._open[group]
                # Hardly anybody reads it again, and the kernel fills freed pages in half the time of new ones.
                os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)
        if is_new:
            sync_directory(self._directory)
        return pointers

    def note(self, group: GroupId, index: Index, pointer: bytes) -> None:
        """An entry needs the file that its pointer names."""
        number, files = POINTER.unpack(pointer)[0], self._last_entries.setdefault(group, {})
        files[number] = max(index, files.get(number, index))
        self._unneeded.discard(number)
        self._pointers.setdefault(group, {})[index] = pointer

    def pointers(self) -> list[bytes]:
        """The pointers of all entries that are not compacted."""
        return [pointer for pointers in self._pointers.values() for pointer in pointers.values()]

    def let_go(self, group: GroupId, end: int) -> None:
        """A group's log has no entry up to and including `end` any more."""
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
        """The files belong to a damaged store, and go with it. Their numbers are not used again."""
        self._unneeded, self._last_entries, self._open, self._pointers = set(), {}, {}, {}
