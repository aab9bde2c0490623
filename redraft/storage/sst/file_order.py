"""Orders an image's files from newest to oldest. Sequence numbers cannot, since compaction resets them to 0.

With a manifest, the files of level 0 come first, and then each deeper level. Without one, only the flushes after the
last compaction have a known order, and any unused file number may belong to a missing file.
"""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path
from typing import NamedTuple

from redraft.storage.image_records import FIRST_PART, META_KEY, ROWS_PREFIX, decode_meta
from redraft.storage.sst.manifest import ListedFile, read_manifest
from redraft.storage.sst.table import Table
from redraft.values.btree.store import PAGE_PREFIX


class FileOrder(NamedTuple):
    """The files of an image."""

    ordered: list[Table]
    """Of two files with the same key, the earlier has the newer version."""
    unordered: list[Table]
    """Older files, in their most likely order."""
    last_sequence: int | None
    """None without a usable manifest."""

    @property
    def tables(self) -> list[Table]:
        """All files."""
        return self.ordered + self.unordered

    def count_contiguous(self) -> int:
        """The number of leading files between which no file can be missing unnoticed."""
        if self.last_sequence is not None:
            return len(self.ordered)
        numbers = [int(table.path.stem) for table in self.ordered]
        return sum(number == numbers[0] - rank for rank, number in enumerate(numbers))

    def earlier_states(self) -> Iterator[FileOrder]:
        """The image as it was before each of its latest flushes, newest first.

        A flush can be undone while it is in level 0, and the sequence numbers show that no other write followed it.
        """
        tables, sequence = self.ordered, self.last_sequence
        while sequence and (flush := _newest_flush([each.listed for each in tables[:2] if each.listed])):
            numbers = {number for each in flush for number in (each.first_sequence, each.last_sequence)}
            if max(numbers) != sequence or min(numbers) <= sequence - len(flush):
                return
            tables, sequence = tables[len(flush) :], min(numbers) - 1
            yield FileOrder(tables, [], sequence)


def _newest_flush(files: list[ListedFile]) -> list[ListedFile]:
    """The leading files of level 0 if they are a whole flush: one file, or one of records and one of parts. A flush
    can also consist of rows and pages alone."""
    files = [each for each in files if each.level == 0]
    if files and files[0].largest == META_KEY and not FIRST_PART <= files[0].smallest < META_KEY:
        return files[:1]
    if len(files) == 2:
        records, parts = sorted(files)
        if parts.number == records.number + 1 and records.largest < FIRST_PART <= parts.smallest < parts.largest:
            return files
    is_after_records = bool(files) and files[0].smallest.startswith((ROWS_PREFIX, PAGE_PREFIX))
    return files[:1] if is_after_records and files[0].largest == META_KEY else []


def order_files(directory: Path, *, is_usable: bool = False) -> FileOrder:
    """Open an image's files. `is_usable` says that a node could start from those that the manifest lists. Raises
    OSError, StorageError."""
    manifest = read_manifest(directory)
    files = sorted(manifest.files.values(), key=lambda each: (each.level, -each.epoch, -each.last_sequence))
    listed = FileOrder([Table(directory / each.name, each) for each in files], [], manifest.last_sequence)
    present = {int(path.stem): path for path in directory.glob("*.sst") if path.stem.isdecimal()}
    if is_usable or not (unlisted := present.keys() - manifest.files.keys()):
        return listed
    tables = {number: Table(present[number]) for number in sorted(present, reverse=True)}
    # An interrupted compaction also leaves unlisted files, but they hold no later flush.
    newest_listed = max(map(applied_index, listed.tables), default=-1)
    if manifest.is_complete and all(applied_index(tables[number]) <= newest_listed for number in unlisted):
        return listed
    return _without_manifest(tables)


def _without_manifest(tables: dict[int, Table]) -> FileOrder:
    indexes = {number: applied_index(table) for number, table in tables.items()}
    compacted = max((indexes[number] for number in tables if not tables[number].is_ingested), default=0)
    order = FileOrder([], [], None)
    for number, table in tables.items():
        # The meta record of a flush with two files is in the second.
        is_recent = table.is_ingested and (indexes[number] or indexes.get(number + 1, 0)) > compacted
        (order.ordered if is_recent else order.unordered).append(table)
    return order


def applied_index(table: Table) -> int:
    """The log index in a file's meta record; 0 if it has none."""
    row = next(table.rows(META_KEY), None)
    return decode_meta(table.path.parent, row.value).applied_index if row and row.value else 0
