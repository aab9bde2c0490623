"""Records of RocksDB's write-ahead log that damage has broken in the middle, for `salvage`.

Such a file has blocks of 32 KB. A record that does not fit into its block is written in fragments: a first one, which
ends its block, perhaps middle ones, and a last one. RocksDB can skip the rest of a block behind a damaged fragment. But
if it had read the first fragment of that record, in a file that may be recycled, it takes the next record in fragments
for corrupted ("Write batch content corrupted"), and opens nothing. So the first fragment is spoiled too, and RocksDB
skips the record as a whole.

Source: RocksDB's `db/log_format.h` and `db/log_reader.cc`.
"""

from __future__ import annotations

import struct
from collections.abc import Iterator
from pathlib import Path

import anycrc

BLOCK_BYTES = 32768
FIRST, MIDDLE, LAST, DAMAGED = (2, 6), (3, 7), (4, 8), -1
"""The kinds of fragments, in a plain file and in one that may be recycled."""
RECYCLABLE = range(5, 9)
"""Fragments of these kinds have the file's number behind their header."""
NUMBER_BYTES = 4
_HEADER = struct.Struct("<IHB")
_crc32c = anycrc.Model("CRC32C").calc


def spoil_broken_records(path: Path) -> None:
    """Spoil the first fragment of each record in a log file that has a damaged later one. Raises OSError."""
    data = bytearray(path.read_bytes())
    first: int | None = None
    for offset, kind in _fragments(bytes(data)):
        if first is not None and kind not in (*MIDDLE, *LAST):
            data[first] ^= 1
        if kind not in MIDDLE:
            first = offset if kind in FIRST else None
    path.write_bytes(data)


def _fragments(data: bytes) -> Iterator[tuple[int, int]]:
    """The offset and the kind of each fragment; a damaged one is the last of its block."""
    for offset in range(0, len(data), BLOCK_BYTES):
        block_end = min(offset + BLOCK_BYTES, len(data))
        at = offset
        while at + _HEADER.size <= block_end:
            checksum, length, kind = _HEADER.unpack_from(data, at)
            end = at + _HEADER.size + (NUMBER_BYTES if kind in RECYCLABLE else 0) + length
            if end > block_end or checksum != _masked(_crc32c(data[at + _HEADER.size - 1 : end])):
                yield at, DAMAGED
                break
            yield at, kind
            at = end


def _masked(crc: int) -> int:
    """A checksum as RocksDB stores it (`util/crc32c.h`)."""
    return ((crc >> 15 | crc << 17) + 0xA282EAD8) & 0xFFFFFFFF
