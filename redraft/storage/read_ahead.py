"""Brings a range of an image's keys into the operating system's page cache, without holding the GIL.

rocksdict's iterators hold the GIL while they wait for the disk, so moving them to a thread would not help the event
loop. Instead, a thread looks the range up in each file's index and reads those bytes. The iterator then finds them in
the page cache. The bytes are not used here, so a failure costs only time.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections.abc import Iterable
from contextlib import suppress
from functools import lru_cache
from operator import attrgetter
from pathlib import Path

from redraft.errors import StorageError
from redraft.storage.space.tables import Table
from redraft.storage.sst.blocks import BlockFile
from redraft.storage.sst.encoding import MALFORMED

STRIDE_BLOCKS = 16
"""Offsets are remembered for one in so many blocks."""
MARGIN_STRIDES = 4
"""A listing can rely on this much of each file after its start: 256 kB before compression, or thousands of rows."""
MAX_MAPPED_FILES = 64
"""The offsets of the largest file take about 200 kB."""


def read_ahead(directory: Path, tables: Iterable[Table], start: bytes, end: bytes) -> bytes:
    """Read the beginning of [`start`, `end`). Returns a key below which a listing may start and still has its
    margin."""
    reached = needed = end
    for table in sorted(tables, key=attrgetter("first")):
        if table.last < start or table.first >= needed:
            continue
        with suppress(OSError, StorageError, *MALFORMED):  # a compaction has removed the file, or it is corrupt
            path = directory / table.name
            keys, offsets = _block_map(path, table.size_bytes)
            following = bisect_right(keys, start)
            if following + MARGIN_STRIDES < len(keys):
                reached = min(reached, keys[following + MARGIN_STRIDES])
            if following + 2 * MARGIN_STRIDES < len(keys):
                needed = min(needed, keys[following + 2 * MARGIN_STRIDES])
            first_offset = offsets[max(0, bisect_left(keys, start) - 1)]
            end_offset = offsets[min(len(keys), bisect_left(keys, needed) + 1)]
            with path.open("rb", buffering=0) as file:
                file.seek(first_offset)
                file.read(end_offset - first_offset)
    return reached


@lru_cache(maxsize=MAX_MAPPED_FILES)
def _block_map(path: Path, size_bytes: int) -> tuple[list[bytes], list[int]]:
    """The separator key and the offset of the first block of each stride. One more offset ends the last stride."""
    file = BlockFile(path, size_bytes)
    separators = file.separators(STRIDE_BLOCKS)
    data_bytes = (file.number(b"rocksdb.data.size") or size_bytes) if separators else 0
    return [key for key, _ in separators], [*(offset for _, offset in separators), data_bytes]
