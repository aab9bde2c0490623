"""Makes RocksDB skip partly corrupt write-ahead log records, for `salvage`.

The log has 32 KB blocks, and a record that spans blocks has first, middle and last fragments. RocksDB can skip the rest
of a block after a corrupt fragment. But in a recyclable file, if it has already read the record's first fragment, it
fails on the next fragmented record ("Write batch content corrupted") and does not open. Invalidating the first fragment
too makes it skip the whole record.

Two kinds of block are corrupt despite valid checksums: a stale block that a lost write left in a recycled file, and a
misdirected write. The latter has out-of-order sequence numbers, and RocksDB stops reading when they decrease.

Source: RocksDB's `db/log_format.h` and `db/log_reader.cc`.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Iterable, Iterator
from pathlib import Path

from redraft.storage import wal
from redraft.storage.wal import BLOCK_BYTES, FIRST, LAST, MIDDLE, Fragment


def invalidate_broken_records(path: Path) -> None:
    """Invalidate a WAL file's misplaced blocks, and the first fragment of each record whose later fragments are corrupt
    or belong to another record. Raises OSError."""
    data, file_number = bytearray(path.read_bytes()), int(path.stem)
    for offset in _misplaced_blocks(wal.fragments(bytes(data), file_number)):
        data[offset] ^= 1
    for offset in _broken_records(wal.fragments(bytes(data), file_number)):
        data[offset] ^= 1
    path.write_bytes(data)


def _broken_records(fragments: Iterable[Fragment]) -> Iterator[int]:
    """Yield the offsets of first fragments whose records lack a valid ending."""
    first = ended = None
    for fragment in fragments:
        if first is not None and fragment.kind not in (*MIDDLE, *LAST):
            yield first.offset
        if ended is not None and ended.writes and fragment.writes and fragment.writes.start != ended.writes.stop:
            yield ended.offset
        ended = first if fragment.kind in LAST else None
        if fragment.kind not in MIDDLE:
            first = fragment if fragment.kind in FIRST else None


def _misplaced_blocks(fragments: Iterable[Fragment]) -> list[int]:
    """Return the offsets of the fewest blocks to remove so that sequence numbers increase."""
    sequences: dict[int, int] = {}
    for fragment in fragments:
        if writes := fragment.writes:
            sequences.setdefault(fragment.offset - fragment.offset % BLOCK_BYTES, writes.start)
    # Longest increasing subsequence: `ends[n]` is the lowest-numbered block that ends one of length n + 1.
    ends: list[int] = []
    before: dict[int, int | None] = {}
    for block, sequence in sequences.items():
        length = bisect_left(ends, sequence, key=sequences.__getitem__)
        before[block] = ends[length - 1] if length else None
        if length == len(ends) or sequence < sequences[ends[length]]:
            ends[length : length + 1] = [block]
    kept = ends[-1] if ends else None
    while kept is not None:
        del sequences[kept]
        kept = before[kept]
    return list(sequences)
