"""Records of RocksDB's write-ahead log that damage has broken in the middle, for `salvage`.

Such a file has blocks of 32 KB. A record that does not fit into its block is written in fragments: a first one, which
ends its block, perhaps middle ones, and a last one. RocksDB can skip the rest of a block behind a damaged fragment. But
if it had read the first fragment of that record, in a file that may be recycled, it takes the next record in fragments
for corrupted ("Write batch content corrupted"), and opens nothing. So the first fragment is spoiled too, and RocksDB
skips the record as a whole.

Two kinds of blocks count as damaged although their checksums are right: one that a recycled file still has from its
former use, because a write was lost, and one that was written to the wrong place. The sequence numbers of the latter
are out of order, and RocksDB reads nothing behind a number that goes back.

Source: RocksDB's `db/log_format.h` and `db/log_reader.cc`.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Iterable, Iterator
from pathlib import Path

from redraft.storage import wal
from redraft.storage.wal import BLOCK_BYTES, FIRST, LAST, MIDDLE, Fragment


def spoil_broken_records(path: Path) -> None:
    """Spoil the misplaced blocks of a log file, and the first fragment of each record whose later ones are damaged or
    belong to another record. Raises OSError."""
    data, file_number = bytearray(path.read_bytes()), int(path.stem)
    for offset in _misplaced_blocks(wal.fragments(bytes(data), file_number)):
        data[offset] ^= 1
    for offset in _broken_records(wal.fragments(bytes(data), file_number)):
        data[offset] ^= 1
    path.write_bytes(data)


def _broken_records(fragments: Iterable[Fragment]) -> Iterator[int]:
    """The offsets of the first fragments whose records do not end as they should."""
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
    """The offsets of the fewest blocks without which the sequence numbers of the others rise."""
    sequences: dict[int, int] = {}
    for fragment in fragments:
        if writes := fragment.writes:
            sequences.setdefault(fragment.offset - fragment.offset % BLOCK_BYTES, writes.start)
    # The longest rising subsequence: `ends[n]` is the block with the lowest number that ends one of n + 1 blocks.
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
