"""The data of large log entries, in plain files beside RocksDB's (CockroachDB calls such entries *sideloaded*).

Theory. RocksDB writes a value to its write-ahead log, then to a sorted file, and again in each compaction. For an entry
of half a megabyte that is a third of all that a replica does. So such data are appended to a file `entries-NUMBER`,
once, and the entry's record holds a *pointer* to them: file, offset, length and CRC-32 (`log_records`).

The data are durable before the record is written. So a record whose data are missing or wrong is damaged, and never a
torn tail. What a power cut leaves of data without a record is never read: each process begins a file of its own.

A file is removed when the log has let go of all its entries, and that is durable (`log_store`).
"""

from __future__ import annotations

import os
import struct
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path
from typing import BinaryIO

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
_POINTER = struct.Struct(">QQQI")


def numbers_in(directory: Path) -> list[int]:
    """The numbers of the files in a log's directory."""
    numbers = (file.name.removeprefix(PREFIX) for file in directory.glob(f"{PREFIX}*"))
    return [int(number) for number in numbers if number.isdecimal()]


def path_of(directory: Path, number: int) -> Path:
    """Where a file is."""
    return directory / f"{PREFIX}{number:06d}"


def read_sideloaded(directory: Path, pointer: bytes) -> bytes:
    """The data that a pointer names. Raises DamagedDataError, StorageError."""
    number, offset, length, crc = _POINTER.unpack(pointer)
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
        self._needed: dict[int, dict[GroupId, Index]] = {number: {} for number in numbers_in(directory)}
        """For each file, the last entry of each group that has data in it."""
        self.last_number = max(self._needed, default=0)
        self._file: BinaryIO | None = None
        """The file of `last_number`, while it takes more."""

    def add(self, entries: Sequence[tuple[GroupId, Entry]]) -> dict[tuple[GroupId, Index], bytes]:
        """Write the data of entries, durably, and return their pointers. Raises OSError."""
        if self._file is None:
            self.last_number += 1
            self._file = path_of(self._directory, self.last_number).open("xb")
            self._needed[self.last_number] = {}
            sync_directory(self._directory)
        file, pointers = self._file, {}
        for group, entry in entries:
            pointer = _POINTER.pack(self.last_number, file.tell(), len(entry.data), crc_of(entry.data))
            file.write(entry.data)
            self.note(group, entry.index, pointer)
            pointers[group, entry.index] = pointer
        file.flush()
        os.fdatasync(file.fileno())
        if file.tell() >= FILE_BYTES:
            # Hardly anybody reads it again, and the kernel fills pages that it has freed in half the time of new ones.
            os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)
            self.close()
        return pointers

    def note(self, group: GroupId, index: Index, pointer: bytes) -> None:
        """An entry needs the file that its pointer names."""
        needed = self._needed[_POINTER.unpack(pointer)[0]]
        needed[group] = max(index, needed.get(group, index))

    def let_go(self, group: GroupId, end: int) -> None:
        """A group's log has no entry up to and including `end` any more."""
        for needed in self._needed.values():
            if group in needed and needed[group] <= end:
                del needed[group]

    def take_unneeded(self) -> list[Path]:
        """The files that no entry needs. The caller removes them."""
        if self._file is not None and not self._needed[self.last_number]:
            self.close()
        numbers = [number for number, needed in self._needed.items() if not needed]
        for number in numbers:
            del self._needed[number]
        return [path_of(self._directory, number) for number in numbers]

    def forget_all(self) -> None:
        """The files belong to a damaged store, and go with it. Their numbers are not used again."""
        self.close()
        self._needed.clear()

    def close(self) -> None:
        """Close the file that is written."""
        file, self._file = self._file, None
        if file is not None:
            with suppress(OSError):  # it tries again what `add` has failed to write; all else is durable
                file.close()
