"""Finds and verifies the blocks of an SST file, without depending on any single one of them.

```
data blocks, filter, index, range tombstones, properties, metaindex, footer
```

Each block ends with its compression type and a checksum, which includes the block's offset and the file's *salt*. The
footer holds the salt, and so does every intact checksum: a value on which two sources agree is accepted. A block whose
size is unknown is parsed to find its end.

Source: RocksDB's `table/format.cc`.
"""

from __future__ import annotations

import errno
import struct
from collections import Counter
from collections.abc import Iterator
from itertools import islice
from pathlib import Path
from typing import NamedTuple

from cramjam import snappy
from xxhash import xxh3_64_intdigest

from redraft.errors import StorageError
from redraft.storage.sst.encoding import MALFORMED, block_entries, decompress, index_entries, varint

INDEX, PROPERTIES, RANGE_TOMBSTONES = b"rocksdb.index", b"rocksdb.properties", b"rocksdb.range_del"
TRAILER_BYTES = 5
_FOOTER = struct.Struct("<9xII36x")
"""The salt, and the size of the metaindex."""
_UNCOMPRESSED, _SNAPPY = 0, 1
_FIRST_PROPERTY = b"\x00\x24\x04rocksdb.block.based.table.index.type"
_WINDOW_BYTES = 1 << 13
_MASK = 0xFFFFFFFF


class Handle(NamedTuple):
    """The position of a block, without its trailer."""

    offset: int
    size: int

    @property
    def end(self) -> int:
        """The offset of the next block."""
        return self.offset + self.size + TRAILER_BYTES


class BlockFile:
    """The blocks of one file. Methods raise OSError for failures other than lost data."""

    def __init__(self, path: Path, size: int) -> None:
        """With a `size` of 0, nothing is read and no block is found."""
        self._path, self._size = path, size
        tail = self._read(tail_offset := max(0, size - _WINDOW_BYTES), _WINDOW_BYTES)
        salt, metaindex_size = _FOOTER.unpack(tail[-_FOOTER.size :].rjust(_FOOTER.size, b"\0"))
        last = Handle(size - _FOOTER.size - TRAILER_BYTES - metaindex_size, metaindex_size)
        at = tail.rfind(_FIRST_PROPERTY)
        found = [] if at < 0 else list(islice(self._scan(tail_offset + at), 2))
        self._salt = self._find_salt(salt, {last, *found})
        metaindex = self._mapping([last, *found[1:]])
        self.named = {name: _handle(value) for name, value in metaindex.items()}
        """The blocks that the metaindex lists; empty if it is corrupt."""
        self.properties = self._mapping([self.named[PROPERTIES]] if PROPERTIES in self.named else found[:1])
        """Empty if corrupt."""

    def number(self, name: bytes) -> int | None:
        """A numeric property, if it is readable."""
        return varint(self.properties[name], 0)[0] if name in self.properties else None

    def index(self) -> list[Handle] | None:
        """The data blocks according to the index; None if it is unreadable."""
        block = self.block(self.named[INDEX]) if INDEX in self.named else None
        return None if block is None else [Handle(offset, size) for _, offset, size in index_entries(block)]

    def separators(self, stride: int) -> list[tuple[bytes, int]]:
        """An upper bound of the keys, and the offset, of every `stride`-th data block; none without the index."""
        block = self.block(self.named[INDEX]) if INDEX in self.named else None
        return [] if block is None else [(key, offset) for key, offset, _ in index_entries(block, stride)]

    def scan(self) -> Iterator[Handle]:
        """The consecutive blocks from the start of the file, unverified, as far as they can be parsed."""
        return self._scan(0)

    def is_intact(self, handle: Handle) -> bool:
        """Whether a block matches its checksum."""
        return _salt_of(handle, self._raw(handle)) == self._salt

    def block(self, handle: Handle) -> bytes | None:
        """A block's uncompressed contents; None if it is corrupt. Raises StorageError."""
        raw = self._raw(handle)
        if _salt_of(handle, raw) != self._salt:
            return None
        if (compression := raw[handle.size]) not in (_UNCOMPRESSED, _SNAPPY):
            raise StorageError(
                f"{self._path} has the compression type {compression}, which redraft cannot read by itself"
            )
        stored = raw[: handle.size]
        return bytes(snappy.decompress_raw(stored)) if compression == _SNAPPY else stored

    def _find_salt(self, in_footer: int, handles: set[Handle]) -> int:
        """The salt on which two sources agree, or -1."""
        leading = list(islice(self._scan(0), 3))
        votes = Counter([in_footer, *(_salt_of(each, self._raw(each)) for each in sorted({*handles, *leading}))])
        for salt, count in votes.most_common():
            if salt is not None and count > 1:
                return salt
        # A small truncated file has one data block. The filter after it cannot be parsed, so try each size.
        for first in leading[:1]:
            salt, rest = _salt_of(first, self._raw(first)), self._read(first.end, _WINDOW_BYTES)
            candidates = (_salt_of(Handle(first.end, size), rest[: size + TRAILER_BYTES]) for size in range(len(rest)))
            if salt is not None and salt in candidates:
                return salt
        return -1

    def _mapping(self, candidates: list[Handle]) -> dict[bytes, bytes]:
        return next((dict(block_entries(block)[0]) for block in map(self.block, candidates) if block), {})

    def _scan(self, offset: int) -> Iterator[Handle]:
        window = _WINDOW_BYTES
        while True:
            data = self._read(offset, window)
            try:
                # An uncompressed block starts with a shared length of 0, and a compressed one with its size.
                handle = Handle(offset, (decompress if data[0] else block_entries)(data)[1])
            except MALFORMED as error:
                if isinstance(error, ValueError) or len(data) < window:
                    return
                window *= 8
                continue
            yield handle
            offset, window = handle.end, _WINDOW_BYTES

    def _raw(self, handle: Handle) -> bytes:
        return self._read(handle.offset, handle.end - handle.offset)

    def _read(self, offset: int, size: int) -> bytes:
        """Read up to the end of the file or a bad sector. The file is not kept open, since an image can have more
        files than a process has descriptors."""
        if not 0 <= offset < self._size:
            return b""
        try:
            with self._path.open("rb", buffering=0) as file:
                file.seek(offset)
                return file.read(min(size, self._size - offset))
        except OSError as error:
            if error.errno != errno.EIO:
                raise
            return b""


def _handle(value: bytes) -> Handle:
    offset, at = varint(value, 0)
    return Handle(offset, varint(value, at)[0])


def _salt_of(handle: Handle, raw: bytes) -> int | None:
    """The salt with which a block would match its checksum; None if the block is incomplete."""
    if len(raw) != handle.size + TRAILER_BYTES:
        return None
    checksum = xxh3_64_intdigest(raw[: handle.size]) ^ raw[handle.size] * 0x6B9083D9
    return ((int.from_bytes(raw[-4:], "little") - checksum) ^ (handle.offset + (handle.offset >> 32))) & _MASK
