"""Merges the files of a corrupt image into its newest readable records, and judges whether each is current.

A record is proven current if no newer file can have changed or deleted it: in each of them the key's range is readable,
or the Bloom filter rules the key out.
"""

from __future__ import annotations

import heapq
from collections.abc import Iterator
from contextlib import ExitStack
from enum import IntEnum
from itertools import groupby, repeat
from typing import NamedTuple

from redraft.storage.image_records import FIRST_PART, META_KEY, PART_BYTES, SPLIT, SPLIT_MARK, part_key
from redraft.storage.sst.bloom import open_filter
from redraft.storage.sst.file_order import FileOrder, applied_index
from redraft.storage.sst.table import Row, Table


class Doubt(IntEnum):
    """The evidence that a record is outdated."""

    NONE = 0
    UNVERIFIED = 1
    """Nothing points to this key, but the metadata that would prove it current is lost."""
    POSSIBLE = 2
    """Unreadable data may hold a newer version or a deletion."""
    LIKELY = 3
    """The Bloom filter of that data also matches the key."""


class Record(NamedTuple):
    """The newest readable version of a key."""

    key: bytes
    value: bytes | None
    """None for a split record whose parts are unreadable, or may belong to different versions."""
    doubt: Doubt = Doubt.NONE
    table: Table | None = None
    sequence: int = 0


class MergedImage:
    """A view of some files as one image. Methods raise OSError, StorageError."""

    def __init__(self, order: FileOrder, stack: ExitStack) -> None:
        """`stack` closes the Bloom filters."""
        self._order, self._tables = order, order.tables
        self._contiguous = order.count_contiguous()
        self._tombstones = [row for table in self._tables for row in table.range_tombstones or ()]
        self._incomplete = [
            (rank, table, open_filter(table, stack)) for rank, table in enumerate(self._tables) if not table.is_complete
        ]

    def meta(self) -> Record | None:
        """The newest readable meta record."""
        return next(self._newest(META_KEY), None)

    def records(self) -> Iterator[Record]:
        """The records in key order, with split ones reassembled."""
        parts = groupby(self._newest(FIRST_PART), key=lambda part: part.key[:-4])
        owner, group = next(parts, (META_KEY, iter(())))
        for record in self._newest(b""):
            if record.key >= FIRST_PART:
                return
            if not (record.value and record.value.startswith(SPLIT_MARK)):
                yield record
                continue
            wanted = part_key(record.key, 0)[:-4]
            while owner < wanted:
                owner, group = next(parts, (META_KEY, iter(())))
            yield _assemble(record, SPLIT.unpack(record.value)[1], list(group) if owner == wanted else [])

    def pages(self) -> Iterator[Record]:
        """All that follows the records, which includes the pages of large values."""
        return self._newest(FIRST_PART)

    def _newest(self, start: bytes) -> Iterator[Record]:
        sources = [zip(table.rows(start), repeat(rank)) for rank, table in enumerate(self._tables)]
        for key, group in groupby(heapq.merge(*sources, key=_key), key=_key):
            versions = list(group)
            (row, rank), doubt = versions[0], Doubt.NONE
            if rank >= len(self._order.ordered):
                row, rank, doubt = self._choose(versions)
            if row.value is not None and not self._is_range_deleted(row, self._tables[rank]):
                yield Record(key, row.value, max(doubt, self._doubt(key, rank)), self._tables[rank], row.sequence)

    def _choose(self, versions: list[tuple[Row, int]]) -> tuple[Row, int, Doubt]:
        """Choose among the versions in unordered files."""
        if versions[0][0].key == META_KEY:
            return *max(versions, key=lambda each: applied_index(self._tables[each[1]])), Doubt.NONE
        row, rank = max(versions, key=lambda each: each[0].sequence)
        is_certain = all(other.sequence or other.value == row.value for other, _ in versions)
        return row, rank, Doubt.NONE if is_certain else Doubt.POSSIBLE

    def _is_range_deleted(self, row: Row, table: Table) -> bool:
        if not self._tombstones or (table.listed is None and table in self._order.ordered):
            return False  # Its sequence number is lost. Only dropped generations are deleted after a recent flush.
        return any(
            each.sequence > row.sequence and each.key <= row.key < (each.value or b"") for each in self._tombstones
        )

    def _doubt(self, key: bytes, rank: int) -> Doubt:
        doubt = Doubt.NONE if rank < self._contiguous else Doubt.UNVERIFIED
        for other_rank, table, may_contain in self._incomplete:
            if other_rank == rank or rank < other_rank < len(self._order.ordered):
                continue  # An incomplete unordered file is never skipped: it may be the newest flush.
            if table.range_tombstones is None and key != META_KEY and table.bounds.covers(key):
                doubt = Doubt.POSSIBLE
            if any(gap.covers(key) for gap in table.gaps):
                if may_contain is None:
                    doubt = Doubt.POSSIBLE
                elif may_contain(key):
                    return Doubt.LIKELY
        return doubt


def _key(version: tuple[Row, int]) -> bytes:
    return version[0].key


def _assemble(head: Record, count: int, parts: list[Record]) -> Record:
    """Join a split record. Unless all is current, the parts must be one whole version."""
    parts, has_more = parts[:count], len(parts) > count
    if len(parts) < count or parts[-1].key != part_key(head.key, count - 1):
        return head._replace(value=None)
    pieces = [part.value or b"" for part in parts]
    doubt = max(each.doubt for each in (head, *parts))
    may_be_mixed = len({(each.doubt, each.table, each.sequence) for each in parts}) > 1 or len(pieces[-1]) == PART_BYTES
    if (doubt and has_more) or (doubt > Doubt.UNVERIFIED and may_be_mixed):
        return head._replace(value=None)
    return head._replace(value=b"".join(pieces), doubt=doubt)
