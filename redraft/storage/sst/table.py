"""The readable rows of one SST file, and the key ranges in which it may have unreadable ones."""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Iterator
from functools import cached_property
from itertools import groupby
from pathlib import Path
from typing import NamedTuple

from redraft.errors import StorageError
from redraft.storage.image_records import META_KEY
from redraft.storage.sst.blocks import INDEX, PROPERTIES, RANGE_TOMBSTONES, BlockFile, Handle
from redraft.storage.sst.encoding import MALFORMED, block_entries
from redraft.storage.sst.manifest import ListedFile

_DELETE, _PUT = 0, 1
_SESSION = b"rocksdb.creating.session.identity"
_BLOCK_NAMES = {INDEX: "index", PROPERTIES: "properties", RANGE_TOMBSTONES: "range tombstones"}


class Row(NamedTuple):
    """One version of a key, or a range tombstone."""

    key: bytes
    sequence: int
    value: bytes | None
    """None for a deletion. For a range tombstone, its exclusive end."""


class Gap(NamedTuple):
    """A key range in which a file is unreadable. A bound is either a readable key, or included in the range."""

    low: bytes
    high: bytes
    includes_low: bool = True
    includes_high: bool = True

    def covers(self, key: bytes) -> bool:
        """Whether the key is in the range."""
        is_bound = (self.includes_low and key == self.low) or (self.includes_high and key == self.high)
        return is_bound or self.low < key < self.high


class Table:
    """An SST file that may be corrupt or missing. Methods raise OSError, StorageError."""

    def __init__(self, path: Path, listed: ListedFile | None = None) -> None:
        """Verify every block. `listed` is the file's entry in the manifest."""
        self.path, self.listed = path, listed
        self.bounds = Gap(listed.smallest, listed.largest) if listed else Gap(b"", META_KEY)
        self._file, self.fault = _open(path, listed)
        """What is wrong with the file; empty if its blocks are intact."""
        self._blocks: list[Handle] = []
        self.gaps: list[Gap] = []
        index = self._file.index()
        self._find_gaps(self._scan() if index is None else [(each, self._file.is_intact(each)) for each in index])
        if not self.fault and (parts := self._corrupt_parts()):
            self.fault = f"is corrupt in its {' and '.join(parts)}"

    @property
    def is_complete(self) -> bool:
        """Whether all rows and range tombstones are readable."""
        return not self.gaps and self.range_tombstones is not None

    def has_filter(self) -> bool:
        """Whether the file has an intact Bloom filter."""
        named = self._file.named
        return any(name.startswith(b"fullfilter.") and self._file.is_intact(named[name]) for name in named)

    def rows(self, start: bytes = b"") -> Iterator[Row]:
        """The readable rows from `start` on, by key and then newest first."""
        skipped = bisect_left(self._blocks, start, key=lambda handle: self._rows(handle)[-1].key) if start else 0
        return (row for handle in self._blocks[skipped:] for row in self._rows(handle) if row.key >= start)

    @cached_property
    def range_tombstones(self) -> list[Row] | None:
        """None if the file may have unreadable ones."""
        if handle := self._file.named.get(RANGE_TOMBSTONES):
            return self._rows(handle) if self._file.is_intact(handle) else None
        if self._file.named or self._file.number(b"rocksdb.num.range-deletions") == 0:
            return []
        return [] if self.is_ingested else None

    @cached_property
    def is_ingested(self) -> bool:
        """Whether the file is known to be a flush that was not compacted. Such a file has no range tombstones."""
        if self._file.properties:
            return b"rocksdb.external_sst_file.version" in self._file.properties
        # Its rows are stored with sequence number 0, and only the manifest has the real one.
        block = self._file.block(self._blocks[0]) if self._blocks and self._sequence else None
        return block is not None and not any(block_entries(block)[0][0][0][-7:])

    @property
    def _sequence(self) -> int:
        """The sequence number of all rows, if they share one; otherwise 0."""
        listed = self.listed
        return listed.last_sequence if listed and listed.first_sequence == listed.last_sequence else 0

    def _rows(self, handle: Handle) -> list[Row]:
        if (block := self._file.block(handle)) is None:
            raise StorageError(f"{self.path} is only intermittently readable: copy the directory, and repair the copy")
        shared = self._sequence
        return [
            Row(key[:-8], shared or int.from_bytes(key[-7:], "little"), None if key[-8] == _DELETE else value)
            for key, value in block_entries(block)[0]
        ]

    def _scan(self) -> list[tuple[Handle, bool]]:
        """Find the data blocks without the index. If their end is not reached, a corrupt block stands for the rest."""
        blocks: list[tuple[Handle, bool]] = []
        data_bytes = self._file.number(b"rocksdb.data.size")
        if data_bytes == 0:
            return blocks
        for handle in self._file.scan():
            if data_bytes is None:
                last_key = self._last_data_key(handle)
                is_intact, is_last = last_key is not None, last_key == self.bounds.high
            elif handle.end <= data_bytes:
                is_intact, is_last = self._file.is_intact(handle), handle.end == data_bytes
            else:
                break
            blocks.append((handle, is_intact))
            if is_last:
                return blocks
        return [*blocks, (Handle(0, 0), False)]

    def _last_data_key(self, handle: Handle) -> bytes | None:
        """None unless the block is an intact data block."""
        try:
            pairs, size = block_entries(block := self._file.block(handle) or b"")
            is_data = size == len(block) and all(key[-8] in (_DELETE, _PUT) for key, _ in pairs)
        except MALFORMED:
            return None
        return pairs[-1][0][:-8] if is_data else None

    def _find_gaps(self, blocks: list[tuple[Handle, bool]]) -> None:
        for is_intact, run in groupby(blocks, key=lambda block: block[1]):
            if is_intact:
                handles = [handle for handle, _ in run]
                self._blocks += handles
                if self.gaps:
                    self.gaps[-1] = self.gaps[-1]._replace(high=self._rows(handles[0])[0].key, includes_high=False)
            elif self._blocks:
                self.gaps.append(self.bounds._replace(low=self._rows(self._blocks[-1])[-1].key, includes_low=False))
            else:
                self.gaps.append(self.bounds)

    def _corrupt_parts(self) -> list[str]:
        named = self._file.named
        parts = [_BLOCK_NAMES.get(name, "filter") for name in named if not self._file.is_intact(named[name])]
        return ["data"] * bool(self.gaps) + (parts if named else ["metaindex"])


def _open(path: Path, listed: ListedFile | None) -> tuple[BlockFile, str]:
    if not path.exists():
        return BlockFile(path, 0), "is missing"
    size = path.stat().st_size
    file = BlockFile(path, min(size, listed.size) if listed else size)
    if listed is None:
        return file, ""
    # A file's unique id starts with 62 bits of its writer's session id, which are its last 12 digits in base 36.
    session = (file if size <= listed.size else BlockFile(path, size)).properties.get(_SESSION)
    if session and listed.unique_id and (int(session[-12:], 36) ^ int.from_bytes(listed.unique_id, "little")) % 2**62:
        return BlockFile(path, 0), "has the contents of another file"
    return file, "" if size == listed.size else f"has {size} bytes instead of {listed.size}"
