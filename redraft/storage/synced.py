"""The SYNCED files, which record the log store's highest synced sequence number.

RocksDB drops unreadable WAL data, whether an unsynced torn tail or corruption. Comparing the recovered sequence number
with this one tells them apart. The number is written to a memory-mapped page without a system call, so after power loss
it may be too low but never too high.

It has a checksum, because a flipped bit could reject an intact log and zeros would accept any. It is stored in two
files, and one valid file suffices. Both are synced before the first entry, so an unreadable file always means
corruption. Older versions wrote only the first file, without a checksum; that file is trusted and is replaced when the
log is opened for writing.

```
sequence number (8 bytes, little endian), its CRC-32 (4 bytes), zero padding to one page
```
"""

from __future__ import annotations

import mmap
import os
import struct
import zlib
from pathlib import Path
from typing import NamedTuple

from redraft.errors import CorruptDataError
from redraft.storage.directory import sync_directory

FILES = ("SYNCED", "SYNCED.2")
NUMBER = struct.Struct("<Q")
_RECORD = struct.Struct("<QI")
PAGE_BYTES = mmap.PAGESIZE


class SyncState(NamedTuple):
    """The contents of a log's SYNCED files."""

    sequence: int
    valid: tuple[bool, ...]
    """For each file, whether it is complete and its checksum is right."""


def record(sequence: int) -> bytes:
    """Encode a sequence number with its checksum."""
    return _RECORD.pack(sequence, zlib.crc32(NUMBER.pack(sequence)))


def read_sync_state(log: Path) -> SyncState:
    """Read a log's SYNCED files. Raises CorruptDataError if neither is usable, OSError."""
    heads = [_head(log / name) for name in FILES]
    decoded = [None if head is None else _number(head) for head in heads]
    numbers = [number for number in decoded if number is not None]
    valid = tuple(number is not None for number in decoded)
    if numbers:
        return SyncState(max(numbers), valid)
    first, *others = heads
    if not any(head is not None for head in heads):
        raise CorruptDataError("its file SYNCED is missing, so lost writes cannot be detected")
    if first is not None and len(first) == _RECORD.size and not any(others):
        sequence, crc = _RECORD.unpack(first)
        if crc == 0:
            return SyncState(sequence, valid)
    raise CorruptDataError("its file SYNCED and the copy are both corrupt, so lost writes cannot be detected")


def _head(path: Path) -> bytes | None:
    try:
        with path.open("rb") as file:
            return file.read(_RECORD.size)
    except FileNotFoundError:
        return None


def _number(head: bytes) -> int | None:
    number = NUMBER.unpack_from(head)[0] if len(head) == _RECORD.size else 0
    return number if head == record(number) else None


class SyncedMark:
    """Updates the SYNCED files of a writable log store."""

    def __init__(self, log: Path, sync_state: SyncState) -> None:
        """Rewrite any invalid file, then map both. Raises OSError."""
        self.sequence = sync_state.sequence
        # Write the copy first: a primary file without a checksum is trusted only if there is no copy.
        for name, is_valid in reversed([*zip(FILES, sync_state.valid, strict=True)]):
            if not is_valid:
                _make(log / name, sync_state.sequence)
        self._maps = [_mapped(log / name) for name in FILES]

    def raise_to(self, sequence: int) -> None:
        """Record that writes up to `sequence` are synced. Two threads may sync, so lower values are ignored."""
        if sequence > self.sequence:
            self.sequence = sequence
            data = record(sequence)
            for page in self._maps:
                page[: len(data)] = data

    def close(self) -> None:
        """Close the files."""
        for page in self._maps:
            page.close()


def _make(path: Path, sequence: int) -> None:
    """Durably replace a SYNCED file. The page is fully allocated, or a full disk would cause SIGBUS on the first mapped
    write."""
    new = path.with_name(path.name + ".new")
    with new.open("wb") as file:
        file.write(record(sequence).ljust(PAGE_BYTES, b"\0"))
        file.flush()
        os.fsync(file.fileno())
    new.replace(path)
    sync_directory(path.parent)


def _mapped(path: Path) -> mmap.mmap:
    descriptor = os.open(path, os.O_RDWR | os.O_CLOEXEC)
    try:
        os.posix_fallocate(descriptor, 0, PAGE_BYTES)
        return mmap.mmap(descriptor, PAGE_BYTES)
    finally:
        os.close(descriptor)
