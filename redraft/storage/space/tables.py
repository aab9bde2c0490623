"""The SST files of a database, and the temporary space that compacting them takes."""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections import defaultdict
from collections.abc import Iterable, Iterator
from typing import NamedTuple

from rocksdict import Rdict

BOTTOM_LEVEL = 6


class Table(NamedTuple):
    """An SST file."""

    name: str
    level: int
    size_bytes: int
    first: bytes
    last: bytes


def list_tables(database: Rdict) -> list[Table]:
    """The live files, ordered so that of two versions of a key the older one comes first."""
    tables = [
        Table(each["name"].lstrip("/"), each["level"], each["size"], each["start_key"] or b"", each["end_key"] or b"")
        for each in database.live_files()
    ]
    lower = sorted((each for each in tables if each.level), key=lambda each: (-each.level, each.first))
    return lower + [each for each in reversed(tables) if not each.level]  # RocksDB lists level 0 newest first


def total_bytes(tables: Iterable[Table]) -> int:
    """The size of the files."""
    return sum(each.size_bytes for each in tables)


def upper_bytes(tables: Iterable[Table]) -> int:
    """The size of the files above the bottom level, which estimates how much they have overwritten."""
    return total_bytes(each for each in tables if each.level < BOTTOM_LEVEL)


def largest_compaction_bytes(tables: list[Table], base_level: int) -> int:
    """The largest input that RocksDB cannot divide: level 0 with the base level, or a file with those below it."""
    levels: defaultdict[int, list[Table]] = defaultdict(list)
    for each in tables:
        levels[each.level].append(each)
    largest = total_bytes(levels[0] + levels[base_level])
    for level in range(1, BOTTOM_LEVEL + 1):
        below = levels[level + 1]
        for each in levels[level]:
            start = bisect_left(below, each.first, key=lambda other: other.last)
            end = bisect_right(below, each.last, key=lambda other: other.first)
            largest = max(largest, each.size_bytes + total_bytes(below[start:end]))
    return largest


def batches(tables: Iterable[Table], max_bytes: int) -> Iterator[list[Table]]:
    """Group consecutive files of one level. Only a single file may exceed `max_bytes`."""
    batch: list[Table] = []
    size_bytes = 0
    for each in tables:
        if batch and (size_bytes + each.size_bytes > max_bytes or each.level != batch[0].level):
            yield batch
            batch, size_bytes = [], 0
        batch.append(each)
        size_bytes += each.size_bytes
    if batch:
        yield batch
